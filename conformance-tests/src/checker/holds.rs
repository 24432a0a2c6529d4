//! H17: as the store answered it, a name is one holder's at a time, or kept for nobody.
//!
//! A hold is certain from the answer to the grant until the end that the last acknowledged countdown
//! promised, whether the holder came to believe in it or not; it ends at the start of whatever may have
//! ended it. A name that a release or a revoke keeps is nobody's, from its answer on. Where an answer is
//! missing, the earliest possible end counts: what is reported did happen.

use super::names::{Held, Log};
use super::{Bounds, Property, nanos};
use crate::history::{At, Kind, Operation};

/// A time during which the name was certainly taken.
struct Hold<'a> {
    from: At,
    /// Before this moment.
    until: At,
    /// Nobody, where the name is kept.
    owner: Option<&'a str>,
    what: String,
}

/// Reports the holds of a name that overlap.
pub(super) fn disjoint(log: &Log<'_>, bounds: Bounds, report: &mut impl FnMut(Property, String)) {
    let mut holds: Vec<Hold<'_>> = Vec::new();
    for one in &log.held {
        let until = certain_end(one, log, bounds);
        let what = format!("{} held it until {} ns", one.label(), until.ns);
        holds.push(Hold { from: one.grant.at(), until, owner: Some(one.owner()), what });
    }
    let revokes = Revokes::of(log);
    let releases = log.held.iter().flat_map(|one| &one.releases);
    let ends = releases.chain(&log.revokes);
    holds.extend(ends.filter_map(|end| kept(end, &revokes, bounds)));
    holds.retain(|hold| hold.from < hold.until);
    holds.sort_by_key(|hold| hold.from);
    // The hold that ends last, and the one that ends last of all other owners'.
    let mut last: [Option<&Hold<'_>>; 2] = [None, None];
    for hold in &holds {
        let apart = |other: &&Hold<'_>| hold.owner.is_none() || other.owner != hold.owner;
        let other = last.iter().flatten().copied().find(apart);
        if let Some(other) = other.filter(|other| hold.from < other.until) {
            report(Property::H17, format!("{}, and from {} ns {}", other.what, hold.from.ns, hold.what));
        }
        let [first, second] = last;
        let is_later = |than: Option<&Hold<'_>>| than.is_none_or(|than| than.until <= hold.until);
        let is_first_owners = first.is_some_and(|first| hold.owner.is_some() && first.owner == hold.owner);
        last = match (is_later(first), is_first_owners) {
            (true, true) => [Some(hold), second],
            (true, false) => [Some(hold), first],
            (false, false) if is_later(second) => [first, Some(hold)],
            _ => [first, second],
        };
    }
}

/// As [`disjoint`], for a name whose readers may overlap each other.
pub(super) fn only_readers_overlap(
    log: &Log<'_>,
    is_reader: impl Fn(&str) -> bool,
    bounds: Bounds,
    report: &mut impl FnMut(Property, String),
) {
    // The writer and the reader whose holds end last. Grants are in the order of their answers.
    let mut last: [Option<(At, &Held<'_>)>; 2] = [None, None];
    for one in &log.held {
        let (from, until, reads) = (one.grant.at(), certain_end(one, log, bounds), is_reader(one.owner()));
        if from >= until {
            continue;
        }
        let mut rivals = last[..if reads { 1 } else { 2 }].iter().flatten();
        if let Some((end, other)) = rivals.find(|(end, other)| from < *end && other.owner() != one.owner()) {
            let (other, one) = (other.label(), one.label());
            report(
                Property::H17,
                format!("{other} held it until {} ns, and from {} ns {one} did", end.ns, from.ns),
            );
        }
        let own = &mut last[usize::from(reads)];
        if own.is_none_or(|(end, _)| end < until) {
            *own = Some((until, one));
        }
    }
}

/// The earliest moment at which the store may have let a grant end.
fn certain_end(one: &Held<'_>, log: &Log<'_>, bounds: Bounds) -> At {
    let slack = nanos(bounds.store_slack);
    // Of several countdowns the last one counts; of those that were under way together any may be it.
    let last_asked = one.countdowns().map(|(asked, _)| asked).max().unwrap_or(one.asked);
    let last = one.countdowns().filter(|(_, answer)| answer.at() >= last_asked);
    let promised = last.map(|(_, answer)| answer.until_ns.unwrap_or(u64::MAX)).min().unwrap_or(0);
    let attempts = log.attempts_of(one.owner()).filter(|attempt| attempt.is_open());
    let renewals = one.renewals.iter().copied().filter(|renewal| renewal.is_open());
    // One without an answer may have been applied at any time, with a shorter ttl.
    let open = attempts.chain(renewals).map(|op| op.invoke.until_ns.unwrap_or(op.invoke.at_ns));
    let promised = open.min().map_or(promised, |least| promised.min(least));
    let releases = one.releases.iter().filter(|op| op.end.as_ref().is_none_or(|end| end.kind != Kind::Fail));
    let released = releases.map(|release| release.invoke.at()).min().unwrap_or(At::NEVER);
    let other = one.revoke_begins().min(one.replacement_begins());
    At::start_of(promised.saturating_sub(slack)).min(released).min(other)
}

/// The time for which the end of a grant keeps its name.
fn kept<'a>(end: &Operation, revokes: &Revokes, bounds: Bounds) -> Option<Hold<'a>> {
    let done = end.ok().filter(|ok| ok.released == Some(true))?;
    let until = At::start_of(done.until_ns?.saturating_sub(nanos(bounds.store_slack)));
    // Somebody may have freed it before its time.
    let until = until.min(revokes.first_that_ended_after(done.at()));
    let what = format!("it was kept without a holder until {} ns", until.ns);
    Some(Hold { from: done.at(), until, owner: None, what })
}

/// When the revokes of a name began, by the time of their answers.
struct Revokes(Vec<(At, At)>);

impl Revokes {
    fn of(log: &Log<'_>) -> Self {
        let mut all: Vec<(At, At)> = log.revokes.iter().map(|op| (op.ended(), op.invoke.at())).collect();
        all.sort_unstable();
        let mut first = At::NEVER;
        for (_, began) in all.iter_mut().rev() {
            first = first.min(*began);
            *began = first;
        }
        Revokes(all)
    }

    /// When the first of those began that were answered after `at`, or never.
    fn first_that_ended_after(&self, at: At) -> At {
        let next = self.0.partition_point(|(ended, _)| *ended <= at);
        self.0.get(next).map_or(At::NEVER, |(_, began)| *began)
    }
}
