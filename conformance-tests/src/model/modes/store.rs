//! The store's side of a sequence: each call is made, and its response and effect are compared with the model's.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use leasehold_core::{
    AcquireRequest, Attempt, BootTime, Claim, Contention, Declared, ForceRelease, Grant, Inspection,
    LeaseBackend, LeaseName, Mode, QueueEntry, Released, RenewAnswer, Semaphore, Token, Waiter,
};

use super::{Call, Hold, Model, Primitive, Promises, SPAN_MAX};
use crate::case::{check, take};
use crate::cases::SOON;
use crate::{Bench, Failed, Node};

/// Between two reads of a queue that changes in the background.
const POLL_PAUSE: Duration = Duration::from_millis(5);

/// Which real names, owners and tokens stand for the model's.
pub(super) struct Store<'a> {
    bench: &'a Bench,
    nodes: &'a [Node],
    promises: Promises,
    began: BootTime,
    /// The lock, or the semaphore's queue.
    name: LeaseName,
    permits: Vec<LeaseName>,
    /// By owner.
    requests: Vec<AcquireRequest>,
    /// By owner, with the time before it joined.
    waiters: BTreeMap<usize, (Box<dyn Waiter>, BootTime)>,
    tokens: BTreeMap<Hold, Token>,
}

impl<'a> Store<'a> {
    pub(super) fn new(bench: &'a Bench, nodes: &'a [Node], promises: Promises) -> Result<Self, Failed> {
        let (mut name, mut permits) = (bench.name(), Vec::new());
        if promises.primitive == Primitive::Semaphore {
            let semaphore =
                take!(Semaphore::named(&name), Some(it) => it, "expected {name} to name a semaphore, got");
            (name, permits) = (semaphore.queue(), semaphore.permits(SPAN_MAX));
        }
        let (requests, waiters, tokens) = Default::default();
        Ok(Store { bench, nodes, promises, began: bench.now(), name, permits, requests, waiters, tokens })
    }

    /// An owner keeps its client, because its grant may belong to a session.
    fn node(&self, owner: usize) -> &'a Node {
        &self.nodes[owner % self.nodes.len()]
    }

    fn name_of(&self, permit: Option<u32>) -> &LeaseName {
        permit.map_or(&self.name, |index| &self.permits[index as usize])
    }

    fn fingerprint(&self, owner: usize) -> String {
        self.requests[owner].owner.fingerprint()
    }

    fn claim(&self, hold: Hold) -> Claim {
        let mut claim = self.requests[hold.owner].claim();
        (claim.name, claim.token) = (self.name_of(hold.permit).clone(), Some(self.tokens[&hold]));
        claim
    }

    fn request(&mut self, owner: usize, mode: Mode) -> AcquireRequest {
        if owner == self.requests.len() {
            let node = self.node(owner);
            self.requests.push(node.request(&self.name, node.long_ttl()));
            self.requests[owner].mode = mode;
        }
        self.requests[owner].clone()
    }

    /// Until when nothing that `call` depends on can have expired. Nobody refreshes the entries or the grants of a sequence.
    fn conclusive_until(&self, call: &Call) -> BootTime {
        let entry_lasts =
            if self.promises.is_built_in { QueueEntry::TTL_MAX / 3 } else { QueueEntry::TTL_MIN };
        let joining = matches!(call, Call::Join { .. }).then(|| self.bench.now());
        let joins = self.waiters.values().map(|(_, at)| *at).chain(joining);
        joins.map(|at| at + entry_lasts).fold(self.began + self.nodes[0].long_ttl() / 2, BootTime::min)
    }

    /// Makes `call` in the store and in `model`. False if the comparison is inconclusive, which ends the sequence. The
    /// history checker still finds an overlap then.
    pub(super) async fn compare(&mut self, model: &mut Model, mut call: Call) -> Result<bool, Failed> {
        let until = self.conclusive_until(&call);
        let compared = async {
            self.make(model, &mut call).await?;
            model.apply(&call);
            self.shows_effect(model, &call).await
        };
        match compared.await {
            Err(_) if self.bench.now() >= until => Ok(false),
            compared => compared,
        }
    }

    async fn make(&mut self, model: &Model, call: &mut Call) -> Result<(), Failed> {
        match *call {
            Call::Acquire { owner, mode, ref mut granted } => {
                let request = self.request(owner, mode);
                let attempt = self.bench.flowing(self.node(owner).attempt(&request)).await?;
                let Some(holds) = granted else {
                    let seen = take!(attempt, Attempt::Held(it) => it, "expected a refusal of {mode:?}, as by `Mode::admit`, got");
                    return self.check_refusal(model, owner, &seen);
                };
                let grant = take!(attempt, Attempt::Granted(it) => it, "expected a grant of {mode:?}, as by `Mode::admit`, got");
                self.waiters.remove(&owner);
                *holds = self.check_grant(model, owner, holds, grant)?;
            }
            Call::Join { owner, mode } => {
                let (request, at) = (self.request(owner, mode), self.bench.now());
                self.waiters.insert(owner, (self.node(owner).store.waiter(&request).await?, at));
            }
            Call::Leave { owner } => {
                if let Some((mut waiter, _)) = self.waiters.remove(&owner) {
                    waiter.leave().await;
                }
            }
            Call::Renew(hold) => self.renew(model, hold, self.nodes[0].long_ttl()).await?,
            Call::Release(hold) => {
                let answer = self.node(hold.owner).release(&self.claim(hold)).await?;
                // The response for an ended grant varies, so only its effect is compared.
                if model.held.contains(&hold) {
                    take!(answer, Released::Released => (), "expected `Released` from a holder's release, got");
                }
            }
            Call::Expire(hold) => self.expire(model, hold).await?,
            Call::Force { hold, keep } => self.force(hold, Some(self.fingerprint(hold.owner)), keep).await?,
            Call::ForceAll(hold) => self.force(hold, None, false).await?,
        }
        Ok(())
    }

    fn check_refusal(&self, model: &Model, owner: usize, seen: &Contention) -> Result<(), Failed> {
        match self.requests[owner].mode {
            Mode::Permits(_) => {
                let before = model.taken_as().into_iter().chain(model.ahead_of(owner));
                let largest = before.map(Mode::permits_needed).max().unwrap_or(0);
                check!(
                    seen.largest_ahead == largest,
                    "expected a `largest_ahead` of {largest}, got {seen:?}"
                );
            }
            // With other holders than readers, a store need not read the queue.
            Mode::Shared
                if model.taken_as() == Some(Mode::Shared)
                    && self.nodes[0].profile().joint_renewal == Declared::Yes =>
            {
                check!(seen.is_behind_writer, "expected the refusal to say `is_behind_writer`, got {seen:?}");
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns what was granted. A third party's store may choose other free permits than the `expected` ones.
    fn check_grant(
        &mut self,
        model: &Model,
        owner: usize,
        expected: &[Hold],
        grant: Grant,
    ) -> Result<Vec<Hold>, Failed> {
        let mut granted = BTreeMap::new();
        for claim in [grant.claim()].into_iter().chain(grant.further) {
            let permit =
                (0..).zip(&self.permits).find(|(_, name)| **name == claim.name).map(|(index, _)| index);
            let token = take!(claim.token, Some(it) => it, "expected a token for {}, got", claim.name);
            granted.insert(Hold { owner, permit }, token);
        }
        let holds: Vec<Hold> = granted.keys().copied().collect();
        let is_equivalent = match self.requests[owner].mode {
            Mode::Permits(permits) if !self.promises.is_built_in && model.holds_of(owner).is_empty() => {
                let is_free = |hold: &Hold| {
                    hold.permit.is_some_and(|it| it < permits.usable) && !model.is_taken(hold.permit)
                };
                holds.len() == expected.len() && holds.iter().all(is_free)
            }
            _ => holds == expected,
        };
        check!(is_equivalent, "expected a grant of {expected:?}, got {holds:?}");
        for (hold, token) in granted {
            self.check_token(model, hold, token)?;
            self.tokens.insert(hold, token);
        }
        Ok(holds)
    }

    fn check_token(&self, model: &Model, hold: Hold, token: Token) -> Result<(), Failed> {
        let Promises { lists_holders, promotes_waiters, .. } = self.promises;
        if let Some(holder) = model.holders(hold.permit).find(|other| lists_holders || *other == hold) {
            let same = self.tokens[&holder];
            check!(token == same, "expected the token {same} of {holder:?}, got {token}");
            return Ok(());
        }
        let is_reader = |hold: &Hold| self.requests[hold.owner].mode == Mode::Shared;
        // A promoted waiter can carry the token of readers that have left.
        let may_share = is_reader(&hold) && (promotes_waiters || !lists_holders);
        let earlier =
            self.tokens.iter().filter(|(it, _)| it.permit == hold.permit && !(may_share && is_reader(it)));
        let floor = earlier.map(|(_, token)| *token).max();
        check!(Some(token) > floor, "expected a token above {floor:?}, got {token}");
        Ok(())
    }

    async fn renew(&self, model: &Model, hold: Hold, ttl: Duration) -> Result<(), Failed> {
        let answer = self.node(hold.owner).renew(&self.claim(hold), ttl).await?;
        if model.held.contains(&hold) {
            take!(answer, RenewAnswer::Renewed { .. } => (), "expected `Renewed` for a holder, got");
        } else {
            take!(answer, RenewAnswer::Lost(_) => (), "expected `Lost` for a grant that has ended, got");
        }
        Ok(())
    }

    /// Shortens a grant, and waits until it has expired.
    async fn expire(&self, model: &Model, hold: Hold) -> Result<(), Failed> {
        let (node, fingerprint) = (self.node(hold.owner), self.fingerprint(hold.owner));
        self.renew(model, hold, node.ttl()).await?;
        self.bench.jump(node.ttl() + node.profile().ttl_granularity + node.profile().expiry_lag).await;
        let is_gone = async || {
            let seen = node.store_inspect(self.name_of(hold.permit)).await?;
            Ok(seen.holders.iter().all(|it| it.fingerprint != fingerprint).then_some(()))
        };
        self.bench.until("the shortened grant expires", SOON, is_gone).await.map(drop)
    }

    async fn force(&self, hold: Hold, fingerprint: Option<String>, keep: bool) -> Result<(), Failed> {
        let (node, name) = (self.node(hold.owner + 1), self.name_of(hold.permit).clone());
        let mut request = ForceRelease::new(
            name,
            self.tokens[&hold],
            "a model",
            "a sequence",
            Duration::ZERO,
            self.bench.now(),
        );
        request.fingerprint = fingerprint;
        request.keep_for = if keep { node.long_ttl() } else { Duration::ZERO };
        let answer = self.bench.flowing(node.admin()?.force_release(&request)).await?;
        take!(answer, Released::Released => (), "expected `Released` from a forced release, got");
        Ok(())
    }

    /// Compares what `call` may have changed with `model`, which has applied it.
    async fn shows_effect(&self, model: &Model, call: &Call) -> Result<bool, Failed> {
        let Some(seen) = self.with_equal_queue(model).await? else { return Ok(false) };
        self.shows_holders(model, None, &seen)?;
        let changed = match *call {
            Call::Acquire { ref granted, .. } => granted.clone().unwrap_or_default(),
            Call::Join { owner, mode } if self.promises.is_built_in => {
                let (is_blocked, is_refused) =
                    (self.waiters[&owner].0.is_blocked(), model.decide(owner, mode).is_none());
                // The waiter for a lock may leave it to its next attempt to find out.
                check!(
                    is_blocked == is_refused || (is_refused && !matches!(mode, Mode::Permits(_))),
                    "expected `is_blocked` to be {is_refused} for {mode:?}, as by `Mode::admit`, got {is_blocked}"
                );
                Vec::new()
            }
            Call::Join { .. } | Call::Leave { .. } => Vec::new(),
            Call::Renew(hold)
            | Call::Release(hold)
            | Call::Expire(hold)
            | Call::Force { hold, .. }
            | Call::ForceAll(hold) => vec![hold],
        };
        for Hold { owner, permit } in changed.into_iter().filter(|hold| hold.permit.is_some()) {
            self.shows_holders(
                model,
                permit,
                &self.node(owner + 1).store_inspect(self.name_of(permit)).await?,
            )?;
        }
        Ok(true)
    }

    /// The state of the name, once its queue is as long as the model's. A store may remove an entry in the background, and a
    /// waiter stays outside the queue while its server is nearly full.
    async fn with_equal_queue(&self, model: &Model) -> Result<Option<Inspection>, Failed> {
        let started = Instant::now();
        while started.elapsed() < SOON {
            let seen = self.node(self.requests.len()).store_inspect(&self.name).await?;
            let is_shown =
                |owner: usize| seen.holders.iter().any(|it| it.fingerprint == self.fingerprint(owner));
            let waiting = model.queue.iter().filter(|owner| !is_shown(**owner)).count() as u64;
            // A refused attempt's entry can be promoted too, until it is removed.
            let is_refused = |owner: &usize| {
                !model.queue.contains(owner) && self.tokens.keys().all(|it| it.owner != *owner)
            };
            let has_leftover =
                self.promises.promotes_waiters && (0..self.requests.len()).filter(is_refused).any(is_shown);
            if !self.promises.has_queue || (seen.waiting.unwrap_or(0) == waiting && !has_leftover) {
                return Ok(Some(seen));
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
        Ok(None)
    }

    fn shows_holders(&self, model: &Model, permit: Option<u32>, seen: &Inspection) -> Result<(), Failed> {
        let promoted: BTreeSet<String> =
            model.promoted(self.promises).map(|owner| self.fingerprint(owner)).collect();
        let shown = seen.holders.iter().filter(|it| !promoted.contains(&it.fingerprint));
        let mut shown: Vec<_> = shown.map(|it| (it.fingerprint.clone(), it.token, it.is_shared)).collect();
        let view =
            |it: Hold| (self.fingerprint(it.owner), self.tokens[&it], model.modes[it.owner] == Mode::Shared);
        let mut expected: Vec<_> = model.holders(permit).map(view).collect();
        shown.sort_unstable();
        expected.sort_unstable();
        check!(
            shown == expected || !self.promises.lists_holders,
            "expected `inspect` to show the holders {expected:?}, got {shown:?}"
        );
        Ok(())
    }

    /// Frees the names, because the store may be shared. What stays after an error expires.
    pub(super) async fn clean_up(mut self, model: &Model) {
        for (mut waiter, _) in std::mem::take(&mut self.waiters).into_values() {
            waiter.leave().await;
        }
        for hold in &model.held {
            let _ = self.node(hold.owner).release(&self.claim(*hold)).await;
        }
        for hold in &model.kept {
            let _ = self.force(*hold, None, false).await;
        }
    }
}
