//! Sentinels: which server is the primary, and whether it still is.
//!
//! One task for each Sentinel keeps one connection. It asks on demand, and polls every second.
//!
//! 1. All Sentinels are asked whenever a connection to the primary is opened.
//! 2. A replaced primary goes on answering until the Sentinels demote it, about ten seconds later. Connections to it are
//!    closed as soon as a poll shows the failover.
//! 3. The Sentinel that leads a failover flags it before it promotes a replica. So a write is confirmed by asking all
//!    Sentinels *after* it ([`crate::confirm`]).

use std::collections::HashMap;
use std::future::ready;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use leasehold_backend_common::net::Transport;
use leasehold_backend_common::{ConfigError, WithoutSecret as _};
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use crate::conn::guides::gather;
use crate::conn::replicas::{Progress, Replication};
use crate::conn::reports::{Report, Reports};
use crate::conn::server::Watched;
use crate::conn::wire::Wire;
use crate::error::{Does, closed, refused, strange};
use crate::{Address, RedisConfig};

/// Between two polls of one Sentinel.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// The same for a backend that only waits. It keeps no connection between two polls.
const WAITING_POLL_EVERY: Duration = Duration::from_secs(5);

/// The owner of the connections to the primary.
pub(crate) trait Follower: Send + Sync {
    /// A Sentinel was asked, so [`Sentinels::latest`] may show a failover.
    fn polled(&self);

    /// Whether it has waiters and no lease. The Sentinels are then polled less often.
    fn only_waits(&self) -> bool;
}

/// The Sentinels of one primary.
#[derive(Debug)]
pub(crate) struct Sentinels {
    all: Vec<Arc<Sentinel>>,
    primary: String,
    /// The primary that they named last. Its TLS configuration is reused.
    last: Mutex<Option<((String, u16), Transport)>>,
    /// One task for each Sentinel. They end with this.
    polls: Mutex<JoinSet<()>>,
    progress: Mutex<Progress>,
    /// Remembered, because each refusal is an entry in the primary's ACL log.
    is_wait_forbidden: AtomicBool,
}

/// One demand of each Sentinel.
pub(crate) struct Round(Vec<u64>);

#[derive(Debug)]
struct Sentinel {
    way: Transport,
    /// Counts demands. A question serves all that were made before it was sent.
    demands: AtomicU64,
    demanded: Notify,
    /// Whether the next question includes its list of replicas.
    wants_replicas: AtomicBool,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    /// How many demands `answer` serves.
    served: u64,
    answer: Option<Result<Report, BackendError>>,
    /// When the question under way was sent.
    asked_at: Option<BootTime>,
    /// When the last question that it answered was sent.
    heard_at: BootTime,
}

impl Sentinel {
    fn demand(&self) -> u64 {
        let demand = self.demands.fetch_add(1, Ordering::SeqCst) + 1;
        self.demanded.notify_one();
        demand
    }

    /// The answer that serves `demand`, unless `give_up` comes first.
    async fn answer(
        &self,
        demand: u64,
        give_up: BootTime,
        context: &BackendContext,
    ) -> Option<Result<Report, BackendError>> {
        let mut state = self.state.subscribe();
        let served = state.wait_for(|state| state.served >= demand);
        context.timeout_at(give_up, served).await?.ok()?.answer.clone()
    }

    fn has_failed(&self) -> bool {
        matches!(self.state.borrow().answer, Some(Err(_)))
    }

    /// Demands an answer, and waits for it up to `patience`. A Sentinel that is down or hangs is left to the polls, so that
    /// it delays only the calls that find this out.
    async fn ask(&self, patience: Duration, context: &BackendContext) -> u64 {
        if self.has_failed() {
            return self.demands.fetch_add(1, Ordering::SeqCst) + 1;
        }
        let now = context.now();
        let silent_for = now.since(self.state.borrow().asked_at.unwrap_or(now));
        let demand = self.demand();
        if silent_for < patience {
            self.answer(demand, now + patience, context).await;
        }
        demand
    }
}

impl Sentinels {
    /// Those of the configuration, if it names any. Reads certificates and keys.
    pub(crate) fn of(config: &RedisConfig) -> Result<Option<Self>, ConfigError> {
        let Address::Sentinel { sentinels, primary, .. } = &config.address else { return Ok(None) };
        let mut all = Vec::with_capacity(sentinels.len());
        for (host, port) in sentinels {
            all.push(Arc::new(Sentinel {
                way: config.transport_to(host, *port)?,
                demands: AtomicU64::new(0),
                demanded: Notify::new(),
                wants_replicas: AtomicBool::new(false),
                state: watch::Sender::default(),
            }));
        }
        Ok(Some(Sentinels {
            all,
            primary: primary.clone(),
            last: Mutex::default(),
            polls: Mutex::default(),
            progress: Mutex::default(),
            is_wait_forbidden: AtomicBool::new(false),
        }))
    }

    /// The way to the primary.
    pub(crate) async fn way(
        &self,
        op: &'static str,
        config: &RedisConfig,
        context: &BackendContext,
    ) -> Result<(Transport, Watched), BackendError> {
        let give_up = context.now() + config.connect_timeout;
        let asked: FuturesUnordered<_> =
            self.all.iter().map(|one| one.answer(one.demand(), give_up, context)).collect();
        let silence = || refused(op, ErrorKind::Unavailable, "no Sentinel answers: are they reachable?");
        // A failover was agreed on by a majority.
        let majority = self.all.len() / 2 + 1;
        if gather(context, config.connect_timeout, majority, asked.filter_map(ready)).await?.is_empty() {
            return Err(silence());
        }
        // A forced failover needs no majority: at first only its leader knows of it.
        let watched = self.latest().primary().cloned().ok_or_else(silence)?;
        let mut last = self.last.lock();
        if let Some((_, way)) = last.as_ref().filter(|(known, _)| *known == watched.address) {
            return Ok((way.clone(), watched));
        }
        let way = config.transport_to(&watched.address.0, watched.address.1)?;
        *last = Some((watched.address.clone(), way.clone()));
        Ok((way, watched))
    }

    /// What each Sentinel answered last.
    pub(crate) fn latest(&self) -> Reports {
        let reports = self.all.iter().filter_map(|one| one.state.borrow().answer.clone()?.ok());
        Reports { reports: reports.collect(), listed: self.all.len() }
    }

    /// Asks all Sentinels, and waits up to `patience` for those that usually answer.
    pub(crate) async fn ask(&self, patience: Duration, context: &BackendContext) -> Round {
        Round(join_all(self.all.iter().map(|one| one.ask(patience, context))).await)
    }

    /// Asks again, also for the lists of replicas. Does not wait.
    pub(crate) fn ask_for_replicas(&self) {
        for one in self.all.iter().filter(|one| !one.has_failed()) {
            one.wants_replicas.store(true, Ordering::SeqCst);
            one.demand();
        }
    }

    /// The answers to questions that were sent in `round` or later.
    pub(crate) fn since(&self, round: &Round) -> Reports {
        let reports = self.all.iter().zip(&round.0).filter_map(|(one, demand)| {
            let state = one.state.borrow();
            state.answer.clone().filter(|_| state.served >= *demand)?.ok()
        });
        Reports { reports: reports.collect(), listed: self.all.len() }
    }

    /// As [`Progress::missing_since`], counting only the time since all Sentinels last answered.
    pub(crate) fn missing_since(
        &self,
        primary: &Watched,
        seen: &Replication,
        offset: Option<u64>,
        now: BootTime,
    ) -> BootTime {
        let all_heard = self.all.iter().map(|one| one.state.borrow().heard_at).min().unwrap_or(now);
        self.progress.lock().missing_since(primary, seen, offset, (all_heard, now))
    }

    /// Whether the primary has not refused `WAIT` so far.
    pub(crate) fn may_wait(&self) -> bool {
        !self.is_wait_forbidden.load(Ordering::Relaxed)
    }

    pub(crate) fn forbid_wait(&self) {
        self.is_wait_forbidden.store(true, Ordering::Relaxed);
    }

    /// Starts the tasks that ask.
    pub(crate) fn start(&self, config: &RedisConfig, context: &BackendContext, follower: Weak<dyn Follower>) {
        let config = config.for_sentinels();
        for sentinel in &self.all {
            let (primary, follower) = (self.primary.clone(), Weak::clone(&follower));
            let polling = poll(follower, Arc::clone(sentinel), primary, config.clone(), context.clone());
            self.polls.lock().spawn_on(polling, context.io());
        }
    }

    /// Ends the tasks, and fails the calls that wait for them.
    pub(crate) fn close(&self) {
        self.polls.lock().abort_all();
        for sentinel in &self.all {
            let answer = Some(Err(closed(OP)));
            sentinel.state.send_replace(State { served: u64::MAX, answer, ..State::default() });
        }
    }
}

const OP: &str = "connect";

/// Asks one Sentinel, on demand and by the clock.
async fn poll(
    follower: Weak<dyn Follower>,
    sentinel: Arc<Sentinel>,
    primary: String,
    config: RedisConfig,
    context: BackendContext,
) {
    let (mut kept, mut highest_epoch, mut pause) = (None::<Wire>, 0, POLL_EVERY);
    let (mut heard_at, mut may_list) = (BootTime::ZERO, true);
    loop {
        let due = context.now() + pause;
        let is_due = context.timeout_at(due, sentinel.demanded.notified()).await.is_none();
        // Sleeps end at once when the watchdog has stopped.
        if is_due && context.now() < due {
            return;
        }
        let served = sentinel.demands.load(Ordering::SeqCst);
        let asked_at = context.now();
        sentinel.state.send_modify(|state| state.asked_at = Some(asked_at));
        let asked = Box::pin(async {
            let wire = match kept.take().filter(Wire::is_open) {
                Some(wire) => wire,
                None => Wire::connect(OP, &sentinel.way).await?,
            };
            let mut told = ask(&wire, &sentinel.way, &config, &primary).await?;
            if sentinel.wants_replicas.swap(false, Ordering::SeqCst) && may_list {
                match candidates(&wire, &sentinel.way, &config, &primary).await {
                    Ok(candidates) => told.candidates = candidates,
                    // The list is optional, and each refusal is an entry in the ACL log.
                    Err(error) => may_list = error.is_retryable(),
                }
            }
            kept = Some(wire);
            Ok(told)
        });
        let told = match context.timeout(config.connect_timeout, asked).await {
            Some(told) => told.without_secret(config.password.as_ref()),
            None => Err(sentinel.way.trouble(OP, std::io::ErrorKind::TimedOut.into())),
        };
        let answer = told.map_err(with_login_advice).map(|told: Report| {
            (highest_epoch, heard_at) = (highest_epoch.max(told.primary.epoch), asked_at);
            Report { highest_epoch, asked_at, ..told }
        });
        sentinel.state.send_replace(State { served, answer: Some(answer), asked_at: None, heard_at });
        let Some(follower) = follower.upgrade() else { return };
        follower.polled();
        pause = POLL_EVERY;
        if follower.only_waits() {
            (kept, pause) = (None, WAITING_POLL_EVERY);
        }
    }
}

fn with_login_advice(error: BackendError) -> BackendError {
    if error.kind() != ErrorKind::PermissionDenied {
        return error;
    }
    let message = format!(
        "at a Sentinel, {}. If the Sentinels have a login of their own, give it in sentinel_password_file or sentinel_password, and sentinel_user",
        error.message()
    );
    refused(OP, ErrorKind::PermissionDenied, message)
}

/// The primary that one Sentinel names, and whether it is replacing it.
async fn ask(
    wire: &Wire,
    way: &Transport,
    config: &RedisConfig,
    primary: &str,
) -> Result<Report, BackendError> {
    let question = |what: &str| redis::cmd("SENTINEL").arg(what).arg(primary).take();
    // In this order: a failover in between must not give its number to the old address.
    let questions = [question("MASTER"), question("GET-MASTER-ADDR-BY-NAME")];
    let strange = || strange(OP, Does::Read);
    let [state, address] =
        <[_; 2]>::try_from(wire.ask(OP, way, config, &questions).await?).map_err(|_| strange())?;
    let state: HashMap<String, String> = redis::from_redis_value(state).map_err(|_| strange())?;
    let field = |name: &str| state.get(name).map_or("", String::as_str);
    let address = redis::from_redis_value(address).map_err(|_| strange())?;
    let (epoch, replicas) = (field("config-epoch").parse(), field("num-slaves").parse());
    // The flag stays while the other replicas are reconfigured. Epoch and address are the new ones by then.
    let is_promoted = ["reconf", "update"].iter().any(|step| field("failover-state").starts_with(step));
    let is_replacing = field("flags").contains("failover_in_progress") && !is_promoted;
    let primary = Watched { address, epoch: epoch.unwrap_or(0), replicas: replicas.unwrap_or(0) };
    Ok(Report { primary, is_replacing, ..Report::default() })
}

/// The replicas that one Sentinel has selected for promotion or could select. None if the answer is malformed.
async fn candidates(
    wire: &Wire,
    way: &Transport,
    config: &RedisConfig,
    primary: &str,
) -> Result<Option<Vec<String>>, BackendError> {
    let question = redis::cmd("SENTINEL").arg("REPLICAS").arg(primary).take();
    let answer = wire.ask(OP, way, config, &[question]).await?.pop();
    let replicas =
        answer.and_then(|answer| redis::from_redis_value::<Vec<HashMap<String, String>>>(answer).ok());
    let is_candidate = |replica: &&HashMap<String, String>| {
        let may_be_chosen = replica.get("slave-priority").is_none_or(|priority| priority != "0");
        replica
            .get("flags")
            .is_none_or(|flags| flags.contains("promoted") || (may_be_chosen && !flags.contains("s_down")))
    };
    let name =
        |replica: &HashMap<String, String>| Some(format!("{}:{}", replica.get("ip")?, replica.get("port")?));
    Ok(replicas.and_then(|replicas| replicas.iter().filter(is_candidate).map(name).collect()))
}
