//! A call that keeps losing its compare-and-swap asks all clients to pause their acquires of that lock.
//!
//! The request is in `meta`, which every acquire reads and hardly anything writes, so a distant client can win that write.
//! A pause ends by itself, refuses nobody, and plays no part in mutual exclusion. `DESIGN.md` has the protocol.

use std::time::Duration;

use leasehold_core::backend::RecordKind;
use leasehold_core::{AcquireRequest, BackendError, LeaseName};

use crate::call::{Call, Slot};
use crate::format::{META, MetaAndPauses, Pause};
use crate::known_pauses::{Known, LENGTH_MAX, STORED_MAX};

/// A call's first pause lasts for so many of its tries: one until it is written, one for the write, and one to spare.
const TRIES_PER_PAUSE: u32 = 3;
/// A lease's TTL counts from before its acquire, which therefore pauses for at most this part of it.
const TTL_PARTS: u32 = 8;
const WRITES_MAX: u32 = 3;

/// The FNV-1a hash of the user's name, which a lock's slots, permits, gates and fenced values share. It is stored.
fn lock_of(name: &LeaseName) -> u32 {
    let text = name.as_str();
    let text = RecordKind::of(name).and_then(|_| text.split_once('/')).map_or(text, |(_, given)| given);
    let given =
        ["#reader-", "#permit-"].iter().find_map(|slot| text.rsplit_once(slot)).map_or(text, |it| it.0);
    given.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

impl Call<'_> {
    /// Waits out a pause of the request's lock, and returns whether there was one.
    pub(crate) async fn observe_pause(&mut self, request: &AcquireRequest) -> bool {
        let (context, now) = (&self.client.context, self.client.context.now());
        if self.is_starved() {
            return false;
        }
        let until = match self.client.pauses.lock().beyond(lock_of(&request.name), now) {
            Some(pause) if !pause.is_own => pause.until,
            _ => return false,
        };
        let spare = context.queue_deadline().map_or(LENGTH_MAX, |deadline| deadline.since(now) / 2);
        let longest = LENGTH_MAX.min(spare).min(request.store_ttl / TTL_PARTS);
        let until = until.min(*self.pauses_until.get_or_insert(now + longest));
        if until <= now {
            return false;
        }
        context.restart_timeouts(until);
        context.sleep_until(until).await;
        self.forget_conflicts();
        // Sleeps end early once the watchdog has stopped.
        context.now() >= until
    }

    /// Makes sure of a pause that outlasts this call's next try, which `takes` that long. After a failure, the call goes on
    /// without one.
    pub(crate) async fn request_pause(&mut self, name: &LeaseName, takes: Duration) {
        let length = takes.saturating_mul(TRIES_PER_PAUSE << self.pauses.min(8)).min(LENGTH_MAX);
        // Its writes are no effect of the caller's operation.
        let (mut call, lock) = (self.clone(), lock_of(name));
        if !length.is_zero()
            && matches!(call.write_pause(lock, takes.min(length / 2), length).await, Ok(true))
        {
            self.pauses += 1;
        }
    }

    /// Returns whether it wrote one. Another client's pause will do if it `lasts` long enough.
    async fn write_pause(
        &mut self,
        lock: u32,
        lasts: Duration,
        length: Duration,
    ) -> Result<bool, BackendError> {
        let (client, is_own) = (self.client, !self.is_of_holder());
        let is_covered = || {
            let end = client.context.now() + lasts;
            client.pauses.lock().beyond(lock, end).map(|pause| pause.is_own |= is_own).is_some()
        };
        if is_covered() {
            return Ok(false);
        }
        for _ in 0..WRITES_MAX {
            let mut meta: Slot<MetaAndPauses> = self.read(META.to_owned()).await?;
            client.pauses.lock().note(&meta.data.pauses, meta.timing, client.options.tolerance());
            if is_covered() {
                break;
            }
            let (read, id) = (meta.timing, leasehold_core::backend::unique_u64() as u32);
            let is_live = |id| client.pauses.lock().by_id.get(&id).is_some_and(|it| read.replied < it.until);
            let pauses = &mut meta.data.pauses;
            pauses.retain(|pause| pause.lock != lock && is_live(pause.id));
            pauses
                .insert(0, Pause { id, lock, stamp_us: read.store_us, length_us: length.as_micros() as u64 });
            pauses.truncate(STORED_MAX);
            if self.write(&mut meta, &[]).await?.0 {
                client.pauses.lock().by_id.insert(id, Known { lock, until: read.sent + length, is_own });
                return Ok(true);
            }
        }
        Ok(false)
    }
}
