//! Walks over the names that have a key of one kind. Each request has its own timeout.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt};
use leasehold_core::{BackendError, LeaseName};
use redis::Value;

use crate::backend::RedisBackend;
use crate::cluster::All;
use crate::conn::connector::Purpose;
use crate::core::Store;
use crate::error::{Does, strange};
use crate::keys::What;

/// Keys that the server walks over in one step, which blocks it for a few milliseconds.
const SCAN_STEP: usize = 5_000;
/// Names that are looked at, raised or collected in one script.
pub(super) const NAMES_AT_ONCE: usize = 200;
/// Scripts that are under way at a time. A cluster needs one for each slot.
const SCRIPTS_AT_ONCE: usize = 64;
/// Where the walk over a server begins, and what it says at the end.
pub(super) const START: u64 = 0;

/// Runs the calls, some at a time, and returns their answers in order.
pub(super) async fn all_of<T>(
    calls: Vec<impl Future<Output = Result<T, BackendError>>>,
) -> Result<Vec<T>, BackendError> {
    futures_util::stream::iter(calls).buffered(SCRIPTS_AT_ONCE).try_collect().await
}

/// A walk over all servers, a piece at a time; some names may come twice.
pub(super) struct Scan<'a> {
    backend: &'a RedisBackend,
    prefix: &'a str,
    what: What,
    /// None before the first piece.
    all: Option<All>,
    /// How many servers are done.
    done: usize,
    /// Where the walk over the next one stands.
    cursor: u64,
}

impl<'a> Scan<'a> {
    pub(super) fn new(backend: &'a RedisBackend, prefix: &'a str, what: What) -> Self {
        Scan { backend, prefix, what, all: None, done: 0, cursor: START }
    }

    /// The next piece, which may be empty; none when the walk is over. An error where a name may have been missed.
    pub(super) async fn next(&mut self, op: &'static str) -> Result<Option<Vec<LeaseName>>, BackendError> {
        if self.all.is_none() {
            self.all = Some(self.backend.all(op).await?);
        }
        let Some(all) = &self.all else { return Ok(None) };
        let Some(server) = all.servers.get(self.done) else { return Ok(None) };
        let (next, names) =
            server.scan(op, Purpose::Calls, self.prefix, self.what, self.cursor, SCAN_STEP).await?;
        self.cursor = next;
        if next == START {
            self.done += 1;
            if self.done == all.servers.len() {
                all.stayed(op).await?;
            }
        }
        Ok(Some(names))
    }
}

impl Store {
    /// One step over `count` keys: the next cursor, and the names that were found.
    pub(super) async fn scan(
        self: &Arc<Self>,
        op: &'static str,
        purpose: Purpose,
        prefix: &str,
        what: What,
        cursor: u64,
        count: usize,
    ) -> Result<(u64, Vec<LeaseName>), BackendError> {
        let mut command = redis::cmd("SCAN");
        command.arg(cursor).arg("MATCH").arg(self.keys.pattern(prefix, what)).arg("COUNT").arg(count);
        let answer = self.command_for(op, Does::Read, purpose, &command).await?;
        let strange = || strange(op, Does::Read);
        let Value::Array(parts) = answer else { return Err(strange()) };
        let [next, Value::Array(keys)] = &parts[..] else { return Err(strange()) };
        let name = |key: &Value| match key {
            Value::BulkString(key) => self.keys.name_of(std::str::from_utf8(key).ok()?, what),
            _ => None,
        };
        Ok((cursor_of(next).ok_or_else(strange)?, keys.iter().filter_map(name).collect()))
    }
}

pub(super) fn cursor_of(answer: &Value) -> Option<u64> {
    let Value::BulkString(digits) = answer else { return None };
    std::str::from_utf8(digits).ok()?.parse().ok()
}
