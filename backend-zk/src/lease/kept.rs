//! Nodes that outlive their process for a while: kept names, and notes of forced releases.
//!
//! Each is ephemeral, in a session of its own that is made for it and left alone: the servers end it, and delete the
//! node with it, when its time is over. So it needs nobody's clock and nobody who cleans up; its price is a session, and
//! its longest time that of a session (`maxSessionTimeout`).

use std::time::Duration;

use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, ErrorKind, ForceRelease, LeaseName, Released, Token};
use zookeeper_client::{Client, CreateMode};

use crate::SCHEME;
use crate::conn::link::Wanted;
use crate::conn::pool::millis;
use crate::conn::session::Session;
use crate::core::Store;
use crate::error::{Does, ERRORS, Failure, OrError};
use crate::keys::{KEPT, NOTE, Place};
use crate::lease::record::{Kept, Note, corrupt};

/// How long a note is there, where the servers give sessions of that length.
const NOTE_FOR: Duration = Duration::from_secs(120);
/// Most bytes of author and reason. Escaped, they stay below the servers' `jute.maxbuffer`.
const NOTE_BYTES_MAX: usize = 128 * 1024;

/// A server closes the connection on a request that is too large, without saying why.
pub(crate) fn refuse_long_note(op: &'static str, request: &ForceRelease) -> Result<(), BackendError> {
    let bytes = request.by.len() + request.reason.len();
    if bytes <= NOTE_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "author and reason have {bytes} bytes, and the limit is {NOTE_BYTES_MAX} (jute.maxbuffer): shorten the reason; nothing was released"
    );
    Err(ERRORS.refused(op, ErrorKind::ConfigInvalid, message))
}

impl Kept {
    /// How long a node must last that `request` puts in this one's place. The name may be kept for another reader, which only
    /// a request for the whole grant may cut short. Only wall clocks tell what is left, so the whole time counts.
    pub(crate) fn replaced_for(self, request: &ForceRelease) -> Duration {
        let is_for_all = request.fingerprint.is_none() && request.token == self.token;
        if is_for_all || self.for_ms <= millis(request.keep_for) {
            return request.keep_for;
        }
        Duration::from_millis(self.for_ms)
    }
}

impl Store {
    /// Ends the holder's place and leaves the name taken without an owner, in one transaction: the name is never free
    /// in between, and whoever is not the holder keeps nothing.
    ///
    /// # Errors
    /// [`Failure::NoNode`] when the place is gone; nothing was done.
    pub(crate) async fn keep(
        &self,
        name: &LeaseName,
        (place, token): (Place, Token),
        keep_for: Duration,
        call: Call<'_>,
    ) -> Result<(), Failure> {
        let client = self.alone(keep_for, call).await?;
        let kept = Kept { token, for_ms: millis(keep_for) }.to_text();
        let (held, path) = (self.path(name, place), format!("{}/{KEPT}", self.keys.dir(name)));
        let ephemeral = CreateMode::Ephemeral.with_acls(self.link.acls());
        let writing = async {
            let mut writer = client.new_multi_writer();
            writer.add_delete(&held, None)?;
            if !leasehold_core::mutant!(ZkKeptIsFreed) {
                writer.add_create(&path, kept.as_bytes(), &ephemeral)?;
            }
            writer.commit().await.map_err(zookeeper_client::Error::from)
        };
        self.link.send(call, Does::Write, writing).await.map(drop)
    }

    /// Frees a name that is kept after the grant with the request's token, or keeps it for the request's `keep_for` instead.
    pub(crate) async fn force_kept(
        &self,
        session: &Session,
        request: &ForceRelease,
        call: Call<'_>,
    ) -> Result<Released, Failure> {
        let client = match request.keep_for.is_zero() {
            true => session.client()?,
            false => self.alone(request.keep_for, call).await?,
        };
        let path = format!("{}/{KEPT}", self.keys.dir(&request.name));
        let ephemeral = CreateMode::Ephemeral.with_acls(self.link.acls());
        let (kept, version) = self.pin_kept(session, &request.name, call).await?;
        if kept.token != request.token || kept.replaced_for(request) > request.keep_for {
            return Ok(Released::AlreadyReleased);
        }
        let forcing = async {
            let mut writer = client.new_multi_writer();
            writer.add_delete(&path, Some(version))?;
            if !request.keep_for.is_zero() {
                let kept = Kept { token: request.token, for_ms: millis(request.keep_for) };
                writer.add_create(&path, kept.to_text().as_bytes(), &ephemeral)?;
            }
            writer.commit().await?;
            Ok(Released::Released)
        };
        self.link.send(call, Does::Write, forcing).await
    }

    /// The record of a kept name, and a version that no later `kept` starts with.
    ///
    /// # Errors
    /// [`Failure::NoNode`] or [`Failure::BadVersion`] if the node has ended or was replaced.
    pub(crate) async fn pin_kept(
        &self,
        session: &Session,
        name: &LeaseName,
        call: Call<'_>,
    ) -> Result<(Kept, i32), Failure> {
        let (client, path) = (session.client()?, format!("{}/{KEPT}", self.keys.dir(name)));
        let pinning = async {
            let (text, read) = client.get_data(&path).await?;
            // The `kept` of a later grant has version 0 too. This write marks the node, and its reply tells which one it is.
            let marked = client.set_data(&path, &text, Some(read.version)).await?;
            Ok((marked.czxid == read.czxid).then_some((text, marked.version)))
        };
        let (text, version) = self.link.send(call, Does::Write, pinning).await?.ok_or(Failure::BadVersion)?;
        Ok((Kept::from_text(&text).ok_or_else(|| corrupt(call.op(), "node of the kept name"))?, version))
    }

    /// Nothing was done: the servers keep nothing for so long.
    pub(crate) fn keeps_not_so_long(&self, op: &'static str, keep_for: Duration) -> BackendError {
        let message = format!(
            "a name cannot be kept unavailable for {keep_for:?} on this store: the servers' longest \
             session is {:?} (maxSessionTimeout); the lease is unchanged",
            self.profile.ttl_max
        );
        ERRORS.refused(op, ErrorKind::Unsupported, message)
    }

    /// Writes down who ends the grant and why, before it is ended: a holder that finds it gone finds the note.
    pub(crate) async fn note(
        &self,
        client: &Client,
        request: &ForceRelease,
        call: Call<'_>,
    ) -> Result<(), BackendError> {
        let (by, reason) = (request.by.clone(), request.reason.clone());
        let note = Note { token: request.token, by, reason }.to_text(SCHEME);
        let path = format!("{}/{NOTE}", self.keys.dir(&request.name));
        let first = self.put_alone(client, &path, &note, call).await;
        let put = match first {
            Err(Failure::NodeExists) => {
                // That of an earlier one: its holder has had its time to read it.
                let deleting = async { client.delete(&path, None).await };
                match self.link.send(call, Does::Write, deleting).await {
                    Ok(()) | Err(Failure::NoNode) => self.put_alone(client, &path, &note, call).await,
                    Err(failure) => Err(failure),
                }
            }
            other => other,
        };
        // A note ends nothing.
        put.or_error(call.op())
    }

    /// How long a note is there.
    pub(crate) fn note_for(&self) -> Duration {
        NOTE_FOR.min(self.profile.ttl_max)
    }

    /// A session for one node, which nobody keeps alive.
    pub(crate) async fn alone(&self, lives: Duration, call: Call<'_>) -> Result<Client, BackendError> {
        // Its node is written right after it was made, which the leader knows of.
        let timeout = lives.max(self.profile.ttl_min) + self.pool.slack().tick;
        self.link.connect(Wanted { timeout, silence: None, is_detached: true }, call).await
    }

    async fn put_alone(
        &self,
        client: &Client,
        path: &str,
        text: &str,
        call: Call<'_>,
    ) -> Result<(), Failure> {
        let ephemeral = CreateMode::Ephemeral.with_acls(self.link.acls());
        let creating = async { client.create(path, text.as_bytes(), &ephemeral).await };
        self.link.send(call, Does::Write, creating).await.map(drop)
    }
}
