//! One fenced value of a periodic job, which is written under the job's lease.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::engine::pending::record::Writer;
use crate::kit::kinds::RecordKind;
use crate::kit::names::Names;
use crate::recipes::lock::{Error, InvalidLock, Lock, names_of};
use crate::{BackendError, Effect, FencedStore, FencedValue, LeaseClient, LeaseName, Mode};

const KEY: &str = "done";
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
    /// A caller that will write passes its [`Writer`], so that no former holder writes between the read and the write.
    pub(super) async fn read<T: Content>(&self, writer: Option<&Writer>) -> Result<T, Error> {
        let get = || self.values.get(&self.name, KEY);
        let found = match writer {
            Some(writer) => {
                // In this order, or a former holder could write after the read.
                self.retrying(writer, || self.values.advance(&self.name, writer.token)).await?.accepted()?;
                self.retrying(writer, get).await?
            }
            None => self.client.bounded(OP, Effect::None, get()).await?,
        };
        self.parse(found.as_ref())
    }

    pub(super) fn overlaps_reads(&self) -> bool {
        self.values.overlaps_reads()
    }

    pub(super) fn can_swap(&self) -> bool {
        self.values.conditional().is_some()
    }

    /// Reads for a [swap](Self::swap), and leaves the mark as it is.
    pub(super) async fn peek(&self, writer: &Writer) -> Result<Option<FencedValue>, BackendError> {
        self.retrying(writer, || self.values.get(&self.name, KEY)).await
    }

    /// Writes `text` if the value is still the one that was `seen`, and returns whether it was.
    pub(super) async fn swap(
        &self,
        writer: &Writer,
        seen: Option<&FencedValue>,
        text: &[u8],
    ) -> Result<bool, Error> {
        let Some(values) = self.values.conditional() else { return Ok(false) };
        let put = self.retrying(writer, || values.put_if(&self.name, KEY, seen, text, writer.token)).await?;
        Ok(put.map(|fenced| fenced.accepted()).transpose()?.is_some())
    }

    pub(super) fn parse<T: Content>(&self, found: Option<&FencedValue>) -> Result<T, Error> {
        let Some(found) = found else { return Ok(T::default()) };
        let content = serde_json::from_slice(&found.value).ok().and_then(T::understood);
        Ok(content.ok_or_else(|| self.client.unreadable(&self.name))?)
    }

    /// `None` deletes the value. Its mark stays against a former holder, until garbage is collected.
    pub(super) async fn write(&self, writer: &Writer, text: Option<Vec<u8>>) -> Result<(), Error> {
        let write = || match &text {
            Some(text) => self.values.put(&self.name, KEY, text, writer.token),
            None => self.values.purge(&self.name, writer.token),
        };
        Ok(self.retrying(writer, write).await?.accepted()?)
    }

    /// Deletes the value, and its high-water mark where the store can.
    pub(super) async fn remove(&self, writer: &Writer) -> Result<(), Error> {
        self.write(writer, None).await?;
        // A mark that stays only takes space.
        let _ = self.client.forget_at(&self.name, writer.token).await;
        Ok(())
    }

    async fn retrying<T: Send, F: Future<Output = Result<T, BackendError>> + Send>(
        &self,
        writer: &Writer,
        request: impl Fn() -> F + Send + Sync,
    ) -> Result<T, BackendError> {
        writer.send((OP, &self.name), || self.client.bounded(OP, Effect::Unknown, request())).await
    }
}
