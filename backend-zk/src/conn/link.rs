//! The way to the servers.
//!
//! Each session is a client of its own, made and driven on the watchdog's I/O thread: a user's runtime that is blocked
//! or gone cuts nobody off. Every call has a time limit of its own, kept by the watchdog's clock.
//!
//! What can go wrong, and where it is handled:
//! * A server that is frozen, or a connection that swallows everything: the client gives the connection up after two
//!   fifths of its session, or after `op_timeout` where that is sooner, and tries the next server. On an ensemble that is
//!   bounded for sessions that keep names ([`crate::conn::session::Slack`]).
//! * The client keeps a request while it is not connected, and sends it later: its caller has given up by then, and
//!   treats the outcome as unknown.
//! * A silent server takes the client's whole time to connect: a second client tries the servers that answer.
//! * A server at `maxClientCnxns` closes the connection: it is asked again with backoff, and the error names the limit.
//! * A server that is there is called not there, because the client gives a short session a short time to connect: whoever
//!   was there once is asked again.
//! * A server with Netty (as with TLS) may answer a login before the session that it comes with, which the client does not
//!   understand. So a session is made first and logged in then; only servers that take nothing before a login
//!   (`enforce.auth.enabled`) get both at once, and are tried again a few times.
//! * An answer that is too short makes the client panic in whoever waits for it: that is an error like any other.
//! * A frame that is no answer ends the connection, or is never over, and the client never gets that session back. So
//!   whoever gets no answer has all sessions looked at ([`crate::lease::sweep::mend`]).
//! * The watchdog has stopped: its sleeps end at once, and calls say so.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, select};
use leasehold_backend_common::call::{Call, Expired};
use leasehold_backend_common::task::AbortOnDrop;
use leasehold_backend_common::{Pace, WithoutSecret};
use leasehold_core::backend::Backoff;
use leasehold_core::{BackendContext, BackendError, BootTime, events};
use tokio::sync::Notify;
use zookeeper_client::{Acl, Acls, Client, SessionState, StateWatcher};

use crate::conn::login::logins;
use crate::conn::relay::Relay;
use crate::conn::servers::{Health, Whose, full, health_of, is_near_limit, refusal};
use crate::error::{Does, ERRORS, Failure, login_refused, native, unreadable};
use crate::{SCHEME, ZkConfig};

/// What errors call the making of a store.
pub(crate) const CONNECT: &str = "connect";
/// The pause between two tries, and the first one of a backoff.
const PAUSE: Duration = Duration::from_millis(50);
/// The pauses while the servers refuse a connect.
const REFUSED_PAUSES: Backoff = Backoff::new(PAUSE, Duration::from_millis(800));
/// How long a server may take before it counts as silent.
const SILENT_AFTER: Duration = Duration::from_millis(250);

/// How often a login is tried before nobody is said to be there: half of the tries may be misunderstood.
const LOGIN_TRIES_MAX: u32 = 12;

/// What all sessions of a backend share.
pub(crate) struct Link {
    pub(crate) config: ZkConfig,
    pub(crate) context: BackendContext,
    pub(crate) pace: Pace,
    /// What the client connects to, as `host:port`.
    pub(crate) endpoints: Vec<String>,
    /// The ACL of new nodes, where the root has one to inherit.
    pub(crate) acl: OnceLock<Vec<Acl>>,
    /// Notified when a session has a new connection.
    pub(crate) reconnected: Arc<Notify>,
    /// What speaks TLS for the client.
    relay: Option<Relay>,
    /// Whether sessions come with their login, because the servers take nothing else before it.
    logs_in_at_once: AtomicBool,
    /// Rings when a call had no answer in time, or a session has lost its connection.
    pub(crate) unanswered: Arc<Notify>,
    /// Notified when an ACL denies a call.
    pub(crate) denied: Notify,
    closed: AtomicBool,
    calls: AtomicU64,
    sessions: AtomicU64,
}

/// What kind of session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    pub(crate) timeout: Duration,
    /// How long its client may be silent, if that matters.
    pub(crate) silence: Option<Duration>,
    /// Nobody closes it: it ends when its time is over after the last call.
    pub(crate) is_detached: bool,
}

impl Link {
    pub(crate) async fn new(config: ZkConfig, context: BackendContext) -> Result<Self, BackendError> {
        config.validate()?;
        let relay = if config.encrypted { Some(Relay::start(&config, &context).await?) } else { None };
        let endpoints: Vec<String> = match &relay {
            Some(relay) => relay.addrs().iter().map(ToString::to_string).collect(),
            None => config.endpoints.iter().map(crate::Endpoint::authority).collect(),
        };
        Ok(Link {
            pace: Pace::new(context.clone(), config.op_timeout),
            config,
            context,
            endpoints,
            acl: OnceLock::new(),
            reconnected: Arc::default(),
            relay,
            logs_in_at_once: AtomicBool::new(false),
            unanswered: Arc::default(),
            denied: Notify::new(),
            closed: AtomicBool::new(false),
            calls: AtomicU64::new(0),
            sessions: AtomicU64::new(0),
        })
    }

    pub(crate) fn now(&self) -> BootTime {
        self.context.now()
    }

    /// A call that begins now.
    pub(crate) fn begin(&self, op: &'static str) -> Call<'_> {
        Call::new(&self.pace).named(op)
    }

    /// As [`Link::begin`], with at most `limit` on a fast link.
    pub(crate) fn begin_within(&self, op: &'static str, limit: Duration) -> Call<'_> {
        self.until(op, self.now() + self.config.op_timeout.min(limit))
    }

    /// One step of connecting.
    pub(crate) fn begin_connect(&self) -> Call<'_> {
        self.until(CONNECT, self.now() + self.config.connect_timeout)
    }

    /// A call with this deadline on a fast link.
    pub(crate) fn until(&self, op: &'static str, deadline: BootTime) -> Call<'_> {
        Call::until(&self.pace, deadline).named(op)
    }

    pub(crate) fn refuse_closed(&self, op: &'static str) -> Result<(), BackendError> {
        if self.is_closed() { Err(ERRORS.closed(op)) } else { Ok(()) }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.reconnected.notify_one();
        self.denied.notify_one();
    }

    /// Calls that were made so far, and sessions.
    pub(crate) fn counters(&self) -> (u64, u64) {
        (self.calls.load(Ordering::Relaxed), self.sessions.load(Ordering::Relaxed))
    }

    /// Whose the nodes are that are made.
    pub(crate) fn acls(&self) -> Acls<'_> {
        match self.acl.get() {
            Some(acl) => Acls::new(acl),
            None if self.config.user.is_some() => Acls::creator_all(),
            None => Acls::anyone_all(),
        }
    }

    /// One request, until it answers or its time is over. Dropping it leaves at most this request under way.
    pub(crate) async fn send<T>(
        &self,
        call: Call<'_>,
        does: Does,
        request: impl Future<Output = Result<T, zookeeper_client::Error>>,
    ) -> Result<T, Failure> {
        use zookeeper_client::Error::{BadVersion, NoAuth, NoNode, NodeExists, NotEmpty};
        let is_answer = |answer: &Result<T, _>| {
            matches!(answer, Ok(_) | Err(BadVersion | NoAuth | NoNode | NodeExists | NotEmpty))
        };
        let answer = self.request(call, does, request, is_answer).await?;
        answer.map_err(|error| self.told(call.op(), does, error))
    }

    /// What an error of the client means. Its words may be the server's, which may repeat the login (I12).
    pub(crate) fn told(&self, op: &'static str, does: Does, error: zookeeper_client::Error) -> Failure {
        if matches!(error, zookeeper_client::Error::AuthFailed) && self.config.user.is_some() {
            return login_refused(op).into();
        }
        if matches!(error, zookeeper_client::Error::NoAuth) {
            self.denied.notify_one();
        }
        match native(op, does, error) {
            Failure::Error(error) => error.without_secret(self.config.password.as_ref()).into(),
            failure => failure,
        }
    }

    /// As [`Link::send`], with the client's own error.
    pub(crate) async fn within<T>(
        &self,
        call: Call<'_>,
        does: Does,
        request: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        self.request(call, does, request, |_| false).await
    }

    async fn request<T>(
        &self,
        call: Call<'_>,
        does: Does,
        request: impl Future<Output = T>,
        is_answer: impl FnOnce(&T) -> bool,
    ) -> Result<T, Failure> {
        let op = call.op();
        self.refuse_closed(op)?;
        self.calls.fetch_add(1, Ordering::Relaxed);
        // The client reads some answers without a look at their length.
        let request = pin!(AssertUnwindSafe(request).catch_unwind());
        match call.request(request, |output| output.as_ref().is_ok_and(is_answer)).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_panic)) => Err(unreadable(op, does).into()),
            Err(expired) => {
                self.unanswered.notify_one();
                let error = match expired {
                    // Its steps have one limit, which the user set. No lease depends on what they write.
                    Expired::TimedOut(_) if op == CONNECT => {
                        ERRORS.timed_out(op, Does::Read, self.config.connect_timeout)
                    }
                    _ => expired.error(ERRORS, op, does),
                };
                Err(error.into())
            }
        }
    }

    /// Lets a moment pass before the next try.
    pub(crate) async fn pause(&self, give_up: BootTime) {
        self.context.sleep_until((self.now() + PAUSE).min(give_up)).await;
    }

    /// Makes a session, on the I/O thread, which drives its connection.
    ///
    /// # Errors
    /// Why there is none. A session that was made and not returned ends by itself: as to its caller, nothing was done.
    pub(crate) async fn connect(&self, wanted: Wanted, call: Call<'_>) -> Result<Client, BackendError> {
        let op = call.op();
        self.refuse_closed(op)?;
        let trouble = || self.relay.as_ref().and_then(Relay::trouble);
        let (mut last, mut tries, mut health) = (None, 0, None);
        let (mut pauses, mut has_counted, mut is_full) = (REFUSED_PAUSES, false, false);
        // The client makes two round trips: the session, and a ping.
        let give_up = call.first_deadline().max(self.now() + (self.pace.allowance() * 2).min(wanted.timeout));
        let call = self.until(op, give_up);
        loop {
            if self.now() >= give_up {
                let late = || ERRORS.timed_out(op, Does::Read, self.config.connect_timeout);
                return Err(is_full.then(|| full(op)).or_else(trouble).or(last).unwrap_or_else(late));
            }
            let began = self.now();
            let opening = select(Box::pin(self.open(wanted)), Box::pin(self.measure(give_up)));
            let opened = call.task(opening).await.ok().map(|first| first.factor_first().0);
            if matches!(opened, Some(Some(Ok(_)))) {
                self.pace.answered(began, self.now());
            }
            let error = match opened {
                Some(Some(Ok(client))) => match self.log_in(client, call).await {
                    Ok(client) => {
                        self.sessions.fetch_add(1, Ordering::Relaxed);
                        let following = follow(
                            client.state_watcher(),
                            Arc::clone(&self.unanswered),
                            Arc::clone(&self.reconnected),
                        );
                        drop(self.context.io().spawn(following));
                        return Ok(client);
                    }
                    Err(Failure::Error(error)) => return Err(error),
                    Err(failure) => {
                        last = Some(failure.into_error(op));
                        continue;
                    }
                },
                Some(Some(Err(error))) => error,
                None if self.now() >= give_up => continue,
                // The watchdog has stopped, or its I/O runtime is gone.
                None | Some(None) => return Err(ERRORS.stopped(op, Does::Read)),
            };
            if matches!(error, zookeeper_client::Error::AuthFailed)
                && self.config.user.is_some()
                && !self.logs_in_at_once.swap(true, Ordering::AcqRel)
            {
                continue;
            }
            // The client reports a server that it gave up waiting for like one that refuses it.
            let has_failed = matches!(error, zookeeper_client::Error::NoHosts);
            let patience = wanted.silence.unwrap_or(self.config.op_timeout).min(wanted.timeout / 5 * 2);
            let is_slow = has_failed && self.now().since(began) >= patience / 8 * 7;
            let is_refused = has_failed && !is_slow;
            // Counting the host's connections takes milliseconds of CPU time, so only the first refusal does it.
            if is_refused && !std::mem::replace(&mut has_counted, true) {
                is_full = is_near_limit(&self.config, &self.context, Whose::All).await;
            }
            if is_refused && is_full {
                self.context.sleep_until(next_try(self.now(), pauses.next_jittered(), give_up)).await;
                self.refuse_closed(op)?;
                continue;
            }
            // Through the relay, every failure looks the same, and the relay knows the cause.
            if is_refused && health.is_none() && self.relay.is_none() {
                let until = (self.now() + SILENT_AFTER).min(give_up);
                health = Some(health_of(&self.endpoints, &self.context, until).await);
            }
            tries += 1;
            let may_be_misread = self.logs_in_at_once.load(Ordering::Acquire) && tries < LOGIN_TRIES_MAX;
            let is_unsure = self.counters().1 > 0 || is_full || may_be_misread;
            let refusal = health.as_deref().filter(|_| is_refused).and_then(|health| refusal(op, health));
            let is_frozen =
                is_refused && refusal.is_none() && health.iter().flatten().any(|it| *it == Health::Silent);
            if is_frozen {
                // A busy server may only have been late, so the next refusal is probed again.
                (health, has_counted) = (None, false);
            }
            let is_silent = is_slow || is_frozen || matches!(error, zookeeper_client::Error::Timeout);
            let goes_on = is_silent || is_refused && is_unsure;
            let error = refusal.unwrap_or_else(|| self.told(op, Does::Read, error).into_error(op));
            if !goes_on {
                return Err(trouble().unwrap_or(error));
            }
            // Where nobody answers to the end, it is the time limit that is told.
            last = (!is_silent).then_some(error);
            let pause = if is_silent || may_be_misread { PAUSE } else { pauses.next_jittered() };
            self.context.sleep_until(next_try(self.now(), pause, give_up)).await;
        }
    }

    /// Tells a distant server from a silent one while the first session is made, because the client shows no progress before
    /// its second answer. It never completes.
    async fn measure(&self, give_up: BootTime) -> Opened {
        if self.counters().1 == 0 {
            // It costs a connection, so it starts as late as an answer can still arrive in time.
            let start = give_up.before(self.config.op_timeout / 8 * 7).max(self.now() + SILENT_AFTER);
            self.context.sleep_until(start).await;
            if !is_near_limit(&self.config, &self.context, Whose::All).await {
                let mut asking = Vec::new();
                for endpoint in &self.endpoints {
                    asking.push(async move {
                        let sent = self.now();
                        let health = health_of(std::slice::from_ref(endpoint), &self.context, give_up).await;
                        if health.contains(&Health::Answers) {
                            self.pace.answered(sent, self.now());
                        }
                    });
                }
                join_all(asking).await;
            }
        }
        std::future::pending().await
    }

    /// One try to connect. The client picks a server at random and stays with a silent one for its whole timeout, so a second
    /// client is started without the silent servers. None when the I/O runtime is gone.
    async fn open(&self, wanted: Wanted) -> Opened {
        let second = async {
            let mut patience = SILENT_AFTER;
            while self.endpoints.len() > 1 && patience <= ZkConfig::TIMEOUT_MAX {
                self.context.sleep(SILENT_AFTER).await;
                let health = health_of(&self.endpoints, &self.context, self.now() + patience).await;
                let heard =
                    self.endpoints.iter().zip(&health).filter(|(_, health)| **health != Health::Silent);
                let heard: Vec<&str> = heard.map(|(endpoint, _)| endpoint.as_str()).collect();
                // The session keeps this list for its reconnects: half of the servers include a member of every quorum.
                if (health.len().div_ceil(2)..health.len()).contains(&heard.len())
                    && let opened @ Some(Ok(_)) = self.open_at(heard.join(","), wanted).await
                {
                    return opened;
                }
                patience *= 2;
            }
            std::future::pending().await
        };
        let first = self.open_at(self.endpoints.join(","), wanted);
        select(pin!(first), pin!(second)).await.factor_first().0
    }

    async fn open_at(&self, endpoints: String, wanted: Wanted) -> Opened {
        let connector = self.connector(wanted);
        let opening = self.context.io().spawn(async move { connector.connect(&endpoints).await });
        let _abort = AbortOnDrop(opening.abort_handle());
        opening.await.ok()
    }

    /// A short-lived session on one server, in one try.
    pub(crate) async fn connect_to(&self, endpoint: &str, wanted: Wanted, call: Call<'_>) -> Option<Client> {
        self.refuse_closed(CONNECT).ok()?;
        let opened =
            self.context.timeout_at(call.first_deadline(), self.open_at(endpoint.to_owned(), wanted)).await?;
        self.log_in(opened?.ok()?, call).await.ok()
    }

    /// Closes a session, and waits until its connection is gone or until `give_up`.
    pub(crate) async fn hang_up(&self, client: Client, give_up: BootTime) {
        let mut states = client.state_watcher();
        let mut is_over = client.state().is_terminated();
        // With the last clone, the client tells the servers.
        drop(client);
        while !is_over && self.now() < give_up {
            let Some(state) = self.context.timeout_at(give_up, states.changed()).await else { return };
            is_over = state.is_terminated();
        }
    }

    /// Logs a session in that did not come with its login.
    async fn log_in(&self, client: Client, call: Call<'_>) -> Result<Client, Failure> {
        if !self.logs_in_at_once.load(Ordering::Acquire) {
            for login in logins(&self.config) {
                let asking = async { client.auth("digest", login.as_bytes()).await };
                self.send(call, Does::Read, asking).await?;
            }
        }
        Ok(client)
    }

    fn connector(&self, wanted: Wanted) -> zookeeper_client::Connector {
        // The client looks every eighth of this time whether it is over, so that it may be silent for nine of them.
        let silent = wanted.silence.map_or(self.config.op_timeout, |silence| silence / 9 * 8);
        let mut connector = Client::connector()
            .with_session_timeout(wanted.timeout)
            // The client takes two fifths of the session where this is longer.
            .with_connection_timeout(silent)
            .with_fail_eagerly();
        if wanted.is_detached {
            connector = connector.with_detached();
        }
        if self.logs_in_at_once.load(Ordering::Acquire) {
            for login in logins(&self.config) {
                connector = connector.with_auth("digest", login.as_bytes());
            }
        }
        connector
    }
}

type Opened = Option<Result<Client, zookeeper_client::Error>>;

/// When to connect again. A long pause would hide a server's return, so two tries are due before the deadline: one that a
/// slow link can still finish, and one at the last moment.
fn next_try(now: BootTime, pause: Duration, give_up: BootTime) -> BootTime {
    let due = [SILENT_AFTER, PAUSE].into_iter().map(|left| give_up.before(left)).find(|due| now < *due);
    (now + pause).min(due.unwrap_or(give_up))
}

/// Follows the connections that the client makes for one session, until it is over.
async fn follow(mut states: StateWatcher, unanswered: Arc<Notify>, reconnected: Arc<Notify>) {
    loop {
        match states.changed().await {
            SessionState::Disconnected => unanswered.notify_one(),
            SessionState::SyncConnected => {
                reconnected.notify_one();
                events::reconnected(SCHEME, "the connection of a session");
            }
            _ => return,
        }
    }
}

leasehold_backend_common::debug_one_field!(Link, config = config);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_pause_leaves_time_for_two_more_tries() {
        let (ms, at) = (Duration::from_millis, |ms: u64| BootTime::from_nanos(ms * 1_000_000));
        assert_eq!(next_try(at(1_000), ms(800), at(5_000)), at(1_800));
        assert_eq!(next_try(at(4_300), ms(800), at(5_000)), at(4_750));
        assert_eq!(next_try(at(4_750), ms(800), at(5_000)), at(4_950));
        assert_eq!(next_try(at(4_950), ms(800), at(5_000)), at(5_000));
        assert_eq!(next_try(at(4_750), ms(50), at(5_000)), at(4_800));
    }
}
