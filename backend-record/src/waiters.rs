//! Who waits for a name: the notes in the entries of its queue.

use leasehold_core::backend::{ListWaiters, RecordKind};
use leasehold_core::{BackendError, LeaseName, WaiterView, async_trait};

use crate::call::{Client, Slot};
use crate::format::{Data, Entry, Queue};

/// More than an entry takes in the record, besides its note.
const ENTRY_BYTES: usize = 64;
/// More than the record takes besides its key and its waiters.
const FRAME_BYTES: usize = 200;
/// Notes leave room for at most so many entries, so that a queue without a real limit has notes too.
const RESERVED_ENTRIES_MAX: usize = 1_024;

/// The most that a text takes in the record. Escaping at most doubles it and the line breaks around it.
fn escaped_bytes(text: &str) -> usize {
    (text.len() + 2) * 2
}

impl Client {
    /// Gives the entry with `ticket` its note, if it will be listed and the record keeps room for a full queue.
    /// Returns whether the entry has changed.
    pub(crate) fn name_waiter(&self, queue: &mut Slot<Queue>, ticket: &str, note: &str) -> bool {
        let entries = &mut queue.data.entries;
        let texts = entries.iter().filter_map(Entry::note).chain([note, &queue.key]);
        let reserved = FRAME_BYTES + self.options.queue_max.min(RESERVED_ENTRIES_MAX) * ENTRY_BYTES;
        let has_room = reserved + texts.map(escaped_bytes).sum::<usize>() <= self.options.record_bytes_max;
        let mut listed = entries.iter_mut().filter(|entry| entry.is_waiter()).take(WaiterView::LISTED_MAX);
        let unnamed = listed.find(|it| it.ticket() == ticket && it.note().is_none());
        unnamed.filter(|_| has_room).map(|entry| entry.add_note(note)).is_some()
    }
}

#[async_trait]
impl ListWaiters for Client {
    async fn waiters(&self, name: &LeaseName) -> Result<Option<Vec<WaiterView>>, BackendError> {
        let mut queue = self.call("inspect", Some(name)).read(Queue::key(name)).await?;
        self.prune(&mut queue);
        let is_mailbox = RecordKind::of(name) == Some(RecordKind::Mailbox);
        let waiters = queue.data.entries.iter().filter(|entry| entry.is_waiter() && !is_mailbox);
        let view =
            |it: &Entry| WaiterView::from_note(it.mode(), it.note().unwrap_or_default(), &self.context);
        Ok(Some(waiters.take(WaiterView::LISTED_MAX).map(view).collect()))
    }
}
