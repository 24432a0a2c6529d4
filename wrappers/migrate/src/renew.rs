//! Renewals, and how held leases follow the fleet into the next phase.
//!
//! A lease is renewed wherever its phase locks it, in both stores at once, and lost if either says so. When its holder
//! has arrived in another phase it is carried there by its next renewal: locked in the target too, or released in the
//! store that does not count any more. Until that has worked it stays where it was, and so does its holder's presence,
//! which the coordinator waits for. The holder keeps its token. A store that does not count any more is not asked to renew:
//! it may have been left because it is down.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join;
use futures_util::{FutureExt, StreamExt};
use leasehold_core::backend::{
    AcquireRequest, Attempt, BootTime, Claim, Grant, Mode, ReleaseRequest, RenewAnswer, Renewal,
};
use leasehold_core::{BackendError, Effect, ErrorKind, LostCause, mutant};

use super::backend::{MigratingBackend, marked, one_error};
use super::decide::{self, Carry, Phase, Side};
use super::presence::{Acting, Held};
use super::reader::closed;

/// Leases that are carried at the same time.
const CARRIED_AT_ONCE: usize = 32;
/// Carrying is over when this part of the ttl has passed since the renewal was sent. That has a sixth for everything,
/// and an answer that comes later is none: it waits neither for a store that has a session to make first, nor after a
/// slow look at the record. The next renewal goes on with it.
const CARRIED_WITHIN: u32 = 9;

type Answer = Result<RenewAnswer, BackendError>;

impl MigratingBackend {
    pub(super) async fn renew_in_phases(&self, renewals: &[Renewal]) -> Vec<Answer> {
        let Some(need) = renewals.iter().map(|r| r.sent_at + r.store_ttl).max() else { return Vec::new() };
        // These have arrived. A look at the record would wait for a source that hangs.
        let has_arrived =
            |r: &Renewal| self.desk.held(&r.claim).is_some_and(|held| held.phase == Phase::Target);
        let info = renewals.iter().find_map(|r| self.desk.held(&r.claim)).map(|held| held.info);
        let acting = match renewals.iter().all(has_arrived) {
            true => Ok(Acting { phase: Phase::Target, presence: None, until: BootTime::MAX, lifted: None }),
            false => {
                // The look that finds the start logs in to the target. It goes on, while held leases stay where they are.
                let may_log_in = info.is_some() && self.desk.stores.target.connected_store().is_none();
                let give_up = if may_log_in { carried_by(renewals) } else { BootTime::MAX };
                let info = info.unwrap_or_default();
                let acting =
                    self.desk.stores.context.timeout_at(give_up, self.desk.acting(need, &info)).await;
                acting.unwrap_or_else(|| Err(closed(Side::Target, None)))
            }
        };
        let mut leases = Vec::with_capacity(renewals.len());
        for renewal in renewals {
            leases.push(match (self.desk.held(&renewal.claim), &acting) {
                // A newer presence of the same phase takes over what was made under the one before.
                (Some(held), Ok(acting)) if held.phase == acting.phase => Ok((acting.phase, acting.presence)),
                (Some(held), Ok(acting)) if is_dropped(&held, acting.phase) => {
                    // It lives by this presence from now on, also if there is no time left to carry it.
                    self.desk.update(&renewal.claim, |held| held.presence = acting.presence);
                    Ok((acting.phase, acting.presence))
                }
                (Some(held), _) => Ok((held.phase, held.presence)),
                (None, Ok(acting)) if acting.is_draining() => {
                    let is_alone = self.is_in_target_alone(&renewal.claim).await;
                    is_alone.map(|is_alone| (if is_alone { Phase::Target } else { Phase::Both }, None))
                }
                // Another client's, or one from after the end of the migration.
                (None, Ok(acting)) => Ok((acting.phase, acting.presence)),
                (None, Err(e)) => Err(e.clone().with_name(&renewal.claim.name)),
            });
        }
        let mut ends: HashMap<Option<u64>, BootTime> = HashMap::new();
        for (_, presence) in leases.iter().flatten() {
            if !ends.contains_key(presence) {
                ends.insert(*presence, self.desk.lasts(*presence, need).await);
            }
        }
        let phases: Vec<Option<Phase>> =
            leases.iter().map(|l| l.as_ref().ok().map(|(phase, _)| *phase)).collect();
        let (source, target) = join(
            self.renew_at(Side::Source, renewals, &phases),
            self.renew_at(Side::Target, renewals, &phases),
        )
        .await;
        let answers = leases.into_iter().zip(source.into_iter().zip(target));
        let mut answers: Vec<Answer> = answers
            .zip(renewals)
            .map(|((lease, (source, target)), renewal)| {
                let (_, presence) = lease?;
                if let (Some(Ok(RenewAnswer::Renewed { .. })), Some(Ok(RenewAnswer::Lost(_)))) =
                    (&source, &target)
                {
                    self.refuse_half_released(&renewal.claim)?;
                }
                let until = ends.get(&presence).copied().unwrap_or(BootTime::ZERO);
                answer(source, target, until)
            })
            .collect();
        if let Ok(acting) = acting {
            self.carry_all(renewals, &mut answers, acting).await;
        }
        for (renewal, answer) in renewals.iter().zip(&answers) {
            match answer {
                Ok(RenewAnswer::Renewed { anchor, ttl, .. }) => {
                    self.desk.update(&renewal.claim, |held| held.until = *anchor + *ttl);
                }
                Ok(RenewAnswer::Lost(_)) => self.desk.forget(&renewal.claim),
                _ => {}
            }
        }
        answers
    }

    /// A renewal may run between the two halves of its own release. The lease is not lost then: the source still shows it.
    fn refuse_half_released(&self, claim: &Claim) -> Result<(), BackendError> {
        if !self.desk.held(claim).is_some_and(|held| held.is_releasing) {
            return Ok(());
        }
        let message = "the lease is being released, and only the source still has it";
        Err(BackendError::new(ErrorKind::Unavailable, Effect::Unknown, "migrate", "renew", message)
            .with_name(&claim.name))
    }

    /// Renews at one store what is locked there; none for the others.
    async fn renew_at(
        &self,
        side: Side,
        renewals: &[Renewal],
        phases: &[Option<Phase>],
    ) -> Vec<Option<Answer>> {
        let is_there = |phase: &Option<Phase>| phase.is_some_and(|phase| phase.locks(side));
        let batch: Vec<Renewal> = renewals
            .iter()
            .zip(phases)
            .filter(|(_, phase)| is_there(phase))
            .map(|(r, _)| r.clone())
            .collect();
        if batch.is_empty() {
            return phases.iter().map(|_| None).collect();
        }
        let mut answers = self.at(side).renew(&batch).await.into_iter();
        let mut next = || match answers.next() {
            Some(Ok(RenewAnswer::Renewed { anchor, ttl, revoke })) => {
                Some(Ok(RenewAnswer::Renewed { anchor, ttl: self.net_of_margin(side, ttl), revoke }))
            }
            answer => answer,
        };
        phases.iter().map(|phase| if is_there(phase) { next() } else { None }).collect()
    }

    async fn carry_all(&self, renewals: &[Renewal], answers: &mut [Answer], acting: Acting) {
        let moved = |renewal: &Renewal, answer: &Answer| {
            let held = self.desk.held(&renewal.claim)?;
            let Ok(RenewAnswer::Renewed { .. }) = answer else { return None };
            let carry = decide::carry(held.phase, acting.phase);
            let is_due = carry != Carry::Keep || held.presence != acting.presence;
            is_due.then_some((held, carry))
        };
        let mut carried = Vec::new();
        for (at, (renewal, answer)) in renewals.iter().zip(answers.iter()).enumerate() {
            if let Some((held, carry)) = moved(renewal, answer) {
                let renewal = renewal.clone();
                carried.push(async move { (at, self.carry(&renewal, held, carry, acting).await) });
            }
        }
        if carried.is_empty() {
            return;
        }
        let context = &self.desk.stores.context;
        let give_up = carried_by(renewals);
        let mut carrying = futures_util::stream::iter(carried).buffer_unordered(CARRIED_AT_ONCE);
        while let Some(Some((at, countdown))) = context.timeout_at(give_up, carrying.next()).await {
            if let (Some(countdown), Ok(RenewAnswer::Renewed { anchor, ttl, .. })) =
                (countdown, &mut answers[at])
            {
                (*anchor, *ttl) = decide::earlier((*anchor, *ttl), countdown);
            }
        }
        drop(carrying);
        self.desk.retire().await;
    }

    /// Locks `side` for a reader. Among many readers that can take long, so it runs on the I/O thread. If it outlasts this
    /// call, the next one asks again for the same owner.
    async fn carry_reader(&self, side: Side, ask: AcquireRequest) -> Option<Grant> {
        let claim = ask.claim();
        if let Some(earlier) = self.desk.held(&claim)?.joining {
            earlier.await;
        }
        let (this, limit, mut joining) = (self.clone(), ask.store_ttl, None);
        let attempt = async move {
            let Ok(Attempt::Granted(grant)) = this.at(side).acquire(&ask).await else { return None };
            Some(grant)
        };
        let context = &self.desk.stores.context;
        let timers = context.clone();
        let attempt = async move { timers.timeout(limit, attempt).await.flatten() };
        self.desk.update(&claim, |held| {
            if !held.is_releasing && held.joining.as_ref().is_none_or(|other| other.peek().is_some()) {
                joining = Some(context.io().spawn(attempt).map(|done| done.ok().flatten()).boxed().shared());
                held.joining.clone_from(&joining);
            }
        });
        joining?.await
    }

    /// Carries one lease a step, which was just renewed; the countdown of a store that was added.
    async fn carry(
        &self,
        renewal: &Renewal,
        held: Held,
        carry: Carry,
        acting: Acting,
    ) -> Option<(BootTime, Duration)> {
        let now = self.desk.stores.context.now();
        let claim = &renewal.claim;
        let countdown = match carry {
            Carry::Keep | Carry::Drop(_) => None,
            Carry::Add(side) => {
                let mut ask = AcquireRequest::new(claim.name.clone(), claim.owner, renewal.store_ttl, now);
                if !mutant!(ReaderCarriedAsWriter) {
                    ask.mode = held.mode;
                }
                ask.holder_info =
                    held.token.map_or_else(|| held.info.clone(), |token| marked(&held.info, token));
                self.desk.update(claim, |held| held.touch(side, true));
                // Without a grant, the next renewal tries again.
                let grant = if ask.mode == Mode::Shared {
                    self.carry_reader(side, ask).await?
                } else {
                    let Ok(Attempt::Granted(grant)) = self.at(side).acquire(&ask).await else { return None };
                    grant
                };
                Some((grant.anchor, self.net_of_margin(side, grant.ttl)))
            }
        };
        let mut is_carried = false;
        self.desk.update(claim, |held| {
            // Its release would miss the half that was dropped here, and report a loss.
            if held.is_releasing {
                return;
            }
            is_carried = true;
            let phase = match carry {
                Carry::Keep => held.phase,
                Carry::Add(_) => Phase::Both,
                Carry::Drop(Side::Source) => Phase::Target,
                Carry::Drop(Side::Target) => Phase::Source,
            };
            held.phase = phase;
            if phase == acting.phase {
                held.presence = acting.presence;
            }
            // A release asks the target first, and must not wait for one that was given up.
            if carry == Carry::Drop(Side::Target) {
                held.touch(Side::Target, false);
            }
        });
        if is_carried && let Carry::Drop(side) = carry {
            // The other store has it, and is asked alone from now on, whatever becomes of this: what is left here ends by
            // itself.
            drop(self.at(side).release(&ReleaseRequest::new(claim.clone(), now)).await);
        }
        countdown
    }
}

/// When carrying is over for these renewals.
fn carried_by(renewals: &[Renewal]) -> BootTime {
    let over = |renewal: &Renewal| renewal.sent_at + renewal.store_ttl / CARRIED_WITHIN;
    renewals.iter().map(over).min().unwrap_or_default()
}

/// Whether carrying a lease to `phase` releases one of its halves.
fn is_dropped(held: &Held, phase: Phase) -> bool {
    !held.is_releasing && matches!(decide::carry(held.phase, phase), Carry::Drop(_))
}

/// What both stores say of one lease, which may not outlive a presence.
fn answer(source: Option<Answer>, target: Option<Answer>, until: BootTime) -> Answer {
    if until == BootTime::ZERO {
        return Ok(RenewAnswer::Lost(LostCause::SessionEnded));
    }
    let one = match (source, target) {
        (Some(lost @ Ok(RenewAnswer::Lost(_))), _) | (_, Some(lost @ Ok(RenewAnswer::Lost(_)))) => {
            return lost;
        }
        (Some(Err(a)), Some(Err(b))) => return Err(one_error(a, &b)),
        (Some(Err(e)), Some(_)) | (Some(_), Some(Err(e))) => return Err(e.with_unknown_effect()),
        (
            Some(Ok(RenewAnswer::Renewed { anchor, ttl, revoke })),
            Some(Ok(RenewAnswer::Renewed { anchor: anchor_there, ttl: ttl_there, revoke: revoke_there })),
        ) => {
            let (anchor, ttl) = decide::earlier((anchor, ttl), (anchor_there, ttl_there));
            RenewAnswer::Renewed { anchor, ttl, revoke: revoke.or(revoke_there) }
        }
        (Some(alone), None) | (None, Some(alone)) => alone?,
        // An answer that this crate does not know is no renewal.
        (Some(Ok(_)), Some(Ok(_))) | (None, None) => return Ok(RenewAnswer::Lost(LostCause::SessionEnded)),
    };
    Ok(match one {
        RenewAnswer::Renewed { anchor, ttl, revoke } => {
            let (anchor, ttl) = decide::within((anchor, ttl), until);
            RenewAnswer::Renewed { anchor, ttl, revoke }
        }
        lost => lost,
    })
}
