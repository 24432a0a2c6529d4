//! What `leasehold doctor` checks.

use futures_util::future::{try_join, try_join5};
use leasehold_backend_common::one_line;
use leasehold_core::{Diagnosis, Finding, Severity};
use leasehold_record::StoreError;
use mongodb::bson::{Bson, Document, doc};

use crate::config::Topology;
use crate::error::{self, BAD_VALUE, NO_SUCH_COLLECTION};
use crate::link::Link;

/// The collection has a default collation.
pub const COLLATION: Diagnosis = Diagnosis::new(
    "LH751",
    Severity::Error,
    "The collection has a collation, which can treat different names as one. Only one of those names can then be used.",
    "Choose another namespace, or create the collection again without a collation while no client runs.",
);

/// The collection has a TTL index.
pub const TTL_INDEX: Diagnosis = Diagnosis::new(
    "LH752",
    Severity::Warning,
    "The collection has a TTL index. If anything adds its date field to a record, the server deletes that record, even while the lease is held.",
    "Drop the index. Clients and `leasehold gc` remove unused records.",
);

/// The user cannot write records.
pub const CANNOT_WRITE: Diagnosis = Diagnosis::new(
    "LH753",
    Severity::Error,
    "The user may not write to the collection, so it cannot acquire leases.",
    "Grant the role that `leasehold init --print --role USER` prints.",
);

/// The user lacks a permission that leases can do without.
pub const LIMITED_ROLE: Diagnosis = Diagnosis::new(
    "LH754",
    Severity::Warning,
    "The user lacks a permission. Without remove, unused records stay. Without listIndexes, doctor cannot check the collection.",
    "Grant the role that `leasehold init --print --role USER` prints.",
);

/// The replica set has an arbiter.
pub const ARBITER: Diagnosis = Diagnosis::new(
    "LH755",
    Severity::Warning,
    "The replica set has an arbiter, which votes but confirms no write. The loss of one other member can then end all leases, although the set has a primary.",
    "Replace the arbiter with a member that holds data.",
);

/// The collection is capped.
pub const CAPPED: Diagnosis = Diagnosis::new(
    "LH756",
    Severity::Error,
    "The collection is capped. When it is full, the server deletes its oldest records, even while their leases are held.",
    "Choose another namespace, or create the collection again without a cap while no client runs.",
);

/// Expiry follows the routers' clocks.
pub const ROUTER_CLOCK: Diagnosis = Diagnosis::new(
    "LH757",
    Severity::Warning,
    "The user may not ask a shard for the time, so expiry follows the clock of each router. If that differs from a shard's or another router's by more than skew, a lease can expire early.",
    "Grant the action collStats on the collection. The role that `leasehold init --print --role USER` prints has it.",
);

/// All diagnoses of this store.
pub const DIAGNOSES: &[&Diagnosis] =
    &[&COLLATION, &TTL_INDEX, &CANNOT_WRITE, &LIMITED_ROLE, &ARBITER, &CAPPED, &ROUTER_CLOCK];

pub(crate) async fn deployment(link: &Link) -> Result<Vec<Finding>, StoreError> {
    let collection = link.config.collection();
    // Explaining a write checks its permissions, and changes nothing.
    let explain = |write: Document| ask(link, doc! { "explain": write, "verbosity": "queryPlanner" });
    let update = |is_upsert: bool| {
        explain(
            doc! { "update": &collection, "updates": [{ "q": { "_id": "" }, "u": {}, "upsert": is_upsert }] },
        )
    };
    let delete = explain(doc! { "delete": &collection, "deletes": [{ "q": { "_id": "" }, "limit": 1 }] });
    let (indexes, hello) = (ask(link, doc! { "listIndexes": &collection }), ask(link, doc! { "hello": 1 }));
    // Only a capped collection can be tailed. Listing its options would need a permission on the whole database.
    let tail = explain(doc! { "find": &collection, "tailable": true });
    // All of them share one timeout.
    let ((update, upsert, delete, indexes, hello), tail) =
        try_join(try_join5(update(false), update(true), delete, indexes, hello), tail).await?;

    let lacks = |action| format!("{action} is denied on {}.{collection}", link.config.lease_database());
    let mut findings = Vec::new();
    if upsert.is_none() {
        findings.push(CANNOT_WRITE.found(lacks(if update.is_none() { "update" } else { "insert" })));
    }
    for (action, reply) in [("remove", &delete), ("listIndexes", &indexes)] {
        findings.extend(reply.is_none().then(|| LIMITED_ROLE.found(lacks(action))));
    }
    let listed =
        indexes.as_ref().and_then(|reply| reply.get_document("cursor").ok()?.get_array("firstBatch").ok());
    findings.extend(listed.into_iter().flatten().filter_map(Bson::as_document).filter_map(of_index));
    if tail.as_ref().and_then(|reply| reply.get_document("queryPlanner").ok()).is_some_and(is_scan) {
        findings.push(CAPPED.found(format!("{collection} is capped")));
    }
    if hello.is_some_and(|hello| hello.contains_key("arbiters")) {
        findings.push(ARBITER.found("the primary lists an arbiter"));
    }
    if link.topology == (Topology::Sharded { has_shard_time: false }) {
        findings.push(ROUTER_CLOCK.found(lacks("collStats")));
    }
    Ok(findings)
}

/// The plan for a collection that does not exist has no scan. A router's plan contains those of its shards.
fn is_scan(planner: &Document) -> bool {
    planner.get_document("winningPlan").is_ok_and(|plan| {
        plan.get_str("stage").is_ok_and(|stage| stage == "COLLSCAN")
            || plan.get_array("shards").into_iter().flatten().filter_map(Bson::as_document).any(is_scan)
    })
}

/// The response, unless the command is denied. It is empty if the collection does not exist, or cannot be tailed.
async fn ask(link: &Link, command: Document) -> Result<Option<Document>, StoreError> {
    match link.try_run(&command).await? {
        Ok(reply) => Ok(Some(reply)),
        Err(error) => match error::code(&error) {
            _ if error::is_denial(&error) => Ok(None),
            Some(NO_SUCH_COLLECTION | BAD_VALUE) => Ok(Some(Document::new())),
            _ => Err(error::of_request(&error, &link.config)),
        },
    }
}

fn of_index(index: &Document) -> Option<Finding> {
    let name = one_line(index.get_str("name").ok()?, 200);
    if index.contains_key("expireAfterSeconds") {
        return Some(TTL_INDEX.found(format!("the index {name} has expireAfterSeconds")));
    }
    // The index on `_id` has the collection's collation.
    let locale = index.get_document("collation").ok()?.get_str("locale").ok()?;
    (name == "_id_" && locale != "simple")
        .then(|| COLLATION.found(format!("its locale is {}", one_line(locale, 50))))
}
