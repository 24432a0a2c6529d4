//! Sends concurrent acquires and releases as one transaction, which costs the server one replicated write.
//!
//! A batch of the [`Backlog`] is sent as nested transactions. Each keeps its own comparisons and its own result.
//!
//! etcd refuses a transaction as a whole, for example for one expired lease. Its calls are then sent one by one.

use std::collections::HashSet;
use std::sync::Arc;

use etcd_client::{Txn, TxnOp, TxnOpResponse, TxnResponse};
use leasehold_core::{BackendError, BootTime, Effect};
use tokio::sync::oneshot;

use crate::SCHEME;
use crate::conn::link::backlog::{Applied, Backlog, Call, Reply};
use crate::conn::link::{Answered, Link};
use crate::error::{Does, Failure, stopped, timed_out};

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
fn pop(combiner: &Backlog) -> Option<Vec<Call>> {
    let mut keys = HashSet::new();
    combiner
        .pop(|call| !call.reply.is_closed(), |call| keys.len() < CALLS_MAX && keys.insert(call.key.clone()))
}

impl Link {
    /// Sends a guarded transaction that concerns one name, whose lease key is `key`.
    pub(crate) async fn write(
        self: &Arc<Self>,
        op: &'static str,
        key: &str,
        txn: Txn,
        give_up: BootTime,
    ) -> Result<Applied, Failure> {
        if let Some(_permit) = self.combiner.direct() {
            return self.txn(op, Does::Guarded, give_up, txn).await.map(Applied::from);
        }
        let (started, (reply, replied)) = (self.now(), oneshot::channel());
        if self.combiner.push(Call { op, key: key.to_owned(), txn, give_up, reply }) {
            let link = Arc::clone(self);
            self.context.io().spawn(async move {
                while let Some(calls) = pop(&link.combiner) {
                    link.send_combined(calls).await;
                }
            });
        }
        match self.members.pace.task(give_up, replied).await {
            Some(Ok(Reply::Applied(applied))) => Ok(*applied),
            Some(Ok(Reply::Failed(error))) => Err(error.into()),
            Some(Ok(Reply::SendAlone(txn))) => {
                self.txn(op, Does::Guarded, give_up, *txn).await.map(Applied::from)
            }
            _ if self.now() < give_up => Err(stopped(op, Does::Guarded).into()),
            _ => Err(timed_out(op, Does::Guarded, self.now().since(started)).into()),
        }
    }

    async fn send_combined(&self, calls: Vec<Call>) {
        let Some(last) = calls.iter().max_by_key(|call| call.give_up) else { return };
        let nested: Vec<TxnOp> = calls.iter().map(|call| TxnOp::txn(call.txn.clone())).collect();
        // A caller that has gone treats the outcome as unknown, so replies may be dropped.
        match self.txn(last.op, Does::Guarded, last.give_up, Txn::new().and_then(nested)).await {
            Ok(answered) => {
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
            Err(Failure::Error(error)) if error.effect() == Effect::Unknown => {
                for call in calls {
                    let own =
                        BackendError::new(error.kind(), Effect::Unknown, SCHEME, call.op, error.message());
                    let _ = call.reply.send(Reply::Failed(own));
                }
            }
            Err(_) => {
                calls.into_iter().for_each(|call| _ = call.reply.send(Reply::SendAlone(Box::new(call.txn))))
            }
        }
    }
}
