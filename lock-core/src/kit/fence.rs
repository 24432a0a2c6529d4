//! A fence in memory: the check that a resource makes, in its smallest form.

use std::fmt;

use crate::types::sync::{AtomicU64, Ordering};
use crate::{Stale, Token};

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
