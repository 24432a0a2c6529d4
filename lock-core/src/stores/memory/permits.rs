//! Several permits of a semaphore in one step.

use super::Contents;
use crate::backend::Rival;
use crate::{
    AcquireRequest, Attempt, BootTime, Claim, Contention, Grant, LeaseName, Mode, Permits, Record, Semaphore,
    TokenError,
};

impl Contents {
    fn live(&self, name: &LeaseName, now: BootTime) -> Option<&Record> {
        self.records.get(name).filter(|record| record.is_live(now))
    }

    pub(super) fn lacks(&self, rival: &Rival, now: BootTime) -> bool {
        match rival {
            Rival::Lock(name) => self.live(name, now).is_none(),
            // Making the name takes an allocation.
            Rival::Permits(_) => self.fenced.is_empty() || !self.fenced.contains_key(&rival.stored_name()),
        }
    }

    /// The indexes that `claim` would be granted now, or why it has to wait.
    pub(super) fn admit_permits(
        &self,
        claim: &Claim,
        names: &[LeaseName],
        now: BootTime,
    ) -> Result<Vec<u32>, Box<Contention>> {
        let capacity = if let Mode::Permits(permits) = claim.mode { permits.capacity } else { 0 };
        let first = self.live(&claim.name, now);
        let first = first.map(|gate| (Semaphore::first_waiter(&gate.info, capacity), gate.expires));
        let before: Vec<_> = first.into_iter().chain(self.queues.before(claim, now)).collect();
        let permits: Vec<_> = names.iter().map(|name| self.live(name, now)).collect();
        let taken: Vec<bool> = permits.iter().map(Option::is_some).collect();
        claim.mode.admit(before.iter().map(|(mode, _)| *mode), &taken).ok_or_else(|| {
            let next = permits.into_iter().flatten().min_by_key(|permit| permit.expires);
            let ends = next.map(|next| next.expires).into_iter().chain(before.iter().map(|(_, ends)| *ends));
            let seen =
                Contention::new(next.and_then(|next| next.view(now)), ends.min().map(|at| at.since(now)));
            let largest_ahead = before.iter().map(|(mode, _)| mode.permits_needed()).max().unwrap_or(0);
            Box::new(Contention { largest_ahead, ..seen })
        })
    }

    pub(super) fn acquire_permits(
        &mut self,
        semaphore: &Semaphore,
        permits: Permits,
        request: &AcquireRequest,
        (now, clock_us): (BootTime, u64),
    ) -> Result<Attempt, TokenError> {
        let names = semaphore.permits(permits.span);
        let is_own = |name| self.live(name, now).is_some_and(|permit| permit.owner == Some(request.owner));
        let mut chosen: Vec<u32> =
            (0..).zip(&names).filter(|(_, name)| is_own(name)).map(|(at, _)| at).collect();
        if chosen.len() != permits.count as usize {
            let limit =
                self.fenced.get(&semaphore.limit()).and_then(|it| it.values.get(Semaphore::LIMIT_KEY));
            if request.limit_record.as_ref().is_some_and(|known| limit.is_none_or(|it| *it.value != **known))
            {
                return Ok(Attempt::Held(Contention { is_outdated: true, ..Contention::default() }));
            }
            match self.admit_permits(&request.claim(), &names, now) {
                Ok(admitted) => chosen = admitted,
                Err(seen) => return Ok(Attempt::Held(*seen)),
            }
        }
        // Nothing is written before every permit has a token.
        let (mut one, mut decided) =
            (AcquireRequest { mode: Mode::Exclusive, ..request.clone() }, Vec::new());
        for index in chosen {
            one.name = names[index as usize].clone();
            if decided.len() == 1 {
                one.holder_info = request.further_info();
            }
            match Record::acquire(self.read(&one.name), &one, now, clock_us, self.floor)? {
                (Attempt::Granted(grant), write) => {
                    decided.push((Grant { mode: request.mode, ..grant }, write))
                }
                (refused, _) => return Ok(refused),
            }
        }
        let mut all: Option<Grant> = None;
        for (grant, write) in decided {
            self.write(&grant.name, write);
            match &mut all {
                Some(all) => all.further.push(grant.claim()),
                None => all = Some(grant),
            }
        }
        Ok(all.map_or_else(|| Attempt::Held(Contention::default()), Attempt::Granted))
    }
}
