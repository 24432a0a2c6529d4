//! On a terminal: which signals reached the command already, and which were sent to leasehold alone. Pure.
//!
//! The process that the shell knows (the front), the wrapper and the command share the shell's process group. What the
//! terminal sends, and what a shell sends to a job (`kill %1`), reaches all three; handing it on would make it two.
//! `kill PID` reaches one: the front or the wrapper, and has to be handed on. A signal that both have got was sent to
//! the group; one of the terminal is known by its origin.
//!
//! A signal to every process of the program (`killall /usr/bin/leasehold`) reaches both as well, and not the command. Two
//! things tell it from the group's: the guardian, which is in no group with the others, has got it too; or the command
//! lives on a moment later although nothing in it would have kept it alive. A pattern (`pkill -f`) fits both only where it
//! fits the command: see [`crate::job::front`].

use std::time::Duration;

use leasehold::BootTime;

/// How long the second of two may take to be heard of. Both are pending before `kill` returns.
const PAIR_LIMIT: Duration = Duration::from_millis(200);

/// Who got a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Front,
    Wrapper,
}

/// A signal, and whom it was for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heard {
    pub(crate) signal: i32,
    /// The command got it too.
    pub(crate) reached: bool,
    /// The terminal sent it, or the job itself: ^C is the command's, however often.
    pub(crate) by_terminal: bool,
    /// When it was last heard of.
    pub(crate) at: BootTime,
}

/// Half of a pair.
#[derive(Clone, Copy, Debug)]
struct Half {
    signal: i32,
    side: Side,
    /// Only the front knows, and it may be the first or the second.
    by_terminal: bool,
    heard_at: BootTime,
    /// Since when the other half is waited for.
    since: BootTime,
}

/// Signals whose meaning is not known yet.
#[derive(Debug, Default)]
pub(crate) struct Pairs {
    /// Their second half is waited for.
    halves: Vec<Half>,
    /// Taken for the group's, and since when.
    doubtful: Vec<(i32, BootTime)>,
    /// The guardian has got them, and when.
    beside: Vec<(i32, BootTime)>,
}

impl Pairs {
    /// One side got a signal at `now`. Some when its meaning is known.
    pub(crate) fn note(
        &mut self,
        signal: i32,
        side: Side,
        by_terminal: bool,
        now: BootTime,
    ) -> Option<Heard> {
        let other = self.halves.iter().position(|half| half.signal == signal && half.side != side);
        if let Some(other) = other {
            let by_terminal = self.halves.remove(other).by_terminal || by_terminal;
            let reached = by_terminal || !self.was_beside(signal, now);
            return Some(Heard { signal, reached, by_terminal, at: now });
        }
        self.halves.push(Half { signal, side, by_terminal, heard_at: now, since: now });
        None
    }

    /// Whether the guardian got a signal a moment ago. Asked once.
    fn was_beside(&mut self, signal: i32, now: BootTime) -> bool {
        self.beside.retain(|(_, since)| now < *since + PAIR_LIMIT);
        let found = self.beside.iter().position(|(beside, _)| *beside == signal);
        if let Some(found) = found {
            self.beside.remove(found);
        }
        found.is_some()
    }

    /// A signal was taken for the group's at `now`, and not handed on.
    pub(crate) fn doubt(&mut self, signal: i32, now: BootTime) {
        self.doubtful.push((signal, now));
    }

    /// The guardian got a signal at `now`. Whether that shows that one has to be handed on which was taken for the
    /// group's.
    pub(crate) fn note_beside(&mut self, signal: i32, now: BootTime) -> bool {
        if let Some(found) = self.doubtful.iter().position(|(doubtful, _)| *doubtful == signal) {
            self.doubtful.remove(found);
            return true;
        }
        self.beside.retain(|(_, since)| now < *since + PAIR_LIMIT);
        self.beside.push((signal, now));
        false
    }

    /// Signals that were taken for the group's a while ago: by now the command has ended by them, unless it does
    /// something about them or has not got them.
    pub(crate) fn doubts(&mut self, now: BootTime) -> Vec<i32> {
        let over = self.doubtful.extract_if(.., |(_, since)| now >= *since + PAIR_LIMIT);
        over.map(|(signal, _)| signal).collect()
    }

    /// Whether no signal is under way, as far as anybody has heard.
    pub(crate) fn is_settled(&self) -> bool {
        self.halves.is_empty() && self.doubtful.is_empty()
    }

    /// When the next one is no longer waited for.
    pub(crate) fn due(&self) -> BootTime {
        let doubtful = self.doubtful.iter().map(|(_, since)| *since);
        let since = self.halves.iter().map(|half| half.since).chain(doubtful).min();
        since.map_or(BootTime::MAX, |since| since + PAIR_LIMIT)
    }

    /// Those that came to one side alone. `is_pending` tells whether the front's report of a signal may still come: time
    /// alone proves nothing on a busy machine.
    pub(crate) fn lonely(&mut self, now: BootTime, is_pending: impl Fn(i32) -> bool) -> Vec<Heard> {
        let mut lonely = Vec::new();
        self.halves.retain_mut(|half| {
            if now < half.since + PAIR_LIMIT {
                return true;
            }
            if half.side == Side::Wrapper && is_pending(half.signal) {
                half.since = now;
                return true;
            }
            lonely.push(Heard {
                signal: half.signal,
                reached: false,
                by_terminal: half.by_terminal,
                at: half.heard_at,
            });
            false
        });
        lonely
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn what_both_have_got_reached_the_command() {
        for (first, second) in [(Side::Front, Side::Wrapper), (Side::Wrapper, Side::Front)] {
            let mut pairs = Pairs::default();
            assert_eq!(pairs.note(15, first, false, at(0)), None);
            assert_eq!(pairs.note(2, second, false, at(1)), None, "another signal");
            let heard = pairs.note(15, second, false, at(150)).expect("known now");
            assert_eq!(heard, Heard { signal: 15, reached: true, by_terminal: false, at: at(150) });
            assert_eq!(pairs.due(), at(201), "the other one is still waited for");
        }
    }

    #[test]
    fn what_the_terminal_sent_is_known_whoever_is_heard_first() {
        let mut pairs = Pairs::default();
        for (first, second) in [(Side::Front, Side::Wrapper), (Side::Wrapper, Side::Front)] {
            // The wrapper cannot tell.
            assert_eq!(pairs.note(2, first, first == Side::Front, at(0)), None);
            let heard = pairs.note(2, second, second == Side::Front, at(1));
            assert!(heard.is_some_and(|heard| heard.by_terminal), "{first:?} first: {heard:?}");
        }
        assert_eq!(pairs.note(15, Side::Front, true, at(0)), None);
        assert!(pairs.lonely(at(200), |_| false)[0].by_terminal, "the job sent it to the front alone");
    }

    #[test]
    fn what_one_has_got_is_handed_on() {
        for side in [Side::Front, Side::Wrapper] {
            let mut pairs = Pairs::default();
            assert_eq!(pairs.note(15, side, false, at(0)), None);
            assert!(pairs.lonely(at(199), |_| false).is_empty());
            let lonely = pairs.lonely(at(200), |_| false);
            assert_eq!(lonely, [Heard { signal: 15, reached: false, by_terminal: false, at: at(0) }]);
            assert_eq!(pairs.due(), BootTime::MAX);
        }
    }

    #[test]
    fn what_the_guardian_has_got_too_was_not_sent_to_the_group() {
        // The guardian is heard first, or last.
        let mut pairs = Pairs::default();
        assert!(!pairs.note_beside(15, at(0)));
        assert_eq!(pairs.note(15, Side::Front, false, at(1)), None);
        let heard = pairs.note(15, Side::Wrapper, false, at(2));
        assert_eq!(heard, Some(Heard { signal: 15, reached: false, by_terminal: false, at: at(2) }));
        let heard = |pairs: &mut Pairs, ms: u64| {
            assert_eq!(pairs.note(15, Side::Front, false, at(ms)), None);
            pairs.note(15, Side::Wrapper, false, at(ms)).is_some_and(|heard| heard.reached)
        };
        assert!(heard(&mut pairs, 10), "it was told of one signal");
        pairs.doubt(15, at(10));
        assert!(!pairs.note_beside(2, at(11)), "another signal");
        assert!(pairs.note_beside(15, at(12)), "to be handed on after all");
        assert!(pairs.is_settled() && pairs.doubts(at(300)).is_empty(), "once");
        // What it got long ago says nothing about the next one.
        assert!(!pairs.note_beside(15, at(400)));
        assert!(heard(&mut pairs, 600));
    }

    #[test]
    fn what_was_taken_for_the_groups_is_looked_at_again() {
        let mut pairs = Pairs::default();
        pairs.doubt(15, at(0));
        assert_eq!((pairs.due(), pairs.is_settled()), (at(200), false));
        assert!(pairs.doubts(at(199)).is_empty());
        assert_eq!(pairs.doubts(at(200)), [15]);
        assert_eq!((pairs.due(), pairs.is_settled()), (BootTime::MAX, true));
    }

    #[test]
    fn a_front_that_is_stopped_has_not_got_nothing() {
        let mut pairs = Pairs::default();
        assert_eq!(pairs.note(15, Side::Wrapper, false, at(0)), None);
        assert!(pairs.lonely(at(300), |signal| signal == 15).is_empty());
        assert!(pairs.lonely(at(400), |_| false).is_empty(), "it takes it now: a moment more");
        assert!(pairs.note(15, Side::Front, false, at(450)).is_some_and(|heard| heard.reached));
    }
}
