//! Removes the records of a periodic job that has no run left to remember.
//!
//! It does not take the lock, which would make a job that does not wait skip its run. A writer raises a record's mark before
//! it reads, so a removal at a mark that was read before the lock was seen free takes nothing from a later holder.
//! A run that is recorded after its lease has ended can be removed, and then repeats.

use std::sync::atomic::Ordering;

use super::keys::Keys;
use super::record::Record;
use crate::kit::fence::high_water_mark;
use crate::kit::kinds::RecordKind;
use crate::recipes::clean_up::collect::Collection;
use crate::recipes::lock::{Error, Lock, names_of};
use crate::{Effect, LeaseName};

impl Lock {
    /// Removes `record` if it is spent, and with an index its pages. Returns the number of removed records.
    pub(in crate::recipes) async fn collect_spent(
        &self,
        name: &LeaseName,
        kind: RecordKind,
        record: LeaseName,
        collection: &Collection,
    ) -> Result<u64, Error> {
        let (client, names) = (&self.options.client, names_of(name)?);
        let values = client.values_for("a job that runs once per period")?;
        let Some(pages) = self.spent_pages(kind, self.now_unix_ms()).await? else { return Ok(0) };
        let mut records: Vec<_> = (0..pages).map(|index| names.key_page(index)).collect();
        records.push(record);
        let mut marks = Vec::new();
        for record in &records {
            marks.push(client.bounded("collect", Effect::Unknown, high_water_mark(values, record)).await?);
        }
        if marks.iter().any(|mark| collection.spares(client, *mark)) {
            return Ok(0);
        }
        let unix_ms = match kind {
            RecordKind::Periods => self.now_unix_ms(),
            _ => {
                let checked =
                    collection.time.get_or_try_init(|| self.checked_time(collection.own_clock, None));
                collection.until_ms.min(*checked.await?)
            }
        };
        if client.inspect(name).await?.is_taken() {
            return Ok(0);
        }
        if self.spent_pages(kind, unix_ms).await? != Some(pages) {
            collection.keeps_keys.fetch_or(kind != RecordKind::Periods, Ordering::Relaxed);
            return Ok(0);
        }
        let mut removed = 0;
        for (record, mark) in records.iter().zip(marks) {
            if !client.forget_at(record, mark).await? {
                break;
            }
            removed += 1;
        }
        Ok(removed)
    }

    /// If a record of `kind` is spent at `unix_ms`, the number of pages that go with it.
    async fn spent_pages(&self, kind: RecordKind, unix_ms: u64) -> Result<Option<u32>, Error> {
        if kind == RecordKind::Periods {
            let record: Record = self.stored(kind)?.read(None).await?;
            return Ok(record.into_text().is_none().then_some(0));
        }
        let keys = Keys::read(self, None).await?;
        Ok(match kind {
            // A page tells of splits that the index has missed, so it goes alone only if there is no index.
            RecordKind::KeyPage if keys.has_pages() => None,
            RecordKind::KeyIndex => keys.spent_pages(unix_ms).await?,
            _ => keys.spent_pages(unix_ms).await?.map(|_| 0),
        })
    }
}
