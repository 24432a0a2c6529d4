//! The commands on the collection. They are written out, so that no default of the driver or the server applies.

use leasehold_record::Body;
use mongodb::bson::spec::BinarySubtype;
use mongodb::bson::{Binary, Bson, Document, Timestamp, doc};

use crate::config::{MongodbConfig, Topology};

/// The server gives up just before the client. Otherwise each command would cost a connection while writes are locked or a
/// majority is missing, and abandoned ones would pile up. Zero would mean no limit.
fn time_limit_ms(config: &MongodbConfig) -> i64 {
    i64::try_from(config.op_timeout.as_millis() * 7 / 8).unwrap_or(i64::MAX).max(1)
}

/// A linearizable read ends with a write to a majority, which proves that the server was still the primary. A standalone
/// server refuses that level, and has no stale data.
fn read_concern(topology: Topology) -> Document {
    doc! { "level": if topology == Topology::Standalone { "local" } else { "linearizable" } }
}

/// Returns `{now, found: [DOCUMENT]}` for each key, in order.
///
/// One query for all keys would read them in the index's order, and could change its snapshot in between.
pub(crate) fn read(config: &MongodbConfig, topology: Topology, keys: &[String]) -> Document {
    let collection = config.collection();
    let pipeline = [
        // These yield one document, even if the collection does not exist.
        doc! { "$match": { "_id": "" } },
        doc! { "$facet": { "none": [{ "$limit": 1 }] } },
        doc! { "$project": { "now": "$$NOW", "key": { "$literal": keys } } },
        doc! { "$unwind": "$key" },
        doc! { "$lookup": { "from": &collection, "localField": "key", "foreignField": "_id", "as": "found" } },
    ];
    doc! {
        "aggregate": collection,
        "pipeline": pipeline.as_slice(),
        // With room for one more, the server sees the end and keeps no cursor.
        "cursor": { "batchSize": i64::try_from(keys.len() + 1).unwrap_or(i64::MAX) },
        "readConcern": read_concern(topology),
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
pub(crate) fn read_nothing(config: &MongodbConfig, topology: Topology) -> Document {
    doc! {
        "find": config.collection(),
        "filter": { "_id": "" },
        "readConcern": read_concern(topology),
        "maxTimeMS": time_limit_ms(config),
    }
}

/// Lists keys. Only reads of single documents are linearizable, so on a replica set it reads `after` such a read.
pub(crate) fn list(config: &MongodbConfig, from: &str, limit: usize, after: Option<Timestamp>) -> Document {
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
        "readConcern": match after {
            Some(time) => doc! { "level": "majority", "afterClusterTime": time },
            None => read_concern(Topology::Standalone),
        },
        "maxTimeMS": time_limit_ms(config),
    }
}

/// Applies the statements in order, each atomically.
pub(crate) fn update(config: &MongodbConfig, topology: Topology, statements: Vec<Document>) -> Document {
    durably(config, topology, doc! { "update": config.collection(), "updates": statements, "ordered": true })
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

/// A statement that modifies the record if it has the `expected` version, or upserts it if it is expected to be absent.
pub(crate) fn swap(key: &str, expected: Option<&str>, body: &Body) -> Document {
    let fields =
        doc! { "v": &body.id, "b": Binary { subtype: BinarySubtype::Generic, bytes: body.bytes.clone() } };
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
