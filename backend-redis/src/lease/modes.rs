//! Which script acquires or releases in each mode, and its arguments.

use leasehold_core::backend::Rival;
use leasehold_core::{AcquireRequest, LeaseName, Mode, ReleaseRequest, Semaphore};

use crate::core::{Request, Store};
use crate::keys::What;
use crate::lease::record::{self, KEPT, floor_millis, keep_millis};
use crate::lease::scripts::{self, Script};
use crate::tickets::ticket;

/// The release of a permit reads up to this many others, to wake the right waiter at once.
const SURVEYED_MAX: u32 = 64;

impl Store {
    /// The semaphore of which `name` is a permit, unless the store grants no permits.
    pub(crate) fn semaphore_of_permit(&self, name: &LeaseName) -> Option<Semaphore> {
        Semaphore::of(name).filter(|semaphore| self.grants_permits() && semaphore.queue() != *name)
    }

    /// The rival that an attempt looks for. In a cluster it is in another slot.
    pub(super) fn rival_of<'a>(&self, request: &'a AcquireRequest) -> Option<&'a Rival> {
        request.rival.as_ref().filter(|_| !self.config.in_cluster())
    }

    /// The script of an attempt, with its keys and the arguments that precede those of every attempt.
    pub(super) fn begin_attempt(&self, request: &AcquireRequest, record_bytes: usize) -> Request {
        let keys = self.keys.of(&request.name);
        let rival = self.rival_of(request).map(|rival| {
            let what = if matches!(rival, Rival::Lock(_)) { What::Lease } else { What::Values };
            self.keys.of(&rival.stored_name()).key(what)
        });
        let begin = |script: &'static Script, own_key: Option<String>| {
            let key_count = 4 + own_key.iter().chain(&rival).count();
            let mut run = Request::new(script, key_count, 15, 7 * keys.prefix().len() + record_bytes + 96);
            run.arg(keys.key(What::Lease)).arg(keys.key(What::Floor));
            run.arg(self.keys.namespace_in(self.keys.slot_of(&request.name))).arg(keys.key(What::Queue));
            for key in own_key.iter().chain(&rival) {
                run.arg(key);
            }
            run
        };
        match request.mode {
            Mode::Shared => {
                let mut run = begin(&scripts::ACQUIRE_READER, Some(keys.key(What::Readers)));
                run.arg(ticket(&request.owner, request.mode)).arg(request.owner.fingerprint());
                run
            }
            Mode::Permits(permits) => {
                let Some(semaphore) = Semaphore::of(&request.name) else {
                    unreachable!("the backend refuses permits of other names")
                };
                let limit = request.limit_record.as_deref().map(|limit| [b"=".as_slice(), limit].concat());
                let mut run = begin(
                    &scripts::ACQUIRE_PERMITS,
                    Some(self.keys.of(&semaphore.limit()).key(What::Values)),
                );
                run.arg(ticket(&request.owner, request.mode)).arg(self.keys.terms(&semaphore, permits));
                run.arg(limit.unwrap_or_default());
                run.arg(if permits.count > 1 { request.further_info().to_json() } else { String::new() });
                run.arg(if request.holds_nothing { "1" } else { "" });
                run
            }
            _ => begin(&scripts::ACQUIRE, None),
        }
    }

    /// The release of a reader, or else of an exclusive lease. Each kind has a script: every argument costs the server time.
    pub(super) fn release_script(&self, request: &ReleaseRequest, is_reader: bool) -> Request {
        let (claim, keeps) = (&request.claim, !request.keep_for.is_zero());
        let (keys, semaphore) = (self.keys.of(&claim.name), self.semaphore_of_permit(&claim.name));
        let (script, key_count) = match (is_reader, keeps, &semaphore) {
            (true, ..) => (&scripts::RELEASE_READER, 2 + usize::from(keeps)),
            (_, true, _) => (&scripts::RELEASE_KEEPING, 2),
            (.., Some(_)) => (&scripts::RELEASE_PERMIT, 2),
            (.., None) => (&scripts::RELEASE, 1),
        };
        let mut run = Request::new(script, key_count, 7, key_count * (keys.prefix().len() + 80));
        // Forgotten, the name stays taken until the grant's time is over.
        run.is_forgettable = !keeps;
        run.arg(keys.key(What::Lease));
        if is_reader {
            run.arg(keys.key(What::Readers));
        }
        if keeps {
            run.arg(keys.key(What::Floor)).arg(record::held_by(&claim.owner));
            run.arg(keep_millis(request.keep_for)).arg(KEPT).arg(floor_millis(request.keep_for));
            if let Some(semaphore) = semaphore {
                run.arg(self.keys.of(&semaphore.queue()).key(What::Lease));
            }
        } else if is_reader {
            run.arg(record::held_by(&claim.owner));
        } else if let Some(semaphore) = semaphore {
            run.arg(self.keys.of(&semaphore.queue()).key(What::Queue)).arg(record::unwanted(&claim.owner));
            if let Mode::Permits(permits) = claim.mode
                && permits.span.saturating_mul(permits.count) <= SURVEYED_MAX
            {
                run.arg(self.keys.terms(&semaphore, permits));
            }
        } else {
            run.arg(record::unwanted(&claim.owner));
        }
        run
    }
}
