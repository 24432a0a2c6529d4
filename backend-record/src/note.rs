//! The note that clients keep about the server, for a store that reads it together with the server's identity. See
//! [`RecordStore::incarnation`](crate::RecordStore::incarnation).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use leasehold_core::backend::Incarnation;

use crate::format::{self, Data, Values};

/// The key of the record that has the note.
pub fn key() -> String {
    Values::key(&Incarnation::note_name())
}

/// The note for `server` in the bytes of that record, as [`Incarnation::note`] takes it.
pub fn find(record: &[u8], server: &Incarnation) -> Option<Vec<u8>> {
    let (_, data) = format::decode::<Values>(&key(), record)?;
    STANDARD.decode(&data.values.get(&server.note_key())?.base64).ok()
}

/// Whether the note that was read with `server` shows that clients last used this server, or another of its lineage.
pub fn names(server: &Incarnation) -> bool {
    let Some(Some(note)) = &server.note else { return false };
    serde_json::from_slice::<serde_json::Value>(note).is_ok_and(|note| note["lineage"] == *server.lineage)
}
