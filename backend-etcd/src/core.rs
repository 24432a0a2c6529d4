//! What all clones of a backend share, and the reads that several calls make.
//!
//! An attempt that was given up may still be on its way to the servers, and a release must not overtake it (I7). So
//! attempts of unknown outcome are remembered by their owner, whatever later attempts were told; the release of such an
//! owner writes a tombstone (`PREFIX/gone/…`), which every attempt's transaction compares: whatever arrives later is
//! refused.
//!
//! Revisions begin again when data are lost or restored from a copy. So no write compares a revision alone: the record
//! itself is compared, with the owner in it ([`Found::is_same`]).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, KeyValue, PutOptions, Txn, TxnOp};
use leasehold_backend_common::Contended;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::task::AbortOnDrop;
use leasehold_core::{BackendError, BootTime, HolderView, LeaseName, LostCause, OwnerId, Token};
use parking_lot::Mutex;

use crate::SCHEME;
use crate::conn::link::Link;
use crate::error::{Does, ERRORS, OrError};
use crate::keys::Keys;
use crate::lease::pool::Pool;
use crate::lease::recent::RecentLeases;
use crate::lease::record::{KeyRecord, Note, corrupt, is_same};
use crate::lease::shared_lease::grant;
use crate::lease::table::{ASIDE_TTL_S, Table};
use crate::lease::tokens::Tokens;
use crate::wait::brief::BriefHolds;
use crate::wait::places::Places;

/// Attempts of unknown outcome that are remembered; above it the oldest are forgotten.
const UNCLEAR_MAX: usize = 4096;
/// How long they are.
const UNCLEAR_FOR: Duration = Duration::from_secs(ASIDE_TTL_S);
/// How often a call looks and writes while others change the same key in between.
pub(crate) const TRIES_MAX: usize = 5;

/// What all clones of a backend share.
pub(crate) struct Store {
    pub(crate) link: Arc<Link>,
    pub(crate) keys: Keys,
    pub(crate) tokens: Tokens,
    pub(crate) pool: Pool,
    pub(crate) recent: RecentLeases,
    pub(crate) table: Arc<Table>,
    pub(crate) places: Places,
    pub(crate) brief: BriefHolds,
    /// Names that others had lately.
    pub(crate) contended: Contended,
    /// By prefix.
    pub(crate) grant_watches: Mutex<HashMap<String, GrantWatch>>,
    /// Owners with attempts under way, or of unknown outcome.
    unclear: Mutex<HashMap<OwnerId, Unclear>>,
    /// Keep-alives that were answered by somebody who was not the leader any more.
    pub(crate) stale: std::sync::atomic::AtomicU64,
    /// For tests: ends are not carried out, as if their answers were lost.
    pub(crate) keeps_ends: std::sync::atomic::AtomicBool,
    /// Tells background tasks that the backend is closed.
    pub(crate) closing: tokio::sync::watch::Sender<bool>,
}

/// The latest token of each lease key that was created since the previous read.
pub(crate) type Created = Arc<Mutex<HashMap<Vec<u8>, Token>>>;

/// A watch that collects grants.
pub(crate) struct GrantWatch {
    pub(crate) created: Created,
    pub(crate) reader: AbortOnDrop,
}

/// What may still arrive for an owner.
#[derive(Clone, Copy, Debug, Default)]
struct Unclear {
    under_way: usize,
    /// Since when the last attempt of unknown outcome is given up.
    since: Option<BootTime>,
}

/// A key and what stands in it.
#[derive(Clone)]
pub(crate) struct Found {
    pub(crate) record: KeyRecord,
    pub(crate) token: Token,
    /// The very bytes.
    pub(crate) value: Vec<u8>,
    pub(crate) created: i64,
    pub(crate) modified: i64,
    pub(crate) lease: i64,
}

impl Store {
    pub(crate) fn new(link: Arc<Link>) -> Arc<Self> {
        let keys = Keys::new(&link.config.prefix);
        Arc::new(Store {
            tokens: Tokens::new(keys.meta()),
            keys,
            pool: Pool::default(),
            recent: RecentLeases::default(),
            table: Arc::default(),
            places: Places::default(),
            brief: BriefHolds::default(),
            contended: Contended::default(),
            grant_watches: Mutex::default(),
            unclear: Mutex::default(),
            stale: std::sync::atomic::AtomicU64::new(0),
            keeps_ends: std::sync::atomic::AtomicBool::new(false),
            closing: tokio::sync::watch::Sender::new(false),
            link,
        })
    }

    /// An attempt of this owner begins.
    pub(crate) fn asking(&self, owner: OwnerId) -> Asking<'_> {
        let now = self.link.now();
        let mut unclear = self.unclear.lock();
        if unclear.len() >= UNCLEAR_MAX {
            unclear
                .retain(|_, it| it.under_way > 0 || it.since.is_some_and(|since| now < since + UNCLEAR_FOR));
        }
        if unclear.len() >= UNCLEAR_MAX
            && let Some(oldest) = unclear
                .iter()
                .filter(|(_, it)| it.under_way == 0)
                .filter_map(|(owner, it)| Some((it.since?, *owner)))
                .min()
        {
            unclear.remove(&oldest.1);
        }
        unclear.entry(owner).or_default().under_way += 1;
        Asking { store: self, owner, is_settled: false }
    }

    /// Whether an attempt of this owner may still arrive.
    pub(crate) fn is_unclear(&self, owner: &OwnerId) -> bool {
        self.unclear.lock().contains_key(owner)
    }

    /// Whether somebody waits for the answer to an attempt of this owner.
    pub(crate) fn is_under_way(&self, owner: &OwnerId) -> bool {
        self.unclear.lock().get(owner).is_some_and(|it| it.under_way > 0)
    }

    /// Nothing of this owner can arrive any more.
    pub(crate) fn settled(&self, owner: &OwnerId) {
        let mut unclear = self.unclear.lock();
        if let Some(it) = unclear.get_mut(owner) {
            it.since = None;
            if it.under_way == 0 {
                unclear.remove(owner);
            }
        }
    }

    /// Writes the tombstone of an owner: from here on its attempts are refused.
    pub(crate) async fn bury(&self, owner: &OwnerId, call: Call<'_>) -> Result<(), BackendError> {
        if leasehold_core::mutant!(EtcdNoTombstone) {
            return Ok(());
        }
        let link = &self.link;
        let (lease, _) = grant(link, ASIDE_TTL_S, call).await?;
        let options = PutOptions::new().with_lease(lease);
        let put = Txn::new().and_then([TxnOp::put(self.keys.gone(owner), "", Some(options))]);
        // A tombstone ends nothing, and a second copy of it is the same.
        link.txn(Does::Guarded, call, put).await.map(drop).or_error(call.op())
    }

    /// The record of a name, read from a majority.
    pub(crate) async fn read(&self, name: &LeaseName, call: Call<'_>) -> Result<Option<Found>, BackendError> {
        let read = self.link.get(call, &self.keys.lease(name), None).await?;
        read.kvs().first().map(|kv| found(call.op(), kv)).transpose()
    }

    /// Why a grant is gone that was not found. That it is gone is known: a look that fails changes the words alone.
    pub(crate) async fn cause(
        &self,
        name: &LeaseName,
        token: Option<Token>,
        other: Option<HolderView>,
        call: Call<'_>,
    ) -> LostCause {
        match self.note_for(name, token, call).await {
            Ok(Some(note)) => note.cause(),
            _ => other.as_ref().map_or(LostCause::ExpiredInStore, LostCause::taken),
        }
    }

    /// The note of a forced release of the grant with this token.
    pub(crate) async fn note_for(
        &self,
        name: &LeaseName,
        token: Option<Token>,
        call: Call<'_>,
    ) -> Result<Option<Note>, BackendError> {
        let read = self.link.get(call, &self.keys.note(name), None).await?;
        let note = read.kvs().first().and_then(|kv| Note::from_text(SCHEME, kv.value()));
        Ok(note.filter(|note| token.is_none_or(|token| token == note.token)))
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // The sweeper sleeps without a hold on the store.
        self.table.ring();
    }
}

impl Found {
    /// What a write compares to replace this very record.
    pub(crate) fn is_same(&self, key: &str) -> Vec<Compare> {
        is_same(key, self.modified, &self.value)
    }

    /// What a write compares to find this grant, on whichever etcd lease.
    pub(crate) fn is_same_grant(&self, key: &str) -> [Compare; 2] {
        [
            Compare::create_revision(key, CompareOp::Equal, self.created),
            Compare::value(key, CompareOp::Equal, &*self.value),
        ]
    }

    /// The holder as others may see it.
    pub(crate) fn view(&self) -> Option<HolderView> {
        let mut view = self.record.view(self.token)?;
        view.remaining = Some(self.ttl());
        Some(view)
    }

    /// How long the name stays taken at most unless somebody renews.
    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_secs(self.record.ttl_s)
    }
}

/// Reads a key.
pub(crate) fn found(op: &'static str, kv: &KeyValue) -> Result<Found, BackendError> {
    let record = KeyRecord::from_text(kv.value())
        .ok_or_else(|| corrupt(op, "key of the lease (PREFIX/lease/NAME)"))?;
    let token = record.token(kv.create_revision()).map_err(|_| ERRORS.exhausted(op))?;
    let (created, modified, lease) = (kv.create_revision(), kv.mod_revision(), kv.lease());
    Ok(Found { record, token, value: kv.value().to_vec(), created, modified, lease })
}

/// An attempt under way. Unless it is settled when it is dropped, its outcome is unknown.
pub(crate) struct Asking<'a> {
    store: &'a Store,
    owner: OwnerId,
    is_settled: bool,
}

impl Asking<'_> {
    pub(crate) fn settled(mut self) {
        self.is_settled = true;
    }
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let mut unclear = self.store.unclear.lock();
        let Some(it) = unclear.get_mut(&self.owner) else { return };
        it.under_way -= 1;
        if !self.is_settled {
            it.since = Some(self.store.link.now());
        }
        // An earlier attempt without an answer may arrive whatever this one was told.
        if it.under_way == 0 && it.since.is_none() {
            unclear.remove(&self.owner);
        }
    }
}

leasehold_backend_common::debug_one_field!(Store, link = link);
