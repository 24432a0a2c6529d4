//! Connections and calls: what all clones of a backend share.
//!
//! * **Renewals** have a connection of their own, opened on the watchdog's I/O thread: no long request of a user stands
//!   before them, and a user's runtime that is blocked cuts nobody off.
//! * **Calls** have one connection for each runtime that asks, driven by that runtime: an answer wakes nobody but
//!   its caller. When a runtime has gone, so has its connection, and another runtime makes its own. Beyond
//!   [`per_runtime::RUNTIMES_MAX`] runtimes they share one connection, driven by the I/O thread.
//! * **Waiters** subscribe on the connection of renewals ([`crate::wait::listener`]). A backend that only waits sends its attempts
//!   there too, and keeps no other connection: so it is never granted a lease without a connection to renew it on.
//!
//! A store is one server. A cluster is as many of them as it has primaries ([`crate::cluster`]).
//!
//! A release is ordered after an attempt that was given up, whatever connection it takes: an acquire carries the last
//! moment, by the server's clock, at which it may be granted ([`leasehold_backend_common::ServerClock`]). One that arrives
//! later is refused there. The core repeats a release after that moment (I7).
//!
//! What can go wrong, and where it is handled:
//! * The connection breaks, or is silent: [`crate::conn::wire`]; it is made anew with pauses: [`crate::conn::link`].
//! * The server does not know a script: it is sent again by its text, in [`Store::run`].
//! * The server became a replica: its connection is closed, and the script is sent again on a new one.
//! * A failover would forget what was just answered: [`Store::replicated`] waits for replicas where that is asked for,
//!   and [`Store::confirmed`] asks the Sentinels.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_backend_common::WithoutSecret as _;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::listen::Hub;
use leasehold_backend_common::per_runtime::{self, PerRuntime};
use leasehold_core::{
    BackendContext, BackendError, BootTime, ErrorKind, OwnerId, QueueEntries, queue_ticket,
};
use redis::{Cmd, Value};

use crate::conn::connector::{Connector, Purpose};
use crate::conn::link::Link;
use crate::conn::reports::Reports;
use crate::conn::sentinel::Follower;
use crate::conn::server::Look;
use crate::conn::wire::{Unanswered, Wire};
use crate::error::{Does, ERRORS, code_and_detail, few_replicas, native, strange};
use crate::keys::Keys;
use crate::lease::record::{is_refusal, millis};
use crate::lease::scripts::Script;
use crate::listing::Listings;
use crate::{Protocol, RedisConfig};

/// How long replicas have to acknowledge what was written. The server answers nothing else on that connection
/// meanwhile: less than the silence after which it is given up.
const REPLICATED_WITHIN: Duration = Duration::from_millis(500);
/// A process that is woken often, and makes other calls meanwhile, must not reconnect for each of them.
const DROP_EVERY: Duration = Duration::from_secs(2);

/// Request and connection counters, for tests and benchmarks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Requests for calls of the backend's traits.
    pub requests: u64,
    /// Connection attempts, excluding those for the subscription.
    pub connects: u64,
    /// Connection attempts for the subscription.
    pub subscription_connects: u64,
}

/// What all clones of a backend share.
pub(crate) struct Store {
    pub(crate) config: Arc<RedisConfig>,
    pub(crate) context: BackendContext,
    pub(crate) conn: Arc<Connector>,
    pub(crate) keys: Keys,
    /// The epoch that the namespace was seen in.
    pub(crate) epoch: AtomicU32,
    pub(crate) hub: Arc<Hub>,
    pub(crate) entries: Arc<QueueEntries>,
    /// Names the backend's [inbox](Keys::inbox). A cluster uses that of its first store on all nodes.
    pub(crate) client_id: String,
    pub(crate) listings: Listings,
    pub(crate) renewals: Link,
    calls: PerRuntime<Arc<Link>>,
    /// For the calls of runtimes beyond [`per_runtime::RUNTIMES_MAX`].
    shared: Arc<Link>,
    /// Whether neither a restart nor a failover forgets what was told.
    is_replicated: AtomicBool,
    /// Whether the server was nearly full when idle connections were last dropped. Other waiters decide by it meanwhile.
    was_crowded: AtomicBool,
    /// Whether the server refuses a script the keys that it has not declared, as some providers do.
    pub(crate) needs_declared_keys: AtomicBool,
    /// Until when a lease that was granted or renewed here may last, on the boot clock in µs.
    holds_until: AtomicU64,
    /// When idle connections may be dropped again, in the same unit.
    next_drop: AtomicU64,
    requests: AtomicU64,
    past_connects: AtomicU64,
}

/// One run of a script, built once: sent by hash, and by text when the server does not know the hash.
pub(crate) struct Request {
    script: &'static Script,
    command: Cmd,
    keys: usize,
    /// Whether a failover may forget it, and do no harm.
    pub(crate) is_forgettable: bool,
}

impl Store {
    /// Connects, and looks at the server.
    pub(crate) async fn connect(
        config: RedisConfig,
        context: BackendContext,
    ) -> Result<Arc<Self>, BackendError> {
        let store = Store::new(config, context)?;
        if let Some(sentinels) = &store.conn.sentinels {
            sentinels.start(&store.config, &store.context, Arc::downgrade(&store) as Weak<dyn Follower>);
        }
        store.begin(0).await?;
        Ok(store)
    }

    /// Connects to nobody yet. Reads certificates and keys.
    pub(crate) fn new(config: RedisConfig, context: BackendContext) -> Result<Arc<Self>, BackendError> {
        let hub = Hub::new(ERRORS, context.clone(), config.op_timeout, config.password.clone());
        let config = Arc::new(config);
        let conn = Connector::new(Arc::clone(&config), context.clone(), Arc::downgrade(&hub.wakeups))?;
        Ok(Arc::new(Store {
            conn: Arc::new(conn),
            keys: Keys::new(&config.namespace).with_slots(config.in_cluster()),
            epoch: AtomicU32::new(0),
            hub,
            entries: Arc::default(),
            client_id: queue_ticket(&OwnerId::random()),
            listings: Listings::default(),
            renewals: Link::default(),
            calls: PerRuntime::default(),
            shared: Arc::default(),
            is_replicated: AtomicBool::new(false),
            was_crowded: AtomicBool::new(false),
            needs_declared_keys: AtomicBool::new(false),
            holds_until: AtomicU64::new(0),
            next_drop: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            past_connects: AtomicU64::new(0),
            config,
            context,
        }))
    }

    /// Connects, and looks at the server and at what its user may do. In a cluster `slot` is one of this node.
    pub(crate) async fn begin(self: &Arc<Self>, slot: u16) -> Result<(), BackendError> {
        const OP: &str = "connect";
        let calls = pin!(self.open_checked(OP, slot));
        // Renewals begin within a third of a ttl: their connection is there by then, and tells now what is wrong.
        let renewals = pin!(async {
            let call = self.call_until(OP, self.now() + self.config.connect_timeout);
            self.renewals.wire(call, &self.conn, Purpose::Renewals).await
        });
        // The error of the calls' connection comes first: only that one knows which faults will not pass.
        let (wire, renewals) = match self.config.protocol {
            // Its checks need a second connection, and a nearly full server may have no third.
            Protocol::Resp3 => (calls.await?, renewals.await),
            _ => match select(calls, renewals).await {
                Either::Left((wire, renewals)) => (wire?, renewals.await),
                Either::Right((renewals, calls)) => (calls.await?, renewals),
            },
        };
        renewals?;
        Box::pin(self.rehearse_confirmation(OP, &wire)).await;
        Ok(())
    }

    /// Opens the first connection for calls, and makes the checks on it.
    async fn open_checked(self: &Arc<Self>, op: &'static str, slot: u16) -> Result<Arc<Wire>, BackendError> {
        let allow_eviction = self.config.allow_eviction;
        // A replica where others say that the primary is: a failover is under way.
        let is_told = self.conn.sentinels.is_some() || self.config.in_cluster();
        let look = if is_told { Look::Later { allow_eviction } } else { Look::First { allow_eviction } };
        let wire = self.conn.open_looking(op, Purpose::Calls, look).await?;
        let call = self.call_until(op, self.now() + self.config.connect_timeout);
        let rights = self.ask_for_rights(&wire, look, slot, call).await;
        rights.without_secret(self.config.password.as_ref())?;
        // A replica that was just synchronised acknowledges nothing for up to a second. What is left is for the rest.
        let patience = self.config.connect_timeout * 3 / 4;
        let replicated = self.replicated(call, Does::Read, &wire, patience).await;
        replicated.without_secret(self.config.password.as_ref())?;
        self.is_replicated.store(self.forgets_nothing(&wire), Ordering::Relaxed);
        let wire = Arc::new(wire);
        self.link().0.put(Some(Arc::clone(&wire)));
        Ok(wire)
    }

    pub(crate) fn now(&self) -> BootTime {
        self.context.now()
    }

    /// Whether one script can reach all permits of a semaphore. In a cluster they are in different slots.
    pub(crate) fn grants_permits(&self) -> bool {
        !self.config.in_cluster() && !self.needs_declared_keys.load(Ordering::Relaxed)
    }

    /// A call that begins now.
    pub(crate) fn new_call(&self, op: &'static str) -> Call<'_> {
        Call::new(&self.conn.pace).named(op)
    }

    /// A call with another first deadline.
    pub(crate) fn call_until(&self, op: &'static str, deadline: BootTime) -> Call<'_> {
        Call::until(&self.conn.pace, deadline).named(op)
    }

    /// A call that grants or renews for `ttl`, after which its answer is worthless.
    pub(crate) fn lease_call(&self, op: &'static str, ttl: Duration) -> Call<'_> {
        self.call_until(op, self.now() + self.config.op_timeout.min(ttl))
    }

    /// Whether neither a restart nor a failover forgets what was told, as far as that could be seen when connecting.
    pub(crate) fn is_replicated(&self) -> bool {
        self.is_replicated.load(Ordering::Relaxed)
    }

    /// The same as of another server, which stands for this one.
    pub(crate) fn set_replicated(&self, is_replicated: bool) {
        self.is_replicated.store(is_replicated, Ordering::Relaxed);
    }

    /// 1. Any replica may take over, also one that lags: each has to have what is told.
    /// 2. A primary that is back before it was missed goes on with what its disk has, and the replicas follow it.
    fn forgets_nothing(&self, wire: &Wire) -> bool {
        wire.is_synced && self.config.wait_replicas >= wire.server.replicas.max(wire.watched.replicas).max(1)
    }

    /// The link of this runtime, and on which runtime its connection is driven.
    fn link(&self) -> (Arc<Link>, Purpose) {
        let create = |evicted: Option<Arc<Link>>| {
            self.past_connects.fetch_add(evicted.map_or(0, |link| link.tries()), Ordering::Relaxed);
            Arc::default()
        };
        // A connection ends with its runtime.
        let is_unused = |link: &Arc<Link>| link.open_wire().is_none();
        match self.calls.with(per_runtime::current(&self.context), is_unused, create, |link| Arc::clone(link))
        {
            Some(link) => (link, Purpose::Calls),
            None => (Arc::clone(&self.shared), Purpose::SharedCalls),
        }
    }

    pub(crate) fn counters(&self) -> Counters {
        let tries: u64 = self.calls.all().iter().map(|link| link.tries()).sum();
        Counters {
            requests: self.requests.load(Ordering::Relaxed),
            connects: tries
                + self.shared.tries()
                + self.renewals.tries()
                + self.past_connects.load(Ordering::Relaxed),
            subscription_connects: self.hub.connects(),
        }
    }

    /// The connection for what `purpose` says.
    pub(crate) async fn wire(
        self: &Arc<Self>,
        call: Call<'_>,
        purpose: Purpose,
    ) -> Result<Arc<Wire>, BackendError> {
        self.conn.refuse_closed(call.op())?;
        match purpose {
            Purpose::Renewals => Box::pin(self.renewals.wire(call, &self.conn, purpose)).await,
            _ => {
                let (link, own) = self.link();
                if let Some(wire) = link.open_wire() {
                    return Ok(wire);
                }
                let look = Look::Later { allow_eviction: self.config.allow_eviction };
                let is_fit = |wire: &Arc<Wire>| {
                    !wire.is_doubted() && wire.server.judge(call.op(), look, self.config.in_cluster()).is_ok()
                };
                if (purpose == Purpose::Release || (purpose == Purpose::Attempt && self.only_waits()))
                    && let Some(wire) = self.renewals.open_wire().filter(is_fit)
                {
                    return Ok(wire);
                }
                Box::pin(link.wire(call, &self.conn, own)).await
            }
        }
    }

    /// Notes a grant or a renewal.
    pub(crate) fn holds_for(&self, ttl: Duration) {
        self.holds_until.fetch_max((self.now() + ttl).as_micros(), Ordering::Relaxed);
    }

    /// Whether every lease that was granted or renewed here has run out.
    pub(crate) fn holds_nothing(&self) -> bool {
        self.now().as_micros() >= self.holds_until.load(Ordering::Relaxed)
    }

    /// Whether the server was near its `maxclients` when the connection of renewals was last opened.
    pub(crate) fn is_crowded(&self) -> bool {
        let wire = self.renewals.open_wire();
        wire.map_or_else(|| self.was_crowded.load(Ordering::Relaxed), |wire| wire.server.is_crowded())
    }

    /// Without leases, lets go of all connections but that of the subscriptions. Calls open them again.
    pub(crate) fn drop_idle_connections(&self) {
        if !self.holds_nothing() {
            return;
        }
        let now = self.now().as_micros();
        if !self.hub.has_waiters() {
            self.was_crowded.store(self.is_crowded(), Ordering::Relaxed);
            self.renewals.let_go();
        } else if now < self.next_drop.load(Ordering::Relaxed) {
            return;
        }
        self.next_drop.store((self.now() + DROP_EVERY).as_micros(), Ordering::Relaxed);
        self.calls.all().iter().chain([&self.shared]).for_each(|link| link.let_go());
    }

    /// Runs a script, and returns when a failover should keep what it wrote.
    pub(crate) async fn run(
        self: &Arc<Self>,
        call: Call<'_>,
        does: Does,
        purpose: Purpose,
        request: &Request,
    ) -> Result<Value, BackendError> {
        let mut wire = self.wire(call, purpose).await?;
        let mut answer = self.evaluate(call, does, &wire, request).await;
        if answer.as_ref().is_err_and(is_demoted) {
            // Nothing was written, and the same address may lead to the new primary by now. No borrowed connection: it
            // would lead to the same replica.
            let purpose = if purpose == Purpose::Renewals { purpose } else { Purpose::Calls };
            wire = self.wire(call, purpose).await?;
            answer = Box::pin(self.evaluate(call, does, &wire, request)).await;
        }
        let answer = match answer {
            Ok(value) if does == Does::Write => {
                self.secured(call, &wire, request.is_forgettable, &value).await.map(|()| value)
            }
            Err(e) if code(&e) == Some("ASK") => {
                Err(Box::pin(self.checked_redirect(call, &wire, request, e)).await)
            }
            answer => answer,
        };
        answer.without_secret(self.config.password.as_ref())
    }

    /// Sends a script by its hash, and by its text when the server does not know it.
    async fn evaluate(
        &self,
        call: Call<'_>,
        does: Does,
        wire: &Wire,
        request: &Request,
    ) -> Result<Value, BackendError> {
        let importing = self.config.is_importing.then(|| request.for_importing());
        let request = importing.as_ref().unwrap_or(request);
        match self.ask(call, does, wire, &request.command, &request.script.text).await {
            Err(e) if is_unknown_script(&e) => {
                Box::pin(self.ask(call, does, wire, &request.by_text(), &request.script.text)).await
            }
            answer => answer,
        }
    }

    /// Waits for replicas and asks Sentinels, as far as each applies to this write.
    async fn secured(
        &self,
        call: Call<'_>,
        wire: &Wire,
        is_forgettable: bool,
        answer: &Value,
    ) -> Result<(), BackendError> {
        let mut waited_for = 0;
        if !is_forgettable {
            self.replicated(call, Does::Write, wire, REPLICATED_WITHIN).await?;
            waited_for = self.config.wait_replicas;
        }
        // Whichever replica is promoted has it.
        let is_everywhere = waited_for > 0 && waited_for >= wire.server.replicas.max(wire.watched.replicas);
        match &self.conn.sentinels {
            Some(sentinels) if !is_everywhere && !is_refusal(answer) => {
                Box::pin(self.confirmed(call, sentinels, wire, answer)).await
            }
            _ => Ok(()),
        }
    }

    /// Returns when as many replicas as are asked for have everything that was done before the last command of this
    /// connection. Where there are fewer after `patience`, the server keeps what it did, and nobody knows what a
    /// failover makes of it.
    async fn replicated(
        &self,
        call: Call<'_>,
        does: Does,
        wire: &Wire,
        patience: Duration,
    ) -> Result<(), BackendError> {
        let wanted = self.config.wait_replicas;
        if wanted == 0 {
            return Ok(());
        }
        let wait = redis::cmd("WAIT").arg(wanted).arg(millis(patience)).take();
        // Boxed, so that calls without `wait_replicas` do not carry this future. The others allocate once per `WAIT`.
        match Box::pin(self.ask(call, does, wire, &wait, "")).await {
            Ok(Value::Int(have)) if have >= i64::from(wanted) => Ok(()),
            Ok(Value::Int(have)) => Err(few_replicas(call.op(), does, wanted, have)),
            Ok(_) => Err(strange(call.op(), does)),
            // Whatever the server refuses here, it has done what came before.
            Err(e) if does == Does::Write => Err(e.with_unknown_effect()),
            Err(e) => Err(e),
        }
    }

    /// Returns when replicas have everything that the server has done so far, where they are waited for.
    pub(crate) async fn settle(self: &Arc<Self>, op: &'static str) -> Result<(), BackendError> {
        if self.config.wait_replicas == 0 {
            return Ok(());
        }
        let call = self.new_call(op);
        let wire = self.wire(call, Purpose::Calls).await?;
        // What is waited for is all that was done before the last command of a connection, whoever asked for it.
        let settled = match self.ask(call, Does::Write, &wire, &redis::cmd("PING"), "").await {
            Ok(_) => self.replicated(call, Does::Write, &wire, REPLICATED_WITHIN).await,
            Err(e) => Err(e.with_unknown_effect()),
        };
        settled.without_secret(self.config.password.as_ref())
    }

    /// Sends one plain command.
    pub(crate) async fn command(
        self: &Arc<Self>,
        op: &'static str,
        does: Does,
        command: &Cmd,
    ) -> Result<Value, BackendError> {
        self.command_for(op, does, Purpose::Calls, command).await
    }

    /// Sends one plain command that writes, and returns when a failover should keep it.
    pub(crate) async fn write(self: &Arc<Self>, op: &'static str, command: &Cmd) -> Result<(), BackendError> {
        let call = self.new_call(op);
        let wire = self.wire(call, Purpose::Calls).await?;
        let written = match self.ask(call, Does::Write, &wire, command, "").await {
            Ok(answer) => self.secured(call, &wire, false, &answer).await,
            Err(e) => Err(e),
        };
        written.without_secret(self.config.password.as_ref())
    }

    /// As [`Store::command`], on the connection for `purpose`.
    pub(crate) async fn command_for(
        self: &Arc<Self>,
        op: &'static str,
        does: Does,
        purpose: Purpose,
        command: &Cmd,
    ) -> Result<Value, BackendError> {
        let call = self.new_call(op);
        let wire = self.wire(call, purpose).await?;
        let answer = self.ask(call, does, &wire, command, "").await;
        answer.without_secret(self.config.password.as_ref())
    }

    /// An error still has all that the server said: it belongs to the callers above alone.
    pub(crate) async fn ask(
        &self,
        call: Call<'_>,
        does: Does,
        wire: &Wire,
        command: &Cmd,
        source: &str,
    ) -> Result<Value, BackendError> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.exchange(call, does, wire, command, source).await
    }

    /// As [`Store::ask`], without counting the request.
    pub(crate) async fn exchange(
        &self,
        call: Call<'_>,
        does: Does,
        wire: &Wire,
        command: &Cmd,
        source: &str,
    ) -> Result<Value, BackendError> {
        let answer = match self.config.is_importing {
            true => Box::pin(wire.call_asking(command, call)).await,
            false => wire.call(command, call).await,
        };
        self.interpret(call.op(), does, wire, answer, source)
    }

    /// Turns a refusal by the server, or the lack of an answer, into an error.
    pub(crate) fn interpret(
        &self,
        op: &'static str,
        does: Does,
        wire: &Wire,
        answer: Result<Value, Unanswered>,
        source: &str,
    ) -> Result<Value, BackendError> {
        match answer {
            Ok(Value::ServerError(e)) => {
                let error = native(op, does, source, e.into());
                if is_demoted(&error) {
                    wire.close();
                }
                if is_demoted(&error) || code(&error) == Some("MOVED") {
                    // Its other connections stay, and it may be promoted again.
                    self.conn.identity.doubt(self.now());
                }
                Err(error)
            }
            Ok(value) => Ok(value),
            Err(Unanswered::Broken(_)) if self.conn.is_closed() => Err(ERRORS.cut_off(op, does)),
            Err(Unanswered::Broken(e)) => Err(native(op, does, source, e)),
            Err(unanswered) => Err(unanswered.into_error(op, does)),
        }
    }

    /// Closes the connections to a primary that the Sentinels have replaced.
    pub(crate) fn leave_replaced(&self, reports: &Reports) {
        let links = self.calls.all();
        let all = links.iter().map(|link| &**link).chain([&*self.shared, &self.renewals]);
        all.filter_map(Link::open_wire)
            .filter(|wire| reports.replace(&wire.watched))
            .for_each(|wire| wire.close());
    }

    /// Ends all connections.
    pub(crate) fn close(&self) {
        self.conn.close();
        self.hub.close();
        self.renewals.close();
        self.shared.close();
        self.calls.take().iter().for_each(|link| link.close());
    }
}

impl Follower for Store {
    fn polled(&self) {
        if let Some(sentinels) = &self.conn.sentinels {
            self.leave_replaced(&sentinels.latest());
        }
    }

    fn only_waits(&self) -> bool {
        self.holds_nothing() && self.hub.has_waiters()
    }
}

/// The code that the server gave.
pub(crate) fn code(error: &BackendError) -> Option<&str> {
    use std::error::Error as _;
    code_and_detail(error.source()?.downcast_ref()?).map(|(code, _)| code)
}

fn is_unknown_script(error: &BackendError) -> bool {
    code(error) == Some("NOSCRIPT")
}

fn is_demoted(error: &BackendError) -> bool {
    error.kind() == ErrorKind::Unavailable && matches!(code(error), Some("READONLY" | "MASTERDOWN"))
}

impl Request {
    /// A run of `script` whose first `keys` arguments are keys; `arguments` and `bytes` of them are expected.
    pub(crate) fn new(script: &'static Script, keys: usize, arguments: usize, bytes: usize) -> Self {
        #[cfg(leasehold_mutants)]
        let script = crate::lease::planted::instead_of(script);
        let mut command = Cmd::with_capacity(arguments + 3, bytes + 64);
        command.arg("EVALSHA").arg(&script.hash).arg(keys);
        Request { script, command, keys, is_forgettable: false }
    }

    /// One more key or argument.
    pub(crate) fn arg(&mut self, argument: impl AsRef<[u8]>) -> &mut Self {
        self.command.arg(argument.as_ref());
        self
    }

    /// Its keys, then its arguments.
    fn words(&self) -> impl Iterator<Item = &[u8]> {
        self.command.args_iter().skip(3).filter_map(|word| match word {
            redis::Arg::Simple(bytes) => Some(bytes),
            _ => None,
        })
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.words().take(self.keys)
    }

    /// The same with the script's text.
    fn by_text(&self) -> Cmd {
        let mut command = Cmd::new();
        command.arg("EVAL").arg(&self.script.text).arg(self.keys);
        self.words().for_each(|word| _ = command.arg(word));
        command
    }

    /// The same for a node that imports the slot ([`crate::lease::resharding`]).
    fn for_importing(&self) -> Self {
        let mut request = Request::new(self.script.for_importing(), 1, 0, 0);
        request.arg(self.keys().next().unwrap_or_default()).arg(self.keys.to_string());
        self.words().for_each(|word| _ = request.arg(word));
        request
    }
}

leasehold_backend_common::debug_one_field!(Store, config = config);

#[cfg(test)]
mod tests {
    use super::*;

    /// In the words of Redis 6.2, and of 7.
    #[test]
    fn a_primary_that_became_a_replica_is_recognised() {
        for (line, is_replica) in [
            ("READONLY You can't write against a read only replica.", true),
            (
                "ERR Error running script (call to f_1f): @user_script:14: -READONLY You can't write against a read only replica.",
                true,
            ),
            ("ERR Error running script (call to f_1f): @user_script:14: -OOM command not allowed", false),
        ] {
            let value = redis::parse_redis_value(format!("-{line}\r\n").as_bytes()).expect("a reply");
            let error = native("acquire", Does::Write, "", value.extract_error().expect_err("an error"));
            assert_eq!(is_demoted(&error), is_replica, "{line}");
        }
    }
}
