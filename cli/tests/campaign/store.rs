//! What a store brings to its campaign: where it is, what is done to it, and what that excuses.

use std::time::Duration;

use fastrand::Rng;
use leasehold_testkit::boot_now;

use super::faults::Fault;
use super::judge::Grant;
use super::{Campaign, Mode, Outcome, TTL};

/// The store of a campaign. A new one is a file `tests/long/rounds_<store>.rs`: this trait, and one
/// ignored test that calls [`Campaign::run`]; `cargo xtask test campaigns` finds it by its name.
pub(crate) trait Store: Sync {
    /// As the program is told it.
    fn url(&self) -> String;

    /// Names that are contended for.
    fn names(&self) -> usize {
        3
    }

    /// The modes that rounds may draw. A round that draws another one is exclusive.
    fn modes(&self) -> &'static [Mode] {
        &[Mode::Shared, Mode::Permit]
    }

    /// How often a whole campaign does each block of [`Campaign::sabotage`], at least.
    fn blocks(&self) -> usize {
        3
    }

    /// The jobs write through a fence that refuses a stale token.
    fn is_fenced(&self) -> bool {
        false
    }

    /// Whether `fault` ends read locks, although other leases survive it.
    fn ends_read_locks(&self, _fault: &StoreFault) -> bool {
        false
    }

    /// Does to the store what its campaign is about, in a thread of its own, until [`Campaign::is_over`], and
    /// calls [`Campaign::has_seen_enough`] once: the campaign ends when there were grants enough, too.
    fn disturb(&self, campaign: &Campaign<'_>) {
        campaign.has_seen_enough();
    }

    /// Its state now, for the report of a round that failed. Must not panic.
    fn describe(&self) -> String {
        String::new()
    }

    /// Asserts the dangers that this store's campaign is about.
    fn assert_dangers(&self, outcome: &Outcome);
}

/// How long one look at the clock takes a pause.
const STEP: Duration = Duration::from_millis(10);
/// How often a fault is done in a row while it meets no holder.
const STRIKES_MAX: usize = 4;

impl Campaign<'_> {
    /// For [`Store::disturb`]: one thing after another, with pauses of `pause` percent of the ttl, in which there are grants
    /// and holders get over the one before. What it is, is taken from `block` in an order that the seed shuffles; in a short
    /// campaign each of `each` is enough once.
    pub(crate) fn sabotage<T: Copy>(
        &self,
        each: &[T],
        block: &[T],
        pause: (u32, u32),
        mut carry_out: impl FnMut(T, &mut Rng) -> StoreFault,
    ) {
        let mut rng = Rng::with_seed(self.seed ^ 0x5EED);
        let (block, blocks) = if self.is_short() { (each, 1) } else { (block, self.store.blocks()) };
        for n in 0.. {
            if n == blocks {
                self.has_seen_enough();
            }
            let mut block = block.to_vec();
            rng.shuffle(&mut block);
            for what in block {
                for _ in 0..STRIKES_MAX {
                    let until = boot_now() + TTL * rng.u32(pause.0..=pause.1) / 100;
                    while boot_now() < until {
                        if self.is_over() {
                            return;
                        }
                        std::thread::sleep(STEP);
                    }
                    let fault = carry_out(what, &mut rng);
                    self.note(fault);
                    // Every name can be idle at a fault, and the last block is its last chance to meet a holder.
                    if self.is_short() || n + 1 != blocks || self.has_met_a_holder(fault.what) {
                        break;
                    }
                }
            }
        }
    }

    /// Whether any fault that is called `what` began during a job.
    fn has_met_a_holder(&self, what: &str) -> bool {
        let grants = self.grants_so_far();
        let faults = self.store_faults.lock().expect("nobody panics with it");
        faults.iter().any(|fault| fault.what == what && grants.iter().any(|grant| fault.meets(grant)))
    }
}

/// A keeper kills with a grace of a sixth of the ttl; the rest is for a loaded machine.
const AFTERMATH: Duration = Duration::from_millis(1_000);

/// From a grant to the first line of its job, on a loaded machine.
const JOB_STARTS_WITHIN: Duration = Duration::from_millis(500);

/// One fault of the store or of the way to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreFault {
    /// For a person.
    pub(crate) what: &'static str,
    /// When it began and ended, by the boot clock.
    pub(crate) from: Duration,
    pub(crate) to: Duration,
    /// How long after its end a connection that it cut may stay silent, in TCP's backoff.
    pub(crate) backoff: Duration,
    /// So long that no holder could renew in time, or the leases are gone.
    pub(crate) ends_leases: bool,
    /// Who connects meanwhile finds nobody.
    pub(crate) is_down: bool,
    /// The store has forgotten its leases, and no recovery delay covers that: it may grant a name whose holder was not told yet.
    pub(crate) forgets: bool,
}

impl StoreFault {
    /// Whether an outage was long enough to cost a lease. A renewal is due with two thirds of the ttl left, and the job is
    /// stopped with a sixth (`--kill-after`) and a tenth (the margin) left. Another sixth is for the client's backoff and
    /// its new connection.
    pub(crate) fn is_too_long(from: Duration, to: Duration) -> bool {
        to.saturating_sub(from) > TTL * 2 / 3 - TTL / 6 - TTL / 10 - TTL / 6
    }

    /// Whether it began during the job. The last sign of life of a job that it ended may lie within the fault.
    fn meets(&self, grant: &Grant) -> bool {
        grant.begun <= self.from && self.from <= grant.last
    }

    /// When it was over for a program that was started then: a later one has no connection in backoff.
    fn over_for(&self, spawned: Duration) -> Duration {
        if spawned <= self.to { self.to + self.backoff } else { self.to }
    }

    /// Whether it may have ended the lease of a program that was started at `spawned`, and whose job ran from `begun` to
    /// `last`. A lease that lasts for a ttl beyond the fault has been renewed since.
    pub(crate) fn may_end(&self, spawned: Duration, begun: Duration, last: Duration) -> bool {
        let renewed_by = self.over_for(spawned) + TTL;
        self.ends_leases
            && self.from <= last + AFTERMATH
            && begun <= renewed_by
            && last <= renewed_by + AFTERMATH
    }

    /// Whether it kept a program from reaching the store that was started then and gave up at `ended`: it was trying all
    /// the time.
    pub(crate) fn kept_out(&self, spawned: Duration, ended: Option<Duration>) -> bool {
        let tried = ended.unwrap_or_default().max(spawned + AFTERMATH);
        self.is_down && spawned <= self.to + self.backoff + AFTERMATH && self.from <= tried
    }

    /// Whether a holder of a grant that was begun then could believe in it at `at`, though the store
    /// had forgotten it: until its next renewal, and until its job was ended.
    pub(crate) fn was_not_told(&self, begun: Duration, at: Duration) -> bool {
        self.forgets
            && begun <= self.to + JOB_STARTS_WITHIN
            && self.from <= at
            && at <= self.to + TTL + AFTERMATH
    }
}

/// How often one kind of store fault met holders, and what became of those without a fault of their own.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Meetings {
    /// Holders that it met.
    pub(crate) met: usize,
    /// Those of them without a fault of their own whose lease was lost.
    pub(crate) lost: usize,
    /// Those without a fault of their own who went on beyond its end.
    pub(crate) lived: usize,
}

impl Meetings {
    /// Counts and prints what the faults that are called `what` did.
    pub(crate) fn of(outcome: &Outcome, what: &str) -> Self {
        let faults: Vec<&StoreFault> =
            outcome.store_faults.iter().filter(|fault| fault.what == what).collect();
        let mut seen = Meetings::default();
        for grant in &outcome.grants {
            // What a fault of its own did to a round says nothing of the store's.
            let round = outcome.rounds.iter().find(|round| round.id == grant.id);
            let code = round.filter(|round| round.fault == Fault::None).map(|round| round.ended.code);
            for fault in faults.iter().filter(|fault| fault.meets(grant)) {
                seen.met += 1;
                seen.lost += usize::from(code == Some(76));
                seen.lived += usize::from(code == Some(0) && fault.to < grant.last);
            }
        }
        let Meetings { met, lost, lived } = seen;
        println!(
            "  {:>2} × {}: {met} holders met; of those without a fault of their own {lost} lost, {lived} lived through it",
            faults.len(),
            what
        );
        seen
    }
}
