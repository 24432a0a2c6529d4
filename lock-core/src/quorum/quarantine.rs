//! A node that has lost its data: kept out until all is over that it has forgotten, then brought up to the others.
//!
//! 1. It gives itself away by a token of the epoch in which every store begins, and is not counted.
//! 2. Whoever meets it takes a name at that node alone, for much longer than the quarantine lasts. This record shows, by the
//!    node's own clock, for how long it has remembered everything.
//! 3. When that is longer than the longest ttl, nobody relies any more on anything that the node has forgotten. Only now
//!    its fenced values are restored, and the largest tokens of a majority of others are read ([`seed`]).
//! 4. The node's floor is raised above them in the step in which it finds the record still there. So its tokens are of the
//!    quorum's epoch again, and it votes.
//!
//! # What can go wrong, and where it is handled
//! * It forgets again: the record is gone with everything else, and all of this begins anew.
//! * Whoever began goes away: anybody may go on, since the record is the node's.
//! * Two do the same at once, or one is held up for hours: the raise compares the token of the record.
//! * Nobody asks this quorum for anything: nobody needs the node, and the record runs out.

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::select;
use tokio::sync::watch;

use super::decide::seed;
use super::nodes::{NAME, Nodes, Said};
use super::view::reserved;
use crate::{
    AcquireRequest, Attempt, BackendError, BootTime, Contention, Effect, ErrorKind, HolderInfo, LeaseBackend,
    OwnerId, ReleaseRequest, Token, deadline, events,
};

/// The record lasts at least so many quarantines: that long others have to end the first one.
const RECORD_LASTS: u32 = 4;
/// And so long where the node allows it: the only client may be a monthly job.
const RECORD_WANTED: Duration = Duration::from_secs(100 * 24 * 3600);
/// A client that closes gives a readmission so long to make progress: all clients may be short-lived.
const CLOSE_AWAITS: Duration = Duration::from_millis(300);
/// Under this key the record tells how long it lasts, in milliseconds.
const LASTS_KEY: &str = "leasehold:lasts-ms";
/// A node is looked at again after this, if there is nothing to wait for: its record could not be read, or too few others
/// answer.
const AGAIN: Duration = Duration::from_secs(1);
/// Those who are late are awaited for so many times as long as a majority took.
pub(super) const PATIENCE: u32 = 100;

/// When each node that does not count is looked at again.
#[derive(Debug)]
pub(super) struct Quarantine {
    /// The longest time for which somebody may rely on what a node has forgotten.
    pub(super) lasts: Duration,
    /// The longest ttl that clients may ask for.
    pub(super) max_ttl: Duration,
    next: Mutex<Vec<BootTime>>,
    /// Each readmission under way has a receiver.
    running: watch::Sender<()>,
}

impl Quarantine {
    pub(super) fn new(nodes: usize, max_ttl: Duration, margin: Duration) -> Self {
        let lasts = max_ttl + deadline::drift(max_ttl) + margin;
        Quarantine {
            lasts,
            max_ttl,
            next: Mutex::new(vec![BootTime::ZERO; nodes]),
            running: watch::Sender::new(()),
        }
    }

    /// The longest ttl that nodes must be able to keep a name for.
    pub(super) fn record_lasts(max_ttl: Duration, margin: Duration) -> Duration {
        Quarantine::new(0, max_ttl, margin).lasts * RECORD_LASTS
    }

    /// Whether it is time to look at a node. One at a time does so.
    fn is_due(&self, node: usize, now: BootTime) -> bool {
        let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = next[node] <= now;
        if is_due {
            next[node] = BootTime::MAX;
        }
        is_due
    }

    fn look_at(&self, node: usize, at: BootTime) {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)[node] = at;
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
    pub(super) fn look_after(self: &Arc<Self>, node: usize) {
        if !self.quarantine.is_due(node, self.context.now()) {
            return;
        }
        let (nodes, running) = (Arc::clone(self), self.quarantine.running.subscribe());
        self.context.io().spawn(async move {
            let again = nodes.readmit(node).await.unwrap_or(AGAIN);
            nodes.quarantine.look_at(node, nodes.context.now() + again);
            drop(running);
        });
    }

    /// Waits a moment for readmissions that are under way. The next client continues what is left of them.
    pub(super) async fn finish_readmissions(&self) {
        let finished = pin!(self.quarantine.running.closed());
        select(finished, self.context.sleep_until(self.context.now() + CLOSE_AWAITS)).await;
    }

    /// One look at a node that has lost its data. How long until the next one makes sense.
    async fn readmit(self: &Arc<Self>, node: usize) -> Result<Duration, BackendError> {
        let (store, lasts) = (&self.stores[node], self.quarantine.lasts);
        // An operator will raise its epoch.
        let Some(member) = store.facets().member else { return Ok(lasts) };
        let name = reserved("quarantine")?;
        let record_lasts = (lasts * RECORD_LASTS).max(RECORD_WANTED.min(store.profile().ttl_max));
        let mut record =
            AcquireRequest::new(name.clone(), OwnerId::random(), record_lasts, self.context.now());
        record.unaided = true;
        record.holder_info = HolderInfo::default().with_note(LASTS_KEY, record_lasts.as_millis().to_string());
        let seen = match store.acquire(&record).await? {
            Attempt::Granted(_) => {
                events::forgot(store.profile().name, node + 1, lasts);
                return Ok(lasts);
            }
            Attempt::Held(seen) => seen,
        };
        let Some((token, remembered)) = remembered(&seen) else { return Ok(AGAIN) };
        if remembered < lasts {
            return Ok(lasts - remembered);
        }
        self.restore(node, token).await?;
        let mut highest: Vec<Option<Token>> =
            self.highest().await.into_iter().map(|said| said?.ok()?).collect();
        highest.remove(node);
        if let Some(floor) = seed(&highest, self.epoch)
            && member.raise_floor_while(&name, token, floor).await?
        {
            events::votes_again(store.profile().name, node + 1);
        }
        Ok(AGAIN)
    }

    /// The largest token of each node.
    pub(super) async fn highest(&self) -> Said<Option<Token>> {
        self.ask_all(PATIENCE, |store| async move {
            match store.facets().member {
                Some(member) => member.highest_token().await,
                None => Err(no_member(&*store)),
            }
        })
        .await
    }

    /// Raises the floor of all names at one node, unless it has lost its data: that would make it vote too early. A grant
    /// shows that it has not, and the raise compares that grant.
    pub(super) async fn raise_at(&self, node: usize, floor: Token) -> Result<(), BackendError> {
        let store = &self.stores[node];
        let member = store.facets().member.ok_or_else(|| no_member(&**store))?;
        let owner = OwnerId::random();
        let name = reserved(&format!("floor/{}", owner.fingerprint()))?;
        let ttl = store.profile().ttl_min.max(AGAIN);
        let mut proof = AcquireRequest::new(name.clone(), owner, ttl, self.context.now());
        proof.unaided = true;
        let raised = match store.acquire(&proof).await? {
            Attempt::Granted(grant) => match self.refuse_forgetful(grant.token) {
                Ok(()) => member.raise_floor_while(&name, grant.token, floor).await,
                Err(forgot) => Err(forgot),
            },
            Attempt::Held(_) => Ok(false),
        };
        // What is not released ends by itself.
        drop(store.release(&ReleaseRequest::new(proof.claim(), self.context.now())).await);
        if raised? {
            return Ok(());
        }
        let message = "this node lost its data just now, or was too slow: its floor stays as it is";
        // why: the raise found no grant to compare.
        Err(BackendError::new(ErrorKind::Unavailable, Effect::None, NAME, "raise_floor", message))
    }
}

fn no_member(store: &dyn LeaseBackend) -> BackendError {
    let message = format!(
        "nodes on {} have no floor that can be raised from here: do it at each of them, by its own URL",
        store.profile().name
    );
    // why: nobody has been asked.
    BackendError::new(ErrorKind::Unsupported, Effect::None, NAME, "raise_floor", message)
}

#[cfg(test)]
mod tests {
    use super::super::view::RESERVED;
    use super::*;
    use crate::HolderView;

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
