//! Many reads in as few transactions as the server allows.

use std::sync::atomic::Ordering;

use etcd_client::{Txn, TxnOp, TxnResponse};
use leasehold_backend_common::call::Call;

use crate::conn::link::Link;
use crate::error::{Does, Failure, is_too_many_ops};

impl Link {
    /// Sends `reads` in linearizable transactions, and returns the responses in order. etcd does not tell its
    /// `--max-txn-ops`, so the batch size is halved for good whenever a transaction is refused for it.
    pub(crate) async fn read_all(
        &self,
        call: Call<'_>,
        mut reads: &[TxnOp],
    ) -> Result<Vec<TxnResponse>, Failure> {
        let mut responses = Vec::new();
        while !reads.is_empty() {
            let (batch, rest) = reads.split_at(reads.len().min(self.txn_ops.load(Ordering::Relaxed)));
            match self.txn(Does::Read, call, Txn::new().and_then(batch)).await {
                Ok(answered) => {
                    responses.push(answered.value);
                    reads = rest;
                }
                Err(Failure::Error(error)) if is_too_many_ops(&error) && batch.len() > 1 => {
                    self.txn_ops.fetch_min(batch.len() / 2, Ordering::Relaxed);
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(responses)
    }
}
