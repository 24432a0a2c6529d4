//! An acquire: read, write the grant, and then read the floor again.
//!
//! A migration seals the store and then lists its holders. Each side writes before it reads, so one sees the other without a
//! transaction across keys. The last read also catches a record that was created after `gc` had deleted a later one (I2).

use leasehold_core::{AcquireRequest, Attempt, BackendError, Contention, ErrorKind, Record, TokenError};

use crate::call::Call;
use crate::format::{META, Meta};
use crate::queue::State;

impl Call<'_> {
    pub(crate) async fn acquire(&mut self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let (client, name, owner) = (self.client, &request.name, request.owner);
        let mut request = request.clone();
        loop {
            // The floor comes last: it then covers every record that was deleted before the lease was read.
            let mut keys = client.state_keys(name);
            keys.push(META.to_owned());
            let mut raw = self.read_many(keys).await?.into_iter();
            let state = self.state(name, &mut raw)?;
            let meta: Meta = self.decode(raw.next())?.data;
            if let (None, Some(left)) = (state.lease.live(), state.queued_for(&owner)) {
                return Ok(Attempt::Held(Contention::new(None, Some(left))));
            }

            let State { lease: mut seen, queue } = state;
            let own = seen.live().filter(|record| record.owner == Some(owner)).map(|record| record.token);
            // An earlier attempt of this owner may have ended before its last read. Under a seal, even a confirmed grant is
            // refused: the write could arrive after the name was shown as free.
            let is_confirmed =
                own.is_some_and(|token| client.sightings.lock().is_confirmed(name, owner, token));
            if (!is_confirmed || meta.is_sealed()) && own.is_some_and(|token| meta.may_have_missed(token)) {
                request.token_floor = request.token_floor.max(meta.floor());
            }
            let (attempt, write) =
                Record::acquire(seen.record.clone(), &request, seen.now, seen.clock_us(client), meta.floor())
                    .map_err(|error| self.no_token(error))?;
            let Attempt::Granted(grant) = &attempt else { return Ok(attempt) };
            // Readers adopt a joint token as soon as they see it, so it must never come from a delayed create.
            if request.is_joint && seen.slot.version.is_none() {
                self.vacate(&mut seen).await?;
                continue;
            }
            self.announce_epoch(grant.token, meta.epoch).await?;
            if !self.apply(&mut seen, write).await? {
                continue;
            }

            let after = self.read_meta().await?;
            let is_overtaken = match own == Some(grant.token) {
                true => after.floor != meta.floor && after.may_have_missed(grant.token),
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
                continue;
            }
            client.sightings.lock().confirm(name, owner, grant.token);
            // After a failure the waiter removes the entry when it is dropped.
            if queue.is_some() && self.leave(&request.claim(), queue).await.is_ok() {
                client.entries.take(&owner);
            }
            return Ok(attempt);
        }
    }

    fn no_token(&self, error: TokenError) -> BackendError {
        self.error(ErrorKind::TokenRegression, error.to_string())
    }
}
