//! The commands on the collection. They are written out, so that no default of the driver or the server applies.

use leasehold_record::{Body, Swap};
use mongodb::bson::spec::BinarySubtype;
use mongodb::bson::{Binary, Bson, Document, Timestamp, doc};

use crate::config::{MongodbConfig, Topology};

/// The server gives up just before the client. Otherwise each command would cost a connection while writes are locked or a
/// majority is missing, and abandoned ones would pile up. Zero would mean no limit.
fn time_limit_ms(config: &MongodbConfig) -> i64 {
    i64::try_from(config.op_timeout.as_millis() * 7 / 8).unwrap_or(i64::MAX).max(1)
}

/// The error of an upsert whose `_id` contradicts its filter.
pub(crate) const IMMUTABLE_FIELD: i32 = 66;
/// The document that [`prove`] changes. No record has this key.
const PROOF: &str = "proof";

/// Which writes a read sees.
#[derive(Clone, Copy)]
pub(crate) enum View {
    /// Those in the server's memory. A standalone server has no others, but a member of a set may no longer be its primary.
    Local,
    /// Those that a majority has, up to this time at least.
    After(Timestamp),
    /// The server's own proof. It requests no flush, so it waits for the journal's timer if the majority needs the primary.
    Linearizable,
}

impl View {
    fn concern(self) -> Document {
        match self {
            View::Local => doc! { "level": "local" },
            View::After(time) => doc! { "level": "majority", "afterClusterTime": time },
            View::Linearizable => doc! { "level": "linearizable" },
        }
    }
}

/// A write that follows every completed one, once a majority has it. It must change a document: a former primary
/// acknowledges a write that changes nothing.
pub(crate) fn prove(config: &MongodbConfig, topology: Topology, may_create: bool) -> Document {
    let count = doc! { "q": { "_id": PROOF }, "u": { "$inc": { "n": 1_i64 } }, "upsert": may_create };
    update(config, topology, vec![count])
}

/// Returns `{now, found: [DOCUMENT]}` for each key, in order.
///
/// One query for all keys would read them in the index's order, and could change its snapshot in between.
pub(crate) fn read(config: &MongodbConfig, topology: Topology, keys: &[String], view: View) -> Document {
    let collection = config.collection();
    // The first two stages yield one document, even if the collection does not exist.
    let (first, second, now) = match topology {
        // A router sets `$$NOW` by its own clock.
        Topology::Sharded { has_shard_time: true } => {
            (doc! { "$collStats": {} }, doc! { "$limit": 1 }, "$localTime")
        }
        _ => (doc! { "$match": { "_id": "" } }, doc! { "$facet": { "none": [{ "$limit": 1 }] } }, "$$NOW"),
    };
    let pipeline = [
        first,
        second,
        doc! { "$project": { "now": now, "key": { "$literal": keys } } },
        doc! { "$unwind": "$key" },
        doc! { "$lookup": { "from": &collection, "localField": "key", "foreignField": "_id", "as": "found" } },
    ];
    doc! {
        "aggregate": collection,
        "pipeline": pipeline.as_slice(),
        // With room for one more, the server sees the end and keeps no cursor.
        "cursor": { "batchSize": i64::try_from(keys.len() + 1).unwrap_or(i64::MAX) },
        "readConcern": view.concern(),
        "maxTimeMS": time_limit_ms(config),
    }
}

/// Returns the record with the time in `now`, once a standalone server has flushed its journal. It changes nothing, but only a
/// write command takes a write concern.
pub(crate) fn read_journalled(config: &MongodbConfig, key: &str) -> Document {
    let command = doc! {
        "findAndModify": config.collection(),
        "query": { "_id": key },
        "update": { "$setOnInsert": { "v": "" } },
        "fields": { "v": 1, "b": 1, "now": "$$NOW" },
    };
    durably(config, Topology::Standalone, command)
}

/// A read whose `operationTime` follows every write that has completed.
pub(crate) fn read_nothing(config: &MongodbConfig) -> Document {
    doc! {
        "find": config.collection(),
        "filter": { "_id": "" },
        "readConcern": View::Linearizable.concern(),
        "maxTimeMS": time_limit_ms(config),
    }
}

/// Lists keys. The `view` must not be linearizable, which holds only for single documents.
pub(crate) fn list(config: &MongodbConfig, from: &str, limit: usize, view: View) -> Document {
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    doc! {
        "find": config.collection(),
        "filter": { "_id": { "$gte": from } },
        "projection": { "_id": 1 },
        "sort": { "_id": 1 },
        "collation": { "locale": "simple" },
        "limit": limit,
        "batchSize": limit,
        "singleBatch": true,
        "readConcern": view.concern(),
        "maxTimeMS": time_limit_ms(config),
    }
}

/// Applies the statements in order, each atomically.
pub(crate) fn update(config: &MongodbConfig, topology: Topology, statements: Vec<Document>) -> Document {
    durably(config, topology, doc! { "update": config.collection(), "updates": statements, "ordered": true })
}

/// Makes all swaps, whatever becomes of each. The reply names only the statements that have failed or inserted. So a replacement
/// that finds no match tries an insert that always fails, with [`IMMUTABLE_FIELD`].
pub(crate) fn swap_each(config: &MongodbConfig, topology: Topology, swaps: &[Swap]) -> Document {
    let statement = |Swap { key, expected, body, .. }: &Swap| match expected {
        Some(expected) => doc! {
            "q": { "_id": key, "v": expected },
            "u": { "$set": fields(body), "$setOnInsert": { "_id": "" } },
            "upsert": true,
        },
        None => swap(key, None, body),
    };
    let statements: Vec<Document> = swaps.iter().map(statement).collect();
    durably(config, topology, doc! { "update": config.collection(), "updates": statements, "ordered": false })
}

pub(crate) fn delete(config: &MongodbConfig, topology: Topology, key: &str, expected: &str) -> Document {
    let statement = doc! { "q": { "_id": key, "v": expected }, "limit": 1 };
    durably(config, topology, doc! { "delete": config.collection(), "deletes": [statement] })
}

/// A failover can undo any write that a majority does not have. With `majority` the server leaves the wait for its journal to
/// replication, so a standalone server would answer before the flush.
fn durably(config: &MongodbConfig, topology: Topology, mut command: Document) -> Document {
    let members = if topology == Topology::Standalone { Bson::from(1) } else { Bson::from("majority") };
    command.insert("writeConcern", doc! { "w": members, "j": true });
    command.insert("maxTimeMS", time_limit_ms(config));
    command
}

fn fields(body: &Body) -> Document {
    doc! { "v": &body.id, "b": Binary { subtype: BinarySubtype::Generic, bytes: body.bytes.clone() } }
}

/// A statement that modifies the record if it has the `expected` version, or upserts it if it is expected to be absent.
pub(crate) fn swap(key: &str, expected: Option<&str>, body: &Body) -> Document {
    let fields = fields(body);
    match expected {
        Some(expected) => doc! { "q": { "_id": key, "v": expected }, "u": fields },
        None => doc! { "q": { "_id": key }, "u": { "$setOnInsert": fields }, "upsert": true },
    }
}

/// A statement that changes nothing, and matches the record if it has `version`, or any version for `None`.
pub(crate) fn look(key: &str, version: Option<&str>) -> Document {
    let mut filter = doc! { "_id": key };
    filter.extend(version.map(|version| ("v".to_owned(), version.into())));
    doc! { "q": filter, "u": { "$setOnInsert": { "v": "" } } }
}
