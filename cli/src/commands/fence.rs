//! `leasehold fence`: records a fencing token in the store or beside a file, and rejects a stale one.

mod replace;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;
use leasehold::{Fenced, LeaseName, Token};

use crate::context::connect::Target;
use crate::context::in_job::InJob;
use crate::context::job_env::token_of_job;
use crate::context::values::{fenced_name, token};
use crate::output::exit::{Ending, Exit, Failure, stale};

#[derive(Debug, Args)]
pub(crate) struct FenceArgs {
    /// Name of the protected resource, usually the lease name
    #[arg(value_name = "NAME", value_parser = fenced_name)]
    name: LeaseName,
    /// Fencing token [env: LEASEHOLD_TOKEN]
    #[arg(long, value_name = "T", value_parser = token)]
    token: Option<Token>,
    /// Atomically replace FILE with the output of COMMAND, or with stdin, unless the token is stale or the job is being
    /// stopped. The high-water mark is kept in FILE.fence, not in the store
    #[arg(long, value_name = "FILE")]
    replace: Option<PathBuf>,
    /// Print nothing; only set the exit code
    #[arg(short = 'q', long)]
    quiet: bool,
    /// The command that prints the new content. FILE is replaced only if it exits with 0
    #[arg(value_name = "COMMAND", last = true, requires = "replace")]
    argv: Vec<OsString>,
}

pub(crate) fn run(target: Target<'_>, args: &FenceArgs) -> Result<Ending, Failure> {
    let token = args.token.map_or_else(token_of_job, Ok)?;
    let (lease, quiet) = (&crate::context::job_env::lease(&args.name, token), args.quiet);
    if crate::context::job_env::is_one_of_several(lease, token) {
        return Err(Failure::usage(
            "a job with several permits cannot be fenced: its token orders only the holders of its first permit. Use --permits 1, or an exclusive lease",
        ));
    }
    if let Some(path) = &args.replace {
        // As from `-- $UNSET`, which would otherwise read stdin.
        if args.argv.is_empty() && crate::context::command_line::WORDS.last().is_some_and(|word| word == "--")
        {
            return Err(Failure::usage("no command follows `--`: give one, or leave `--` out to read stdin"));
        }
        // A file that has its mark under the name of the job's permit keeps it there.
        let name = if is_marked_by(path, lease) { lease } else { &args.name };
        return replace::run(path, name, token, &args.argv, quiet);
    }
    let in_job = InJob::new(target, quiet, crate::job::deadline::has_passed);
    in_job.ask(async |client| {
        let fenced = client.backend().facets().fenced.ok_or_else(|| {
            Failure::config(format_args!("{} stores do not support fences", client.profile().name))
        })?;
        let mut names = vec![lease];
        // A mark that the name already has stays in force. Any mark rejects the smallest token.
        if *lease != args.name && fenced.advance(&args.name, Token::FIRST).await? != Fenced::Accepted {
            names.push(&args.name);
        }
        for name in names {
            if let Fenced::Stale(e) = fenced.advance(name, token).await? {
                crate::context::history::refused(name, &e, name.as_str());
                return stale(quiet, format_args!("{name:?}: {e}"));
            }
        }
        Ok(Exit::Ok.into())
    })
}

/// Whether the file's mark belongs to `lease`. [`leasehold::FencedFile`] checks that again under its lock.
fn is_marked_by(path: &Path, lease: &LeaseName) -> bool {
    let mut mark = path.canonicalize().unwrap_or_else(|_| path.to_owned()).into_os_string();
    mark.push(".fence");
    std::fs::read_to_string(mark).is_ok_and(|text| text.lines().nth(2) == Some(lease.as_str()))
}
