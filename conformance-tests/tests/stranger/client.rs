//! The client of the server beside it: one connection, one call at a time, in order.
//!
//! 1. A call is a task on the I/O runtime: dropped by its caller it goes on, and a release that comes after it
//!    stays behind it.
//! 2. It has its own time limit, with the wait for its turn in it.
//! 3. A connection on which a call failed is dropped, and the next call makes another one.
//! 4. An error says that nothing was done as long as nothing was sent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_core::backend::{Forgetful, Incarnation, LatestIncarnation};
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, BootTime, Contention, Durability, Effect,
    ErrorKind, Facets, Grant, Inspection, LeaseBackend, LeaseName, LostCause, PollWaiter, Profile, Record,
    ReleaseRequest, Released, RenewAnswer, Renewal, Token, Waiter, async_trait,
};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

/// One call, with the wait for its turn.
const CALL_LIMIT: Duration = Duration::from_secs(2);

/// A mistake that a backend may make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defect {
    /// A connection that broke stays broken.
    NeverReconnects,
    /// A call has no time limit.
    WaitsForEver,
    /// Every error says that nothing was done.
    CallsErrorsHarmless,
    /// The anchor is read after the reply.
    AnchorsAtReply,
    /// A renewal that was sent is taken for one that was answered.
    AwaitsNoAnswer,
    /// Each call has a connection of its own.
    ConnectsForEachCall,
    /// A call that fails is repeated after a short, fixed pause.
    RetriesWithoutBackoff,
    /// A release reads the owner, and then deletes without comparing it.
    ReadsThenDeletes,
    /// An acquire is decided by the client's boot clock.
    SendsItsBootTime,
    /// The server acknowledges a grant that its replica lacks.
    GrantsBeforeReplicating,
    /// The server acknowledges a renewal that its replica lacks.
    RenewsBeforeReplicating,
    /// The server can lose grants, and the client does not report its incarnation.
    HidesRestarts,
    /// A release that fails is reported as done.
    SwallowsErrors,
    /// The password is read only once.
    KeepsItsPassword,
    /// A connection on which the server has throttled is dropped.
    HangsUpWhenThrottled,
    /// A throttled request is repeated many times without a pause.
    InsistsWhenThrottled,
    /// An error code that is not listed is permanent.
    GivesUpAtUnknownErrors,
}

#[derive(Debug)]
enum Line {
    None,
    Open(BufReader<TcpStream>),
    Broken,
}

/// Leases on the server at `addr`.
#[derive(Clone, Debug)]
pub(crate) struct Stranger {
    addr: SocketAddr,
    defect: Option<Defect>,
    line: Arc<Mutex<Line>>,
    closed: Arc<AtomicBool>,
    context: BackendContext,
    profile: Profile,
    /// Of a server that can lose grants. Its harness keeps it current.
    pub(crate) incarnation: Option<Arc<LatestIncarnation>>,
    /// Stands for a password file. With one, each new connection logs in.
    pub(crate) password: Option<Arc<Mutex<String>>>,
}

/// Why a call failed, and whether its request had been sent.
struct Trouble {
    kind: ErrorKind,
    sent: bool,
    message: String,
}

impl Stranger {
    pub(crate) async fn connect(
        addr: SocketAddr,
        defect: Option<Defect>,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        let (line, profile) = (
            Arc::new(Mutex::new(Line::None)),
            Profile::new("stranger").with_durability(Durability::Replicated),
        );
        let stranger = Stranger {
            addr,
            defect,
            line,
            closed: Arc::default(),
            context,
            profile,
            incarnation: None,
            password: None,
        };
        stranger.call("connect", "inspect\tx\t-\t0\t-\t-".to_owned()).await?;
        Ok(stranger)
    }

    async fn call(&self, op: &'static str, request: String) -> Result<Vec<String>, BackendError> {
        let broken = |trouble: Trouble| {
            // why `None`: the request was not sent.
            let known = !trouble.sent || self.defect == Some(Defect::CallsErrorsHarmless);
            let effect = if known { Effect::None } else { Effect::Unknown };
            BackendError::new(trouble.kind, effect, "stranger", op, trouble.message)
        };
        if self.closed.load(Ordering::SeqCst) {
            let (kind, message) = (ErrorKind::Closed, "it was closed".to_owned());
            return Err(broken(Trouble { kind, sent: false, message }));
        }
        let this = self.clone();
        let gone = |why: &dyn std::fmt::Display| Trouble {
            kind: ErrorKind::Unavailable,
            sent: true,
            message: format!("the call was not driven to its end: {why}"),
        };
        match self.context.io().spawn(async move { this.exchange(&request).await }).await {
            Ok(Ok(answer)) if answer[0] == "error" => Err(self.refused(op, &answer[1])),
            Ok(answer) => answer.map_err(broken),
            Err(why) => Err(broken(gone(&why))),
        }
    }

    fn refused(&self, op: &'static str, code: &str) -> BackendError {
        let error =
            |kind| BackendError::new(kind, Effect::None, "stranger", op, format!("the server says {code}"));
        match code {
            "denied" => error(ErrorKind::PermissionDenied).with_refused_connection(),
            "busy" => error(ErrorKind::Unavailable),
            _ if self.defect == Some(Defect::GivesUpAtUnknownErrors) => error(ErrorKind::ConfigInvalid),
            _ => error(ErrorKind::Unavailable).with_unknown_effect(),
        }
    }

    async fn exchange(&self, request: &str) -> Result<Vec<String>, Trouble> {
        let sent = AtomicBool::new(false);
        let work = async {
            let mut line = self.line.lock().await;
            let mut answer = self.ask(&mut line, request, &sent).await;
            while answer.is_err() && self.defect == Some(Defect::RetriesWithoutBackoff) {
                *line = Line::None;
                tokio::time::sleep(Duration::from_millis(10)).await;
                answer = self.ask(&mut line, request, &sent).await;
            }
            if answer.as_ref().is_ok_and(|answer| answer == &["error", "busy"]) {
                if self.defect == Some(Defect::HangsUpWhenThrottled) {
                    *line = Line::None;
                } else if self.defect == Some(Defect::InsistsWhenThrottled) {
                    for _ in 0..50 {
                        answer = self.ask(&mut line, request, &sent).await;
                    }
                }
            }
            if answer.is_err() {
                *line = if self.defect == Some(Defect::NeverReconnects) { Line::Broken } else { Line::None };
            }
            answer
        };
        let trouble = |kind, message: String| Trouble { kind, sent: sent.load(Ordering::SeqCst), message };
        if self.defect == Some(Defect::WaitsForEver) {
            return work.await.map_err(|why| trouble(ErrorKind::Unavailable, why.to_string()));
        }
        match tokio::time::timeout(CALL_LIMIT, work).await {
            Ok(answer) => answer.map_err(|why| trouble(ErrorKind::Unavailable, why.to_string())),
            Err(_) => Err(trouble(ErrorKind::Timeout, format!("no answer within {CALL_LIMIT:?}"))),
        }
    }

    async fn ask(&self, line: &mut Line, request: &str, sent: &AtomicBool) -> std::io::Result<Vec<String>> {
        // Dropped in the middle, when the time is over, the connection goes with it.
        let mut stream = match std::mem::replace(line, Line::None) {
            Line::Open(stream) => stream,
            Line::None => {
                let stream = TcpStream::connect(self.addr).await?;
                stream.set_nodelay(true)?;
                let mut stream = BufReader::new(stream);
                if let Some(password) = &self.password {
                    let login = format!("login\t{}", password.lock().await);
                    let answer = round_trip(&mut stream, &login).await?;
                    if answer[0] == "error" {
                        return Ok(answer);
                    }
                }
                stream
            }
            Line::Broken => return Err(std::io::Error::other("the connection is broken")),
        };
        sent.store(true, Ordering::SeqCst);
        let answer = round_trip(&mut stream, request).await?;
        if self.defect != Some(Defect::ConnectsForEachCall) {
            *line = Line::Open(stream);
        }
        Ok(answer)
    }

    /// What counts as the moment before the request.
    fn anchor(&self, sent_at: BootTime) -> BootTime {
        if self.defect == Some(Defect::AnchorsAtReply) { self.context.now() } else { sent_at }
    }

    fn corrupt(op: &'static str, answer: &[String]) -> BackendError {
        let message = format!("{answer:?} is no answer");
        BackendError::new(ErrorKind::Corrupt, Effect::Unknown, "stranger", op, message)
    }
}

async fn round_trip(stream: &mut BufReader<TcpStream>, request: &str) -> std::io::Result<Vec<String>> {
    stream.write_all(format!("{request}\n").as_bytes()).await?;
    let mut answer = String::new();
    if stream.read_line(&mut answer).await? == 0 {
        return Err(std::io::Error::other("the server closed the connection"));
    }
    Ok(answer.trim_end_matches('\n').split('\t').map(str::to_owned).collect())
}

/// The record in an answer, and the server's time.
fn record(answer: &[String]) -> Option<(Record, BootTime)> {
    let record = Record::from_text(&answer.get(1)?.replace('\u{1f}', "\n")).ok()?;
    Some((record, BootTime::from_nanos(answer.get(2)?.parse().ok()?)))
}

fn floor(token: Option<Token>) -> String {
    token.map_or_else(|| "-".to_owned(), |token| token.to_string())
}

#[async_trait]
impl LeaseBackend for Stranger {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.profile.refuse(request)?;
        let (name, owner) = (request.name.percent_encoded(), request.owner.to_hex());
        let (ttl, info) = (request.store_ttl.as_nanos(), request.holder_info.to_json());
        let op = match self.defect == Some(Defect::SendsItsBootTime) {
            true => format!("acquire@{}", self.context.now().as_nanos()),
            false => "acquire".to_owned(),
        };
        let line = format!("{op}\t{name}\t{owner}\t{ttl}\t{}\t{info}", floor(request.token_floor));
        let answer = self.call("acquire", line).await?;
        if let Some((held, now)) = record(&answer) {
            return Ok(Attempt::Held(Contention::new(held.view(now), Some(held.expires.since(now)))));
        }
        let token = answer.get(1).and_then(|token| token.parse().ok());
        let token = token.ok_or_else(|| Self::corrupt("acquire", &answer))?;
        let mut grant = Grant::of(request, token);
        grant.anchor = self.anchor(request.sent_at);
        Ok(Attempt::Granted(grant))
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let mut answers = Vec::with_capacity(renewals.len());
        for renewal in renewals {
            let Renewal { claim, store_ttl, token_floor, .. } = renewal;
            let (name, owner) = (claim.name.percent_encoded(), claim.owner.to_hex());
            let line =
                format!("renew\t{name}\t{owner}\t{}\t{}\t-", store_ttl.as_nanos(), floor(*token_floor));
            if self.defect == Some(Defect::AwaitsNoAnswer) {
                let this = self.clone();
                drop(self.context.io().spawn(async move { drop(this.call("renew", line).await) }));
                answers.push(Ok(RenewAnswer::renewed(renewal)));
                continue;
            }
            answers.push(self.call("renew", line).await.map(|answer| match record(&answer) {
                Some((held, now)) => RenewAnswer::Lost(match held.view(now) {
                    Some(other) => LostCause::taken(&other),
                    None => LostCause::ExpiredInStore,
                }),
                None if answer[0] == "renewed" => {
                    let mut renewed = RenewAnswer::renewed(renewal);
                    if let RenewAnswer::Renewed { anchor, .. } = &mut renewed {
                        *anchor = self.anchor(renewal.sent_at);
                    }
                    renewed
                }
                None => RenewAnswer::Lost(LostCause::ExpiredInStore),
            }));
        }
        answers
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let (name, owner) = (request.claim.name.percent_encoded(), request.claim.owner.to_hex());
        if self.defect == Some(Defect::ReadsThenDeletes)
            && let Some(holder) = self.inspect(&request.claim.name).await?.holder()
            && holder.fingerprint == request.claim.owner.fingerprint()
        {
            self.call("release", format!("delete\t{name}\t{owner}\t0\t-\t-")).await?;
            return Ok(Released::Released);
        }
        let line = format!("release\t{name}\t{owner}\t{}\t-\t-", request.keep_for.as_nanos());
        let answer = match self.call("release", line).await {
            Err(_) if self.defect == Some(Defect::SwallowsErrors) => return Ok(Released::Released),
            answer => answer?,
        };
        Ok(match record(&answer) {
            Some((held, now)) => Released::NotHeld { by: held.view(now) },
            None if answer[0] == "released" => Released::Released,
            None => Released::AlreadyReleased,
        })
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let answer = self.call("inspect", format!("inspect\t{}\t-\t0\t-\t-", name.percent_encoded())).await?;
        let floor = answer.last().and_then(|floor| floor.parse().ok());
        let (found, now) = record(&answer).unzip();
        Ok(Record::inspect(found.as_ref(), name, now.unwrap_or(BootTime::ZERO), floor))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.profile.refuse(request)?;
        if self.closed.load(Ordering::SeqCst) {
            // why: nothing is sent for a waiter.
            let (kind, effect) = (ErrorKind::Closed, Effect::None);
            return Err(BackendError::new(kind, effect, "stranger", "waiter", "it was closed"));
        }
        Ok(Box::new(PollWaiter::new(self.context.clone())))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.forgetful = self.incarnation.as_ref().map(|_| self as _);
        facets
    }

    async fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        *self.line.lock().await = Line::None;
    }
}

impl Forgetful for Stranger {
    fn incarnation(&self, _: &LeaseName) -> Option<Arc<Incarnation>> {
        self.incarnation.as_ref()?.get()
    }
}
