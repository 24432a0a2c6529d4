//! The resource's side: values, and transactions of the user's own, that refuse a late writer.
//!
//! The highest token seen under a name is a key of its own, apart from the leases and without an end. It holds twenty
//! digits, so that etcd's comparison of values is the comparison of tokens. [`fence_txn`] makes a transaction of the user's
//! own that raises the mark with its writes; where the mark was advanced before, one comparison does:
//!
//! ```
//! use etcd_client::{Txn, TxnOp};
//! use leasehold_core::{LeaseName, Token};
//! use leasehold_etcd::fence_compare;
//!
//! let name: LeaseName = "reports/nightly".parse()?;
//! let token = Token::new(8)?; // of the lease you hold
//! // Once, when the work begins: backend.facets().fenced … .advance(&name, token)
//! let txn = Txn::new()
//!     .when([fence_compare("leasehold", &name, token)])
//!     .and_then([TxnOp::put("report", "done", None)]);
//! // client.txn(txn).await?.succeeded() is false when somebody newer was here: nothing was written.
//! # let _ = txn;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod txn;

use etcd_client::{Compare, CompareOp, DeleteOptions, GetOptions, Txn, TxnOp, TxnOpResponse};
use leasehold_backend_common::fence::Change;
use leasehold_backend_common::fenced_store;
use leasehold_core::{BackendError, Fenced, FencedValue, LeaseName, Stale, Token};

pub use txn::{FenceError, fence_answer, fence_txn};

use crate::SCHEME;
use crate::backend::EtcdBackend;
use crate::core::TRIES_MAX;
use crate::error::{Does, ERRORS};
use crate::keys::{Keys, end_of};
use crate::lease::record::{corrupt, digits, undigits};

/// Keys in one read of a list. The longest has 2,312 bytes, and the gRPC client accepts messages of 4 MiB.
const KEYS_AT_ONCE: i64 = 1_000;

/// A condition for your own transaction: no token larger than `token` was seen for the name, in the store
/// with this prefix. It is also false if no token was seen at all, so advance the high-water mark once when
/// the work begins.
pub fn fence_compare(prefix: &str, name: &LeaseName, token: Token) -> Compare {
    at_most(&Keys::new(prefix).mark(name), token)
}

fn at_most(mark: &str, token: Token) -> Compare {
    Compare::value(mark, CompareOp::Less, digits(token.get().saturating_add(1)))
}

fenced_store!(EtcdBackend, SCHEME);

impl EtcdBackend {
    /// Moves the mark and applies `change` in one transaction, or tells the highest token.
    async fn fenced(&self, name: &LeaseName, token: Token, change: Change) -> Result<Fenced, BackendError> {
        let (link, keys, op) = (&self.store.link, &self.store.keys, change.op());
        let call = link.begin(op);
        let mark = keys.mark(name);
        let mut writes = vec![TxnOp::put(mark.as_str(), digits(token.get()), None)];
        match change {
            Change::Advance => {}
            Change::Put { key, value } => {
                let stored = [digits(token.get()).into_bytes(), value].concat();
                writes.push(TxnOp::put(keys.value(name, &key), stored, None));
            }
            Change::Purge => {
                let start = keys.values(name);
                let range = DeleteOptions::new().with_range(end_of(&start));
                writes.push(TxnOp::delete(start, Some(range)));
            }
        }
        let mut compare = at_most(&mark, token);
        for _ in 0..TRIES_MAX {
            let txn = Txn::new()
                .when([compare])
                .and_then(writes.clone())
                .or_else([TxnOp::get(mark.as_str(), None)]);
            // Sent once: a second copy that comes late would write an older value over a newer one.
            let answer = link.txn(Does::Write, call, txn).await;
            let answer = answer.map_err(|failure| failure.into_error(op).with_name(name))?.value;
            if answer.succeeded() {
                return Ok(Fenced::Accepted);
            }
            let responses = answer.op_responses();
            let found = match responses.first() {
                Some(TxnOpResponse::Get(get)) => get.kvs().first(),
                _ => None,
            };
            compare = match found {
                // The first of all: no value is smaller than one that is not there.
                None => Compare::create_revision(mark.as_str(), CompareOp::Equal, 0),
                Some(kv) => {
                    let seen = undigits(kv.value());
                    let highest = seen.ok_or_else(|| corrupt(op, "fencing mark").with_name(name))?;
                    if highest > token {
                        return Ok(Fenced::Stale(Stale { presented: token, highest }));
                    }
                    at_most(&mark, token)
                }
            };
        }
        Err(ERRORS.busy(op).with_name(name))
    }

    async fn get_fenced(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        const OP: &str = "get";
        let link = &self.store.link;
        let call = link.begin(OP);
        let read = link.get(call, &self.store.keys.value(name, key), None).await?;
        let Some(kv) = read.kvs().first() else { return Ok(None) };
        let parts = kv.value().split_at_checked(20);
        let parts = parts.and_then(|(token, value)| Some((undigits(token)?, value.to_vec())));
        let (token, value) = parts.ok_or_else(|| corrupt(OP, "fenced value").with_name(name))?;
        Ok(Some(FencedValue { value, token }))
    }

    async fn list_fenced(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        const OP: &str = "list";
        let link = &self.store.link;
        let (all, start) = (self.store.keys.values(name), self.store.keys.value(name, prefix));
        let options = GetOptions::new().with_range(end_of(&start)).with_keys_only().with_limit(KEYS_AT_ONCE);
        let (mut keys, mut from, mut revision) = (Vec::new(), start, 0);
        loop {
            let options = options.clone().with_revision(revision);
            let read = link.get(link.begin(OP), &from, Some(options)).await?;
            let page = read.kvs().iter().filter_map(|kv| kv.key_str().ok()?.strip_prefix(&*all));
            keys.extend(page.map(str::to_owned));
            let Some(last) = read.kvs().last().filter(|_| read.more()) else { return Ok(keys) };
            from = format!("{}\0", last.key_str().map_err(|_| corrupt(OP, "key of a fenced value"))?);
            // All pages show the revision of the first.
            if revision == 0 {
                revision = read.header().map_or(0, |header| header.revision());
            }
        }
    }
}
