//! Who is admitted to a name, given its holders and its queue.

use crate::Mode;

/// What a request asks of a [semaphore](crate::Semaphore), and the limit that applies to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Permits {
    /// How many permits the request needs, all or none.
    pub count: u32,
    /// How many permits may be taken in total. Zero in a pause.
    pub capacity: u32,
    /// Only permits with a lower index may be granted.
    pub usable: u32,
    /// All permits with a lower index count if they are taken. It exceeds `usable` after the limit was lowered.
    pub span: u32,
    /// How many permits stay free for waiters that are not in the store's queue yet.
    pub spared: u32,
}

impl Permits {
    /// `count` permits of `limit`.
    pub const fn new(count: u32, limit: u32) -> Self {
        Permits { count, capacity: limit, usable: limit, span: limit, spared: 0 }
    }

    /// Whether the limit would have to rise before this request can be granted. In a pause nobody could pass, so all waiters
    /// keep their places.
    pub(crate) fn is_oversized(self) -> bool {
        (1..self.count).contains(&self.capacity) && !mutant!(OversizedWaiterBlocks)
    }
}

impl Mode {
    /// Decides a request in this mode. It is admitted if it conflicts with no holder and with no earlier waiter.
    ///
    /// `before` has the modes of the name's holder and of the live queue entries that precede the request's own: all entries,
    /// if it has none. An entry whose mode is unknown is exclusive. `taken` says for each index below [`Permits::span`] whether
    /// that permit is held or kept, and is empty in the other modes.
    ///
    /// Returns the indexes of the permits to grant, which are none for a lock, or `None` for a refusal.
    ///
    /// ```
    /// use leasehold_core::{Mode, Permits};
    ///
    /// assert!(Mode::Shared.admit([Mode::Shared, Mode::Shared], &[]).is_some());
    /// assert!(Mode::Shared.admit([Mode::Shared, Mode::Exclusive], &[]).is_none());
    /// // The earlier waiter keeps its claim on permit 1.
    /// let one = Mode::Permits(Permits::new(1, 3));
    /// assert_eq!(one.admit([one], &[true, false, false]), Some(vec![2]));
    /// ```
    pub fn admit(self, before: impl IntoIterator<Item = Mode>, taken: &[bool]) -> Option<Vec<u32>> {
        let mut before = before.into_iter();
        let permits = match self {
            Mode::Permits(permits) => permits,
            Mode::Shared => return before.all(|mode| mode == Mode::Shared).then(Vec::new),
            _ => return before.next().is_none().then(Vec::new),
        };
        let fitting = before.map(Mode::permits_needed).filter(|count| *count <= permits.capacity);
        let owed = fitting.fold(permits.spared, u32::saturating_add) as usize;
        let owed = if mutant!(PermitPassesWaiters) { 0 } else { owed };
        let (count, in_use) = (permits.count as usize, taken.iter().filter(|is_taken| **is_taken).count());
        let free = (0..permits.usable).zip(taken).filter(|(_, is_taken)| !**is_taken);
        let chosen: Vec<u32> = free.map(|(index, _)| index).skip(owed).take(count).collect();
        (chosen.len() == count && in_use + owed + count <= permits.capacity as usize).then_some(chosen)
    }

    /// How many permits a waiter in a semaphore's queue needs: one, unless its mode says more.
    pub fn permits_needed(self) -> u32 {
        match self {
            Mode::Permits(permits) => permits.count,
            _ => 1,
        }
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::Mode::{Exclusive, Shared};
    use super::*;

    fn wants(count: u32) -> Mode {
        Mode::Permits(Permits::new(count, 4))
    }

    #[test]
    fn a_lock_conflicts_with_everybody_but_readers_share() {
        let admitted = |mode: Mode, before: &[Mode]| mode.admit(before.iter().copied(), &[]).is_some();
        assert!(admitted(Exclusive, &[]) && admitted(Shared, &[]) && admitted(Shared, &[Shared, Shared]));
        assert!(!admitted(Exclusive, &[Shared]) && !admitted(Exclusive, &[Exclusive]));
        assert!(!admitted(Shared, &[Exclusive]) && !admitted(Shared, &[Shared, Exclusive, Shared]));
    }

    #[test]
    fn earlier_waiters_keep_their_claim_on_permits() {
        let one_taken = [false, true, false, false];
        assert_eq!(wants(3).admit([], &one_taken), Some(vec![0, 2, 3]));
        assert_eq!(wants(4).admit([], &one_taken), None);
        assert_eq!(wants(1).admit([wants(2)], &one_taken), Some(vec![3]));
        assert_eq!(wants(1).admit([wants(2), Exclusive], &one_taken), None);
        assert_eq!(wants(1).admit([wants(5)], &one_taken), Some(vec![0]), "it cannot fit");
        let sparing = Mode::Permits(Permits { spared: 3, ..Permits::new(1, 4) });
        assert_eq!(sparing.admit([], &one_taken), None);
    }

    #[test]
    fn a_lowered_limit_counts_the_permits_above_it() {
        let lowered = Permits { span: 4, ..Permits::new(1, 2) };
        assert_eq!(Mode::Permits(lowered).admit([], &[false, false, true, true]), None);
        assert_eq!(Mode::Permits(lowered).admit([], &[false, false, false, true]), Some(vec![0]));
        let paused = Permits { capacity: 0, ..Permits::new(1, 1) };
        assert_eq!(Mode::Permits(paused).admit([], &[false]), None);
        let first_only = Permits { usable: 1, ..Permits::new(1, 4) };
        assert_eq!(Mode::Permits(first_only).admit([], &[true, false, false, false]), None);
    }
}
