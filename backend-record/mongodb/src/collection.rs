//! Records as documents.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use leasehold_backend_common::examine::clock_offset;
use leasehold_core::{Durability, ErrorKind, Finding};
use leasehold_record::{
    Body, Guarantees, Reading, RecordStore, Replacement, StoreError, Swap, Written, async_trait,
};
use mongodb::bson::{Bson, Document, doc};

use crate::commands::{IMMUTABLE_FIELD, View};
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
    may_create: bool,
    /// Cleared once the server has denied this user the write of a proof.
    may_write: bool,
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
    pub(crate) fn new(link: Arc<Link>, may_create: bool) -> Self {
        Collection {
            doubt: Doubt(Some(Arc::clone(&link))),
            link,
            is_used: false,
            may_create,
            may_write: true,
        }
    }

    async fn run(&mut self, command: Document) -> Result<Document, StoreError> {
        self.is_used = true;
        self.link.run(&command).await
    }

    async fn query(&mut self, command: Document) -> Result<Vec<Bson>, StoreError> {
        self.is_used = true;
        self.link.query(&command).await
    }

    /// As [`Self::run`], for a command with a write concern.
    async fn run_durably(&mut self, command: Document) -> Result<Document, StoreError> {
        confirmed(self.run(command).await?)
    }

    async fn change(&mut self, command: Document) -> Result<Counts, StoreError> {
        let reply = self.run_durably(command).await?;
        match entries(&reply, "writeErrors").next() {
            // An upsert is the first statement.
            Some(error) if is_race(error) => Ok(Counts::default()),
            Some(error) => Err(error::of_statement(error)),
            None => {
                Ok(Counts { matched: count(&reply, "n").ok_or_else(malformed)?, changed: changed(&reply) })
            }
        }
    }

    /// A view that includes every write that has completed.
    async fn current_view(&mut self) -> Result<View, StoreError> {
        let Link { config, topology, .. } = &*self.link;
        if *topology == Topology::Standalone {
            return Ok(View::Local);
        }
        if self.may_write {
            self.is_used = true;
            match self.link.try_run(&commands::prove(config, *topology, self.may_create)).await? {
                Err(error) if error::is_denial(&error) => self.may_write = false,
                Err(error) => return Err(error::of_request(&error, config)),
                Ok(reply) => return Ok(self.view_after(&confirmed(reply)?)),
            }
        }
        Ok(View::Linearizable)
    }

    /// A view that includes the confirmed write with this `reply`, and all before it.
    fn view_after(&self, reply: &Document) -> View {
        match reply.get_timestamp("operationTime") {
            _ if self.link.topology == Topology::Standalone => View::Local,
            Ok(time) if changed(reply) > 0 => View::After(time),
            // For example while writes are blocked.
            _ => View::Linearizable,
        }
    }

    async fn read_in(&mut self, view: View, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        let command = commands::read(&self.link.config, self.link.topology, keys, view);
        self.is_used = true;
        let results = self.link.read(&command, keys.len()).await?;
        if results.len() != keys.len() {
            return Err(malformed());
        }
        let readings = keys.iter().zip(&results).map(|(key, result)| reading(key, result));
        let readings = readings.collect::<Result<Vec<_>, _>>()?;
        // Even an unproven one will do, because a write confirms its version before it is used.
        if let Some(at) = keys.iter().position(|key| key == META) {
            *self.link.meta.lock() = Some(readings[at].clone());
        }
        Ok(readings)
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

/// `reply`, unless it lacks its write concern.
fn confirmed(reply: Document) -> Result<Document, StoreError> {
    match reply.get_document("writeConcernError") {
        Ok(error) => Err(error::of_write_concern(error)),
        Err(_) => Ok(reply),
    }
}

fn entries<'a>(reply: &'a Document, name: &str) -> impl Iterator<Item = &'a Document> {
    reply.get_array(name).into_iter().flatten().filter_map(Bson::as_document)
}

fn count(document: &Document, name: &str) -> Option<usize> {
    document.get_i32(name).ok().and_then(|count| usize::try_from(count).ok())
}

fn changed(reply: &Document) -> usize {
    count(reply, "nModified").unwrap_or(0) + entries(reply, "upserted").count()
}

/// Whether another client has created the record since an upsert looked for it.
fn is_race(error: &Document) -> bool {
    error.get_i32("code").is_ok_and(|code| code == DUPLICATE_KEY)
        && error.get_document("keyPattern").is_ok_and(|index| index.contains_key("_id"))
}

/// What the `reply` to [`commands::swap_each`] says of the swap at that position.
fn result_of(swap: &Swap, at: usize, reply: &Document) -> Result<Written, StoreError> {
    let own = |name| entries(reply, name).find(|entry| count(entry, "index") == Some(at));
    match (own("writeErrors"), own("upserted"), &swap.expected) {
        (Some(error), _, Some(_)) if error.get_i32("code").is_ok_and(|code| code == IMMUTABLE_FIELD) => {
            Ok(Written::Conflict)
        }
        (Some(error), _, None) if is_race(error) => Ok(Written::Conflict),
        (Some(error), ..) => {
            // It concerns this write only, as that of a command with one statement does.
            let mut error = error.clone();
            error.insert("index", 0);
            Err(error::of_statement(&error))
        }
        (None, None, Some(_)) | (None, Some(_), None) => Ok(Written::Done(swap.body.id.clone())),
        (None, None, None) => Ok(Written::Conflict),
        (None, Some(_), Some(_)) => Err(malformed()),
    }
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
        let view = self.current_view().await?;
        self.read_in(view, keys).await
    }

    async fn read_unproven(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        let mut readings = self.read_in(View::Local, keys).await?;
        readings.iter_mut().for_each(|it| it.is_unproven = self.link.topology != Topology::Standalone);
        Ok(readings)
    }

    /// A majority has what a replica set's proven read returns.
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

    /// The statements are unordered, so the read is a command of its own. The write serves as its proof.
    async fn write_many(
        &mut self,
        swaps: &[Swap],
        then: &[String],
    ) -> Result<(Vec<Result<Written, StoreError>>, Vec<Reading>), StoreError> {
        let reply =
            self.run_durably(commands::swap_each(&self.link.config, self.link.topology, swaps)).await?;
        let results: Vec<_> =
            swaps.iter().enumerate().map(|(at, swap)| result_of(swap, at, &reply)).collect();
        let done = results.iter().filter(|result| matches!(result, Ok(Written::Done(_)))).count();
        if done != changed(&reply) {
            return Err(StoreError::unknown(
                ErrorKind::Unavailable,
                "the server did not report which writes it applied",
            ));
        }
        if done == 0 || then.is_empty() {
            return Ok((results, Vec::new()));
        }
        Ok((results, self.read_in(self.view_after(&reply), then).await.unwrap_or_default()))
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
        let view = match self.current_view().await? {
            View::Linearizable => {
                let reply = self.run(commands::read_nothing(&self.link.config)).await?;
                View::After(reply.get_timestamp("operationTime").map_err(|_| malformed())?)
            }
            view => view,
        };
        let listed = self.query(commands::list(&self.link.config, from, limit, view)).await?;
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
        let store = Duration::from_micros(self.read_in(View::Local, &[META.to_owned()]).await?[0].now_us);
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
