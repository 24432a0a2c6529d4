//! What the recovery delay asks of a server: its incarnation, and a key for the clients' note.

use std::sync::Arc;

use futures_util::future::join;
use leasehold_backend_common::WithoutSecret as _;
use leasehold_backend_common::call::Call;
use leasehold_core::backend::{Forgetful, Incarnation};
use leasehold_core::{BackendError, LeaseName, async_trait};
use redis::Value;

use crate::backend::{RedisBackend, at};
use crate::conn::connector::Purpose;
use crate::conn::identity::Answers;
use crate::conn::server::{Look, Server};
use crate::conn::wire::micros;
use crate::core::{Request, Store};
use crate::error::{Does, strange};

const OP: &str = "acquire";

fn slot_of(incarnation: &Incarnation) -> u16 {
    u16::try_from(incarnation.shard).unwrap_or_default()
}

#[async_trait]
impl Forgetful for RedisBackend {
    fn incarnation(&self, name: &LeaseName) -> Option<Arc<Incarnation>> {
        match &self.cluster {
            None => self.store.conn.identity.latest(),
            Some(cluster) => cluster.known_store(self.slot(name))?.conn.identity.latest(),
        }
    }

    async fn recall(&self, incarnation: &Incarnation) -> Result<Option<Vec<u8>>, BackendError> {
        let slot = slot_of(incarnation);
        let note = self.read(OP, slot, redis::cmd("GET").arg(self.store.keys.server_note(slot))).await?;
        redis::from_redis_value(note).map_err(|_| strange(OP, Does::Read))
    }

    async fn remember(&self, incarnation: &Incarnation, note: &[u8]) -> Result<(), BackendError> {
        let slot = slot_of(incarnation);
        let set = redis::cmd("SET").arg(self.store.keys.server_note(slot)).arg(note).take();
        at!(self, OP, slot, server => server.write(OP, &set))
    }
}

impl Store {
    /// Runs an attempt, and reads the server's identity again in the same round trip.
    pub(crate) async fn run_identifying(
        self: &Arc<Self>,
        call: Call<'_>,
        attempt: &Request,
    ) -> Result<Value, BackendError> {
        let (answer, identified) =
            join(self.run(call, Does::Write, Purpose::Attempt, attempt), self.identify(call)).await;
        let answer = answer?;
        match identified {
            // Otherwise the attempt has moved to a new connection, whose handshake has read it.
            Err(e) if self.conn.identity.is_outdated(self.now()) => {
                Err(e.without_secret(self.config.password.as_ref()).with_unknown_effect())
            }
            _ => Ok(answer),
        }
    }

    async fn identify(self: &Arc<Self>, call: Call<'_>) -> Result<(), BackendError> {
        let (wire, identity) = (self.wire(call, Purpose::Attempt).await?, &self.conn.identity);
        let sent_at = self.now();
        if !identity.is_outdated(sent_at) {
            return Ok(());
        }
        let asked = identity.questions();
        let commands = [&[redis::cmd("INFO"), redis::cmd("TIME")], &asked.commands[..]].concat();
        let answers = wire.call_all(&commands, call).await.map_err(|e| e.into_error(OP, Does::Read))?;
        let (read, mut answers) = (sent_at..self.now(), answers.into_iter());
        let info = self.interpret(OP, Does::Read, &wire, Ok(answers.next().unwrap_or(Value::Nil)), "")?;
        let info: String = redis::from_redis_value(info).map_err(|_| strange(OP, Does::Read))?;
        let server = Server::read(&info);
        server.judge(OP, Look::Renewals, self.config.in_cluster())?;
        let clock_us = answers.next().as_ref().and_then(micros);
        identity.learn(&asked, Answers { clock_us, values: answers.collect(), read }, &server, &wire.watched);
        Ok(())
    }
}
