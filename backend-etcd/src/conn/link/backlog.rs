//! Calls that wait to be sent in one transaction ([`super::combine`]), and their results.

use etcd_client::{Txn, TxnResponse};
use leasehold_backend_common::combine::Combiner;
use leasehold_core::{BackendError, BootTime};
use tokio::sync::oneshot;

pub(super) type Backlog = Combiner<Queued, 2>;

/// The result of one call.
pub(crate) struct Applied {
    pub(crate) response: TxnResponse,
    /// A nested response has no header.
    pub(crate) revision: i64,
    /// Another copy of the request has no answer, and may still arrive.
    pub(crate) may_come_again: bool,
}

pub(super) struct Queued {
    pub(super) op: &'static str,
    pub(super) key: String,
    pub(super) txn: Txn,
    pub(super) give_up: BootTime,
    /// Gets the transaction's deadline when the call is sent. A caller that gives up closes it first.
    pub(super) admit: Option<oneshot::Sender<BootTime>>,
    pub(super) reply: oneshot::Sender<Reply>,
}

pub(super) enum Reply {
    Applied(Box<Applied>),
    /// The outcome is unknown.
    Failed(BackendError),
    /// The transaction was refused, and the call goes on with its deadline. The flag says that it may have been applied.
    SendAlone(Box<Txn>, BootTime, bool),
}
