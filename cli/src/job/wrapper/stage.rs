//! Where a running command stands as the wrapper sees it, and when the wrapper acts itself.
//!
//! This is the pure part of [`super::supervise`]: it does no I/O and reads no clock. There is one state, [`Stage`];
//! the moment at which the guardian is no longer waited for is derived from it ([`Watch::due`]) and stored nowhere.
//!
//! ```text
//!  Running ──lease lost, parent gone──► Stopping ──second INT or TERM──► Killing
//!     │ └──────────second INT or TERM──────────────────────────────────────▲ │
//!     └─────────────────────────command ends──────────────────────────► Ended ◄┘
//! ```

use std::time::Duration;

use leasehold::{BootTime, LeaseState};

use super::outcome::JobEnd;
use super::plan::StopPlan;
use crate::job::args::OnLost;
use crate::job::process::signals;
use crate::job::protocol::{Instruction, LEFTOVER_GRACE, LeftoverAction, READ_LIMIT, SETTLE};

/// How long the guardian has to carry out an instruction to kill, beside the grace that is in it.
pub(crate) const TIDY_LIMIT: Duration = Duration::from_millis(500);
/// How long a guardian may take to notice that its command has ended.
const REAP_LIMIT: Duration = Duration::from_secs(1);
/// The same signal again within this time counts once: timeout(1) signals its child and then its process group, and the
/// kernel merges the two only by chance.
const ECHO_LIMIT: Duration = Duration::from_millis(200);
/// How much later a run inside a run may get from the outer one what it has got itself: some milliseconds, and on a
/// terminal the time after which the outer run knows that a signal was for it alone. The rest is for a busy machine.
const ECHO_LIMIT_NESTED: Duration = Duration::from_secs(1);

/// Where the command stands.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stage {
    /// It runs under the lease. Renewals move the moment to act.
    Running,
    /// leasehold has ordered its stop: SIGKILL is due at this time.
    Stopping { kill_at: BootTime },
    /// Somebody insisted: SIGKILL was ordered at this time.
    Killing { since: BootTime },
    /// It has ended. What it left behind is over by this time.
    Ended { job: JobEnd, until: BootTime },
}

/// What a caught signal means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// It is handed on to the command, and changes nothing else.
    HandOn,
    /// The one before, which came by a second way: by the process group, or by the run around this one.
    Echo,
    /// It came a second time: the command is killed.
    Kill,
}

/// Why the wrapper no longer waits for its guardian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overdue {
    /// The guardian did not acknowledge later times, although the lease was renewed.
    Deaf,
    /// The guardian did not report that its command has ended.
    Unreaped,
    /// The guardian did not end what the command left behind.
    Untidy,
    /// The guardian did not carry out the instruction to kill.
    Insisted,
    /// The guardian did not end the command at the end of the lease, or of the grace.
    TimeOver,
}

/// The wrapper's knowledge of guardian and command.
#[derive(Debug)]
pub(crate) struct Watch {
    plan: StopPlan,
    stage: Stage,
    /// The deadline of the lease that the guardian was told.
    told: BootTime,
    /// The last moment that the guardian has acknowledged: it is not relied on beyond it.
    trusted_until: BootTime,
    /// Since when the command has been seen ended while the guardian reports nothing.
    unreaped_since: Option<BootTime>,
    /// The first INT or TERM, and when it came: the next one insists.
    asked: Option<(i32, BootTime)>,
    /// A run around this one hands signals on to it.
    is_nested: bool,
    loss: Option<LeaseState>,
}

impl Watch {
    /// A command whose start was ordered under a lease that is valid until `told`. `is_nested`: by the command of
    /// another run.
    pub(crate) fn new(plan: StopPlan, told: BootTime, is_nested: bool) -> Self {
        let trusted_until = plan.times(told).kill_at;
        Watch {
            plan,
            stage: Stage::Running,
            told,
            trusted_until,
            unreaped_since: None,
            asked: None,
            is_nested,
            loss: None,
        }
    }

    /// When the guardian is no longer waited for.
    pub(crate) fn due(&self) -> BootTime {
        // Whatever else holds, nobody relies on a guardian beyond what it has acknowledged.
        let trusted = self.plan.act_at(self.trusted_until);
        let by_stage = match self.stage {
            Stage::Running => trusted,
            Stage::Stopping { kill_at } => trusted.min(self.plan.act_at(kill_at)),
            Stage::Killing { since } => trusted.min(since + TIDY_LIMIT),
            Stage::Ended { until, .. } => trusted.min(until),
        };
        self.unreaped_since.map_or(by_stage, |since| by_stage.min(since + REAP_LIMIT))
    }

    /// Why the guardian is overdue at `now`, when [`Watch::due`] has passed.
    pub(crate) fn overdue(&self, now: BootTime) -> Overdue {
        match self.stage {
            Stage::Ended { .. } => Overdue::Untidy,
            _ if self.unreaped_since.is_some_and(|since| now >= since + REAP_LIMIT) => Overdue::Unreaped,
            Stage::Killing { .. } => Overdue::Insisted,
            Stage::Running if now < self.plan.act_at(self.plan.times(self.told).kill_at) => Overdue::Deaf,
            Stage::Running | Stage::Stopping { .. } => Overdue::TimeOver,
        }
    }

    /// Whether what the kernel says about the command's end is its own end, and not the kill of the wrapper.
    pub(crate) fn ended_by_itself(&self) -> bool {
        self.unreaped_since.is_some() || matches!(self.stage, Stage::Killing { .. })
    }

    /// The instruction that tells the guardian of a deadline that moved to `until`, if it has to be told (again).
    pub(crate) fn tell(&mut self, until: BootTime) -> Option<Instruction> {
        let times = self.plan.times(until);
        let is_known = until == self.told && times.kill_at == self.trusted_until;
        if is_known || self.loss.is_some() {
            return None;
        }
        self.told = until;
        Some(Instruction::Times(times))
    }

    /// The guardian knows until when the command may run.
    pub(crate) fn acknowledged(&mut self, kill_at: BootTime) {
        // After a loss nothing moves any more: an acknowledgement of before may be under way.
        if self.loss.is_none() {
            self.trusted_until = kill_at;
        }
    }

    /// A look at the command: whether it has ended and was not reaped.
    pub(crate) fn seen(&mut self, has_ended: bool, now: BootTime) {
        let is_waited_for = has_ended && !matches!(self.stage, Stage::Ended { .. });
        self.unreaped_since = is_waited_for.then(|| self.unreaped_since.unwrap_or(now));
    }

    /// A signal that was caught at `caught_at` is judged at `now`. On a terminal they are not judged in their order.
    pub(crate) fn signal(&mut self, signal: i32, caught_at: BootTime, now: BootTime) -> Meaning {
        if !signals::insists(signal) {
            return Meaning::HandOn;
        }
        let echo_limit = if self.is_nested { ECHO_LIMIT_NESTED } else { ECHO_LIMIT };
        match self.asked {
            None => {
                self.asked = Some((signal, caught_at));
                Meaning::HandOn
            }
            Some((first, at)) if signal == first && caught_at < at + echo_limit => Meaning::Echo,
            Some(_) => {
                self.kill(now);
                Meaning::Kill
            }
        }
    }

    /// SIGKILL is ordered.
    pub(crate) fn kill(&mut self, now: BootTime) {
        if matches!(self.stage, Stage::Running | Stage::Stopping { .. }) {
            self.stage = Stage::Killing { since: now };
        }
    }

    /// The lease is over: what the guardian is to do as `--on-lost` says, and how long the command has until SIGKILL.
    pub(crate) fn lost(&mut self, state: LeaseState, now: BootTime) -> (Option<Instruction>, Duration) {
        // No later than the deadline that held until now: by then somebody else may start.
        let last = self.plan.times(self.told).kill_at.max(now);
        let (kill_at, instruction) = match self.plan.on_lost {
            OnLost::Warn => (BootTime::MAX, None),
            OnLost::Kill => (now, Some(Instruction::Kill)),
            OnLost::Terminate => {
                let kill_at = (now + self.plan.kill_after).min(last);
                (kill_at, Some(Instruction::Terminate { kill_at }))
            }
        };
        self.loss = Some(state);
        self.stop_by(kill_at);
        (instruction, kill_at.since(now))
    }

    /// The guardian began to stop the command by itself, because its deadline came near.
    pub(crate) fn time_over(&mut self, state: LeaseState) {
        self.loss = Some(state);
        self.stop_by(self.trusted_until);
    }

    /// leasehold stops the command for a reason of its own, with the grace of `--kill-after`.
    pub(crate) fn stop(&mut self, now: BootTime) -> Instruction {
        let kill_at = now + self.plan.kill_after;
        self.stop_by(kill_at);
        Instruction::Terminate { kill_at }
    }

    fn stop_by(&mut self, kill_at: BootTime) {
        match &mut self.stage {
            Stage::Running => self.stage = Stage::Stopping { kill_at },
            Stage::Stopping { kill_at: before } => *before = kill_at.min(*before),
            Stage::Ended { until, .. } => *until = self.plan.act_at(kill_at).min(*until),
            Stage::Killing { .. } => {}
        }
    }

    /// The command has ended, or was never started.
    pub(crate) fn ended(&mut self, job: JobEnd, now: BootTime) {
        self.unreaped_since = None;
        self.stage = Stage::Ended { job, until: now + SETTLE + LEFTOVER_GRACE + TIDY_LIMIT };
    }

    /// The guardian sees to what the command left behind: processes that read have time for that.
    pub(crate) fn reading(&mut self, step: LeftoverAction, now: BootTime) {
        if let (Stage::Ended { until, .. }, LeftoverAction::Read) = (&mut self.stage, step) {
            *until = (now + READ_LIMIT + LEFTOVER_GRACE + TIDY_LIMIT).max(*until);
        }
    }

    /// How the command ended, once that is known.
    pub(crate) fn job(&self) -> Option<JobEnd> {
        match self.stage {
            Stage::Ended { job, .. } => Some(job),
            _ => None,
        }
    }

    /// Why the lease is over, once it is.
    pub(crate) fn loss(&self) -> Option<&LeaseState> {
        self.loss.as_ref()
    }

    /// Whether the guardian itself ends the command now, by the times that it has acknowledged.
    pub(crate) fn guardian_acts(&self, now: BootTime) -> bool {
        let grace = match self.plan.on_lost {
            OnLost::Terminate => self.plan.kill_after,
            OnLost::Kill | OnLost::Warn => Duration::ZERO,
        };
        self.trusted_until != BootTime::MAX && now >= self.trusted_until - grace
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold::LostCause;
    use rustix::process::Signal;

    const INT: i32 = 2;
    const TERM: i32 = 15;
    const QUIT: i32 = 3;
    const HUP: i32 = 1;

    fn at(ms: u64) -> BootTime {
        BootTime::from_nanos((1_000_000 + ms) * 1_000_000)
    }

    fn plan(on_lost: OnLost) -> StopPlan {
        let ms = Duration::from_millis;
        // margin 300 ms, kill_after 500 ms
        StopPlan::new(ms(3_000), None, None, Signal::TERM, on_lost).expect("fits")
    }

    /// A command that was started under a lease of 3 s: SIGKILL at 2,700, the wrapper's at 2,850.
    fn running(on_lost: OnLost) -> Watch {
        Watch::new(plan(on_lost), at(3_000), false)
    }

    fn lost() -> LeaseState {
        LeaseState::Lost(LostCause::Expired)
    }

    /// A renewal that the guardian has heard of.
    fn renewed(watch: &mut Watch, until: u64) {
        let Some(Instruction::Times(times)) = watch.tell(at(until)) else { panic!("told") };
        watch.acknowledged(times.kill_at);
    }

    #[test]
    fn the_first_signal_changes_nothing_and_the_second_kills() {
        for signal in [INT, TERM, QUIT, HUP] {
            let mut watch = running(OnLost::Terminate);
            assert_eq!(watch.signal(signal, at(100), at(100)), Meaning::HandOn);
            assert_eq!(watch.due(), at(2_850));
            // The lease goes on, and the moment to act with it.
            renewed(&mut watch, 4_000);
            renewed(&mut watch, 9_000);
            assert_eq!(watch.due(), at(8_850), "signal {signal}");
            let second = watch.signal(signal, at(5_000), at(5_000));
            if signal == INT || signal == TERM {
                assert_eq!((second, watch.due()), (Meaning::Kill, at(5_500)));
                assert_eq!(watch.overdue(at(5_500)), Overdue::Insisted);
                // No renewal makes it wait longer.
                renewed(&mut watch, 12_000);
                assert_eq!(watch.due(), at(5_500));
            } else {
                assert_eq!((second, watch.due()), (Meaning::HandOn, at(8_850)));
            }
        }
    }

    #[test]
    fn int_then_term_insists_too() {
        let mut watch = running(OnLost::Terminate);
        assert_eq!(watch.signal(INT, at(0), at(0)), Meaning::HandOn);
        assert_eq!(watch.signal(TERM, at(0), at(0)), Meaning::Kill);
    }

    #[test]
    fn two_that_come_at_once_are_one_whenever_they_are_judged() {
        let mut watch = running(OnLost::Terminate);
        assert_eq!(watch.signal(TERM, at(1), at(2)), Meaning::HandOn);
        assert_eq!(watch.signal(TERM, at(0), at(300)), Meaning::Echo);
        assert_eq!(watch.signal(TERM, at(200), at(400)), Meaning::Echo);
        assert_eq!(watch.signal(TERM, at(201), at(401)), Meaning::Kill);
    }

    #[test]
    fn what_the_run_around_it_hands_on_too_is_one_signal() {
        let mut watch = Watch::new(plan(OnLost::Terminate), at(3_000), true);
        assert_eq!(watch.signal(TERM, at(0), at(0)), Meaning::HandOn);
        assert_eq!(watch.signal(TERM, at(250), at(250)), Meaning::Echo);
        assert_eq!(watch.due(), at(2_850), "nothing was ordered");
        assert_eq!(watch.signal(TERM, at(1_000), at(1_000)), Meaning::Kill, "somebody insists");
        let mut watch = Watch::new(plan(OnLost::Terminate), at(3_000), true);
        assert_eq!(watch.signal(INT, at(0), at(0)), Meaning::HandOn);
        assert_eq!(watch.signal(TERM, at(250), at(250)), Meaning::Kill, "another signal is no echo");
    }

    #[test]
    fn the_moment_to_act_follows_from_the_stage() {
        type Change = fn(&mut Watch);
        let cases: [(&str, OnLost, &[Change], BootTime, Overdue); 12] = [
            ("held", OnLost::Terminate, &[], at(2_850), Overdue::TimeOver),
            ("warn", OnLost::Warn, &[], BootTime::MAX, Overdue::TimeOver),
            (
                "renewed, and the guardian is deaf",
                OnLost::Terminate,
                &[|w| _ = w.tell(at(9_000))],
                at(2_850),
                Overdue::Deaf,
            ),
            (
                "lost early: the grace",
                OnLost::Terminate,
                &[|w| _ = w.lost(lost(), at(100))],
                at(750),
                Overdue::TimeOver,
            ),
            (
                "lost late: the deadline",
                OnLost::Terminate,
                &[|w| _ = w.lost(lost(), at(2_500))],
                at(2_850),
                Overdue::TimeOver,
            ),
            ("lost, kill", OnLost::Kill, &[|w| _ = w.lost(lost(), at(100))], at(250), Overdue::TimeOver),
            (
                "lost, warn",
                OnLost::Warn,
                &[|w| _ = w.lost(lost(), at(100))],
                BootTime::MAX,
                Overdue::TimeOver,
            ),
            (
                "lost, and an acknowledgement of before comes late",
                OnLost::Terminate,
                &[|w| _ = w.tell(at(9_000)), |w| _ = w.lost(lost(), at(100)), |w| w.acknowledged(at(8_700))],
                at(750),
                Overdue::TimeOver,
            ),
            ("the parent is gone", OnLost::Warn, &[|w| _ = w.stop(at(100))], at(750), Overdue::TimeOver),
            (
                "seen ended, and not reaped",
                OnLost::Terminate,
                &[|w| w.seen(true, at(200)), |w| w.seen(true, at(900))],
                at(1_200),
                Overdue::Unreaped,
            ),
            (
                "ended: what it left behind",
                OnLost::Terminate,
                &[|w| w.seen(true, at(200)), |w| w.ended(JobEnd::Exited(0), at(300))],
                at(1_200),
                Overdue::Untidy,
            ),
            (
                "insisted while it was being stopped",
                OnLost::Terminate,
                &[
                    |w| assert_eq!(w.signal(TERM, at(10), at(10)), Meaning::HandOn),
                    |w| _ = w.lost(lost(), at(2_000)),
                    |w| assert_eq!(w.signal(TERM, at(2_100), at(2_100)), Meaning::Kill),
                ],
                at(2_600),
                Overdue::Insisted,
            ),
        ];
        for (name, on_lost, steps, due, overdue) in cases {
            let mut watch = running(on_lost);
            for step in steps {
                step(&mut watch);
            }
            assert_eq!(watch.due(), due, "{name}");
            assert_eq!(watch.overdue(due), overdue, "{name}");
        }
    }

    #[test]
    fn readers_get_time_within_what_the_guardian_has_acknowledged() {
        let mut watch = running(OnLost::Terminate);
        watch.ended(JobEnd::Exited(0), at(100));
        watch.reading(LeftoverAction::Read, at(150));
        assert_eq!(watch.due(), at(2_850), "the lease ends first");
        // It is renewed while they read.
        for until in [6_000, 9_000, 12_000, 15_000] {
            renewed(&mut watch, until);
        }
        let all = LEFTOVER_GRACE + READ_LIMIT + TIDY_LIMIT;
        assert_eq!(watch.due(), at(150) + all);
        let _ = watch.lost(lost(), at(5_000));
        assert_eq!(watch.due(), at(5_650), "lost: as long as the command itself would get");
        assert!(matches!(watch.job(), Some(JobEnd::Exited(0))));
    }

    #[test]
    fn a_guardian_that_acts_by_its_own_times_is_believed() {
        let mut watch = running(OnLost::Terminate);
        assert!(!watch.guardian_acts(at(2_100)) && watch.guardian_acts(at(2_200)));
        // Told later times, and not heard of: it acts by those that it has.
        assert!(watch.tell(at(9_000)).is_some());
        assert!(watch.guardian_acts(at(2_200)));
        watch.acknowledged(at(8_700));
        assert!(!watch.guardian_acts(at(2_200)));
        assert!(!running(OnLost::Warn).guardian_acts(at(1_000_000)));
    }
}
