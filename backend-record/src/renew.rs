//! Renewals: one by one, or in one read and one write where the store can replace several records at once.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use leasehold_core::{
    BackendError, BootTime, Claim, ErrorKind, LeaseName, LostCause, Record, RenewAnswer, Renewal, Write,
};

use crate::call::{Call, Client, Raw};
use crate::error::StoreError;
use crate::format::{self, Data, Lease, Revoked};
use crate::lease::Seen;
use crate::pool::Does;
use crate::store::Replacement;

type Answer = Result<RenewAnswer, BackendError>;
/// Positions among the writes of a batch, and how many of those were applied.
type Replaced = (Range<usize>, Result<usize, StoreError>);

/// Each write that waits for a lock occupies a connection.
const SINGLES_AT_ONCE: usize = 4;

/// A renewal whose write is part of a batch.
struct Staged {
    /// Its position in the batch.
    at: usize,
    write_id: String,
    expires: BootTime,
}

impl Client {
    pub(crate) async fn renew(&self, renewals: &[Renewal]) -> Vec<Answer> {
        // A `Retry-After` must not outlast a lease, whichever request it answered.
        if renewals.iter().any(|renewal| self.is_in_last_third(renewal)) {
            self.pool.stop_pausing();
        }
        let mut known: Vec<Option<Answer>> = vec![None; renewals.len()];
        let mut records: Vec<Option<Raw>> = vec![None; renewals.len()];
        if (2..=self.options.keys_per_write).contains(&renewals.len()) {
            match self.call("renew", None).renewing().renew_together(renewals, &mut known).await {
                Ok(read) => records = read.into_iter().map(Some).collect(),
                Err(error) => {
                    known.iter_mut().for_each(|it| _ = it.get_or_insert_with(|| Err(error.clone())))
                }
            }
        }
        let rest = renewals.iter().zip(known).zip(records).map(|((renewal, known), raw)| async move {
            let name = &renewal.claim.name;
            match known {
                Some(answer) => answer.map_err(|error| error.with_name(name)),
                None => self.call("renew", Some(name)).renewing().renew(renewal, raw).await,
            }
        });
        join_all(rest).await
    }

    fn is_in_last_third(&self, renewal: &Renewal) -> bool {
        self.sightings.lock().ends_before(&renewal.claim.name, self.context.now() + renewal.store_ttl / 3)
    }

    fn note_renewed(&self, key: &str, renewal: &Renewal) {
        if !renewal.is_joint {
            self.watch.hold(key, renewal.claim.owner, renewal.store_ttl);
        }
    }
}

impl Call<'_> {
    /// Answers the ordinary renewals of a batch, and returns the latest reading of each record for the others.
    async fn renew_together(
        &mut self,
        renewals: &[Renewal],
        answers: &mut [Option<Answer>],
    ) -> Result<Vec<Raw>, BackendError> {
        let keys: Vec<String> = renewals.iter().map(|renewal| Lease::key(&renewal.claim.name)).collect();
        let mut records = self.read_many(keys.clone()).await?;
        let (mut staged, mut writes) = (Vec::new(), Vec::new());
        for (at, (renewal, raw)) in renewals.iter().zip(&records).enumerate() {
            let Ok(mut seen) = self.judge(&renewal.claim.name, Some(raw.clone())) else { continue };
            let Ok((_, Write::Put(new))) = self.decide(&seen, renewal) else { continue };
            let is_ordinary = !seen.slot.data.is_pending && renewal.token_floor.is_none();
            let Some(expected) = seen.slot.version.clone().filter(|_| is_ordinary) else { continue };
            seen.slot.data.guessed_by = None;
            seen.put(&new);
            let body = format::encode(&keys[at], &seen.slot.data);
            staged.push(Staged { at, write_id: body.id.clone(), expires: new.expires });
            writes.push(Replacement { key: keys[at].clone(), expected, body });
        }

        let shortest = renewals.iter().map(|renewal| renewal.store_ttl).min().unwrap_or_default();
        let names: Vec<&LeaseName> = staged.iter().map(|one| &renewals[one.at].claim.name).collect();
        let mut unsure = Vec::new();
        for (part, result) in self.replace_all(writes.into(), &names, shortest / 6).await {
            match result {
                Ok(count) if count == part.len() => {
                    staged[part].iter().for_each(|one| answers[one.at] = Some(self.renewed(one, renewals)));
                }
                Ok(_) => unsure.extend(&staged[part]),
                Err(error) => {
                    let error = self.failed(error).with_unknown_effect();
                    staged[part].iter().for_each(|one| answers[one.at] = Some(Err(error.clone())));
                }
            }
        }

        let again = self.read_many(unsure.iter().map(|one| keys[one.at].clone()).collect()).await;
        let again = again.map_err(BackendError::with_unknown_effect)?;
        for (one, raw) in unsure.into_iter().zip(again) {
            if self.decode::<Lease>(Some(raw.clone())).is_ok_and(|slot| slot.write_id == one.write_id) {
                answers[one.at] = Some(self.renewed(one, renewals));
            }
            records[one.at] = raw;
        }
        Ok(records)
    }

    /// Writes all records at once, or one by one if the store refuses that: a locked record must not fail the others.
    ///
    /// Confirmed renewals count only once the batch ends, so no write starts later than `patience` after the refusal.
    async fn replace_all(
        &self,
        writes: Arc<[Replacement]>,
        names: &[&LeaseName],
        patience: Duration,
    ) -> Vec<Replaced> {
        let (client, writes) = (self.client, &writes);
        if writes.is_empty() {
            return Vec::new();
        }
        let refusal = match self.replace(writes, 0..writes.len()).await {
            (_, Err(error)) if error.is_throttled() && writes.len() > 1 => error,
            replaced => return vec![replaced],
        };
        let (refusal, give_up) = (&refusal, client.context.now() + patience);
        // Those that were locked last time go last, so that each attempt gets further.
        let mut order = Vec::from_iter(0..writes.len());
        order.sort_by_cached_key(|&at| client.sightings.lock().was_locked(names[at]));
        let singles = stream::iter(order).map(|at| async move {
            if client.context.now() >= give_up {
                return (at..at + 1, Err(refusal.clone()));
            }
            let replaced = self.replace(writes, at..at + 1).await;
            if replaced.1.is_err() {
                client.sightings.lock().note_locked(names[at]);
            }
            replaced
        });
        singles.buffer_unordered(SINGLES_AT_ONCE).collect().await
    }

    async fn replace(&self, writes: &Arc<[Replacement]>, part: Range<usize>) -> Replaced {
        let (mut call, writes, range) = (self.clone(), Arc::clone(writes), part.clone());
        let replacing = call.request(Does::Write, move |store| {
            let (writes, range) = (Arc::clone(&writes), range.clone());
            Box::pin(async move { store.replace_many(&writes[range]).await })
        });
        (part, replacing.await)
    }

    fn renewed(&self, written: &Staged, renewals: &[Renewal]) -> Answer {
        let (renewal, now) = (&renewals[written.at], self.client.context.now());
        self.client.sightings.lock().note_written(
            &renewal.claim.name,
            &written.write_id,
            written.expires,
            now,
        );
        self.client.note_renewed(&Lease::key(&renewal.claim.name), renewal);
        Ok(RenewAnswer::renewed(renewal))
    }

    fn decide(&self, seen: &Seen, renewal: &Renewal) -> Result<(RenewAnswer, Write), BackendError> {
        // A writer's own countdown starts at the reply to its read, so other clients may see the grant expire first.
        let is_over = self.client.sightings.lock().is_over(seen.slot.data.countdown(), seen.slot.timing);
        let is_own = |record: &Record| record.owner == Some(renewal.claim.owner);
        let found = seen.record.clone().filter(|record| !(is_over && is_own(record)));
        Record::renew(found, renewal, seen.now, seen.clock_us(self.client))
            .map_err(|error| self.error(ErrorKind::TokenRegression, error.to_string()))
    }

    /// `raw` is the record, if the batch has read it.
    async fn renew(&mut self, renewal: &Renewal, raw: Option<Raw>) -> Answer {
        let Claim { name, owner, .. } = &renewal.claim;
        let mut seen = if raw.is_some() { self.judge(name, raw)? } else { self.look(name).await? };
        let (first_read_us, mut changes) = (seen.slot.timing.store_us, 0);
        loop {
            let (answer, write) = self.decide(&seen, renewal)?;
            let (Write::Put(new), Some(old)) = (&write, &seen.record) else {
                let revoked = seen.slot.data.revoked.filter(|revoked| revoked.owner.0 == *owner);
                let lost = |Revoked { by, reason, .. }| RenewAnswer::Lost(LostCause::Revoked { by, reason });
                self.client.watch.let_go(&seen.slot.key, *owner);
                return Ok(revoked.map_or(answer, lost));
            };
            // Another reader's renewal serves this one too if it lasts as long as this one would. After two writes, its
            // writer has read a version that is younger than this call, so the writer's own countdown also does.
            let (stamp_us, ttl) = seen.slot.data.countdown();
            let is_as_good = changes >= 2 && stamp_us >= first_read_us && ttl >= renewal.store_ttl;
            if renewal.is_joint && is_as_good && new.token == old.token && !seen.slot.data.is_pending {
                return Ok(answer);
            }
            // A reader must not join a grant that its founder has yet to check, and would withdraw.
            let is_unchecked = std::mem::take(&mut seen.slot.data.is_pending)
                && !self.client.sightings.lock().is_confirmed(name, *owner, old.token);
            if is_unchecked && self.read_meta().await?.may_have_missed(old.token, false) {
                return Ok(RenewAnswer::Lost(LostCause::ExpiredInStore));
            }
            seen.slot.data.guessed_by = None;
            self.announce_epoch(new.token, old.token.epoch()).await?;
            if self.apply(&mut seen, write).await? {
                self.client.note_renewed(&seen.slot.key, renewal);
                return Ok(answer);
            }
            let write_id = seen.slot.write_id;
            seen = self.look(name).await?;
            changes += u32::from(seen.slot.write_id != write_id);
        }
    }
}
