//! How fenced values get from the source to the target.
//!
//! Clients that lock both stores write to both, the source first. So once nobody locks the source alone, a name's values
//! have only to be made equal once: read both sides, write what differs under its own token, and look again until
//! nothing does. A holder who writes meanwhile is seen by that look, since its write is in the source first.
//!
//! After the switch the source's values are out of date. So a coordinator confirms its turn between reading and writing, and
//! writes under the mark that it read before: the write of one that was overtaken after that is refused by any later holder's.

use std::collections::BTreeMap;

use futures_util::future::{join, ready};
use futures_util::{StreamExt, TryStreamExt};

use super::movable::{Movable, NameStream};
use super::record::{Change, Place, RESERVED};
use crate::{BackendError, Effect, ErrorKind, Fenced, FencedStore, LeaseName, Token};

/// Names that are compared at the same time.
const NAMES_AT_ONCE: usize = 32;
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
        Ok(Kept { mark: mark(store, name).await?, values })
    }

    /// Whether it has all that `other` has, and nothing else.
    fn is_as(&self, other: &Kept) -> bool {
        let bytes = |kept: &Kept| -> Vec<_> {
            kept.values.iter().map(|(key, (value, _))| (key.clone(), value.clone())).collect()
        };
        self.mark >= other.mark && bytes(self) == bytes(other)
    }
}

/// The highest token that was seen under a name: the smallest one is refused with it.
async fn mark(store: &dyn FencedStore, name: &LeaseName) -> Result<Token, BackendError> {
    Ok(match store.advance(name, Token::FIRST).await? {
        Fenced::Accepted => Token::FIRST,
        Fenced::Stale(stale) => stale.highest,
    })
}

/// The names whose values move: not those that migrations keep for themselves.
pub(super) fn moving(store: &dyn Movable) -> NameStream<'_> {
    store.fenced_names().try_filter(|name| ready(!name.as_str().starts_with(RESERVED))).boxed()
}

/// Makes the target's values those of the source, and compares them. `from` is the source's record, where `change` began.
pub(super) async fn copy(
    from: Place<'_>,
    change: &Change,
    to: &dyn FencedStore,
    names: NameStream<'_>,
) -> Result<(), BackendError> {
    names.try_for_each_concurrent(NAMES_AT_ONCE, |name| copy_name(from, change, to, name)).await
}

async fn copy_name(
    from: Place<'_>,
    change: &Change,
    to: &dyn FencedStore,
    name: LeaseName,
) -> Result<(), BackendError> {
    let name = &name;
    for _ in 0..LOOKS_MAX {
        let (here, there) = join(Kept::read(from.store, name), Kept::read(to, name)).await;
        let (here, mut there) = (here?, there?);
        if there.is_as(&here) {
            return Ok(());
        }
        from.confirm(change).await?;
        if there.values.keys().any(|key| !here.values.contains_key(key)) {
            // Deleted in the source, or left over from an earlier move the other way.
            if to.purge(name, there.mark).await? != Fenced::Accepted {
                continue;
            }
            there.values.clear();
        }
        // The older ones first: each is accepted under its own token then.
        let is_missing = |(key, (value, _)): &(&String, &(Vec<u8>, Token))| {
            there.values.get(*key).is_none_or(|(other, _)| other != value)
        };
        let mut missing: Vec<_> = here.values.iter().filter(is_missing).collect();
        missing.sort_by_key(|(_, (_, token))| *token);
        for (key, (value, token)) in missing {
            // Who locks both stores has written here already.
            if to.put(name, key, value, (*token).max(there.mark)).await? != Fenced::Accepted {
                break;
            }
        }
        // A larger mark is that of a holder who writes to both.
        let _ = to.advance(name, here.mark).await?;
    }
    let message = "the fenced values of this name change faster than they can be copied; the fleet stays where it is. Go on when its holder writes less";
    // why: the target's values count only after the switch.
    let error = BackendError::new(ErrorKind::Unavailable, Effect::None, "migrate", "copy", message);
    Err(error.with_name(name))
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
