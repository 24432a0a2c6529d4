//! Helpers for a backend's own tests: acquire, renew and release with fresh owners, on any backend.
//!
//! The suite checks the guarantees that all stores share. Use these helpers in a backend's crate to test what
//! is specific to its store, such as keys, reconnects and errors. A helper panics if the store does not
//! respond as the helper's name implies.
//!
//! ```
//! use std::time::Duration;
//! use leasehold_conformance::fixtures::{grant, refusal, release};
//! use leasehold_core::{MemoryBackend, Released, Watchdog};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! let watchdog = Watchdog::start().unwrap();
//! let backend = MemoryBackend::new(watchdog.context());
//! let held = grant(&backend, "n", Duration::from_secs(5)).await;
//! refusal(&backend, "n", Duration::from_secs(5)).await;
//! assert!(matches!(release(&backend, &held).await, Released::Released));
//! # }
//! ```

use std::time::{Duration, Instant};

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, Clock, Contention, Fenced, Grant, LeaseBackend,
    LeaseName, OwnerId, ReleaseRequest, Released, RenewAnswer, Renewal, SystemClock, Token,
};

mod closing;
mod failing;
mod flush;
pub(crate) mod joining;
mod line;

pub use closing::close_amid_calls;
pub use failing::{all_that_is_shown, errors_of_every_call};
pub use flush::repeat_waits_for_the_flush;
pub use joining::{Observer, join_queue};
pub use line::{
    join_line, line_closes_a_gap, line_is_served_in_order, line_passes_over_the_dead, stand_in_line,
    wait_in_line,
};

/// A TTL that is longer than any test waits.
pub const TTL: Duration = Duration::from_secs(30);

/// How long [`until`] pauses between two looks.
const PAUSE: Duration = Duration::from_millis(2);

/// Creates a name from valid input.
pub fn name(text: &str) -> LeaseName {
    text.parse().expect("a legal name")
}

/// Creates a token from valid input.
pub fn token(n: u64) -> Token {
    Token::new(n).expect("a legal token")
}

/// The current time on the boot clock.
pub fn now() -> BootTime {
    SystemClock.now()
}

/// A request by a new owner.
pub fn request(text: &str, ttl: Duration) -> AcquireRequest {
    AcquireRequest::new(name(text), OwnerId::random(), ttl, now())
}

/// Sends one attempt.
///
/// # Errors
/// The backend's error.
pub async fn try_attempt(
    backend: &dyn LeaseBackend,
    request: &AcquireRequest,
) -> Result<Attempt, BackendError> {
    let mut request = request.clone();
    request.sent_at = now();
    backend.acquire(&request).await
}

/// Sends one attempt, and panics on an error.
pub async fn attempt(backend: &dyn LeaseBackend, request: &AcquireRequest) -> Attempt {
    try_attempt(backend, request).await.expect("acquire answers")
}

/// Sends a request that must be granted.
pub async fn granted(backend: &dyn LeaseBackend, request: &AcquireRequest) -> Grant {
    match attempt(backend, request).await {
        Attempt::Granted(grant) => grant,
        Attempt::Held(seen) => panic!("{:?} is held: {seen:?}", request.name),
    }
}

/// Acquires a free name for a new owner.
pub async fn grant(backend: &dyn LeaseBackend, text: &str, ttl: Duration) -> Grant {
    granted(backend, &request(text, ttl)).await
}

/// Tries to acquire a held name for a new owner, and returns the refusal.
pub async fn refusal(backend: &dyn LeaseBackend, text: &str, ttl: Duration) -> Contention {
    match attempt(backend, &request(text, ttl)).await {
        Attempt::Held(seen) => seen,
        Attempt::Granted(grant) => panic!("{text} was granted twice: {grant:?}"),
    }
}

/// Releases a grant, and panics on an error.
pub async fn release(backend: &dyn LeaseBackend, grant: &Grant) -> Released {
    backend.release(&ReleaseRequest::new(grant.claim(), now())).await.expect("release answers")
}

/// Renews one grant for its own TTL.
///
/// # Errors
/// The backend's error.
pub async fn try_renew(backend: &dyn LeaseBackend, grant: &Grant) -> Result<RenewAnswer, BackendError> {
    let mut answers = backend.renew(&[Renewal::new(grant.claim(), grant.ttl, now())]).await;
    assert_eq!(answers.len(), 1, "one answer for one renewal");
    answers.remove(0)
}

/// Renews one grant, and panics on an error.
pub async fn renew(backend: &dyn LeaseBackend, grant: &Grant) -> RenewAnswer {
    try_renew(backend, grant).await.expect("renew answers")
}

/// The anchor of a renewal that succeeded.
pub fn anchor(answer: &RenewAnswer) -> BootTime {
    match answer {
        RenewAnswer::Renewed { anchor, .. } => *anchor,
        other => panic!("not renewed: {other:?}"),
    }
}

/// Checks what a quorum requires of its nodes: the store reports its highest token, and raises the floor of
/// all names only while the given grant is still held.
pub async fn serve_a_quorum(backend: &dyn LeaseBackend) {
    let member = backend.facets().member.expect("it can be a node");
    let (held, other) = (grant(backend, "held", TTL).await, grant(backend, "other", TTL).await);
    release(backend, &other).await;
    let highest = member.highest_token().await.expect("the store answers");
    assert!(highest >= Some(held.token.max(other.token)), "{highest:?} after {}", other.token);
    let far = token(held.token.get() + 1_000_000_000_000);
    let raise = async |name: &LeaseName, token: Token| {
        member.raise_floor_while(name, token, far).await.expect("the store answers")
    };
    let next = async |text: &str| {
        let grant = grant(backend, text, TTL).await;
        release(backend, &grant).await;
        grant.token
    };
    for (name, wrong) in [(&held.name, token(held.token.get() - 1)), (&name("nobody"), held.token)] {
        assert!(!raise(name, wrong).await, "{name} is not held under {wrong}");
        assert!(next("other").await < far, "raised all the same");
    }
    assert!(raise(&held.name, held.token).await, "{} is held", held.name);
    for name in ["other", "new"] {
        assert!(next(name).await > far, "{name} has the old floor");
    }
    assert!(matches!(renew(backend, &held).await, RenewAnswer::Renewed { .. }), "the holder keeps it");
    release(backend, &held).await;
    assert!(!raise(&held.name, held.token).await, "it was released");
}

/// Polls until there is a result, and returns it with the elapsed time. Set `bound` far above the expected
/// time, to allow for slow machines.
pub async fn until<T>(
    what: &str,
    bound: Duration,
    mut look: impl AsyncFnMut() -> Option<T>,
) -> (T, Duration) {
    let started = Instant::now();
    loop {
        if let Some(found) = look().await {
            return (found, started.elapsed());
        }
        assert!(started.elapsed() < bound, "{what}: not within {bound:?}");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asserts that a store that has lost `old` is still safe with fencing: the name is granted again with a
/// larger token, the fence rejects the old token, and the old holder's next renewal reports the loss.
///
/// # Panics
/// Panics if any of these does not hold.
pub async fn assert_fenced_out(backend: &dyn LeaseBackend, old: &Grant) {
    let next = grant(backend, old.name.as_str(), TTL).await;
    assert!(next.token > old.token, "token {} after {}", next.token, old.token);
    let fence = backend.facets().fenced.expect("the store keeps fenced values");
    assert_eq!(fence.advance(&old.name, next.token).await.expect("answered"), Fenced::Accepted);
    let late = fence.advance(&old.name, old.token).await.expect("answered");
    assert!(matches!(late, Fenced::Stale(_)), "{late:?}");
    let renewed = renew(backend, old).await;
    assert!(matches!(renewed, RenewAnswer::Lost(_)), "{renewed:?}");
}
