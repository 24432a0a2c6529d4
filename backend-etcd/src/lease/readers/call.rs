//! What all calls on the readers of a name have in common.

use etcd_client::{Compare, Txn, TxnOp, TxnResponse};
use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, LeaseName, Mode};

use crate::conn::link::backlog::Applied;
use crate::core::Store;
use crate::error::{Does, Failure};
use crate::lease::rival;
use crate::lease::shared_lease::grant;
use crate::wait::line::Sight;
use leasehold_core::backend::Rival;

/// One call on the readers of a name.
pub(crate) struct Readers<'a> {
    pub(super) store: &'a Store,
    pub(super) name: &'a LeaseName,
    /// The key of the name's record.
    pub(super) key: String,
    /// What the keys of its readers begin with.
    pub(super) stem: String,
    pub(super) call: Call<'a>,
}

/// What a conditional write came to.
pub(super) struct Changed {
    pub(super) is_done: bool,
    pub(super) is_unrivalled: bool,
    pub(super) may_come_again: bool,
    /// The name after a refusal. After a write, only its revision and what it has read.
    pub(super) sight: Sight,
    pub(super) response: TxnResponse,
}

impl Store {
    pub(crate) fn readers<'a>(&'a self, name: &'a LeaseName, call: Call<'a>) -> Readers<'a> {
        let (key, stem) = (self.keys.lease(name), self.keys.readers(name));
        Readers { store: self, name, key, stem, call }
    }
}

impl Readers<'_> {
    pub(crate) async fn look(&self) -> Result<Sight, BackendError> {
        self.store.sight(self.name, None, Mode::Shared, self.call).await
    }

    /// The reads of [`Readers::look`].
    pub(super) fn looks(&self) -> Vec<TxnOp> {
        self.store.sights(self.name, None, Mode::Shared)
    }

    pub(super) async fn new_lease(&self, ttl_s: u64) -> Result<i64, BackendError> {
        Ok(grant(&self.store.link, ttl_s, self.call).await?.0)
    }

    /// Applies `writes`, or else looks at the name.
    pub(super) async fn change(&self, when: Vec<Compare>, writes: Vec<TxnOp>) -> Result<Changed, Failure> {
        self.change_beside(when, writes, None).await
    }

    /// As [`Readers::change`], and looks for `rival` after the writes.
    pub(super) async fn change_beside(
        &self,
        when: Vec<Compare>,
        mut writes: Vec<TxnOp>,
        rival: Option<&Rival>,
    ) -> Result<Changed, Failure> {
        writes.extend(rival.map(|rival| rival::look(&self.store.keys, rival)));
        let txn = Txn::new().when(when).and_then(writes).or_else(self.looks());
        let asked_at = self.store.link.now();
        let Applied { response, revision, may_come_again } =
            self.store.link.txn(Does::Guarded, self.call, txn).await?.into();
        let mut responses = response.op_responses();
        let is_unrivalled = rival.is_some() && response.succeeded() && rival::is_absent(&mut responses);
        let sight = Sight::of_responses(self.call.op(), responses, revision, asked_at)
            .map_err(BackendError::with_unknown_effect)?;
        Ok(Changed { is_done: response.succeeded(), is_unrivalled, may_come_again, sight, response })
    }
}
