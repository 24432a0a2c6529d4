//! What is said about a running command. Every kill is told with its reason, to people and to machines.

use std::time::Duration;

use leasehold::backend::{Clock, SystemClock};
use leasehold::{Lease, LeaseState, RevokeRequested};
use rustix::process::Pid;
use serde_json::json;

use super::process::leftovers::Listing;
use super::protocol::LeftoverAction;
use super::wrapper::plan::StopPlan;
use super::wrapper::stage::Meaning;
use crate::job::args::{OnLost, signal_name};
use crate::output::duration::show;
use crate::output::report::{Reporter, Weight, in_words};

/// Tells about the command that runs under one lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobReporter<'a> {
    pub(crate) reporter: Reporter,
    pub(crate) lease: &'a Lease,
    /// How long the command may make no progress.
    pub(crate) idle_max: Option<Duration>,
}

impl JobReporter<'_> {
    pub(crate) fn started(self, pid: i32) {
        self.reporter.say(
            Weight::Detail,
            "started",
            json!({ "pid": pid }),
            format_args!("the command runs as process {pid}"),
        );
    }

    pub(crate) fn at_risk(self, remaining: Duration) {
        let name = self.lease.name();
        let error = self
            .lease
            .renewal_error()
            .map_or_else(|| "the store did not respond".to_owned(), |e| e.to_string());
        self.reporter.warn(
            "at_risk",
            json!({ "lease": name.as_str(), "remaining_ms": crate::output::show::millis(remaining), "error": error }),
            format_args!(
                "the lease {name:?} could not be renewed; it is lost in {} unless a renewal succeeds ({error})",
                show(remaining)
            ),
        );
    }

    pub(crate) fn near_limit(self, state: &LeaseState, remaining: Duration) {
        let name = self.lease.name();
        self.reporter.warn(
            "near_limit",
            json!({ "lease": name.as_str(), "remaining_ms": crate::output::show::millis(remaining) }),
            format_args!("the lease {name:?} is {state}, in {}", show(remaining)),
        );
    }

    /// Somebody asks for the lease and gives the holder `left`. The command is stopped in `stop_in`, if it is.
    pub(crate) fn asked(self, request: &RevokeRequested, left: Duration, stop_in: Option<Duration>) {
        let (name, RevokeRequested { by, reason, .. }) = (self.lease.name(), request);
        let consequence = match stop_in {
            None => "the command keeps running".to_owned(),
            Some(Duration::ZERO) => "the command is stopped".to_owned(),
            Some(time) => format!("the command is stopped in {} unless it has ended", show(time)),
        };
        self.reporter.say(
            Weight::Warning,
            "revoke_requested",
            json!({
                "lease": name.as_str(),
                "by": by,
                "reason": reason,
                "remaining_ms": crate::output::show::millis(left),
                "stop_in_ms": stop_in.map(crate::output::show::millis),
            }),
            format_args!(
                "{by} requests the release of {name:?} within {} ({reason}): {consequence}",
                show(left)
            ),
        );
    }

    /// The command is stopped for somebody who asked.
    pub(crate) fn given_back(self, plan: StopPlan) {
        let name = self.lease.name();
        self.reporter.say(
            Weight::Warning,
            "given_back",
            json!({ "lease": name.as_str(), "kill_after_ms": crate::output::show::millis(plan.kill_after) }),
            format_args!("the lease {name:?} is being released: {}", stopped(plan, plan.kill_after)),
        );
    }

    pub(crate) fn held_after_all(self) {
        let name = self.lease.name();
        self.reporter.say(
            Weight::Detail,
            "held",
            json!({ "lease": name.as_str() }),
            format_args!("the lease {name:?} was renewed after all"),
        );
    }

    /// The lease was over before the guardian could start the command.
    pub(crate) fn lost_before_the_start(self, state: &LeaseState) {
        self.over(state, "the command was not started");
    }

    /// The lease is over, and the command has `grace` until SIGKILL.
    pub(crate) fn lost(self, state: &LeaseState, plan: StopPlan, grace: Duration) {
        let consequence = match plan.on_lost {
            OnLost::Warn => "the command keeps running without it (--on-lost warn)".to_owned(),
            OnLost::Kill => "the command is killed".to_owned(),
            // As when both were frozen: its grace is over.
            OnLost::Terminate if grace.is_zero() => "the command is killed".to_owned(),
            OnLost::Terminate => stopped(plan, grace),
        };
        self.over(state, &consequence);
    }

    fn over(self, state: &LeaseState, consequence: &str) {
        let (name, message) = (self.lease.name(), in_words(state));
        let why = message.strip_prefix("ended: ").unwrap_or(&message);
        self.reporter.say(
            Weight::Error,
            "lost",
            json!({
                "lease": name.as_str(),
                "token": self.lease.token().to_string(),
                "cause": state.word(),
                "message": message,
            }),
            format_args!("the lease {name:?} has ended ({why}): {consequence}"),
        );
    }

    /// A signal came to leasehold.
    pub(crate) fn signal(self, signal: i32, meaning: Meaning) {
        let (name, killed) = (signal_name(signal), meaning == Meaning::Kill);
        let (weight, what) = match (meaning, signal) {
            (Meaning::Kill, _) => {
                (Weight::Warning, "received a second time: the command is killed".to_owned())
            }
            (_, signal_hook::consts::SIGTSTP) => (
                Weight::Progress,
                format!(
                    "forwarded to the command; the lease is renewed while it is stopped. `kill -CONT {}` \
                     continues it",
                    std::process::id()
                ),
            ),
            _ => (Weight::Detail, "forwarded to the command".to_owned()),
        };
        self.reporter.say(
            weight,
            "signal",
            json!({ "signal": name, "number": signal, "killed": killed }),
            format_args!("{name}: {what}"),
        );
    }

    /// On a terminal: the command is stopped, and the shell will prompt.
    pub(crate) fn stopped(self, signal: i32, job: Option<Pid>) {
        let (name, signal) = (self.lease.name(), signal_name(signal));
        let left = self.lease.limit().map(|(end, _)| end.since(SystemClock.now()));
        // Whoever is stopped makes no progress either.
        let limit = match left.into_iter().chain(self.idle_max).min() {
            Some(left) => format!("for {} at most", show(left)),
            None => "without a limit (--max-hold sets one)".to_owned(),
        };
        self.reporter.say(
            Weight::Progress,
            "stopped",
            json!({ "lease": name.as_str(), "signal": signal, "pid": job.map(Pid::as_raw_pid) }),
            format_args!(
                "stopped ({signal}); the lease {name:?} is held and renewed meanwhile, {limit}. fg or bg continues the command"
            ),
        );
    }

    /// On a terminal: the process that the shell knows was killed.
    pub(crate) fn front_gone(self) {
        self.reporter.say(
            Weight::Error,
            "front_gone",
            json!({}),
            "the leasehold process that the shell started was killed: the command is killed",
        );
    }

    pub(crate) fn parent_gone(self, plan: StopPlan) {
        self.reporter.say(
            Weight::Warning,
            "parent_gone",
            json!({ "kill_after_ms": crate::output::show::millis(plan.kill_after) }),
            format_args!(
                "the process that started leasehold has ended (--die-with-parent): {}",
                stopped(plan, plan.kill_after)
            ),
        );
    }

    /// The command has ended, and processes of it are left. `is_unexpected`: no flag has asked for this step, and the
    /// run is about to succeed. Nothing else then shows that a daemon was stopped, so -q does not hide that.
    pub(crate) fn left_behind(
        self,
        step: LeftoverAction,
        count: i32,
        who: &str,
        plan: StopPlan,
        is_unexpected: bool,
    ) {
        let first = signal_name(plan.signal.as_raw());
        let many = processes(count);
        let warning = if is_unexpected { Weight::Error } else { Weight::Warning };
        let advice = match step {
            LeftoverAction::Wait if is_unexpected => ". To stop such processes instead, use --stop-children",
            LeftoverAction::Stop if is_unexpected => ". To wait for daemons too, use --wait-for-children",
            _ => "",
        };
        let (weight, word, what) = match step {
            LeftoverAction::Wait => {
                let weight = if is_unexpected { Weight::Warning } else { Weight::Progress };
                (weight, "wait", "must end before the lease is released; waiting for".to_owned())
            }
            LeftoverAction::Read => {
                (Weight::Detail, "read", "read a pipe, and may read to its end".to_owned())
            }
            LeftoverAction::Stop => (warning, "stop", format!("got {first}")),
            LeftoverAction::Kill => (warning, "kill", "did not end and got SIGKILL".to_owned()),
        };
        self.reporter.say(
            weight,
            "leftovers",
            json!({ "step": word, "processes": count, "who": who }),
            format_args!("{many} that the command left behind {what}: {who}{advice}"),
        );
    }

    /// A wait that no flag has asked for goes on. It may never end, so -q does not hide it any longer.
    pub(crate) fn long_wait(self, work: &Listing) {
        let (name, Listing { count, who }) = (self.lease.name(), work);
        self.reporter.say(
            Weight::Error,
            "leftovers",
            json!({ "step": "wait", "processes": count, "who": who }),
            format_args!(
                "the command has ended, and {name:?} is still held for the work that it left behind: {who}. To stop such processes instead, use --stop-children"
            ),
        );
    }

    /// Somebody else has killed the guardian, or it ended without a word.
    pub(crate) fn guardian_gone(self, how: &str, job_has_ended: bool) {
        let what = "the command was killed with it, because nothing else would stop it in time";
        self.guardian_lost(how, "it is gone", what, job_has_ended);
    }

    /// The guardian hung, and was ended for that.
    pub(crate) fn guardian_hung(self, job_has_ended: bool) {
        let what = "leasehold ended it, and stopped the command in time";
        self.guardian_lost("hung", "it did not respond", what, job_has_ended);
    }

    fn guardian_lost(self, how: &str, why: &str, what: &str, job_has_ended: bool) {
        let what = if job_has_ended {
            "the command had ended by itself, and whatever it left behind was killed"
        } else {
            what
        };
        self.reporter.say(
            Weight::Error,
            "guardian_lost",
            json!({ "how": how, "why": why, "command_had_ended": job_has_ended }),
            format_args!("the guardian process {how}: {what}"),
        );
    }

    /// The guardian did not do in time what it was to do, and was ended.
    pub(crate) fn guardian_late(self, what: &str) {
        self.reporter.say(
            Weight::Warning,
            "guardian_late",
            json!({ "message": what }),
            format_args!("the guardian process {what}"),
        );
    }

    /// Processes of the command live on.
    pub(crate) fn run_on(self, left: usize, unknown: usize) {
        if left > 0 {
            self.reporter.say(
                Weight::Error,
                "left_behind",
                json!({ "processes": left }),
                format_args!(
                    "{left} process(es) of the command could not be killed or found (another user's?) and \
                     are still running"
                ),
            );
        }
        if unknown > 0 {
            self.reporter.say(
                Weight::Error,
                "left_alone",
                json!({ "processes": unknown }),
                format_args!(
                    "{unknown} process(es) were reparented to leasehold when its guardian ended. They may \
                     not belong to the command, so they were left running"
                ),
            );
        }
    }
}

/// Printed by the guardian: its wrapper died, so it killed the tree. `left` processes could not be killed.
pub(crate) fn wrapper_lost(reporter: Reporter, killed: &Listing, left: i32) {
    let name = std::env::var("LEASEHOLD_NAME").unwrap_or_default();
    let survivors = if left > 0 { format!("; {left} could not be killed") } else { String::new() };
    reporter.say(
        Weight::Error,
        "wrapper_lost",
        json!({ "lease": name, "processes": killed.count, "who": killed.who, "left": left }),
        format_args!(
            "the process that renews the lease {name:?} died, so {} of the command got SIGKILL: {}{survivors}. The lease was not released, and expires by its ttl",
            processes(killed.count),
            killed.who
        ),
    );
}

fn processes(count: i32) -> String {
    if count == 1 { "1 process".to_owned() } else { format!("{count} processes") }
}

fn stopped(plan: StopPlan, grace: Duration) -> String {
    format!("the command gets {}, and SIGKILL within {}", signal_name(plan.signal.as_raw()), show(grace))
}
