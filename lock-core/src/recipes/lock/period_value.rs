//! One fenced value of a periodic job, which is written under the job's lease.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Error, InvalidLock, Lock, names_of};
use crate::engine::acquire::Waiting;
use crate::kit::kinds::RecordKind;
use crate::kit::names::Names;
use crate::{BackendError, Effect, FencedStore, Lease, LeaseClient, LeaseName, Mode, Settings, Wait};

const KEY: &str = "done";
/// How many more timeouts a valid lease waits out. Renewals may succeed where this request never does.
const TIMEOUTS_MAX: u32 = 4;
const OP: &str = "once_per";

/// The JSON in a value. The default stands for a missing value.
pub(super) trait Content: Default + Serialize + DeserializeOwned + Send + Sync {
    /// `None` for a newer format.
    fn understood(self) -> Option<Self>;

    fn to_text(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_else(|_| unreachable!("strings, numbers and lists serialize"))
    }
}

/// A value's place in the store. Each has a name of its own, because some stores keep a name's values in one record.
pub(super) struct Stored<'a> {
    client: &'a LeaseClient,
    values: &'a dyn FencedStore,
    name: LeaseName,
}

impl Lock {
    pub(super) fn stored(&self, kind: RecordKind) -> Result<Stored<'_>, Error> {
        self.stored_as(|names| names.internal(kind))
    }

    pub(super) fn stored_page(&self, index: u32) -> Result<Stored<'_>, Error> {
        self.stored_as(|names| names.key_page(index))
    }

    fn stored_as(&self, record: impl FnOnce(&Names) -> LeaseName) -> Result<Stored<'_>, Error> {
        if self.mode()? != Mode::Exclusive {
            return Err(InvalidLock::PeriodNotExclusive.into());
        }
        let (client, name) = (&self.options.client, record(&names_of(&self.name.clone()?)?));
        Ok(Stored { client, values: client.values_for("a job that runs once per period")?, name })
    }
}

impl Stored<'_> {
    /// A caller that will write passes its lease, so that no former holder writes between the read and the write.
    pub(super) async fn read<T: Content>(&self, writer: Option<&Lease>) -> Result<T, Error> {
        let get = || self.values.get(&self.name, KEY);
        let found = match writer {
            Some(lease) => {
                self.retrying(lease, || self.values.advance(&self.name, lease.token())).await?.accepted()?;
                self.retrying(lease, get).await?
            }
            None => self.client.bounded(OP, Effect::None, get()).await?,
        };
        let Some(found) = found else { return Ok(T::default()) };
        let content = serde_json::from_slice(&found.value).ok().and_then(T::understood);
        Ok(content.ok_or_else(|| self.client.unreadable(&self.name))?)
    }

    /// `None` deletes the value. Its mark stays against a former holder, until garbage is collected.
    pub(super) async fn write(&self, lease: &Lease, text: Option<Vec<u8>>) -> Result<(), Error> {
        let write = || match &text {
            Some(text) => self.values.put(&self.name, KEY, text, lease.token()),
            None => self.values.purge(&self.name, lease.token()),
        };
        Ok(self.retrying(lease, write).await?.accepted()?)
    }

    /// Deletes the value, and its high-water mark where the store can.
    pub(super) async fn remove(&self, lease: &Lease) -> Result<(), Error> {
        self.write(lease, None).await?;
        // A mark that stays only takes space.
        let _ = self.client.forget_at(&self.name, lease.token()).await;
        Ok(())
    }

    /// Without its record a job would run again, so an outage is waited out: for one TTL, which a single timeout can
    /// exceed, and longer while the lease is valid.
    async fn retrying<T: Send, F: Future<Output = Result<T, BackendError>> + Send>(
        &self,
        lease: &Lease,
        call: impl Fn() -> F + Send,
    ) -> Result<T, BackendError> {
        let (patient_until, longer) =
            (self.client.now() + lease.ttl(), self.client.0.operation_timeout * TIMEOUTS_MAX);
        let may_retry = || self.client.now() < patient_until || lease.check().is_ok();
        let mut waiting =
            Waiting::new(self.client, &Settings::new(), Some(Wait::AtMost(lease.ttl() + longer)));
        loop {
            let answer = call();
            match self.client.bounded(OP, Effect::Unknown, answer).await {
                Err(ref error) if may_retry() && waiting.retries(&self.name, error).await => {}
                answer => return answer,
            }
        }
    }
}
