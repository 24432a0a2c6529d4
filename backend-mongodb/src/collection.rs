//! Records as documents.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use leasehold_backend_common::examine::clock_offset;
use leasehold_core::{Durability, ErrorKind, Finding};
use leasehold_record::{
    Body, Guarantees, Reading, RecordStore, Replacement, StoreError, Written, async_trait,
};
use mongodb::bson::{Bson, Document, doc};

use crate::config::Topology;
use crate::error::{self, DUPLICATE_KEY, malformed};
use crate::link::Link;
use crate::{commands, examine};

/// The record that the layer reads after each grant.
const META: &str = "meta";
/// Half of the largest command, which leaves room for keys and versions.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// One of the record layer's connections.
pub(crate) struct Collection {
    link: Arc<Link>,
    doubt: Doubt,
    is_used: bool,
}

/// Retires a link when dropped. The layer drops a connection after a failure, and otherwise closes it.
struct Doubt(Option<Arc<Link>>);

impl Drop for Doubt {
    fn drop(&mut self) {
        if let Some(link) = &self.0 {
            link.retire();
        }
    }
}

/// What the statements of a write have done.
#[derive(Default)]
struct Counts {
    /// Includes the others.
    matched: usize,
    changed: usize,
}

impl Collection {
    pub(crate) fn new(link: Arc<Link>) -> Self {
        Collection { doubt: Doubt(Some(Arc::clone(&link))), link, is_used: false }
    }

    async fn run(&mut self, command: Document) -> Result<Document, StoreError> {
        self.is_used = true;
        let reply = self.link.database.run_command(command).await;
        self.checked(reply)
    }

    fn checked(&self, reply: mongodb::error::Result<Document>) -> Result<Document, StoreError> {
        let reply = reply.map_err(|error| error::of_request(&error, &self.link.config))?;
        // The driver can reconnect unnoticed, and this link's reads could then be stale, and its writes unreplicated.
        if self.link.topology == Topology::Standalone && reply.contains_key("operationTime") {
            return Err(StoreError::unknown(ErrorKind::Unavailable, "the server has joined a replica set"));
        }
        Ok(reply)
    }

    /// All documents of a query. A response has at most 16 MiB.
    async fn query(&mut self, command: Document) -> Result<Vec<Bson>, StoreError> {
        self.is_used = true;
        let Link { database, config, .. } = &*self.link;
        // A cursor belongs to its session.
        let session = database.client().start_session().causal_consistency(false).await;
        let mut session = session.map_err(|error| error::of_request(&error, config))?;
        let mut response = database.run_command(command.clone()).session(&mut session).await;
        if response.as_ref().is_err_and(error::is_new_collection) {
            response = database.run_command(command).session(&mut session).await;
        }
        let mut documents = Vec::new();
        loop {
            let mut reply = self.checked(response)?;
            let cursor = reply.get_document_mut("cursor").map_err(|_| malformed())?;
            match cursor.remove("firstBatch").or_else(|| cursor.remove("nextBatch")) {
                Some(Bson::Array(batch)) => documents.extend(batch),
                _ => return Err(malformed()),
            }
            let more = match cursor.get_i64("id").map_err(|_| malformed())? {
                0 => return Ok(documents),
                id => doc! { "getMore": id, "collection": config.collection() },
            };
            response = database.run_command(more).session(&mut session).await;
        }
    }

    /// As [`Self::run`], for a command with a write concern.
    async fn run_durably(&mut self, command: Document) -> Result<Document, StoreError> {
        let reply = self.run(command).await?;
        match reply.get_document("writeConcernError") {
            Ok(error) => Err(error::of_write_concern(error)),
            Err(_) => Ok(reply),
        }
    }

    async fn change(&mut self, command: Document) -> Result<Counts, StoreError> {
        let reply = self.run_durably(command).await?;
        if let Some(error) = reply.get_array("writeErrors").into_iter().flatten().find_map(Bson::as_document)
        {
            // Another client has created the record since the upsert looked for it. An upsert is the first statement.
            let is_race = error.get_i32("code").is_ok_and(|code| code == DUPLICATE_KEY)
                && error.get_document("keyPattern").is_ok_and(|index| index.contains_key("_id"));
            return if is_race { Ok(Counts::default()) } else { Err(error::of_statement(error)) };
        }
        let count = |name| reply.get_i32(name).ok().and_then(|count| usize::try_from(count).ok());
        let changed = count("nModified").unwrap_or(0) + reply.get_array("upserted").map_or(0, Vec::len);
        Ok(Counts { matched: count("n").ok_or_else(malformed)?, changed })
    }

    async fn update(&mut self, statements: Vec<Document>) -> Result<Counts, StoreError> {
        self.change(commands::update(&self.link.config, self.link.topology, statements)).await
    }
}

fn reading(key: &str, result: &Bson) -> Result<Reading, StoreError> {
    let result = result.as_document().ok_or_else(malformed)?;
    let now_ms = result.get_datetime("now").ok().and_then(|now| u64::try_from(now.timestamp_millis()).ok());
    let found = result.get_array("found").map_err(|_| malformed())?.first().and_then(Bson::as_document);
    if found.is_some_and(|found| found.get_str("_id").ok() != Some(key)) {
        let message =
            "the collection's collation treats two names as one: use a collection without a collation";
        return Err(StoreError::refused(ErrorKind::Corrupt, message));
    }
    // The layer reports another program's document, which has no bytes that it could decode.
    let found = found.map(|found| match (found.get_str("v"), found.get_binary_generic("b")) {
        (Ok(version), Ok(bytes)) => (version.to_owned(), bytes.clone()),
        _ => (String::new(), Vec::new()),
    });
    Ok(Reading::new(found, now_ms.ok_or_else(malformed)? * 1000))
}

fn written(counts: &Counts, body: &Body) -> Written {
    if counts.changed > 0 { Written::Done(body.id.clone()) } else { Written::Conflict }
}

#[async_trait]
impl RecordStore for Collection {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        Ok(self.read_many(&[key.to_owned()]).await?.remove(0))
    }

    async fn read_many(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        let results = self.query(commands::read(&self.link.config, self.link.topology, keys)).await?;
        if results.len() != keys.len() {
            return Err(malformed());
        }
        let readings = keys.iter().zip(&results).map(|(key, result)| reading(key, result));
        let readings = readings.collect::<Result<Vec<_>, _>>()?;
        if let Some(at) = keys.iter().position(|key| key == META) {
            *self.link.meta.lock() = Some(readings[at].clone());
        }
        Ok(readings)
    }

    /// A linearizable read is durable already.
    async fn read_durably(&mut self, key: &str) -> Result<Reading, StoreError> {
        if self.link.topology != Topology::Standalone {
            return self.read(key).await;
        }
        let reply = self.run_durably(commands::read_journalled(&self.link.config, key)).await?;
        match reply.get_document("value") {
            Ok(found) => reading(key, &doc! { "now": found.get("now"), "found": [found] }.into()),
            // Without a document, the reply has no time.
            Err(_) => Ok(Reading::new(None, self.read(key).await?.now_us)),
        }
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        Ok(written(&self.update(vec![commands::swap(key, expected, body)]).await?, body))
    }

    /// A write returns no other document, but a second statement can count whether that is as it was last read. It runs
    /// after the first has committed on the primary, and a majority then confirms that this server was the primary.
    async fn write_then_read(
        &mut self,
        key: &str,
        expected: Option<&str>,
        body: &Body,
        then: &str,
    ) -> Result<(Written, Option<Reading>), StoreError> {
        let Some(last) = self.link.meta.lock().clone().filter(|_| then == META) else {
            return Ok((self.write(key, expected, body).await?, None));
        };
        let version = last.found.as_ref().map(|(version, _)| version.as_str());
        let counts =
            self.update(vec![commands::swap(key, expected, body), commands::look(then, version)]).await?;
        let is_unchanged = counts.changed == 1 && counts.matched == 1 + usize::from(version.is_some());
        Ok((written(&counts, body), is_unchanged.then_some(last)))
    }

    /// Confirms that `meta` is unchanged, and that the record before it is absent.
    async fn write_then_read_many(
        &mut self,
        key: &str,
        expected: Option<&str>,
        body: &Body,
        then: &[String],
    ) -> Result<(Written, Vec<Reading>), StoreError> {
        let last = self.link.meta.lock().clone();
        let (Some(last), Some([other])) = (last, then.strip_suffix(&[META.to_owned()])) else {
            return Ok((self.write(key, expected, body).await?, Vec::new()));
        };
        let version = last.found.as_ref().map(|(version, _)| version.as_str());
        // The reply has only the sum of the matches. `other` counts twice, so that it cannot make up for a changed `meta`.
        let looks = [commands::look(META, version), commands::look(other, None), commands::look(other, None)];
        let counts =
            self.update([commands::swap(key, expected, body)].into_iter().chain(looks).collect()).await?;
        let is_confirmed = counts.changed == 1 && counts.matched == 1 + usize::from(version.is_some());
        let readings = if is_confirmed { vec![Reading::new(None, last.now_us), last] } else { Vec::new() };
        Ok((written(&counts, body), readings))
    }

    async fn replace_many(&mut self, records: &[Replacement]) -> Result<usize, StoreError> {
        let largest = records.iter().map(|record| record.body.bytes.len()).max().unwrap_or(0);
        let mut replaced = 0;
        for batch in records.chunks((BATCH_BYTES_MAX / largest.max(1)).max(1)) {
            let swaps = batch.iter().map(|it| commands::swap(&it.key, Some(&it.expected), &it.body));
            replaced += self.update(swaps.collect()).await?.changed;
        }
        Ok(replaced)
    }

    async fn list(&mut self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        let after = match self.link.topology {
            Topology::Standalone => None,
            topology => {
                let reply = self.run(commands::read_nothing(&self.link.config, topology)).await?;
                Some(reply.get_timestamp("operationTime").map_err(|_| malformed())?)
            }
        };
        let listed = self.query(commands::list(&self.link.config, from, limit, after)).await?;
        let key = |found: &Bson| Some(found.as_document()?.get_str("_id").ok()?.to_owned());
        listed.iter().map(|found| key(found).ok_or_else(malformed)).collect()
    }

    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        Ok(self.change(commands::delete(&self.link.config, self.link.topology, key, expected)).await?.matched
            > 0)
    }

    async fn guarantees(&mut self, mut assumed: Guarantees) -> Result<Guarantees, StoreError> {
        if self.link.topology != Topology::Redundant {
            assumed.durability = Durability::Disk;
        }
        if self.link.topology == Topology::Standalone {
            assumed.clock_skew = self.link.config.skew.unwrap_or_default();
        }
        Ok(assumed)
    }

    async fn examine(&mut self) -> Result<Vec<Finding>, StoreError> {
        let asked = SystemTime::now();
        let store = Duration::from_micros(self.read(META).await?.now_us);
        let offset = clock_offset(store, asked, SystemTime::now());
        let mut findings = examine::deployment(&self.link).await?;
        findings.extend(offset);
        Ok(findings)
    }

    /// The driver may have no idle socket for one more connection.
    fn is_connected(&self) -> bool {
        self.is_used
    }

    async fn close(self: Box<Self>) {
        let Collection { link, mut doubt, .. } = *self;
        doubt.0 = None;
        if let Some(link) = Arc::into_inner(link) {
            link.close().await;
        }
    }
}
