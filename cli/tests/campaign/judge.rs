//! What the log says.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use leasehold_conformance::history::{Action, Event, History, Kind};

use super::faults::{Fault, Late};
use super::modes::Highest;
use super::{Round, StoreFault, TTL};

/// How a round must not end.
#[derive(Debug)]
pub(crate) enum Wrong {
    /// Its job outlived the lease.
    Late(Late),
    /// It lost its lease, though nothing had happened that costs one.
    Lost(String),
    /// Any other code than its fault allows.
    Code(String),
}

impl std::fmt::Display for Wrong {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Wrong::Late(late) => write!(f, "the job outlived its lease by {:?}", late.by()),
            Wrong::Lost(what) | Wrong::Code(what) => f.write_str(what),
        }
    }
}

/// The program's code for a store that cannot be reached.
pub(crate) const UNREACHABLE: i32 = 69;
/// ... for a lease that was lost ...
const LOST: i32 = 76;
/// ... and for a guardian that somebody else has killed.
const INTERNAL: i32 = 70;
/// What a job logs when the fence refuses its write.
pub(crate) const REFUSED: &str = "refused";

/// One grant as its job saw it.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    pub(crate) name: String,
    pub(crate) id: usize,
    pub(crate) token: u64,
    pub(crate) begun: Duration,
    pub(crate) last: Duration,
    pub(crate) is_reader: bool,
}

#[derive(Debug)]
pub(crate) struct LogLine<'a> {
    name: &'a str,
    token: u64,
    pub(crate) id: usize,
    pub(crate) what: &'a str,
    at: Duration,
    is_reader: bool,
}

pub(crate) fn lines(log: &str) -> impl Iterator<Item = LogLine<'_>> {
    log.lines().map(|line| {
        let mut words = line.split(' ');
        let mut word = || words.next().unwrap_or_else(|| panic!("a whole line: {line:?}"));
        let (name, token, id, what, at) = (word(), word(), word(), word(), word());
        let number = |text: &str| text.parse::<u64>().unwrap_or_else(|_| panic!("a number: {line:?}"));
        LogLine {
            name,
            token: number(token),
            id: number(id) as usize,
            what,
            at: Duration::from_nanos(number(at)),
            is_reader: words.next() == Some("shared"),
        }
    })
}

/// Everything in the log that must not be: tokens that do not grow, and lines of a job whose name was
/// begun by a later one before. Where the store forgot its leases, a holder that was not told yet may have tried
/// to write, if the fence refused it. A reader is compared only with writers.
pub(crate) fn contradictions(log: &str, store_faults: &[StoreFault]) -> Vec<String> {
    let mut highest: Highest<'_, (u64, usize, Duration)> = Highest::default();
    let mut begun: HashMap<usize, Duration> = HashMap::new();
    let mut found = Vec::new();
    for LogLine { name, token, id, what, at, is_reader } in lines(log) {
        let since_begun = *begun.entry(id).or_insert(at);
        let Some((newest, by, since)) = highest.rival(name, is_reader) else {
            highest.note(name, is_reader, (token, id, at));
            continue;
        };
        let was_not_told = || store_faults.iter().any(|fault| fault.was_not_told(since_begun, at));
        if what == "begin" {
            // The job of a forgotten grant may start more slowly than its successor's. The fence refuses all that it writes.
            if token < newest && was_not_told() {
                continue;
            }
            if token <= newest {
                found
                    .push(format!("{name}: round {id} began with {token}, not above {newest} of round {by}"));
            }
            highest.note(name, is_reader, (token, id, at));
        } else if token < newest {
            if what == REFUSED && was_not_told() {
                continue;
            }
            found.push(format!(
                "{name}: round {id} ({what} of {at:?}, token {token}) wrote after round {by} had begun with {newest} at {since:?}"
            ));
        }
    }
    found
}

/// The log without what holders of old tokens did when the whole machine had just woken: a job may run for an instant
/// beside the keepers that end it. And when the lines were written that are left out.
pub(crate) fn without_instants(log: &str, just_woken: impl Fn(Duration) -> bool) -> (String, Vec<Duration>) {
    let mut highest = Highest::default();
    let (mut kept, mut dropped) = (String::new(), Vec::new());
    for (text, line) in log.lines().zip(lines(log)) {
        if Some(line.token) < highest.rival(line.name, line.is_reader) && just_woken(line.at) {
            dropped.push(line.at);
            continue;
        }
        highest.note(line.name, line.is_reader, line.token);
        kept.push_str(text);
        kept.push('\n');
    }
    (kept, dropped)
}

/// After how many stalls such lines were written, each at most `instant` before or after the end of its own.
pub(crate) fn wakings(mut lines: Vec<Duration>, instant: Duration) -> usize {
    lines.sort_unstable();
    lines.chunk_by(|before, next| *next - *before <= instant * 2).count()
}

/// Writes that the fence refused.
pub(crate) fn refused(log: &str) -> usize {
    lines(log).filter(|line| line.what == REFUSED).count()
}

/// The grants in the order of their beginnings.
pub(crate) fn grants(log: &str) -> Vec<Grant> {
    let mut at: HashMap<usize, usize> = HashMap::new();
    let mut grants: Vec<Grant> = Vec::new();
    for line in lines(log) {
        if line.what == "begin" {
            at.insert(line.id, grants.len());
            let name = line.name.to_owned();
            grants.push(Grant {
                name,
                id: line.id,
                token: line.token,
                begun: line.at,
                last: line.at,
                is_reader: line.is_reader,
            });
        } else if let Some(&index) = at.get(&line.id) {
            grants[index].last = grants[index].last.max(line.at);
        }
    }
    grants
}

/// Without those whose job began after its successor's: [`contradictions`] judges them.
pub(crate) fn not_overtaken(grants: &[Grant]) -> Vec<&Grant> {
    let mut highest = Highest::default();
    let newest = grants.iter().filter(|grant| {
        highest.note(&grant.name, grant.is_reader, grant.token);
        highest.rival(&grant.name, grant.is_reader) <= Some(grant.token)
    });
    newest.collect()
}

/// The grants as a history: asked for when the program was started, granted when the job began, and
/// believed in until the last sign of life of the job or of what it left behind, or until the store forgot it.
pub(crate) fn history(grants: &[&Grant], rounds: &[Round], store_faults: &[StoreFault]) -> History {
    let events = grants.iter().flat_map(|grant| {
        let asked = round(rounds, grant.id).map_or(grant.begun, |round| round.spawned);
        let event = |kind, at: Duration| {
            let owner = format!("round {}", grant.id);
            let at_ns = at.as_nanos() as u64;
            let mut event = Event::new(grant.id as u64, kind, Action::Acquire, &*grant.name, owner, at_ns);
            if kind == Kind::Ok {
                let forgot = |fault: &&StoreFault| fault.was_not_told(grant.begun, grant.last);
                let forgotten = store_faults.iter().filter(forgot).map(|fault| fault.from).min();
                let last = forgotten.map_or(grant.last, |at| grant.last.min(at).max(grant.begun));
                event.token = Some(grant.token);
                event.until_ns = Some(last.as_nanos() as u64 + 1);
            }
            event
        };
        [event(Kind::Invoke, asked), event(Kind::Ok, grant.begun)]
    });
    History::of(events.collect()).expect("every grant was asked for once, before it came")
}

/// Each grant with the one before it of the same name, unless both are readers.
fn successions(grants: &[Grant]) -> impl Iterator<Item = (&Grant, &Grant)> {
    let mut last: HashMap<&str, &Grant> = HashMap::new();
    let pairs = grants.iter().filter_map(move |grant| Some((last.insert(&grant.name, grant)?, grant)));
    pairs.filter(|(before, next)| !(before.is_reader && next.is_reader))
}

fn round(rounds: &[Round], id: usize) -> Option<&Round> {
    rounds.iter().find(|round| round.id == id)
}

/// Grants that were asked for while the one before was held.
pub(crate) fn contended(grants: &[Grant], rounds: &[Round]) -> usize {
    let waited = |(before, next): &(&Grant, &Grant)| {
        round(rounds, next.id).is_some_and(|round| round.spawned < before.last)
    };
    successions(grants).filter(waited).count()
}

/// Grants after one whose holder could not give the name back.
pub(crate) fn taken_over(grants: &[Grant], rounds: &[Round]) -> usize {
    let after_fault = |(before, _): &(&Grant, &Grant)| {
        round(rounds, before.id).is_some_and(|round| round.ended.hit && round.fault.leaves_name_taken())
    };
    successions(grants).filter(after_fault).count()
}

/// How often each fault ended with each code.
pub(crate) fn endings(rounds: &[Round]) -> String {
    let mut counts: BTreeMap<(Fault, i32, bool), usize> = BTreeMap::new();
    for round in rounds {
        *counts.entry((round.fault, round.ended.code, round.ended.hit)).or_default() += 1;
    }
    let line = |((fault, code, hit), count): (&(Fault, i32, bool), &usize)| {
        let late = if *hit || *fault == Fault::None { "" } else { " (came too late)" };
        format!("  {count:>3} × {fault:?}{late}: exit {code}")
    };
    counts.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// What is wrong with a round's end, if anything is.
pub(crate) fn wrong_ending(
    round: &Round,
    grant: Option<&Grant>,
    store_faults: &[StoreFault],
) -> Option<Wrong> {
    let Round { fault, hold, ended, .. } = round;
    if let Some(late) = ended.late {
        return Some(Wrong::Late(late));
    }
    let legal: &[i32] = match (fault, ended.hit) {
        // Nobody disturbed it, however long it held.
        (Fault::None, _) => &[0],
        (Fault::KillJob, true) => &[137],
        (Fault::KillWrapper | Fault::KillWaiting, true) => &[137],
        (Fault::KillGuardian, true) => &[INTERNAL],
        // The job may have ended by itself before its keeper went on.
        (Fault::FreezeWrapper | Fault::FreezeWrapperAndJob | Fault::FreezeAll, true) => &[0, LOST],
        // If it was frozen for too long, the program itself has ended both, in time.
        (Fault::FreezeGuardian, true) => &[0, LOST],
        // The job had ended: the fault hit nobody.
        (_, false) => &[0],
    };
    let may_end =
        |fault: &StoreFault| grant.is_some_and(|grant| fault.may_end(round.spawned, grant.begun, grant.last));
    let is_excused = match ended.code {
        LOST => store_faults.iter().any(may_end),
        UNREACHABLE => store_faults.iter().any(|fault| fault.kept_out(round.spawned, ended.at)),
        _ => false,
    };
    if is_excused || legal.contains(&ended.code) {
        return None;
    }
    let beyond = if *hold > TTL { " beyond the ttl" } else { "" };
    let said =
        format!("round {} ({fault:?}, held{beyond}) ended with {}, not {legal:?}", round.id, ended.code);
    Some(if ended.code == LOST { Wrong::Lost(said) } else { Wrong::Code(said) })
}

/// The program says that its guardian was killed by somebody else only where somebody did that.
#[test]
fn a_frozen_guardian_explains_no_70() {
    let is_wrong = |fault, code| {
        let ended = super::faults::Ended { code, hit: true, late: None, at: None };
        let round = Round { id: 1, hold: TTL, spawned: Duration::ZERO, fault, ended };
        wrong_ending(&round, None, &[]).is_some()
    };
    assert!(is_wrong(Fault::FreezeGuardian, INTERNAL) && is_wrong(Fault::None, INTERNAL));
    assert!(!is_wrong(Fault::FreezeGuardian, LOST) && !is_wrong(Fault::KillGuardian, INTERNAL));
}

#[test]
fn a_loss_is_excused_only_by_a_fault_that_can_cost_a_lease_and_only_inside_its_window() {
    let s = Duration::from_secs;
    let is_excused = |fault: StoreFault, [spawned, begun, last]: [u64; 3]| {
        let ended = super::faults::Ended { code: LOST, hit: false, late: None, at: None };
        let round = Round { id: 1, hold: TTL, spawned: s(spawned), fault: Fault::None, ended };
        let grant =
            Grant { name: "n".to_owned(), id: 1, token: 1, begun: s(begun), last: s(last), is_reader: false };
        wrong_ending(&round, Some(&grant), &[fault]).is_none()
    };
    let cut = StoreFault {
        what: "",
        from: s(10),
        to: s(13),
        backoff: s(3),
        ends_leases: true,
        is_down: true,
        forgets: false,
    };
    assert!(is_excused(cut, [8, 9, 11]));
    assert!(!is_excused(StoreFault { ends_leases: false, ..cut }, [8, 9, 11]), "a harmless fault");
    assert!(!is_excused(cut, [5, 6, 8]), "lost before the fault");
    assert!(is_excused(cut, [12, 16, 18]), "its connection was in backoff");
    assert!(!is_excused(cut, [14, 16, 18]), "it connected after the fault");
    assert!(!is_excused(cut, [8, 9, 20]), "it was renewed after the fault");
}

#[test]
fn an_overlap_and_a_stuck_token_are_found() {
    let ok = "n 5 1 begin 1\nn 5 1 beat 2\nn 6 2 begin 3\nm 1 3 begin 4\nn 6 2 end 5\n";
    assert_eq!(contradictions(ok, &[]), Vec::<String>::new());
    assert_eq!(grants(ok).len(), 3);
    let overlap = format!("{ok}n 5 1 daemon 6\n");
    assert_eq!(contradictions(&overlap, &[]).len(), 1);
    let stuck = format!("{ok}n 6 4 begin 7\n");
    assert_eq!(contradictions(&stuck, &[]).len(), 1);
}

#[test]
fn only_old_holders_on_a_machine_that_just_woke_are_left_out() {
    let log = "n 5 1 begin 1\nn 6 2 begin 3\nn 5 1 beat 4\nn 6 2 beat 5\nn 5 1 beat 9\n";
    let (kept, dropped) = without_instants(log, |at| at == Duration::from_nanos(4));
    assert_eq!((kept.lines().count(), dropped), (4, vec![Duration::from_nanos(4)]));
    assert_eq!(contradictions(&kept, &[]).len(), 1, "the one that was later");
    let ms = Duration::from_millis;
    assert_eq!(wakings(vec![ms(2_500), ms(1_000), ms(1_005), ms(1_190)], ms(100)), 2);
    assert_eq!(wakings(Vec::new(), ms(100)), 0);
}

/// A late write is excused by a store that forgot, when the fence refused it, and by nothing else.
#[test]
fn a_refused_write_is_excused_by_a_store_that_forgot_only() {
    let ms = Duration::from_millis;
    let line = |what: &str| {
        format!("n 5 1 begin 1\nn 6 2 begin {}\nn 5 1 {what} {}\n", ms(50).as_nanos(), ms(60).as_nanos())
    };
    let forgot = StoreFault {
        what: "",
        from: ms(40),
        to: ms(45),
        backoff: Duration::ZERO,
        ends_leases: true,
        is_down: true,
        forgets: true,
    };
    assert_eq!(contradictions(&line(REFUSED), &[forgot]), Vec::<String>::new());
    assert_eq!(contradictions(&line(REFUSED), &[StoreFault { forgets: false, ..forgot }]).len(), 1);
    assert_eq!(contradictions(&line("beat"), &[forgot]).len(), 1, "it was not refused");
    let later = StoreFault { from: ms(70), to: ms(70), ..forgot };
    assert_eq!(contradictions(&line(REFUSED), &[later]).len(), 1);
    assert_eq!(refused(&line(REFUSED)), 1);
    let overtaken = |token: u64, at: u64| {
        format!("n 6 2 begin {}\nn {token} 1 begin {}\n", ms(50).as_nanos(), ms(at).as_nanos())
    };
    assert_eq!(contradictions(&overtaken(5, 60), &[forgot]), Vec::<String>::new());
    assert_eq!(not_overtaken(&grants(&overtaken(5, 60))).len(), 1);
    for (token, at) in [(6, 60), (5, 1_000)] {
        assert_eq!(contradictions(&overtaken(token, at), &[forgot]).len(), 1, "token {token} at {at} ms");
    }
}
