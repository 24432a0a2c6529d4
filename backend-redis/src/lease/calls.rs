//! The scripts' arguments and answers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_backend_common::call::Call;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, Claim, Contention, Effect, ErrorKind, Grant, HolderView,
    LeaseName, LostCause, Mode, ReleaseRequest, Released, RenewAnswer, Renewal, Semaphore, Token, TokenError,
};
use redis::Value;

use crate::SCHEME;
use crate::conn::connector::Purpose;
use crate::conn::server::not_after;
use crate::core::{Request, Store};
use crate::error::{Does, refused, strange, unconfirmed_answer};
use crate::keys::What;
use crate::lease::record::{self, Note, Snapshot, TextRecord, floor_millis, millis};
use crate::lease::scripts;

/// Grants set the life of a floor anew every 10,000 s at most; those of leases that live longer than this always do,
/// since the last one may have set it for a short lease.
const LONG_TTL: Duration = Duration::from_secs(7 * 24 * 3600);
/// How often an attempt is made when the server's clock was not known well enough to date it.
const DATINGS_MAX: usize = 2;
/// Between two tries of a release during a failover.
const FAILOVER_PAUSE: Duration = Duration::from_millis(100);

impl Store {
    /// One attempt, and one more when it was refused as late by a clock that was not known well. Its time limit is
    /// counted from `began`.
    pub(crate) async fn attempt(
        self: &Arc<Self>,
        request: &AcquireRequest,
        began: BootTime,
    ) -> Result<Attempt, BackendError> {
        const OP: &str = "acquire";
        let limit = self.config.op_timeout.min(request.store_ttl);
        let call = self.call_until(OP, began + limit);
        if !self.conn.clock.is_known() || !self.renewals.was_connected() {
            // The first attempt on a node of a cluster, or after idle connections were dropped. Without the server's clock it
            // could be granted at any time; and by the first renewal the server may take no more connections.
            let [calls, renewals] =
                [Purpose::Attempt, Purpose::Renewals].map(|of| Box::pin(self.wire(call, of)));
            futures_util::future::try_join(calls, renewals).await?;
        }
        let acquired_ms = self.conn.clock.at(request.sent_at) / 1_000;
        let record = record::held(&request.owner, acquired_ms, &request.holder_info);
        for _ in 0..DATINGS_MAX {
            // On a slow link, connecting or loading the script may have used up the first date.
            let call = self.call_until(OP, call.at_most(began + request.store_ttl).deadline());
            let mut run = self.begin_attempt(request, record.len());
            run.arg(&record)
                .arg(millis(request.store_ttl))
                .arg(not_after(&self.conn.clock, call.first_deadline()));
            // What an ordinary grant does without: every argument costs the server time.
            let epoch = if request.unaided { 0 } else { self.epoch.load(Ordering::Relaxed) };
            let (has_floor, is_long) = (request.token_floor.is_some(), request.store_ttl > LONG_TTL);
            let has_time = request.token_time_us > 0;
            if has_time {
                run.arg(format!("{epoch:04}{:016}", request.token_time_us));
            } else if epoch != 0 || has_floor || is_long {
                run.arg(format!("{epoch:04}"));
            }
            if has_floor || is_long {
                run.arg(request.token_floor.map_or_else(String::new, record::digits));
            }
            if is_long {
                run.arg("");
            }
            let answer = match self.conn.identity.is_outdated(self.now()) {
                true => Box::pin(self.run_identifying(call, &run)).await?,
                false => self.run(call, Does::Write, Purpose::Attempt, &run).await?,
            };
            let (answer, has_rival) = without_rival(answer);
            match Answer::read(OP, answer)? {
                Answer::Granted { token, server_us, namespace, permits } => {
                    self.holds_for(request.store_ttl);
                    // The ordinary answer is a token alone, and that may be ahead of the clock.
                    if !has_time || namespace.is_some() {
                        self.conn.clock.learn(server_us, self.now());
                    }
                    // Collection alone writes a floor in epoch 0, which must not undo an epoch that outlived a data loss.
                    if let Some(namespace) = namespace.filter(|floor| floor.epoch() > 0) {
                        self.epoch.store(namespace.epoch() as u32, Ordering::Relaxed);
                    }
                    let mut grant = grant(request, token, &permits);
                    grant.is_unrivalled = !has_rival && self.rival_of(request).is_some();
                    grant.has_rival = has_rival;
                    return Ok(Attempt::Granted(grant));
                }
                Answer::Held(refusal) => return held(OP, request.mode, &refusal).map(Attempt::Held),
                Answer::Late { server_us } => self.conn.clock.learn(server_us, self.now()),
                Answer::Exhausted => return Err(exhausted(OP)),
                Answer::Bad(what) => return Err(bad_floor(OP, what)),
            }
        }
        // why: the script looked at the clock before it wrote anything.
        let message =
            format!("the request took longer than {limit:?} to reach the server, which refused it as late");
        Err(BackendError::new(ErrorKind::Timeout, Effect::None, SCHEME, OP, message))
    }

    /// Renews a batch of one slot: in one script, unless long names make that too large.
    pub(crate) async fn renew_all(
        self: &Arc<Self>,
        renewals: &[Renewal],
    ) -> Vec<Result<RenewAnswer, BackendError>> {
        let at_once = self.keys.names_per_request(renewals.iter().map(|renewal| &renewal.claim.name));
        let parts = renewals.chunks(at_once).map(|part| self.renew_part(part));
        futures_util::future::join_all(parts).await.into_iter().flatten().collect()
    }

    /// Renews in one script; what is gone is looked at again, to tell why.
    async fn renew_part(self: &Arc<Self>, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        const OP: &str = "renew";
        let shortest = renewals.iter().map(|r| r.store_ttl).min().unwrap_or_default();
        let call = self.lease_call(OP, shortest);
        self.renewals.reconnect.pauses.hurry(shortest);
        self.holds_for(renewals.iter().map(|r| r.store_ttl).max().unwrap_or_default());
        let mut run = Request::new(
            &scripts::RENEW,
            1 + 3 * renewals.len(),
            1 + 8 * renewals.len(),
            256 * renewals.len(),
        );
        run.arg(self.keys.namespace_in(renewals.first().map_or(0, |r| self.keys.slot_of(&r.claim.name))));
        for renewal in renewals {
            let keys = self.keys.of(&renewal.claim.name);
            run.arg(keys.key(What::Lease)).arg(keys.key(What::Floor)).arg(keys.key(What::Readers));
        }
        for renewal in renewals {
            let token = |token: Option<Token>| token.map_or_else(String::new, record::digits);
            run.arg(record::held_by(&renewal.claim.owner))
                .arg(millis(renewal.store_ttl))
                .arg(floor_millis(renewal.store_ttl))
                .arg(token(renewal.claim.token))
                .arg(token(renewal.token_floor));
        }
        let letters = match self.run(call, Does::Write, Purpose::Renewals, &run).await {
            Ok(answer) => self.letters(answer, renewals.len()),
            Err(e) => Err(e),
        };
        let letters = match letters {
            Ok(letters) => letters,
            // One call carried them all: nobody knows of any.
            Err(e) => return renewals.iter().map(|r| Err(e.clone().with_name(&r.claim.name))).collect(),
        };
        let gone: Vec<&Claim> =
            renewals.iter().zip(&letters).filter(|(_, l)| **l == b'g').map(|(r, _)| &r.claim).collect();
        let mut causes = self.causes(&gone, call).await.into_iter();
        let answer = |(renewal, letter): (&Renewal, &u8)| {
            let answer = match letter {
                b'r' => Ok(RenewAnswer::renewed(renewal)),
                b'g' => causes.next().unwrap_or(Ok(LostCause::ExpiredInStore)).map(RenewAnswer::Lost),
                b'b' => Err(bad_floor(OP, "floor")),
                b'x' => Err(exhausted(OP)),
                b'u' if renewal.claim.mode == Mode::Shared => Err(unreadable_readers(OP)),
                // No login becomes a reader without the rights to the list.
                b'u' => Ok(RenewAnswer::Lost(LostCause::ExpiredInStore)),
                _ => Err(strange(OP, Does::Write)),
            };
            answer.map_err(|e| e.with_name(&renewal.claim.name))
        };
        renewals.iter().zip(&letters).map(answer).collect()
    }

    /// The letters of a batch, behind the server's time.
    fn letters(&self, answer: Value, count: usize) -> Result<Vec<u8>, BackendError> {
        let strange = || strange("renew", Does::Write);
        let Value::BulkString(text) = answer else { return Err(strange()) };
        let (time, letters) = text.split_at_checked(16).ok_or_else(strange)?;
        if letters.len() != count {
            return Err(strange());
        }
        let server_us = record::number(time, 16).ok_or_else(strange)?;
        self.conn.clock.learn(server_us, self.now());
        leasehold_core::metrics::store_clock(crate::SCHEME, server_us, &self.context);
        Ok(letters.to_vec())
    }

    /// Why each of these grants is gone. That they are is known: a look that fails changes the words alone.
    async fn causes(
        self: &Arc<Self>,
        gone: &[&Claim],
        call: Call<'_>,
    ) -> Vec<Result<LostCause, BackendError>> {
        if gone.is_empty() {
            return Vec::new();
        }
        let names: Vec<&LeaseName> = gone.iter().map(|claim| &claim.name).collect();
        match self.look(call, Purpose::Renewals, &names, Reading::Losses(gone)).await {
            Ok((namespace, seen)) => gone
                .iter()
                .zip(seen)
                .map(|(claim, seen)| seen.and_then(|s| cause(claim, &s, namespace)))
                .collect(),
            Err(_) => gone.iter().map(|_| Ok(LostCause::ExpiredInStore)).collect(),
        }
    }

    /// Ends the grant of one owner. During a failover by Sentinels it is repeated until the new primary has it, or the name
    /// would stay taken there for the rest of its ttl.
    pub(crate) async fn release(
        self: &Arc<Self>,
        request: &ReleaseRequest,
    ) -> Result<Released, BackendError> {
        let call = self.new_call("release");
        let mut answer = self.release_once(request, call).await;
        let Some(first) = answer.as_ref().err().and_then(unconfirmed_answer) else { return answer };
        while answer.as_ref().is_err_and(BackendError::is_retryable)
            && self.now() + FAILOVER_PAUSE < call.first_deadline()
        {
            self.context.sleep(FAILOVER_PAUSE).await;
            answer = Box::pin(self.release_once(request, call)).await;
        }
        match answer {
            // The first try found the grant, and may have reached the replica.
            Ok(_) if first == 1 => Ok(Released::Released),
            answer => answer.map_err(BackendError::with_unknown_effect),
        }
    }

    async fn release_once(
        self: &Arc<Self>,
        request: &ReleaseRequest,
        call: Call<'_>,
    ) -> Result<Released, BackendError> {
        let mut is_reader = request.claim.mode == Mode::Shared;
        // The mode is only a hint. A script answers 3 if the name is held in the other one.
        for _ in 0..2 {
            let run = self.release_script(request, is_reader);
            match self.run(call, Does::Write, Purpose::Release, &run).await? {
                Value::Int(2) => break,
                Value::Int(3) => is_reader = !is_reader,
                answer => return released(call.op(), answer),
            }
        }
        Box::pin(self.not_released(&request.claim, call)).await
    }

    /// Who has the name of a grant that was not there. That it was not is known: a look that fails changes the words
    /// alone.
    async fn not_released(self: &Arc<Self>, claim: &Claim, call: Call<'_>) -> Result<Released, BackendError> {
        // The floor, which tells the holder's token, may not have been imported yet.
        if self.config.is_importing {
            return Ok(Released::NotHeld { by: None });
        }
        let looked = self.look(call, Purpose::Release, &[&claim.name], Reading::Losses(&[claim])).await;
        let Some(seen) = looked.ok().and_then(|(_, mut seen)| seen.pop()) else {
            return Ok(Released::NotHeld { by: None });
        };
        Ok(match seen?.view() {
            Some(by) => Released::NotHeld { by: Some(by).filter(|by| !has_outlasted(by, claim)) },
            None => Released::AlreadyReleased,
        })
    }

    /// Names of one slot as they are, and the floor of those of them that have none.
    pub(crate) async fn look(
        self: &Arc<Self>,
        call: Call<'_>,
        purpose: Purpose,
        names: &[&LeaseName],
        reading: Reading<'_>,
    ) -> Result<(Option<Token>, Vec<Result<Snapshot, BackendError>>), BackendError> {
        let mut run =
            Request::new(&scripts::LOOK, 1 + 5 * names.len(), 2 + 5 * names.len(), 320 * names.len());
        run.arg(self.keys.namespace_in(names.first().map_or(0, |name| self.keys.slot_of(name))));
        for name in names {
            let keys = self.keys.of(name);
            run.arg(keys.key(What::Lease)).arg(keys.key(What::Floor)).arg(keys.key(What::Note));
            run.arg(keys.key(What::Queue)).arg(keys.key(What::Readers));
        }
        match reading {
            Reading::Holders => {}
            // Still a read, because it changes no grant: a failover may forget the marks.
            Reading::Watched => _ = run.arg("+"),
            Reading::Losses(claims) => claims.iter().for_each(|claim| _ = run.arg(claim.owner.to_hex())),
        }
        let strange = || strange(call.op(), Does::Read);
        let Value::Array(answer) = self.run(call, Does::Read, purpose, &run).await? else {
            return Err(strange());
        };
        let mut answer = answer.into_iter();
        let namespace = match answer.next() {
            Some(Value::BulkString(text)) => record::token(&text),
            _ => return Err(strange()),
        };
        let seen: Vec<_> = answer
            .zip(names)
            .map(|(seen, name)| read_seen(call.op(), seen).map_err(|e| e.with_name(name)))
            .collect();
        if seen.len() == names.len() { Ok((namespace, seen)) } else { Err(strange()) }
    }
}

/// What a look is for.
#[derive(Clone, Copy)]
pub(crate) enum Reading<'a> {
    Holders,
    /// Also marks the grants that it finds, so that their releases notify.
    Watched,
    /// For each name the claim that has lost it. Reads its note, and at most one holder.
    Losses(&'a [&'a Claim]),
}

/// What the acquire script answers.
enum Answer {
    Granted {
        token: Token,
        server_us: u64,
        namespace: Option<Token>,
        /// The index and token of each.
        permits: Vec<(u32, Token)>,
    },
    /// What follows the word.
    Held(Vec<Value>),
    Late {
        server_us: u64,
    },
    Exhausted,
    Bad(&'static str),
}

impl Answer {
    fn read(op: &'static str, answer: Value) -> Result<Self, BackendError> {
        let strange = || strange(op, Does::Write);
        let parts = match answer {
            // The ordinary grant: a token of the present clock.
            Value::BulkString(text) => {
                let token = record::token(&text).ok_or_else(strange)?;
                return Ok(Answer::Granted {
                    token,
                    server_us: token.native(),
                    namespace: None,
                    permits: Vec::new(),
                });
            }
            Value::Array(parts) => parts,
            _ => return Err(strange()),
        };
        let text = |i: usize| match parts.get(i) {
            Some(Value::BulkString(text)) => Ok(text.as_slice()),
            _ => Err(strange()),
        };
        let time = |i: usize| record::number(text(i)?, 16).ok_or_else(strange);
        let permit = |permit: &Value| match permit.as_sequence()? {
            [Value::Int(index), Value::BulkString(token)] => {
                Some((u32::try_from(*index).ok()?, record::token(token)?))
            }
            _ => None,
        };
        let permits = parts.get(4).and_then(Value::as_sequence).unwrap_or_default();
        Ok(match text(0)? {
            b"granted" => Answer::Granted {
                token: record::token(text(1)?).ok_or_else(strange)?,
                server_us: time(2)?,
                namespace: record::token(text(3)?),
                permits: permits.iter().map(permit).collect::<Option<_>>().ok_or_else(strange)?,
            },
            b"held" => Answer::Held(parts[1..].to_vec()),
            b"late" => Answer::Late { server_us: time(1)? },
            b"exhausted" => Answer::Exhausted,
            b"bad" if text(1)? == b"namespace" => Answer::Bad("namespace"),
            b"bad" => Answer::Bad("floor"),
            _ => return Err(strange()),
        })
    }
}

/// The answer to an attempt, and whether `rival.lua` has wrapped it.
fn without_rival(answer: Value) -> (Value, bool) {
    match answer {
        Value::Array(mut parts) if matches!(&parts[..], [Value::BulkString(word), _] if word == b"rival") => {
            (parts.swap_remove(1), true)
        }
        answer => (answer, false),
    }
}

/// The grant of `request`. One of permits is that of the first, with the claims of the others.
fn grant(request: &AcquireRequest, token: Token, permits: &[(u32, Token)]) -> Grant {
    let mut grant = Grant::of(request, token);
    if let Some(((first, _), further)) = permits.split_first()
        && let Some(semaphore) = Semaphore::of(&request.name)
    {
        grant.name = semaphore.permit(*first);
        for (index, token) in further {
            let mut claim = Claim::new(semaphore.permit(*index), request.owner, Some(*token));
            claim.mode = request.mode;
            grant.further.push(claim);
        }
    }
    grant
}

fn held(op: &'static str, mode: Mode, refusal: &[Value]) -> Result<Contention, BackendError> {
    let mut contention = Contention::default();
    match refusal {
        [] => contention.is_outdated = true,
        // The name is free, and an earlier waiter is next.
        [Value::Int(left)] => {
            contention.remaining = Some(record::left(*left));
            contention.is_reserved_for_waiter = true;
        }
        [Value::BulkString(record), Value::Int(left), Value::BulkString(floor), queue @ ..] => {
            if queue.is_empty() || !record.is_empty() {
                contention = seen(op, record, *left, record::token(floor), None)?.contention();
            }
            if let [Value::Int(blocked), Value::Int(ahead)] = queue {
                contention.remaining = Some(record::left(*blocked));
                match mode {
                    Mode::Shared => contention.is_behind_writer = true,
                    _ => contention.largest_ahead = u32::try_from(*ahead).unwrap_or(u32::MAX),
                }
            }
        }
        _ => return Err(strange(op, Does::Write)),
    }
    Ok(contention)
}

fn seen(
    op: &'static str,
    record: &[u8],
    left: i64,
    floor: Option<Token>,
    note: Option<&[u8]>,
) -> Result<Snapshot, BackendError> {
    let record = TextRecord::read(record).map_err(|what| corrupt(op, what))?;
    if record.owner.is_some() && record.token(floor).is_none() {
        return Err(corrupt(
            op,
            "its floor key is missing, so the holder's token is unknown; the holder's next renewal \
             recreates it",
        ));
    }
    let left = record::left(left);
    Ok(Snapshot {
        record: Some(record),
        left,
        floor,
        note: note.and_then(Note::read),
        waiting: 0,
        readers: Vec::new(),
    })
}

/// One name of the look script.
fn read_seen(op: &'static str, answer: Value) -> Result<Snapshot, BackendError> {
    let strange = || strange(op, Does::Read);
    let Value::Array(parts) = answer else { return Err(strange()) };
    let [
        Value::Int(kind),
        Value::BulkString(record),
        Value::Int(left),
        Value::BulkString(floor),
        Value::BulkString(note),
        Value::Int(waiting),
        Value::Array(readers),
    ] = &parts[..]
    else {
        return Err(strange());
    };
    let floor = match floor.as_slice() {
        b"" => None,
        text => Some(record::token(text).ok_or_else(|| bad_floor(op, "floor"))?),
    };
    let waiting = waiting.unsigned_abs();
    let reader = |reader: &Value| match reader.as_sequence()? {
        [Value::BulkString(record), Value::Int(left)] => {
            TextRecord::read(record).ok()?.view(floor, record::left(*left))
        }
        _ => None,
    };
    let mut readers: Vec<HolderView> = readers.iter().filter_map(reader).collect();
    readers.sort_by_key(|reader| reader.acquired_unix_ms);
    match kind {
        0 => Ok(Snapshot {
            record: None,
            left: Duration::ZERO,
            floor,
            note: Note::read(note),
            waiting,
            readers,
        }),
        1 => Ok(Snapshot { waiting, readers, ..seen(op, record, *left, floor, Some(note))? }),
        _ => Err(corrupt(op, "it is of another type")),
    }
}

/// Whether `holder` read beside `claim`, and so has not taken the name from it.
fn has_outlasted(holder: &HolderView, claim: &Claim) -> bool {
    holder.is_shared && Some(holder.token) == claim.token
}

/// Why the grant of `claim` is gone, by what is there now.
fn cause(claim: &Claim, seen: &Snapshot, namespace: Option<Token>) -> Result<LostCause, BackendError> {
    if let Some((_, note)) = seen.note.as_ref().filter(|(owner, _)| *owner == claim.owner) {
        return Ok(LostCause::Revoked { by: note.by.clone(), reason: note.reason.clone() });
    }
    let by = seen.view().filter(|_| seen.record.as_ref().is_some_and(|r| r.owner != Some(claim.owner)));
    if let Some(by) = by.filter(|by| !has_outlasted(by, claim)) {
        return Ok(LostCause::taken(&by));
    }
    // The floor outlives the lease, or is folded into the namespace's: a store without it, or with an older one, is not the one that granted.
    match claim.token {
        Some(token) if seen.floor.or(namespace).is_none_or(|floor| floor < token) => Ok(LostCause::StoreForgot {
            detail: "record and floor are gone (restarted without its data, flushed, failed over, or deleted by hand)"
                .to_owned(),
        }),
        _ => Ok(LostCause::ExpiredInStore),
    }
}

/// What the scripts that release answer.
pub(crate) fn released(op: &'static str, answer: Value) -> Result<Released, BackendError> {
    let strange = || strange(op, Does::Write);
    match answer {
        Value::Int(1) => Ok(Released::Released),
        Value::Int(0) => Ok(Released::AlreadyReleased),
        Value::Array(parts) => {
            let [Value::BulkString(record), Value::Int(left), Value::BulkString(floor)] = &parts[..] else {
                return Err(strange());
            };
            let seen = seen(op, record, *left, record::token(floor), None)?;
            Ok(match seen.view() {
                Some(by) => Released::NotHeld { by: Some(by) },
                None if op == "release" => Released::AlreadyReleased,
                None => Released::NotHeld { by: None::<HolderView> },
            })
        }
        _ => Err(strange()),
    }
}

/// A record that leasehold did not write.
fn corrupt(op: &'static str, what: &str) -> BackendError {
    let message = format!(
        "the record of this name was not written by leasehold, or by a newer version ({what}): it was left as it is and nothing was granted. Update leasehold, or delete the key (it begins with lh:NAMESPACE:{{NAME}}:)"
    );
    refused(op, ErrorKind::Corrupt, message)
}

/// A floor that is none.
pub(crate) fn bad_floor(op: &'static str, what: &str) -> BackendError {
    let message = format!(
        "the {what} key holds no token: something altered it, and tokens that were granted before may be larger than any that is known. It was left as it is and nothing was granted. Delete it, and raise the epoch with `leasehold epoch raise`"
    );
    refused(op, ErrorKind::Corrupt, message)
}

fn unreadable_readers(op: &'static str) -> BackendError {
    let message = "the list of this name's readers cannot be read: the user lacks +hget, or the key lh:NAMESPACE:{NAME}:r holds another type of value";
    refused(op, ErrorKind::Other, message)
}

fn exhausted(op: &'static str) -> BackendError {
    // why: the script takes back what it wrote before it answers so.
    BackendError::new(
        ErrorKind::TokenRegression,
        Effect::None,
        SCHEME,
        op,
        TokenError::NativeExhausted.to_string(),
    )
}
