//! Checks of requests that several stores make alike. `store` is the name of the backend's profile.

use leasehold_core::{AcquireRequest, BackendError, ErrorKind, ForceRelease, Token};

use crate::Errors;

/// Longest text that is kept of who forced a release, and of why.
const NOTE_BYTES_MAX: usize = 1024;

/// Checks the size of a forced release's author and reason.
///
/// # Errors
/// [`ErrorKind::ConfigInvalid`] if either is too long.
pub fn force_release(store: &'static str, request: &ForceRelease) -> Result<(), BackendError> {
    for (what, bytes) in [("the author", request.by.len()), ("the reason", request.reason.len())] {
        if bytes > NOTE_BYTES_MAX {
            let message = format!(
                "the text that records {what} has {bytes} bytes and the limit is {NOTE_BYTES_MAX}: nothing was released"
            );
            return Err(Errors::new(store).refused("force_release", ErrorKind::ConfigInvalid, message));
        }
    }
    Ok(())
}

/// Checks an acquire by the owner that holds the name with `token`, on a store that cannot change a grant's token.
///
/// # Errors
/// [`ErrorKind::TokenRegression`] if the request asks for a larger token.
pub fn reacquire(store: &'static str, request: &AcquireRequest, token: Token) -> Result<(), BackendError> {
    if request.token_floor.is_some_and(|floor| floor >= token) {
        let message = "this owner's grant has a token below the requested floor, and on this store a held grant \
             keeps its token: release it and acquire it again";
        return Err(Errors::new(store).refused("acquire", ErrorKind::TokenRegression, message));
    }
    Ok(())
}
