//! Reports a running command's progress, and runs `--on-overrun` when a limit has ended its lease.
//!
//! If that command hangs, it is waited for until a signal comes, and for a minute at most.

use std::pin::pin;
use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold::{BackendContext, EndReason, Lease, LeaseState, Token};
use serde_json::json;

use super::Wrapper;
use crate::context::config::Store;
use crate::job::args::OnLost;

/// How long the end of the program waits for the command of `--on-overrun`.
const OVERRUN_LIMIT: Duration = Duration::from_secs(60);

impl Wrapper<'_> {
    /// Drives the command's run, and tells the lease of its progress meanwhile. Where a command runs on without its lease
    /// (`--on-lost warn`), that of `--on-overrun` runs beside it. Returns whether it did.
    pub(super) async fn accompanied<F: Future>(
        &self,
        lease: &Lease,
        store: &Store,
        context: &BackendContext,
        run: F,
    ) -> (F::Output, bool) {
        let mut run = pin!(run);
        let over = tokio::select! {
            output = &mut run => return (output, false),
            never = self.progress.tell(lease, context) => match never {},
            never = self.progress.publish(lease, context) => match never {},
            over = lease.lost(), if self.plan.on_lost == OnLost::Warn => over,
        };
        let mut telling = pin!(self.tell_overrun(Some(&over.state), over.token, store, context));
        let mut is_told = false;
        let output = loop {
            tokio::select! {
                output = &mut run => break output,
                () = &mut telling, if !is_told => is_told = true,
                // It revives nothing. But a pipe that nobody reads would hold the command as soon as it is full.
                never = self.progress.tell(lease, context) => match never {},
            }
        };
        if !is_told {
            tokio::select! {
                () = telling => {}
                () = self.interrupted() => {}
            }
        }
        (output, true)
    }

    /// Runs the command of `--on-overrun`, if a limit has ended the lease. Dropped, it does not wait for its end.
    pub(super) async fn tell_overrun(
        &self,
        loss: Option<&LeaseState>,
        token: Token,
        store: &Store,
        context: &BackendContext,
    ) {
        let (Some(text), Some(state @ LeaseState::Ended(reason))) = (&self.args.on_overrun, loss) else {
            return;
        };
        if *reason == EndReason::Released {
            return;
        }
        let (name, reason) = (self.args.name.as_str(), state.word());
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(text).stdin(Stdio::null());
        command.env("LEASEHOLD_NAME", name).env("LEASEHOLD_TOKEN", token.to_string());
        command.env("LEASEHOLD_OVERRUN", reason);
        for (name, value) in store.variables() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let run = tokio::task::spawn_blocking(move || command.status());
        let how = match context.timeout(OVERRUN_LIMIT, run).await {
            Some(Ok(Ok(status))) if status.success() => return,
            Some(Ok(Ok(status))) => format!("ended with {status}"),
            Some(Ok(Err(e))) => format!("could not be run ({e})"),
            Some(Err(e)) => format!("could not be waited for ({e})"),
            None => "is still running after a minute".to_owned(),
        };
        self.reporter.warn(
            "overrun",
            json!({ "lease": name, "cause": reason, "message": how }),
            format_args!("the command of --on-overrun {how}"),
        );
    }
}
