//! A combinator that records what a store is asked and what it answers.
//!
//! Here, next to the store, a grant is what the store says: an acquire that is answered and whose
//! answer is lost on the way to the caller was granted. So the history that comes of it says whether
//! the *store* keeps its promises; what holders believed is recorded by who asks them.

use std::sync::Arc;

use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Claim, Contention, Effect, Fenced, FencedValue,
    ForceRelease, HolderView, Inspection, LeaseName, Mode, ReleaseRequest, Released, RenewAnswer, Renewal,
    Semaphore, Token, Waiter, async_trait,
};

use crate::history::{Action, Event, Kind, Open, Recorder};
use crate::interceptor::{Answer, Backend, Hook, Interceptor, force_release};

/// A request is recorded once for each permit that it may get, so larger semaphores are left out of the history.
const RECORDED_SPAN_MAX: usize = 64;

/// Records a backend's calls.
#[derive(Debug)]
pub(crate) struct Recorded {
    context: BackendContext,
    recorder: Recorder,
}

impl Recorded {
    pub(crate) fn wrap(store: Backend, context: BackendContext, recorder: Recorder) -> Backend {
        Arc::new(Interceptor { store, hook: Recorded { context, recorder } })
    }

    fn begin(&self, action: Action, name: &LeaseName, owner: &str, token: Option<Token>) -> Open {
        self.recorder.begin(&self.context, action, name, owner, token)
    }

    /// A countdown is asked for that lasts until `until` at least, under a token above a floor.
    fn asks(&self, action: Action, claim: &Claim, until: u64, floor: Option<Token>) -> Open {
        let (name, owner) = (&claim.name, claim.owner.fingerprint());
        self.recorder.begin_with(&self.context, action, name, &owner, |invoke| {
            (invoke.until_ns, invoke.token) = (Some(until), floor.map(Token::get));
        })
    }

    /// The permits that `request` may be granted, if it asks this store for any.
    fn permits_of(&self, request: &AcquireRequest) -> Option<Vec<LeaseName>> {
        let Mode::Permits(permits) = request.mode else { return None };
        // Its waiters sleep while the queue's own lease is free.
        self.recorder.mark_not_exclusive(&request.name);
        Some(Semaphore::of(&request.name)?.permits(permits.span))
    }

    /// Records an attempt on each of `names`. Those that the store does not choose count as refused.
    async fn acquire_permits(
        &self,
        store: Backend,
        request: &AcquireRequest,
        names: Vec<LeaseName>,
    ) -> Answer<Attempt> {
        let (until, is_recorded) =
            ((request.sent_at + request.store_ttl).as_nanos(), names.len() <= RECORDED_SPAN_MAX);
        let begin = |name: LeaseName| {
            let mut claim = request.claim();
            claim.name = name;
            self.recorder.claim(claim.clone());
            if !is_recorded {
                self.recorder.mark_not_exclusive(&claim.name);
            }
            (is_recorded.then(|| self.asks(Action::Acquire, &claim, until, None)), claim)
        };
        let attempts: Vec<_> = names.into_iter().map(begin).collect();
        let answer = store.acquire(request).await;
        for (open, claim) in attempts {
            let granted = match &answer {
                Ok(Attempt::Granted(grant)) => {
                    let further =
                        grant.further.iter().find(|it| it.name == claim.name).and_then(|it| it.token);
                    let token = if grant.name == claim.name { Some(grant.token) } else { further };
                    token.map(|token| (token.get(), (grant.anchor + grant.ttl).as_nanos()))
                }
                _ => None,
            };
            if answer.is_ok() && granted.is_none() {
                self.recorder.unclaim(&claim);
            }
            match (open, &answer, granted) {
                (None, ..) => {}
                (Some(open), Err(error), _) => failed(open, error),
                (Some(open), _, None) => open.fail(|_| {}),
                (Some(open), _, Some((token, until))) => {
                    open.ok(|end| (end.token, end.until_ns) = (Some(token), Some(until)));
                }
            }
        }
        answer
    }
}

/// The earliest time at which a kept name is free. A store may count from when the request was sent.
fn kept_until(sent_at: leasehold_core::BootTime, keep_for: std::time::Duration) -> Option<u64> {
    (!keep_for.is_zero()).then(|| (sent_at + keep_for).as_nanos())
}

/// The end of an operation that brought an error.
fn failed(open: Open, error: &BackendError) {
    match error.effect() {
        Effect::None => open.fail(|_| {}),
        Effect::Unknown => open.info(),
    }
}

/// Who was shown to hold the name, under which token.
fn shown(end: &mut Event, holder: Option<&HolderView>) {
    end.holder = holder.map(|holder| holder.fingerprint.clone());
    end.token = holder.map(|holder| holder.token.get());
}

fn released(open: Open, answer: &Answer<Released>, kept: Option<u64>, token: Option<Token>) {
    match answer {
        Err(error) => failed(open, error),
        Ok(answer) => open.ok(|end: &mut Event| {
            let done = matches!(answer, Released::Released);
            end.released = Some(done);
            end.until_ns = kept.filter(|_| done);
            end.token = token.map(Token::get);
        }),
    }
}

#[async_trait]
impl Hook for Recorded {
    async fn acquire(&self, store: Backend, request: AcquireRequest) -> Answer<Attempt> {
        if let Some(names) = self.permits_of(&request) {
            return self.acquire_permits(store, &request, names).await;
        }
        let until = (request.sent_at + request.store_ttl).as_nanos();
        let open = self.asks(Action::Acquire, &request.claim(), until, None);
        self.recorder.claim(request.claim());
        if request.mode != Mode::Exclusive && store.profile().refuse(&request).is_ok() {
            self.recorder.mark_not_exclusive(&request.name);
            if request.mode == Mode::Shared {
                self.recorder.mark_reader(&request.name, &request.owner);
            }
        }
        let answer = store.acquire(&request).await;
        match &answer {
            Err(error) => failed(open, error),
            Ok(Attempt::Granted(grant)) => open.ok(|end| {
                end.token = Some(grant.token.get());
                end.until_ns = Some((grant.anchor + grant.ttl).as_nanos());
            }),
            Ok(Attempt::Held(seen)) => {
                self.recorder.unclaim(&request.claim());
                open.fail(|end| shown(end, seen.holder.as_ref()));
            }
        }
        answer
    }

    async fn renew(&self, store: Backend, renewals: Vec<Renewal>) -> Vec<Answer<RenewAnswer>> {
        let open = renewals.iter().map(|renewal| {
            let until = (renewal.sent_at + renewal.store_ttl).as_nanos();
            self.asks(Action::Renew, &renewal.claim, until, renewal.token_floor)
        });
        let open: Vec<Open> = open.collect();
        let answers = store.renew(&renewals).await;
        // What is missing is never answered.
        for (open, answer) in open.into_iter().zip(&answers) {
            match answer {
                Err(error) => failed(open, error),
                Ok(RenewAnswer::Renewed { anchor, ttl, .. }) => {
                    open.ok(|end| end.until_ns = Some((*anchor + *ttl).as_nanos()));
                }
                Ok(_) => open.fail(|end| end.over = Some(true)),
            }
        }
        answers
    }

    async fn release(&self, store: Backend, request: ReleaseRequest) -> Answer<Released> {
        let claim = &request.claim;
        let kept = kept_until(request.sent_at, request.keep_for);
        let open = self.begin(Action::Release, &claim.name, &claim.owner.fingerprint(), None);
        let answer = store.release(&request).await;
        if answer.is_ok() {
            self.recorder.unclaim(claim);
        }
        released(open, &answer, kept, None);
        answer
    }

    async fn inspect(&self, store: Backend, name: LeaseName) -> Answer<Inspection> {
        let open = self.begin(Action::Look, &name, "", None);
        let answer = store.inspect(&name).await;
        match &answer {
            Err(error) => failed(open, error),
            Ok(seen) => open.ok(|end| {
                shown(end, seen.holder());
                end.waiting = seen.waiting;
            }),
        }
        answer
    }

    async fn waiter(&self, store: Backend, request: AcquireRequest) -> Answer<Box<dyn Waiter>> {
        let open = self.begin(Action::Wait, &request.name, &request.owner.fingerprint(), None);
        match store.waiter(&request).await {
            Ok(inner) => Ok(Box::new(Waiting { inner, open: Some(open) })),
            Err(error) => {
                open.info();
                Err(error)
            }
        }
    }

    async fn force_release(&self, store: Backend, request: ForceRelease) -> Answer<Released> {
        let (token, kept) = (Some(request.token), kept_until(request.sent_at, request.keep_for));
        let open = self.begin(Action::Revoke, &request.name, "", token);
        let answer = force_release(store, request).await;
        released(open, &answer, kept, token);
        answer
    }

    async fn write(
        &self,
        name: &LeaseName,
        token: Token,
        call: impl Future<Output = Answer<Fenced>> + Send,
    ) -> Answer<Fenced> {
        let open = self.begin(Action::Write, name, "", Some(token));
        let answer = call.await;
        match &answer {
            // Refused for another reason than its token.
            Err(error) if error.effect() == Effect::None => open.fail(|end| end.token = None),
            Err(error) => failed(open, error),
            Ok(Fenced::Accepted) => open.ok(|_| {}),
            Ok(Fenced::Stale(_)) => open.fail(|_| {}),
        }
        answer
    }

    async fn get_or_put(
        &self,
        name: &LeaseName,
        call: impl Future<Output = Answer<Option<FencedValue>>> + Send,
    ) -> Answer<Option<FencedValue>> {
        let open = self.begin(Action::Write, name, "", None);
        let answer = call.await;
        match &answer {
            // The store chose the token, in this call or before.
            Ok(Some(found)) => open.end(Kind::Info, |end| end.token = Some(found.token.get())),
            Ok(None) => open.fail(|_| {}),
            Err(error) => failed(open, error),
        }
        answer
    }
}

/// A waiter whose life is recorded.
#[derive(Debug)]
struct Waiting {
    inner: Box<dyn Waiter>,
    open: Option<Open>,
}

#[async_trait]
impl Waiter for Waiting {
    async fn wait(&mut self, seen: &Contention) {
        self.inner.wait(seen).await;
    }

    fn is_first(&self) -> bool {
        self.inner.is_first()
    }

    fn is_blocked(&self) -> bool {
        self.inner.is_blocked()
    }

    fn lag(&self) -> Option<std::time::Duration> {
        self.inner.lag()
    }

    async fn leave(&mut self) {
        self.inner.leave().await;
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some(open) = self.open.take() {
            open.info();
        }
    }
}
