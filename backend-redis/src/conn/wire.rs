//! One connection: opened, looked at, used by many calls at once, closed when it is silent.
//!
//! Calls are sent in order and answered in order. A call that is given up leaves its request on the way; its answer
//! is thrown away when it comes. A connection on which nothing at all has come for [`SILENCE`] although something is
//! waited for is closed: it may be half-open, and a new one tells. What calls with a shorter time limit have waited in
//! vain adds up. Renewals have no time for that ([`Wire::is_doubted`]).

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{OptionFuture, join5};
use leasehold_backend_common::Secret;
use leasehold_backend_common::call::{Call, Expired};
use leasehold_backend_common::net::{Stream, Transport, tls_trouble};
use leasehold_core::{BackendContext, BackendError, BootTime, Wakeups};
use redis::aio::{MultiplexedConnection, SendError};
use redis::{AsyncConnectionConfig, Cmd, Msg, PushInfo, RedisConnectionInfo, RedisError, Value};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::config::SCHEMES;
use crate::conn::identity::Answers;
use crate::conn::server::{Look, Server, Watched, setting};
use crate::error::{self, Does, ERRORS, login_refused, naming_maxclients, native};
use crate::{Protocol, RedisConfig};

/// How long a connection may be silent, while answers are waited for, before a call that is given up closes it.
const SILENCE: Duration = Duration::from_secs(1);
/// Requests that wait to be written. More callers than this wait their turn.
const QUEUE: usize = 1024;

/// An open connection to a server that was looked at.
#[derive(Debug)]
pub(crate) struct Wire {
    connection: MultiplexedConnection,
    driver: AbortHandle,
    /// Set before the driver has noticed.
    closed: AtomicBool,
    /// Its sender ends with the driver.
    ended: watch::Receiver<()>,
    /// Whether it speaks RESP3 and wakes waiters with its messages, so that it can subscribe beside its calls.
    pub(crate) can_subscribe: bool,
    pub(crate) server: Server,
    /// Whether the server syncs each write before it responds.
    pub(crate) is_synced: bool,
    /// What Sentinels said when they named this server.
    pub(crate) watched: Watched,
    waiting: Arc<AtomicUsize>,
    /// Since when nothing has come, on the boot clock in µs, while something is waited for.
    quiet_since: AtomicU64,
    /// How long calls that were given up have waited since the last answer, in µs.
    in_vain: AtomicU64,
    /// What the last answer took, in µs, if that was one to a handshake or a ping. Else zero.
    probe_took: AtomicU64,
}

/// Why a call gave no answer.
#[derive(Debug)]
pub(crate) enum Unanswered {
    /// The connection broke.
    Broken(RedisError),
    /// The time limit came first, so long after the request was sent.
    TimedOut { after: Duration },
    /// The watchdog has stopped, and its clock with it.
    Stopped,
}

impl Unanswered {
    pub(crate) fn into_error(self, op: &'static str, does: Does) -> BackendError {
        match self {
            Unanswered::Broken(e) => native(op, does, "", e),
            Unanswered::TimedOut { after } => ERRORS.timed_out(op, does, after),
            Unanswered::Stopped => ERRORS.stopped(op, does),
        }
    }
}

impl Wire {
    /// Connects and looks at the server, on the runtime that polls this. Bounded by the caller. With `wakeups` it can
    /// subscribe, if the server has RESP3. The `questions` go with the handshake.
    pub(crate) async fn open(
        op: &'static str,
        transport: &Transport,
        config: &RedisConfig,
        look: Look,
        questions: &[Cmd],
        context: &BackendContext,
        wakeups: Option<Weak<Wakeups>>,
    ) -> Result<(Self, Answers), BackendError> {
        let broken = |e| handshake_error(op, transport, e);
        let mut subscribing = None;
        if let Some(wakeups) = wakeups {
            let stream = transport.connect(op).await.map_err(naming_maxclients)?;
            // Its error may repeat the password. The ordinary login below reports what is wrong.
            subscribing = Wire::over(stream, &login_info(config, Protocol::Resp3), Some(wakeups)).await.ok();
        }
        let (mut wire, login) = match subscribing {
            Some(wire) => (wire, None),
            None => (Wire::connect(op, transport).await?, login(config, config.protocol)),
        };
        let select = (config.db != 0).then(|| redis::cmd("SELECT").arg(config.db).take());
        let optional = |command: Option<Cmd>| OptionFuture::from(command.map(|command| wire.plain(command)));
        let sent_at = context.now();
        // One round trip, in this order. A pipeline would lose the first answer of a server that refuses and hangs up.
        let (login, info, select, time, values) = join5(
            optional(login),
            wire.plain(redis::cmd("INFO")),
            optional(select),
            wire.probe("TIME", context),
            OptionFuture::from((!questions.is_empty()).then(|| wire.pipelined(questions))),
        )
        .await;
        let read = sent_at..context.now();
        if let Some(answer) = login {
            answer.map_err(broken)?.extract_error().map_err(|e| login_refused(op, &e))?;
        }
        wire.server = wire.describe(op, transport, info.map_err(broken)?).await?;
        // Before any answer in which a Sentinel or a node of a cluster refuses in other words.
        wire.server.judge(op, look, config.in_cluster())?;
        if let Some(answer) = select {
            accepted(op, answer.map_err(broken)?)?;
        }
        let clock_us = micros(&accepted(op, time.map_err(broken)?)?);
        let values = values.transpose().map_err(broken)?.unwrap_or_default();
        Ok((wire, Answers { clock_us, values, read }))
    }

    /// The answers of somebody who only tells where servers are, on a connection for these questions alone. The login
    /// is for whoever wants one.
    pub(crate) async fn ask(
        &self,
        op: &'static str,
        transport: &Transport,
        config: &RedisConfig,
        questions: &[Cmd],
    ) -> Result<Vec<Value>, BackendError> {
        let broken = |e| handshake_error(op, transport, e);
        let needs_login = |answer: &Value| matches!(answer, Value::ServerError(e) if matches!(e.code(), "NOAUTH" | "NOPERM"));
        let mut answers = self.pipelined(questions).await.map_err(broken)?;
        if answers.iter().any(needs_login)
            && let Some(login) = login(config, Protocol::Resp2)
        {
            let mut again =
                self.pipelined(&[&[login], questions].concat()).await.map_err(broken)?.into_iter();
            again.next().unwrap_or(Value::Nil).extract_error().map_err(|e| login_refused(op, &e))?;
            answers = again.collect();
        }
        answers.into_iter().map(|answer| accepted(op, answer)).collect()
    }

    /// Sends commands in one round trip.
    async fn pipelined(&self, commands: &[Cmd]) -> Result<Vec<Value>, RedisError> {
        let mut all = redis::pipe();
        commands.iter().for_each(|command| _ = all.add_command(command.clone()));
        self.connection.clone().send_packed_commands(&all, 0, commands.len()).await
    }

    /// Connects, and asks nothing.
    pub(crate) async fn connect(op: &'static str, transport: &Transport) -> Result<Self, BackendError> {
        let stream = transport.connect(op).await.map_err(naming_maxclients)?;
        // Without a login: an answer to that is worth more than the two words that the library makes of it.
        let plain = RedisConnectionInfo::default().set_skip_set_lib_name();
        Wire::over(stream, &plain, None).await.map_err(|e| handshake_error(op, transport, e))
    }

    async fn over(
        stream: Stream,
        login: &RedisConnectionInfo,
        wakeups: Option<Weak<Wakeups>>,
    ) -> Result<Self, RedisError> {
        // Without an answer timeout: calls are bounded on the watchdog's clock.
        let mut settings = AsyncConnectionConfig::new()
            .set_response_timeout(None)
            .set_connection_timeout(None)
            .set_pipeline_buffer_size(QUEUE);
        let can_subscribe = wakeups.is_some();
        if let Some(wakeups) = wakeups {
            settings = settings.set_push_sender(move |push: PushInfo| {
                if let (Some(message), Some(wakeups)) = (Msg::from_push_info(push), wakeups.upgrade()) {
                    ring(&wakeups, &message);
                }
                Ok::<(), SendError>(())
            });
        }
        let (connection, driver) = MultiplexedConnection::new_with_config(login, stream, settings).await?;
        let waiting = Arc::new(AtomicUsize::new(0));
        let ((alive, ended), driver) = (watch::channel(()), gathering(driver, Arc::clone(&waiting)));
        let driver = tokio::spawn(async move {
            let _alive = alive;
            driver.await;
        });
        Ok(Wire {
            connection,
            driver: driver.abort_handle(),
            closed: AtomicBool::new(false),
            ended,
            can_subscribe,
            server: Server::default(),
            is_synced: false,
            watched: Watched::default(),
            waiting,
            quiet_since: AtomicU64::new(0),
            in_vain: AtomicU64::new(0),
            probe_took: AtomicU64::new(0),
        })
    }

    /// What the server is, given its answer to `INFO`.
    async fn describe(
        &self,
        op: &'static str,
        transport: &Transport,
        info: Value,
    ) -> Result<Server, BackendError> {
        let broken = |e| handshake_error(op, transport, e);
        match info.extract_error() {
            Ok(info) => {
                let info: String =
                    redis::from_redis_value(info).map_err(|_| error::strange(op, Does::Read))?;
                Ok(Server::read(&info))
            }
            Err(e) if is_unknown_command(&e) => {
                let hello = self.plain(redis::cmd("HELLO")).await.map_err(broken)?;
                let policy = redis::cmd("CONFIG").arg("GET").arg("maxmemory-policy").take();
                Ok(Server::without_info(hello, setting(&self.plain(policy).await.map_err(broken)?)))
            }
            Err(e) => Err(native(op, Does::Read, "", e)),
        }
    }

    /// Returns when the connection has ended.
    pub(crate) async fn ended(&self) {
        // Nothing is ever sent: the error is the signal.
        let _ = self.ended.clone().changed().await;
    }

    async fn plain(&self, command: Cmd) -> Result<Value, RedisError> {
        self.connection.clone().send_packed_command(&command).await
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.closed.load(Ordering::Acquire) && !self.driver.is_finished()
    }

    /// Whether a call was given up, and nothing has come since it was sent. A call that a probe left less than one round trip
    /// does not count: on a slow link each retry would spend its time on another probe.
    pub(crate) fn is_doubted(&self) -> bool {
        self.in_vain.load(Ordering::Relaxed) > self.probe_took.load(Ordering::Relaxed)
    }

    /// Whether it answers after all, however long that takes. The question does no harm when it arrives late.
    pub(crate) async fn answers(&self, context: &BackendContext) -> bool {
        self.probe("PING", context).await.is_ok()
    }

    /// Sends a command without arguments, and measures its round trip.
    async fn probe(&self, command: &str, context: &BackendContext) -> Result<Value, RedisError> {
        let sent_at = context.now();
        let answer = self.plain(redis::cmd(command)).await?;
        let now = context.now();
        self.heard(now);
        self.probe_took.store(now.as_micros().saturating_sub(sent_at.as_micros()), Ordering::Relaxed);
        Ok(answer)
    }

    /// Something has come.
    fn heard(&self, now: BootTime) {
        self.quiet_since.store(now.as_micros(), Ordering::Relaxed);
        self.in_vain.store(0, Ordering::Relaxed);
        self.probe_took.store(0, Ordering::Relaxed);
    }

    /// Ends the connection; what is under way on it is unknown.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.driver.abort();
    }

    /// One request and its answer. An answer may be an error of the server.
    ///
    /// Dropped, it leaves a request that may still be carried out.
    pub(crate) async fn call(&self, command: &Cmd, call: Call<'_>) -> Result<Value, Unanswered> {
        let mut connection = self.connection.clone();
        self.bounded(pin!(connection.send_packed_command(command)), call).await
    }

    /// As [`Wire::call`], for several commands in one round trip.
    pub(crate) async fn call_all(&self, commands: &[Cmd], call: Call<'_>) -> Result<Vec<Value>, Unanswered> {
        self.bounded(self.pipelined(commands), call).await
    }

    /// As [`Wire::call`], right behind `ASKING`, which holds for the next request of the connection.
    pub(crate) async fn call_asking(&self, command: &Cmd, call: Call<'_>) -> Result<Value, Unanswered> {
        let (mut connection, mut both) = (self.connection.clone(), redis::pipe());
        both.cmd("ASKING").add_command(command.clone());
        let request = async {
            let mut answers = connection.send_packed_commands(&both, 0, 2).await?.into_iter();
            Ok(match (answers.next(), answers.next()) {
                // The node has redirected the request then; the missing right is the cause.
                (Some(refusal @ Value::ServerError(_)), Some(Value::ServerError(_))) => refusal,
                (_, answer) => answer.unwrap_or(Value::Nil),
            })
        };
        self.bounded(request, call).await
    }

    /// Subscribes to channels, or unsubscribes, in one request. [`Wire::call`] cannot: each channel is acknowledged on its own.
    pub(crate) async fn set_subscribed(
        &self,
        channels: &[String],
        is_subscribed: bool,
        call: Call<'_>,
    ) -> Result<Value, Unanswered> {
        let mut connection = self.connection.clone();
        let request = async {
            let done = match is_subscribed {
                true => connection.subscribe(channels).await,
                false => connection.unsubscribe(channels).await,
            };
            // A refusal is an answer, and must not close the connection of renewals.
            done.map(|()| Value::Okay).or_else(|e| match e.clone().into_server_errors().as_deref() {
                Some([(_, refusal), ..]) => Ok(Value::ServerError(refusal.clone())),
                _ => Err(e),
            })
        };
        self.bounded(request, call).await
    }

    async fn bounded<T>(
        &self,
        request: impl Future<Output = Result<T, RedisError>>,
        call: Call<'_>,
    ) -> Result<T, Unanswered> {
        let context = call.context();
        let mut counted = Counted::new(self, context, context.now());
        match call.request(pin!(request), Result::is_ok).await {
            Ok(Ok(value)) => {
                counted.is_answered = true;
                self.heard(context.now());
                Ok(value)
            }
            Ok(Err(e)) => {
                // Whatever it was, answers may be out of step now.
                self.close();
                Err(Unanswered::Broken(e))
            }
            Err(Expired::Stopped) => Err(Unanswered::Stopped),
            Err(Expired::TimedOut(after)) => Err(Unanswered::TimedOut { after }),
        }
    }
}

/// Polls the driver of a connection, behind those who are ready to send, where several wait: one packet carries many
/// requests then. The runtime would poll it right behind the first of them.
async fn gathering(driver: impl Future<Output = ()>, waiting: Arc<AtomicUsize>) {
    let mut driver = pin!(driver);
    let mut has_yielded = false;
    poll_fn(|cx| {
        has_yielded = !has_yielded && waiting.load(Ordering::Relaxed) > 1;
        if has_yielded {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        driver.as_mut().poll(cx)
    })
    .await;
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// One call that waits for its answer. Dropped without one it was given up, by its time limit or by its caller: the
/// core has time limits of its own, and those of renewals are shorter.
struct Counted<'a> {
    wire: &'a Wire,
    context: &'a BackendContext,
    sent_at: BootTime,
    is_answered: bool,
}

impl<'a> Counted<'a> {
    fn new(wire: &'a Wire, context: &'a BackendContext, sent_at: BootTime) -> Self {
        if wire.waiting.fetch_add(1, Ordering::Relaxed) == 0 {
            let in_vain = wire.in_vain.load(Ordering::Relaxed);
            wire.quiet_since.store(sent_at.as_micros().saturating_sub(in_vain), Ordering::Relaxed);
        }
        Counted { wire, context, sent_at, is_answered: false }
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        if !self.is_answered {
            let quiet_since = self.wire.quiet_since.load(Ordering::Relaxed);
            let quiet = self.context.now().as_micros().saturating_sub(quiet_since);
            if quiet_since <= self.sent_at.as_micros() {
                self.wire.in_vain.store(quiet.max(1), Ordering::Relaxed);
            }
            if Duration::from_micros(quiet) >= SILENCE {
                self.wire.close();
            }
        }
        self.wire.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Wakes those whom a message is meant for. It carries a ticket, and in an inbox also the prefix of the name's keys.
pub(crate) fn ring(wakeups: &Wakeups, message: &Msg) {
    let channel = message.get_channel_name();
    let text = std::str::from_utf8(message.get_payload_bytes()).unwrap_or_default();
    if !crate::keys::is_inbox(channel) {
        let ticket = crate::tickets::unmarked(text);
        wakeups.wake_ticket(channel, &ticket);
        wakeups.wake_ticket(channel.strip_suffix('c').unwrap_or_default(), &ticket);
    } else if let Some((ticket, prefix)) = text.split_at_checked(8) {
        wakeups.wake_ticket(prefix, &crate::tickets::unmarked(ticket));
    }
}

/// The login, for connections whose handshake the client library makes.
pub(crate) fn login_info(config: &RedisConfig, protocol: Protocol) -> RedisConnectionInfo {
    let mut login = RedisConnectionInfo::default().set_skip_set_lib_name();
    if protocol == Protocol::Resp3 {
        login = login.set_protocol(redis::ProtocolVersion::RESP3);
    }
    if let Some(user) = &config.user {
        login = login.set_username(user);
    }
    match &config.password {
        Some(password) => login.set_password(password.current().expose()),
        None => login,
    }
}

/// What a login takes, if anything.
fn login(config: &RedisConfig, protocol: Protocol) -> Option<Cmd> {
    let password = config.password.as_ref().map(Secret::current);
    match (protocol, password.as_ref().map(Secret::expose)) {
        (Protocol::Resp2, None) => None,
        (Protocol::Resp2, Some(password)) => {
            let mut command = redis::cmd("AUTH");
            if let Some(user) = &config.user {
                command.arg(user);
            }
            Some(command.arg(password).take())
        }
        (Protocol::Resp3, password) => {
            let mut command = redis::cmd("HELLO");
            command.arg(3);
            if let Some(password) = password {
                command.arg("AUTH").arg(config.user.as_deref().unwrap_or("default")).arg(password);
            }
            Some(command)
        }
    }
}

/// In the words of Redis, and of proxies.
fn is_unknown_command(error: &RedisError) -> bool {
    let words = error.to_string();
    words.contains("unknown command") || words.contains("unsupported command")
}

/// The value, unless the server refused.
fn accepted(op: &'static str, value: Value) -> Result<Value, BackendError> {
    value.extract_error().map_err(|e| native(op, Does::Read, "", e))
}

fn handshake_error(op: &'static str, transport: &Transport, error: RedisError) -> BackendError {
    match io_error(&error) {
        Some(io) if tls_trouble(io, SCHEMES).is_some() || error.is_io_error() => {
            match tls_trouble(io, SCHEMES) {
                Some((kind, message)) => error::refused(op, kind, message).with_source(error),
                None => naming_maxclients(transport.trouble(op, io.kind().into())),
            }
        }
        _ => native(op, Does::Read, "", error),
    }
}

/// The operating system's or TLS's error inside: the library keeps it in a shared box.
fn io_error(error: &RedisError) -> Option<&std::io::Error> {
    use std::error::Error;
    let source = error.source()?;
    match source.downcast_ref::<Arc<dyn Error + Send + Sync>>() {
        Some(shared) => shared.downcast_ref(),
        None => source.downcast_ref(),
    }
}

/// The answer to TIME in µs since 1970.
pub(crate) fn micros(time: &Value) -> Option<u64> {
    let Value::Array(parts) = time else { return None };
    let part = |i: usize| match parts.get(i)? {
        Value::BulkString(digits) => std::str::from_utf8(digits).ok()?.parse::<u64>().ok(),
        _ => None,
    };
    part(0)?.checked_mul(1_000_000)?.checked_add(part(1)?)
}
