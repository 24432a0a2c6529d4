//! Commands and cursors on a link.

use std::sync::Arc;

use leasehold_core::ErrorKind;
use leasehold_record::StoreError;
use mongodb::Database;
use mongodb::bson::{Bson, Document, doc};

use crate::config::Topology;
use crate::error::{self, NO_SUCH_COLLECTION, malformed};
use crate::link::Link;

impl Link {
    /// The response to a command, or the driver's error. Only a failed login is the outer error.
    pub(crate) async fn try_run(
        &self,
        command: &Document,
    ) -> Result<mongodb::error::Result<Document>, StoreError> {
        self.send(|database| async move { database.run_command(command.clone()).await }).await
    }

    pub(crate) async fn run(&self, command: &Document) -> Result<Document, StoreError> {
        let reply = self.try_run(command).await?;
        self.checked(reply.map_err(|error| error::of_request(&error, &self.config))?)
    }

    fn checked(&self, reply: Document) -> Result<Document, StoreError> {
        // The driver can reconnect unnoticed, and this link's reads could then be stale, and its writes unreplicated.
        if self.topology == Topology::Standalone && reply.contains_key("operationTime") {
            return Err(StoreError::unknown(ErrorKind::Unavailable, "the server has joined a replica set"));
        }
        Ok(reply)
    }

    /// All documents of a query.
    pub(crate) async fn query(&self, command: &Document) -> Result<Vec<Bson>, StoreError> {
        let replies = match self.send(|database| self.batches(database, command)).await? {
            Err(error) if error::code(&error) == Some(NO_SUCH_COLLECTION) => Vec::new(),
            Err(error) if error::is_denial(&error) && self.has_lost_shard_time().await? => {
                return Err(error::outdated_link());
            }
            replies => replies.map_err(|error| error::of_request(&error, &self.config))?,
        };
        let mut documents = Vec::new();
        for reply in replies {
            let mut reply = self.checked(reply)?;
            cursor_id(&reply).ok_or_else(malformed)?;
            let cursor = reply.get_document_mut("cursor").map_err(|_| malformed())?;
            match cursor.remove("firstBatch").or_else(|| cursor.remove("nextBatch")) {
                Some(Bson::Array(batch)) => documents.extend(batch),
                _ => return Err(malformed()),
            }
        }
        Ok(documents)
    }

    /// Whether a denied read lacks only `collStats`. While a whole role is replaced, the link keeps the shard's clock.
    async fn has_lost_shard_time(&self) -> Result<bool, StoreError> {
        let find = doc! { "find": self.config.collection(), "filter": { "_id": "" } };
        Ok(self.topology == Topology::Sharded { has_shard_time: true } && self.try_run(&find).await?.is_ok())
    }

    /// The responses to a query. Each has at most 16 MiB.
    async fn batches(
        &self,
        database: Arc<Database>,
        command: &Document,
    ) -> mongodb::error::Result<Vec<Document>> {
        // A cursor belongs to its session.
        let mut session = database.client().start_session().causal_consistency(false).await?;
        let mut first = database.run_command(command.clone()).session(&mut session).await;
        if first.as_ref().is_err_and(error::is_new_collection) {
            first = database.run_command(command.clone()).session(&mut session).await;
        }
        let mut replies = vec![first?];
        while let Some(id) = replies.last().and_then(cursor_id).filter(|id| *id != 0) {
            let more = doc! { "getMore": id, "collection": self.config.collection() };
            replies.push(database.run_command(more).session(&mut session).await?);
        }
        Ok(replies)
    }

    /// The results of [`crate::commands::read`] for so many `keys`.
    ///
    /// A router answers for an unknown database by itself, without a result and so without a shard's time. Any write makes
    /// it choose a shard for that database, even one that changes nothing.
    pub(crate) async fn read(&self, command: &Document, keys: usize) -> Result<Vec<Bson>, StoreError> {
        let results = self.query(command).await?;
        if !results.is_empty() || !matches!(self.topology, Topology::Sharded { .. }) {
            return Ok(results);
        }
        let nothing = doc! { "q": { "_id": "" }, "u": { "$setOnInsert": { "v": "" } } };
        match self.try_run(&doc! { "update": self.config.collection(), "updates": [nothing] }).await? {
            Ok(reply) => match self.query(command).await? {
                results if results.is_empty() => Err(error::no_database(&reply)),
                results => Ok(results),
            },
            // This user can store no time, so the router's does no harm.
            Err(error) if error::is_denial(&error) => {
                let hello = self.run(&doc! { "hello": 1 }).await?;
                Ok(vec![doc! { "now": hello.get("localTime"), "found": [] }.into(); keys])
            }
            Err(error) => Err(error::of_request(&error, &self.config)),
        }
    }
}

fn cursor_id(reply: &Document) -> Option<i64> {
    reply.get_document("cursor").ok()?.get_i64("id").ok()
}
