//! Several clients ask for one name at the same moment.
//!
//! A server or a proxy can honour the condition of each single write, and still accept two that arrive together.

use std::fmt;
use std::time::{Duration, Instant};

use leasehold::backend::Finding;
use leasehold::{Lease, LeaseClient};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::trips::PREFIX;
use crate::output::known;

/// Each has connections of its own.
pub(super) const CLIENTS: usize = 4;
const ROUNDS: usize = 24;
/// The first round on a name creates its record, and the later ones replace it.
const NAMES: usize = 4;
/// A slow store gets fewer rounds.
const TIME_MAX: Duration = Duration::from_secs(10);

/// The outcome of all rounds.
#[derive(Debug, Default)]
pub(super) struct Race {
    clients: usize,
    /// The rounds in which at least two clients got an answer, and at least one a grant.
    rounds: usize,
    violation: Option<String>,
    /// The last reason why a client took no part.
    obstacle: Option<String>,
}

impl Race {
    /// `obstacle` says why there are fewer than [`CLIENTS`] clients.
    pub(super) async fn run(clients: &[LeaseClient], ttl: Duration, obstacle: Option<String>) -> Self {
        let mut race = Race { clients: clients.len(), obstacle, ..Race::default() };
        let began = Instant::now();
        for round in 0..ROUNDS {
            if clients.len() < 2 || race.violation.is_some() || began.elapsed() > TIME_MAX {
                break;
            }
            for lease in race.round(clients, &format!("{PREFIX}race-{}", round % NAMES), ttl).await {
                // The round trips have shown that releases work, and a lease that stays expires.
                let _ = lease.release().await;
            }
        }
        race
    }

    async fn round(&mut self, clients: &[LeaseClient], name: &str, ttl: Duration) -> Vec<Lease> {
        let locks = clients.iter().map(|client| client.lock(name).ttl(ttl));
        let attempts: JoinSet<_> = locks.map(|lock| async move { lock.try_acquire().await }).collect();
        let (mut leases, mut refused) = (Vec::new(), 0);
        for answer in attempts.join_all().await {
            match answer {
                Ok(lease) => leases.push(lease),
                Err(error) if error.is_held() => refused += 1,
                Err(error) => self.obstacle = Some(error.to_string()),
            }
        }
        // A grant may follow one that has expired meanwhile.
        let holders = leases.iter().filter(|lease| lease.check().is_ok()).count();
        self.rounds += usize::from(holders > 0 && holders + refused > 1);
        if holders > 1 {
            self.violation =
                Some(format!("{holders} of {} clients held {name:?} at the same time", clients.len()));
        }
        leases
    }

    pub(super) fn finding(&self) -> Option<Finding> {
        if let Some(violation) = &self.violation {
            return Some(known::TWO_GRANTS.found(violation));
        }
        let why = self.obstacle.as_deref().unwrap_or("no client was granted a scratch name");
        (self.rounds == 0).then(|| known::NOT_RACED.found(why))
    }

    pub(super) fn json(&self) -> Value {
        json!({ "clients": self.clients, "rounds": self.rounds })
    }
}

impl fmt::Display for Race {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} round(s) of {} simultaneous client(s)", self.rounds, self.clients)
    }
}
