//! The older keys of a name: a hash table of fenced values that grows by one page at a time (linear hashing).
//!
//! A split writes the new page first, and takes effect when the old page is written without the moved keys. Each page
//! has the number of pages at its last write, so a client with an outdated number learns of every split that moved its
//! key. A page is never read before the write that creates it, so what an interrupted split leaves does not count.

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::value::{Content, Stored};
use crate::engine::pending::record::Writer;
use crate::recipes::lock::{Error, Lock};

const FORMAT: u32 = 1;
/// Each write of a larger page adds a page. Pages split in turn, so this leaves room below the 64 KiB of a value.
const CROWDED_BYTES: usize = 24 * 1024;
/// Keys that one write adds to a page: under 10 KiB.
const ADDED_MAX: usize = 32;
/// Concurrent requests of a listing or a reset. More would wait for a connection, and time out on a slow store.
const PAGES_AT_ONCE: usize = 4;

/// A finished key. The stored names are short, because a page has hundreds of them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(rename = "k")]
    pub(super) key: String,
    #[serde(rename = "t")]
    pub(super) requested_unix_ms: u64,
    #[serde(rename = "x", default, skip_serializing_if = "Option::is_none")]
    pub(super) expires_unix_ms: Option<u64>,
}

impl Entry {
    pub(super) fn counts_at(&self, unix_ms: u64) -> bool {
        self.expires_unix_ms.is_none_or(|expires| unix_ms < expires)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Page {
    format: u32,
    pages: u32,
    keys: Vec<Entry>,
}

impl Content for Page {
    fn understood(self) -> Option<Self> {
        (self.format == FORMAT).then_some(self)
    }
}

pub(super) struct Pages<'a> {
    pub(super) lock: &'a Lock,
    /// At least this many pages exist.
    pub(super) count: u32,
    /// Differs between names, so that no fixed set of keys crowds one page.
    pub(super) seed: u64,
    pub(super) now_unix_ms: u64,
    /// A write deletes the keys that had expired by [this time](super::clock).
    pub(super) deletion_unix_ms: u64,
}

impl<'a> Pages<'a> {
    pub(super) async fn contains(&mut self, key: &str) -> Result<bool, Error> {
        let keys = self.page_with(key, None).await?;
        Ok(keys.iter().any(|entry| entry.key == key && entry.counts_at(self.now_unix_ms)))
    }

    pub(super) async fn insert(&mut self, writer: &Writer, mut entries: Vec<Entry>) -> Result<(), Error> {
        while let Some(first) = entries.first() {
            let mut keys = self.page_with(&first.key, Some(writer)).await?;
            self.count = self.count.max(1);
            let index = self.index_of(&first.key);
            for entry in entries.extract_if(.., |entry| self.index_of(&entry.key) == index).take(ADDED_MAX) {
                keys.retain(|known| known.key != entry.key);
                keys.push(entry);
            }
            if self.write(writer, index, keys).await? > CROWDED_BYTES {
                self.split(writer).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn remove(&mut self, writer: &Writer, key: &str) -> Result<Vec<Entry>, Error> {
        let mut keys = self.page_with(key, Some(writer)).await?;
        let removed: Vec<_> = keys.extract_if(.., |entry| entry.key == key).collect();
        if !removed.is_empty() {
            self.write(writer, self.index_of(key), keys).await?;
        }
        Ok(removed)
    }

    /// Also removes expired keys, and the pages themselves if no key is left.
    pub(super) async fn remove_until(&mut self, writer: &Writer, unix_ms: u64) -> Result<Vec<Entry>, Error> {
        let (mut removed, mut changed, mut is_empty) = (Vec::new(), Vec::new(), true);
        for (index, mut keys) in (0..).zip(self.all(Some(writer)).await?) {
            let before = removed.len();
            removed.extend(keys.extract_if(.., |entry| {
                entry.requested_unix_ms <= unix_ms || !entry.counts_at(self.deletion_unix_ms)
            }));
            is_empty &= keys.is_empty();
            if removed.len() > before {
                changed.push((index, keys));
            }
        }
        if is_empty && self.count > 0 {
            // One more, which an interrupted split may have left.
            let pages = (0..=self.count).map(|index| self.stored(index)).collect::<Result<Vec<_>, _>>()?;
            in_batches(pages.iter().map(|page| page.remove(writer)).collect()).await?;
            self.count = 0;
        } else {
            in_batches(changed.into_iter().map(|(index, keys)| self.write(writer, index, keys)).collect())
                .await?;
        }
        Ok(removed)
    }

    /// Whether every key has expired by `unix_ms`. It reads one page at a time, and stops at the first key that counts.
    pub(super) async fn are_spent(&mut self, unix_ms: u64) -> Result<bool, Error> {
        let mut index = 0;
        while index < self.count {
            let page = self.read(index, None).await?;
            if page.keys.iter().any(|entry| entry.counts_at(unix_ms)) {
                return Ok(false);
            }
            (self.count, index) = (self.count.max(page.pages), index + 1);
        }
        Ok(true)
    }

    /// The keys of each page.
    pub(super) async fn all(&mut self, writer: Option<&Writer>) -> Result<Vec<Vec<Entry>>, Error> {
        let (mut all, mut read) = (Vec::new(), 0);
        while read < self.count {
            let pages =
                in_batches((read..self.count).map(|index| self.read(index, writer)).collect()).await?;
            read = self.count;
            for page in pages {
                self.count = self.count.max(page.pages);
                all.push(page.keys);
            }
        }
        // A page may have been split after it was read.
        for (index, keys) in (0..).zip(&mut all) {
            keys.retain(|entry| self.index_of(&entry.key) == index);
        }
        Ok(all)
    }

    async fn page_with(&mut self, key: &str, writer: Option<&Writer>) -> Result<Vec<Entry>, Error> {
        while self.count > 0 {
            let index = self.index_of(key);
            let page = self.read(index, writer).await?;
            self.count = self.count.max(page.pages);
            if self.index_of(key) == index {
                return Ok(page.keys);
            }
        }
        Ok(Vec::new())
    }

    async fn split(&mut self, writer: &Writer) -> Result<(), Error> {
        let (old, new) = (self.count - (1 << self.count.ilog2()), self.count);
        let page = self.read(old, Some(writer)).await?;
        if page.pages > self.count {
            self.count = page.pages;
            return Ok(());
        }
        self.count += 1;
        let (moved, kept) = page.keys.into_iter().partition(|entry| self.index_of(&entry.key) == new);
        self.write(writer, new, moved).await?;
        self.write(writer, old, kept).await.map(drop)
    }

    /// Part of the stored format: FNV-1a from the seed, mixed because its low bits are weak.
    fn index_of(&self, key: &str) -> u32 {
        let hash =
            key.bytes().fold(self.seed, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
        let hash = ((hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32;
        let mask = u32::MAX >> self.count.leading_zeros();
        if hash & mask < self.count { hash & mask } else { hash & (mask >> 1) }
    }

    async fn read(&self, index: u32, writer: Option<&Writer>) -> Result<Page, Error> {
        self.stored(index)?.read(writer).await
    }

    /// Returns the page's size in bytes.
    async fn write(&self, writer: &Writer, index: u32, mut keys: Vec<Entry>) -> Result<usize, Error> {
        keys.retain(|entry| entry.counts_at(self.deletion_unix_ms));
        let text = Page { format: FORMAT, pages: self.count, keys }.to_text();
        let bytes = text.len();
        self.stored(index)?.write(writer, Some(text)).await?;
        Ok(bytes)
    }

    fn stored(&self, index: u32) -> Result<Stored<'a>, Error> {
        self.lock.stored_page(index)
    }
}

async fn in_batches<T: Send>(
    calls: Vec<impl Future<Output = Result<T, Error>> + Send>,
) -> Result<Vec<T>, Error> {
    let (mut calls, mut results) = (calls.into_iter(), Vec::new());
    while calls.len() > 0 {
        results.extend(try_join_all(calls.by_ref().take(PAGES_AT_ONCE)).await?);
    }
    Ok(results)
}
