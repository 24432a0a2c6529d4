//! Gives one store of a migration [`Mode::Shared`], through the protocol that its own clients use for read locks.
//!
//! A store with a native shared mode gets the request as it is. On any other store, and where an earlier release has started a
//! group, each shared owner has a reader of its own in that group. So readers of the migration URL and of a plain URL share a name.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{join, join_all};

use super::backend::source_token;
use super::decide::Side;
use super::floor::acquire_above;
use super::group_store::GroupStore;
use super::group_waiter::GroupWaiter;
use super::groups::is_group;
use super::presence::Stores;
use super::store::SideStore;
use crate::contract::movable::READER_KEY;
use crate::kit::readers::{Founding, Group, has_groups, reader_of};
use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendContext, BackendError, BootTime, Claim, Contention, Declared, ErrorKind,
    Facets, Grant, HolderInfo, HolderView, Inspection, LeaseAdmin, LeaseBackend, LeaseName, Mode, OwnerId,
    Profile, ReleaseRequest, Released, RenewAnswer, Renewal, TokenSource, Waiter,
};

/// The holder metadata by which the coordinator tells a migrating reader in the source from an unmigrated one. Its
/// value is the reader's TTL in nanoseconds.
const MIGRATING_KEY: &str = "leasehold:migrating";
/// The bytes of holder metadata that a reader's notes can take: this key, its fingerprint and its token in the source.
const NOTES_BYTES: usize = 160;
/// The number of members below which expired ones are not swept.
const SWEEP_MIN: usize = 64;

/// Whether a holder in the source is a reader that follows the migration.
pub(super) fn is_migrating_reader(holder: &HolderView) -> bool {
    holder.info.meta().any(|(key, _)| key == MIGRATING_KEY)
}

/// Refuses a reader whose holder metadata has no room for the notes, on which tokens and the switch depend.
pub(super) fn refuse_full_info(request: &AcquireRequest) -> Result<(), BackendError> {
    let most = HolderInfo::BYTES_MAX - NOTES_BYTES;
    if request.mode != Mode::Shared || request.holder_info.to_json().len() <= most {
        return Ok(());
    }
    let message = format!(
        "on a migration URL, the label and metadata of a shared lock may have {most} bytes together (encoded); nothing was sent. Shorten them"
    );
    // why: refused before anything was sent.
    Err(BackendError::refusal(ErrorKind::ConfigInvalid, "migrate", "acquire", message)
        .with_name(&request.name))
}

/// The longest TTL that a migrating reader behind this holder of the source counts on.
fn longest_ttl(holder: &HolderView) -> Option<Duration> {
    let own = || holder.info.meta().find(|(key, _)| *key == MIGRATING_KEY)?.1.parse().ok();
    Group::of(Some(holder)).map(|group| group.ttl).or_else(|| own().map(Duration::from_nanos))
}

/// Whether a store has shared locks. Every store of a migration has the fenced values that a group needs.
pub(super) fn has_shared_locks(store: &Profile) -> bool {
    store.shared == Declared::Yes || store.joint_renewal == Declared::Yes
}

/// One store, as the migrating backend locks it.
#[derive(Debug)]
pub(super) struct Sharing {
    side: Side,
    store: SideStore,
    source: SideStore,
    context: BackendContext,
    members: Arc<Mutex<Members>>,
    /// No coordinator copies fenced values to the target any more.
    is_final: AtomicBool,
}

#[derive(Debug, Default)]
pub(super) struct Members {
    by_owner: HashMap<(LeaseName, OwnerId), Arc<Member>>,
    sweep_at: usize,
}

impl Members {
    pub(super) fn find(&self, claim: &Claim) -> Option<Arc<Member>> {
        self.by_owner.get(&key(claim)).cloned()
    }
}

/// One owner's reader in a group.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) reader: Arc<dyn LeaseBackend>,
    store: Arc<GroupStore>,
    /// Fixed, because a late request or a queue entry can still start a group in this way.
    founding: Founding,
    state: Mutex<State>,
}

#[derive(Clone, Debug)]
struct State {
    /// An attempt is under way, or has failed.
    is_unclear: bool,
    grant: Option<Grant>,
    /// Without a further call, the store has nothing of it after this time.
    until: BootTime,
}

impl Member {
    async fn renew(&self, renewal: &Renewal) -> Option<Result<RenewAnswer, BackendError>> {
        let claim = {
            let mut state = self.state.locked();
            state.until = renewal.sent_at + renewal.store_ttl * 2;
            state.grant.as_ref()?.claim()
        };
        self.reader.renew(&[Renewal { claim, ..renewal.clone() }]).await.pop()
    }
}

fn key(claim: &Claim) -> (LeaseName, OwnerId) {
    (claim.name.clone(), claim.owner)
}

impl Sharing {
    pub(super) fn new(side: Side, stores: &Stores) -> Self {
        let (store, context) = (stores.at(side).clone(), stores.context.clone());
        let (members, is_final) = Default::default();
        Sharing { side, store, source: stores.source.clone(), context, members, is_final }
    }

    pub(super) fn set_final(&self, is_final: bool) {
        self.is_final.store(is_final, Ordering::Relaxed);
    }

    /// A group in the target must be able to take the readers that are still to be carried there. And it keeps its
    /// records apart, because coordinators of earlier releases overwrite the usual ones with the source's.
    async fn founding(&self, request: &AcquireRequest) -> Result<Founding, BackendError> {
        let is_apart = self.side == Side::Target && !self.is_final.load(Ordering::Relaxed);
        let mut ttl_min = Duration::ZERO;
        if self.side == Side::Target && source_token(&request.holder_info).is_some() {
            let here = self.source.inspect(&request.name).await?;
            ttl_min = here.holders.iter().filter_map(longest_ttl).max().unwrap_or_default();
        }
        Ok(Founding { ttl_min: ttl_min.min(self.store.profile().ttl_max), is_apart })
    }

    fn find(&self, claim: &Claim) -> Option<Arc<Member>> {
        self.members.locked().find(claim)
    }

    /// The member of a request's owner, which is created if there is none, or an idle one with another `founding`.
    fn member(&self, request: &AcquireRequest, founding: Founding) -> Result<Arc<Member>, BackendError> {
        let (now, mut members) = (self.context.now(), self.members.locked());
        let is_kept = |member: &Arc<Member>| {
            let state = member.state.locked();
            member.founding == founding || state.is_unclear || state.grant.is_some()
        };
        if let Some(member) = members.find(&request.claim()).filter(is_kept) {
            return Ok(member);
        }
        let store = Arc::new(GroupStore::new(self.store.clone()));
        let reader = reader_of(Arc::clone(&store) as _, self.context.clone(), &request.name, founding)?;
        let state = Mutex::new(State { is_unclear: false, grant: None, until: BootTime::ZERO });
        if members.by_owner.len() > members.sweep_at {
            // A waiter, or a call in flight, has another reference.
            members.by_owner.retain(|_, one| Arc::strong_count(one) > 1 || one.state.locked().until > now);
            members.sweep_at = (members.by_owner.len() * 2).max(SWEEP_MIN);
        }
        let member = Arc::new(Member { reader, store, founding, state });
        members.by_owner.insert(key(&request.claim()), Arc::clone(&member));
        Ok(member)
    }

    /// A shared request as this store gets it: natively, or for a group.
    fn noted(&self, request: &AcquireRequest, is_for_group: bool) -> AcquireRequest {
        let mut request = request.clone();
        if self.side == Side::Source {
            request.holder_info =
                request.holder_info.with_note(MIGRATING_KEY, request.store_ttl.as_nanos().to_string());
        }
        if is_for_group || self.side == Side::Source {
            request.holder_info = request.holder_info.with_note(READER_KEY, request.owner.fingerprint());
        }
        if is_for_group {
            request.mode = Mode::Exclusive;
        }
        request
    }

    async fn is_native(&self) -> Result<bool, BackendError> {
        Ok(self.store.connect().await?.profile().shared == Declared::Yes)
    }

    /// Overlapping readers share the first one's token. In the target, that has to exceed the token in the source: clients of
    /// the plain target URL may join them after the switch, and must get a token above those of earlier writers.
    async fn read_lock(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let source = source_token(&request.holder_info);
        let request = &AcquireRequest { token_floor: request.token_floor.max(source), ..request.clone() };
        let attempt = match self.repeated(request).await? {
            Some(grant) => Attempt::Granted(grant),
            None if self.is_native().await? => self.beside_released_clients(request).await?,
            None => self.join_group(request).await?,
        };
        match attempt {
            // It has joined what is left of readers that have lost the source. A writer may have been there since.
            Attempt::Granted(grant) if Some(grant.token) <= source => {
                let release = ReleaseRequest::new(request.claim(), self.context.now());
                self.release(&release).await.map_err(BackendError::with_unknown_effect)?;
                Ok(Attempt::Held(Contention { is_transient: true, ..Contention::default() }))
            }
            attempt => Ok(attempt),
        }
    }

    /// A native read lock, or a place in the group of an earlier release. It never starts a group.
    async fn beside_released_clients(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        // As in `GroupStore`, a reader that holds the source yields to no waiter.
        let has_source = source_token(&request.holder_info).is_some();
        let is_joinable = |seen: &Contention| {
            (has_source || !seen.is_behind_writer)
                && seen.holder.as_ref().is_some_and(is_group)
                && has_groups(&self.store)
        };
        let seen = match self.natively(self.noted(request, false)).await? {
            Attempt::Held(seen) if is_joinable(&seen) => seen,
            attempt => return Ok(attempt),
        };
        Ok(match self.join_group(request).await? {
            Attempt::Held(since) => {
                let has_ended = !since.holder.as_ref().is_some_and(is_group);
                Attempt::Held(Contention { is_transient: since.is_transient || has_ended, ..seen })
            }
            granted => granted,
        })
    }

    /// In the target, the floor must not keep this reader from joining those that were there before the switch.
    async fn natively(&self, mut request: AcquireRequest) -> Result<Attempt, BackendError> {
        let floor = request.token_floor.take_if(|floor| self.side == Side::Target && !floor.is_seal());
        match floor {
            // Such a store meets a request's floor by giving up the reader's place.
            Some(floor) if self.store.profile().token == TokenSource::Native => {
                self.store.raise_floor(Some(&request.name), floor).await?;
                self.store.acquire(&request).await
            }
            _ => {
                request.token_floor = request.token_floor.max(source_token(&request.holder_info));
                acquire_above(&self.store, &request, floor).await
            }
        }
    }

    /// The grant of an owner that asks again. A reader that is lost, or whose state is unknown, is released instead.
    async fn repeated(&self, request: &AcquireRequest) -> Result<Option<Grant>, BackendError> {
        let Some(member) = self.find(&request.claim()) else { return Ok(None) };
        let State { is_unclear, grant, .. } = member.state.locked().clone();
        let renewal = Renewal::new(request.claim(), request.store_ttl, request.sent_at);
        match (member.renew(&renewal).await.transpose()?, grant) {
            (Some(RenewAnswer::Renewed { anchor, ttl, .. }), Some(grant)) => {
                Ok(Some(Grant { anchor, ttl, ..Grant::of(request, grant.token) }))
            }
            (_, None) if !is_unclear => Ok(None),
            _ => self.release(&ReleaseRequest::new(request.claim(), self.context.now())).await.map(|_| None),
        }
    }

    async fn join_group(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let mut request = self.noted(request, true);
        let member = self.member(&request, self.founding(&request).await?)?;
        member.store.prepare(&mut request);
        let until = request.sent_at + request.store_ttl * 2;
        *member.state.locked() = State { is_unclear: true, grant: None, until };
        match member.reader.acquire(&request).await {
            Ok(Attempt::Granted(grant)) => {
                *member.state.locked() = State { is_unclear: false, grant: Some(grant.clone()), until };
                Ok(Attempt::Granted(Grant { owner: request.owner, ..grant }))
            }
            Ok(refused) => {
                *member.state.locked() = State { is_unclear: false, grant: None, until: BootTime::ZERO };
                Ok(refused)
            }
            // The caller takes a seal for a refusal, and does not release. The reader may have got its slot before it.
            Err(e) if e.kind() == ErrorKind::TokenRegression => {
                self.release(&ReleaseRequest::new(request.claim(), self.context.now())).await?;
                Err(e)
            }
            Err(e) => Err(e),
        }
    }
}

#[async_trait]
impl LeaseBackend for Sharing {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        if request.mode != Mode::Shared {
            return self.store.acquire(request).await;
        }
        Box::pin(self.read_lock(request)).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let holding = |r: &Renewal| self.find(&r.claim).filter(|one| one.state.locked().grant.is_some());
        let members: Vec<_> = renewals.iter().map(holding).collect();
        if members.iter().all(Option::is_none) {
            return self.store.renew(renewals).await;
        }
        let (mut plain, mut joint) = (Vec::new(), Vec::new());
        for (renewal, member) in renewals.iter().zip(&members) {
            match member {
                Some(member) => joint.push(member.renew(renewal)),
                None => plain.push(renewal.clone()),
            }
        }
        let (plain, joint) = join(self.store.renew(&plain), join_all(joint)).await;
        let (mut plain, mut joint) = (plain.into_iter(), joint.into_iter());
        let answer = |member: &Option<_>| if member.is_some() { joint.next()? } else { plain.next() };
        // Cut short at a missing answer, so that none is taken for another lease's.
        members.iter().map_while(answer).collect()
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let Some(member) = self.find(&request.claim) else { return self.store.release(request).await };
        let State { is_unclear, grant, .. } = member.state.locked().clone();
        if grant.is_none() && !is_unclear {
            return self.store.release(request).await;
        }
        let claim = grant.map_or_else(|| request.claim.clone(), |grant| grant.claim());
        let released = member.reader.release(&ReleaseRequest { claim, ..request.clone() }).await?;
        self.members.locked().by_owner.remove(&key(&request.claim));
        Ok(released)
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.store.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        if request.mode != Mode::Shared {
            return self.store.waiter(request).await;
        }
        if self.is_native().await? {
            return self.store.waiter(&self.noted(request, false)).await;
        }
        let (members, store) = (Arc::clone(&self.members), self.store.clone());
        Ok(Box::new(GroupWaiter::new(members, store, self.noted(request, true), self.context.clone())))
    }

    fn facets(&self) -> Facets<'_> {
        self.store.facets()
    }

    async fn close(&self) {
        self.store.close().await;
    }
}
