//! Operations for people. They never touch a grant without comparing it.

use std::collections::HashMap;
use std::time::Duration;

use etcd_client::{
    Compare, CompareOp, DeleteOptions, GetOptions, PutOptions, SortOrder, SortTarget, Txn, TxnOp,
    TxnOpResponse,
};
use leasehold_backend_common::call::Call;
use leasehold_core::backend::moves_seal;
use leasehold_core::{
    BackendError, ErrorKind, ForceRelease, Inspection, LeaseAdmin, LeaseName, Page, Released, Token,
    async_trait,
};

use crate::SCHEME;
use crate::backend::EtcdBackend;
use crate::conn::link::KEYS_MAX;
use crate::core::{Found, Store, TRIES_MAX, found};
use crate::error::{Does, ERRORS, OrError, is_full};
use crate::keys::end_of;
use crate::lease::look::shown;
use crate::lease::record::{Meta, Note, digits};
use crate::lease::release::{Ended, maybe_kept, not_ours};
use crate::lease::shared_lease::grant;
use crate::lease::table::ASIDE_TTL_S;
use crate::lease::tokens::{Ahead, raised};

/// Keys in one read of a list.
const KEYS_AT_ONCE: i64 = 500;

#[async_trait]
impl LeaseAdmin for EtcdBackend {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        self.store.list(prefix, page).await
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        self.store.force_release(request).await.map_err(|e| e.with_name(&request.name))
    }

    /// The floor of one name is the floor of all: tokens come from one counter.
    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        const OP: &str = "raise_floor";
        let store = &self.store;
        let call = store.link.begin(OP);
        let lift = |meta: Meta, revision| {
            if name.is_none() && moves_seal(meta.epoch, meta.is_sealed(), token) {
                // The next grant lifts a reopened base to the clock.
                return Some(Meta { epoch: token.epoch(), base: token.native() });
            }
            raised(meta, revision, Some(token))
        };
        store.tokens.lift(&store.link, call, Ahead::Ignored, lift).await.map(drop)
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        const OP: &str = "raise_epoch";
        let store = &self.store;
        let call = store.link.begin(OP);
        let lift =
            |meta: Meta, _| (meta.epoch < Token::EPOCH_MAX).then_some(Meta { epoch: meta.epoch + 1, ..meta });
        Ok(store.tokens.lift(&store.link, call, Ahead::Believed, lift).await?.meta.epoch)
    }

    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        const OP: &str = "forget_fenced";
        let (link, keys) = (&self.store.link, &self.store.keys);
        let values = TxnOp::delete(keys.values(name), Some(DeleteOptions::new().with_prefix()));
        let txn = Txn::new()
            .when([Compare::value(keys.mark(name), CompareOp::Equal, digits(mark.get()))])
            .and_then([TxnOp::delete(keys.mark(name), None), values]);
        // Sent once: a late copy could remove what was written since with the same token.
        let answer = link.txn(Does::Write, link.begin(OP), txn).await;
        Ok(answer.or_error(OP).map_err(|e| e.with_name(name))?.value.succeeded())
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        const OP: &str = "prepare";
        let store = &self.store;
        store.tokens.doubt();
        let call = store.link.begin(OP);
        store.tokens.known(&store.link, None, call).await.map(drop)
    }

    async fn probe(&self) -> Result<(), BackendError> {
        const OP: &str = "probe";
        let link = &self.store.link;
        let call = link.begin(OP);
        link.get(call, &self.store.keys.meta(), None).await.map(drop)
    }
}

impl Store {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        const OP: &str = "list";
        let limit = page.limit.min(Page::LIMIT_MAX);
        let start = self.keys.leases(prefix);
        let end = end_of(&start);
        let after = page.after.as_ref().map(|name| format!("{}\0", self.keys.lease(name)));
        let mut from = after.filter(|after| *after > start).unwrap_or(start);
        let mut lives: HashMap<i64, Option<Duration>> = HashMap::new();
        let mut listed = Vec::new();
        while listed.len() < limit {
            let call = self.link.begin(OP);
            let options = GetOptions::new()
                .with_range(end.clone())
                .with_limit(KEYS_AT_ONCE)
                .with_sort(SortTarget::Key, SortOrder::Ascend);
            let link = &self.link;
            let read = link.get(call, &from, Some(options)).await?;
            for kv in read.kvs() {
                let Some(name) = self.keys.name_of(kv.key()).filter(|_| listed.len() < limit) else {
                    continue;
                };
                // Names are told that are taken, also by what nobody can read.
                let Ok(found) = found(OP, kv) else {
                    let mut taken = Inspection::free(name);
                    taken.free_in = Some(Duration::MAX);
                    listed.push(taken);
                    continue;
                };
                let left = match lives.get(&found.lease) {
                    Some(left) => *left,
                    None => {
                        let left = self.left(found.lease, link.begin(OP)).await?;
                        lives.insert(found.lease, left);
                        left
                    }
                };
                let mut seen = shown(name, &found, left);
                match self.show_readers(&mut seen, true).await {
                    Err(error) if error.kind() != ErrorKind::Corrupt => return Err(error),
                    _ => listed.extend(seen.free_in.is_some().then_some(seen)),
                }
            }
            match read.kvs().last() {
                Some(last) if read.more() => {
                    let Ok(last) = std::str::from_utf8(last.key()) else { break };
                    from = format!("{last}\0");
                }
                _ => break,
            }
        }
        self.count_waiting(OP, &mut listed).await?;
        Ok(listed)
    }

    /// How many wait for each of these names.
    async fn count_waiting(&self, op: &'static str, names: &mut [Inspection]) -> Result<(), BackendError> {
        let count = GetOptions::new().with_prefix().with_count_only();
        for some in names.chunks_mut(KEYS_MAX) {
            let places = |seen: &Inspection| TxnOp::get(self.keys.places(&seen.name), Some(count.clone()));
            let reads: Vec<_> = some.iter().map(places).collect();
            let answers = self.link.read_all(self.link.begin(op), &reads).await;
            let answers = answers.or_error(op)?;
            for (seen, counted) in
                some.iter_mut().zip(answers.iter().flat_map(|answer| answer.op_responses()))
            {
                if let TxnOpResponse::Get(counted) = counted {
                    seen.waiting = u64::try_from(counted.count()).ok();
                }
            }
        }
        Ok(())
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        const OP: &str = "force_release";
        self.link.refuse_closed(OP)?;
        let call = self.link.begin(OP);
        for _ in 0..TRIES_MAX {
            let found = match self.read(&request.name, call).await? {
                Some(found) if found.token == request.token => found,
                other => return Ok(not_ours(other)),
            };
            if found.record.is_group() {
                return self.readers(&request.name, call).force(request).await;
            }
            if request.needs_note {
                match self.note(request, &found, call).await {
                    Ok(false) => continue,
                    // A full database still deletes, and the note only tells the cause.
                    Err(error) if !is_full(&error) => return Err(error),
                    _ => {}
                }
            }
            let mut keep_for = request.keep_for;
            if request.fingerprint.is_some() && found.record.owner.is_none() {
                // The name may be kept for another reader.
                keep_for = keep_for.max(self.left(found.lease, call).await?.unwrap_or_default());
            }
            let ended = if keep_for.is_zero() {
                let compares = found.is_same(&self.keys.lease(&request.name));
                self.delete(&request.name, compares, None, call).await?
            } else {
                self.keep(&request.name, found, keep_for, call).await?
            };
            match ended {
                Ended::Instead(Some(found)) if found.token == request.token => {}
                Ended::Unclear(Some(found)) if found.token == request.token => {}
                Ended::Unclear(_) if !keep_for.is_zero() => return Err(maybe_kept(OP)),
                // The grant was there when this call began, and is gone.
                Ended::Done | Ended::Unclear(_) => return Ok(Released::Released),
                Ended::Instead(other) => return Ok(not_ours(other)),
            }
        }
        Err(ERRORS.busy(OP))
    }

    /// Writes down who ends the grant and why, before it is ended: a holder that finds it gone finds the note.
    /// Returns false if the record has changed since it was read.
    async fn note(
        &self,
        request: &ForceRelease,
        found: &Found,
        call: Call<'_>,
    ) -> Result<bool, BackendError> {
        let (lease, _) = grant(&self.link, ASIDE_TTL_S, call).await?;
        let (by, reason) = (request.by.clone(), request.reason.clone());
        let note = Note { token: request.token, by, reason }.to_text(SCHEME);
        let key = self.keys.note(&request.name);
        let txn = Txn::new().when(found.is_same(&self.keys.lease(&request.name))).and_then([TxnOp::put(
            key,
            note,
            Some(PutOptions::new().with_lease(lease)),
        )]);
        // A note ends nothing.
        Ok(self.link.txn(Does::Guarded, call, txn).await.or_error(call.op())?.value.succeeded())
    }
}
