//! Quarantine: a node that has lost its data does not vote until its lost votes have expired, and it has caught up.
//!
//! 1. A token of the initial epoch or a restart (`restart.rs`) reveals the loss, and the node's responses stop counting.
//! 2. The client that detects it acquires a name at that node alone, for much longer than the quarantine. The age of this
//!    *record* shows, by the node's own clock, how long the node has run without another loss.
//! 3. Once that exceeds the longest TTL, no holder relies on a lost vote. Only then are the node's fenced values restored, and
//!    the highest tokens of a majority of the others read ([`readmission_floor`]).
//! 4. One atomic step checks that the record still exists, and raises the node's floor above those tokens. Its tokens are then
//!    in the quorum's epoch again. A restarted process is admitted after that, and the node votes.
//!
//! A snapshot can bring an old record back, so the quarantine of a restarted node counts from the start of its process.
//!
//! # Failure cases
//! * The node loses its data again: the record is lost too, and the quarantine starts over.
//! * The client that started it exits: any client can continue, because the record is on the node.
//! * Two clients readmit it at once, or one stalls for hours: the raise compares the record's token.
//! * So many nodes restart that no majority of members is left: see [`Nodes::salvage`].
//! * No client uses the quorum: the node is not needed, and the record expires.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{AcquireRequest, Attempt, BootTime, LeaseBackend, OwnerId, Restart};
use leasehold_core::{BackendError, Contention, ErrorKind, HolderInfo, Token, deadline};
use parking_lot::Mutex;

use crate::decide::{is_in_epoch, majority, readmission_floor};
use crate::events;
use crate::fenced::floor_of;
use crate::nodes::{MEMBER_EPOCH, Nodes, Responses, refusal};
use crate::view::reserved;

/// The name of the record.
const RECORD: &str = "quarantine";
/// The record's TTL is at least this many quarantines, which leaves clients time to end the first.
const RECORD_TTL_FACTOR: u32 = 4;
/// The record's TTL if the node allows it, because the only client may be a monthly job.
const RECORD_TTL_PREFERRED: Duration = Duration::from_secs(100 * 24 * 3600);
/// The metadata key of the record's TTL, in milliseconds.
const RECORD_TTL_KEY: &str = "leasehold:lasts-ms";
/// The pause before the next check if there is no quarantine to wait out: the record could not be read, or too few
/// other nodes responded.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);
/// The grace factor of calls that should reach every node.
pub(crate) const LONG_GRACE_FACTOR: u32 = 100;

/// The length of a quarantine, and when each node is next checked for readmission.
#[derive(Debug)]
pub(crate) struct Quarantine {
    /// The longest time for which a holder may rely on a lost vote.
    pub(crate) length: Duration,
    /// The longest TTL that clients may request.
    pub(crate) max_ttl: Duration,
    next_check: Mutex<Vec<BootTime>>,
}

impl Quarantine {
    pub(crate) fn new(nodes: usize, max_ttl: Duration, margin: Duration) -> Self {
        let length = max_ttl + deadline::drift(max_ttl) + margin;
        Quarantine { length, max_ttl, next_check: Mutex::new(vec![BootTime::ZERO; nodes]) }
    }

    /// The record's shortest TTL, which every node must support.
    pub(crate) fn record_ttl_min(max_ttl: Duration, margin: Duration) -> Duration {
        Quarantine::new(0, max_ttl, margin).length * RECORD_TTL_FACTOR
    }

    /// Whether the node's next check is due. If so, the caller has claimed it, so that only one runs at a time.
    fn is_due(&self, node: usize, now: BootTime) -> bool {
        let mut next_check = self.next_check.lock();
        let is_due = next_check[node] <= now;
        if is_due {
            next_check[node] = BootTime::MAX;
        }
        is_due
    }

    fn schedule(&self, node: usize, at: BootTime) {
        self.next_check.lock()[node] = at;
    }
}

/// The token and age of the record that `seen` shows.
fn record_age(seen: &Contention) -> Option<(Token, Duration)> {
    let mut holder = seen.holder.clone()?;
    let ttl = holder.info.take_note(RECORD_TTL_KEY)?.parse().ok().map(Duration::from_millis)?;
    Some((holder.token, ttl.saturating_sub(holder.remaining.or(seen.remaining)?)))
}

impl Nodes {
    /// Starts [`Nodes::readmit`] in a task, if the node's next check is due. Does not wait.
    pub(crate) fn spawn_readmission(self: &Arc<Self>, node: usize) {
        if !self.context.may_create() || !self.quarantine.is_due(node, self.context.now()) {
            return;
        }
        let (nodes, ticket) = (Arc::clone(self), reserved(RECORD).map(|name| self.replica_write(&name)));
        self.context.io().spawn(async move {
            let pause = nodes.readmit(node).await.unwrap_or(RECHECK_PAUSE);
            nodes.quarantine.schedule(node, nodes.context.now() + pause);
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
            let ttl = (self.quarantine.length * RECORD_TTL_FACTOR)
                .max(RECORD_TTL_PREFERRED.min(store.profile().ttl_max));
            let mut record = AcquireRequest::new(name, OwnerId::random(), ttl, self.context.now());
            record.unaided = true;
            record.holder_info = HolderInfo::default().with_note(RECORD_TTL_KEY, ttl.as_millis().to_string());
            match store.acquire(&record).await? {
                Attempt::Granted(grant) => return Ok(Some((grant.token, Duration::ZERO))),
                Attempt::Held(seen) => seen,
            }
        };
        record_age(&seen).map(Some).ok_or_else(|| unavailable("this node's quarantine record cannot be read"))
    }

    /// Readmits a node if its quarantine is over. Returns the time until the next useful check.
    pub(crate) async fn readmit(self: &Arc<Self>, node: usize) -> Result<Duration, BackendError> {
        let (store, length) = (&self.stores[node], self.quarantine.length);
        if store.facets().member.is_none() {
            // An operator will raise its epoch.
            return Ok(length);
        }
        // This comes first: the reads below are valid only while this record exists.
        let record = self.record(node, RECORD).await?;
        let (token, restart) = (record.map(|(token, _)| token), self.restart_of(node).await?);
        let age = |record: Option<(Token, Duration)>| record.map(|(_, age)| age).unwrap_or_default();
        let waited = match &restart {
            Some(Restart { uptime: Some(uptime), .. }) => *uptime,
            Some(Restart { process, .. }) => age(self.record(node, &format!("{RECORD}/{process}")).await?),
            None if is_in_epoch(floor_of(&**store).await?, MEMBER_EPOCH) => {
                return self.catch_up(node, token).await.map(|()| RECHECK_PAUSE);
            }
            None => age(record),
        };
        if waited < length {
            events::forgot(store.profile().name, node + 1, length - waited);
            return Ok(length - waited);
        }
        let salvaged = if restart.is_some() { self.salvage(node).await? } else { None };
        let floor = if salvaged.is_some() {
            salvaged
        } else {
            let process = restart.as_ref().map_or("", |restart| &restart.process);
            let token = token.map_or(0, Token::get).to_be_bytes();
            self.restore(node, &[&token, process.as_bytes()].concat()).await?;
            let mut highest: Vec<_> =
                self.highest().await.into_iter().map(|response| response?.ok()?).collect();
            highest.remove(node);
            readmission_floor(&highest, MEMBER_EPOCH)
        };
        let Some(floor) = floor else { return Ok(RECHECK_PAUSE) };
        self.raise_if_intact(node, token, floor).await?;
        if let Some(restart) = &restart {
            self.admit(node, restart).await?;
        }
        events::votes_again(store.profile().name, node + 1);
        Ok(RECHECK_PAUSE)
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
        let responses = self.broadcast_until(1, read, |_| true).await;
        let Some(all) = responses.into_iter().map(|response| response?.ok()).collect::<Option<Vec<_>>>()
        else {
            return Ok(None);
        };
        let needed = majority(all.len());
        let with_data =
            || all.iter().filter(|(highest, _)| highest.is_some_and(|t| is_in_epoch(t, MEMBER_EPOCH)));
        if with_data().count() < needed
            || with_data().filter(|(_, is_restarted)| !is_restarted).count() >= needed
        {
            return Ok(None);
        }
        self.copy_newest(node).await?;
        Ok(with_data().filter_map(|(highest, _)| *highest).max())
    }

    /// Repeats a raise that a member has missed, wholly or for some names.
    async fn catch_up(self: &Arc<Self>, node: usize, record: Option<Token>) -> Result<(), BackendError> {
        let floors = self.broadcast(1, |store| async move { floor_of(&*store).await }).await;
        let highest = self.require_read_majority("raise_floor", floors)?.into_iter().max();
        self.raise_if_intact(node, record, highest.unwrap_or(Token::FIRST)).await
    }

    /// The largest token of each member.
    pub(crate) async fn highest(self: &Arc<Self>) -> Responses<Option<Token>> {
        let highest = |nodes: Arc<Self>, node: usize| async move {
            let highest = highest_of(&*nodes.stores[node]).await?;
            nodes.check_voter(node, highest.unwrap_or(Token::FIRST)).await?;
            Ok(highest)
        };
        self.broadcast_until(1, highest, |_| true).await
    }

    /// Raises the floor of all names at one node, unless it has lost its data: that would make it vote too early.
    pub(crate) async fn raise_at(self: &Arc<Self>, node: usize, floor: Token) -> Result<(), BackendError> {
        let record = self.record(node, RECORD).await?;
        self.check_member(node).await?;
        self.raise_if_intact(node, record.map(|(token, _)| token), floor).await?;
        // A restart from a snapshot keeps the record, and may undo the raise.
        self.check_not_restarted(node).await.map_err(BackendError::with_unknown_effect)
    }

    /// Raises a node's floor if its record still exists. Only a node that was sealed for longer than a record's TTL has
    /// none.
    async fn raise_if_intact(
        &self,
        node: usize,
        record: Option<Token>,
        floor: Token,
    ) -> Result<(), BackendError> {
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
    // why: nothing was sent.
    refusal(ErrorKind::Unsupported, "raise_floor", message)
}

#[cfg(test)]
mod tests {
    use leasehold_core::HolderView;

    use super::*;
    use crate::view::RESERVED;

    #[test]
    fn one_check_of_a_node_runs_at_a_time() {
        let quarantine = Quarantine::new(2, Duration::from_secs(10), Duration::ZERO);
        let at = |s| BootTime::ZERO + Duration::from_secs(s);
        assert!(quarantine.is_due(0, at(1)));
        assert!(!quarantine.is_due(0, at(100)), "a check is running");
        assert!(quarantine.is_due(1, at(1)));
        quarantine.schedule(0, at(20));
        assert!(!quarantine.is_due(0, at(19)));
        assert!(quarantine.is_due(0, at(20)));
    }

    #[test]
    fn a_record_shows_its_age() {
        let mut view = HolderView::new(&OwnerId::random(), Token::new(7).expect("legal"));
        view.remaining = Some(Duration::from_secs(30));
        view.info = HolderInfo::default().with_note(RECORD_TTL_KEY, "40000".to_owned());
        let seen = |view| record_age(&Contention::new(Some(view), None)).map(|(_, time)| time);
        assert_eq!(seen(view.clone()), Some(Duration::from_secs(10)));
        view.info = HolderInfo::default();
        assert_eq!(seen(view), None, "not a quarantine record");
        assert!(reserved("quarantine").is_ok_and(|name| name.as_str().starts_with(RESERVED)));
    }
}
