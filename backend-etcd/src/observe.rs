//! Reads several names in one transaction.

mod span;
mod watcher;

use std::collections::HashMap;

use etcd_client::{GetResponse, TxnOpResponse};
use leasehold_core::{BackendError, Inspection, LeaseName, Observe, Watcher, async_trait};

use self::span::Span;
use self::watcher::EtcdWatcher;
use crate::backend::EtcdBackend;
use crate::core::{Store, found};
use crate::error::OrError;
use crate::lease::look::shown;

const OP: &str = "inspect";

#[async_trait]
impl Observe for EtcdBackend {
    /// `remaining` and `free_in` are the record's whole TTL. The exact time would cost a request per etcd lease.
    async fn inspect_many(&self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        Ok(self.store.inspect_many(names).await?.0)
    }

    async fn watch(&self, names: &[LeaseName]) -> Result<Box<dyn Watcher>, BackendError> {
        self.store.link.refuse_closed(OP)?;
        Ok(Box::new(EtcdWatcher::new(&self.store, names)))
    }
}

impl Store {
    /// Also returns the earliest revision that was read.
    async fn inspect_many(&self, names: &[LeaseName]) -> Result<(Vec<Inspection>, i64), BackendError> {
        self.link.refuse_closed(OP)?;
        let spans = Span::cover(names);
        let reads: Vec<_> = spans.iter().flat_map(|span| span.reads(&self.keys)).collect();
        let answers = self.link.read_all(self.link.begin(OP), &reads).await.or_error(OP)?;
        let revision = answers.first().and_then(|answer| answer.header()).map_or(0, |it| it.revision());
        let gets = answers.iter().flat_map(|answer| answer.op_responses()).filter_map(|it| match it {
            TxnOpResponse::Get(get) => Some(get),
            _ => None,
        });
        let gets: Vec<GetResponse> = gets.collect();
        let (mut records, mut waiting) = (HashMap::new(), HashMap::new());
        for (span, [held, queued]) in spans.iter().zip(gets.as_chunks().0) {
            records.extend(held.kvs().iter().map(|kv| (kv.key(), kv)));
            waiting.extend(span.waiting(&self.keys, queued));
        }
        let inspect = |name: &LeaseName| -> Result<Inspection, BackendError> {
            let mut inspection = match records.get(self.keys.lease(name).as_bytes()) {
                Some(kv) => {
                    let found = found(OP, kv).map_err(|e| e.with_name(name))?;
                    shown(name.clone(), &found, (found.lease != 0).then(|| found.ttl()))
                }
                None => Inspection::free(name.clone()),
            };
            inspection.waiting = waiting.get(name).copied();
            Ok(inspection)
        };
        let mut seen: Vec<Inspection> = names.iter().map(inspect).collect::<Result<_, _>>()?;
        for seen in &mut seen {
            self.show_readers(seen, false).await?;
        }
        Ok((seen, revision))
    }
}
