//! What a migration asks of a store.
//!
//! Every store refuses a grant when its epoch has no token left above the floor of all names, in the same atomic step as
//! the grant. So a store is sealed by raising that floor to the last token of an epoch, and reopened by raising it into
//! a later one. A client that never heard of migrations is refused as well. Renewals and releases go on.
//!
//! Floors only rise. A seal or a reopening that arrives late therefore changes nothing.

use futures_util::{StreamExt, TryStreamExt, stream};

use super::record::{MigrationRecord, Part, Place};
use super::stage::Stage;
use crate::contract::movable::NameStream;
use crate::{BackendError, LeaseBackend, LeaseName, Page, Token};

/// A [`NameStream`] over a sorted table. `page` reads at most [`Page::LIMIT_MAX`] keys after the one that it
/// is given, which is empty at first. Keys that are not lease names are skipped.
pub fn paged_names<'a, F>(page: impl Fn(String) -> F + Send + 'a) -> NameStream<'a>
where
    F: Future<Output = Result<Vec<String>, BackendError>> + Send + 'a,
{
    let pages = stream::try_unfold(Some(String::new()), move |after| {
        let reading = after.map(&page);
        async move {
            let Some(reading) = reading else { return Ok::<_, BackendError>(None) };
            let keys = reading.await?;
            let after = keys.last().filter(|_| keys.len() >= Page::LIMIT_MAX).cloned();
            Ok(Some((
                stream::iter(keys.into_iter().filter_map(|key| LeaseName::new(key).ok()).map(Ok)),
                after,
            )))
        }
    });
    pages.try_flatten().boxed()
}

/// Whether a migration has sealed `store`. Raising its epoch would reopen it, although clients have moved to another store.
///
/// # Errors
/// As [`LeaseBackend::inspect`]; the effect is always none.
///
/// # Cancel safety
/// Dropping the future has no side effects.
pub async fn is_sealed(store: &dyn LeaseBackend) -> Result<bool, BackendError> {
    let stage = record_in(store, Part::Out).await?.map(|record| record.stage);
    Ok(matches!(stage, Some(Stage::Sealed | Stage::Draining | Stage::Target)))
}

/// Whether `store` is the target of a migration that is prepared or started, and not finished. A client that uses it alone
/// does not exclude the clients of the source. [`guard_target`](super::guard_target) applies this check.
///
/// # Errors
/// As [`LeaseBackend::inspect`]; the effect is always none.
///
/// # Cancel safety
/// Dropping the future has no side effects.
pub async fn is_unfinished_target(store: &dyn LeaseBackend) -> Result<bool, BackendError> {
    Ok(record_in(store, Part::In).await?.is_some_and(|record| record.is_unfinished()))
}

/// Whether clients may hold this store's names in another store too.
pub(crate) async fn is_migrating(store: &dyn LeaseBackend) -> Result<bool, BackendError> {
    let is_source = record_in(store, Part::Out).await?.is_some_and(|record| record.stage != Stage::Source);
    Ok(is_source || is_unfinished_target(store).await?)
}

/// What a part of the record says; none where there is no record, or the store cannot take part in a migration.
async fn record_in(store: &dyn LeaseBackend, part: Part) -> Result<Option<MigrationRecord>, BackendError> {
    let facets = store.facets();
    let (Some(values), Some(_)) = (facets.fenced, facets.movable) else { return Ok(None) };
    Place { store: values, backend: store.profile().name, part }.read().await
}

/// Whether raising the floor of all names to `floor` seals a store that is in `epoch`, or reopens it. A store
/// that computes tokens from a base and its own counter replaces the base in that case, and otherwise only
/// raises it.
pub fn moves_seal(epoch: u64, is_sealed: bool, floor: Token) -> bool {
    if floor.is_seal() { floor.epoch() >= epoch } else { is_sealed && floor.epoch() > epoch }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_page_is_read_only_when_its_first_name_is_needed() {
        // The last key of the first page is no name: the next page begins after it all the same.
        let key = |n: usize| format!("{n:05}{}", if n == Page::LIMIT_MAX - 1 { "\0" } else { "" });
        let (all, reads) = (Page::LIMIT_MAX * 5 / 2, AtomicUsize::new(0));
        let mut names = paged_names(|after| {
            reads.fetch_add(1, Ordering::Relaxed);
            std::future::ready(Ok((0..all)
                .map(key)
                .filter(|key| *key > after)
                .take(Page::LIMIT_MAX)
                .collect()))
        });
        for n in (0..all).filter(|n| *n != Page::LIMIT_MAX - 1) {
            let name = names.try_next().await.expect("answered").expect("one more");
            assert_eq!((name.as_str(), reads.load(Ordering::Relaxed)), (&*key(n), n / Page::LIMIT_MAX + 1));
        }
        assert!(names.next().await.is_none());
    }
}
