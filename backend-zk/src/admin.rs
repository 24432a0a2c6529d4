//! Operations for people. They never touch a grant without comparing it.

use std::time::Duration;

use futures_util::future::join;
use leasehold_core::migrate::moves_seal;
use leasehold_core::{
    BackendError, ForceRelease, Inspection, LeaseAdmin, LeaseName, Page, Released, Token, async_trait,
};

use crate::backend::ZkBackend;
use crate::conn::reads::Read;
use crate::core::{Occupant, Store, TRIES_MAX};
use crate::error::{Failure, OrError, busy};
use crate::lease::calls::not_ours;
use crate::lease::kept::refuse_long_note;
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

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        const OP: &str = "force_release";
        self.link.refuse_closed(OP)?;
        let give_up = self.link.give_up(Duration::MAX);
        let name = &request.name;
        if request.keep_for > self.profile.ttl_max {
            return Err(self.keeps_not_so_long(OP, request.keep_for));
        }
        refuse_long_note(OP, request)?;
        for _ in 0..TRIES_MAX {
            let session = self.pool.control(&self.link, OP, give_up).await?;
            let line = self.line(&session, OP, name, Read::Synced, give_up).await.or_error(OP)?;
            let occupant = self.occupant(&session, OP, name, &line, give_up).await.or_error(OP)?;
            let others = self.other_readers(&session, OP, name, (&line, &occupant), give_up).await;
            let reader = others.or_error(OP)?.into_iter().find(|f| f.token == request.token);
            let found = match reader.map_or(occupant, Occupant::Holder) {
                Occupant::Holder(found) if found.token == request.token => found,
                Occupant::Kept(_, token) if token == request.token => {
                    match self.force_kept(OP, &session, request, give_up).await {
                        Ok(released) => return Ok(released),
                        Err(Failure::NoNode | Failure::BadVersion) => continue,
                        Err(failure) => return Err(failure.into_error(OP)),
                    }
                }
                other => return Ok(not_ours(other)),
            };
            // A session for each node that is to outlive us; both at once, since sessions take their time.
            let notes = self.alone(OP, self.note_for(), give_up);
            let ended = if request.keep_for.is_zero() {
                self.note(OP, &notes.await?, request, give_up).await?;
                self.delete(&session, OP, &self.path(name, found.place), give_up).await
            } else {
                let (notes, keeps) = join(notes, self.alone(OP, request.keep_for, give_up)).await;
                let (notes, keeps) = (notes?, keeps?);
                self.note(OP, &notes, request, give_up).await?;
                let held = (found.place, found.token);
                self.keep_on(OP, &keeps, name, held, request.keep_for, give_up).await
            };
            match ended {
                Ok(()) => return Ok(Released::Released),
                Err(Failure::NoNode) => {}
                Err(failure) => return Err(failure.into_error(OP)),
            }
        }
        Err(busy(OP))
    }
}
