//! The fencing mark and all fenced values of one name, and how a node stores them.
//!
//! A node keeps a snapshot in its own fenced values, under the number of the round that wrote it. The *head* holds the
//! first chunk. Further chunks go into one of two *banks*, the one that the current head does not refer to, and the
//! head is written last. So a snapshot of any size replaces the previous one atomically.

use std::collections::BTreeMap;

use leasehold_core::backend::{FENCED_VALUE_BYTES_MAX, FencedStore, FencedValue, high_water_mark};
use leasehold_core::{BackendError, ErrorKind, LeaseName, Token};

use crate::nodes::refusal;

/// Largest encoded snapshot: every write transfers all of it.
pub(crate) const BYTES_MAX: usize = 1024 * 1024;
const FORMAT: u8 = 1;
const HEAD: &str = "quorum/head";
/// Leaves room in the head for the format, the bank and the number of further chunks.
const CHUNK_BYTES: usize = FENCED_VALUE_BYTES_MAX - 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// The highest token that was presented.
    pub(crate) mark: Option<Token>,
    pub(crate) values: BTreeMap<String, FencedValue>,
}

impl Snapshot {
    /// The mark, then token, key and value of each entry. Numbers and lengths are big-endian `u64`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.mark.map_or(0, Token::get).to_be_bytes().to_vec();
        for (key, FencedValue { value, token }) in &self.values {
            bytes.extend(token.get().to_be_bytes());
            for field in [key.as_bytes(), value] {
                bytes.extend((field.len() as u64).to_be_bytes());
                bytes.extend(field);
            }
        }
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        fn number(bytes: &mut &[u8]) -> Option<u64> {
            Some(u64::from_be_bytes(bytes.split_off(..8)?.try_into().ok()?))
        }
        fn field(bytes: &mut &[u8]) -> Option<Vec<u8>> {
            let length = usize::try_from(number(bytes)?).ok()?;
            Some(bytes.split_off(..length)?.to_vec())
        }
        let mark = match number(&mut bytes)? {
            0 => None,
            mark => Some(Token::new(mark).ok()?),
        };
        let mut values = BTreeMap::new();
        while !bytes.is_empty() {
            let token = Token::new(number(&mut bytes)?).ok()?;
            let key = String::from_utf8(field(&mut bytes)?).ok()?;
            values.insert(key, FencedValue { value: field(&mut bytes)?, token });
        }
        Some(Snapshot { mark, values })
    }
}

/// A snapshot and the round that wrote it; no round where nothing was written yet.
pub(crate) type Versioned = (Option<Token>, Snapshot);

struct Head {
    round: Token,
    bank: u8,
    further: u8,
    chunk: Vec<u8>,
}

/// One node's copy of a name's snapshot.
pub(crate) struct Replica<'a> {
    pub(crate) store: &'a dyn FencedStore,
    pub(crate) name: &'a LeaseName,
}

fn chunk_key(bank: u8, index: u8) -> String {
    format!("quorum/{bank}/{index}")
}

impl Replica<'_> {
    /// Makes the node refuse all earlier rounds.
    pub(crate) async fn promise(&self, round: Token) -> Result<(), BackendError> {
        self.store.advance(self.name, round).await?.accepted().map_err(|_| self.overtaken())
    }

    /// The latest round that the node has seen.
    pub(crate) async fn promised(&self) -> Result<Token, BackendError> {
        high_water_mark(self.store, self.name).await
    }

    pub(crate) async fn load(&self) -> Result<Versioned, BackendError> {
        let Some(Head { round, bank, further, chunk: mut bytes }) = self.head().await? else {
            return Ok(Versioned::default());
        };
        for index in 0..further {
            let chunk = self.store.get(self.name, &chunk_key(bank, index)).await?;
            bytes.extend(chunk.filter(|chunk| chunk.token == round).ok_or_else(|| self.overtaken())?.value);
        }
        Ok((Some(round), Snapshot::decode(&bytes).ok_or_else(|| self.corrupt())?))
    }

    /// Stores an encoded snapshot of at most [`BYTES_MAX`], unless the node has seen a later round.
    pub(crate) async fn save(&self, round: Token, bytes: &[u8]) -> Result<(), BackendError> {
        let (first, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES));
        if !rest.is_empty() {
            // No earlier round may switch banks after the head was read.
            self.promise(round).await?;
        }
        let (old_bank, old_further) = self.head().await?.map_or((1, 0), |head| (head.bank, head.further));
        let (bank, mut further) = (old_bank ^ 1, 0);
        for chunk in rest.chunks(CHUNK_BYTES) {
            self.put(&chunk_key(bank, further), chunk, round).await?;
            further += 1;
        }
        self.put(HEAD, &[&[FORMAT, bank, further], first].concat(), round).await?;
        for index in 0..old_further {
            // This only frees space.
            let _ = self.put(&chunk_key(old_bank, index), &[], round).await;
        }
        Ok(())
    }

    pub(crate) async fn put(&self, key: &str, value: &[u8], round: Token) -> Result<(), BackendError> {
        self.store.put(self.name, key, value, round).await?.accepted().map_err(|_| self.overtaken())
    }

    async fn head(&self) -> Result<Option<Head>, BackendError> {
        let Some(found) = self.store.get(self.name, HEAD).await? else { return Ok(None) };
        let [FORMAT, bank, further, ref chunk @ ..] = found.value[..] else { return Err(self.corrupt()) };
        Ok(Some(Head { round: found.token, bank, further, chunk: chunk.to_vec() }))
    }

    fn overtaken(&self) -> BackendError {
        self.error(ErrorKind::Unavailable, "a later write has overtaken this call: retry")
    }

    fn corrupt(&self) -> BackendError {
        self.error(ErrorKind::Corrupt, "the fenced values are damaged, or were written by a newer version")
    }

    fn error(&self, kind: ErrorKind, message: &str) -> BackendError {
        // why: the head was not replaced.
        refusal(kind, "fence", message).with_name(self.name)
    }
}
