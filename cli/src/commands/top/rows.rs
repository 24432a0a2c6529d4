//! The rows of one listing, and what the listings before it show about their renewals.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use leasehold::{BootTime, HoldMode, Holder, Holders, LeaseName, Token};

use crate::context::marks::Marks;
use crate::output::show::unix_now;

/// etcd counts whole seconds, so a lease's end can seem to move by that much without a renewal.
const ROUNDING: Duration = Duration::from_secs(1);

/// What is known of a lease's renewals. None of these says that its work advances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Less than a quarter of its time is left.
    AtRisk,
    /// Less than half is left, so a renewal is missing.
    Late,
    /// No renewal was seen.
    Held,
    Renewed,
    /// No process renews it, so it is never late.
    Detached,
    /// Nobody holds the name, and it stays taken.
    Kept,
}

impl State {
    pub(super) fn word(self) -> &'static str {
        match self {
            State::AtRisk => "AT RISK",
            State::Late => "late",
            State::Held => "held",
            State::Renewed => "renewed",
            State::Detached => "detached",
            State::Kept => "kept",
        }
    }
}

/// Identifies a row across listings: its lease, and its holder's fingerprint.
pub(super) type RowId = (LeaseName, String);

/// A holder, or a lease that is kept without one.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) id: RowId,
    pub(super) name: LeaseName,
    pub(super) holder: Option<Holder>,
    pub(super) state: State,
    pub(super) age: Option<Duration>,
    pub(super) left: Option<Duration>,
    pub(super) waiting: Option<u64>,
    /// None if renewals cannot be seen.
    pub(super) renewals: Option<Changes>,
    /// The name, the label and the state in lower case, for the filter.
    pub(super) searched: String,
}

impl Row {
    fn new(id: RowId, name: &LeaseName, holder: Option<Holder>, state: State) -> Self {
        let label = holder.as_ref().map_or("", |holder| holder.view.info.label());
        let searched = format!("{name}\n{label}\n{}", state.word()).to_lowercase();
        let name = name.clone();
        Row { id, name, holder, state, age: None, left: None, waiting: None, renewals: None, searched }
    }

    pub(super) fn label(&self) -> Option<&str> {
        self.holder.as_ref().map(|holder| holder.view.info.label()).filter(|label| !label.is_empty())
    }
}

/// When something was first looked at, and when it was last found changed. Stores keep no such times.
#[derive(Clone, Copy, Debug)]
pub(super) struct Changes {
    pub(super) watched_since: BootTime,
    pub(super) last: Option<BootTime>,
}

/// A name that has waiters.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contended {
    /// Changes with the name's holders and the number of its waiters.
    pub(super) mark: u64,
    /// The age of its oldest holder.
    pub(super) age: Option<Duration>,
}

/// One listing.
#[derive(Debug)]
pub(super) struct Table {
    /// By name.
    pub(super) rows: Vec<Row>,
    pub(super) contended: HashMap<LeaseName, Contended>,
    /// The waiters of all names, if the store counts them.
    pub(super) waiting: Option<u64>,
    pub(super) at: BootTime,
    pub(super) unix_time: Duration,
}

impl Table {
    pub(super) fn count(&self, state: State) -> usize {
        self.rows.iter().filter(|row| row.state == state).count()
    }

    /// How many leases are held and kept, and how many clients wait.
    pub(super) fn totals(&self) -> String {
        let kept = self.count(State::Kept);
        let waiting = self.waiting.map(|waiting| format!(", {waiting} waiting")).unwrap_or_default();
        format!("{} held, {kept} kept{waiting}", self.rows.len() - kept)
    }
}

/// What the listings so far have shown of one holder.
#[derive(Clone, Copy)]
struct Sight {
    token: Token,
    /// Its TTL if the holder has noted that, and otherwise the most that it was seen to have left.
    most: Duration,
    /// Without a renewal, it ends no later than this.
    end: BootTime,
    renewals: Changes,
}

impl Sight {
    /// The store counted `left` at some time from `began` to `at`.
    fn see(&mut self, left: Duration, began: BootTime, at: BootTime) -> State {
        self.most = self.most.max(left);
        if began + left > self.end + ROUNDING.max(self.most / 8) && !left.is_zero() {
            (self.end, self.renewals.last) = (at + left, Some(at));
        }
        self.end = self.end.min(at + left);
        // A renewal at each third of the TTL leaves two thirds.
        match self.renewals.last {
            _ if left < self.most / 4 => State::AtRisk,
            _ if left < self.most / 2 => State::Late,
            Some(_) => State::Renewed,
            None => State::Held,
        }
    }
}

/// Turns listings into tables.
#[derive(Default)]
pub(super) struct Sights(HashMap<RowId, Sight>);

impl Sights {
    /// The table of a listing that lasted from `began` to `at`.
    pub(super) fn table(
        &mut self,
        taken: Vec<Holders>,
        shows_renewals: bool,
        [began, at]: [BootTime; 2],
    ) -> Table {
        let (before, unix_time) = (std::mem::take(&mut self.0), unix_now());
        let mut table = Table { rows: Vec::new(), contended: HashMap::new(), waiting: None, at, unix_time };
        for seen in taken {
            let first = table.rows.len();
            table.rows.extend(seen.kept().map(|kept| Row {
                left: kept.free_in,
                waiting: kept.waiting,
                ..Row::new((kept.name.clone(), String::new()), &seen.name, None, State::Kept)
            }));
            for holder in seen.holders {
                let (view, waiting) = (&holder.view, holder.waiting);
                let (id, left) = ((holder.lease.clone(), view.fingerprint.clone()), view.remaining);
                let age = view.acquired_unix_ms.map(|ms| unix_time.saturating_sub(Duration::from_millis(ms)));
                let (state, renewals) = match left.filter(|_| shows_renewals) {
                    _ if view.info.is_detached() => (State::Detached, None),
                    None => (State::Held, None),
                    Some(left) => {
                        let renewals = Changes { watched_since: at, last: None };
                        let most = Marks::of(&view.info).ttl.unwrap_or(left);
                        let new = Sight { token: view.token, most, end: at + left, renewals };
                        let mut sight = *before.get(&id).filter(|it| it.token == view.token).unwrap_or(&new);
                        let state = sight.see(left, began, at);
                        self.0.insert(id.clone(), sight);
                        (state, Some(sight.renewals))
                    }
                };
                let row = Row::new(id, &seen.name, Some(holder), state);
                table.rows.push(Row { age, left, waiting, renewals, ..row });
            }
            let rows = &table.rows[first..];
            let waiting = waiting_for(rows);
            table.waiting = table.waiting.into_iter().chain(waiting).reduce(u64::saturating_add);
            if waiting > Some(0) {
                let mut hasher = DefaultHasher::new();
                rows.iter().for_each(|row| (&row.id, row.waiting).hash(&mut hasher));
                let age = rows.iter().filter_map(|row| row.age).max();
                table.contended.insert(seen.name, Contended { mark: hasher.finish(), age });
            }
        }
        table
    }
}

/// The waiters of one name. Each of its rows shows either the queue of its lock or that of its permits.
fn waiting_for(rows: &[Row]) -> Option<u64> {
    let is_permit = |row: &Row| row.id.0.slot_of().is_some_and(|(_, mode)| mode == HoldMode::Permit);
    let queue =
        |of_permits| rows.iter().filter(|row| is_permit(row) == of_permits).map(|row| row.waiting).max();
    [false, true].into_iter().filter_map(queue).flatten().reduce(u64::saturating_add)
}

#[cfg(test)]
pub(super) mod tests {
    use leasehold::backend::OwnerId;
    use leasehold::{HolderInfo, HolderView, Inspection};

    use super::*;

    pub(in super::super) const S: Duration = Duration::from_secs(1);

    pub(in super::super) fn taken(name: &str, token: u64, left: u32, waiting: u64) -> Holders {
        let mut seen = Inspection::free(name.parse().expect("legal"));
        let mut holder = HolderView::new(&OwnerId::from_bytes([1; 16]), Token::new(token).expect("legal"));
        (holder.remaining, seen.waiting) = (Some(S * left), Some(waiting));
        seen.holders.push(holder);
        seen.into()
    }

    pub(in super::super) fn at(second: u32) -> BootTime {
        BootTime::ZERO + S * second
    }

    fn states(sights: &mut Sights, taken: Vec<Holders>, seconds: [u32; 2]) -> Vec<&'static str> {
        sights.table(taken, true, seconds.map(at)).rows.iter().map(|row| row.state.word()).collect()
    }

    #[test]
    fn a_state_says_only_what_the_listings_show() {
        let all = |left: [u32; 4]| {
            let mut all: Vec<_> =
                ["a", "b", "c", "d"].iter().zip(left).map(|(n, s)| taken(n, 1, s, 0)).collect();
            all[3].holders[0].view.info =
                HolderInfo::new("", [(HolderInfo::DETACHED_KEY, "1")]).expect("legal");
            all
        };
        let mut sights = Sights::default();
        assert_eq!(states(&mut sights, all([30, 30, 20, 20]), [0, 0]), ["held", "held", "held", "detached"]);
        let later = states(&mut sights, all([28, 14, 4, 4]), [16, 16]);
        assert_eq!(later, ["renewed", "late", "AT RISK", "detached"]);
        assert_eq!(states(&mut sights, vec![taken("c", 2, 3, 0)], [17, 17]), ["held"], "another grant");
        let mut noted = taken("e", 1, 3, 0);
        noted.holders[0].view.info =
            Marks { ttl: Some(S * 30), ..Marks::default() }.added_to(HolderInfo::default());
        assert_eq!(states(&mut sights, vec![noted], [18, 18]), ["AT RISK"], "at the first listing");
    }

    #[test]
    fn neither_a_slow_listing_nor_a_constant_time_left_is_a_renewal() {
        let mut sights = Sights::default();
        states(&mut sights, vec![taken("a", 1, 30, 0)], [0, 0]);
        assert_eq!(states(&mut sights, vec![taken("a", 1, 29, 0)], [1, 12]), ["held"]);
        let of_sessions = sights.table(vec![taken("a", 1, 30, 0)], false, [at(20); 2]);
        assert!(of_sessions.rows[0].state == State::Held && of_sessions.rows[0].renewals.is_none());
    }
}
