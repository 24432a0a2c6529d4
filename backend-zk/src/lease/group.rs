//! One token for all readers that hold a name together.
//!
//! A reader with only readers ahead of it settles before it is granted:
//!
//! 1. If a node in the queue is settled, the reader copies that token into its own record, and compares the versions of both
//!    nodes. So a token cannot be copied after its last holder has left or was released by force. The same transaction
//!    settles the readers ahead of the first settled one: a distant reader's source may leave before each of its writes arrives.
//! 2. If none is, it starts a group: one transaction writes the first reader's token into the records of all readers ahead of
//!    the first writer, and compares their versions. So nobody waits for a reader that is slow or dead.
//! 3. A reader that is alone writes nothing. It stays the first, so a group that starts while it holds has its token.
//!
//! A start needs a listing whose nodes were all read as unsettled: a node that left unread may have passed its token to a
//! reader that is not listed.
//!
//! Only nodes with the same epoch and base form a group, and the caller has checked its own (I2). A node with older ones may
//! hold its token already, so its record is left as it is.

use leasehold_backend_common::call::Call;
use leasehold_core::{AcquireRequest, LeaseName, Mode, Token};

use crate::conn::session::Session;
use crate::core::{Found, Store};
use crate::error::{Does, Failure};
use crate::lease::acquire::OP;
use crate::lease::decide::{Decision, Line};
use crate::lease::mark::{self, Role};
use crate::lease::record::{Meta, NodeRecord};
use crate::lease::table::Entry;

/// Records in one transaction: few enough for the servers' limit of a request.
const WRITES_AT_ONCE: usize = 128;

/// The reader whose token is that of the group under `meta`.
pub(crate) fn founder<'a>(readers: impl Iterator<Item = &'a Found> + Clone, meta: Meta) -> Option<&'a Found> {
    let mut readers = readers.filter(move |node| node.record.meta == meta);
    let settled = readers.clone().find(|node| node.role() == Role::Settled);
    settled.or_else(|| readers.find(|node| node.role() == Role::Unsettled))
}

impl Store {
    /// The queue that decides the entry's attempt, and the token that it gets if it is first in that queue.
    pub(crate) async fn admit(
        &self,
        request: &AcquireRequest,
        entry: &Entry,
        mut line: Line,
        call: Call<'_>,
    ) -> Result<(Line, Token), Failure> {
        if request.mode != Mode::Shared {
            return Ok((line, entry.token));
        }
        let (name, session, mine) = (&request.name, &*entry.session, entry.place);
        // Each repeat follows another reader's progress, and the call's deadline bounds them.
        loop {
            let survey = self.survey(name, (session, mine), line, call).await?;
            let blocking = survey.blocking(mine);
            if blocking.decide(mine) != Decision::Granted || blocking.foreign.is_some() {
                return Ok((survey.line, entry.token));
            }
            let own = survey.readers().find(|node| node.place == mine);
            let Some((own, founder)) =
                own.and_then(|own| Some((own, founder(survey.readers(), own.record.meta)?)))
            else {
                // The node is that of this owner's earlier, exclusive request.
                return Ok((survey.line, entry.token));
            };
            let unsettled: Vec<&Found> = survey
                .readers()
                .filter(|it| it.role() == Role::Unsettled && it.record.meta == own.record.meta)
                .collect();
            let is_settled = match founder.role() {
                _ if own.role() == Role::Settled => return Ok((blocking, own.token)),
                Role::Settled => {
                    let is_overtaken =
                        |it: &&Found| it.place.sequence < founder.place.sequence && it.place != mine;
                    let overtaken = unsettled.iter().copied().filter(is_overtaken);
                    let readers: Vec<&Found> = overtaken.take(WRITES_AT_ONCE - 1).chain([own]).collect();
                    self.rewrite(session, name, &readers, Some(founder), call).await?
                }
                _ if !survey.is_complete => false,
                // Only a mark tells the holders of a kept name from its waiters.
                _ if unsettled.len() == 1 && !survey.line.is_kept => true,
                _ => {
                    self.start_group(session, name, &unsettled, founder, call).await?
                        && unsettled.iter().take(WRITES_AT_ONCE).any(|node| node.place == mine)
                }
            };
            if is_settled {
                return Ok((blocking, founder.token));
            }
            line = survey.line;
        }
    }

    /// Settles as many of `readers` as fit into a transaction; false if any has changed.
    async fn start_group(
        &self,
        session: &Session,
        name: &LeaseName,
        readers: &[&Found],
        founder: &Found,
        call: Call<'_>,
    ) -> Result<bool, Failure> {
        let (first, rest) = readers.split_at(readers.len().min(WRITES_AT_ONCE));
        // The others only get a new version, before the group exists: that fails writes which rest on an earlier read.
        for readers in rest.chunks(WRITES_AT_ONCE) {
            if !self.rewrite(session, name, readers, None, call).await? {
                return Ok(false);
            }
        }
        self.rewrite(session, name, first, Some(founder), call).await
    }

    /// Marks `readers` as holders before the name is kept; false if any has changed. Nothing else tells them from waiters then.
    pub(crate) async fn mark_holders(
        &self,
        session: &Session,
        name: &LeaseName,
        mut readers: Vec<Found>,
        call: Call<'_>,
    ) -> Result<bool, Failure> {
        readers.retain(|it| !mark::is_holding(&it.record.info));
        for reader in &mut readers {
            reader.record.info = mark::holding(OP, &reader.record.info)?;
        }
        let readers: Vec<&Found> = readers.iter().collect();
        for readers in readers.chunks(WRITES_AT_ONCE) {
            if !self.rewrite(session, name, readers, None, call).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes the records of `readers` in one transaction, with the token of `founder` if there is one; false if any has changed.
    async fn rewrite(
        &self,
        session: &Session,
        name: &LeaseName,
        readers: &[&Found],
        founder: Option<&Found>,
        call: Call<'_>,
    ) -> Result<bool, Failure> {
        let mut writes = Vec::new();
        for reader in readers {
            let mut record: NodeRecord = reader.record.clone();
            if let Some(founder) = founder {
                record.granted = Some(founder.zxid);
                record.info = mark::settled(OP, &record.info)?;
            }
            writes.push((self.path(name, reader.place), record.to_text(), reader.version));
        }
        let source = founder.filter(|it| it.role() == Role::Settled);
        let source = source.map(|it| (self.path(name, it.place), it.version));
        let (client, sent) = (session.client()?, self.link.now());
        let writing = async {
            let mut writer = client.new_multi_writer();
            if let Some((path, version)) = &source {
                writer.add_check_version(path, *version)?;
            }
            for (path, text, version) in &writes {
                writer.add_set_data(path, text.as_bytes(), Some(*version))?;
            }
            writer.commit().await.map_err(zookeeper_client::Error::from)
        };
        match self.link.send(call, Does::Write, writing).await {
            Ok(_) => {
                session.answered(sent);
                Ok(true)
            }
            Err(Failure::BadVersion | Failure::NoNode) => Ok(false),
            Err(failure) => Err(failure),
        }
    }
}
