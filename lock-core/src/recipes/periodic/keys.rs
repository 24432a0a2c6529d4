//! The finished keys of a name.
//!
//! The latest keys are a list in the form that release 5e4a0d5 reads and writes. A key that leaves the list moves to the
//! [pages](super::pages). That release drops such a key instead, so the index, which it never touches, has a
//! copy of the list.
//!
//! A change writes the pages, the index and the list in that order, and a reader takes the opposite order. So neither a
//! crash nor a concurrent change hides a key. A reader may ask for the list and the index at once, because the copy shows
//! whether that index belongs to the list.
//!
//! On a record store, raising a mark rewrites its value. A run there swaps the index and the list instead, and leaves the keys
//! that drop out of the list in the index, until enough have gathered to move them together.

use std::collections::HashSet;

use futures_util::future::join;
use serde::{Deserialize, Serialize};

use super::clock::OwnClock;
use super::pages::{Entry, Pages};
use super::record::Record;
use super::value::Content;
use super::{FinishedPeriod, Period, Schedule};
use crate::FENCED_VALUE_BYTES_MAX;
use crate::engine::pending::record::Writer;
use crate::kit::kinds::RecordKind;
use crate::recipes::lock::{Error, Lock};

const FORMAT: u32 = 1;
/// Keys that wait in the index for their move to the pages. Each may go to another page, so more would slow that run down.
const WAITING_MAX: usize = 16;

#[derive(Default, Serialize, Deserialize)]
struct Index {
    format: u32,
    pages: u32,
    seed: u64,
    latest: Vec<Entry>,
}

impl Content for Index {
    fn understood(self) -> Option<Self> {
        (self.format == FORMAT).then_some(self)
    }
}

impl Index {
    /// Whether its copy is that of `list`.
    fn belongs_to(&self, list: &[Entry]) -> bool {
        self.latest.ends_with(list) && self.latest.is_empty() == list.is_empty()
    }
}

pub(super) struct Keys<'a> {
    /// The keys outside the pages, in the order in which they finished. Some may have expired.
    latest: Vec<Entry>,
    pages: Pages<'a>,
}

impl<'a> Keys<'a> {
    /// A caller that will write passes its [`Writer`].
    pub(super) async fn read(lock: &'a Lock, writer: Option<&Writer>) -> Result<Self, Error> {
        let (list, index) = (lock.stored(RecordKind::KeyList)?, lock.stored(RecordKind::KeyIndex)?);
        let (list, beside) = if writer.is_some() || list.overlaps_reads() {
            let (list, beside) = join(list.read::<Record>(writer), index.read::<Index>(writer)).await;
            (list?.into_keys(), Some(beside?))
        } else {
            (list.read::<Record>(None).await?.into_keys(), None)
        };
        // Nothing changes under a writer's marks. Otherwise an index that is older than the list could miss a page.
        let index = match beside.filter(|beside| writer.is_some() || beside.belongs_to(&list)) {
            Some(beside) => beside,
            None => index.read(None).await?,
        };
        Ok(Self::of(lock, writer, list, index))
    }

    fn of(lock: &'a Lock, writer: Option<&Writer>, list: Vec<Entry>, index: Index) -> Self {
        let seed = writer.filter(|_| index.seed == 0).map_or(index.seed, |writer| writer.token.get());
        let latest = with_dropped(list, index.latest);
        let deletion_unix_ms = writer.map_or(0, |writer| lock.deletion_time(writer.token, &latest));
        let pages =
            Pages { lock, count: index.pages, seed, now_unix_ms: lock.now_unix_ms(), deletion_unix_ms };
        Keys { latest, pages }
    }

    pub(super) async fn contains(mut self, key: &str) -> Result<bool, Error> {
        let is_listed =
            self.latest.iter().any(|entry| entry.key == key && entry.counts_at(self.pages.now_unix_ms));
        Ok(is_listed || self.pages.contains(key).await?)
    }

    pub(super) async fn list(mut self) -> Result<Vec<FinishedPeriod>, Error> {
        let older = self.pages.all(None).await?.into_iter().flatten().collect();
        Ok(finished(older, self.latest, self.pages.now_unix_ms))
    }

    pub(super) fn has_pages(&self) -> bool {
        self.pages.count > 0
    }

    /// The number of pages, if no key counts at `unix_ms`.
    pub(super) async fn spent_pages(mut self, unix_ms: u64) -> Result<Option<u32>, Error> {
        let indexed = self.pages.count;
        let is_spent = !self.latest.iter().any(|entry| entry.counts_at(unix_ms))
            && self.pages.are_spent(unix_ms).await?;
        // After an interrupted removal, a split that the index has missed would hide later keys.
        Ok((is_spent && self.pages.count == indexed).then_some(indexed))
    }

    pub(super) async fn add(lock: &'a Lock, writer: &Writer, entry: Entry) -> Result<(), Error> {
        if Self::add_by_swaps(lock, writer, &entry).await? {
            return Ok(());
        }
        Self::read(lock, Some(writer)).await?.with(entry).write(writer).await
    }

    /// False if the store cannot swap, keys have to move, or a former holder has written meanwhile.
    async fn add_by_swaps(lock: &'a Lock, writer: &Writer, entry: &Entry) -> Result<bool, Error> {
        let (list, index) = (lock.stored(RecordKind::KeyList)?, lock.stored(RecordKind::KeyIndex)?);
        if !list.can_swap() {
            return Ok(false);
        }
        let (old_list, old_index) = join(list.peek(writer), index.peek(writer)).await;
        let (old_list, old_index) = (old_list?, old_index?);
        let listed = list.parse::<Record>(old_list.as_ref())?.into_keys();
        let keys = Self::of(lock, Some(writer), listed, index.parse(old_index.as_ref())?);
        let mut keys = keys.with(entry.clone());
        let (..=WAITING_MAX, Some(new_list)) = keys.fill_list() else { return Ok(false) };
        let Keys { latest, pages } = keys;
        let new_index = Index { format: FORMAT, pages: pages.count, seed: pages.seed, latest }.to_text();
        Ok(new_index.len() <= FENCED_VALUE_BYTES_MAX
            && index.swap(writer, old_index.as_ref(), &new_index).await?
            && list.swap(writer, old_list.as_ref(), &new_list).await?)
    }

    fn with(mut self, entry: Entry) -> Self {
        self.latest.retain(|known| known.key != entry.key);
        self.latest.push(entry);
        self
    }

    pub(super) async fn remove(mut self, writer: &Writer, key: &str) -> Result<Vec<FinishedPeriod>, Error> {
        let older = self.pages.remove(writer, key).await?;
        let latest = self.latest.extract_if(.., |entry| entry.key == key).collect();
        let removed = finished(older, latest, self.pages.now_unix_ms);
        self.write(writer).await.map(|()| removed)
    }

    /// Removes the keys that were requested at `unix_ms` or before.
    pub(super) async fn remove_until(
        mut self,
        writer: &Writer,
        unix_ms: u64,
    ) -> Result<Vec<FinishedPeriod>, Error> {
        // An operator frees the space of expired keys without waiting for a later run.
        self.pages.deletion_unix_ms =
            self.pages.lock.checked_time(OwnClock::Trusted, Some(writer.token)).await?;
        let older = self.pages.remove_until(writer, unix_ms).await?;
        let latest = self.latest.extract_if(.., |entry| entry.requested_unix_ms <= unix_ms).collect();
        let removed = finished(older, latest, self.pages.now_unix_ms);
        self.write(writer).await.map(|()| removed)
    }

    /// Drops expired keys. Returns how many of the oldest do not fit into the list, and the list of the others.
    fn fill_list(&mut self) -> (usize, Option<Vec<u8>>) {
        self.latest.retain(|entry| entry.counts_at(self.pages.deletion_unix_ms));
        let mut leaving = self.latest.len().saturating_sub(Schedule::KEYS_MAX);
        loop {
            match Record::of_keys(&self.latest[leaving..]).into_text() {
                Some(text) if text.len() > FENCED_VALUE_BYTES_MAX => leaving += 1,
                list => return (leaving, list),
            }
        }
    }

    async fn write(mut self, writer: &Writer) -> Result<(), Error> {
        let (leaving, list) = self.fill_list();
        let Keys { latest: mut older, mut pages } = self;
        let latest = older.split_off(leaving);
        if !mutant!(OlderKeysAreDropped) {
            pages.insert(writer, older).await?;
        }
        let index = Index { format: FORMAT, pages: pages.count, seed: pages.seed, latest };
        let index = (list.is_some() || index.pages > 0).then(|| index.to_text());
        pages.lock.stored(RecordKind::KeyIndex)?.write(writer, index).await?;
        pages.lock.stored(RecordKind::KeyList)?.write(writer, list).await
    }
}

/// Restores the keys that 5e4a0d5 has dropped from `list`, but not those that its operator has reset.
///
/// It drops only the first key of a full list. So a missing key was reset if an earlier one is still there, or if the
/// list is far from full. In doubt a key stays done.
fn with_dropped(list: Vec<Entry>, mut copy: Vec<Entry>) -> Vec<Entry> {
    if list.len() < Schedule::KEYS_MAX / 2 {
        return list;
    }
    copy.truncate(copy.iter().position(|entry| *entry == list[0]).unwrap_or(copy.len()));
    copy.retain(|entry| list.iter().all(|listed| listed.key != entry.key));
    copy.extend(list);
    copy
}

/// Each key that still counts, oldest first.
fn finished(mut older: Vec<Entry>, mut latest: Vec<Entry>, now_unix_ms: u64) -> Vec<FinishedPeriod> {
    latest.retain(|entry| entry.counts_at(now_unix_ms));
    let listed: HashSet<_> = latest.iter().map(|entry| &entry.key).collect();
    older.retain(|entry| entry.counts_at(now_unix_ms) && !listed.contains(&entry.key));
    older.sort_by_key(|entry| entry.requested_unix_ms);
    let finished = |Entry { key, requested_unix_ms, expires_unix_ms }| FinishedPeriod {
        period: Some(Period { schedule: Schedule::Key(key.clone()), label: key, unix_ms: None }),
        expires_unix_ms,
        ..FinishedPeriod::at(requested_unix_ms)
    };
    older.into_iter().chain(latest).map(finished).collect()
}
