//! A fence in memory: the check that a resource makes, in its smallest form.

use std::collections::BTreeMap;
use std::fmt;

use crate::types::sync::{AtomicU64, Ordering};
use crate::{BackendError, Fenced, FencedStore, FencedValue, LeaseName, Stale, Token};

/// A fence for a resource in this process. It keeps the highest token that the resource has accepted.
///
/// ```
/// use leasehold_core::{FencePost, Token};
/// let post = FencePost::new();
/// let (old, new) = (Token::new(7)?, Token::new(8)?);
/// assert!(post.accept(new).is_ok());
/// let stale = post.accept(old).unwrap_err();
/// assert_eq!((stale.presented, stale.highest), (old, new));
/// # Ok::<(), leasehold_core::TokenError>(())
/// ```
#[derive(Default)]
pub struct FencePost(AtomicU64);

impl FencePost {
    /// Creates a fence that has accepted no token yet.
    pub fn new() -> Self {
        FencePost(AtomicU64::new(0))
    }

    /// Accepts and records `token`, unless a larger one was already accepted.
    ///
    /// The check and the write that it guards must be atomic, so call this under the lock that protects the
    /// resource.
    ///
    /// # Errors
    /// [`Stale`] if a larger token was already accepted.
    pub fn accept(&self, token: Token) -> Result<(), Stale> {
        let highest = self.0.fetch_max(token.get(), Ordering::AcqRel);
        match Token::new(highest) {
            Ok(highest) if highest > token => Err(Stale { presented: token, highest }),
            _ => Ok(()),
        }
    }

    /// The highest token accepted so far.
    pub fn highest(&self) -> Option<Token> {
        Token::new(self.0.load(Ordering::Acquire)).ok()
    }
}

impl fmt::Debug for FencePost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FencePost").field(&self.highest()).finish()
    }
}

/// One of the three writes of a [`FencedStore`].
#[derive(Clone, Copy, Debug)]
pub enum FencedWrite<'a> {
    /// [`FencedStore::advance`].
    Advance,
    /// [`FencedStore::put`], with the key and the value.
    Put(&'a str, &'a [u8]),
    /// [`FencedStore::purge`].
    Purge,
}

impl FencedWrite<'_> {
    /// Changes the values of a name whose mark has accepted `token`.
    pub fn apply(self, values: &mut BTreeMap<String, FencedValue>, token: Token) {
        match self {
            FencedWrite::Advance => {}
            FencedWrite::Put(key, value) => {
                values.insert(key.to_owned(), FencedValue { value: value.to_vec(), token });
            }
            FencedWrite::Purge => values.clear(),
        }
    }

    /// Makes this write in the store `to`.
    ///
    /// # Errors
    /// As [`FencedStore::put`].
    pub async fn send(
        self,
        to: &dyn FencedStore,
        name: &LeaseName,
        token: Token,
    ) -> Result<Fenced, BackendError> {
        match self {
            FencedWrite::Advance => to.advance(name, token).await,
            FencedWrite::Put(key, value) => to.put(name, key, value, token).await,
            FencedWrite::Purge => to.purge(name, token).await,
        }
    }
}

/// The highest token that `store` has seen under `name`: the smallest one is refused with it.
pub async fn high_water_mark(store: &dyn FencedStore, name: &LeaseName) -> Result<Token, BackendError> {
    let refused = store.advance(name, Token::FIRST).await?.accepted().err();
    Ok(refused.map_or(Token::FIRST, |stale| stale.highest))
}
