//! Notes for and by one reader: a revocation, its answer, and progress.
//!
//! Readers share a token, so a note is addressed by fingerprint. A single fenced value cannot be deleted, and readers
//! may overlap for ever. So the notes of one kind share 256 values, chosen by the fingerprint's first two digits, and each
//! value keeps its latest notes. Of two simultaneous writes to one value, one can be lost.

use crate::kit::kinds::RecordKind;
use crate::{BackendError, Effect, Holder, LeaseClient, LeaseName, Token};

/// Notes per value: room for about 1,000 readers at once, and within the size limit for the longest requests.
const NOTES_MAX: usize = 14;

/// Where one reader's notes are.
#[derive(Debug)]
pub(crate) struct ReaderNotes<'a> {
    pub(crate) client: &'a LeaseClient,
    pub(crate) name: &'a LeaseName,
    pub(crate) fingerprint: String,
}

impl<'a> ReaderNotes<'a> {
    pub(crate) fn of(client: &'a LeaseClient, reader: &'a Holder) -> Self {
        ReaderNotes { client, name: &reader.name, fingerprint: reader.view.fingerprint.clone() }
    }

    /// Not the name's own values: a write there would raise the mark against older readers.
    fn place(&self, kind: &str) -> Result<(LeaseName, String), BackendError> {
        let prefix = RecordKind::ReaderNotes.prefix();
        let name = LeaseName::new(format!("{}{prefix}{}", LeaseName::RESERVED, self.name))
            .map_err(|_| self.client.unsupported("revoke", "the name is too long for a shared lock"))?;
        Ok((name, format!("{kind}/{}", self.fingerprint.get(..2).unwrap_or_default())))
    }

    /// Fingerprints and texts, oldest first.
    async fn all(&self, name: &LeaseName, key: &str) -> Result<Vec<(String, String)>, BackendError> {
        let found = self.client.bounded("revoke", Effect::None, self.client.notes()?.get(name, key)).await?;
        Ok(found.and_then(|found| serde_json::from_slice(&found.value).ok()).unwrap_or_default())
    }

    pub(crate) async fn get(&self, kind: &str) -> Result<Option<String>, BackendError> {
        let (name, key) = self.place(kind)?;
        let is_own = |(of, _): &(String, String)| *of == self.fingerprint;
        Ok(self.all(&name, &key).await?.into_iter().find(is_own).map(|(_, text)| text))
    }

    /// `token` is the reader's.
    pub(crate) async fn put(&self, kind: &str, text: String, token: Token) -> Result<(), BackendError> {
        let (name, key) = self.place(kind)?;
        let mut notes = self.all(&name, &key).await?;
        notes.retain(|(of, _)| *of != self.fingerprint);
        notes.push((self.fingerprint.clone(), text));
        let value = serde_json::to_vec(&notes[notes.len().saturating_sub(NOTES_MAX)..]).unwrap_or_default();
        self.client.put_unfenced(&name, &key, &value, token).await
    }
}
