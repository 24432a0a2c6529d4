//! Operations for people. They never touch a grant without comparing it.

use std::time::Duration;

use leasehold_core::migrate::moves_seal;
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
        let give_up = self.store.link.give_up(Duration::MAX);
        let clock_us = self.store.link.context.clock().unix_micros().min(Token::NATIVE_MAX - HEADROOM);
        let lift = |meta: Meta, zxid| {
            if name.is_none() && moves_seal(meta.epoch, meta.is_sealed(), token) {
                // A reopened base starts at the clock, as the first one did.
                return Some(Meta { epoch: token.epoch(), base: token.native().max(clock_us) });
            }
            meta.raised(zxid, token)
        };
        self.store.lift(OP, give_up, lift).await.map(drop)
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        const OP: &str = "raise_epoch";
        let give_up = self.store.link.give_up(Duration::MAX);
        // One backup that is restored twice has the same epoch, base and zxids both times. Only the clock differs.
        let clock_us = self.store.link.context.clock().unix_micros().min(Token::NATIVE_MAX - HEADROOM);
        let lift = |meta: Meta, _| {
            (meta.epoch < Token::EPOCH_MAX)
                .then_some(Meta { epoch: meta.epoch + 1, base: meta.base.max(clock_us) })
        };
        Ok(self.store.lift(OP, give_up, lift).await?.epoch)
    }

    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        self.store.forget_fenced(name, mark).await.map_err(|e| e.with_name(name))
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        const OP: &str = "prepare";
        let give_up = self.store.link.give_up(Duration::MAX);
        self.store.prepare(OP, give_up).await
    }

    async fn probe(&self) -> Result<(), BackendError> {
        const OP: &str = "probe";
        let store = &self.store;
        let give_up = store.link.give_up(Duration::MAX);
        let session = store.pool.control(&store.link, OP, give_up).await?;
        session.beat(&store.link, &store.keys, OP, give_up).await.map(drop).or_error(OP)
    }
}

impl Store {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        const OP: &str = "list";
        self.link.refuse_closed(OP)?;
        let limit = page.limit.min(Page::LIMIT_MAX);
        let give_up = self.link.give_up(Duration::MAX);
        let session = self.pool.control(&self.link, OP, give_up).await?;
        let client = session.client().or_error(OP)?;
        let dirs =
            self.link.children(OP, &client, &self.keys.leases(), Read::Synced, give_up).await.or_error(OP)?;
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
            let give_up = self.link.give_up(Duration::MAX);
            let line = self.line(&session, OP, &name, Read::Local, give_up).await.or_error(OP)?;
            if line.is_free() {
                // A directory that nobody is in, until the servers delete it.
                continue;
            }
            match self.occupant(&session, OP, &name, &line, give_up).await {
                Ok(Occupant::Nobody) => {}
                Ok(occupant) => {
                    listed.push(self.inspection(&session, OP, &name, (&line, &occupant), give_up).await?)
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
