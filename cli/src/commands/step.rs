//! `leasehold step`: one step of a shell job, done once, whoever runs the job by then.
//!
//! 1. The lease of the job is looked at in the store: it has to be held with this job's token.
//! 2. A step that is in the log is not run; what it printed then is printed again, if that was kept.
//! 3. Any other is run, and recorded when it has succeeded and its background work has ended. The log is that of
//!    [`StepLog`], and `leasehold run` deletes it when the job and each of its steps have succeeded.
//!
//! A record is a hash of the command, a line break and the saved output. A command may change from one attempt to the next, but
//! not within one: so a skipped step is recorded again under the current token, and a second command with that key is refused.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use leasehold::{LeaseClient, LeaseName, Settings, StepError, StepLog, Token};
use sha2::{Digest, Sha256};

use crate::context::child;
use crate::context::connect::{self, Target};
use crate::context::in_job::InJob;
use crate::context::job_env::token_of_job;
use crate::context::outage;
use crate::context::step_log::{JOB_VAR, failed};
use crate::context::step_spool::{Spool, set_unfinished};
use crate::context::values::{fenced_name, token};
use crate::job::Reaper;
use crate::job::deadline::{EnclosingRuns, Flag};
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::report::{Reporter, write_line};
use crate::output::show::held;
use crate::output::stdout::print;

/// A record that takes longer is also left in the spool.
const SPOOL_AFTER: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
pub(crate) struct StepArgs {
    /// Save the command's output (up to 64 KiB) and replay it when the step is skipped
    #[arg(short = 'o', long)]
    keep_output: bool,
    /// Do not report a skipped step, or a wait for background work
    #[arg(short = 'q', long)]
    quiet: bool,
    /// Fencing token of the job's lease [env: LEASEHOLD_TOKEN]
    #[arg(long, value_name = "T", value_parser = token)]
    token: Option<Token>,
    /// Name of the job's lease
    #[arg(value_name = "NAME", value_parser = fenced_name)]
    name: LeaseName,
    /// Step name, unique within the job
    #[arg(value_name = "KEY")]
    key: String,
    /// The command and its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true, required = true)]
    argv: Vec<OsString>,
}

/// Runs the command.
pub(crate) fn run(target: Target<'_>, args: &StepArgs) -> Result<Ending, Failure> {
    // Noted first, so that it also counts as failed if this process is killed.
    set_unfinished(&args.key, true);
    let token = args.token.map_or_else(token_of_job, Ok)?;
    let name = &crate::context::job_env::lease(&args.name, token);
    let spool = Spool::of_job(name, token);
    let job = std::env::var(JOB_VAR).map_err(|_| {
        Failure::usage(format_args!(
            "{JOB_VAR} is not set: a step belongs to a job of `leasehold run --steps JOB`. Nothing was run"
        ))
    })?;
    let store = target.resolve()?;
    let runtime = connect::runtime()?;
    let watchdog = connect::watchdog()?;
    let reporter = Reporter::new(args.quiet, false, false);
    let in_job = InJob::new(target, args.quiet, crate::job::deadline::has_passed);
    let client = runtime.block_on(in_job.connect(&store, &watchdog))?;
    let opened = runtime.block_on(in_job.repeat(async || {
        let inspection = client.inspect(name).await?;
        if !crate::context::admin::is_held_with(&inspection, token) {
            let now = held(&inspection);
            let message = format!(
                "{:?} is not held with token {token} in {}: {now}. Nothing was run",
                args.name, store.url
            );
            return Err(Failure::new(Exit::Lost, message));
        }
        let log = StepLog::open(&client, name, token, &job).await.map_err(failed)?;
        let recorded = log.result(&args.key).await.map_err(failed)?;
        Ok((log, recorded))
    }));
    let command = hash(token, &args.argv);
    let record = |log: &StepLog, output: &[u8]| {
        let result = [command.as_bytes(), b"\n", output].concat();
        let recording = spooled(spool.as_ref(), log, &args.key, &result);
        let recorded =
            runtime.block_on(outage::reporting(&client, reporter, limited(target, &client, recording)));
        if let Err(StepError::Stale(stale)) = &recorded {
            crate::context::history::refused(name, stale, "the log of its steps");
        }
        recorded
    };
    let skip = |log: &StepLog, found: &[u8], by: Token| {
        let (recorded, output) = split(found);
        if by != token {
            match record(log, output) {
                // An old record can have a shorter first line.
                Ok(()) | Err(StepError::TooLarge { .. }) => {}
                Err(e) => return Err(failed(e)),
            }
        } else if recorded != command.as_bytes() && recorded != in_clear(&args.argv).as_bytes() {
            return Err(failed(StepError::KeyTaken(args.key.clone())));
        }
        if !args.quiet {
            write_line(&format!("leasehold: the step {:?} is done already", args.key));
        }
        print(output)
    };
    let ending = match opened {
        Ok((log, Some((found, by)))) => skip(&log, &found, by),
        Ok((log, None)) => carry_out(args).and_then(|(ending, output)| {
            if ending == Ending::Command(0) {
                record(&log, &output).map_err(failed)?;
            }
            Ok(ending)
        }),
        Err(failure) => Err(failure),
    };
    if ending.as_ref().is_ok_and(|ending| ending.code() == 0) {
        set_unfinished(&args.key, false);
    }
    runtime.block_on(connect::finish(&client, &watchdog, connect::CLEAN_UP_LIMIT));
    runtime.shutdown_background();
    ending
}

/// Counts `words`, which `command` has refused, as a failed step if they call `step`.
pub(crate) fn note_refused(command: clap::Command, words: Vec<OsString>) {
    let Ok(matches) = command.ignore_errors(true).try_get_matches_from(words) else { return };
    if let Some(("step", step)) = matches.subcommand() {
        let key = step.try_get_one::<String>("key").ok().flatten();
        set_unfinished(key.map_or("(unknown)", String::as_str), true);
    }
}

/// Records a step. If that is slow, the run around the step can finish it, in case this process is stopped first.
async fn spooled(spool: Option<&Spool>, log: &StepLog, key: &str, result: &[u8]) -> Result<(), StepError> {
    let mut recording = pin!(log.record(key, result));
    let Some(spool) = spool else { return recording.await };
    let (key, value) = log.entry(key, result)?;
    let recorded = match tokio::time::timeout(SPOOL_AFTER, &mut recording).await {
        Ok(recorded) => recorded,
        Err(_) => {
            spool.set(&key, Some(&value));
            recording.await
        }
    };
    // Also after a fast record, because an earlier attempt at this step may have left an entry.
    recorded.inspect(|()| spool.set(&key, None))
}

/// Ends the wait for a failing record at a given `--op-timeout`, though not before one TTL.
async fn limited(
    target: Target<'_>,
    client: &LeaseClient,
    recording: impl Future<Output = Result<(), StepError>>,
) -> Result<(), StepError> {
    let given_up = async {
        let ttl = crate::context::job_env::ttl().unwrap_or(Settings::TTL);
        tokio::time::sleep(target.op_timeout.max(ttl)).await;
        client.failing_record().await
    };
    tokio::select! {
        recorded = recording => recorded,
        error = given_up, if target.is_timeout_given => Err(error.into()),
    }
}

/// Runs the command of the step. What it printed is handed on, and kept only where that was asked for.
fn carry_out(args: &StepArgs) -> Result<(Ending, Vec<u8>), Failure> {
    let runs = EnclosingRuns::open();
    let reaper = if runs.innermost_has(Flag::StopsChildren) { None } else { Reaper::new() };
    let mut child =
        child::spawn(&args.argv, if args.keep_output { Stdio::piped() } else { Stdio::inherit() })?;
    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        // One byte more than fits is enough to know. Dropped then: who prints on is ended by a broken pipe.
        let limit = StepLog::RESULT_BYTES_MAX as u64 + 1;
        let read = stdout.take(limit).read_to_end(&mut output);
        read.map_err(|e| {
            Failure::new(Exit::Internal, format_args!("cannot read what the step prints: {e}"))
        })?;
        print(&output)?;
    }
    let report = |who: &str| {
        if !args.quiet {
            write_line(&format!(
                "leasehold: waiting for the background work of the step {:?}: {who}",
                args.key
            ));
        }
    };
    let status = match reaper {
        Some(reaper) => reaper.wait(&child, report),
        None => child.wait(),
    };
    let status =
        status.map_err(|e| Failure::new(Exit::Internal, format_args!("cannot wait for the step: {e}")))?;
    if output.len() > StepLog::RESULT_BYTES_MAX {
        return Err(failed(StepError::TooLarge { key: args.key.clone(), bytes: output.len() }));
    }
    // A step that reads a pipe outlives its writer, and its command takes the early end of the input for success.
    if status.success() && runs.has(Flag::CutShort) {
        let message =
            format_args!("the job was stopped during the step {:?}, which is not recorded", args.key);
        return Err(Failure::new(Exit::Lost, message));
    }
    Ok((child::ending(status), output))
}

/// Identifies a command within one attempt. Arguments can be secret, and larger than a record. The token is the salt.
fn hash(token: Token, argv: &[OsString]) -> String {
    let salted = Sha256::new_with_prefix(token.get().to_be_bytes());
    let hash = argv.iter().fold(salted, |hash, word| hash.chain_update(word.as_bytes()).chain_update([0]));
    hex::encode(hash.finalize())
}

/// The command as earlier versions recorded it.
fn in_clear(argv: &[OsString]) -> String {
    let words: Vec<_> = argv.iter().map(|word| word.to_string_lossy()).collect();
    serde_json::json!(words).to_string()
}

fn split(record: &[u8]) -> (&[u8], &[u8]) {
    match record.iter().position(|byte| *byte == b'\n') {
        Some(end) => (&record[..end], &record[end + 1..]),
        None => (record, &[]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_a_command_keeps_its_stored_form() {
        let token = Token::new(7).expect("a token");
        assert_eq!(
            hash(token, &["echo".into(), "hi".into()]),
            "bc3c34c52c33ed246271cf2004ce5acc77ad62ee9f3a5c08cb162605083e775f"
        );
    }
}
