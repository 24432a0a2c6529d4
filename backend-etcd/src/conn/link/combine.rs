//! Sends concurrent acquires and releases as one transaction, which costs the server one replicated write.
//!
//! A batch of the [`Backlog`] is sent as nested transactions. Each keeps its own comparisons and its own result.
//!
//! etcd refuses a transaction as a whole, for example for one expired lease. Its calls are then sent one by one.

use std::collections::HashSet;
use std::sync::Arc;

use etcd_client::{Txn, TxnOp, TxnOpResponse, TxnResponse};
use leasehold_backend_common::call::Call;
use leasehold_backend_common::turns::Priority;
use leasehold_core::{BackendError, BootTime, Effect};
use tokio::sync::oneshot;

use crate::SCHEME;
use crate::conn::link::backlog::{Applied, Backlog, Queued, Reply};
use crate::conn::link::{Answered, Link, refusal_of_a_copy};
use crate::error::{Does, ERRORS, Failure, is_full, stopped, timed_out};

/// Calls in one transaction. They and their own operations share the server's `--max-txn-ops` of 128.
const CALLS_MAX: usize = 48;

impl From<Answered<TxnResponse>> for Applied {
    fn from(Answered { value, may_come_again }: Answered<TxnResponse>) -> Self {
        Applied {
            revision: value.header().map_or(0, |header| header.revision()),
            response: value,
            may_come_again,
        }
    }
}

/// The next calls whose callers still wait, with no key twice. None ends the sender.
fn pop(combiner: &Backlog) -> Option<Vec<Queued>> {
    let mut keys = HashSet::new();
    combiner
        .pop(|call| !call.reply.is_closed(), |call| keys.len() < CALLS_MAX && keys.insert(call.key.clone()))
}

impl Link {
    /// Sends a guarded transaction that concerns one name, whose lease key is `key`.
    pub(crate) async fn write(
        self: &Arc<Self>,
        priority: Priority,
        key: &str,
        txn: Txn,
        call: Call<'_>,
    ) -> Result<Applied, Failure> {
        let op = call.op();
        let (pace, permit) = (&self.members.pace, self.combiner.direct());
        // On a slow link, the backlog can take seconds.
        if permit.is_some() || (priority == Priority::Release && pace.is_slow()) {
            return self.txn(Does::Guarded, call, txn).await.map(Applied::from);
        }
        let (started, (reply, mut replied)) = (self.now(), oneshot::channel());
        let (admit, mut admitted) = oneshot::channel();
        if self.combiner.push(Queued {
            op,
            key: key.to_owned(),
            txn,
            give_up: call.first_deadline(),
            admit: Some(admit),
            reply,
        }) {
            let link = Arc::clone(self);
            self.context.io().spawn(async move {
                let mut served_at = BootTime::ZERO;
                while let Some(calls) = pop(&link.combiner) {
                    link.send_combined(calls, &mut served_at).await;
                }
            });
        }
        let reply = match call.queue(priority, &mut replied).await {
            Ok(reply) => Some(reply),
            Err(unserved) => {
                admitted.close();
                let deadline = admitted.try_recv().map_err(|_| unserved.error(ERRORS, op))?;
                // Its transaction is under way, and has a timeout of its own.
                self.context.restart_timeouts(self.now());
                self.until(op, deadline).task(replied).await.ok()
            }
        };
        if reply.is_some() {
            self.context.restart_timeouts(self.now());
        }
        match reply {
            Some(Ok(Reply::Applied(applied))) => Ok(*applied),
            Some(Ok(Reply::Failed(error))) => Err(error.into()),
            Some(Ok(Reply::SendAlone(txn, deadline, unknown))) => {
                let answer = self.txn(Does::Guarded, self.until(op, deadline), *txn).await;
                let mut answered = answer.map_err(|e| refusal_of_a_copy(op, Does::Guarded, e, unknown))?;
                answered.may_come_again |= unknown;
                Ok(answered.into())
            }
            _ if self.now() < call.first_deadline() => Err(stopped(op, Does::Guarded).into()),
            _ => Err(timed_out(op, Does::Guarded, self.now().since(started)).into()),
        }
    }

    /// Calls that have waited behind answers get a whole timeout from the sender's last one, at `served_at`.
    async fn send_combined(&self, mut calls: Vec<Queued>, served_at: &mut BootTime) {
        let deadline =
            calls.iter().map(|call| call.give_up).fold(*served_at + self.config.op_timeout, Ord::max);
        calls.retain_mut(|call| call.admit.take().is_some_and(|admit| admit.send(deadline).is_ok()));
        let Some(last) = calls.last() else { return };
        let nested: Vec<TxnOp> = calls.iter().map(|call| TxnOp::txn(call.txn.clone())).collect();
        // A caller that has gone treats the outcome as unknown, so replies may be dropped.
        match self.txn(Does::Guarded, self.until(last.op, deadline), Txn::new().and_then(nested)).await {
            Ok(answered) => {
                *served_at = self.now();
                self.members.pace.served(*served_at);
                let Applied { response, revision, may_come_again } = answered.into();
                for (call, response) in calls.into_iter().zip(response.op_responses()) {
                    if let TxnOpResponse::Txn(response) = response {
                        let _ = call.reply.send(Reply::Applied(Box::new(Applied {
                            response,
                            revision,
                            may_come_again,
                        })));
                    }
                }
            }
            // A full database still takes a release that is sent alone.
            Err(Failure::Error(error)) if error.effect() == Effect::Unknown && !is_full(&error) => {
                for call in calls {
                    let own =
                        BackendError::new(error.kind(), Effect::Unknown, SCHEME, call.op, error.message());
                    let _ = call.reply.send(Reply::Failed(own));
                }
            }
            Err(failure) => {
                let unknown = matches!(&failure, Failure::Error(error) if is_full(error));
                for call in calls {
                    let _ = call.reply.send(Reply::SendAlone(Box::new(call.txn), deadline, unknown));
                }
            }
        }
    }
}
