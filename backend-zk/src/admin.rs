//! Operations for people. They never touch a grant without comparing it.

use std::time::Duration;

use leasehold_core::backend::moves_seal;
use leasehold_core::{
    BackendError, ForceRelease, Inspection, LeaseAdmin, LeaseName, Page, Released, Token, async_trait,
};

use crate::backend::ZkBackend;
use crate::conn::reads::Read;
use crate::core::{Occupant, Store};
use crate::error::{Failure, OrError};
use crate::lease::record::{HEADROOM, Meta};

#[async_trait]
impl LeaseAdmin for ZkBackend {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        self.store.list(prefix, page).await
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        self.store.force_release(request).await.map_err(|e| e.with_name(&request.name))
    }

    /// The floor of one name is the floor of all: tokens come from one counter.
    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        const OP: &str = "raise_floor";
        if leasehold_core::mutant!(ZkFloorNotWritten) {
            return Ok(());
        }
        let call = self.store.link.begin(OP);
        let clock_us = self.store.link.context.clock().unix_micros().min(Token::NATIVE_MAX - HEADROOM);
        let lift = |meta: Meta, zxid| {
            if name.is_none() && moves_seal(meta.epoch, meta.is_sealed(), token) {
                // A reopened base starts at the clock, as the first one did.
                return Some(Meta { epoch: token.epoch(), base: token.native().max(clock_us) });
            }
            meta.raised(zxid, token)
        };
        self.store.lift(call, lift).await.map(drop)
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        const OP: &str = "raise_epoch";
        let call = self.store.link.begin(OP);
        // One backup that is restored twice has the same epoch, base and zxids both times. Only the clock differs.
        let clock_us = self.store.link.context.clock().unix_micros().min(Token::NATIVE_MAX - HEADROOM);
        let lift = |meta: Meta, _| {
            (meta.epoch < Token::EPOCH_MAX)
                .then_some(Meta { epoch: meta.epoch + 1, base: meta.base.max(clock_us) })
        };
        Ok(self.store.lift(call, lift).await?.epoch)
    }

    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        self.store.forget_fenced(name, mark).await.map_err(|e| e.with_name(name))
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        const OP: &str = "prepare";
        let call = self.store.link.begin(OP);
        self.store.prepare(call).await
    }

    async fn probe(&self) -> Result<(), BackendError> {
        const OP: &str = "probe";
        let store = &self.store;
        let call = store.link.begin(OP);
        let session = store.pool.control(&store.link, call).await?;
        session.beat(&store.link, &store.keys, call).await.map(drop).or_error(OP)
    }
}

impl Store {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        const OP: &str = "list";
        self.link.refuse_closed(OP)?;
        let limit = page.limit.min(Page::LIMIT_MAX);
        let call = self.link.begin(OP);
        let session = self.pool.control(&self.link, call).await?;
        let client = session.client().or_error(OP)?;
        let dirs = self.link.children(&client, &self.keys.leases(), Read::Synced, call).await.or_error(OP)?;
        let is_wanted = |name: &LeaseName| {
            name.as_str().starts_with(prefix) && page.after.as_ref().is_none_or(|after| name > after)
        };
        let mut names: Vec<LeaseName> = dirs
            .iter()
            .filter_map(|dir| LeaseName::from_percent_encoded(dir).ok())
            .filter(is_wanted)
            .collect();
        names.sort_unstable();
        let mut listed = Vec::new();
        for name in names {
            if listed.len() >= limit {
                break;
            }
            // The longest list takes as long as it takes; each look of it is bounded.
            let call = self.link.begin(OP);
            let line = self.line(&session, &name, Read::Local, call).await.or_error(OP)?;
            if line.is_free() {
                // A directory that nobody is in, until the servers delete it.
                continue;
            }
            match self.occupant(&session, &name, &line, call).await {
                Ok(Occupant::Nobody) => {}
                Ok(occupant) => {
                    listed.push(self.inspection(&session, &name, (&line, &occupant), call).await?)
                }
                // Names are told that are taken, also by what nobody can read.
                Err(Failure::Error(error)) if error.kind() == leasehold_core::ErrorKind::Corrupt => {
                    let mut taken = Inspection::free(name);
                    taken.free_in = Some(Duration::MAX);
                    listed.push(taken);
                }
                Err(failure) => return Err(failure.into_error(OP)),
            }
        }
        Ok(listed)
    }
}
