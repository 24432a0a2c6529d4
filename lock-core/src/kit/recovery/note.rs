//! What clients remember about a server, and what a new incarnation makes of it. There is no I/O here.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::backend::{Incarnation, Promotion, Replication};
use crate::kit::events::ms;

/// The stored note, as JSON. Later releases may add fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Note {
    process: String,
    lineage: String,
    /// By the server's clock, since when no acknowledged write was lost.
    since_ms: u64,
    /// The process that clients found without any sign of an earlier one, until writes may have been lost.
    first: Option<String>,
    survives_restart: bool,
    survives_failover: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    stream: String,
}

impl Note {
    /// The note for `server`, given the `stored` one and the one that this client has `known`.
    pub(super) fn of(server: &Incarnation, stored: Option<&Note>, known: Option<&Note>) -> Note {
        // The note is gone, or another client has taken an emptied server for a new one.
        let is_emptied =
            known.is_some_and(|known| stored.is_none_or(|it| it.first.is_some() && it.first != known.first));
        let last = if is_emptied { known } else { stored };
        let as_primary = match server.promotion {
            Promotion::Ago(at_least) => at_least,
            Promotion::Never | Promotion::Unknown => server.uptime,
        };
        let ago = |age: Duration| server.clock_ms.saturating_sub(ms(age));
        let (since_ms, first) = match last {
            None => {
                let is_first = !matches!(server.promotion, Promotion::Ago(_));
                (ago(as_primary), is_first.then(|| server.process.clone()))
            }
            Some(last) if last.is_of(server) || (!is_emptied && last.is_intact_on(server)) => {
                (last.since_ms.min(server.clock_ms), last.first.clone())
            }
            Some(last) if last.lineage != server.lineage && server.promotion == Promotion::Unknown => {
                (server.clock_ms, None)
            }
            Some(_) => (ago(as_primary), None),
        };
        let survives_failover = match server.replication {
            Replication::Asynchronous => false,
            Replication::Synchronous => true,
            Replication::AwaitedByClient => {
                last.is_none_or(|last| !last.is_of(server) || last.survives_failover)
            }
        };
        Note {
            process: server.process.clone(),
            lineage: server.lineage.clone(),
            since_ms,
            first,
            survives_restart: server.survives_restart,
            survives_failover,
            stream: if survives_failover { server.stream.clone() } else { String::new() },
        }
    }

    /// A note that cannot be read counts as missing.
    pub(super) fn decode(stored: Option<&[u8]>) -> Option<Note> {
        serde_json::from_slice(stored?).ok()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Whether nothing shows that the server has had a predecessor. It is then new, or has lost all its data.
    pub(super) fn is_first(&self) -> bool {
        self.first.is_some()
    }

    /// For how long `server` had lost no grant when it was read. `None` for a new local server.
    pub(super) fn age(&self, server: &Incarnation) -> Option<Duration> {
        if self.is_first() && server.is_local {
            return None;
        }
        let noted = Duration::from_millis(server.clock_ms.saturating_sub(self.since_ms));
        let shown = match server.promotion {
            Promotion::Ago(at_least) => at_least,
            Promotion::Never => server.uptime,
            Promotion::Unknown => Duration::ZERO,
        };
        Some(noted.max(shown))
    }

    fn is_of(&self, server: &Incarnation) -> bool {
        self.process == server.process && self.lineage == server.lineage
    }

    /// Whether `server` has everything that the incarnation of this note has acknowledged.
    fn is_intact_on(&self, server: &Incarnation) -> bool {
        if self.lineage == server.lineage {
            self.survives_restart && server.survives_restart
        } else {
            // A replica that has restarted since, or has copied a restarted primary, may have lost what it had received.
            self.survives_failover
                && matches!(server.promotion, Promotion::Ago(_))
                && self.stream == server.follows
        }
    }
}
