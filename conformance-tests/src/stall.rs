//! Stalls a call at each of its requests in turn, while a rival overtakes it or its connection breaks.
//!
//! A *scene* prepares a name, makes one call through [`Trial::interleave`] or [`Trial::break_off`], and checks the result. A first
//! client counts the call's requests. Then, for every k, a new client plays the scene with its k-th and all
//! later requests held. Behind a proxy, each client first plays it unhindered, so that statements are prepared
//! and sessions open.

use std::cell::Cell;
use std::convert::Infallible;
use std::fmt;
use std::future::pending;
use std::pin::{Pin, pin};
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{MaybeDone, maybe_done};
use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, Claim, Grant, LeaseBackend, LeaseName, ReleaseRequest,
};
use leasehold_fault_proxy::{Action, When};

use crate::case::{check, in_time};
use crate::valve::{Armed, Valve};
use crate::{Bench, Failed, Node};

/// Stalled clients at a time. Each has its own connections: see `budget.rs`.
const CLIENTS_AT_ONCE: usize = 3;
/// A call is stalled at no more requests than this. One that scans a store or asks a quorum can have hundreds.
const STALLS_MAX: usize = 18;
/// Plays of a scene in which a slow machine may let the grant expire before the call has reached its request.
const PLAYS_MAX: u32 = 4;
/// A stalled client may block a name for this many TTLs: its grant, a kept period, and a session's grace.
const BLOCKS_FOR_TTLS: u32 = 3;
/// Between two attempts of the rival, in real time.
const RETRY_AFTER: Duration = Duration::from_millis(25);
/// In virtual time, a call that takes this long is probably waiting for a timer, and time skips ahead. Only once: if the
/// call was merely slow, it may time out, and is repeated.
const WAITS_AFTER: Duration = Duration::from_millis(25);
/// A call ends this long after its requests were delivered, at the latest.
const CALL_MAX: Duration = Duration::from_secs(15);
/// How long the store stays unreachable for a call that keeps trying. One that gives up at a refusal needs milliseconds.
const OUTAGE_MAX: Duration = Duration::from_millis(250);

/// One client's part in a scene.
pub(crate) struct Trial<'a> {
    pub(crate) bench: &'a Bench,
    /// The client that stalls.
    pub(crate) client: Node,
    /// A client that does not, shared by all trials.
    pub(crate) rival: &'a Node,
    valve: Valve,
    scope: Scope,
    /// The call, in words.
    call: String,
    /// The request to hold, from 1; `None` to count them.
    hold: Cell<Option<u64>>,
    /// What the last play came to; `None` if it proved nothing.
    played: Cell<Option<Played>>,
}

#[derive(Clone, Copy)]
struct Played {
    requests: u64,
    was_held: bool,
}

/// What a stalled call and its rival came to.
pub(crate) struct Overtaken<A, R> {
    /// The call's result, if it got one.
    pub(crate) answer: Option<A>,
    pub(crate) rival: R,
}

/// What is lost when a connection breaks at a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The request, by a reset.
    Request,
    /// Its response, by an orderly close.
    Response,
    /// Its response, by a reset, and the call gets no new connection to find out what has happened.
    ResponseAndStore,
}

/// What a call came to whose connection broke.
pub(crate) struct BrokenOff<A, S> {
    pub(crate) result: Result<A, BackendError>,
    /// What the store showed just before a response was lost.
    pub(crate) seen: Option<S>,
}

/// How a scene uses the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Its own names, so trials run concurrently.
    Name,
    /// As `Name`, through the proxy, whose connections the scene breaks.
    Link,
    /// The whole namespace, so trials run one by one.
    Namespace,
    /// As `Namespace`, with a call that a backend may answer without any request.
    OptionalCall,
}

/// Plays `scene` for every variant, and for every request of its call. A variant prints as that call.
pub(crate) async fn at_every_request<V: Copy + fmt::Display>(
    bench: &Bench,
    scope: Scope,
    variants: &[V],
    scene: impl AsyncFn(&Trial<'_>, V) -> Result<(), Failed>,
) -> Result<(), Failed> {
    let rival = bench.node().await?;
    // Opens its connections now, because an acquire with a short TTL has little time for that.
    rival.is_free(&bench.name()).await?;
    // Virtual time is shared: one trial's wait would expire the grants of another.
    let at_once = if matches!(scope, Scope::Name | Scope::Link) && bench.manual().is_none() {
        CLIENTS_AT_ONCE
    } else {
        1
    };
    let trial = async |variant: V, hold: Option<u64>| {
        let (client, valve) = match scope {
            Scope::Link => Valve::through_proxy(bench).await?,
            _ => Valve::connect(bench).await?,
        };
        let (call, played) = (variant.to_string(), Cell::default());
        let trial = Trial { bench, client, rival: &rival, valve, scope, call, hold: Cell::default(), played };
        if matches!(trial.valve, Valve::Proxy(_)) {
            scene(&trial, variant).await?;
        }
        trial.hold.set(hold);
        let played = trial.play(async || scene(&trial, variant).await).await?;
        bench.retire(&trial.client).await;
        Ok::<_, Failed>(played)
    };
    let all = async {
        let counting = stream::iter(variants).map(|variant| trial(*variant, None));
        let counted: Vec<Played> = counting.buffered(at_once).try_collect().await?;
        let mut random = Rng::with_seed(crate::seed::seed()?);
        let mut holds = Vec::new();
        for (at, played) in counted.iter().enumerate() {
            holds.extend(chosen(played.requests, &mut random).into_iter().map(|k| (at, k)));
        }
        let holding = stream::iter(holds)
            .map(async |(at, k)| Ok::<_, Failed>(trial(variants[at], Some(k)).await?.was_held.then_some(at)));
        let held: Vec<Option<usize>> = holding.buffer_unordered(at_once).try_collect().await?;
        for (at, variant) in variants.iter().enumerate() {
            check!(
                held.contains(&Some(at)) || scope == Scope::OptionalCall,
                "expected to hold a request of {variant}, but it sent none through the harness's proxy address or gate"
            );
        }
        Ok(())
    };
    bench.flowing(all).await
}

/// The requests to hold: all, or of a very long call the first and last ones and a random choice of the others.
fn chosen(requests: u64, random: &mut Rng) -> Vec<u64> {
    const ENDS: usize = STALLS_MAX / 3;
    let mut all: Vec<u64> = (1..=requests).collect();
    while all.len() > STALLS_MAX {
        all.remove(random.usize(ENDS..all.len() - ENDS));
    }
    all
}

impl Trial<'_> {
    /// Plays the scene until its call has met the state that the scene prepared.
    async fn play(&self, scene: impl AsyncFn() -> Result<(), Failed>) -> Result<Played, Failed> {
        for _ in 0..PLAYS_MAX {
            self.played.set(None);
            scene().await?;
            if let Some(played) = self.played.get() {
                return Ok(played);
            }
        }
        let call = &self.call;
        Err(Failed::timing(format!(
            "{call} failed or was slower than its grant's TTL, {PLAYS_MAX} times in a row"
        )))
    }

    /// The request that this play holds, from 1.
    pub(crate) fn request(&self) -> Option<u64> {
        self.hold.get()
    }

    /// Runs `call` until this trial's request is held. Returns `None` if the call has ended without that.
    async fn stall<A>(
        &self,
        prepared_until: BootTime,
        mut call: Pin<&mut MaybeDone<impl Future<Output = Result<A, BackendError>>>>,
    ) -> Result<Option<Armed<'_>>, Failed> {
        let armed = self.valve.close_after(self.hold.get().map_or(u64::MAX, |k| k - 1));
        tokio::select! {
            () = call.as_mut() => {}
            () = armed.holding() => {}
        }
        let was_held = armed.is_holding();
        let played = Played { requests: armed.requests(), was_held };
        self.played.set((self.bench.now() < prepared_until).then_some(played));
        if self.played.get().is_none() {
            self.bench.retries().note(&"its grant expired before the call had reached the store");
        }
        if was_held {
            return Ok(Some(armed));
        }
        if let Some(Err(error)) = call.take_output() {
            if !error.is_retryable() {
                return Err(error.into());
            }
            self.bench.retries().note(&error);
            self.played.set(None);
        }
        Ok(None)
    }

    /// Starts `call`. If this trial holds one of its requests, ends all of the client's connections there, and returns the
    /// call's result. `look` runs while a response that is about to be lost is held.
    pub(crate) async fn break_off<A, S>(
        &self,
        loss: Loss,
        call: impl Future<Output = Result<A, BackendError>>,
        look: impl Future<Output = Result<S, Failed>>,
    ) -> Result<Option<BrokenOff<A, S>>, Failed> {
        let Valve::Proxy(link) = &self.valve else {
            return Err(Failed::new("the scene needs `Scope::Link`"));
        };
        let mut call = pin!(maybe_done(call));
        let Some(armed) = self.stall(BootTime::MAX, call.as_mut()).await? else { return Ok(None) };
        let mut seen = None;
        if loss == Loss::Request {
            link.reset();
            drop(armed);
        } else {
            let response = link.always(When::reply().except_http2_control(), Action::Hold);
            drop(armed);
            tokio::select! {
                () = call.as_mut() => {}
                () = response.hit() => seen = Some(look.await?),
            }
            if loss == Loss::ResponseAndStore {
                link.reset_new();
                link.reset();
                let _ = tokio::time::timeout(OUTAGE_MAX, call.as_mut()).await;
            } else {
                link.cut();
            }
            link.heal();
        }
        let _ = tokio::time::timeout(CALL_MAX, call.as_mut()).await;
        let late = || {
            Failed::timing(format!("{self}: expected the call to end, but it still ran after {CALL_MAX:?}"))
        };
        Ok(Some(BrokenOff { result: call.take_output().ok_or_else(late)?, seen }))
    }

    /// Starts `call`. If this trial holds one of its requests, runs `overtake`, delivers the request, and
    /// returns both results. The state that the call is meant to find lasts until `prepared_until`.
    pub(crate) async fn interleave<A, R>(
        &self,
        prepared_until: BootTime,
        call: impl Future<Output = Result<A, BackendError>>,
        overtake: impl Future<Output = Result<R, Failed>>,
    ) -> Result<Option<Overtaken<A, R>>, Failed> {
        let mut call = pin!(maybe_done(call));
        let Some(armed) = self.stall(prepared_until, call.as_mut()).await? else { return Ok(None) };
        // The stalled client goes on as far as it can: it may time out, and close its connection.
        let stalled = async {
            call.as_mut().await;
            pending::<Infallible>().await
        };
        let rival = tokio::select! {
            rival = overtake => rival?,
            never = stalled => match never {},
        };
        let delivered = armed.open(self.bench);
        let ended = tokio::time::timeout(CALL_MAX, call.as_mut()).await.is_ok();
        in_time!(
            ended,
            "{self}: expected the call to end after the delivery, but it still ran after {CALL_MAX:?}"
        );
        delivered.await;
        Ok(Some(Overtaken { answer: call.take_output().and_then(Result::ok), rival }))
    }

    /// Repeats a call until it has a result. The stalled client may block it, but not for long.
    pub(crate) async fn eventually<T>(
        &self,
        what: &str,
        mut call: impl AsyncFnMut() -> Result<Option<T>, BackendError>,
    ) -> Result<T, Failed> {
        let (bench, ttl) = (self.bench, self.rival.ttl());
        let within = bench.patient(ttl * BLOCKS_FOR_TTLS);
        let end = bench.now() + within;
        let mut may_skip = true;
        loop {
            bench.go_on()?;
            let is_last = bench.now() >= end;
            let mut attempt = pin!(call());
            let mut result = None;
            if bench.manual().is_some() && std::mem::take(&mut may_skip) {
                result = tokio::time::timeout(WAITS_AFTER, attempt.as_mut()).await.ok();
                if result.is_none() {
                    bench.jump(ttl / 4).await;
                }
            }
            let result = match result {
                Some(result) => result,
                None => attempt.await,
            };
            let last = match result {
                Ok(Some(result)) => return Ok(result),
                Ok(None) => "was refused".to_owned(),
                Err(error) if error.is_retryable() => {
                    bench.retries().note(&error);
                    format!("failed ({error})")
                }
                Err(error) => return Err(error.into()),
            };
            in_time!(
                !is_last,
                "{self}: expected to {what} once the TTL of {ttl:?} was over, but the call still {last} after {within:?}. A \
                 stalled client must not block others, as an open transaction or a lock without a timeout does"
            );
            bench.jump(if bench.manual().is_some() { ttl / 4 } else { RETRY_AFTER }).await;
            bench.settle().await;
        }
    }

    /// The grant of `request`, as soon as the name is free.
    pub(crate) async fn granted(&self, node: &Node, request: &AcquireRequest) -> Result<Grant, Failed> {
        let mut request = request.clone();
        let what = format!("acquire {}", request.name);
        let acquire = async || {
            request.sent_at = self.bench.now();
            Ok(match node.store.acquire(&request).await? {
                Attempt::Granted(grant) => Some(grant),
                Attempt::Held(_) => None,
            })
        };
        self.eventually(&what, acquire).await
    }

    /// The stalling client's grant of `name`, with the TTL that expires during a case.
    pub(crate) async fn grant(&self, name: &LeaseName) -> Result<Grant, Failed> {
        self.granted(&self.client, &self.client.request(name, self.client.ttl())).await
    }

    /// The rival's grant of `name`, as soon as the name is free.
    pub(crate) async fn succeed(&self, name: &LeaseName) -> Result<Successor, Failed> {
        let grant = self.granted(self.rival, &self.rival.request(name, self.rival.long_ttl())).await?;
        Ok(Successor { grant, since: self.bench.now() })
    }

    /// Ends whatever `claim` holds.
    pub(crate) async fn release(&self, node: &Node, claim: &Claim) -> Result<(), Failed> {
        let release = async || {
            node.store.release(&ReleaseRequest::new(claim.clone(), self.bench.now())).await.map(|_| Some(()))
        };
        self.eventually(&format!("release {}", claim.name), release).await
    }
}

/// The situation, as the start of a failure message.
impl fmt::Display for Trial<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.hold.get() {
            Some(k) if self.scope == Scope::Link => write!(f, "{} was cut off at its request {k}", self.call),
            Some(k) => write!(f, "{} was stalled at its request {k}", self.call),
            None => f.write_str(&self.call),
        }
    }
}

/// The grant that a rival got while the client was stalled.
pub(crate) struct Successor {
    pub(crate) grant: Grant,
    /// When its response had arrived.
    pub(crate) since: BootTime,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_call_keeps_its_first_and_last_requests() {
        let mut random = Rng::with_seed(1);
        assert_eq!(chosen(18, &mut random), Vec::from_iter(1..=18));
        let of_many = chosen(200, &mut random);
        assert_eq!(
            (&of_many[..6], &of_many[12..]),
            (&[1, 2, 3, 4, 5, 6][..], &[195, 196, 197, 198, 199, 200][..])
        );
    }
}
