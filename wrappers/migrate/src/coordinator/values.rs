//! How fenced values get from the source to the target.
//!
//! Clients that lock both stores write to both, the source first. So once nobody locks the source alone, a name's values
//! have only to be made equal once: read both sides, write what differs under its own token, and look again until
//! nothing does. A holder who writes meanwhile is seen by that look, since its write is in the source first.
//!
//! After the switch the source's values are out of date, so a late write of an interrupted coordinator must not succeed. The
//! target accepts it as long as its token is the highest one, and a running holder keeps its token. Therefore:
//!
//! 1. A coordinator records each batch of writes in the source, which fails if it was overtaken.
//! 2. It marks the batch as done once the target has acknowledged all of them.
//! 3. A coordinator that finds a batch not done waits until no lease is held with those tokens, and then raises the
//!    target's marks above them.

use std::collections::{BTreeMap, HashSet};
use std::pin::pin;

use futures_util::future::{ready, try_join, try_join_all};
use futures_util::{StreamExt, TryStreamExt};
use leasehold_core::backend::guard::{Change, Part, Place, RESERVED, reserved};
use leasehold_core::backend::{
    Fenced, FencedStore, Movable, NameStream, OwnerId, RecordKind, high_water_mark,
};
use leasehold_core::{BackendError, ErrorKind, LeaseName, Token};
use serde::{Deserialize, Serialize};

use super::census::Walk;
use super::{Migration, MigrationError, Waiting};
use crate::decide::{Side, Stage};
use crate::granted_token;

/// The key of the last [`Batch`], beside the record; and of the id of the last one that is done, under [`DONE`].
const BATCH: &str = "batch";
/// Names that are compared at the same time.
const NAMES_AT_ONCE: usize = 32;
/// Bounds the memory of a copy. Further names are compared once for each store that lists them.
const REMEMBERED_MAX: usize = 1_000_000;
/// Looks at one name whose holder writes meanwhile.
const LOOKS_MAX: usize = 16;

/// What a store keeps under a name.
struct Kept {
    /// The highest token that was seen.
    mark: Token,
    values: BTreeMap<String, (Vec<u8>, Token)>,
}

impl Kept {
    async fn read(store: &dyn FencedStore, name: &LeaseName) -> Result<Self, BackendError> {
        let mut values = BTreeMap::new();
        for key in store.list(name, "").await? {
            if let Some(found) = store.get(name, &key).await? {
                values.insert(key, (found.value, found.token));
            }
        }
        Ok(Kept { mark: high_water_mark(store, name).await?, values })
    }

    /// Whether it has all that `other` has, and nothing else.
    fn is_as(&self, other: &Kept) -> bool {
        let bytes = |kept: &Kept| -> Vec<_> {
            kept.values.iter().map(|(key, (value, _))| (key.clone(), value.clone())).collect()
        };
        self.mark >= other.mark && bytes(self) == bytes(other)
    }
}

/// The names whose values move: not those that migrations keep for themselves, nor those of 0.1.6's groups of readers. Each
/// store has groups of its own, and a copy would close them or hide their members. The clean-up's position stays too.
pub(super) fn moving(store: &dyn Movable) -> NameStream<'_> {
    use RecordKind::{CleanUp, ClosedGroup, Readers};
    let stays = |name: &LeaseName| {
        name.as_str().starts_with(RESERVED)
            || matches!(RecordKind::of(name), Some(Readers | ClosedGroup | CleanUp))
    };
    store.fenced_names().try_filter(move |name| ready(!stays(name))).boxed()
}

/// Writes to the target that may be in flight.
#[derive(Serialize, Deserialize)]
struct Batch {
    id: String,
    /// Each name with the highest token that is written under it.
    writes: Vec<(String, u64)>,
}

/// A reserved name apart from the record, so that an overtaken coordinator can still write there.
const DONE: &str = "copied";

/// A name whose values or mark differ between the stores.
struct Difference {
    name: LeaseName,
    here: Kept,
    there: Kept,
}

impl Difference {
    fn has_leftovers(&self) -> bool {
        self.there.values.keys().any(|key| !self.here.values.contains_key(key))
    }

    /// The values to write, the older ones first: each is then accepted under its own token.
    fn missing(&self) -> Vec<(&str, &[u8], Token)> {
        let is_purged = self.has_leftovers();
        let is_there = |key, value| self.there.values.get(key).is_some_and(|(other, _)| other == value);
        let missing = self.here.values.iter().filter(|(key, (value, _))| is_purged || !is_there(*key, value));
        // A client that locks both stores may have raised the target's mark already.
        let mut missing: Vec<_> =
            missing.map(|(key, (value, token))| (&**key, &**value, self.there.mark.max(*token))).collect();
        missing.sort_by_key(|(_, _, token)| *token);
        missing
    }

    /// The highest token under which values are changed; none if only the mark moves.
    fn token(&self) -> Option<Token> {
        self.missing().last().map(|(_, _, token)| *token).or(self.has_leftovers().then_some(self.there.mark))
    }

    async fn write(&self, to: &dyn FencedStore) -> Result<(), BackendError> {
        // Deleted in the source, or left over from an earlier migration the other way.
        if self.has_leftovers() && to.purge(&self.name, self.there.mark).await? != Fenced::Accepted {
            return Ok(());
        }
        for (key, value, token) in self.missing() {
            if to.put(&self.name, key, value, token).await? != Fenced::Accepted {
                break;
            }
        }
        // A larger mark is that of a holder who writes to both.
        to.advance(&self.name, self.here.mark).await.map(drop)
    }
}

impl Migration {
    /// Refuses values whose copy would fail on every attempt. Writes nothing.
    pub(super) async fn refuse_large_values(&self) -> Result<(), MigrationError> {
        let Some(bytes_max) = self.at(Side::Target)?.profile().fenced_bytes_max else { return Ok(()) };
        let from = self.values(Side::Source)?;
        let (mut count, mut largest) = (0, None);
        let mut chunks = pin!(moving(self.movable(Side::Source)?).chunks(NAMES_AT_ONCE));
        while let Some(names) = chunks.next().await {
            let names: Vec<LeaseName> = names.into_iter().collect::<Result<_, _>>()?;
            let sizes = try_join_all(names.iter().map(|name| stored_bytes(from, name))).await?;
            for found in sizes.into_iter().zip(names).filter(|(bytes, _)| *bytes > bytes_max) {
                count += 1;
                largest = largest.max(Some(found));
            }
        }
        match largest {
            Some((bytes, largest)) => {
                Err(MigrationError::ValuesTooLarge { count, largest, bytes, bytes_max })
            }
            None => Ok(()),
        }
    }

    /// Makes the target's values those of the source, unless something has to end first.
    pub(super) async fn copy_values(&self, change: &Change) -> Result<Option<Waiting>, MigrationError> {
        if let Some(name) = self.fence_out_interrupted_batch().await? {
            return Ok(Some(Waiting::InterruptedCopy { name }));
        }
        let mut compared = HashSet::new();
        self.copy_names_of(Side::Source, change, &mut compared).await?;
        // A name that was removed from the source has left no mark there.
        if self.is_target_an_older_copy().await? {
            self.copy_names_of(Side::Target, change, &mut compared).await?;
        }
        Ok(None)
    }

    /// Whether this migration reverses a finished one, so that the source's values replace all of the target's. In any other
    /// case, such as after a data loss or an abort, the target may have the only copy of a value.
    async fn is_target_an_older_copy(&self) -> Result<bool, MigrationError> {
        let Some(left) = Place { part: Part::Out, ..self.place(Side::Target)? }.read().await? else {
            return Ok(false);
        };
        let arrived = Place { part: Part::In, ..self.place(Side::Source)? }.read().await?;
        Ok(left.stage == Stage::Target
            && arrived.is_some_and(|record| record.stage == Stage::Target && record.is_pair_of(&left)))
    }

    /// Copies the names that `side` lists, except those that were `compared` already.
    async fn copy_names_of(
        &self,
        side: Side,
        change: &Change,
        compared: &mut HashSet<LeaseName>,
    ) -> Result<(), MigrationError> {
        let mut chunks = pin!(moving(self.movable(side)?).chunks(NAMES_AT_ONCE));
        while let Some(names) = chunks.next().await {
            let mut names: Vec<LeaseName> = names.into_iter().collect::<Result<_, _>>()?;
            names.retain(|name| !compared.contains(name));
            if compared.len() < REMEMBERED_MAX {
                compared.extend(names.iter().cloned());
            }
            self.copy_names(change, names).await?;
        }
        Ok(())
    }

    async fn copy_names(&self, change: &Change, mut names: Vec<LeaseName>) -> Result<(), MigrationError> {
        let (from, to) = (self.values(Side::Source)?, self.values(Side::Target)?);
        for _ in 0..LOOKS_MAX {
            let compared = try_join_all(names.into_iter().map(|name| compare(from, to, name))).await?;
            let different: Vec<Difference> = compared.into_iter().flatten().collect();
            if different.is_empty() {
                return Ok(());
            }
            let writes = different.iter().filter_map(|one| Some((one.name.to_string(), one.token()?.get())));
            let batch = Batch { id: OwnerId::random().to_hex(), writes: writes.collect() };
            let text = serde_json::to_vec(&batch).unwrap_or_default();
            self.place(Side::Source)?.put_beside(change, BATCH, &text).await?;
            try_join_all(different.iter().map(|one| one.write(to))).await?;
            self.mark_done(&batch).await?;
            names = different.into_iter().map(|one| one.name).collect();
        }
        let message = "the fenced values of this name change faster than they can be copied; the stage is unchanged. Retry when its holder writes less";
        // why: the target's values count only after the switch.
        let error = BackendError::refusal(ErrorKind::Unavailable, "migrate", "copy", message);
        Err(names.iter().take(1).fold(error, BackendError::with_name).into())
    }

    async fn mark_done(&self, batch: &Batch) -> Result<(), MigrationError> {
        let source = self.values(Side::Source)?;
        Ok(source.put(&reserved(DONE), BATCH, batch.id.as_bytes(), Token::FIRST).await.map(drop)?)
    }

    /// Makes the target reject the writes of a batch that is not done. Returns a lease that prevents this, because its own
    /// writes would be rejected too.
    async fn fence_out_interrupted_batch(&self) -> Result<Option<LeaseName>, MigrationError> {
        let (source, target) = (self.values(Side::Source)?, self.values(Side::Target)?);
        let found = source.get(&Place::name(), BATCH).await?;
        let Some(batch) = found.and_then(|found| serde_json::from_slice::<Batch>(&found.value).ok()) else {
            return Ok(None);
        };
        if source.get(&reserved(DONE), BATCH).await?.is_some_and(|done| done.value == batch.id.as_bytes()) {
            return Ok(None);
        }
        for side in [Side::Source, Side::Target] {
            let mut walk = Walk::new(self.admin(side)?);
            while let Some(taken) = walk.next().await? {
                let token = taken.holder().map(|holder| granted_token(holder).get());
                if batch.writes.iter().any(|(_, written)| Some(*written) == token) {
                    return Ok(Some(taken.name));
                }
            }
        }
        for (name, token) in &batch.writes {
            if let (Ok(name), Ok(above)) =
                (LeaseName::new(name.as_str()), Token::new(token.saturating_add(1)))
            {
                let _ = target.advance(&name, above).await?;
            }
        }
        self.mark_done(&batch).await.map(|()| None)
    }
}

/// The size of a name's values, as [`Profile::fenced_bytes_max`](leasehold_core::backend::Profile::fenced_bytes_max) counts it.
async fn stored_bytes(store: &dyn FencedStore, name: &LeaseName) -> Result<usize, BackendError> {
    let quoted = |text: &str| serde_json::Value::from(text).to_string().len();
    let mut bytes = quoted(name.as_str());
    for key in store.list(name, "").await? {
        if let Some(found) = store.get(name, &key).await? {
            bytes += quoted(&key) + found.value.len().div_ceil(3) * 4 + 48;
        }
    }
    Ok(bytes)
}

async fn compare(
    from: &dyn FencedStore,
    to: &dyn FencedStore,
    name: LeaseName,
) -> Result<Option<Difference>, BackendError> {
    let (here, there) = try_join(Kept::read(from, &name), Kept::read(to, &name)).await?;
    Ok((!there.is_as(&here)).then_some(Difference { name, here, there }))
}

/// Refuses every later write in the source: all its tokens are below `floor`.
pub(super) async fn close(
    store: &dyn FencedStore,
    names: NameStream<'_>,
    floor: Token,
) -> Result<(), BackendError> {
    let close_name = |name: LeaseName| async move { store.advance(&name, floor).await.map(drop) };
    names.try_for_each_concurrent(NAMES_AT_ONCE, close_name).await
}
