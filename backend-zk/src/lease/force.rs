//! Forced releases: of the holder, of readers, or of a kept name.

use std::time::Duration;

use futures_util::future::join;
use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, ForceRelease, LeaseName, Released};
use zookeeper_client::{Client, CreateMode};

use crate::conn::pool::millis;
use crate::conn::reads::Read;
use crate::core::{Found, Occupant, Store};
use crate::error::{Does, Failure, OrError};
use crate::keys::KEPT;
use crate::lease::calls::not_ours;
use crate::lease::kept::refuse_long_note;
use crate::lease::record::Kept;

const OP: &str = "force_release";
/// Nodes deleted in one transaction: few enough for the servers' limit of a request.
const DELETES_AT_ONCE: usize = 256;

fn is_meant(request: &ForceRelease, holder: &Found) -> bool {
    let only = request.fingerprint.as_ref().filter(|_| holder.role().is_reader());
    let only = only.filter(|_| !leasehold_core::mutant!(ZkForceEndsEveryReader));
    holder.token == request.token && only.is_none_or(|only| *only == holder.place.tag.fingerprint())
}

impl Store {
    pub(crate) async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        self.link.refuse_closed(OP)?;
        if request.keep_for > self.profile.ttl_max {
            return Err(self.keeps_not_so_long(OP, request.keep_for));
        }
        refuse_long_note(OP, request)?;
        let mut has_deleted = false;
        match self.force(request, &mut has_deleted).await {
            Err(error) if has_deleted => Err(error.with_unknown_effect()),
            answer => answer,
        }
    }

    async fn force(&self, request: &ForceRelease, has_deleted: &mut bool) -> Result<Released, BackendError> {
        let (name, call) = (&request.name, self.link.begin(OP));
        let (mut announced, mut keeper) = (None, None);
        // Readers come and go between the read and the write, so only the call's deadline bounds the repeats.
        loop {
            let session = self.pool.control(&self.link, call).await?;
            let line = self.line(&session, name, Read::Synced, call).await.or_error(OP)?;
            let occupant = self.occupant(&session, name, &line, call).await.or_error(OP)?;
            let holders = self
                .holders(&session, name, (&line, &occupant), Some(request.token), call)
                .await
                .or_error(OP)?;
            let meant: Vec<&Found> = holders.iter().filter(|holder| is_meant(request, holder)).collect();
            if meant.is_empty() {
                match occupant {
                    // The first node left, and readers behind it may still hold.
                    Occupant::Nobody if !line.is_free() => continue,
                    _ if *has_deleted => return Ok(Released::Released),
                    Occupant::Kept(_, token) if token == request.token => {
                        match self.force_kept(&session, request, call).await {
                            Err(Failure::NoNode | Failure::BadVersion) => continue,
                            answer => return answer.or_error(OP),
                        }
                    }
                    other => return Ok(not_ours(other)),
                }
            }
            let old = match line.is_kept {
                true => match self.pin_kept(&session, name, call).await {
                    Err(Failure::NoNode | Failure::BadVersion) => continue,
                    pinned => Some(pinned.or_error(OP)?),
                },
                false => None,
            };
            let needed = old.map_or(request.keep_for, |(kept, _)| kept.replaced_for(request));
            // A request that keeps nothing itself leaves a node that is still needed as it is.
            let (old, keep_for) = match request.keep_for.is_zero() && !needed.is_zero() {
                true => (None, Duration::ZERO),
                false => (old.map(|(_, version)| version), needed),
            };
            if announced != Some(keep_for) {
                keeper = self.announce(request, keep_for, call).await?;
                announced = Some(keep_for);
            }
            if keeper.is_some() {
                let others = holders.iter().filter(|it| !is_meant(request, it)).cloned().collect();
                if !self.mark_holders(&session, name, others, call).await.or_error(OP)? {
                    continue;
                }
            }
            let is_group = request.fingerprint.is_none() && meant.iter().any(|it| it.role().is_reader());
            let is_last = meant.len() <= DELETES_AT_ONCE;
            let paths = meant.iter().take(DELETES_AT_ONCE).map(|holder| self.path(name, holder.place));
            let paths: Vec<String> = paths.collect();
            let (old, keeper) = (old.filter(|_| is_last), keeper.as_ref().filter(|_| is_last));
            let new = keeper.map(|_| Kept { token: request.token, for_ms: millis(keep_for) });
            let ended = match keeper {
                Some(keeper) => self.end_all(keeper, name, &paths, (old, new), call).await,
                None => self.end_all(&session.client().or_error(OP)?, name, &paths, (old, new), call).await,
            };
            match ended {
                Ok(()) if !is_group => return Ok(Released::Released),
                // Another reader may have joined since the read.
                Ok(()) => *has_deleted = true,
                Err(Failure::NoNode | Failure::NodeExists | Failure::BadVersion) => {}
                Err(failure) => return Err(failure.into_error(OP)),
            }
        }
    }

    /// Writes the note, and returns the session for the kept name unless `keep_for` is zero.
    async fn announce(
        &self,
        request: &ForceRelease,
        keep_for: Duration,
        call: Call<'_>,
    ) -> Result<Option<Client>, BackendError> {
        let keeper = async {
            match keep_for.is_zero() {
                true => Ok(None),
                false => self.alone(keep_for, call).await.map(Some),
            }
        };
        // Both at once, since sessions take their time.
        let (notes, keeper) = join(self.alone(self.note_for(), call), keeper).await;
        let (notes, keeper) = (notes?, keeper?);
        self.note(&notes, request, call).await?;
        Ok(keeper)
    }

    /// Deletes `paths` in one transaction. It also deletes `kept` if that has the version `old`, and creates it as `new`.
    async fn end_all(
        &self,
        client: &Client,
        name: &LeaseName,
        paths: &[String],
        (old, new): (Option<i32>, Option<Kept>),
        call: Call<'_>,
    ) -> Result<(), Failure> {
        let ephemeral = CreateMode::Ephemeral.with_acls(self.link.acls());
        let writing = async {
            let mut writer = client.new_multi_writer();
            for path in paths {
                writer.add_delete(path, None)?;
            }
            let path = format!("{}/{KEPT}", self.keys.dir(name));
            if old.is_some() {
                writer.add_delete(&path, old)?;
            }
            if let Some(kept) = new.filter(|_| !leasehold_core::mutant!(ZkKeptIsFreed)) {
                writer.add_create(&path, kept.to_text().as_bytes(), &ephemeral)?;
            }
            writer.commit().await.map_err(zookeeper_client::Error::from)
        };
        self.link.send(call, Does::Write, writing).await.map(drop)
    }
}
