//! A node that has lost its data: kept out until all is over that it has forgotten, then brought up to the others.
//!
//! 1. It gives itself away by a token of the epoch in which every store begins, or by a restart (`restart.rs`), and is not
//!    counted.
//! 2. Whoever meets it takes a name at that node alone, for much longer than the quarantine lasts. This record shows, by the
//!    node's own clock, for how long it has remembered everything.
//! 3. When that is longer than the longest ttl, nobody relies any more on anything that the node has forgotten. Only now
//!    its fenced values are restored, and the largest tokens of a majority of others are read ([`seed`]).
//! 4. The node's floor is raised above them in the step in which it finds the record still there. So its tokens are of the
//!    quorum's epoch again. A restarted process is admitted after that, and the node votes.
//!
//! A snapshot can bring an old record back, so the quarantine of a restarted node counts from the start of its process.
//!
//! # What can go wrong, and where it is handled
//! * It forgets again: the record is gone with everything else, and all of this begins anew.
//! * Whoever began goes away: anybody may go on, since the record is the node's.
//! * Two do the same at once, or one is held up for hours: the raise compares the token of the record.
//! * So many nodes restart that no majority of members is left: see [`Nodes::salvage`].
//! * Nobody asks this quorum for anything: nobody needs the node, and the record runs out.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{AcquireRequest, Attempt, BootTime, LeaseBackend, OwnerId, Restart};
use leasehold_core::{BackendError, Contention, ErrorKind, HolderInfo, Token, deadline, events};
use parking_lot::Mutex;

use crate::decide::{majority, remembers, seed};
use crate::fenced::floor_of;
use crate::nodes::{MEMBER_EPOCH, Nodes, Said, refusal};
use crate::view::reserved;

/// The name of the record.
const RECORD: &str = "quarantine";
/// The record lasts at least so many quarantines: that long others have to end the first one.
const RECORD_LASTS: u32 = 4;
/// And so long where the node allows it: the only client may be a monthly job.
const RECORD_WANTED: Duration = Duration::from_secs(100 * 24 * 3600);
/// Under this key the record tells how long it lasts, in milliseconds.
const LASTS_KEY: &str = "leasehold:lasts-ms";
/// A node is looked at again after this, if there is nothing to wait for: its record could not be read, or too few others
/// answer.
const AGAIN: Duration = Duration::from_secs(1);
/// Those who are late are awaited for so many times as long as a majority took.
pub(crate) const PATIENCE: u32 = 100;

/// When each node that does not count is looked at again.
#[derive(Debug)]
pub(crate) struct Quarantine {
    /// The longest time for which somebody may rely on what a node has forgotten.
    pub(crate) lasts: Duration,
    /// The longest ttl that clients may ask for.
    pub(crate) max_ttl: Duration,
    next: Mutex<Vec<BootTime>>,
}

impl Quarantine {
    pub(crate) fn new(nodes: usize, max_ttl: Duration, margin: Duration) -> Self {
        let lasts = max_ttl + deadline::drift(max_ttl) + margin;
        Quarantine { lasts, max_ttl, next: Mutex::new(vec![BootTime::ZERO; nodes]) }
    }

    /// The longest ttl that nodes must be able to keep a name for.
    pub(crate) fn record_lasts(max_ttl: Duration, margin: Duration) -> Duration {
        Quarantine::new(0, max_ttl, margin).lasts * RECORD_LASTS
    }

    /// Whether it is time to look at a node. One at a time does so.
    fn is_due(&self, node: usize, now: BootTime) -> bool {
        let mut next = self.next.lock();
        let is_due = next[node] <= now;
        if is_due {
            next[node] = BootTime::MAX;
        }
        is_due
    }

    fn look_at(&self, node: usize, at: BootTime) {
        self.next.lock()[node] = at;
    }
}

/// For how long the node has had the record that refuses a new one.
fn remembered(seen: &Contention) -> Option<(Token, Duration)> {
    let mut holder = seen.holder.clone()?;
    let lasts = holder.info.take_note(LASTS_KEY)?.parse().ok().map(Duration::from_millis)?;
    Some((holder.token, lasts.saturating_sub(holder.remaining.or(seen.remaining)?)))
}

impl Nodes {
    /// Looks at a node that has lost its data, unless it is too early. Does not wait.
    pub(crate) fn look_after(self: &Arc<Self>, node: usize) {
        if !self.context.may_create() || !self.quarantine.is_due(node, self.context.now()) {
            return;
        }
        let (nodes, ticket) = (Arc::clone(self), reserved(RECORD).map(|name| self.replica_write(&name)));
        self.context.io().spawn(async move {
            let again = nodes.readmit(node).await.unwrap_or(AGAIN);
            nodes.quarantine.look_at(node, nodes.context.now() + again);
            drop(ticket);
        });
    }

    /// The token and age of a node's record, which is created if it is missing. None if a seal prevents that.
    async fn record(&self, node: usize, what: &str) -> Result<Option<(Token, Duration)>, BackendError> {
        let (store, name) = (&self.stores[node], reserved(what)?);
        let seen = store.inspect(&name).await?;
        let seen = if seen.holder().is_some() {
            Contention::new(seen.holder().cloned(), seen.free_in)
        } else if seen.token_floor.is_some_and(Token::is_seal) {
            return Ok(None);
        } else {
            let lasts =
                (self.quarantine.lasts * RECORD_LASTS).max(RECORD_WANTED.min(store.profile().ttl_max));
            let mut record = AcquireRequest::new(name, OwnerId::random(), lasts, self.context.now());
            record.unaided = true;
            record.holder_info = HolderInfo::default().with_note(LASTS_KEY, lasts.as_millis().to_string());
            match store.acquire(&record).await? {
                Attempt::Granted(grant) => return Ok(Some((grant.token, Duration::ZERO))),
                Attempt::Held(seen) => seen,
            }
        };
        remembered(&seen).map(Some).ok_or_else(|| unavailable("this node's quarantine record cannot be read"))
    }

    /// One look at a node that does not vote. How long until the next one makes sense.
    pub(crate) async fn readmit(self: &Arc<Self>, node: usize) -> Result<Duration, BackendError> {
        let (store, lasts) = (&self.stores[node], self.quarantine.lasts);
        if store.facets().member.is_none() {
            // An operator will raise its epoch.
            return Ok(lasts);
        }
        // First: what is read below holds for as long as this record stands.
        let record = self.record(node, RECORD).await?;
        let (token, restart) = (record.map(|(token, _)| token), self.restart_of(node).await?);
        let age = |record: Option<(Token, Duration)>| record.map(|(_, age)| age).unwrap_or_default();
        let waited = match &restart {
            Some(Restart { uptime: Some(uptime), .. }) => *uptime,
            Some(Restart { process, .. }) => age(self.record(node, &format!("{RECORD}/{process}")).await?),
            None if remembers(floor_of(&**store).await?, MEMBER_EPOCH) => {
                return self.catch_up(node, token).await.map(|()| AGAIN);
            }
            None => age(record),
        };
        if waited < lasts {
            events::forgot(store.profile().name, node + 1, lasts - waited);
            return Ok(lasts - waited);
        }
        let salvaged = if restart.is_some() { self.salvage(node).await? } else { None };
        let floor = if salvaged.is_some() {
            salvaged
        } else {
            let process = restart.as_ref().map_or("", |restart| &restart.process);
            let token = token.map_or(0, Token::get).to_be_bytes();
            self.restore(node, &[&token, process.as_bytes()].concat()).await?;
            let mut highest: Vec<_> = self.highest().await.into_iter().map(|said| said?.ok()?).collect();
            highest.remove(node);
            seed(&highest, MEMBER_EPOCH)
        };
        let Some(floor) = floor else { return Ok(AGAIN) };
        self.lift(node, token, floor).await?;
        if let Some(restart) = &restart {
            self.admit(node, restart).await?;
        }
        events::votes_again(store.profile().name, node + 1);
        Ok(AGAIN)
    }

    /// The floor of a restarted node when the other members are no majority, so that nothing could ever restore it. Every
    /// node must respond, and a majority must still have data. The node receives the newest values that any of them has.
    ///
    /// No lease survives the quarantine. But if a majority has lost the same writes, tokens rise by the clocks alone and those
    /// values are lost, as on a single server.
    async fn salvage(self: &Arc<Self>, node: usize) -> Result<Option<Token>, BackendError> {
        let read = |nodes: Arc<Self>, other: usize| async move {
            Ok((highest_of(&*nodes.stores[other]).await?, nodes.restart_of(other).await?.is_some()))
        };
        let said = self.ask_until(1, read, |_| true).await;
        let Some(all) = said.into_iter().map(|said| said?.ok()).collect::<Option<Vec<_>>>() else {
            return Ok(None);
        };
        let most = majority(all.len());
        let with_data =
            || all.iter().filter(|(highest, _)| highest.is_some_and(|t| remembers(t, MEMBER_EPOCH)));
        if with_data().count() < most || with_data().filter(|(_, is_restarted)| !is_restarted).count() >= most
        {
            return Ok(None);
        }
        self.copy_newest(node).await?;
        Ok(with_data().filter_map(|(highest, _)| *highest).max())
    }

    /// Repeats a raise that a member has missed, wholly or for some names.
    async fn catch_up(self: &Arc<Self>, node: usize, record: Option<Token>) -> Result<(), BackendError> {
        let floors = self.ask_all(1, |store| async move { floor_of(&*store).await }).await;
        let highest = self.of_readers("raise_floor", floors)?.into_iter().max();
        self.lift(node, record, highest.unwrap_or(Token::FIRST)).await
    }

    /// The largest token of each member.
    pub(crate) async fn highest(self: &Arc<Self>) -> Said<Option<Token>> {
        let highest = |nodes: Arc<Self>, node: usize| async move {
            let highest = highest_of(&*nodes.stores[node]).await?;
            nodes.refuse_outsider(node, highest.unwrap_or(Token::FIRST)).await?;
            Ok(highest)
        };
        self.ask_until(1, highest, |_| true).await
    }

    /// Raises the floor of all names at one node, unless it has lost its data: that would make it vote too early.
    pub(crate) async fn raise_at(self: &Arc<Self>, node: usize, floor: Token) -> Result<(), BackendError> {
        let record = self.record(node, RECORD).await?;
        self.check_member(node).await?;
        self.lift(node, record.map(|(token, _)| token), floor).await?;
        // A restart from a snapshot keeps the record, and may undo the raise.
        self.refuse_restarted(node).await.map_err(BackendError::with_unknown_effect)
    }

    /// Raises a node's floor if its record still stands. Only a node that was sealed for longer than a record lasts has none.
    async fn lift(&self, node: usize, record: Option<Token>, floor: Token) -> Result<(), BackendError> {
        let store = &*self.stores[node];
        match (record, store.facets().member, store.facets().admin) {
            (Some(token), Some(member), _) => {
                let is_raised = member.raise_floor_while(&reserved(RECORD)?, token, floor).await?;
                is_raised.then_some(()).ok_or_else(|| unavailable("this node has just lost its data"))
            }
            (None, Some(_), Some(admin)) => admin.raise_floor(None, floor).await,
            _ => Err(no_member(store)),
        }
    }
}

async fn highest_of(store: &dyn LeaseBackend) -> Result<Option<Token>, BackendError> {
    store.facets().member.ok_or_else(|| no_member(store))?.highest_token().await
}

fn unavailable(cause: &str) -> BackendError {
    let message = format!("{cause}; its floor was not raised");
    // why: the raise was not sent, or found no record to compare.
    refusal(ErrorKind::Unavailable, "raise_floor", message)
}

fn no_member(store: &dyn LeaseBackend) -> BackendError {
    let message = format!(
        "this {} node is not connected, or its floor can only be raised through its own URL",
        store.profile().name
    );
    // why: nobody has been asked.
    refusal(ErrorKind::Unsupported, "raise_floor", message)
}

#[cfg(test)]
mod tests {
    use leasehold_core::HolderView;

    use super::*;
    use crate::view::RESERVED;

    #[test]
    fn a_node_is_looked_at_by_one_at_a_time() {
        let quarantine = Quarantine::new(2, Duration::from_secs(10), Duration::ZERO);
        let at = |s| BootTime::ZERO + Duration::from_secs(s);
        assert!(quarantine.is_due(0, at(1)));
        assert!(!quarantine.is_due(0, at(100)), "somebody does");
        assert!(quarantine.is_due(1, at(1)));
        quarantine.look_at(0, at(20));
        assert!(!quarantine.is_due(0, at(19)));
        assert!(quarantine.is_due(0, at(20)));
    }

    #[test]
    fn a_record_shows_for_how_long_the_node_remembers() {
        let mut view = HolderView::new(&OwnerId::random(), Token::new(7).expect("legal"));
        view.remaining = Some(Duration::from_secs(30));
        view.info = HolderInfo::default().with_note(LASTS_KEY, "40000".to_owned());
        let seen = |view| remembered(&Contention::new(Some(view), None)).map(|(_, time)| time);
        assert_eq!(seen(view.clone()), Some(Duration::from_secs(10)));
        view.info = HolderInfo::default();
        assert_eq!(seen(view), None, "somebody else's");
        assert!(reserved("quarantine").is_ok_and(|name| name.as_str().starts_with(RESERVED)));
    }
}
