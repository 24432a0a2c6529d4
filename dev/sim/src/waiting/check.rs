//! The properties of a history. The README derives the time bounds.

use leasehold_record::Options;

use super::history::{End, History, Hold, Kind, NEVER, Request, Seconds};
use super::plan::{Host, OVERRIDE_MAX, Workload};
use crate::counts::Counts;
use crate::plan::{MS, Plan, SECOND};

/// Until a waiter reads a changed limit, on a slow clock.
const LIMIT_REFRESH: u64 = 2_020 * MS;

pub(super) struct Violation {
    /// The report shows the store's calls up to this time.
    pub(super) at: u64,
    pub(super) what: String,
}

pub(super) type Checked = Result<(), Violation>;

macro_rules! ensure {
    ($holds:expr, $at:expr, $($what:tt)+) => {
        if !$holds {
            return Err(Violation { at: $at, what: format!($($what)+) });
        }
    };
}

pub(super) use ensure;

/// Time bounds, in nanoseconds.
#[derive(Debug)]
pub(super) struct Bounds {
    /// Of the slowest link.
    round_trip: u64,
    /// Without faults: until a dropped call has left nothing in the store.
    pub(super) cleanup: u64,
    /// How much longer that takes where each key is a request of its own.
    pub(super) overrun: u64,
    /// Without faults: until a native reader that has to wait is in the queue.
    arrival: u64,
    /// Without faults: for how long a lock may be unused while somebody waits for it.
    handover: u64,
    /// The same after the last fault.
    pub(super) recovery: u64,
    /// Without faults: until a released gate has its next holder. On a record store, that one's pause may date from further back.
    gate_passes: u64,
    /// Until all tasks of a phase have finished, once faults have stopped.
    pub(super) phase: u64,
    /// Whether the store orders the waiters of different clients.
    pub(super) is_fifo: bool,
    grants_permits: bool,
}

impl Bounds {
    /// `records` are the options of the record layer, if the run has it.
    pub(super) fn new(plan: &Plan, workload: &Workload, records: Option<&Options>) -> Self {
        /// A waiter far back in a record store's queue pauses for so many poll intervals.
        const POLLS: u64 = 5;
        const CLEANUP_CALLS: u64 = 64;
        const CLIENT_PAUSES: u64 = 500 * MS;
        const YIELD_MAX: u64 = 101 * MS;
        const BACKOFF_MAX: u64 = 5 * SECOND;
        let latency = workload.hosts.iter().map(|host| host.latency).max().unwrap_or(0);
        let round_trip = (latency + MS + MS / 10) * 2 + plan.lag;
        let (ttl, timeout) = (workload.ttls[1], workload.timeout.as_nanos() as u64);
        let cleanup = round_trip * CLEANUP_CALLS;
        let (poll, lag) = records.map(|it| (it.poll_interval, it.profile().expiry_lag)).unwrap_or_default();
        let (poll, lag) = (poll.as_nanos() as u64, lag.as_nanos() as u64);
        let handover = cleanup + CLIENT_PAUSES + poll * POLLS;
        let recovery = timeout + BACKOFF_MAX.max(ttl + lag) + handover;
        // Each request in turn: a pause, its calls or its wait for an unused lock, and work.
        let each = |host: &Host| {
            let work = if host.kinds.contains(&Kind::SetLimit) { OVERRIDE_MAX } else { host.work[2] };
            host.pause + work + if host.tries < 100 { recovery } else { cleanup }
        };
        let phase =
            workload.hosts.iter().map(|host| host.tasks as u64 * u64::from(host.rounds) * each(host)).sum();
        Bounds {
            round_trip,
            cleanup,
            overrun: if records.is_some_and(|it| it.keys_per_read == 1) { cleanup } else { 0 },
            arrival: if records.is_some() { handover } else { round_trip * 4 + YIELD_MAX },
            handover,
            recovery,
            gate_passes: round_trip * 4 + records.map_or(0, |_| round_trip * 4 + poll * POLLS),
            phase,
            is_fifo: records.is_none_or(|it| it.has_queue),
            grants_permits: records.is_none(),
        }
    }
}

/// What must hold whatever goes wrong.
pub(super) fn safety(history: &History) -> Checked {
    for (index, hold) in history.holds.iter().enumerate() {
        exclusion(history, &history.holds[..index], hold)?;
        own_ttl(history, hold)?;
    }
    for request in &history.requests {
        if let End::Unexpected(error) = &request.end {
            return Err(Violation { at: request.ended, what: format!("errors: {request} failed: {error}") });
        }
        let has_one_limit =
            || history.requests.iter().all(|it| it.kind != Kind::Permit || it.limit == request.limit);
        let is_refused_wrongly = request.end == End::LimitMismatch && has_one_limit();
        ensure!(!is_refused_wrongly, request.ended, "limit: {request} was refused the limit of all callers");
        let held = || history.holds.iter().filter(|hold| hold.request == request.id);
        match request.kind {
            Kind::All if request.served != NEVER => {
                let holds =
                    |name: &&str| held().any(|hold| hold.name.as_str() == *name && hold.deadline > hold.from);
                if request.reads_too {
                    Counts::add("read lock in a set");
                }
                ensure!(
                    request.names.iter().all(holds),
                    request.served,
                    "all or none: {request} lacks a name"
                );
            }
            Kind::Election => {
                let gave_up = request.end == End::Lost && request.wait == NEVER;
                ensure!(!gave_up, request.ended, "election: {request} did not campaign again");
                if held().count() > 1 {
                    Counts::add("leader elected again");
                }
            }
            Kind::Periodic => once_per_period(history, request)?,
            _ => {}
        }
    }
    Ok(())
}

fn exclusion(history: &History, earlier: &[Hold], hold: &Hold) -> Checked {
    let (request, at) = (history.request_of(hold), hold.from);
    let mut permits = request.permits;
    for before in earlier {
        let (other, overlaps) = (history.request_of(before), before.is_valid_at(at));
        if overlaps && request.kind == Kind::Permit && other.kind == Kind::Permit {
            permits += other.permits;
            if other.is_native != request.is_native {
                Counts::add("native and emulated permits held together");
            }
            ensure!(other.limit == request.limit, at, "limit: {other} and {request} hold under two limits");
        }
        if other.is_other_kind(request) && before.name.given() == hold.name.given() && hold.deadline > at {
            Counts::add("checked: lock and permit of one name");
            ensure!(!overlaps, at, "exclusion: {other} and {request} hold a lock and a permit together");
        }
        // A grant that arrives after its deadline is not relied on.
        if before.name != hold.name || hold.deadline <= at {
            continue;
        }
        if !hold.is_shared || !before.is_shared {
            ensure!(!overlaps, at, "exclusion: {other} and {request} hold {:?} together", hold.name);
            let is_downgrade = hold.is_shared && other.kind == Kind::Writer && other.reads_too;
            let is_above = before.token < hold.token || (is_downgrade && before.token == hold.token);
            ensure!(is_above, at, "tokens: that of {request} is not above that of {other}");
        } else if overlaps {
            ensure!(before.token == hold.token, at, "tokens: {other} and {request} read with two tokens");
            Counts::add("readers overlapped");
        }
    }
    if request.kind == Kind::Permit {
        let limit = highest_limit(history, request);
        ensure!(permits <= limit, at, "limit: {request} holds permit number {permits}");
        if permits > 1 && permits == limit {
            Counts::add("semaphore full");
        }
        if request.permits > 1 {
            Counts::add("several permits held");
        }
    }
    Ok(())
}

/// A lease has the TTL of its request.
fn own_ttl(history: &History, hold: &Hold) -> Checked {
    let request = history.request_of(hold);
    let is_shorter =
        |other: &Hold| other.name == hold.name && other.is_valid_at(hold.from) && other.ttl < hold.ttl;
    if history.holds.iter().any(is_shorter) {
        Counts::add("checked: reader beside a shorter TTL");
    }
    ensure!(hold.ttl == request.ttl, hold.from, "ttl: {request} got {} s", Seconds(hold.ttl));
    Ok(())
}

/// The limits that may have applied to `request` at some time between `from` and `to`.
fn limits(history: &History, request: &Request, from: u64, to: u64) -> Vec<u32> {
    let changes = || history.requests.iter().filter(|it| it.kind.changes_limit() && it.began < to);
    let last = changes().filter(|it| it.end == End::Done && it.ended < from).map(|it| it.began).max();
    let set = changes().filter(|change| Some(change.ended) >= last).map(|change| change.limit);
    last.is_none().then_some(request.limit).into_iter().chain(set).collect()
}

/// The highest limit that may have applied while `request` waited.
fn highest_limit(history: &History, request: &Request) -> u32 {
    let limit = limits(history, request, request.began, request.served).into_iter().max().unwrap_or(0);
    match limits(history, request, request.began, request.began)[..] {
        [0] => Counts::add("served after a pause"),
        [low] if low < request.permits => Counts::add("served after a limit that was too low"),
        _ => {}
    }
    if limits(history, request, 0, request.served).iter().any(|earlier| *earlier > limit) {
        Counts::add("permit granted beside a lowered limit");
    }
    limit
}

fn once_per_period(history: &History, job: &Request) -> Checked {
    let Some(period) = job.period else { return Ok(()) };
    let mut covering =
        history.requests.iter().filter(|other| other.period.is_some_and(|own| own.covers(period)));
    if job.end == End::Skipped {
        let has_succeeded = covering.any(|other| other.succeeded <= job.ended);
        ensure!(has_succeeded, job.ended, "periods: {job} was skipped, but no run had succeeded");
    } else if job.served != NEVER {
        for other in covering.filter(|other| other.served < job.served) {
            // A record outlasts its lease, so a successor can get the name and read the record just before it is written.
            let has_expired = |hold: &Hold| hold.request == other.id && hold.deadline <= job.served;
            let was_first = |hold: &Hold| hold.request == job.id && hold.asked < other.ended;
            let is_late = history.holds.iter().any(was_first) && history.holds.iter().any(has_expired);
            let is_allowed = other.end != End::Done || is_late;
            ensure!(is_allowed, job.served, "periods: {job} ran after {other} was recorded");
            if other.end == End::JobFailed {
                Counts::add("failed job ran again");
            }
        }
    }
    Ok(())
}

/// Explains why a phase did not end.
pub(super) fn never_served(history: &History, bounds: &Bounds) -> Violation {
    let last_end = history.requests.iter().map(|request| request.ended).filter(|at| *at != NEVER).max();
    let at = last_end.unwrap_or(0) + bounds.handover;
    let stuck = history.requests.iter().filter(|request| request.ended == NEVER).map(Request::to_string);
    Violation { at, what: format!("deadlock: no end of {}", stuck.collect::<Vec<_>>().join(", ")) }
}

/// What must happen in time. All requests have ended.
pub(super) fn liveness(history: &History, bounds: &Bounds) -> Checked {
    let check = Liveness { history, bounds };
    for request in &history.requests {
        if request.kind.changes_limit() {
            let has_failed = request.began >= history.quiet_from && request.end == End::Outage;
            ensure!(!has_failed, request.ended, "errors: {request} failed without a fault");
            continue;
        }
        let gave_up = request.wait == NEVER
            && request.served == NEVER
            && matches!(request.end, End::Outage | End::Held(_));
        ensure!(!gave_up, request.ended, "waiting: {request} has no timeout, but ended as {:?}", request.end);
        check.progress(request)?;
        if request.began < history.quiet_from {
            continue;
        }
        check.quiet_end(request)?;
        match request.kind {
            _ if request.is_try() => check.refusal(request)?,
            _ if bounds.is_fifo && check.meets_other_kind(request) => check.order_of_kinds(request)?,
            Kind::Writer if !bounds.is_fifo && check.meets_other_kind(request) => {
                check.writer_order(request)?
            }
            Kind::Writer if !bounds.is_fifo => {
                check.writer_order(request).and_then(|()| check.is_marked(request))?
            }
            Kind::Writer => check.writer_order(request).and_then(|()| check.no_starvation(request))?,
            Kind::Reader if bounds.is_fifo => {
                check.reader_order(request).and_then(|()| check.enters_with_its_run(request))?;
            }
            Kind::Permit if bounds.is_fifo => check.permit_order(request)?,
            _ => {}
        }
    }
    Ok(())
}

struct Liveness<'a> {
    history: &'a History,
    bounds: &'a Bounds,
}

impl Liveness<'_> {
    /// The other requests for a name of `request`.
    fn rivals<'a>(&'a self, request: &'a Request) -> impl Iterator<Item = &'a Request> {
        self.history
            .requests
            .iter()
            .filter(|other| other.shares_a_name(request) && !other.kind.changes_limit())
    }

    /// The limits by which waiters may have acted between `from` and `to`.
    fn believed_limits(&self, request: &Request, from: u64, to: u64) -> Vec<u32> {
        limits(self.history, request, from.saturating_sub(LIMIT_REFRESH), to)
    }

    /// Until when the store may have a grant or a queue entry of the request.
    fn gone_at(&self, request: &Request) -> u64 {
        request.ended
            + match request.end {
                End::Cancelled | End::Dropped => self.bounds.cleanup,
                // The attempts and queue entries that it no longer needed end in the background.
                _ => self.bounds.round_trip * 4,
            }
    }

    /// While `request` waits, its lock is in use or changes hands.
    fn progress(&self, request: &Request) -> Checked {
        let History { requests, holds, calm_from, quiet_from, .. } = self.history;
        let (from, to) = (request.began.max(*calm_from), request.waited_until());
        if request.began < *calm_from && *calm_from < to {
            Counts::add("waited through the end of the faults");
        }
        // Through `lock_all`, a waiter can depend on any name of the readers and writers.
        let is_pool_locked = requests.iter().any(|it| it.names.contains(&"pool") && it.kind.is_lock());
        let lock = |request: &Request| match request.kind {
            Kind::Reader | Kind::All => Kind::Writer,
            Kind::Permit | Kind::Election if is_pool_locked => Kind::Writer,
            kind => kind,
        };
        let holds = || holds.iter().filter(|hold| lock(self.history.request_of(hold)) == lock(request));
        if request.served != NEVER && holds().any(|hold| (request.began..to).contains(&hold.ended)) {
            Counts::add_for("served after a wait", request.kind.word());
        }
        let waiters = requests.iter().filter(|other| lock(other) == lock(request) && !other.is_try());
        let changes =
            holds().flat_map(|hold| [hold.from, hold.ended]).chain(waiters.map(Request::waited_until));
        let of_limit = requests.iter().filter(|other| other.kind.changes_limit());
        let changes = changes.chain(of_limit.flat_map(|it| [it.began, it.ended + LIMIT_REFRESH + 1]));
        let mut times: Vec<u64> = changes.chain([from, to]).filter(|at| (from..=to).contains(at)).collect();
        times.sort_unstable();
        let bound = if request.began < *quiet_from { self.bounds.recovery } else { self.bounds.handover };
        for pair in times.windows(2).filter(|pair| pair[1] - pair[0] > bound) {
            let holders = || holds().filter(|hold| (hold.from..hold.ended).contains(&pair[0]));
            // A lock needs the whole name, so a waiter for it makes everybody behind it wait for any holder.
            let is_whole = |it: &Request| it.kind != Kind::Permit;
            let is_ahead =
                |it: &&Request| it.began <= pair[0] + self.bounds.handover && pair[0] < it.waited_until();
            let needs_all = is_whole(request) || self.rivals(request).filter(is_ahead).any(is_whole);
            if is_pool_locked && holders().any(|hold| needs_all || is_whole(self.history.request_of(hold))) {
                continue;
            }
            // A lock also waits behind a caller for permits that has not seen the end of a lower limit yet.
            let is_stopped = |it: &Request| {
                let believed = self.believed_limits(it, pair[0], pair[1]);
                it.kind == Kind::Permit && believed.len() > 1 && believed.iter().any(|set| *set < it.permits)
            };
            if is_whole(request) && self.rivals(request).filter(is_ahead).any(is_stopped) {
                continue;
            }
            // The limit may have changed while the request waited.
            let limit = holders().next().map_or(request.limit, |hold| self.history.request_of(hold).limit);
            // The first waiter may need several permits, and may have arrived before this one had a place in a queue.
            let placed = self.bounds.handover
                + if self.bounds.is_fifo { self.contends_from(request).min(pair[0]) } else { pair[0] };
            let waits =
                |other: &&Request| other.began <= placed.max(pair[0]) && pair[0] < other.waited_until();
            let needs = || self.rivals(request).filter(waits).map(|it| it.permits);
            let held: u32 = holders().map(|hold| self.history.request_of(hold).permits).sum();
            let is_full = |set: u32| {
                // A waiter above a lowered limit is no reason for others to wait.
                let fits = |permits: &u32| set >= request.limit || *permits <= set;
                let needed = needs().filter(fits).fold(request.permits, u32::max);
                (request.kind == Kind::Permit && request.permits > set)
                    || (held > 0 && held + needed > limit.min(request.limit).min(set))
            };
            let (start, length) = (Seconds(pair[0]), Seconds(pair[1] - pair[0]));
            ensure!(
                self.believed_limits(request, pair[0], pair[1]).into_iter().any(is_full),
                pair[1],
                "progress: {request} waited for an unused lock for {length} s from {start}"
            );
        }
        Ok(())
    }

    /// Without faults no call fails, and a wait ends on time.
    fn quiet_end(&self, request: &Request) -> Checked {
        let Request { end, ended, wait, .. } = request;
        ensure!(
            !matches!(end, End::Lost | End::Outage),
            *ended,
            "errors: {request} ended as {end:?} without a fault"
        );
        if *end == End::LimitMismatch {
            self.limit_mismatch(request)?;
        }
        if *wait != NEVER {
            // Clocks drift by less than a hundredth.
            let (waited, drift) = (request.waited_until() - request.began, wait / 100);
            let is_early = matches!(end, End::Held(_)) && waited < wait - drift;
            let is_late = waited > wait + drift + self.bounds.handover + self.bounds.overrun;
            ensure!(!is_early && !is_late, *ended, "timeout: {request} waited for {} s", Seconds(waited));
        }
        Ok(())
    }

    /// A limit is refused only while a permit is taken, or waited for, under another one.
    fn limit_mismatch(&self, request: &Request) -> Checked {
        let mut present = self.rivals(request).filter(|other| self.overlaps(other, request));
        let has_reason = present.any(|other| other.kind == Kind::Permit && other.limit != request.limit);
        ensure!(has_reason, request.ended, "limit: {request} saw a limit that nobody used");
        Ok(())
    }

    /// Whether `other` may have been in the store while `request` waited.
    fn overlaps(&self, other: &Request, request: &Request) -> bool {
        other.began <= request.waited_until() && request.began <= self.gone_at(other)
    }

    /// A try is refused only for a holder or a waiter that conflicts with it.
    fn refusal(&self, request: &Request) -> Checked {
        let End::Held(_) = request.end else { return Ok(()) };
        Counts::add("checked: refused try");
        let has_reason = self.has_conflict(request, |other| self.overlaps(other, request));
        ensure!(has_reason, request.ended, "tries: {request} was refused without a holder or a waiter");
        Ok(())
    }

    /// Whether the rivals that are present leave no room for `request`.
    fn has_conflict(&self, request: &Request, is_present: impl Fn(&Request) -> bool) -> bool {
        let mut rivals = self.rivals(request).filter(|other| is_present(other));
        match request.kind {
            _ if self.rivals(request).any(|other| other.is_other_kind(request) && is_present(other)) => true,
            Kind::Reader => rivals.any(|other| other.kind != Kind::Reader),
            // A waiter that has just been served counts twice, until it has left the queue.
            Kind::Permit => {
                let needs = |other: &Request| other.permits * if other.is_try() { 1 } else { 2 };
                let limits = limits(self.history, request, request.began, request.ended);
                rivals.map(needs).sum::<u32>() + request.permits
                    > limits.into_iter().fold(request.limit, u32::min)
            }
            _ => rivals.next().is_some(),
        }
    }

    /// From when `request` contends in the store: a client's tasks do so one at a time.
    fn contends_from(&self, request: &Request) -> u64 {
        let ahead = self.rivals(request).filter(|other| other.process == request.process && !other.is_try());
        // The limit is read before the local queue is entered, so close calls can enter it in either order.
        let overtook = |other: &Request| {
            other.kind == Kind::Permit
                && other.began <= request.began + self.bounds.cleanup
                && other.waited_until() < request.waited_until()
        };
        let ahead = ahead.filter(|other| other.id < request.id || other.kind == Kind::All || overtook(other));
        let ahead = ahead.filter(|other| other.began < request.waited_until());
        ahead.map(|other| other.ended).fold(request.began, u64::max)
    }

    /// Writers are served in the order of their arrival. Without a queue, only those of one client are.
    fn writer_order(&self, writer: &Request) -> Checked {
        let queued = self.contends_from(writer) + self.bounds.handover;
        for later in self.rivals(writer).filter(|other| other.kind == Kind::Writer && other.id > writer.id) {
            let is_behind = (self.bounds.is_fifo && later.began > queued)
                || (later.process == writer.process && !later.is_try());
            if is_behind && later.began < writer.waited_until() {
                Counts::add("checked: order of two writers");
                ensure!(!self.passes(later, writer), later.served, "order: {later} passed {writer}");
            }
        }
        Ok(())
    }

    /// Whether `later` was served while `waiter` was in the queue, which it leaves just before its call ends.
    fn passes(&self, later: &Request, waiter: &Request) -> bool {
        later.served.saturating_add(self.bounds.round_trip * 4) < waiter.waited_until()
    }

    /// Whether a caller of the other kind was there while `request` waited. Both kinds then wait in the semaphore's queue.
    fn meets_other_kind(&self, request: &Request) -> bool {
        self.rivals(request).any(|other| other.is_other_kind(request) && self.overlaps(other, request))
    }

    /// A waiter enters the semaphore's queue anew when the earlier callers of its own kind have left, and a lock also after a
    /// pause. Nobody who arrives after that and conflicts with it is served first.
    fn order_of_kinds(&self, waiter: &Request) -> Checked {
        let (Bounds { handover, cleanup, .. }, until) = (self.bounds, waiter.waited_until());
        let placed = self.contends_from(waiter) + handover;
        let is_stopped =
            limits(self.history, waiter, waiter.began, until).iter().any(|it| *it < waiter.permits);
        // `lock_all` waits for one name after the other.
        if waiter.kind == Kind::All || (waiter.kind == Kind::Permit && is_stopped) {
            return Ok(());
        }
        let earlier =
            self.rivals(waiter).filter(|other| other.began < placed && !other.is_other_kind(waiter));
        let changes = self.history.requests.iter().filter(|it| it.kind.changes_limit() && it.began < until);
        let moves = earlier.map(|it| it.ended).chain(changes.map(|it| it.ended + LIMIT_REFRESH));
        let queued = moves.fold(placed, u64::max) + handover;
        let conflicts = |it: &Request| it.kind != waiter.kind || it.kind == Kind::Writer;
        for later in self.rivals(waiter).filter(|it| (queued..until).contains(&it.began) && conflicts(it)) {
            Counts::add("checked: order of a lock and a permit");
            // A lock states its need only once it is first. Until then it counts as a waiter for one permit.
            let leaves =
                |it: &Request| it.began < queued && it.waited_until().abs_diff(later.served) < *cleanup;
            let is_spare = later.kind == Kind::Permit && self.rivals(waiter).any(leaves);
            ensure!(
                is_spare || !self.passes(later, waiter),
                later.served,
                "starvation: {later} passed {waiter}"
            );
        }
        Ok(())
    }

    /// A reader that arrives after a writer is not served before it.
    fn no_starvation(&self, writer: &Request) -> Checked {
        let waits = self.contends_from(writer) + self.bounds.handover..writer.waited_until();
        for reader in self.rivals(writer).filter(|it| it.kind == Kind::Reader && waits.contains(&it.began)) {
            Counts::add("checked: reader behind a waiting writer");
            ensure!(!self.passes(reader, writer), reader.served, "starvation: {reader} passed {writer}");
        }
        Ok(())
    }

    /// Without a queue, readers stop joining those who hold the name while a writer waits for them. They may start again only
    /// after another writer's turn.
    fn is_marked(&self, writer: &Request) -> Checked {
        let holds = || self.history.holds.iter().filter(|hold| writer.names.contains(&hold.name.as_str()));
        let (from, until) = (self.contends_from(writer), writer.waited_until());
        for joined in holds().filter(|hold| hold.is_shared && (from..until).contains(&hold.from)) {
            let reader = self.history.request_of(joined);
            let first = holds().filter(|it| it.token == joined.token && it.is_shared).map(|it| it.from).min();
            // A writer that leaves takes the common mark with it.
            let others = self.rivals(writer).filter(|it| it.kind != Kind::Reader && it.began < joined.from);
            let left =
                others.map(|it| self.gone_at(it)).filter(|at| *at < joined.from + self.bounds.handover);
            let marked = left.chain(first).fold(from, u64::max) + self.bounds.handover;
            Counts::add("checked: reader beside a writer's mark");
            let is_late = reader.kind == Kind::Reader && reader.began > marked;
            ensure!(
                !is_late || !self.passes(reader, writer),
                joined.from,
                "starvation: {reader} passed {writer}"
            );
        }
        Ok(())
    }

    /// A writer that arrives after a reader is not served before it.
    fn reader_order(&self, reader: &Request) -> Checked {
        let waits = reader.began + self.bounds.arrival..reader.waited_until();
        for writer in self.rivals(reader).filter(|it| it.kind == Kind::Writer && waits.contains(&it.began)) {
            Counts::add("checked: writer behind a waiting reader");
            ensure!(!self.passes(writer, reader), writer.served, "order: {writer} passed {reader}");
        }
        Ok(())
    }

    /// A reader waits only for the writers ahead of it, and so enters together with the readers next to it.
    fn enters_with_its_run(&self, reader: &Request) -> Checked {
        let until = reader.waited_until();
        let is_ahead = |other: &&Request| match other.kind {
            Kind::Reader => false,
            // It queues for one name after the other.
            Kind::All => other.began < until,
            _ => {
                other.began < reader.began + self.bounds.arrival
                    && (reader.served == NEVER || !self.passes(reader, other))
            }
        };
        let clear_at = |other: &Request| {
            let mut holds = self.history.holds.iter();
            let downgraded =
                holds.find(|it| it.request == other.id && it.is_shared && other.kind == Kind::Writer);
            downgraded.map_or_else(|| self.gone_at(other), |hold| hold.from)
        };
        let turn = self.rivals(reader).filter(is_ahead).map(clear_at).fold(reader.began, u64::max);
        let is_beside = |other: &Request| {
            other.kind == Kind::Reader && other.began < reader.began && reader.began < other.waited_until()
        };
        if turn > reader.began + self.bounds.arrival && self.rivals(reader).any(is_beside) {
            Counts::add("checked: run of readers");
        }
        let since = Seconds(turn);
        ensure!(
            until <= turn + self.bounds.handover,
            until,
            "readers: {reader} had no writer ahead from {since}"
        );
        Ok(())
    }

    /// Whether `caller` cannot see that `waiter` needs several permits, and so counts one.
    fn is_undercounted(&self, waiter: &Request, caller: &Request) -> bool {
        let waits = |it: &Request, after: u64| !it.is_try() && caller.began < it.waited_until() + after;
        if waiter.permits == 1 || !waits(waiter, self.bounds.round_trip * 4) {
            return false;
        }
        let limits = self.believed_limits(caller, waiter.began, caller.waited_until() + self.bounds.handover);
        let leaves = |permits: u32| limits.iter().any(|limit| caller.permits + permits <= *limit);
        if waiter.is_native && self.bounds.grants_permits {
            return !caller.is_native && leaves(1);
        }
        // An emulating waiter states its need only once it holds the gate. The caller leaves enough for the one that does, so
        // that one is being served.
        let due = caller.served.saturating_add(self.bounds.handover);
        let is_being_served = |it: &Request| it.waited_until() < due || limits.len() > 1;
        let placed = self.contends_from(waiter) + self.bounds.handover;
        let is_ahead = |it: &Request| it.began < placed && waits(it, self.bounds.gate_passes);
        leaves(1) && self.rivals(waiter).any(|it| it.id != caller.id && is_ahead(it) && is_being_served(it))
    }

    /// Permits go to waiters in the order of their arrival.
    fn permit_order(&self, waiter: &Request) -> Checked {
        let waits = self.contends_from(waiter) + self.bounds.handover..waiter.waited_until();
        for later in
            self.rivals(waiter).filter(|later| later.kind == Kind::Permit && waits.contains(&later.began))
        {
            let until = later.served.min(waiter.waited_until());
            if limits(self.history, waiter, waiter.began, until)
                .iter()
                .any(|set| (1..waiter.permits).contains(set))
            {
                continue;
            }
            let is_outside = later.wait != NEVER || later.served < later.began + self.bounds.cleanup;
            // A store that grants permits also gives a spare one to a waiter. A gate does not.
            let is_admitted = later.is_native && self.bounds.grants_permits;
            let mut ahead = self.rivals(waiter).filter(|it| it.began < waits.start).chain([waiter]);
            if (is_outside || is_admitted) && ahead.any(|it| self.is_undercounted(it, later)) {
                continue;
            }
            Counts::add("checked: order of two permits");
            // A caller takes a permit that no waiter needs, while those are being served. That takes longer if it has
            // read a raised limit before them.
            let believed = self.believed_limits(waiter, until, until);
            let is_raised = believed.windows(2).any(|pair| pair[0] < pair[1]);
            let serving = self.bounds.handover + if is_raised { LIMIT_REFRESH } else { 0 };
            let due = later.served.saturating_add(serving);
            // A limit that is lowered after the grant can take away what was kept for the waiter.
            let granted = later.began.max(until.saturating_sub(self.bounds.cleanup));
            let is_lowered = limits(self.history, waiter, granted, due).windows(2).any(|it| it[0] > it[1]);
            let is_spare = (waiter.waited_until() < due || is_lowered) && (is_outside || is_admitted);
            // After a lowered limit, a caller updates the limit's record between its grant and its work. It has its
            // permits meanwhile, so both must fit.
            let both_fit = |limit: &u32| waiter.permits + later.permits <= *limit;
            let is_tidying = limits(self.history, waiter, 0, until).windows(2).any(|it| it[0] > it[1])
                && limits(self.history, later, later.began, until).iter().any(both_fit)
                && waiter.served < later.served.saturating_add(self.bounds.cleanup);
            ensure!(
                !self.passes(later, waiter) || is_spare || is_tidying,
                later.served,
                "order: {later} passed {waiter}"
            );
        }
        Ok(())
    }
}
