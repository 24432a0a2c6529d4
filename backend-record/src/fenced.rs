//! Fenced values. A name's mark and values share a record, so one compare-and-swap covers both.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use leasehold_core::backend::ConditionalPut;
use leasehold_core::{
    BackendError, Fenced, FencedStore, FencedValue, LeaseName, Stale, Token, async_trait, refuse_fenced,
};

use crate::call::{Call, Client, Slot, Update};
use crate::format::{Data, Lease, META, StoredToken, Value, Values};

impl Client {
    /// Applies `change` unless `token` is stale. A raised mark is written whatever `change` returns.
    async fn fence(
        &self,
        op: &'static str,
        name: &LeaseName,
        token: Token,
        mut change: impl FnMut(&mut Values) -> Update + Send,
    ) -> Result<Fenced, BackendError> {
        let mark = Some(StoredToken(token));
        let decide = |slot: &mut Slot<Values>| match std::mem::replace(&mut slot.data.mark, mark) {
            Some(StoredToken(highest)) if highest > token => {
                (Fenced::Stale(Stale { presented: token, highest }), Update::Refuse)
            }
            before => {
                let update = change(&mut slot.data);
                (Fenced::Accepted, if before == mark { update } else { Update::Write })
            }
        };
        self.call(op, Some(name)).update(Values::key(name), decide).await
    }
}

impl Call<'_> {
    fn value(&self, slot: &Slot<Values>, key: &str) -> Result<Option<FencedValue>, BackendError> {
        let Some(Value { token, base64 }) = slot.data.values.get(key) else { return Ok(None) };
        let value = STANDARD.decode(base64).map_err(|_| self.corrupt(&slot.key))?;
        Ok(Some(FencedValue { value, token: token.0 }))
    }
}

#[async_trait]
impl FencedStore for Client {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.fence("advance", name, token, |_| Update::Keep).await
    }

    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        refuse_fenced(self.options.name, key, value)?;
        let put = |data: &mut Values| {
            data.values.insert(key.to_owned(), stored(value, token));
            Update::Write
        };
        self.fence("put", name, token, put).await
    }

    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        let mut call = self.call("get", Some(name));
        let slot: Slot<Values> = call.read(Values::key(name)).await?;
        call.value(&slot, key)
    }

    async fn get_or_put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
    ) -> Result<Option<FencedValue>, BackendError> {
        refuse_fenced(self.options.name, key, value)?;
        let mut call = self.call("get", Some(name));
        loop {
            // The floor comes last, as in an acquire. Only a write needs it and the lease, so they get no request of their own yet.
            let mut keys = vec![Values::key(name), Lease::key(name), META.to_owned()];
            let later = keys.split_off(if self.options.keys_per_read < keys.len() { 1 } else { keys.len() });
            let mut raw = call.read_many(keys).await?.into_iter();
            let mut slot: Slot<Values> = call.decode(raw.next())?;
            if slot.data.mark.is_some() {
                return call.value(&slot, key);
            }
            let mut raw = raw.chain(call.read_many(later).await?);
            let (mut lease, meta) = (call.judge(name, raw.next())?, call.decode_meta(raw.next())?);
            let last = lease.slot.data.token.map(|token| token.0);
            let is_free = lease.live().is_none() && lease.vanished.is_none();
            let Some(token) = Token::next(last, lease.clock_us(self), meta.floor()).ok().filter(|_| is_free)
            else {
                return Ok(None);
            };
            call.announce_epoch(token, meta.epoch).await?;
            (lease.slot.data.token, slot.data.mark) = (Some(StoredToken(token)), Some(StoredToken(token)));
            slot.data.values.insert(key.to_owned(), stored(value, token));
            if call.vacate(&mut lease).await? && call.swap(&mut slot).await? {
                return call.value(&slot, key);
            }
        }
    }

    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        let slot: Slot<Values> = self.call("list", Some(name)).read(Values::key(name)).await?;
        Ok(slot.data.values.into_keys().filter(|key| key.starts_with(prefix)).collect())
    }

    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        let purge = |data: &mut Values| Update::write_if(!std::mem::take(&mut data.values).is_empty());
        self.fence("purge", name, token, purge).await
    }

    fn overlaps_reads(&self) -> bool {
        self.pool.idle() >= 2
    }

    fn conditional(&self) -> Option<&dyn ConditionalPut> {
        Some(self)
    }
}

#[async_trait]
impl ConditionalPut for Client {
    async fn put_if(
        &self,
        name: &LeaseName,
        key: &str,
        seen: Option<&FencedValue>,
        value: &[u8],
        token: Token,
    ) -> Result<Option<Fenced>, BackendError> {
        refuse_fenced(self.options.name, key, value)?;
        let (seen, mut is_unchanged) = (seen.map(|seen| stored(&seen.value, seen.token)), true);
        let put = |data: &mut Values| {
            let (found, new) = (data.values.get(key), stored(value, token));
            is_unchanged = found == seen.as_ref();
            if !is_unchanged {
                // An earlier try may have written it, and the caller will then count on it.
                return if found == Some(&new) { Update::Keep } else { Update::Refuse };
            }
            data.values.insert(key.to_owned(), new);
            Update::Write
        };
        let fenced = self.fence("put", name, token, put).await?;
        Ok(is_unchanged.then_some(fenced))
    }
}

fn stored(value: &[u8], token: Token) -> Value {
    Value { token: StoredToken(token), base64: STANDARD.encode(value) }
}
