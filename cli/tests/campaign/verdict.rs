//! The verdict on a campaign: nothing that must not be, nothing excused beyond its bound, and the dangers were there.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_conformance::checker;

use super::faults::{Fault, Late};
use super::judge::{self, Grant, Wrong};
use super::modes::{self, Sharing};
use super::{Campaign, Round, StoreFault, TTL, plan};

/// What the log and the rounds showed.
pub(crate) struct Outcome {
    pub(crate) grants: Vec<Grant>,
    pub(crate) rounds: Vec<Round>,
    pub(crate) store_faults: Vec<StoreFault>,
    /// Writes that the fence refused.
    pub(crate) refused: usize,
    /// Too short for more than one danger of a kind.
    pub(crate) is_short: bool,
}

/// How long jobs may run beside their keepers when the whole machine goes on, as after a suspend.
const INSTANT: Duration = Duration::from_millis(100);

/// How long a run waits for a store that is down: the default of `--op-timeout`.
const PATIENCE: Duration = Duration::from_secs(5);

/// What the machine may be blamed for, of so many rounds.
struct Excused {
    lost: usize,
    late: usize,
}

impl Excused {
    /// In 500 grants the whole machine may stand still once for so long that jobs run beside their successors when it goes
    /// on.
    fn wakings_max(grants: usize) -> usize {
        grants.div_ceil(500)
    }

    /// One in fifty may lose a lease that nobody disturbed: beyond that this machine cannot tell.
    fn lost_max(rounds: usize) -> usize {
        rounds.div_ceil(50)
    }

    /// One in a hundred may have a job that outlived its lease, each while the probe stood still at that very time.
    fn late_max(rounds: usize) -> usize {
        rounds.div_ceil(100)
    }
}

/// Prints what happened and fails for whatever must not be.
pub(crate) fn judge(campaign: &Campaign<'_>, took: Duration) -> Outcome {
    let seed = campaign.seed;
    let rounds = std::mem::take(&mut *campaign.done.lock().expect("all contenders have ended"));
    let store_faults =
        std::mem::take(&mut *campaign.store_faults.lock().expect("the store's part has ended"));
    let just_woken = |at| campaign.stalls.went_on_just_before(at, INSTANT, TTL / 2);
    let (log, instants) = judge::without_instants(&campaign.scratch.read("log"), just_woken);
    let (lines, wakings) = (instants.len(), judge::wakings(instants, INSTANT));
    let wakings_max = Excused::wakings_max(campaign.size.grants);
    println!("{lines} lines of jobs that ran for an instant when the whole machine went on");
    println!("excused by a machine that stood still: {wakings} such moments (at most {wakings_max})");
    let outcome = Outcome {
        grants: judge::grants(&log),
        rounds,
        store_faults,
        refused: judge::refused(&log),
        is_short: campaign.is_short(),
    };
    println!("{} grants of {} rounds in {took:.1?}", outcome.grants.len(), outcome.rounds.len());
    println!("{}", judge::endings(&outcome.rounds));
    let found = judge::contradictions(&log, &outcome.store_faults);
    assert!(
        found.is_empty(),
        "seed {seed}: {}\n{}",
        found.join("\n"),
        evidence(campaign, &outcome, &log, &found)
    );
    let beyond = modes::beyond_the_limit(&outcome.grants);
    assert!(beyond.is_empty(), "seed {seed}: permits beyond the limit: {beyond:?}");
    // The same by the clock that all share: tokens in real time, and nobody believing at once.
    let in_order = judge::not_overtaken(&outcome.grants);
    let exclusive: Vec<&Grant> = in_order.iter().copied().filter(|grant| !grant.is_reader).collect();
    let history = judge::history(&exclusive, &outcome.rounds, &outcome.store_faults);
    let verdict = checker::judge(&history, checker::Bounds::default());
    assert_eq!(verdict.violations, [], "seed {seed}");
    assert_eq!(verdict.grants, exclusive.len());
    // It takes a grant in the instant before a loss of data. Tokens that fell would overtake nearly every time.
    let forgetting = outcome.store_faults.iter().filter(|fault| fault.forgets).count();
    assert!(outcome.grants.len() - in_order.len() <= forgetting.div_ceil(2), "seed {seed}: tokens fell");
    assert!(wakings <= wakings_max, "seed {seed}: this machine cannot tell");
    judge_endings(campaign, &outcome);
    assert_dangers(campaign, &outcome);
    outcome
}

/// What is known of the rounds that `found` names. An overlap seldom repeats, and the campaign's files are deleted.
fn evidence(campaign: &Campaign<'_>, outcome: &Outcome, log: &str, found: &[String]) -> String {
    let is_named = |round: &&Round| found.iter().any(|line| line.contains(&format!("round {} ", round.id)));
    let describe = |round: &Round| {
        let last_of_job =
            judge::lines(log).filter(|line| line.id == round.id && line.what != "daemon").last();
        let said = campaign.scratch.read(format!("err-{}", round.id));
        format!("{round:?}\nthe last line of its job: {last_of_job:?}\n{said}")
    };
    let rounds: Vec<String> = outcome.rounds.iter().filter(is_named).map(describe).collect();
    format!("{}\n{:#?}", rounds.join("\n"), outcome.store_faults)
}

/// Every round ended as its fault allows, or the machine stood still, seldom.
fn judge_endings(campaign: &Campaign<'_>, outcome: &Outcome) {
    let mut excused = Excused { lost: 0, late: 0 };
    for round in &outcome.rounds {
        let grant = outcome.grants.iter().find(|grant| grant.id == round.id);
        let is_reader = grant.is_some_and(|grant| grant.is_reader);
        let faults = &as_felt_by(is_reader, &outcome.store_faults, |it| campaign.store.ends_read_locks(it));
        let Some(wrong) = judge::wrong_ending(round, grant, faults) else { continue };
        let excuse = match &wrong {
            Wrong::Late(late) => stood_still_meanwhile(campaign, *late).inspect(|_| excused.late += 1),
            Wrong::Lost(_) => stall_near(campaign, round, grant).inspect(|_| excused.lost += 1),
            Wrong::Code(_) => None,
        };
        match excuse {
            Some(stall) => println!("  the machine stood still for {stall:.1?}: {wrong}"),
            None => {
                let seed = campaign.seed;
                let said = campaign.scratch.read(format!("err-{}", round.id));
                panic!("seed {seed}: {wrong}\n{round:?}\n{grant:?}\n{faults:#?}\n{said}");
            }
        }
    }
    let rounds = outcome.rounds.len();
    let (lost_max, late_max) = (Excused::lost_max(rounds), Excused::late_max(rounds));
    println!("excused by a machine that stood still: {} lost (at most {lost_max})", excused.lost);
    println!("excused by a machine that stood still: {} outlived (at most {late_max})", excused.late);
    assert!(
        excused.lost <= lost_max && excused.late <= late_max,
        "seed {}: this machine cannot tell",
        campaign.seed
    );
}

/// The faults as they bear on one holder. Some end read locks, and no other lease.
fn as_felt_by(
    is_reader: bool,
    faults: &[StoreFault],
    ends_read_locks: impl Fn(&StoreFault) -> bool,
) -> Vec<StoreFault> {
    let felt = |fault: &StoreFault| StoreFault {
        ends_leases: fault.ends_leases || (is_reader && ends_read_locks(fault)),
        ..*fault
    };
    faults.iter().map(felt).collect()
}

#[test]
fn a_fault_that_ends_read_locks_excuses_no_other_loss() {
    let fault = |what| StoreFault {
        what,
        from: TTL,
        to: TTL * 2,
        backoff: Duration::ZERO,
        ends_leases: false,
        is_down: true,
        forgets: false,
    };
    let excuses = |is_reader| {
        let felt = as_felt_by(is_reader, &[fault("full"), fault("other")], |fault| fault.what == "full");
        Vec::from_iter(felt.iter().map(|fault| fault.may_end(Duration::ZERO, TTL, TTL * 2)))
    };
    assert_eq!((excuses(true), excuses(false)), (vec![true, false], vec![false, false]));
}

/// What explains that a lease was lost undisturbed: a stall near it, as the probe saw it. That its job was silent explains
/// nothing: a defect of ours may have stopped it.
fn stall_near(campaign: &Campaign<'_>, round: &Round, grant: Option<&Grant>) -> Option<Duration> {
    let Some(grant) = grant else {
        // Its job was never seen to begin.
        return campaign.stalls.between(round.spawned, round.ended.at?);
    };
    let stall = campaign.stalls.between(grant.begun.saturating_sub(TTL), grant.last + TTL);
    stall.or_else(|| campaign.stalls.starved(grant.last.saturating_sub(TTL / 2), grant.last))
}

/// What explains that a job outlived its lease: the probe itself was not run for at least half of that very time. A kill
/// needs no disk and no store.
fn stood_still_meanwhile(campaign: &Campaign<'_>, late: Late) -> Option<Duration> {
    let still = campaign.stalls.stood_still(late.over_at, late.ended_at);
    (still >= late.by() / 2).then_some(still)
}

/// The danger was there: each number is a fraction of the grants that was far exceeded in every run.
fn assert_dangers(campaign: &Campaign<'_>, outcome: &Outcome) {
    let Outcome { grants, rounds, .. } = outcome;
    let contended = judge::contended(grants, rounds);
    let taken_over = judge::taken_over(grants, rounds);
    let beyond = grants.iter().filter(|grant| grant.last.saturating_sub(grant.begun) > TTL).count();
    let unreached = rounds.iter().filter(|round| round.ended.code == judge::UNREACHABLE).count();
    println!(
        "dangers: {contended} grants waited for, {taken_over} taken over after a fault, {beyond} held beyond the ttl"
    );
    let wanted = campaign.size.grants;
    assert!(grants.len() >= wanted, "only {} grants of {} rounds", grants.len(), rounds.len());
    let outages: Vec<Duration> = outcome
        .store_faults
        .iter()
        .filter(|fault| fault.is_down)
        .map(|fault| fault.to + fault.backoff - fault.from)
        .collect();
    // Servers restart slowly on a busy machine. Every contender gives up once for each `PATIENCE` that they are away.
    let given_up: usize =
        outages.iter().map(|outage| outage.div_duration_f64(PATIENCE) as usize * campaign.contenders).sum();
    println!("{unreached} rounds met a store that was down; outages: {outages:.1?}");
    assert!(
        unreached <= rounds.len() / 8 + given_up,
        "{unreached} rounds gave up, in outages of {outages:.1?}"
    );
    assert!(contended >= campaign.size.contended(), "only {contended} grants were waited for");
    assert!(taken_over >= wanted / 20, "only {taken_over} grants were taken over after a fault");
    assert!(beyond >= wanted / 20, "only {beyond} grants were held beyond the ttl");
    let sharing = Sharing::of(grants, rounds);
    println!("{sharing:?}");
    assert!(sharing.covers(campaign.store.modes()), "too little sharing: {sharing:?}");
    let mut hits: BTreeMap<Fault, usize> = BTreeMap::new();
    for round in rounds.iter().filter(|round| round.ended.hit) {
        *hits.entry(round.fault).or_default() += 1;
    }
    for (fault, planned) in plan::planned(rounds.len()) {
        let hit = hits.get(&fault).copied().unwrap_or(0);
        // Of the few in a short campaign half may well come too late by chance.
        let least = if campaign.is_short() { 1 } else { planned.div_ceil(2) };
        assert!(hit >= least, "{fault:?} hit {hit} of the {planned} rounds that were to be");
    }
}
