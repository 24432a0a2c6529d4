//! The calls that every store's own tests make: acquire, renew and release under fresh owners, on any backend.
//!
//! The suite judges what all stores promise. What one store alone does (its keys, its reconnects, its errors) is tested
//! in its own crate, with these. They panic where the store does not answer as the name of the function says.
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
mod line;

pub use closing::close_amid_calls;
pub use failing::{all_that_is_shown, errors_of_every_call};
pub use line::{
    line_closes_a_gap, line_is_served_in_order, line_passes_over_the_dead, stand_in_line, wait_in_line,
};

/// A TTL that no test waits for.
pub const TTL: Duration = Duration::from_secs(30);

/// How long [`until`] pauses between two looks.
const PAUSE: Duration = Duration::from_millis(2);

/// A legal name.
pub fn name(text: &str) -> LeaseName {
    text.parse().expect("a legal name")
}

/// A legal token.
pub fn token(n: u64) -> Token {
    Token::new(n).expect("a legal token")
}

/// The boot clock now.
pub fn now() -> BootTime {
    SystemClock.now()
}

/// A request by a new owner.
pub fn request(text: &str, ttl: Duration) -> AcquireRequest {
    AcquireRequest::new(name(text), OwnerId::random(), ttl, now())
}

/// One attempt, sent now.
///
/// # Errors
/// What the backend answers.
pub async fn try_attempt(
    backend: &dyn LeaseBackend,
    request: &AcquireRequest,
) -> Result<Attempt, BackendError> {
    let mut request = request.clone();
    request.sent_at = now();
    backend.acquire(&request).await
}

/// One attempt, sent now, that the store answers.
pub async fn attempt(backend: &dyn LeaseBackend, request: &AcquireRequest) -> Attempt {
    try_attempt(backend, request).await.expect("acquire answers")
}

/// The grant of a request that nobody stands in the way of.
pub async fn granted(backend: &dyn LeaseBackend, request: &AcquireRequest) -> Grant {
    match attempt(backend, request).await {
        Attempt::Granted(grant) => grant,
        Attempt::Held(seen) => panic!("{:?} is held: {seen:?}", request.name),
    }
}

/// The grant of a free name to a new owner.
pub async fn grant(backend: &dyn LeaseBackend, text: &str, ttl: Duration) -> Grant {
    granted(backend, &request(text, ttl)).await
}

/// What a new owner is told of a name that is held.
pub async fn refusal(backend: &dyn LeaseBackend, text: &str, ttl: Duration) -> Contention {
    match attempt(backend, &request(text, ttl)).await {
        Attempt::Held(seen) => seen,
        Attempt::Granted(grant) => panic!("{text} was granted twice: {grant:?}"),
    }
}

/// A release that the store answers.
pub async fn release(backend: &dyn LeaseBackend, grant: &Grant) -> Released {
    backend.release(&ReleaseRequest::new(grant.claim(), now())).await.expect("release answers")
}

/// One renewal of one lease, for its own TTL, sent now.
///
/// # Errors
/// What the backend answers.
pub async fn try_renew(backend: &dyn LeaseBackend, grant: &Grant) -> Result<RenewAnswer, BackendError> {
    let mut answers = backend.renew(&[Renewal::new(grant.claim(), grant.ttl, now())]).await;
    assert_eq!(answers.len(), 1, "one answer for one renewal");
    answers.remove(0)
}

/// A renewal that the store answers.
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

/// Does what a quorum asks of its nodes: the store knows its largest token, and raises the floor of all names only while
/// the grant stands that it is told.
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

/// Asks again and again until there is an answer, which is returned with the time it took. `bound` is far above what is
/// expected, for slow machines.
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

/// Shows "safe with fencing" on a store that has forgotten `old`: the name is granted again with a larger token, the fence
/// refuses the old one, and the old holder learns of the loss by its next renewal.
///
/// # Panics
/// When any of this is not so.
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
