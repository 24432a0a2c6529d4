//! The way to the servers: every call, its time limit, and who is asked again.
//!
//! 1. A call goes to the member that is in use ([`Members`]) and has a time limit of its own, kept by the watchdog's
//!    clock.
//! 2. A member from which nothing has come for [`Conn::hung_after`] is left for another one, within the call. What writes
//!    nothing is then asked there once more, and so is what a compare makes harmless when it arrives twice
//!    ([`Does::Guarded`]); the first answer counts. Any other write is left to its caller, as an unknown outcome.
//! 3. Every answer is looked at for the cluster that it comes from.
//! 4. A login that ran out, or that a change of users or roles made stale, is made anew, and the call asked once more.
//! 5. A connection on which a call fails after password or certificates were rotated is replaced, as in 2.
//!
//! What can go wrong, and where it is handled:
//! * A server that is frozen, or a connection that swallows everything: the client would wait for ever, and HTTP/2
//!   pings that are fast enough to notice make etcd close the connection. So calls look by themselves.
//! * A follower passes keep-alives on to a leader that is frozen, for seconds after there is another one: a call that
//!   only reads is asked again over the same connection too.
//! * A copy that was given up arrives later: [`Answered::may_come_again`] says so.
//! * A broken connection heals by itself, inside the client. Where there are other members, they are asked at once.
//! * The caller's runtime has a connection of its own ([`crate::conn::runtimes`]), which breaks or hangs: a transaction that may
//!   be repeated goes the way above, too. What that connection does says nothing of the one that keeps leases alive.
//! * The watchdog has stopped: its sleeps end at once, and calls say so.
//! * The backend is closed while a call is under way: what was sent may have been applied, and the error says so.
//! * A caller does not look for its answer, since its runtime is blocked or it is busy elsewhere: what others wait for
//!   runs on the I/O thread ([`Link::on_io`]).

pub(crate) mod backlog;
mod batch;
mod combine;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use etcd_client::{
    AlarmResponse, Client, GetOptions, GetResponse, LeaseGrantResponse, LeaseKeepAliveStream, LeaseKeeper,
    LeaseRevokeResponse, LeaseTimeToLiveResponse, MemberListResponse, PutResponse, ResponseHeader, Txn,
    TxnResponse,
};
use futures_util::future::{Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt};
use leasehold_backend_common::WithoutSecret as _;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::task::AbortOnDrop;
use leasehold_core::{BackendContext, BackendError, BootTime, Effect, ErrorKind};
use tokio::sync::Semaphore;

use crate::EtcdConfig;
use crate::conn::members::{Conn, HUNG_AFTER, Members};
use crate::error::{
    Does, ERRORS, Failure, OrError, cut_off, is_away, is_stale_login, native, other_cluster, stopped,
};

/// The operation of a renewal.
pub(crate) const RENEW: &str = "renew";
/// Most names on one lease: as many as a stock server reads in one transaction (`--max-txn-ops`).
pub(crate) const KEYS_MAX: usize = 128;
/// Most keep-alive streams that stay open. Servers and load balancers may allow as few as 100 streams on a connection, and
/// every request would queue behind idle ones.
pub(crate) const STREAMS_MAX: usize = 32;
/// How often one call is sent at most.
const COPIES_MAX: usize = 8;
/// The largest reply to a transaction, as in etcd's own client. The records of 1,000 permits can exceed gRPC's 4 MiB.
const REPLY_MAX: usize = i32::MAX as usize;

/// The way to the servers; shared by all clones of a backend.
pub(crate) struct Link {
    pub(crate) config: EtcdConfig,
    pub(crate) context: BackendContext,
    pub(crate) members: Arc<Members>,
    combiner: backlog::Backlog,
    closed: AtomicBool,
    calls: AtomicU64,
    /// The most reads in one transaction: see [`Link::read_all`].
    pub(crate) txn_ops: AtomicUsize,
    /// One permit for each keep-alive stream that stays open.
    pub(crate) streams: Arc<Semaphore>,
    /// For tests: keep-alives get no answer.
    pub(crate) stalls_keep_alives: AtomicBool,
}

/// What tells which cluster it comes from.
pub(crate) trait Headed {
    fn header(&self) -> Option<&ResponseHeader>;
}

macro_rules! headed {
    ($($answer:ty),+) => {
        $(impl Headed for $answer {
            fn header(&self) -> Option<&ResponseHeader> {
                <$answer>::header(self)
            }
        })+
    };
}

headed!(
    AlarmResponse,
    GetResponse,
    LeaseGrantResponse,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    MemberListResponse,
    PutResponse,
    TxnResponse
);

/// An answer.
pub(crate) struct Answered<T> {
    pub(crate) value: T,
    /// Another copy of the request is without an answer: it may arrive yet.
    pub(crate) may_come_again: bool,
}

impl Link {
    /// Connects to the member that answers first.
    pub(crate) async fn connect(
        config: EtcdConfig,
        context: BackendContext,
    ) -> Result<Arc<Self>, BackendError> {
        config.validate()?;
        let give_up = context.now() + config.connect_timeout;
        let members = Members::connect(config.clone(), context.clone(), give_up).await?;
        Ok(Arc::new(Link {
            config,
            context,
            members,
            combiner: backlog::Backlog::default(),
            closed: AtomicBool::new(false),
            calls: AtomicU64::new(0),
            txn_ops: AtomicUsize::new(KEYS_MAX),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            stalls_keep_alives: AtomicBool::new(false),
        }))
    }

    pub(crate) fn now(&self) -> BootTime {
        self.context.now()
    }

    /// A call that begins now.
    pub(crate) fn begin(&self, op: &'static str) -> Call<'_> {
        Call::new(&self.members.pace).named(op)
    }

    /// As [`Link::begin`], with a timeout of at most `limit`.
    pub(crate) fn begin_within(&self, op: &'static str, limit: Duration) -> Call<'_> {
        self.until(op, self.now() + self.config.op_timeout.min(limit))
    }

    /// A call with this first deadline.
    pub(crate) fn until(&self, op: &'static str, deadline: BootTime) -> Call<'_> {
        Call::until(&self.members.pace, deadline).named(op)
    }

    pub(crate) fn refuse_closed(&self, op: &'static str) -> Result<(), BackendError> {
        if self.is_closed() { Err(ERRORS.closed(op)) } else { Ok(()) }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.members.close();
    }

    /// Calls that were made so far.
    pub(crate) fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// Counts a call that is not made by [`Link::ask`].
    pub(crate) fn count(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    /// Does what others may wait for on the I/O runtime: it goes on there while its caller polls nothing. Dropping this ends
    /// it.
    ///
    /// # Errors
    /// That runtime is gone.
    pub(crate) async fn on_io<T: Send + 'static>(
        &self,
        op: &'static str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, BackendError> {
        let working = self.context.io().spawn(work);
        let _abort = AbortOnDrop(working.abort_handle());
        self.begin(op).follow(working).await.map_err(|_| stopped(op, Does::Read))
    }

    /// A transaction.
    pub(crate) async fn txn(
        &self,
        does: Does,
        call: Call<'_>,
        txn: Txn,
    ) -> Result<Answered<TxnResponse>, Failure> {
        // Where that one has no answer, it may have been applied, or arrive yet.
        let unknown = match self.txn_over_own(does, call, &txn).await {
            Ok(value) => return Ok(Answered { value, may_come_again: false }),
            Err(effect) => effect == Effect::Unknown,
        };
        let asking = self.ask(does, call, |conn| {
            let (mut kv, txn) = (conn.client.kv_client().max_decoding_message_size(REPLY_MAX), txn.clone());
            async move { kv.txn(txn).await }
        });
        match asking.await {
            Ok(Answered { value, may_come_again }) => {
                Ok(Answered { value, may_come_again: may_come_again || unknown })
            }
            Err(failure) => Err(refusal_of_a_copy(call.op(), does, failure, unknown)),
        }
    }

    /// A transaction over the connection of the caller's runtime.
    ///
    /// # Errors
    /// That runtime has none, or there was no answer; with what is known of the transaction then.
    async fn txn_over_own(&self, does: Does, call: Call<'_>, txn: &Txn) -> Result<TxnResponse, Effect> {
        let conn = self.members.current().filter(|_| does.may_repeat()).ok_or(Effect::None)?;
        let (kv, using) = self.members.own(&conn).ok_or(Effect::None)?;
        let mut kv = kv.max_decoding_message_size(REPLY_MAX);
        self.count();
        let answer = pin!(kv.txn(txn.clone()));
        let call = call.at_most(self.now() + conn.hung_after());
        let effect = match call.request(answer, Result::is_ok).await {
            Ok(Ok(answer)) if self.members.check(answer.header()).is_ok() => {
                using.answered();
                return Ok(answer);
            }
            Ok(Err(error)) => match native(call.op(), does, error) {
                Failure::Error(error) => error.effect(),
                Failure::LeaseGone => Effect::None,
            },
            // Silent; or an answer of another cluster, which the connection that counts will tell of.
            _ => does.unanswered(),
        };
        Err(effect)
    }

    /// A read from a majority.
    pub(crate) async fn get(
        &self,
        call: Call<'_>,
        key: &str,
        options: Option<GetOptions>,
    ) -> Result<GetResponse, BackendError> {
        let reading = self.call(Does::Read, call, |client| {
            let (mut kv, key, options) = (client.kv_client(), key.to_owned(), options.clone());
            async move { kv.get(key, options).await }
        });
        reading.await.or_error(call.op())
    }

    /// One call, until it answers or its time is over.
    pub(crate) async fn call<T: Headed + Send, F: Future<Output = Result<T, etcd_client::Error>> + Send>(
        &self,
        does: Does,
        call: Call<'_>,
        send: impl Fn(&Client) -> F + Send + Sync,
    ) -> Result<T, Failure> {
        Ok(self.ask(does, call, |conn| send(&conn.client)).await?.value)
    }

    /// One call, until it answers or its time is over. Dropping it leaves at most its requests under way.
    ///
    /// All that servers say comes this way, so that the password is taken out of it here.
    pub(crate) async fn ask<T: Headed + Send, F: Future<Output = Result<T, etcd_client::Error>> + Send>(
        &self,
        does: Does,
        call: Call<'_>,
        send: impl Fn(&Arc<Conn>) -> F + Send + Sync,
    ) -> Result<Answered<T>, Failure> {
        // Not `Call::request`, which would take each resend for an answer.
        let asking = pin!(self.ask_members(call.op(), does, send));
        let answer = call.at_most(call.deadline()).task(asking).await;
        match answer.map_err(|expired| expired.error(ERRORS, call.op(), does.common()))? {
            Err(Failure::Error(error)) => Err(error.without_secret(self.config.password.as_ref()).into()),
            answer => {
                self.report_answer(call.op());
                answer
            }
        }
    }

    /// Restarts a renewal's timeout, however quick the answer was. That timeout is a fraction of the TTL, and a reader's five
    /// requests can exceed it although none is slow. A retry would begin with the first one again.
    pub(crate) fn report_answer(&self, op: &'static str) {
        if op == RENEW {
            self.context.restart_timeouts(self.now());
        }
    }

    /// Sends a request, and resends it when its member hangs or is left. The caller's deadline ends this.
    async fn ask_members<T: Headed + Send, F: Future<Output = Result<T, etcd_client::Error>> + Send>(
        &self,
        op: &'static str,
        does: Does,
        send: impl Fn(&Arc<Conn>) -> F + Send + Sync,
    ) -> Result<Answered<T>, Failure> {
        self.refuse_closed(op)?;
        let mut conn = self.members.current().ok_or_else(|| ERRORS.closed(op))?;
        self.calls.fetch_add(1, Ordering::Relaxed);
        let started = self.now();
        let mut copies = Copies { link: self, conn: Arc::clone(&conn), sent: started, is_open: true };
        let flights = FuturesUnordered::new();
        let mut flights = pin!(flights);
        let flight = |conn: &Arc<Conn>| {
            conn.asked(self.now());
            let (sending, conn) = (send(conn), Arc::clone(conn));
            async move { (sending.await, conn) }
        };
        flights.push(flight(&conn));
        let (mut count, mut is_fresh_login, mut unknown) = (1, false, false);
        // The last error of a copy, while another one may still bring an answer.
        let mut failed: Option<Failure> = None;
        loop {
            let wake = copies.sent + conn.hung_after();
            let next = {
                let moved = pin!(self.members.moved(conn.id, failed.is_some()));
                let answer = pin!(async {
                    match flights.next().await {
                        Some((answer, from)) => Next::Answer(answer, from),
                        None => std::future::pending().await,
                    }
                });
                match self.context.timeout_at(wake, select(answer, moved)).await {
                    Some(Either::Left((answer, _))) => answer,
                    Some(Either::Right(_)) => Next::Moved,
                    None => Next::Time,
                }
            };
            match next {
                Next::Answer(Ok(value), from) => {
                    let now = self.now();
                    from.answered(now);
                    from.measured(started, now);
                    self.members.pace.answered(started, now);
                    copies.is_open = false;
                    if let Err((known, other)) = self.members.check(value.header()) {
                        self.members.leave(&from);
                        return Err(other_cluster(op, does, known, other, None).into());
                    }
                    return Ok(Answered { value, may_come_again: unknown || !flights.is_empty() });
                }
                Next::Answer(Err(error), from) => {
                    if is_stale_login(&error) && self.config.user.is_some() && !is_fresh_login {
                        is_fresh_login = true;
                        from.answered(self.now());
                        // why: etcd refuses a stale login before it does anything. Asked once more.
                        let client = from.client.clone();
                        if client.refresh_token().await.is_ok() {
                            copies.sent = self.now();
                            flights.push(flight(&from));
                            continue;
                        }
                    }
                    let is_away = is_away(&error);
                    let failure = native(op, does, error);
                    let Failure::Error(told) = &failure else {
                        self.members.pace.answered(started, self.now());
                        copies.is_open = false;
                        return Err(refusal_of_a_copy(op, does, failure, unknown || !flights.is_empty()));
                    };
                    unknown |= told.effect() == Effect::Unknown;
                    let leaves = (is_away && self.members.are_several()) || self.members.is_outdated(&from);
                    let is_repeated =
                        leaves && count < COPIES_MAX && (does.may_repeat() || told.effect() == Effect::None);
                    if leaves {
                        self.members.leave(&from);
                    } else {
                        from.answered(self.now());
                    }
                    if !is_repeated && flights.is_empty() {
                        copies.is_open = false;
                        return Err(unsettled(failure, unknown));
                    }
                    failed = Some(failure);
                }
                Next::Moved => {
                    let Some(current) = self.members.current() else {
                        let error = if flights.is_empty() { ERRORS.closed(op) } else { cut_off(op, does) };
                        return Err(unsettled(error.into(), unknown));
                    };
                    if current.id == conn.id {
                        // Nobody else answers.
                        if flights.is_empty() {
                            copies.is_open = false;
                            let failure = failed.take().unwrap_or_else(|| ERRORS.closed(op).into());
                            return Err(unsettled(failure, unknown));
                        }
                        failed = None;
                        continue;
                    }
                    conn = current;
                    let was_sent = !flights.is_empty() || unknown;
                    if count < COPIES_MAX && (does.may_repeat() || !was_sent) {
                        count += 1;
                        failed = None;
                        (copies.conn, copies.sent) = (Arc::clone(&conn), self.now());
                        flights.push(flight(&conn));
                    }
                }
                Next::Time => {
                    let now = self.now();
                    if now < wake {
                        // Sleeps end early only when the watchdog has stopped.
                        return Err(stopped(op, does).into());
                    }
                    let is_silent = copies.look();
                    copies.sent = now;
                    if !is_silent && does == Does::Read && count < COPIES_MAX {
                        // The member is there, and whoever it asks is not.
                        count += 1;
                        flights.push(flight(&conn));
                    }
                }
            }
        }
    }
}

/// What a call under way waits for.
enum Next<T> {
    Answer(Result<T, etcd_client::Error>, Arc<Conn>),
    /// Another member is asked from now on; or the search for one has failed.
    Moved,
    Time,
}

/// An error as the outcome of all copies.
fn unsettled(failure: Failure, unknown: bool) -> Failure {
    match failure {
        Failure::Error(error) if unknown => error.with_unknown_effect().into(),
        failure => failure,
    }
}

/// As [`unsettled`]. A missing etcd lease refuses only this copy of a write: an `unknown` one may have preceded its expiry.
fn refusal_of_a_copy(op: &'static str, does: Does, failure: Failure, unknown: bool) -> Failure {
    match failure {
        Failure::LeaseGone if unknown && does != Does::Read => {
            let message =
                "the request was resent, and its etcd lease has expired since the first copy; retry it";
            ERRORS.refused(op, ErrorKind::Unavailable, message).with_unknown_effect().into()
        }
        failure => unsettled(failure, unknown),
    }
}

/// A call under way: whoever gives it up looks whether its member is to blame.
struct Copies<'a> {
    link: &'a Link,
    conn: Arc<Conn>,
    /// When the last copy was sent, or was found without an answer.
    sent: BootTime,
    is_open: bool,
}

impl Copies<'_> {
    /// Has the member left if nothing has come from it for long enough.
    fn look(&self) -> bool {
        let is_silent = self.conn.is_silent(self.sent, self.link.now());
        if is_silent {
            self.link.members.leave(&self.conn);
        }
        is_silent
    }
}

impl Drop for Copies<'_> {
    fn drop(&mut self) {
        if self.is_open {
            self.look();
        }
    }
}

leasehold_backend_common::debug_one_field!(Link, config = config);

/// Closes a keep-alive stream in order. Dropping it would reset it, and HTTP/2 peers end a connection with many resets.
pub(crate) fn finish(link: &Link, keeper: LeaseKeeper, mut answers: LeaseKeepAliveStream) {
    drop(keeper);
    let (context, until) = (link.context.clone(), link.now() + HUNG_AFTER);
    drop(link.context.io().spawn(async move {
        context.timeout_at(until, answers.message()).await;
    }));
}
