//! Counts the requests of joining the queue of a full semaphore or a held lock, and of a hand-over.

use std::collections::VecDeque;
use std::time::Duration;

use leasehold_core::{Lease, Lock, Settings};
use leasehold_testkit::proxy::{Action, Proxy, When};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::server::Server;
use crate::beside::users_runtime;
use crate::memory::Failure;
use crate::place::Opened;

/// Waiters ahead of a later one.
const AHEAD: usize = 2;
/// Those ahead, the one that joins, and the holder.
const CLIENTS: usize = AHEAD + 2;
/// Includes the watch that a waiter on etcd or ZooKeeper sets after 500 ms.
const WINDOW: Duration = Duration::from_millis(600);
/// A window with more requests is followed by another.
const QUIET_MAX: u64 = 30;
/// Clients that never become quiet have missed every target by then.
const WINDOWS_MAX: u32 = 5;
/// A multiple of the two seconds after which a queue entry is refreshed.
const IDLE_WINDOWS: u32 = 10;
const PATIENCE: Duration = Duration::from_secs(60);

/// Mean numbers of requests, without those that idle clients send in the same time.
pub(super) struct Costs {
    pub(super) first_join: f64,
    pub(super) later_join: f64,
    pub(super) handover: f64,
}

/// The costs of a semaphore, or of a plain lock if there is no limit.
pub(super) fn costs(store: &str, limit: Option<u32>, samples: u32) -> Result<Costs, Failure> {
    let server = Server::start(store)?;
    // Redis's statistics do not tell a client's commands from a script's, and a semaphore sends both kinds.
    let proxy = if let Server::Redis(redis) = &server { Some(redis.proxy()?) } else { None };
    let url = proxy.as_ref().map(Proxy::addr).map_or_else(|| server.url(), |addr| format!("redis://{addr}"));
    let rule = proxy.as_ref().map(|proxy| proxy.always(When::request(), Action::Watch));
    let requests = || -> Result<u64, Failure> {
        match &rule {
            Some(rule) => Ok(rule.hits()),
            None => Ok(server.requests()?.ok_or("the store does not count requests")?),
        }
    };
    // No renewal is due within the hour. ZooKeeper refuses such a TTL, and renews by heartbeats anyway.
    let ttl = if store == "zk" { Settings::TTL } else { Duration::from_secs(3600) };
    let lock = |opened: &Opened| {
        let lock = opened.client().lock("bench/queue").ttl(ttl);
        if let Some(limit) = limit { lock.limit(limit) } else { lock }
    };
    users_runtime()?.block_on(async {
        let mut clients = Vec::new();
        for _ in 0..=CLIENTS {
            clients.push(Opened::open(&url).await?);
        }
        let (filler, mut others) = (lock(&clients[0]), Vec::new());
        for _ in 1..limit.unwrap_or(1) {
            others.push(filler.acquire().await?);
        }
        let mut queue = Queue {
            requests: &requests,
            holder: Some((None, filler.acquire().await?)),
            waiting: JoinSet::new(),
            unused: clients[1..].iter().map(lock).collect(),
        };
        // A client's first wait opens connections and loads scripts.
        for _ in 0..CLIENTS {
            queue.join(0.0).await?;
            queue.hand_over(0.0).await?;
        }
        let (first_join, _) = queue.sample(samples).await?;
        for _ in 0..AHEAD {
            queue.join(0.0).await?;
        }
        let (later_join, handover) = queue.sample(samples).await?;
        queue.waiting.shutdown().await;
        Ok(Costs { first_join, later_join, handover })
    })
}

/// Clients that pass on one permit while all others stay taken.
struct Queue<'a, F> {
    requests: &'a F,
    /// The client that took all permits does not queue, so it has no lock here.
    holder: Option<(Option<Lock>, Lease)>,
    waiting: JoinSet<Result<(Lock, Lease), Failure>>,
    unused: VecDeque<Lock>,
}

impl<F: Fn() -> Result<u64, Failure> + Sync> Queue<'_, F> {
    /// The mean costs of a join and of a hand-over, at the present length of the queue.
    async fn sample(&mut self, samples: u32) -> Result<(f64, f64), Failure> {
        let mut idle = 0.0;
        for _ in 0..IDLE_WINDOWS {
            // Window by window, because asking for the count can be a request too.
            let before = (self.requests)()?;
            sleep(WINDOW).await;
            idle += ((self.requests)()? - before) as f64 / f64::from(IDLE_WINDOWS);
        }
        let (mut joins, mut handovers) = (0.0, 0.0);
        for _ in 0..samples {
            joins += self.join(idle).await?;
            handovers += self.hand_over(idle).await?;
        }
        Ok((joins / f64::from(samples), handovers / f64::from(samples)))
    }

    async fn join(&mut self, idle: f64) -> Result<f64, Failure> {
        let (lock, before) = (self.unused.pop_front().ok_or("no client is left")?, (self.requests)()?);
        self.waiting.spawn(async move { Ok(lock.acquire().await.map(|lease| (lock, lease))?) });
        self.until_quiet(before, idle).await
    }

    async fn hand_over(&mut self, idle: f64) -> Result<f64, Failure> {
        let ((lock, lease), before) = (self.holder.take().ok_or("nobody holds")?, (self.requests)()?);
        lease.release().await?;
        self.unused.extend(lock);
        let next = timeout(PATIENCE, self.waiting.join_next()).await.map_err(|_| "no waiter was granted")?;
        let (lock, lease) = next.ok_or("nobody waits")???;
        self.holder = Some((Some(lock), lease));
        self.until_quiet(before, idle).await
    }

    /// The requests since the count was `before`, less `idle` for each window.
    async fn until_quiet(&mut self, mut before: u64, idle: f64) -> Result<f64, Failure> {
        let mut total = 0.0;
        for _ in 0..WINDOWS_MAX {
            sleep(WINDOW).await;
            if let Some(ended) = self.waiting.try_join_next() {
                drop(ended??);
                return Err("a waiter was granted although nothing was free".into());
            }
            let now = (self.requests)()?;
            total += (now - before) as f64 - idle;
            if now - before <= QUIET_MAX {
                break;
            }
            before = now;
        }
        Ok(total)
    }
}
