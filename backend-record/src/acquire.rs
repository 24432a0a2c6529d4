//! An acquire: read, write the grant, and then read the floor again.
//!
//! A migration seals the store and then lists its holders. Each side writes before it reads, so one sees the other without a
//! transaction across keys. The last read also catches a record that was created after `gc` had deleted a later one (I2).
//! So the floor that the grant is made from may be a cached one, if reading it would take a request of its own.

use std::time::Duration;

use futures_util::future::join;
use leasehold_core::backend::Rival;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Contention, ErrorKind, LeaseName, Mode, Semaphore, Token,
    TokenError, Write,
};

use crate::call::Call;
use crate::format::{Data, Lease, META, Meta, StoredToken, Values};
use crate::lease::Seen;
use crate::queue::State;

/// A nearer client can take and free a name between every read and write of a distant one. After this many such grants the
/// attempt is refused, so that its caller joins the queue, or picks another slot or permit.
const PASSED_MAX: u32 = 4;

impl Call<'_> {
    pub(crate) async fn acquire(&mut self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let (client, name, owner) = (self.client, &request.name, request.owner);
        let (mut request, mut was_written) = (request.clone(), false);
        let (mut last_token, mut passed) = (None, 0);
        loop {
            let (State { lease: mut seen, queue }, fresh) = match self.arrive(&request).await? {
                Ok(found) => found,
                Err(held) => return self.refusal(Attempt::Held(held), was_written),
            };
            let own = seen.live().filter(|record| record.owner == Some(owner)).map(|record| record.token);
            let token = seen.record.as_ref().map(|record| record.token);
            passed += u32::from(last_token.replace(token).is_some_and(|last| last < token));
            if passed >= PASSED_MAX && own.is_none() && !was_written {
                return Ok(Attempt::Held(Contention::default()));
            }
            let cached = *client.meta.lock();
            // A seal may have been lifted.
            let meta = match &fresh {
                Some(fresh) => *fresh,
                None if own.is_some() || (cached.is_sealed() && seen.live().is_none()) => {
                    self.read_meta().await?
                }
                None => cached,
            };
            // An earlier attempt of this owner may have ended before its last read. Under a seal, even a confirmed grant is
            // refused: the write could arrive after the name was shown as free.
            let is_confirmed =
                own.is_some_and(|token| client.sightings.lock().is_confirmed(name, owner, token));
            // A token that was made from a cached floor may have missed any raise.
            let is_below = seen.slot.data.guessed_by == Some(client.id) && own <= meta.floor();
            if (!is_confirmed || meta.is_sealed())
                && own.is_some_and(|own| is_below || meta.may_have_missed(own, true))
            {
                request.token_floor = request.token_floor.max(meta.floor());
            }
            let (found, clock_us) = (seen.record.clone(), seen.clock_us(client));
            let decided = seen.readers.acquire(found, &request, seen.now, clock_us, meta.floor());
            let (attempt, write) = decided.map_err(|error| self.no_token(error))?;
            let Attempt::Granted(mut grant) = attempt else { return self.refusal(attempt, was_written) };
            self.announce_epoch(grant.token, meta.epoch).await?;
            let is_repeated = own == Some(grant.token);
            seen.slot.data.is_pending = false;
            seen.slot.data.guessed_by = (fresh.is_none() && own.is_none()).then_some(client.id);
            let Some((after, is_unrivalled)) = self.write_grant(&request, &mut seen, write).await? else {
                continue;
            };

            was_written = true;
            let is_overtaken = match is_repeated {
                true => after.floor != meta.floor && after.may_have_missed(grant.token, true),
                false => Some(grant.token) <= after.floor(),
            };
            if is_overtaken && after.is_sealed() {
                // Others may have seen the grant, so the effect stays unknown.
                if own.is_none() {
                    self.vacate(&mut seen).await?;
                }
                return Err(self.no_token(TokenError::NativeExhausted));
            }
            if is_overtaken {
                request.token_floor = request.token_floor.max(after.floor());
                self.note_conflict()?;
                continue;
            }
            let state = State { lease: seen, queue };
            self.conclude(&request, grant.token, state, after, !request.is_joint).await?;
            grant.is_unrivalled = is_unrivalled;
            return Ok(Attempt::Granted(grant));
        }
    }

    /// Writes a grant, unless the record has changed. Returns `meta` as it is after that, and whether the rival is absent.
    pub(crate) async fn write_grant(
        &mut self,
        request: &AcquireRequest,
        seen: &mut Seen,
        write: Write,
    ) -> Result<Option<(Meta, bool)>, BackendError> {
        let (rival, is_batched) = (request.rival.as_ref(), self.client.options.keys_per_read > 1);
        let key = |rival: &Rival| match rival {
            Rival::Lock(name) => Lease::key(name),
            Rival::Permits(_) => Values::key(&rival.stored_name()),
        };
        let keys: Vec<String> =
            rival.filter(|_| is_batched).map(key).into_iter().chain([META.to_owned()]).collect();
        let (true, mut raw) = self.apply_then(seen, write, &keys).await? else { return Ok(None) };
        let spares_connections = self.client.options.has_connection_limit && self.client.pool.idle() < 2;
        // As part of this call, which would otherwise queue anew with a grant in hand. The caller's own look reports an error.
        let (mut beside, apart) = (self.clone(), Vec::from_iter(rival.filter(|_| !is_batched).map(key)));
        let missing = if raw.is_empty() { keys } else { Vec::new() };
        let (missing, apart) = (self.read_many(missing), Box::pin(beside.read_many(apart)));
        let (missing, apart) = match spares_connections {
            true => (Ok(missing.await?), apart.await),
            false => join(missing, apart).await,
        };
        raw.extend(missing?);
        let meta = self.meta_from(raw.pop()).await?;
        raw.extend(apart.unwrap_or_default());
        let is_unrivalled = match rival.filter(|_| !raw.is_empty()) {
            None => false,
            Some(Rival::Lock(name)) => {
                self.judge(name, raw.pop()).is_ok_and(|lock| lock.live().is_none() && lock.vanished.is_none())
            }
            Some(Rival::Permits(_)) => self
                .decode::<Values>(raw.pop())
                .is_ok_and(|limit| !limit.data.values.contains_key(Semaphore::LIMIT_KEY)),
        };
        Ok(Some((meta, is_unrivalled)))
    }

    /// As [`Call::examine`], after any pause that another call has asked for.
    pub(crate) async fn arrive(
        &mut self,
        request: &AcquireRequest,
    ) -> Result<Result<(State, Option<Meta>), Contention>, BackendError> {
        loop {
            let found = self.examine(request).await?;
            let is_new = found.as_ref().is_ok_and(|(state, _)| !state.lease.is_held_by(request.owner));
            if !is_new || !self.observe_pause(request).await {
                return Ok(found);
            }
        }
    }

    /// The name, and `meta` if it was read; or the refusal, if somebody is in the way.
    async fn examine(
        &mut self,
        request: &AcquireRequest,
    ) -> Result<Result<(State, Option<Meta>), Contention>, BackendError> {
        let (client, name) = (self.client, &request.name);
        let (state, fresh) = self.read_for(request).await?;
        if let Some(token) = state.lease.vanished
            && let Some(ttl) = self.wait_out(name, token, fresh).await?
        {
            return Ok(Err(Contention::new(None, Some(ttl))));
        }
        // A client that rarely joins would learn of a pause only after its write.
        let may_miss_pause = fresh.is_none()
            && state.lease.readers.group.is_some()
            && self.is_first_try()
            && client.pauses.lock().is_outdated(state.lease.slot.timing.sent);
        Ok(match state.refusal(&request.claim()) {
            Some(held) => Err(held),
            None if may_miss_pause => Ok((state, Some(self.read_meta().await?))),
            None => Ok((state, fresh)),
        })
    }

    /// The name, and `meta` if that takes no further request and is proven.
    async fn read_for(&mut self, request: &AcquireRequest) -> Result<(State, Option<Meta>), BackendError> {
        let client = self.client;
        // Readers adopt a token before its last check, so its floor must be current.
        let may_glance = self.is_first_try() && request.mode != Mode::Shared;
        loop {
            // The floor comes last: it then covers every record that was deleted before the lease was read.
            let mut keys = client.state_keys(&request.name);
            keys.extend((keys.len() < client.options.keys_per_read).then(|| META.to_owned()));
            let raw = if may_glance { self.glance_many(keys).await } else { self.read_many(keys).await };
            let mut raw = raw?.into_iter();
            let state = self.state(&request.name, &mut raw)?;
            let meta = raw.next().map(|raw| self.decode_meta(Some(raw))).transpose()?;
            let lease = &state.lease;
            // The write checks only the lease record, so the floor counts as a cached one.
            if lease.slot.timing.is_unproven
                && lease.vanished.is_none()
                && lease.live().is_none()
                && state.refusal(&request.claim()).is_none()
                && meta.is_none_or(|meta| meta == *client.meta.lock())
            {
                return Ok((state, None));
            }
            if self.may_rely_on(lease.slot.timing) {
                return Ok((state, meta));
            }
        }
    }

    /// Ends an acquire whose grant was checked against `meta`. It `is_sole` if its release frees the name.
    pub(crate) async fn conclude(
        &mut self,
        request: &AcquireRequest,
        token: Token,
        state: State,
        meta: Meta,
        is_sole: bool,
    ) -> Result<(), BackendError> {
        let (client, owner, slot) = (self.client, request.owner, state.lease.slot);
        // The cached epoch is too high if the store has lost its data.
        self.announce_epoch(token, meta.epoch).await?;
        let version =
            slot.version.filter(|_| is_sole && slot.data.revoked.is_none() && slot.data.mark.is_none());
        client.sightings.lock().confirm(&request.name, owner, token, version, client.context.now());
        if !request.is_joint {
            client.watch.hold(&slot.key, owner, request.store_ttl);
        }
        // The grant has removed a mark. After a failure the waiter removes an entry when it is dropped.
        let has_left = state.queue.is_none() || self.leave(&request.claim(), state.queue).await.is_ok();
        if has_left && client.entries.take(&owner) && request.mode == Mode::Shared {
            client.watch.wake(&slot.key);
        }
        Ok(())
    }

    /// How long the name stays taken, unless `gc` may have deleted the vanished grant: its holder may still be working.
    async fn wait_out(
        &mut self,
        name: &LeaseName,
        token: Token,
        fresh: Option<Meta>,
    ) -> Result<Option<Duration>, BackendError> {
        let meta = match fresh {
            Some(meta) => meta,
            None => self.read_meta().await?,
        };
        let was_collected = Some(StoredToken(token)) <= meta.collected;
        Ok(if was_collected {
            None
        } else {
            self.client.sightings.lock().wait_out(name, self.client.context.now())
        })
    }

    /// A refusal promises that nothing was granted, and others may have seen a grant that this call wrote before.
    pub(crate) fn refusal(&self, held: Attempt, was_written: bool) -> Result<Attempt, BackendError> {
        let message = "the grant ended before it could be confirmed, and the name is now taken. Retry";
        if was_written {
            Err(self.error(ErrorKind::Unavailable, message).with_contention())
        } else {
            Ok(held)
        }
    }

    pub(crate) fn no_token(&self, error: TokenError) -> BackendError {
        self.error(ErrorKind::TokenRegression, error.to_string())
    }
}
