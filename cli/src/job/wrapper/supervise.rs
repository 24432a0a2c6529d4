//! The wrapper's side of a running command: the guardian is started, told every new deadline, and
//! not trusted.
//!
//! ```text
//!                 kill_after        margin/2     margin/2
//!  ── held ──┤ TERM ───────────┤ KILL ──────┤ wrapper kills ──────┤ lease ends
//!         term_at            kill_at      due              valid_until
//! ```
//!
//! The guardian acts at the first two times; at the third the wrapper kills the guardian, inherits
//! the tree as a subreaper, and kills until nobody is left. The same happens at once when the
//! guardian's end of the socket closes. The times are those that the guardian *acknowledged*: one
//! that is frozen is not relied on longer than it would have acted by itself, however often the lease
//! is renewed meanwhile. A command that has ended and is not reaped for a second is the same sign.
//!
//! What to do when is decided by [`Watch`], without I/O; this is the shell around it. All times are of the boot clock
//! and are waited for on the watchdog's timers, which count suspend.

use std::time::Duration;

use leasehold::{BackendContext, BootTime, EndReason, Lease, LeaseState, RevokeRequested, Revokes};
use rustix::fd::{AsFd, BorrowedFd};
use rustix::io::Errno;
use rustix::process::Pid;
use signal_hook::consts::{SIGINT, SIGQUIT};

use super::Senses;
use super::behind::{FrontHandle, FrontSays};
use super::children::ChildWait;
use super::deadline::{EnclosingRuns, Flag};
use super::handle::{GuardianHandle, TakenOver};
use super::outcome::{JobEnd, Outcome};
use super::pairs::{Heard, Pairs, Side};
use super::plan::StopPlan;
use super::stage::{Meaning, Overdue, Watch};
use crate::job::args::{OnLost, OnRevoke, RunArgs};
use crate::job::guardian::Awaited;
use crate::job::process::caller::Caller;
use crate::job::process::leftovers::Listing;
use crate::job::process::signals;
use crate::job::protocol::{
    Instruction, LeftoverAction, Received, Report, pack, receive_report, send_instruction,
};
use crate::job::words::JobReporter;

/// How often the deadline is compared with what the guardian was told, at least and at most.
const LOOK_MIN: Duration = Duration::from_millis(5);
const LOOK_MAX: Duration = Duration::from_secs(1);
/// `-q` hides a wait that no flag has asked for only this long, and for at most two TTLs.
const HIDDEN_WAIT_MAX: Duration = Duration::from_mins(1);

/// Watches over one command.
pub(crate) struct Supervisor<'a> {
    lease: &'a Lease,
    context: &'a BackendContext,
    plan: StopPlan,
    told: JobReporter<'a>,
    senses: Senses<'a>,
    guardian: GuardianHandle,
    watch: Watch,
    at_risk: bool,
    parent_is_gone: bool,
    pairs: Pairs,
    /// On a terminal: the signals that would not have ended the command when none was under way.
    survived: u64,
    front_is_gone: bool,
    /// When to say that a limit comes near: a while before the stop begins.
    announce_at: BootTime,
    /// None where nobody who asks for the lease is heard.
    on_revoke: Option<OnRevoke>,
    /// When to stop the command for somebody who asks for the lease.
    give_back_at: BootTime,
    is_given_back: bool,
    /// See [`Outcome::request`].
    request: Option<RevokeRequested>,
    /// See [`Outcome::was_stopped`].
    was_stopped: bool,
    /// The first signal that told the job to stop for good.
    stopped_by: Option<i32>,
    /// Because of that signal, the work of a command that exited with 0 was stopped.
    is_work_dropped: bool,
    enclosing: EnclosingRuns,
    awaited: Awaited,
    /// The guardian has announced a wait for the command's processes.
    waits_for_children: bool,
    /// During that wait.
    child_wait: Option<ChildWait>,
    /// Warnings are not printed.
    is_quiet: bool,
    /// When to report a wait that `-q` has hidden, and its processes.
    hidden_wait: Option<(BootTime, Listing)>,
}

impl<'a> Supervisor<'a> {
    pub(crate) fn new(
        lease: &'a Lease,
        context: &'a BackendContext,
        plan: StopPlan,
        told: JobReporter<'a>,
        senses: Senses<'a>,
        guardian: GuardianHandle,
        args: &RunArgs,
    ) -> Self {
        let is_nested = std::env::var_os("LEASEHOLD_HELD").is_some();
        let watch = Watch::new(plan, lease.valid_until().unwrap_or(BootTime::ZERO), is_nested);
        let now = context.now();
        // After four fifths of the time, as the lease itself has it: but that counts to its end.
        let announce_at =
            lease.limit().map_or(BootTime::MAX, |(end, _)| now + plan.stop_begins(end).since(now) / 5 * 4);
        Supervisor {
            lease,
            context,
            plan,
            told,
            senses,
            guardian,
            watch,
            at_risk: false,
            parent_is_gone: false,
            pairs: Pairs::default(),
            survived: 0,
            front_is_gone: false,
            announce_at,
            on_revoke: args.on_revoke,
            give_back_at: BootTime::MAX,
            is_given_back: false,
            request: None,
            was_stopped: false,
            stopped_by: None,
            is_work_dropped: false,
            enclosing: EnclosingRuns::open(),
            awaited: Awaited::of(args),
            waits_for_children: false,
            child_wait: None,
            is_quiet: args.quiet && !args.json,
            hidden_wait: None,
        }
    }

    /// Starts the command and stays with it to its end.
    ///
    /// The command gets the end of a pipe as the descriptor `progress` says.
    ///
    /// # Errors
    /// The instruction to start could not be given: nothing was started.
    pub(crate) async fn run(
        mut self,
        argv: &[std::ffi::OsString],
        caller: Caller,
        progress: Option<(BorrowedFd<'_>, i32)>,
    ) -> Result<Outcome, std::io::Error> {
        let mut states = self.lease.states();
        let mut asked = std::pin::pin!(next_asked(self.lease.revokes(), self.on_revoke));
        self.start(argv, caller, progress)?;
        loop {
            let look = (self.context.now() + self.pace()).min(self.watch.due()).min(self.pairs.due());
            let look = look.min(self.announce_at).min(self.give_back_at);
            tokio::select! {
                biased;
                report = self.guardian.hear() => match report {
                    Some(Report::Done { left }) => return Ok(self.done(left)),
                    Some(report) => self.heard(report),
                    None => return Ok(self.abandoned()),
                },
                changed = states.changed() => if changed.is_ok() {
                    let state = states.borrow_and_update().clone();
                    self.on_state(state);
                },
                () = self.senses.bell.rung() => self.forward(),
                said = self.senses.front(), if !self.front_is_gone => self.front_says(said),
                () = self.senses.parent.gone(), if !self.parent_is_gone => self.on_parent_gone(),
                // Not polled, it asks the store nothing.
                (revokes, request) = &mut asked, if self.on_revoke.is_some() => {
                    asked.set(next_asked(revokes, self.on_revoke));
                    self.on_asked(&request);
                }
                () = self.context.sleep_until(look) => {}
            }
            self.look();
            // This process may have been frozen: what the guardian said meanwhile counts.
            if self.is_due() {
                if let Some(left) = self.drain() {
                    return Ok(self.done(left));
                }
                if self.is_due() {
                    return Ok(self.act());
                }
            }
        }
    }

    fn start(
        &mut self,
        argv: &[std::ffi::OsString],
        caller: Caller,
        progress: Option<(BorrowedFd<'_>, i32)>,
    ) -> Result<(), std::io::Error> {
        let file = pack(argv)?;
        self.guardian.deadline.publish(self.lease.valid_until());
        if self.awaited == Awaited::Nobody {
            self.guardian.deadline.raise(Flag::StopsChildren);
        }
        let times = self.plan.times(self.lease.valid_until().unwrap_or(BootTime::ZERO));
        let group = self.senses.front.map(FrontHandle::group);
        let mut descriptors = vec![rustix::stdio::stdin(), file.as_fd(), self.guardian.deadline.as_fd()];
        descriptors.extend(progress.map(|(pipe, _)| pipe));
        let progress = progress.map_or(0, |(_, number)| number);
        let signal = self.plan.signal.as_raw();
        let instruction = Instruction::Start { times, signal, caller, group, progress };
        send_instruction(&self.guardian.socket, instruction, &descriptors)?;
        Ok(())
    }

    fn is_due(&self) -> bool {
        self.context.now() >= self.watch.due()
    }

    /// Shorter as the stop comes near: a late renewal saves the command only if the guardian hears of it in time.
    fn pace(&self) -> Duration {
        let stop_in =
            self.lease.valid_until().map(|until| self.plan.stop_begins(until).since(self.context.now()));
        let near = stop_in.filter(|left| !left.is_zero()).map_or(LOOK_MAX, |left| left / 4);
        (self.lease.ttl() / 20).min(near).clamp(LOOK_MIN, LOOK_MAX)
    }

    /// Tells the guardian a deadline that moved, until it has heard it.
    fn look(&mut self) {
        if let Some(front) = self.senses.front {
            // What this process has got already is no missing half.
            self.forward();
            let now = self.context.now();
            for heard in self.pairs.lonely(now, |signal| front.may_yet_report(signal)) {
                self.signal(heard);
            }
            for signal in self.pairs.doubts(now) {
                if self.is_missed(signal) {
                    self.hand_on(signal);
                }
            }
            // Before its start it would seem to survive them all, and a signal that it missed would be dropped.
            if self.pairs.is_settled() && self.guardian.job().is_some() {
                self.survived = self.guardian.survived_signals();
            }
        }
        let has_ended = self.guardian.look();
        self.watch.seen(has_ended, self.context.now());
        self.guardian.deadline.publish(self.lease.valid_until());
        match self.lease.valid_until() {
            None => self.on_state(self.lease.state()),
            Some(until) => {
                // A frozen guardian takes no more after a while; it is told again at the next look.
                if let Some(instruction) = self.watch.tell(until) {
                    self.guardian.instruct(instruction);
                }
            }
        }
        if self.context.now() >= self.announce_at {
            self.announce_at = BootTime::MAX;
            self.announce_limit();
        }
        if self.context.now() >= self.give_back_at {
            self.give_back();
        }
        if let Some((_, work)) = self.hidden_wait.take_if(|(due, _)| self.context.now() >= *due) {
            self.told.long_wait(&work);
        }
    }

    fn announce_limit(&self) {
        if let (None, Some((ends_at, limit))) = (self.watch.loss(), self.lease.limit()) {
            let remaining = ends_at.since(self.context.now());
            self.told.near_limit(&LeaseState::NearLimit { ends_at, limit }, remaining);
        }
    }

    fn on_state(&mut self, state: LeaseState) {
        match state {
            LeaseState::AtRisk { remaining } if !self.at_risk => {
                self.at_risk = true;
                self.told.at_risk(remaining);
            }
            LeaseState::Held | LeaseState::NearLimit { .. } if self.at_risk => {
                self.at_risk = false;
                self.told.held_after_all();
            }
            state if state.is_loss() && self.watch.loss().is_none() => self.lost(state),
            _ => {}
        }
    }

    /// The lease is over: stops the command, or what it left behind, as `--on-lost` says.
    fn lost(&mut self, state: LeaseState) {
        let (instruction, grace) = self.watch.lost(state.clone(), self.context.now());
        if let Some(instruction) = instruction {
            self.guardian.instruct(instruction);
        }
        self.told.lost(&state, self.plan, grace);
    }

    /// The guardian began to stop the command because the deadline came near.
    fn time_over(&mut self) {
        if self.watch.loss().is_some() {
            return;
        }
        let state = match self.lease.state() {
            state if state.is_over() => state,
            // The deadline that came near is that of a limit.
            _ if self.lease.limit().is_some_and(|(end, _)| self.lease.valid_until() == Some(end)) => {
                LeaseState::Ended(self.lease.limit().map_or(EndReason::MaxHold, |(_, reason)| reason))
            }
            _ => LeaseState::Lost(leasehold::LostCause::Expired),
        };
        // Its reports come in order: it would have told of a start before.
        if self.guardian.job().is_none() && self.watch.job().is_none() {
            self.told.lost_before_the_start(&state);
        } else {
            // It may be renewed yet: its command is stopped all the same.
            self.lease.mark_cut_off();
            self.told.lost(&state, self.plan, self.plan.kill_after);
        }
        self.watch.time_over(state);
    }

    fn heard(&mut self, report: Report) {
        let now = self.context.now();
        match report {
            Report::Started { pid } => {
                self.guardian.started(Pid::from_raw(pid));
                if let Some(front) = self.senses.front {
                    front.started(self.guardian.job());
                }
                self.told.started(pid);
            }
            Report::Heard { kill_at } => self.watch.acknowledged(kill_at),
            Report::Failed { errno } => {
                self.watch.ended(JobEnd::NotStarted(Errno::from_raw_os_error(errno)), now);
            }
            Report::Broken { errno } => {
                self.watch.ended(JobEnd::Unguarded(Errno::from_raw_os_error(errno)), now);
            }
            Report::TimeOver => self.time_over(),
            Report::Waiting => self.waits_for_children = true,
            Report::Exited { code } => {
                self.command_ended(JobEnd::Exited(u8::try_from(code).unwrap_or(u8::MAX)));
            }
            Report::Killed { signal } => {
                // Whoever sent the signal, the command's last writes may still be under way.
                self.lease.mark_cut_off();
                match &mut self.child_wait {
                    Some(wait) => wait.note_stop(signal),
                    None if self.watch.job().is_some() => self.is_work_dropped = true,
                    None => self.command_ended(JobEnd::Killed(signal)),
                }
            }
            Report::Left { step, count, who } => {
                self.watch.reading(step, now);
                self.left_behind(step, count, &who);
            }
            Report::Stopped { signal } => {
                if let Some(front) = self.senses.front {
                    // Without a shell the front continues the command at once.
                    if front.has_shell() {
                        self.told.stopped(signal, self.guardian.job());
                    }
                    front.stop(signal, self.guardian.job());
                }
            }
            Report::Signalled { signal } => {
                if self.pairs.note_beside(signal, now) {
                    self.hand_on(signal);
                }
            }
            Report::Done { .. } => {}
        }
    }

    fn left_behind(&mut self, step: LeftoverAction, count: i32, who: &str) {
        let is_unexpected = self.awaited == Awaited::Work
            && self.child_wait.is_some_and(|wait| !wait.was_stopped())
            && self.watch.loss().is_none();
        self.told.left_behind(step, count, who, self.plan, is_unexpected);
        self.hidden_wait = (self.is_quiet && is_unexpected && step == LeftoverAction::Wait).then(|| {
            let due = self.context.now() + HIDDEN_WAIT_MAX.min(self.lease.ttl() * 2);
            (due, Listing { count, who: who.to_owned() })
        });
    }

    /// The command's first process has ended.
    fn command_ended(&mut self, job: JobEnd) {
        if !self.waits_for_children {
            return self.ended(job);
        }
        self.child_wait = Some(ChildWait::after(job));
        if let Some(front) = self.senses.front {
            front.started(None);
        }
        // After a ^C, only a success shows that the command has survived it.
        if self.stopped_by.is_some() || (super::stop::is_requested() && !matches!(job, JobEnd::Exited(0))) {
            self.stop_children();
        }
    }

    /// Forwarding the signal would not do: a shell's background processes ignore INT and QUIT.
    fn stop_children(&mut self) {
        let instruction = self.watch.stop(self.context.now());
        self.guardian.instruct(instruction);
    }

    fn ended(&mut self, job: JobEnd) {
        // Over by the clock, though nobody had looked: then it was lost while it ran.
        if self.watch.loss().is_none()
            && let Err(over) = self.lease.check()
        {
            self.lost(over.state);
        }
        self.watch.ended(job, self.context.now());
    }

    /// Hands caught signals on.
    fn forward(&mut self) {
        self.guardian.reap();
        for signal in self.senses.signals.take() {
            self.note(signal);
            if self.senses.front.is_none() {
                self.signal(Heard { signal, reached: false, by_terminal: false, at: self.context.now() });
            } else {
                self.heard_by(signal, Side::Wrapper, false);
            }
        }
    }

    /// Notes a signal at once. On a terminal, the job can have ended of it before it is judged.
    fn note(&mut self, signal: i32) {
        super::stop::note(signal);
        if signals::asks_to_end(signal) {
            self.was_stopped |= self.watch.job().is_none();
            self.guardian.deadline.count_signal();
        }
        if super::stop::is_requested_by(signal) {
            self.child_wait.iter_mut().for_each(|wait| wait.note_stop(signal));
            // It may be a key, which is known only when it is judged.
            if self.senses.front.is_none() || !matches!(signal, SIGINT | SIGQUIT) {
                self.note_stopping(signal);
            }
        }
    }

    /// The job is to end, so it starts nothing that counts.
    fn note_stopping(&mut self, signal: i32) {
        self.stopped_by.get_or_insert(signal);
        self.guardian.deadline.raise(Flag::Stopping);
    }

    /// On a terminal: whom a signal was for is known when both sides have told, or one has not.
    fn heard_by(&mut self, signal: i32, side: Side, by_terminal: bool) {
        if let Some(heard) = self.pairs.note(signal, side, by_terminal, self.context.now()) {
            self.signal(heard);
        }
    }

    fn front_says(&mut self, said: FrontSays) {
        match said {
            FrontSays::Signal { signal, by_terminal } => {
                if self.senses.signals.catches(signal) {
                    self.note(signal);
                    self.heard_by(signal, Side::Front, by_terminal);
                }
            }
            FrontSays::Gone => {
                self.front_is_gone = true;
                self.lease.mark_cut_off();
                self.watch.kill(self.context.now());
                self.guardian.instruct(Instruction::Kill);
                self.told.front_gone();
            }
        }
    }

    fn signal(&mut self, heard: Heard) {
        let Heard { signal, reached, by_terminal, at } = heard;
        if !by_terminal && super::stop::is_requested_by(signal) {
            self.note_stopping(signal);
        }
        // ^C is the command's, however often: an interactive one gets it all day.
        let meaning =
            if by_terminal { Meaning::HandOn } else { self.watch.signal(signal, at, self.context.now()) };
        if self.child_wait.is_some() && meaning == Meaning::HandOn {
            if super::stop::is_requested_by(signal) {
                return self.stop_children();
            }
            // The guardian reports only stops of the command.
            if let (signal_hook::consts::SIGTSTP, Some(front)) = (signal, self.senses.front) {
                front.stop(signal, None);
            }
        }
        // A command that was just being started may have missed it, and so has one that left the group.
        let has_it = reached && self.guardian.job().is_some_and(|job| !has_left_the_group(job));
        match meaning {
            Meaning::HandOn if has_it => {
                if !by_terminal {
                    self.pairs.doubt(signal, self.context.now());
                }
            }
            Meaning::HandOn => self.hand_on(signal),
            Meaning::Echo => {}
            Meaning::Kill => {
                self.lease.mark_cut_off();
                self.guardian.instruct(Instruction::Kill);
                self.told.signal(signal, meaning);
            }
        }
    }

    fn hand_on(&self, signal: i32) {
        self.guardian.instruct(Instruction::Forward(signal));
        self.told.signal(signal, Meaning::HandOn);
    }

    /// Whether the command cannot have got a signal that was sent a while ago: it would have ended by it.
    fn is_missed(&self, signal: i32) -> bool {
        // A clean-up may give up its handler first: what it had before counts too.
        let survived = self.survived | self.guardian.survived_signals();
        signals::ends_by_default(signal) && survived >> (signal - 1) & 1 == 0
    }

    /// The process that started leasehold has ended, and the command is to end with it.
    fn on_parent_gone(&mut self) {
        self.parent_is_gone = true;
        self.was_stopped |= self.watch.job().is_none();
        self.lease.mark_cut_off();
        let instruction = self.watch.stop(self.context.now());
        self.guardian.instruct(instruction);
        self.told.parent_gone(self.plan);
    }

    /// Somebody asks for the lease.
    fn on_asked(&mut self, request: &RevokeRequested) {
        let now = self.context.now();
        let stop_at = match self.on_revoke {
            None | Some(OnRevoke::Refuse) => BootTime::MAX,
            // It would run on without its lease too.
            Some(OnRevoke::Finish) if self.plan.on_lost == OnLost::Warn => BootTime::MAX,
            Some(OnRevoke::Finish) => self.plan.stop_begins(request.until),
            Some(OnRevoke::Stop) => now,
        };
        self.give_back_at = self.give_back_at.min(stop_at);
        self.request = (stop_at < BootTime::MAX).then(|| request.clone());
        let stop_in = (stop_at < BootTime::MAX).then(|| stop_at.since(now));
        self.told.asked(request, request.until.since(now), stop_in);
    }

    /// Stops the command, so that the lease can be released.
    fn give_back(&mut self) {
        self.give_back_at = BootTime::MAX;
        // Who asks once more has what was asked for.
        if self.is_given_back || self.watch.job().is_some() || self.watch.loss().is_some() {
            return;
        }
        (self.is_given_back, self.was_stopped) = (true, true);
        self.lease.mark_cut_off();
        let instruction = self.watch.stop(self.context.now());
        self.guardian.instruct(instruction);
        self.told.given_back(self.plan);
    }

    fn done(mut self, left: i32) -> Outcome {
        if self.child_wait.is_some() {
            // A signal to the whole group or unit ends the work directly, and this process may not have taken it yet.
            self.forward();
        }
        if let Some(wait) = self.child_wait {
            if wait.was_stopped() {
                self.lease.mark_cut_off();
            }
            self.ended(wait.end());
        }
        self.guardian.dismiss();
        self.outcome(TakenOver { left: usize::try_from(left).unwrap_or(0), ..TakenOver::default() })
    }

    /// The guardian is gone without a word.
    fn abandoned(mut self) -> Outcome {
        let how = self.guardian.how_it_ended();
        let acted = self.watch.guardian_acts(self.context.now());
        let taken_over = self.take_over();
        if acted {
            // It did its work, and its last words found no room while this process was frozen.
            self.time_over();
        } else {
            self.told.guardian_gone(&how, self.watch.job().is_some());
        }
        self.outcome(taken_over)
    }

    /// Hears what the guardian has said already. Some when that was its last word.
    fn drain(&mut self) -> Option<i32> {
        loop {
            match receive_report(&self.guardian.socket) {
                Received::Message(Report::Done { left }, _) => return Some(left),
                Received::Message(report, _) => self.heard(report),
                Received::Nothing | Received::Closed => return None,
            }
        }
    }

    /// Ends the guardian and the command's tree. Notes the command's own end, unless that is the SIGKILL it gets here.
    fn take_over(&mut self) -> TakenOver {
        self.lease.mark_cut_off();
        let was_seen_ended = self.watch.ended_by_itself();
        let taken_over = self.guardian.take_over();
        if let (None, Some(status)) = (self.watch.job(), taken_over.job)
            // Nobody who is killed has an exit status: it ended between the last look and the kill.
            && (was_seen_ended || status.exited())
        {
            self.watch.ended(JobEnd::of(status), self.context.now());
        }
        taken_over
    }

    /// The guardian did not do its work in time.
    fn act(mut self) -> Outcome {
        let now = self.context.now();
        let overdue = self.watch.overdue(now);
        let taken_over = self.take_over();
        let is_lost = self.lease.state().is_over();
        match overdue {
            Overdue::Deaf if !is_lost => self.told.guardian_hung(self.watch.job().is_some()),
            Overdue::TimeOver | Overdue::Deaf
                if self.watch.loss().is_none()
                    && !self.parent_is_gone
                    && !self.is_given_back
                    && !self.child_wait.is_some_and(ChildWait::was_stopped) =>
            {
                let state = if is_lost {
                    self.lease.state()
                } else {
                    LeaseState::Lost(leasehold::LostCause::Expired)
                };
                self.told.lost(&state, self.plan, Duration::ZERO);
                self.watch.time_over(state);
            }
            Overdue::TimeOver | Overdue::Deaf | Overdue::Insisted => {
                self.told.guardian_late("did not kill the command in time: leasehold killed both");
            }
            Overdue::Unreaped => {
                self.told.guardian_late("hung after the command had ended: leasehold killed it");
            }
            Overdue::Untidy => {
                self.told
                    .guardian_late("did not end what the command left behind in time: leasehold killed both");
            }
        }
        if self.watch.job().is_none() {
            // Whoever ended guardian and command is this process, and in time: no failure of leasehold.
            self.watch.ended(JobEnd::CutOff, now);
        }
        self.outcome(taken_over)
    }

    fn outcome(mut self, taken_over: TakenOver) -> Outcome {
        let TakenOver { killed, left, unknown, .. } = taken_over;
        let mut job = self.watch.job().unwrap_or(JobEnd::Unseen);
        if let Some(signal) = self.stopped_by.filter(|_| self.is_work_dropped) {
            job = JobEnd::Killed(signal);
        }
        if killed.count > 0 && matches!(job, JobEnd::Exited(_) | JobEnd::Killed(_)) {
            self.left_behind(LeftoverAction::Kill, killed.count, &killed.who);
            // The guardian failed before it could wait for them.
            if matches!(job, JobEnd::Exited(0)) && self.awaited != Awaited::Nobody && !self.was_stopped {
                job = JobEnd::CutOff;
            }
        }
        self.told.run_on(left, unknown);
        // An outer run spares this one if it reads a pipe, and the command takes the early end of its input for success.
        let was_stopped = self.was_stopped || self.enclosing.has(Flag::CutShort);
        Outcome {
            job,
            loss: self.watch.loss().cloned(),
            was_stopped,
            was_revoked: self.is_given_back,
            request: self.request,
            left,
            unknown,
        }
    }
}

/// The next one who asks for the lease. Where the command is not to be stopped, it has its answer already.
async fn next_asked(mut revokes: Revokes, on_revoke: Option<OnRevoke>) -> (Revokes, RevokeRequested) {
    let request = revokes.next().await;
    if on_revoke == Some(OnRevoke::Refuse) {
        // Should it not arrive: that the lease is still held is an answer too.
        let _ = revokes.refuse(&request, "the command is not to be stopped (--on-revoke refuse)").await;
    }
    (revokes, request)
}

/// Whether `job` is in another process group than this process. Not when it has ended.
fn has_left_the_group(job: Pid) -> bool {
    rustix::process::getpgid(Some(job)).is_ok_and(|group| group != rustix::process::getpgrp())
}
