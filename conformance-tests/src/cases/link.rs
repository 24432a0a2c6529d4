//! What a backend makes of a connection that breaks, hangs, or is slow: a proxy stands between it and the
//! store, and needs nothing of either (I3, I5, I9).

use std::time::Duration;

use leasehold_core::{
    Attempt, BackendError, BootTime, Effect, Grant, LeaseBackend, LeaseState, LostCause, ReleaseRequest,
    Released, RenewAnswer, Renewal, Wait,
};
use leasehold_fault_proxy::{Direction, Proxy};
use tokio::task::JoinHandle;

use super::fault::ends_before_a_rival_begins;
use super::wait::{acquiring, still_waiting};
use super::{SOON, becomes_free, deadline, not_expired};
use crate::case::{check, take};
use crate::checker::Property;
use crate::{Bench, Failed, Node, Op};

/// Longest time of one call of a backend, however the store behaves: more than any operation timeout that a
/// user would want to wait for.
const CALL_MAX: Duration = Duration::from_secs(15);
/// After a connection broke a call is answered again within this time.
const RECONNECT_WITHIN: Duration = Duration::from_secs(5);
/// How much later each reply arrives. A call of twenty round trips still takes less than a second. Any delay exposes an
/// anchor that is read after the reply, unless the case is descheduled for as long in every one of its nine calls.
const LATE: Duration = Duration::from_millis(40);

/// The calls of a backend that a broken connection may hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Acquire,
    Renew,
    Release,
    Inspect,
}

impl Call {
    const ALL: [Call; 4] = [Call::Acquire, Call::Renew, Call::Release, Call::Inspect];
}

/// How connections end.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Closed,
    Reset,
}

impl Ending {
    const ALL: [Ending; 2] = [Ending::Closed, Ending::Reset];

    /// Ends every connection there is.
    fn strike(self, link: &Proxy) -> usize {
        match self {
            Ending::Closed => link.cut(),
            Ending::Reset => link.reset(),
        }
    }
}

/// After its connections are closed or reset, the backend reconnects: calls succeed again, waiters wake and leases stay
/// held. A lease that ends with its connection is reported as lost instead.
pub(crate) async fn terminated_connection_is_made_anew(bench: Bench) -> Result<(), Failed> {
    let (a, link) = bench.linked_node().await?;
    let b = bench.node().await?;
    let outlives = bench.leases_outlive_connections();
    // Whoever asks through a broken connection seems to sleep.
    bench.excuse(Property::H9);
    let mut struck = 0;
    for ending in Ending::ALL {
        for call in Call::ALL {
            let held = soon(&bench, "a grant", async || a.grant(&bench.name(), a.long_ttl()).await).await?;
            struck += ending.strike(&link);
            let request = a.request(&bench.name(), a.long_ttl());
            let works = async || {
                let answer = match call {
                    Call::Acquire => a.store.acquire(&request).await.map(|attempt| match attempt {
                        Attempt::Granted(_) => Ok(()),
                        other => Err(format!("{other:?}")),
                    }),
                    Call::Renew => {
                        let renewal = [Renewal::new(held.claim(), a.long_ttl(), bench.now())];
                        let mut answers = a.store.renew(&renewal).await;
                        check!(
                            answers.len() == 1,
                            "expected one result for one renewal, got {}",
                            answers.len()
                        );
                        answers.remove(0).map(|answer| match answer {
                            RenewAnswer::Renewed { .. } if outlives => Ok(()),
                            RenewAnswer::Lost(LostCause::SessionEnded) if !outlives => Ok(()),
                            other => Err(format!("{other:?}")),
                        })
                    }
                    Call::Release => {
                        let release = ReleaseRequest::new(held.claim(), bench.now());
                        a.store.release(&release).await.map(|answer| match answer {
                            // The second when the reply of an earlier try was lost.
                            Released::Released | Released::AlreadyReleased => Ok(()),
                            other => Err(format!("{other:?}")),
                        })
                    }
                    Call::Inspect => a.store.inspect(&held.name).await.map(|seen| match seen.holder() {
                        Some(holder) if holder.token == held.token => Ok(()),
                        other => Err(format!("{other:?}")),
                    }),
                };
                match answer {
                    // Not yet.
                    Err(_) => Ok(None),
                    Ok(Ok(())) => Ok(Some(())),
                    Ok(Err(why)) => Err(Failed::new(format!(
                        "expected {call:?} to find the store unchanged after its connection was {ending:?}, got {why}"
                    ))),
                }
            };
            let what = format!("{call:?} succeeds again after its connection was {ending:?}");
            bench.until(&what, RECONNECT_WITHIN, works).await?;
        }
        wakes_and_keeps(&bench, &a, &b, || struck += ending.strike(&link)).await?;
    }
    let counts = link.counts();
    check!(
        struck > 0 && counts.cut > 0 && counts.reset > 0,
        "expected the backend to connect through the proxy, but it had no connection to end: {counts:?}"
    );
    Ok(())
}

/// A waiter returns and a lease is kept although `strike` ends every connection of `a`.
async fn wakes_and_keeps(bench: &Bench, a: &Node, b: &Node, strike: impl FnOnce()) -> Result<(), Failed> {
    let settings = a.settings().ttl(a.ttl() * 3);
    let lease = soon(bench, "a lease", async || a.lease(&bench.name(), &settings).await).await?;
    let refused = async || {
        let name = bench.name();
        b.grant(&name, b.ttl()).await?;
        let request = a.request(&name, a.ttl());
        let waiter = a.store.waiter(&request).await?;
        let seen = take!(a.attempt(&request).await?, Attempt::Held(seen) => seen, "expected `Held` while the name is held, got");
        Ok((waiter, seen))
    };
    let (mut waiter, seen) = soon(bench, "a waiter", refused).await?;
    let left = seen.remaining.unwrap_or(b.ttl());
    let waiting = tokio::spawn(async move { waiter.wait(&seen).await });
    strike();
    bench.until_true("the waiter wakes", left + SOON, || waiting.is_finished()).await?;
    // Longer than the lease would last without a renewal after the break.
    bench.pass(a.ttl() * 3).await;
    if bench.leases_outlive_connections() {
        lease.check()?;
    } else {
        not_expired(&lease)?;
        let state = lease.state();
        let is_told = matches!(&state, LeaseState::Lost(LostCause::SessionEnded));
        check!(is_told, "expected `Lost(SessionEnded)` after the connection ended, got {state:?}");
    }
    let held = lease.name().clone();
    // A release that meets another broken connection is told as unknown, and goes on in the background.
    if let Err(error) = lease.release_grant().await {
        check!(error.is_retryable(), "expected the release to succeed or be retryable, got {error:?}");
    }
    becomes_free(bench, b, &held, RECONNECT_WITHIN).await.map(drop)
}

/// What `call` comes to once it is answered. Each connection of a pool may have to find out by itself that it
/// was terminated.
async fn soon<T>(
    bench: &Bench,
    what: &str,
    mut call: impl AsyncFnMut() -> Result<T, Failed>,
) -> Result<T, Failed> {
    let mut last = None;
    let answered = async || match call().await {
        Ok(answer) => Ok(Some(answer)),
        Err(why) => {
            last = Some(why);
            Ok(None)
        }
    };
    let answered = bench
        .until(&format!("{what} is obtained after the network has recovered"), RECONNECT_WITHIN, answered)
        .await;
    match answered {
        Ok((answer, _)) => Ok(answer),
        Err(late) => Err(last.unwrap_or(late)),
    }
}

/// What a call came to, as far as it matters here.
type Outcome = Result<(), BackendError>;

/// Starts a call on a name or a grant of its own.
fn start(bench: &Bench, a: &Node, call: Call, on: &Grant) -> JoinHandle<Outcome> {
    let (store, claim, now) = (a.store.clone(), on.claim(), bench.now());
    let mut request = a.request(&on.name, a.long_ttl());
    request.owner = on.owner;
    tokio::spawn(async move {
        match call {
            Call::Acquire => store.acquire(&request).await.map(drop),
            Call::Renew => {
                let renewal = [Renewal::new(claim, request.store_ttl, now)];
                store.renew(&renewal).await.remove(0).map(drop)
            }
            Call::Release => store.release(&ReleaseRequest::new(claim, now)).await.map(drop),
            Call::Inspect => store.inspect(&claim.name).await.map(drop),
        }
    })
}

/// B39, I10: every call has its own timeout, so it fails when the store stops responding, and calls succeed again
/// afterwards.
pub(crate) async fn call_ends_although_the_store_hangs(bench: Bench) -> Result<(), Failed> {
    let (a, link) = bench.linked_node().await?;
    bench.excuse(Property::H9);
    let mut grants = Vec::new();
    for _ in Call::ALL {
        grants.push(a.grant(&bench.name(), a.long_ttl()).await?);
    }
    link.black_hole();
    let calls: Vec<_> =
        Call::ALL.iter().zip(&grants).map(|(call, on)| (*call, start(&bench, &a, *call, on))).collect();
    for (call, running) in calls {
        let what = format!("{call:?} times out while the store hangs");
        bench.until_true(&what, CALL_MAX, || running.is_finished()).await?;
        let error = take!(running.await?, Err(error) => error, "expected an error from {call:?} while the store hangs, got");
        check!(
            error.is_retryable() || error.effect() == Effect::None,
            "expected a retryable error from {call:?}, got {error:?}"
        );
    }
    met_a_hole(&link)?;
    link.heal();
    let works = async || Ok(a.store.inspect(&grants[0].name).await.ok());
    bench.until("a call succeeds after the network has recovered", RECONNECT_WITHIN, works).await?;
    Ok(())
}

/// A grant with a ttl that is not the longest, after one call of each kind.
async fn warmed_up(bench: &Bench, a: &Node) -> Result<Grant, Failed> {
    let first = a.grant(&bench.name(), a.long_ttl()).await?;
    a.renew(&first.claim(), a.long_ttl()).await?;
    a.release(&first.claim()).await?;
    // The same name: a backend may have another request for one that it knows.
    a.grant(&first.name, a.long_ttl() / 4).await
}

/// B15: a lease survives repeated network outages of a quarter of its TTL, whether or not they end its connections.
pub(crate) async fn short_cuts_lose_nothing(bench: Bench) -> Result<(), Failed> {
    const CUTS: usize = 5;
    let (a, link) = bench.linked_node().await?;
    let b = bench.node().await?;
    let (name, ttl) = (bench.name(), a.ttl() * 3);
    let lease = a.lease(&name, &a.settings().ttl(ttl)).await?;
    for cut in 1..=CUTS {
        let before = a.store.count(Op::Renew);
        link.black_hole();
        if cut % 2 == 1 && bench.leases_outlive_connections() {
            link.reset();
        }
        // An overdue renewal was under way when the cut began: waiting for the next one would make the cut a long one.
        let met = || a.store.count(Op::Renew) > before || lease.remaining() < ttl / 5 * 3;
        bench.until_true("a renewal is attempted during the outage", ttl, met).await?;
        bench.pass(ttl / 4).await;
        let until = Some(deadline(&lease)?);
        link.heal();
        let renewed = || lease.valid_until() > until || lease.state().is_over();
        bench.until_true("the lease is renewed after the outage", ttl, renewed).await?;
        lease.check()?;
        b.refused(&name, b.ttl()).await?;
    }
    met_a_hole(&link)
}

/// B20, I1, I6: when the network is cut for longer than the TTL, the holder's work has stopped before a rival is
/// granted the name.
pub(crate) async fn long_cut_ends_the_work_before_a_rival_begins(bench: Bench) -> Result<(), Failed> {
    let (a, link) = bench.linked_node().await?;
    let b = bench.node().await?;
    ends_before_a_rival_begins(&bench, &a, &b, || link.black_hole()).await?;
    met_a_hole(&link)
}

/// A lease stays held while the server accepts no new connections, so the connection for renewals must be open by the
/// grant.
pub(crate) async fn full_server_loses_no_lease(bench: Bench) -> Result<(), Failed> {
    let (a, link) = bench.linked_node().await?;
    let b = bench.node().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    link.reset_new();
    drop(std::net::TcpStream::connect(link.addr()));
    bench.until_true("the proxy rejects a new connection", SOON, || link.counts().turned_away > 0).await?;
    bench.pass(a.ttl() * 3).await;
    lease.check()?;
    b.refused(&name, b.ttl()).await?;
    Ok(())
}

/// A waiter reconnects with backoff while the server resets every connection, and is granted after that outage.
pub(crate) async fn reconnects_back_off(bench: Bench) -> Result<(), Failed> {
    // A backoff begins with short pauses, which are not counted.
    const SETTLED_AFTER: Duration = Duration::from_secs(1);
    const COUNTED_FOR: Duration = Duration::from_secs(3);
    const CONNECTS_PER_SECOND_MAX: f64 = 15.0;
    let (a, link) = bench.linked_node().await?;
    bench.excuse(Property::H9);
    link.reset_new();
    link.reset();
    let waiting = acquiring(&a, &bench.name(), a.settings(), Wait::Forever);
    bench.pass(SETTLED_AFTER).await;
    let (began, before) = (bench.now(), link.counts().turned_away);
    bench.pass(COUNTED_FOR).await;
    let connects = link.counts().turned_away - before;
    let rate = connects as f64 / bench.now().since(began).as_secs_f64();
    check!(
        rate <= CONNECTS_PER_SECOND_MAX,
        "expected reconnects to back off during an outage, but one waiter made {rate:.0} a second"
    );
    let waiting = still_waiting(waiting, "during the outage").await?;
    link.heal();
    bench.until_true("the waiter is granted after the outage", CALL_MAX, || waiting.is_finished()).await?;
    waiting.await??.release_grant().await?;
    Ok(())
}

/// Whether a hole in the link has swallowed anything.
fn met_a_hole(link: &Proxy) -> Result<(), Failed> {
    let counts = link.counts();
    let met = counts.to_server.blocked + counts.to_client.blocked + counts.hung;
    check!(met > 0, "expected traffic through the proxy during the outage, but it saw none: {counts:?}");
    Ok(())
}

/// I3: the anchor of a grant or renewal is a clock reading from before the request was sent, however late the response
/// is.
pub(crate) async fn late_reply_moves_no_anchor(bench: Bench) -> Result<(), Failed> {
    let (a, link) = bench.linked_node().await?;
    // Opening connections and preparing statements can take many more round trips.
    warmed_up(&bench, &a).await?;
    link.latency(Direction::ToClient, LATE, Duration::ZERO);
    // The store answered so long before its answer arrived, and was asked before that.
    let lies_before = |what: &str, asked: BootTime, anchor: BootTime| {
        let answered = bench.now();
        check!(answered.since(asked) >= LATE, "expected the proxy to delay {what}, but it returned sooner");
        let beyond = (anchor + LATE).since(answered);
        check!(
            beyond.is_zero(),
            "expected the anchor of {what} to precede its request, but it lies {beyond:?} after the store sent its response"
        );
        Ok(())
    };
    for _ in 0..3 {
        let request = a.request(&bench.name(), a.long_ttl());
        for what in ["a grant", "a grant that is asked for again"] {
            let asked = bench.now();
            let grant = a.granted(&request).await?;
            lies_before(what, asked, grant.anchor)?;
        }
        let asked = bench.now();
        let answer = a.renew(&request.claim(), a.long_ttl()).await?;
        let anchor = take!(answer, RenewAnswer::Renewed { anchor, .. } => anchor, "expected `Renewed`, got");
        lies_before("a renewal", asked, anchor)?;
        take!(a.release(&request.claim()).await?, Released::Released => (), "expected `Released` from the holder's release, got");
    }
    check!(
        link.counts().to_client.delayed > 0,
        "expected the proxy to delay responses, but none passed through it"
    );
    Ok(())
}
