//! A reader's acquire: it starts a list of readers in the lease record, or joins one. `DESIGN.md` has the argument.
//!
//! As for a writer, the floor is read again after the write. But others can see the first reader's token before that, so the
//! record is pending until another write vouches for the token. That token follows from an existing record and a fresh floor, so
//! that a `gc` of other names casts no doubt on it.

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, ErrorKind, ReaderList, ReleaseRequest, TokenError,
};

use crate::call::Call;
use crate::format::{Lease, Meta};
use crate::lease::Seen;
use crate::mailbox::Mailboxes;
use crate::queue::State;

/// More than a reader takes in the record, besides its holder information.
const READER_BYTES: usize = 160;

impl Lease {
    /// Whether the token is unchecked, and may have missed the floor of `meta`, which was read after this record was written.
    fn is_doubtful(&self, meta: Meta) -> bool {
        self.token.filter(|_| self.is_pending).is_some_and(|token| {
            meta.may_have_missed(token.0, self.is_created)
                || (self.guessed_by.is_some() && Some(token) <= meta.floor)
        })
    }
}

impl Call<'_> {
    pub(crate) async fn share(&mut self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let (client, name, owner) = (self.client, &request.name, request.owner);
        let (mut was_written, mut has_created) = (false, false);
        // A burst of new readers takes nearly every write of the record, so each carries the renewals that others have posted.
        let mut mailboxes: Option<Mailboxes> = None;
        loop {
            // Before the record: a longer time from its read to the write would lose against every renewal.
            if let Some(mailboxes) = &mut mailboxes {
                Box::pin(mailboxes.read(self.clone())).await;
            }
            let (State { lease: mut seen, queue }, fresh) = match self.arrive(request).await? {
                Ok(found) => found,
                Err(held) => return self.refusal(Attempt::Held(held), was_written),
            };
            if mailboxes.is_none() && Mailboxes::may_have_posts(&seen) {
                mailboxes = Some(Mailboxes::of(self, name, 0));
                continue;
            }
            mailboxes.iter().for_each(|mailboxes| mailboxes.carry(&mut seen, &[]));
            let cached = *client.meta.lock();
            let (exists, may_be_first) =
                (seen.slot.version.is_some(), seen.readers.group.is_none() || seen.slot.data.is_pending);
            let needs_fresh = cached.is_sealed() || ((exists || has_created) && may_be_first);
            let meta = match fresh {
                Some(fresh) => fresh,
                None if needs_fresh => self.read_meta().await?,
                None => cached,
            };
            let mut found = seen.record.clone();
            if let (Some(group), Some(first)) = (&mut found, seen.readers.readers.first()) {
                if meta.is_sealed() && meta.may_have_missed(group.token, false) {
                    return Err(self.no_token(TokenError::NativeExhausted));
                }
                let is_confirmed = |it| client.sightings.lock().is_confirmed(name, it, group.token);
                if seen.slot.data.is_doubtful(meta) && !first.owner.is_some_and(is_confirmed) {
                    if first.owner != Some(owner) {
                        let held = seen.readers.contention(group, seen.now);
                        return self.refusal(Attempt::Held(held), was_written);
                    }
                    // Nobody has joined, so it starts again with a larger token.
                    (group.expires, seen.readers) = (BootTime::ZERO, ReaderList::default());
                }
            }
            let (is_first, clock_us) = (seen.readers.group.is_none(), seen.clock_us(client));
            let is_repeated = seen.is_held_by(owner);
            let decided = seen.readers.acquire(found, request, seen.now, clock_us, meta.floor());
            let (attempt, write) = decided.map_err(|error| self.no_token(error))?;
            let Attempt::Granted(mut grant) = attempt else { return self.refusal(attempt, was_written) };
            // The countdown starts with this read. Among many readers, the conflicts before it can take most of a TTL.
            if !self.is_first_try() {
                grant.anchor = seen.slot.timing.sent;
            }
            // Only once, because a nearer client's `gc` could delete each empty record.
            if !exists && !has_created {
                self.vacate(&mut seen).await?;
                has_created = true;
                continue;
            }
            if !is_first && !is_repeated {
                self.check_size(&seen)?;
            }
            self.announce_epoch(grant.token, meta.epoch).await?;
            seen.restart(owner);
            let lease = &mut seen.slot.data;
            (lease.is_pending, lease.is_created, lease.guessed_by) = (is_first, !exists, None);
            let Some((after, is_unrivalled)) = self.write_grant(request, &mut seen, write).await? else {
                continue;
            };

            was_written = true;
            // A delayed write may have revived readers that a migration took for expired.
            let has_missed = after.floor != meta.floor && after.may_have_missed(grant.token, false);
            if has_missed && !is_repeated {
                self.release(&ReleaseRequest::new(request.claim(), request.sent_at)).await?;
            }
            if has_missed || seen.slot.data.is_doubtful(after) {
                self.note_conflict()?;
                continue;
            }
            let is_plain = seen.readers.readers.len() == 1;
            self.conclude(request, grant.token, State { lease: seen, queue }, after, is_plain).await?;
            grant.is_unrivalled = is_unrivalled;
            return Ok(Attempt::Granted(grant));
        }
    }

    /// Leaves a quarter of the record free, so that every renewal and forced release fits.
    fn check_size(&self, seen: &Seen) -> Result<(), BackendError> {
        // Escaping at most doubles the holder information.
        let sizes = seen.readers.readers.iter().map(|reader| READER_BYTES + reader.info.to_json().len() * 2);
        if sizes.sum::<usize>() <= self.client.options.record_bytes_max / 4 * 3 {
            return Ok(());
        }
        let message = format!(
            "too many readers hold this name: its record has no room beyond these {}; nothing was granted. Retry when one \
             has left, or give them shorter labels and metadata",
            seen.readers.readers.len() - 1
        );
        Err(self.error(ErrorKind::Unavailable, message))
    }
}
