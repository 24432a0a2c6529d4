//! Sentinels: which server is the primary, and whether it still is.
//!
//! One task for each Sentinel keeps one connection. It asks on demand, and polls every second.
//!
//! 1. All Sentinels are asked whenever a connection to the primary is opened.
//! 2. A replaced primary goes on answering until the Sentinels demote it, about ten seconds later. Connections to it are
//!    closed as soon as a poll shows the failover.
//! 3. The Sentinel that leads a failover flags it before it promotes a replica. So a write is confirmed by asking all
//!    Sentinels *after* it: if none reports a failover, the write happened before any promotion.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::{Either, join_all, select, select_all};
use leasehold_backend_common::net::Transport;
use leasehold_backend_common::{ConfigError, WithoutSecret as _};
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use crate::conn::guides::OTHERS_AWAITED;
use crate::conn::server::Watched;
use crate::conn::wire::Wire;
use crate::error::{Does, closed, refused, strange};
use crate::{Address, RedisConfig};

/// Between two polls of one Sentinel.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// The same for a backend that only waits. It keeps no connection between two polls.
const WAITING_POLL_EVERY: Duration = Duration::from_secs(5);

/// One Sentinel's answer.
#[derive(Clone, Debug)]
struct Report {
    primary: Watched,
    /// It leads a failover, and has not seen the promotion yet.
    is_replacing: bool,
    /// The highest epoch that it ever reported. Tells a Sentinel that was set up anew from one that lags.
    highest_epoch: u64,
}

/// The answers of the Sentinels that can be reached.
#[derive(Debug)]
pub(crate) struct Reports {
    reports: Vec<Report>,
    majority: usize,
}

impl Reports {
    /// The primary of the latest failover; within one epoch the one that most Sentinels name.
    fn primary(&self) -> Option<&Watched> {
        let all = || self.reports.iter().map(|report| &report.primary);
        all().max_by_key(|one| (one.epoch, all().filter(|other| other.address == one.address).count()))
    }

    /// Those that have known the epoch of `used`. The others lag.
    fn informed(&self, used: &Watched) -> impl Iterator<Item = &Report> {
        self.reports.iter().filter(|report| report.highest_epoch >= used.epoch)
    }

    /// Whether connections that were opened under `used` are to be closed.
    pub(crate) fn replace(&self, used: &Watched) -> bool {
        let differs = |named: &Watched| (named.epoch, &named.address) != (used.epoch, &used.address);
        let Some(named) = self.primary().filter(|named| differs(named)) else { return false };
        named.epoch > used.epoch
            || self.informed(used).filter(|report| differs(&report.primary)).count() >= self.majority
    }

    /// Whether a replica may have been promoted in place of `used`.
    pub(crate) fn doubt(&self, used: &Watched) -> bool {
        self.replace(used) || self.informed(used).any(|report| report.is_replacing)
    }
}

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
}

#[derive(Debug)]
struct Sentinel {
    way: Transport,
    /// Counts demands. A question serves all that were made before it was sent.
    demands: AtomicU64,
    demanded: Notify,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    /// How many demands `answer` serves.
    served: u64,
    answer: Option<Result<Report, BackendError>>,
    /// When the question under way was sent.
    asked_at: Option<BootTime>,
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
        let served =
            pin!(async { state.wait_for(|state| state.served >= demand).await.ok()?.answer.clone() });
        match select(served, context.sleep_until(give_up)).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => None,
        }
    }

    /// A report that is newer than this call. A Sentinel that is down or hangs is left to the polls, so that it delays
    /// only the calls that find this out.
    async fn fresh_report(&self, patience: Duration, context: &BackendContext) -> Option<Report> {
        let now = context.now();
        let silent_since = match &*self.state.borrow() {
            State { answer: Some(Err(_)), .. } => return None,
            State { asked_at, .. } => asked_at.unwrap_or(now),
        };
        if now.since(silent_since) >= patience {
            return None;
        }
        self.answer(self.demand(), now + patience, context).await?.ok()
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
                state: watch::Sender::default(),
            }));
        }
        Ok(Some(Sentinels { all, primary: primary.clone(), last: Mutex::default(), polls: Mutex::default() }))
    }

    /// The way to the primary.
    pub(crate) async fn way(
        &self,
        op: &'static str,
        config: &RedisConfig,
        context: &BackendContext,
    ) -> Result<(Transport, Watched), BackendError> {
        let give_up = context.now() + config.connect_timeout;
        let mut asked: Vec<_> =
            self.all.iter().map(|one| Box::pin(one.answer(one.demand(), give_up, context))).collect();
        let (mut reports, mut trouble) = (Vec::new(), None);
        let mut patience = context.sleep_until(give_up);
        // A failover was agreed on by a majority.
        while !asked.is_empty() && reports.len() < self.majority() {
            let Either::Left(((answer, _, rest), _)) = select(select_all(asked), &mut patience).await else {
                break;
            };
            asked = rest;
            match answer {
                Some(Ok(report)) => {
                    if reports.is_empty() {
                        patience = context.sleep_until(context.now() + OTHERS_AWAITED);
                    }
                    reports.push(report);
                }
                Some(Err(error)) => trouble = Some(error),
                None => {}
            }
        }
        let silence = || refused(op, ErrorKind::Unavailable, "no Sentinel answers: are they reachable?");
        if reports.is_empty() {
            return Err(trouble.unwrap_or_else(silence));
        }
        // A forced failover needs no majority: at first only its leader knows of it.
        let watched = self.latest().primary().cloned().ok_or_else(silence)?;
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, way)) = last.as_ref().filter(|(known, _)| *known == watched.address) {
            return Ok((way.clone(), watched));
        }
        let way = config.transport_to(&watched.address.0, watched.address.1)?;
        *last = Some((watched.address.clone(), way.clone()));
        Ok((way, watched))
    }

    fn majority(&self) -> usize {
        self.all.len() / 2 + 1
    }

    /// What each Sentinel answered last.
    pub(crate) fn latest(&self) -> Reports {
        let reports = self.all.iter().filter_map(|one| one.state.borrow().answer.clone()?.ok());
        Reports { reports: reports.collect(), majority: self.majority() }
    }

    /// Asks all Sentinels that answer, within a part of the time until `give_up`.
    pub(crate) async fn ask_now(&self, give_up: BootTime, context: &BackendContext) -> Reports {
        // Less than the sixth of a ttl after which the core abandons a renewal.
        let patience = OTHERS_AWAITED.min(give_up.since(context.now()) / 8);
        join_all(self.all.iter().map(|one| one.fresh_report(patience, context))).await;
        // A Sentinel that is slow now may have reported a failover just before.
        self.latest()
    }

    fn polls(&self) -> MutexGuard<'_, JoinSet<()>> {
        self.polls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the tasks that ask.
    pub(crate) fn start(&self, config: &RedisConfig, context: &BackendContext, follower: Weak<dyn Follower>) {
        let config = config.for_sentinels();
        for sentinel in &self.all {
            let (primary, follower) = (self.primary.clone(), Weak::clone(&follower));
            let polling = poll(follower, Arc::clone(sentinel), primary, config.clone(), context.clone());
            self.polls().spawn_on(polling, context.io());
        }
    }

    /// Ends the tasks, and fails the calls that wait for them.
    pub(crate) fn close(&self) {
        self.polls().abort_all();
        for sentinel in &self.all {
            let answer = Some(Err(closed(OP)));
            sentinel.state.send_replace(State { served: u64::MAX, answer, asked_at: None });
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
    loop {
        let due = context.now() + pause;
        let demanded = pin!(sentinel.demanded.notified());
        let is_due = matches!(select(demanded, context.sleep_until(due)).await, Either::Right(_));
        // Sleeps end at once when the watchdog has stopped.
        if is_due && context.now() < due {
            return;
        }
        let served = sentinel.demands.load(Ordering::SeqCst);
        sentinel.state.send_modify(|state| state.asked_at = Some(context.now()));
        let asked = Box::pin(async {
            let wire = match kept.take().filter(Wire::is_open) {
                Some(wire) => wire,
                None => Wire::connect(OP, &sentinel.way).await?,
            };
            let told = ask(&wire, &sentinel.way, &config, &primary).await?;
            kept = Some(wire);
            Ok(told)
        });
        let told = match select(asked, context.sleep_until(context.now() + config.connect_timeout)).await {
            Either::Left((told, _)) => told.without_secret(config.password.as_ref()),
            Either::Right(_) => Err(sentinel.way.trouble(OP, std::io::ErrorKind::TimedOut.into())),
        };
        let answer = told.map_err(with_login_advice).map(|(primary, is_replacing): (Watched, bool)| {
            highest_epoch = highest_epoch.max(primary.epoch);
            Report { primary, is_replacing, highest_epoch }
        });
        sentinel.state.send_replace(State { served, answer: Some(answer), asked_at: None });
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
) -> Result<(Watched, bool), BackendError> {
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
    Ok((Watched { address, epoch: epoch.unwrap_or(0), replicas: replicas.unwrap_or(0) }, is_replacing))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16, epoch: u64) -> Watched {
        Watched { address: ("h".to_owned(), port), epoch, replicas: 1 }
    }

    /// Of three Sentinels: port, epoch and highest epoch of those that answer.
    fn reports(answers: &[(u16, u64, u64)]) -> Reports {
        let report = |&(port, epoch, highest_epoch): &(u16, u64, u64)| Report {
            primary: at(port, epoch),
            is_replacing: false,
            highest_epoch,
        };
        Reports { reports: answers.iter().map(report).collect(), majority: 2 }
    }

    #[test]
    fn a_primary_is_left_for_a_newer_epoch_or_an_informed_majority() {
        for (what, answers, is_left) in [
            ("no change", &[(1, 5, 5), (1, 5, 5), (1, 5, 5)][..], false),
            ("no answer", &[], false),
            ("one knows of a failover", &[(1, 5, 5), (1, 5, 5), (2, 6, 6)], true),
            ("two lag, and the leader is away", &[(2, 4, 4), (2, 4, 4)], false),
            ("one was set up anew", &[(2, 0, 5)], false),
            ("two were set up anew", &[(2, 0, 5), (2, 0, 5)], true),
            ("two were set up anew, and the third is newer", &[(2, 0, 5), (2, 0, 5), (1, 5, 5)], false),
            ("one names another address", &[(1, 5, 5), (1, 5, 5), (2, 5, 5)], false),
            ("two name another address", &[(2, 5, 5), (2, 5, 5), (1, 5, 5)], true),
        ] {
            assert_eq!(reports(answers).replace(&at(1, 5)), is_left, "{what}");
        }
    }

    #[test]
    fn only_a_failover_of_the_present_epoch_puts_a_write_in_doubt() {
        let mut told = reports(&[(1, 5, 5), (2, 4, 4)]);
        told.reports[1].is_replacing = true;
        assert!(!told.doubt(&at(1, 5)), "it lost the election for epoch 5");
        told.reports[0].is_replacing = true;
        assert!(told.doubt(&at(1, 5)));
    }
}
