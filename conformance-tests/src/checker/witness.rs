//! What others saw: the resource (H3), those who wait (H8, H9, H10), and those who look (H11).

use std::collections::{HashMap, HashSet};

use super::names::Log;
use super::{Bounds, Property, nanos};
use crate::history::{At, Event, Kind, Operation};

/// H3: a sweep over the writes, keeping the largest token accepted so far.
pub(super) fn resource(log: &Log<'_>, report: &mut impl FnMut(Property, String)) {
    let answered = |kind: Kind| {
        let writes = log.writes.iter().filter_map(|op| Some((*op, op.end.as_ref()?)));
        writes.filter(move |(_, end)| end.kind == kind)
    };
    let mut accepted: Vec<(&Operation, &Event)> = answered(Kind::Ok).collect();
    let mut asked = accepted.clone();
    accepted.sort_by_key(|(_, end)| end.at());
    asked.sort_by_key(|(op, _)| op.invoke.at());
    let mut done = accepted.iter().peekable();
    let mut largest: Option<&Event> = None;
    let mut versions: HashMap<u64, &Event> = HashMap::new();
    for (op, end) in asked {
        while let Some((_, earlier)) = done.next_if(|(_, earlier)| earlier.at() < op.invoke.at()) {
            if largest.is_none_or(|largest| largest.token < earlier.token) {
                largest = Some(earlier);
            }
        }
        if let Some(largest) = largest.filter(|largest| largest.token > end.token) {
            report(Property::H3, format!("{} was accepted after {}", write(end), write(largest)));
        }
        if let Some(version) = end.version
            && let Some(other) = versions.insert(version, end)
        {
            let both = format!("{} and {} both wrote version {version}", write(other), write(end));
            report(Property::H3, format!("{both}: one of the two updates is lost"));
        }
    }
    // The largest token presented until each beginning.
    let mut presented: Vec<(At, Option<u64>)> = Vec::new();
    presented.extend(log.writes.iter().map(|op| {
        let answered = op.end.as_ref().and_then(|end| end.token);
        (op.invoke.at(), op.invoke.token.or(answered))
    }));
    presented.sort_unstable();
    let mut highest = None;
    for (_, token) in &mut presented {
        highest = highest.max(*token);
        *token = highest;
    }
    for (_, refused) in answered(Kind::Fail).filter(|(_, refused)| refused.token.is_some()) {
        let before = presented.partition_point(|(at, _)| *at < refused.at());
        if before == 0 || presented[before - 1].1 <= refused.token {
            report(
                Property::H3,
                format!("{} was refused, although no higher token had been presented", write(refused)),
            );
        }
    }
}

fn write(end: &Event) -> String {
    format!("the write of {} with token {} at {} ns", end.owner, end.token.unwrap_or(0), end.at_ns)
}

/// Times at which the name may be taken, or is being asked for; merged and sorted.
fn busy(log: &Log<'_>) -> Vec<(u64, u64)> {
    let mut spans: Vec<(u64, u64)> = Vec::new();
    let granted: HashSet<&str> = log.held.iter().map(|one| one.owner()).collect();
    for attempt in &log.acquires {
        // Nobody knows what an attempt got that was never answered, unless its owner was granted.
        let known = !attempt.is_open() || granted.contains(&*attempt.invoke.owner);
        let end = attempt.ended().ns;
        spans.push((attempt.invoke.at_ns, if known { end } else { u64::MAX }));
    }
    spans.extend(log.held.iter().map(|one| (one.asked.ns, one.free_from())));
    merged(spans)
}

/// The spans in order, those that touch as one.
fn merged(mut spans: Vec<(u64, u64)>) -> Vec<(u64, u64)> {
    spans.sort_unstable();
    let mut merged: Vec<(u64, u64)> = Vec::new();
    for (from, to) in spans {
        match merged.last_mut() {
            Some(last) if from <= last.1 => last.1 = last.1.max(to),
            _ => merged.push((from, to)),
        }
    }
    merged
}

/// The times between merged spans, and after the last one, that are longer than `limit`.
fn between(busy: &[(u64, u64)], limit: u64) -> Vec<(u64, u64)> {
    let ends = busy.iter().map(|(_, to)| *to);
    let begins = busy.iter().map(|(from, _)| *from).skip(1).chain([u64::MAX]);
    ends.zip(begins).filter(|(from, to)| to.saturating_sub(*from) > limit).collect()
}

/// The first time of more than `limit` that an operation spent beside a free name.
fn beside(free: &[(u64, u64)], operation: &Operation, limit: u64) -> Option<(u64, u64)> {
    // One whose end was not recorded proves nothing after its beginning.
    let (began, ended) = (operation.invoke.at_ns, operation.end.as_ref()?.at_ns);
    let first = free.partition_point(|(_, to)| *to <= began);
    let beside = free[first..].iter().take_while(|(from, _)| *from < ended);
    let mut spans = beside.map(|(from, to)| ((*from).max(began), (*to).min(ended)));
    spans.find(|(from, to)| to.saturating_sub(*from) > limit)
}

/// H8.
pub(super) fn granted(log: &Log<'_>, bounds: Bounds, report: &mut impl FnMut(Property, String)) {
    let waiting: Vec<&Operation> = log.acquires.iter().filter(|op| op.line().is_some()).copied().collect();
    if waiting.is_empty() {
        return;
    }
    let limit = nanos(bounds.woken_within);
    let believed = log.held.iter().map(|one| {
        let from = one.grant.at_ns;
        (from, one.belief_ends().ns.max(from))
    });
    // Nobody believes before the first grant.
    let free = between(&merged(believed.chain([(0, 0)]).collect()), limit);
    for acquire in waiting {
        if let Some((from, to)) = beside(&free, acquire, limit) {
            let who = &acquire.invoke.owner;
            report(Property::H8, format!("{who} was kept waiting from {from} to {to} ns without a holder"));
        }
    }
}

/// H10: a sweep over the invocations, keeping of each line who was under way for longest.
pub(super) fn in_order(log: &Log<'_>, report: &mut impl FnMut(Property, String)) {
    let mut longest: HashMap<&str, &Operation> = HashMap::new();
    for acquire in log.acquires.iter().copied() {
        // Whoever was never answered may have gone at any time.
        let (Some(line), Some(end)) = (acquire.line(), &acquire.end) else { continue };
        let first = longest.entry(line).or_insert(acquire);
        if first.ended() <= end.at() {
            *first = acquire;
        } else if end.kind == Kind::Ok {
            let (earlier, later) = (&first.invoke, &acquire.invoke);
            report(
                Property::H10,
                format!(
                    "{} came at {} ns and was granted at {} ns, before {}, who had come at {} ns",
                    later.owner, later.at_ns, end.at_ns, earlier.owner, earlier.at_ns
                ),
            );
        }
    }
}

/// H9.
pub(super) fn woken(log: &Log<'_>, bounds: Bounds, report: &mut impl FnMut(Property, String)) {
    if log.waits.is_empty() {
        return;
    }
    let limit = nanos(bounds.woken_within);
    // Before the first attempt nobody has anything to wait for.
    let free = between(&busy(log), limit);
    for wait in &log.waits {
        if let Some((from, to)) = beside(&free, wait, limit) {
            let who = &wait.invoke.owner;
            report(Property::H9, format!("{who} waited from {from} to {to} ns while the name was free"));
        }
    }
}

/// H11, for places among those that wait; acquires that were given up are in [`super::sightings`].
pub(super) fn no_place_is_left(log: &Log<'_>, bounds: Bounds, report: &mut impl FnMut(Property, String)) {
    let limit = nanos(bounds.cleaned_up_within);
    // How many had begun to wait, less those that had ended long before.
    let mut begun: Vec<At> = log.waits.iter().map(|wait| wait.invoke.at()).collect();
    let mut ended: Vec<u64> = log.waits.iter().map(|wait| wait.ended().ns).collect();
    begun.sort_unstable();
    ended.sort_unstable();
    for look in &log.looks {
        let Some((end, waiting)) = look.end.as_ref().and_then(|end| Some((end, end.waiting?))) else {
            continue;
        };
        let since = look.invoke.at_ns.saturating_sub(limit);
        let over = ended.partition_point(|ns| *ns < since);
        let mut alive = begun.partition_point(|at| *at < end.at()).saturating_sub(over) as u64;
        if waiting > alive {
            // Where a store keeps a line, an attempt stands in it as long as it is under way, and one without an answer
            // until it is cleaned up.
            let stands = |attempt: &&&Operation| {
                let over = attempt.end.as_ref().map_or(u64::MAX, |end| end.at_ns);
                let over = if attempt.is_open() { over.saturating_add(limit) } else { over };
                attempt.invoke.at() < end.at() && over >= look.invoke.at_ns
            };
            alive += log.acquires.iter().filter(stands).count() as u64;
        }
        if waiting > alive {
            report(
                Property::H11,
                format!("{waiting} are said to wait at {} ns, and {alive} waited lately", end.at_ns),
            );
        }
    }
}
