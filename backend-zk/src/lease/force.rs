//! Forced releases: of the holder, of readers, or of a kept name.

use futures_util::future::join;
use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, ForceRelease, Released};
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
        let (mut has_note, mut keeper) = (false, None);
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
            if !has_note {
                keeper = self.announce(request, call).await?;
                has_note = true;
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
            let ended = match keeper.as_ref().filter(|_| is_last) {
                Some(keeper) => self.end_all(keeper, &paths, Some((request, line.is_kept)), call).await,
                None => self.end_all(&session.client().or_error(OP)?, &paths, None, call).await,
            };
            match ended {
                Ok(()) if !is_group => return Ok(Released::Released),
                // Another reader may have joined since the read.
                Ok(()) => *has_deleted = true,
                Err(Failure::NoNode | Failure::NodeExists) => {}
                Err(failure) => return Err(failure.into_error(OP)),
            }
        }
    }

    /// Writes the note, and returns the session for the kept name if the request needs one.
    async fn announce(&self, request: &ForceRelease, call: Call<'_>) -> Result<Option<Client>, BackendError> {
        let keeper = async {
            match request.keep_for.is_zero() {
                true => Ok(None),
                false => self.alone(request.keep_for, call).await.map(Some),
            }
        };
        // Both at once, since sessions take their time.
        let (notes, keeper) = join(self.alone(self.note_for(), call), keeper).await;
        let (notes, keeper) = (notes?, keeper?);
        self.note(&notes, request, call).await?;
        Ok(keeper)
    }

    /// Deletes `paths` in one transaction. With `keep`, which also says whether the name is kept already, it keeps the name.
    async fn end_all(
        &self,
        client: &Client,
        paths: &[String],
        keep: Option<(&ForceRelease, bool)>,
        call: Call<'_>,
    ) -> Result<(), Failure> {
        let ephemeral = CreateMode::Ephemeral.with_acls(self.link.acls());
        let writing = async {
            let mut writer = client.new_multi_writer();
            for path in paths {
                writer.add_delete(path, None)?;
            }
            if let Some((request, is_kept)) = keep.filter(|_| !leasehold_core::mutant!(ZkKeptIsFreed)) {
                let path = format!("{}/{KEPT}", self.keys.dir(&request.name));
                if is_kept {
                    writer.add_delete(&path, None)?;
                }
                let kept = Kept { token: request.token, for_ms: millis(request.keep_for) };
                writer.add_create(&path, kept.to_text().as_bytes(), &ephemeral)?;
            }
            writer.commit().await.map_err(zookeeper_client::Error::from)
        };
        self.link.send(call, Does::Write, writing).await.map(drop)
    }
}
