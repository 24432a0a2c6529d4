//! A call whose connection breaks at any of its requests reports what has happened, or that it does not know (I5).

use std::cell::Cell;
use std::fmt;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, Effect, Fenced, Grant, LeaseBackend, ReleaseRequest,
    Released, RenewAnswer, Renewal, TtlChange,
};

use crate::case::{check, check_until, in_time};
use crate::checker::Property;
use crate::stall::{BrokenOff, Loss, Scope, Trial, at_every_request};
use crate::{Bench, Failed};

const KEY: &str = "state";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    Acquire,
    Renew,
    Release,
    Put,
}

#[derive(Clone, Copy)]
struct Break {
    call: Call,
    loss: Loss,
}

impl fmt::Display for Break {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.call {
            Call::Acquire => "an acquire",
            Call::Renew => "a renewal",
            Call::Release => "a release",
            Call::Put => "a fenced put",
        })?;
        f.write_str(if self.loss == Loss::ResponseAndStore { " that cannot reconnect" } else { "" })
    }
}

/// I5: a call reports success only if the store has applied it, whichever of its requests is lost.
pub(crate) async fn lost_request_is_not_called_done(bench: Bench) -> Result<(), Failed> {
    break_every_call(&bench, &[Loss::Request]).await.map(drop)
}

/// I5: a call that was applied reports neither a refusal nor `Effect::None`, whichever of its responses is lost.
pub(crate) async fn lost_response_hides_no_effect(bench: Bench) -> Result<(), Failed> {
    let applied = break_every_call(&bench, &[Loss::Response, Loss::ResponseAndStore]).await?;
    in_time!(applied > 0, "expected to lose the response of a call that the store had applied, but met none");
    Ok(())
}

/// Returns how many calls the store had applied when their response was lost.
async fn break_every_call(bench: &Bench, losses: &[Loss]) -> Result<u32, Failed> {
    // Whoever asks through a broken connection seems to sleep.
    bench.excuse(Property::H9);
    let first = bench.node().await?;
    let mut calls = vec![Call::Acquire, Call::Renew, Call::Release];
    calls.extend(first.fenced().is_ok().then_some(Call::Put));
    bench.retire(&first).await;
    let breaks = losses.iter().flat_map(|&loss| calls.iter().map(move |&call| Break { call, loss }));
    // A put that is sent again cannot be refused, so it is enough to lose its response once.
    let breaks: Vec<Break> = breaks.filter(|it| (it.call, it.loss) != (Call::Put, Loss::Response)).collect();
    let (applied, latest) = (Cell::new(0), Cell::new(None));
    let scene = async |trial: &Trial<'_>, Break { call, loss }| {
        let scene = Scene::prepare(trial, call).await?;
        if let Some(broken) = trial.break_off(loss, scene.make_call(), scene.is_applied()).await? {
            applied.set(applied.get() + u32::from(broken.seen == Some(Some(true))));
            latest.set(latest.get().max(trial.request()));
            scene.judge(broken).await?;
        }
        trial.release(&trial.client, &scene.request.claim()).await
    };
    at_every_request(bench, Scope::Link, &breaks, scene).await?;
    check!(
        bench.calls_are_one_request() || latest.get() > Some(1),
        "expected a call of several requests, as `in_several_requests` declares, but each sent only one"
    );
    Ok(applied.get())
}

/// One call on a name of its own, which nobody else wants.
struct Scene<'a> {
    trial: &'a Trial<'a>,
    call: Call,
    request: AcquireRequest,
    /// What every call but an acquire finds.
    held: Option<Grant>,
    /// The TTL that a renewal asks for.
    renewed_for: Duration,
    began: BootTime,
}

impl<'a> Scene<'a> {
    async fn prepare(trial: &'a Trial<'a>, call: Call) -> Result<Self, Failed> {
        let (client, began) = (&trial.client, trial.bench.now());
        let (long, short) = (client.long_ttl(), client.long_ttl() / 4);
        // A renewal shows in the store by a much longer TTL.
        let is_extended =
            call == Call::Renew && client.profile().ttl_change != TtlChange::Refused && short >= client.ttl();
        let request = client.request(&trial.bench.name(), if is_extended { short } else { long });
        let held = match call {
            Call::Acquire => None,
            _ => Some(trial.granted(client, &request).await?),
        };
        Ok(Scene { trial, call, request, held, renewed_for: long, began })
    }

    /// Makes the call. The inner error is an answer by which the store would have refused it.
    async fn make_call(&self) -> Result<Result<(), String>, BackendError> {
        let (store, now) = (&self.trial.client.store, self.trial.bench.now());
        let expect =
            |is_done: bool, answer: &dyn fmt::Debug| is_done.then_some(()).ok_or(format!("{answer:?}"));
        Ok(match (self.call, &self.held, store.facets().fenced) {
            (Call::Renew, Some(held), _) => {
                let answer = store
                    .renew(&[Renewal::new(held.claim(), self.renewed_for, now)])
                    .await
                    .pop()
                    .transpose()?;
                expect(matches!(answer, Some(RenewAnswer::Renewed { .. })), &answer)
            }
            (Call::Release, Some(held), _) => {
                let answer = store.release(&ReleaseRequest::new(held.claim(), now)).await?;
                // The second is the answer to a backend that has asked again.
                expect(matches!(answer, Released::Released | Released::AlreadyReleased), &answer)
            }
            (Call::Put, Some(held), Some(fenced)) => {
                let answer = fenced.put(&held.name, KEY, b"written", held.token).await?;
                expect(answer == Fenced::Accepted, &answer)
            }
            _ => {
                let answer = store.acquire(&self.request).await?;
                expect(matches!(answer, Attempt::Granted(_)), &answer)
            }
        })
    }

    /// Whether another client sees the call's effect; `None` if it cannot tell.
    async fn is_applied(&self) -> Result<Option<bool>, Failed> {
        let (trial, name) = (self.trial, &self.request.name);
        let what = format!("read {name}");
        if self.call == Call::Put {
            let fenced = trial.rival.fenced()?;
            let value = trial.eventually(&what, async || fenced.get(name, KEY).await.map(Some)).await?;
            return Ok(Some(value.is_some()));
        }
        let seen = trial
            .eventually(&what, async || trial.rival.store.behind().inspect(name).await.map(Some))
            .await?;
        Ok(match self.call {
            Call::Acquire => Some(seen.holder().is_some()),
            Call::Release => Some(seen.holder().is_none()),
            _ if self.renewed_for == self.request.store_ttl => None,
            _ => seen.free_in.map(|left| left > self.renewed_for / 2),
        })
    }

    async fn judge(&self, broken: BrokenOff<Result<(), String>, Option<bool>>) -> Result<(), Failed> {
        let (trial, bench, name) = (self.trial, self.trial.bench, &self.request.name);
        // If a lease ends with its connection, the break itself changes what the store shows and answers.
        let is_comparable = self.call == Call::Put || bench.leases_outlive_connections();
        let is_applied = if is_comparable { self.is_applied().await? } else { None };
        let end = self.began + self.request.store_ttl;
        match broken.result {
            Ok(Ok(())) => check_until!(
                bench,
                end,
                is_applied != Some(false),
                "{trial}: expected an error: the call on {name} reported success, but the store does not have it"
            ),
            Ok(Err(refusal)) => check_until!(
                bench,
                end,
                !is_comparable,
                "{trial}: expected success or an error, because nobody else uses {name}, got {refusal}"
            ),
            Err(error) => {
                check!(error.is_retryable(), "{trial}: expected a retryable error, got {error:?}");
                let was_applied = is_applied == Some(true) || broken.seen == Some(Some(true));
                check_until!(
                    bench,
                    end,
                    !was_applied || error.effect() == Effect::Unknown,
                    "{trial}: expected `Effect::Unknown`: the call on {name} was applied, but its error has \
                     `Effect::None`: {error}"
                );
            }
        }
        Ok(())
    }
}
