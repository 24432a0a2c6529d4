//! Readers and permits in a campaign: which rounds have them, and what the log must show of them.
//!
//! A job logs under the name of its lease, so each permit is judged as an exclusive name.

use std::collections::HashMap;
use std::time::Duration;

use fastrand::Rng;

use super::Round;
use super::judge::Grant;
use super::plan::BLOCK;

/// The name and the limit of the campaign's semaphore.
pub(crate) const SEMAPHORE: &str = "pool";
pub(crate) const LIMIT: usize = 2;
/// Consecutive rounds that have the same mode. Readers or permits that were drawn one by one would seldom meet.
const BURST: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Exclusive,
    Shared,
    Permit,
}

/// The mode of the round `id`. Each block has a burst of readers and one of permits, at places that the seed chooses.
pub(crate) fn draw(seed: u64, id: usize) -> Mode {
    let mut bursts = [Mode::Exclusive; BLOCK.len() / BURST];
    (bursts[0], bursts[1]) = (Mode::Shared, Mode::Permit);
    Rng::with_seed(!seed ^ (id / BLOCK.len()) as u64).shuffle(&mut bursts);
    bursts[id % BLOCK.len() / BURST]
}

/// For each name, the highest value of any holder and of any writer. Values are ordered by their tokens.
#[derive(Default)]
pub(crate) struct Highest<'a, T>(HashMap<&'a str, (Option<T>, Option<T>)>);

impl<'a, T: Copy + Ord> Highest<'a, T> {
    /// The highest value among the holders that exclude this one.
    pub(crate) fn rival(&self, name: &str, is_reader: bool) -> Option<T> {
        self.0.get(name).and_then(|(any, writer)| if is_reader { *writer } else { *any })
    }

    pub(crate) fn note(&mut self, name: &'a str, is_reader: bool, value: T) {
        let (any, writer) = self.0.entry(name).or_default();
        *any = Some(value).max(*any);
        *writer = (!is_reader).then_some(value).max(*writer);
    }
}

fn is_permit(grant: &Grant) -> bool {
    grant.name.starts_with(SEMAPHORE)
}

/// The grants of permits that the semaphore does not have. The limit holds if there are none, and no permit has two holders.
pub(crate) fn beyond_the_limit(grants: &[Grant]) -> Vec<&Grant> {
    let exists = |name: &str| (0..LIMIT).any(|index| name == format!("{SEMAPHORE}#permit-{index}"));
    grants.iter().filter(|grant| is_permit(grant) && !exists(&grant.name)).collect()
}

/// How often holders shared a name, and how often that made another one wait.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Sharing {
    readers_beside_readers: usize,
    writers_behind_readers: usize,
    waits_at_the_limit: usize,
}

impl Sharing {
    pub(crate) fn of(grants: &[Grant], rounds: &[Round]) -> Self {
        Self::count(grants, &rounds.iter().map(|round| (round.id, round.spawned)).collect())
    }

    fn count(grants: &[Grant], spawned: &HashMap<usize, Duration>) -> Self {
        let mut seen = Sharing::default();
        for (at, grant) in grants.iter().enumerate() {
            let asked = spawned.get(&grant.id).copied().unwrap_or(grant.begun);
            let met = grants[..at].iter().filter(|other| asked < other.last);
            let mut readers = met.clone().filter(|other| other.is_reader && other.name == grant.name);
            if is_permit(grant) {
                let permits = met.filter(|other| is_permit(other));
                let running = |at| permits.clone().filter(|it| (it.begun..=it.last).contains(&at)).count();
                seen.waits_at_the_limit += usize::from(permits.clone().any(|it| running(it.begun) >= LIMIT));
            } else if grant.is_reader {
                seen.readers_beside_readers += usize::from(readers.any(|other| grant.begun < other.last));
            } else {
                seen.writers_behind_readers += usize::from(readers.next().is_some());
            }
        }
        seen
    }

    /// Whether each of `modes` was shared, and had to keep somebody out.
    pub(crate) fn covers(&self, modes: &[Mode]) -> bool {
        modes.iter().all(|mode| match mode {
            Mode::Exclusive => true,
            Mode::Shared => self.readers_beside_readers > 0 && self.writers_behind_readers > 0,
            Mode::Permit => self.waits_at_the_limit > 0,
        })
    }
}

#[test]
fn only_readers_may_overlap() {
    let found = |log: &str| super::judge::contradictions(log, &[]).len();
    let readers = "n 4 0 begin 1\nn 5 1 begin 2 shared\nn 5 2 begin 3 shared\nn 5 1 beat 4 shared\n";
    assert_eq!(found(&format!("{readers}n 6 3 begin 5\n")), 0);
    for (wrong, what) in [
        ("n 4 0 beat 5\n", "a writer goes on beside readers"),
        ("n 6 3 begin 5\nn 5 2 beat 6 shared\n", "a reader goes on beside a writer"),
        ("n 6 3 begin 5\nn 5 4 begin 6 shared\n", "a reader joins after a writer"),
        ("n 6 3 begin 5\nn 6 4 begin 6 shared\n", "a reader has a writer's token"),
        ("n 5 3 begin 5\n", "a writer has the readers' token"),
    ] {
        assert_eq!(found(&format!("{readers}{wrong}")), 1, "{what}");
    }
}

#[test]
fn a_third_holder_of_the_semaphore_is_found_whichever_permit_it_has() {
    use super::judge::{contradictions, grants};
    let found = |third: &str| {
        let both = |what| format!("pool#permit-0 5 0 {what} 1\npool#permit-1 3 1 {what} 1\n");
        let log = [&both("begin"), third, &both("beat")].concat();
        contradictions(&log, &[]).len() + beyond_the_limit(&grants(&log)).len()
    };
    assert_eq!(found(""), 0);
    for index in 0..=LIMIT {
        assert_eq!(found(&format!("pool#permit-{index} 9 2 begin 1\n")), 1, "permit {index}");
    }
}

#[test]
fn holders_that_take_turns_do_not_count_as_sharing() {
    let spawned = (0..3).map(|id| (id, Duration::ZERO)).collect();
    for (mode, [one, other], mark) in
        [(Mode::Shared, ["n", "n"], " shared"), (Mode::Permit, ["pool#permit-0", "pool#permit-1"], "")]
    {
        for (end, is_shared) in [(2, false), (4, true)] {
            let log = format!(
                "{one} 5 0 begin 1{mark}\n{other} 5 1 begin 3{mark}\n{one} 5 0 end {end}{mark}\n{one} 6 2 begin 5\n"
            );
            let seen = Sharing::count(&super::judge::grants(&log), &spawned);
            assert_eq!(seen.covers(&[mode]), is_shared, "{seen:?}");
        }
    }
}
