//! The command: its words, its environment, and its start below a guardian.

use std::ffi::OsString;
use std::time::Duration;

use leasehold::{BackendContext, Lease, Watchdog};
use rustix::io::Errno;

use super::Wrapper;
use super::handle::GuardianHandle;
use super::outcome::{JobEnd, Outcome};
use super::supervise::Supervisor;
use super::systemd::Phase;
use crate::context::config::Store;
use crate::context::step_spool::{SPOOL_VAR, Spool};
use crate::job::args::RunArgs;
use crate::job::guardian::NEVER;
use crate::job::protocol::{Instruction, Report};
use crate::job::words::JobReporter;
use crate::output::duration::show;
use crate::output::exit::{Exit, Failure};
use crate::output::report::in_words;
use crate::output::show::{millis, unix_now};

/// A guardian is started in milliseconds; a machine that takes longer than this runs nothing in time.
const WAKE_LIMIT: Duration = Duration::from_secs(30);
/// Between two checks whether an awaited renewal was acknowledged.
const RENEWAL_POLL: Duration = Duration::from_millis(10);

/// The words of the command.
pub(crate) fn argv(args: &RunArgs) -> Vec<OsString> {
    match &args.shell_command {
        // A second "--" ends the options too, where a script guards a name that begins with a dash.
        None => match args.argv.split_first() {
            Some((first, rest)) if first == "--" && !rest.is_empty() => rest.to_vec(),
            _ => args.argv.clone(),
        },
        Some(text) => {
            let shell = std::env::var_os("SHELL").filter(|shell| !shell.is_empty());
            vec![shell.unwrap_or_else(|| "/bin/sh".into()), "-c".into(), text.clone()]
        }
    }
}

impl Wrapper<'_> {
    /// Runs the command to its end.
    pub(super) async fn supervised(
        &self,
        lease: &Lease,
        watchdog: &Watchdog,
        store: &Store,
        spool: Option<&Spool>,
    ) -> Result<Outcome, Failure> {
        let (context, plan) = (watchdog.context(), self.plan.within(lease.ttl()));
        lease.ensure(plan.least()).map_err(|over| {
            Failure::new(
                Exit::Unavailable,
                format_args!("the store took so long to grant {:?} that too little of it is left ({}): nothing was started", over.name, in_words(&over.state)),
            )
        })?;
        let mut guardian = GuardianHandle::spawn(lease.token(), &self.environment(lease, store, spool), self.senses.front.is_some(), self.args).map_err(|e| {
            Failure::new(
                Exit::Internal,
                format_args!("the guardian process could not be started ({e}): nothing was started. Processes or descriptors may be exhausted (ulimit -u, ulimit -n)"),
            )
        })?;
        if let Some(errno) = self.wake(&guardian, &context).await? {
            guardian.dismiss();
            return Ok(Outcome {
                job: JobEnd::Unguarded(errno),
                loss: None,
                was_stopped: false,
                was_revoked: false,
                request: None,
                left: 0,
                unknown: 0,
            });
        }
        self.await_renewal(lease, &context).await?;
        lease.ensure(plan.least()).map_err(|over| {
            Failure::new(
                Exit::Unavailable,
                format_args!("too little of {:?} was left when its guardian process was ready ({}): nothing was started", over.name, in_words(&over.state)),
            )
        })?;
        // The last moment before the command exists: from here on signals are handed on to it.
        self.refuse_if_interrupted()?;
        self.progress.begin();
        lease.report_progress();
        let told = JobReporter { reporter: self.reporter, lease, idle_max: self.args.progress_every };
        let supervisor = Supervisor::new(lease, &context, plan, told, self.senses, guardian, self.args);
        self.systemd.enter(Phase::Running);
        let outcome = supervisor.run(&argv(self.args), self.caller, self.progress.descriptor()).await;
        self.systemd.enter(Phase::Idle);
        outcome.map_err(|e| {
            Failure::new(
                Exit::Internal,
                format_args!("cannot send instructions to the guardian ({e}): nothing was started"),
            )
        })
    }

    /// Waits until the guardian answers. On a busy machine a program takes its time to start, and the lease is renewed
    /// meanwhile: a command that was ordered before would be given up with a guardian that seems to hang.
    /// Some when it cannot do its work.
    async fn wake(
        &self,
        guardian: &GuardianHandle,
        context: &BackendContext,
    ) -> Result<Option<Errno>, Failure> {
        guardian.instruct(Instruction::Times(NEVER));
        let until = context.now() + WAKE_LIMIT;
        loop {
            tokio::select! {
                biased;
                said = guardian.hear() => return Ok(match said {
                    Some(Report::Broken { errno }) => Some(Errno::from_raw_os_error(errno)),
                    // One that is gone without a word is the supervisor's matter.
                    _ => None,
                }),
                () = self.senses.bell.rung() => self.refuse_if_interrupted()?,
                () = context.sleep_until(until) => return Err(Failure::new(
                    Exit::Internal,
                    format_args!("the guardian process did not start within {}: nothing was started. Is the machine overloaded?", show(WAKE_LIMIT)),
                )),
            }
        }
    }

    /// Waits while the lease is too short to start under, and a renewal can still lengthen it. That renewal is under way:
    /// the grant came late, or the guardian did.
    async fn await_renewal(&self, lease: &Lease, context: &BackendContext) -> Result<(), Failure> {
        let least = self.plan.within(lease.ttl()).least();
        let is_limited = || lease.limit().is_some_and(|(end, _)| end < context.now() + least);
        while lease.ensure(least).is_err() && lease.check().is_ok() && !is_limited() {
            self.refuse_if_interrupted()?;
            context.sleep(RENEWAL_POLL).await;
        }
        Ok(())
    }

    /// What the command learns about its lease.
    fn environment(
        &self,
        lease: &Lease,
        store: &Store,
        spool: Option<&Spool>,
    ) -> Vec<(&'static str, Option<String>)> {
        let mut environment = vec![
            ("LEASEHOLD_HELD", Some("1".to_owned())),
            ("LEASEHOLD_NAME", Some(self.args.name.to_string())),
            (crate::context::job_env::LEASE_VAR, Some(lease.name().to_string())),
            (crate::context::job_env::RUNS_VAR, Some(crate::context::job_env::runs_with(lease))),
            ("LEASEHOLD_TOKEN", Some(lease.token().to_string())),
            ("LEASEHOLD_OWNER", Some(lease.fingerprint())),
            ("LEASEHOLD_BACKEND", Some(store.url.scheme().to_owned())),
            ("LEASEHOLD_TTL_MS", Some(millis(lease.ttl()).to_string())),
            ("LEASEHOLD_DEADLINE_UNIX_MS", Some(millis(unix_now() + lease.remaining()).to_string())),
        ];
        let span = self.period().and_then(|period| period.unix_ms.as_ref());
        // Not those of a run around this one.
        environment.extend([
            (
                crate::context::job_env::PERMITS_VAR,
                self.args.mode.limit.map(|_| self.args.permits.unwrap_or(1).to_string()),
            ),
            (super::deadline::OUTER_VAR, super::deadline::outer_files()),
            (crate::context::step_log::JOB_VAR, self.steps_job()),
            ("LEASEHOLD_PERIOD", self.period().map(|period| period.label.clone())),
            ("LEASEHOLD_PERIOD_START_UNIX_MS", span.map(|span| span.start.to_string())),
            ("LEASEHOLD_PERIOD_END_UNIX_MS", span.map(|span| span.end.to_string())),
        ]);
        // Without a log of its own, a step that fails here fails the job around this run.
        if self.args.steps.is_some() {
            environment.push((SPOOL_VAR, spool.map(Spool::path)));
        }
        if let Some(place) = crate::context::history::Place::chosen(self.args.history.as_deref()) {
            environment.push((crate::context::history::HISTORY_VAR, place.for_job()));
        }
        environment.extend(store.variables());
        environment.extend(self.systemd.variable());
        environment
    }
}
