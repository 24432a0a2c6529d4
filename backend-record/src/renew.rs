//! Renewals: one by one, or in one read and one write where the store can replace several records at once. A client's readers
//! of one name share a write on any store.

use std::collections::HashMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use futures_util::{StreamExt, stream};
use leasehold_backend_common::turns::Priority;
use leasehold_core::{
    BackendError, BootTime, ErrorKind, LeaseName, LostCause, Mode, Record, RenewAnswer, Renewal, Write,
};
use tokio::sync::oneshot;

use crate::call::{Call, Client, Raw};
use crate::error::StoreError;
use crate::format::{self, Data, Lease, Reader, Revoked};
use crate::lease::Seen;
use crate::line::{Line, PATIENCE};
use crate::mailbox::Mailboxes;
use crate::pool::{Does, Lane};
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
    seen: Seen,
}

impl Client {
    pub(crate) async fn renew(&self, renewals: &[Renewal]) -> Vec<Answer> {
        // A `Retry-After` must not outlast a lease, whichever request it answered.
        if renewals.iter().any(|renewal| self.is_in_last_third(renewal)) {
            self.pool.stop_pausing();
        }
        let mut readers: HashMap<&LeaseName, usize> = HashMap::new();
        for renewal in renewals.iter().filter(|renewal| renewal.claim.mode == Mode::Shared) {
            *readers.entry(&renewal.claim.name).or_default() += 1;
        }
        let is_alone = |renewal: &&Renewal| readers.get(&renewal.claim.name).is_none_or(|count| *count == 1);
        let alone: Vec<Renewal> = renewals.iter().filter(is_alone).cloned().collect();
        let mut known: Vec<Option<Answer>> = vec![None; alone.len()];
        let mut records: Vec<Option<Raw>> = vec![None; alone.len()];
        if (2..=self.options.keys_per_write).contains(&alone.len()) {
            match self.call("renew", None).renewing().renew_together(&alone, &mut known).await {
                Ok(read) => records = read.into_iter().map(Some).collect(),
                Err(error) => {
                    known.iter_mut().for_each(|it| _ = it.get_or_insert_with(|| Err(error.clone())))
                }
            }
        }
        // Renewals count only once the batch ends, so the conflicts of one name must not hold up others for long.
        let shortest = renewals.iter().map(|renewal| renewal.store_ttl).min().unwrap_or_default();
        let is_mixed = renewals.iter().any(|renewal| renewal.claim.name != renewals[0].claim.name);
        let give_up_at = if is_mixed { self.context.now() + shortest / 6 } else { BootTime::MAX };
        let (mut together, mut rest) = (known.into_iter().zip(records), Vec::new());
        for renewal in renewals {
            let (known, raw) = is_alone(&renewal).then(|| together.next()).flatten().unwrap_or_default();
            let name = &renewal.claim.name;
            let queued =
                (known.is_none() && renewal.claim.mode == Mode::Shared).then(|| self.line_up(renewal));
            rest.push(async move {
                match (known, queued) {
                    (Some(answer), _) => answer.map_err(|error| error.with_name(name)),
                    (_, Some(queued)) => Box::pin(self.renew_in_line(renewal, queued, give_up_at)).await,
                    _ => self.call("renew", Some(name)).renewing().renew(renewal, raw).await,
                }
            });
        }
        join_all(rest).await
    }

    fn line_up(&self, renewal: &Renewal) -> (Arc<Line>, oneshot::Receiver<Answer>) {
        let line = self.lines.of(Lease::key(&renewal.claim.name), Lane::Renewals);
        let (sender, answer) = oneshot::channel();
        line.renewals.lock().push((renewal.clone(), sender));
        (line, answer)
    }

    /// Sends all renewals in the line, unless another task has sent this one before its turn comes.
    async fn renew_in_line(
        &self,
        renewal: &Renewal,
        (line, mut answer): (Arc<Line>, oneshot::Receiver<Answer>),
        give_up_at: BootTime,
    ) -> Answer {
        let mut call = self.call("renew", Some(&renewal.claim.name)).renewing();
        call.give_up_at = give_up_at;
        let turn = pin!(Arc::clone(&line).turn(
            &self.context,
            PATIENCE.min(renewal.store_ttl / 6),
            Priority::Renewal
        ));
        let first = self.pool.behind_others(Priority::Renewal, select(&mut answer, turn)).await;
        let answer = match first.map_err(|error| call.failed(error).with_unknown_effect())? {
            Either::Left((answer, _)) => answer,
            Either::Right((turn, answer)) => {
                let waiting = std::mem::take(&mut *line.renewals.lock());
                let (renewals, senders): (Vec<_>, Vec<_>) =
                    waiting.into_iter().filter(|(_, sender)| !sender.is_closed()).unzip();
                let answers = call.renew_readers(&renewals).await;
                for (at, sender) in senders.into_iter().enumerate() {
                    let _ =
                        sender.send(answers.as_ref().map(|all| all[at].clone()).map_err(BackendError::clone));
                }
                drop(turn);
                let answer = self.pool.behind_others(Priority::Renewal, answer).await;
                answer.map_err(|error| call.failed(error).with_unknown_effect())?
            }
        };
        let message = "the write that renews this client's readers was abandoned";
        answer.unwrap_or_else(|_| Err(call.error(ErrorKind::Timeout, message).with_unknown_effect()))
    }

    fn is_in_last_third(&self, renewal: &Renewal) -> bool {
        self.sightings.lock().ends_before(&renewal.claim.name, self.context.now() + renewal.store_ttl / 3)
    }

    fn note_renewed(&self, key: &str, renewal: &Renewal) {
        self.watch.hold(key, renewal.claim.owner, renewal.store_ttl);
    }
}

/// How many readers expire before the first of `renewals`, and half of its remaining time. It goes by the stored times,
/// on which all clients agree.
fn rank(seen: &Seen, renewals: &[Renewal]) -> Option<(u32, Duration)> {
    let end_us = |reader: &Reader| reader.stamp_us.saturating_add(reader.ttl_ns / 1_000);
    let first = renewals.iter().filter_map(|renewal| seen.listed(renewal.claim.owner)).map(end_us).min()?;
    let sooner = seen.slot.data.readers.iter().filter(|other| end_us(other) < first).count();
    Some((sooner as u32, Duration::from_micros(first.saturating_sub(seen.slot.timing.store_us)) / 2))
}

impl Call<'_> {
    /// Answers the ordinary renewals of a batch, and returns the latest reading of each record for the others.
    async fn renew_together(
        &mut self,
        renewals: &[Renewal],
        answers: &mut [Option<Answer>],
    ) -> Result<Vec<Raw>, BackendError> {
        let keys: Vec<String> = renewals.iter().map(|renewal| Lease::key(&renewal.claim.name)).collect();
        let mut records = self.glance_many(keys.clone()).await?;
        let (mut staged, mut writes) = (Vec::new(), Vec::new());
        for (at, (renewal, raw)) in renewals.iter().zip(&records).enumerate() {
            let Ok(mut seen) = self.judge(&renewal.claim.name, Some(raw.clone())) else { continue };
            let Ok((_, Write::Put(new))) = self.decide(&mut seen, renewal) else { continue };
            let is_ordinary = !seen.slot.data.is_pending && renewal.token_floor.is_none();
            let Some(expected) = seen.slot.version.clone().filter(|_| is_ordinary) else { continue };
            seen.slot.data.guessed_by = None;
            seen.put(new);
            let body = format::encode(&keys[at], &seen.slot.data);
            seen.slot.write_id.clone_from(&body.id);
            staged.push(Staged { at, seen });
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
            if self
                .decode::<Lease>(Some(raw.clone()))
                .is_ok_and(|slot| slot.write_id == one.seen.slot.write_id)
            {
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
        let renewal = &renewals[written.at];
        written.seen.note_written(self.client, self.client.context.now());
        self.client.note_renewed(&Lease::key(&renewal.claim.name), renewal);
        Ok(RenewAnswer::renewed(renewal))
    }

    fn decide(&self, seen: &mut Seen, renewal: &Renewal) -> Result<(RenewAnswer, Write), BackendError> {
        let owner = renewal.claim.owner;
        // A writer's own countdown starts at the reply to its read, so other clients may see the grant expire first.
        let countdown = seen.listed(owner).map_or(seen.slot.data.countdown(), Reader::countdown);
        let has_ended = |record: &Record| {
            let (sightings, read) = (self.client.sightings.lock(), seen.slot.timing);
            // After `gc`, the delayed write of an earlier attempt can create the record again.
            sightings.is_over(countdown, read)
                || sightings.is_outdated(&renewal.claim.name, record.token, read)
        };
        if seen.is_held_by(owner) && seen.record.as_ref().is_some_and(has_ended) {
            return Ok((RenewAnswer::Lost(LostCause::ExpiredInStore), Write::Nothing));
        }
        let (found, clock_us) = (seen.record.clone(), seen.clock_us(self.client));
        let decided = seen.readers.renew(found, renewal, seen.now, clock_us);
        if seen.readers.group.is_some() && matches!(decided, Ok((_, Write::Put(_)))) {
            seen.restart(owner);
            // A reader renews only a token that was checked.
            seen.slot.data.is_pending = false;
        }
        decided.map_err(|error| self.error(ErrorKind::TokenRegression, error.to_string()))
    }

    /// `answer`, unless a forced release explains the loss.
    fn lost(&self, seen: &Seen, renewal: &Renewal, answer: RenewAnswer) -> RenewAnswer {
        let owner = renewal.claim.owner;
        self.client.watch.let_go(&seen.slot.key, owner);
        let is_meant = |it: &Revoked| it.owner.0 == owner || it.readers.contains(&owner.fingerprint());
        let lost = |Revoked { by, reason, .. }| RenewAnswer::Lost(LostCause::Revoked { by, reason });
        seen.slot.data.revoked.clone().filter(is_meant).map_or(answer, lost)
    }

    /// Renews readers of one name in one write, which may be another client's.
    async fn renew_readers(&mut self, renewals: &[Renewal]) -> Result<Vec<RenewAnswer>, BackendError> {
        let Some(first) = renewals.first() else { return Ok(Vec::new()) };
        let (name, mut has_conflicted) = (&first.claim.name, false);
        let mut mailboxes = Mailboxes::of(self, name, renewals.len());
        'look: loop {
            let mut seen = mailboxes.look(self, name).await?;
            let mut answers = Vec::new();
            if seen.readers.group.is_none() {
                if !self.may_rely_on(seen.slot.timing) {
                    continue;
                }
                // The readers have ended, or the claims' mode is wrong.
                for renewal in renewals {
                    answers.push(match seen.is_held_by(renewal.claim.owner) {
                        true => self.renew(renewal, None).await?,
                        false => self.decide(&mut seen, renewal).map(|it| self.lost(&seen, renewal, it.0))?,
                    });
                }
                return Ok(answers);
            }
            let may_post = mailboxes.would_help(&seen, renewals);
            self.rank = rank(&seen, renewals).filter(|_| !may_post);
            mailboxes.carry(&mut seen, renewals);
            // For each renewed reader: its position, and its entry unless the TTL changes.
            let (mut write, mut renewed) = (Write::Nothing, Vec::new());
            for (at, renewal) in renewals.iter().enumerate() {
                let listed = seen
                    .listed(renewal.claim.owner)
                    .filter(|it| it.countdown().1 == renewal.store_ttl)
                    .cloned();
                answers.push(match self.decide(&mut seen, renewal)? {
                    (_, Write::Nothing) if !self.may_rely_on(seen.slot.timing) => continue 'look,
                    (answer, Write::Nothing) => self.lost(&seen, renewal, answer),
                    (answer, put) => {
                        write = put;
                        renewed.push((at, listed));
                        answer
                    }
                });
            }
            let listed: Option<Vec<&Reader>> = renewed.iter().map(|(_, listed)| listed.as_ref()).collect();
            let carried: Option<Vec<BootTime>> =
                renewed.iter().map(|(_, listed)| mailboxes.anchor_of(listed.as_ref()?)).collect();
            if let (None, Some(listed), true) = (&carried, listed, has_conflicted && may_post)
                && mailboxes.post(self, &seen, &listed).await
            {
                continue;
            }
            if carried.is_some()
                && !renewed.is_empty()
                && !(self.vouch_for_read() && self.may_rely_on(seen.slot.timing))
            {
                mailboxes.close();
                continue;
            }
            if carried.is_some() || self.apply(&mut seen, write).await? {
                for (nth, (at, _)) in renewed.iter().enumerate() {
                    // The countdown starts with its stamp's read. From the first read, the reader would be due again at once.
                    if let (RenewAnswer::Renewed { anchor, .. }, true) = (&mut answers[*at], has_conflicted) {
                        *anchor = carried.as_ref().map_or(seen.slot.timing.sent, |anchors| anchors[nth]);
                    }
                }
                if let Some((at, _)) = renewed.last() {
                    self.client.note_renewed(&seen.slot.key, &renewals[*at]);
                }
                return Ok(answers);
            }
            mailboxes.open();
            has_conflicted = true;
        }
    }

    /// `raw` is the record, if the batch has read it.
    async fn renew(&mut self, renewal: &Renewal, raw: Option<Raw>) -> Answer {
        let name = &renewal.claim.name;
        let mut seen = if raw.is_some() { self.judge(name, raw)? } else { self.glance_at(name).await? };
        loop {
            let (answer, write) = self.decide(&mut seen, renewal)?;
            let is_ordinary = matches!(write, Write::Put(_));
            if !is_ordinary && !self.may_rely_on(seen.slot.timing) {
                seen = self.look(name).await?;
                continue;
            }
            let (Write::Put(new), Some(old)) = (&write, &seen.record) else {
                return Ok(self.lost(&seen, renewal, answer));
            };
            seen.slot.data.guessed_by = None;
            self.announce_epoch(new.token, old.token.epoch()).await?;
            if self.apply(&mut seen, write).await? {
                self.client.note_renewed(&seen.slot.key, renewal);
                return Ok(answer);
            }
            seen = self.look(name).await?;
        }
    }
}
