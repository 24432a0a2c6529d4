//! Renewals: one keep-alive for all names on a lease, and one look at their keys.
//!
//! 1. The renewals of a batch are sorted by the etcd lease that their names are on. Each lease goes its own way: a slow
//!    one delays nobody.
//! 2. The lease is kept alive. Its answer proves the lease, not the keys: somebody may have deleted one, or moved it.
//! 3. So the keys are read, from a majority and after the keep-alive was answered: a renewal is answered only for a key
//!    that holds what its own grant wrote and that is still on this lease (I3). The same read confirms that whoever
//!    answered the keep-alive was the leader then ([`SharedLease::confirm`]).
//! 4. A lease that is retired, as every lease is by a change of the leader, renews nothing. Its keys move to a new one:
//!    [`Store::move_together`].
//! 5. Whatever else is different (another ttl, another process's grant) is read and written anew by itself:
//!    [`Store::adopt`].
//!
//! What can go wrong, and where it is handled:
//! * No answer to the keep-alive, or to the read: unknown for all names on that lease, and for no others.
//! * The keep-alive was answered by a leader that had been replaced: it moves no deadline, and the keys move.
//! * The lease is gone, or a key is: a look tells why.
//! * The grant ran out by its own time while others kept the lease alive: lost, whatever the key says.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_client::{TxnOp, TxnOpResponse};
use futures_util::future::{join_all, join3};
use leasehold_backend_common::call::Call;
use leasehold_backend_common::renewals::{Answer, in_order};
use leasehold_core::{BackendError, BootTime, ErrorKind, LeaseName, LostCause, Mode, RenewAnswer, Renewal};

use crate::SCHEME;
use crate::conn::link::RENEW;
use crate::core::Store;
use crate::error::Failure;
use crate::lease::adopt::Adopted;
use crate::lease::readers::renew::BatchLease;
use crate::lease::shared_lease::{SharedLease, seconds};
use crate::lease::table::Held;

pub(crate) const OP: &str = RENEW;

impl Store {
    /// Renews a batch.
    pub(crate) async fn renew_all(self: &Arc<Self>, renewals: &[Renewal]) -> Vec<Answer> {
        if let Err(error) = self.link.refuse_closed(OP) {
            return renewals.iter().map(|r| Err(error.clone().with_name(&r.claim.name))).collect();
        }
        let shortest = renewals.iter().map(|renewal| renewal.store_ttl).min().unwrap_or_default();
        let call = self.link.begin_within(OP, shortest);
        let mut shared: BTreeMap<i64, Vec<(usize, Held)>> = BTreeMap::new();
        let mut readers: BTreeMap<(&LeaseName, u64), Vec<usize>> = BTreeMap::new();
        let mut single = Vec::new();
        for (at, renewal) in renewals.iter().enumerate() {
            match self.table.held(&renewal.claim.owner, &renewal.claim.name) {
                Some(held) if held.lease.ttl_s == seconds(renewal.store_ttl) => {
                    shared.entry(held.lease.id).or_default().push((at, held));
                }
                None if renewal.claim.mode == Mode::Shared => {
                    readers.entry((&renewal.claim.name, seconds(renewal.store_ttl))).or_default().push(at);
                }
                _ => single.push(at),
            }
        }
        let shared = shared.into_values().map(|held| self.renew_shared(renewals, held, call));
        let singles =
            single.into_iter().map(|at| async move { (at, self.renew_one(&renewals[at], call).await) });
        let leases: BTreeMap<u64, BatchLease> =
            readers.keys().map(|key| (key.1, BatchLease::new())).collect();
        let (anchor, mut groups) = (self.link.now(), Vec::new());
        for ((_, ttl_s), same) in readers {
            groups.push(self.renew_readers(renewals, same, &leases[&ttl_s], anchor, call));
        }
        let (shared, groups, singles) = join3(join_all(shared), join_all(groups), join_all(singles)).await;
        in_order(SCHEME, renewals, shared.into_iter().chain(groups).flatten().chain(singles).collect())
    }

    /// The renewals of readers with the `same` name and TTL. The batch's `lease` is created after `anchor`.
    async fn renew_readers(
        self: &Arc<Self>,
        renewals: &[Renewal],
        same: Vec<usize>,
        lease: &BatchLease,
        anchor: BootTime,
        call: Call<'_>,
    ) -> Vec<(usize, Answer)> {
        let Some(first) = same.first().map(|at| &renewals[*at]) else { return Vec::new() };
        let ttl_s = seconds(first.store_ttl);
        let owners: Vec<_> = same.iter().map(|at| renewals[*at].claim.owner).collect();
        let kept = &self.readers(&first.claim.name, call).prolong_with(&owners, ttl_s, lease).await;
        let answers = same.into_iter().map(|at| async move {
            let answer = match kept {
                Ok(kept) if kept.contains_key(&renewals[at].claim.owner) => {
                    Ok(RenewAnswer::Renewed { anchor, ttl: Duration::from_secs(ttl_s), revoke: None })
                }
                Ok(_) => self.renew_one(&renewals[at], call).await,
                Err(error) => Err(unsettled(error.clone())),
            };
            (at, answer)
        });
        join_all(answers).await
    }

    /// All renewals whose names are on one lease.
    async fn renew_shared(
        self: &Arc<Self>,
        renewals: &[Renewal],
        held: Vec<(usize, Held)>,
        call: Call<'_>,
    ) -> Vec<(usize, Answer)> {
        let Some((_, first)) = held.first() else { return Vec::new() };
        let (lease, asked) = (Arc::clone(&first.lease), self.link.now());
        let (anchor, seen) = match self.keep_and_look(&lease, &held, call).await {
            Ok(Some(kept)) => kept,
            Err(Failure::LeaseGone) => {
                let ones = held
                    .into_iter()
                    .map(|(at, _)| async move { (at, self.renew_one(&renewals[at], call).await) });
                return join_all(ones).await;
            }
            Ok(None) => {
                // Each key takes two compares.
                let at_once = (self.link.txn_ops.load(Ordering::Relaxed) / 2).max(1);
                let moves =
                    held.chunks(at_once).map(|some| self.renew_elsewhere(renewals, some, asked, call));
                return join_all(moves).await.into_iter().flatten().collect();
            }
            Err(Failure::Error(error)) => {
                // A keep-alive without an answer may have moved the end all the same.
                let error = error.with_unknown_effect();
                return held.into_iter().map(|(at, _)| (at, Err(error.clone()))).collect();
            }
        };
        self.look_after(&lease);
        let mut answers = Vec::with_capacity(held.len());
        for ((at, held), is_there) in held.iter().zip(seen) {
            let renewal = &renewals[*at];
            let expires = anchor + lease.granted;
            let is_renewed = is_there && self.table.renewed(&renewal.claim.owner, held.modified, expires);
            let answer = if is_renewed {
                Ok(RenewAnswer::Renewed { anchor, ttl: lease.granted, revoke: None })
            } else {
                self.renew_one(renewal, call).await
            };
            answers.push((*at, answer));
        }
        answers
    }

    /// Keeps a lease alive, and looks for its keys; returns when the keep-alive was sent, and which keys are there. None when
    /// the keys have to move.
    async fn keep_and_look(
        self: &Arc<Self>,
        lease: &Arc<SharedLease>,
        held: &[(usize, Held)],
        call: Call<'_>,
    ) -> Result<Option<(BootTime, Vec<bool>)>, Failure> {
        if lease.must_be_left(&self.link) {
            return Ok(None);
        }
        let before = self.tokens.seen();
        let kept = lease.keep_alive(&self.link, call).await?;
        let gets: Vec<TxnOp> = held.iter().map(|(_, held)| TxnOp::get(held.key.as_str(), None)).collect();
        let mut responses = Vec::with_capacity(held.len());
        for read in self.link.read_all(call, &gets).await? {
            self.stale.fetch_add(u64::from(!kept.is_of(read.header())), Ordering::Relaxed);
            let revision = read.header().map_or(0, |header| header.revision());
            // A restored copy is doubted, and the keys tell the rest.
            let _ = self.tokens.saw(revision, before);
            if !lease.confirm(kept, read.header()) {
                return Ok(None);
            }
            responses.extend(read.op_responses());
        }
        Ok(Some((kept.sent, there(held, &responses))))
    }

    /// Renews by moving the keys to a lease that was kept alive after they were `asked` for.
    async fn renew_elsewhere(
        self: &Arc<Self>,
        renewals: &[Renewal],
        held: &[(usize, Held)],
        asked: BootTime,
        call: Call<'_>,
    ) -> Vec<(usize, Answer)> {
        // A key that is being deleted is not written again.
        let moved = if held.iter().any(|(_, held)| held.is_ending) {
            Ok(vec![None; held.len()])
        } else {
            let grants: Vec<_> = held.iter().map(|(at, held)| (&renewals[*at].claim, held)).collect();
            self.move_together(&grants, asked, call).await
        };
        let moved = match moved {
            Ok(moved) => moved,
            Err(error) => return held.iter().map(|(at, _)| (*at, Err(unsettled(error.clone())))).collect(),
        };
        let answers = held.iter().zip(moved).map(|((at, _), moved)| async move {
            match moved {
                Some((anchor, ttl)) => (*at, Ok(RenewAnswer::Renewed { anchor, ttl, revoke: None })),
                None => (*at, self.renew_one(&renewals[*at], call).await),
            }
        });
        join_all(answers).await
    }

    /// One renewal by itself.
    async fn renew_one(self: &Arc<Self>, renewal: &Renewal, call: Call<'_>) -> Answer {
        let (claim, ttl_s) = (&renewal.claim, seconds(renewal.store_ttl));
        let is_ending = self.table.held(&claim.owner, &claim.name).map(|held| held.is_ending);
        if is_ending == Some(true) {
            return Ok(RenewAnswer::Lost(LostCause::ExpiredInStore));
        }
        let adopted = match self.adopt(claim, ttl_s, call).await {
            // No exclusive grant of this process, so perhaps a reader, whatever the claim's mode says.
            Ok(Adopted::Lost(cause)) if is_ending.is_none() => {
                Box::pin(self.readers(&claim.name, call).renew(claim, ttl_s, cause)).await
            }
            adopted => adopted,
        };
        match adopted {
            Ok(Adopted::Kept { anchor, ttl, .. }) => Ok(RenewAnswer::Renewed { anchor, ttl, revoke: None }),
            Ok(Adopted::Lost(cause)) => Ok(RenewAnswer::Lost(cause)),
            Err(error) => Err(unsettled(error)),
        }
    }
}

/// A keep-alive may have moved the end all the same, also when the backend was closed after it.
fn unsettled(error: BackendError) -> BackendError {
    if error.is_retryable() || error.kind() == ErrorKind::Closed {
        error.with_unknown_effect()
    } else {
        error
    }
}

/// Whether each key still holds what its grant wrote, on its lease.
fn there(held: &[(usize, Held)], responses: &[TxnOpResponse]) -> Vec<bool> {
    let is_there = |(at, (_, held)): (usize, &(usize, Held))| match responses.get(at) {
        // Defects for the tests.
        _ if leasehold_core::mutant!(EtcdKeepAliveProvesTheKey) => true,
        Some(TxnOpResponse::Get(get)) => get.kvs().first().is_some_and(|kv| {
            kv.create_revision() == held.created
                && kv.lease() == held.lease.id
                && (*kv.value() == *held.value || leasehold_core::mutant!(EtcdRenewIgnoresOwner))
        }),
        _ => false,
    };
    held.iter().enumerate().map(is_there).collect()
}
