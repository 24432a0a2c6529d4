//! Removes the floors of free names: all of them on request, and old ones in the background.
//!
//! The background sweep is one `SCAN` that all clients share. Its cursor is in the server, so that short-lived clients
//! can each take one step.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{join, join_all};
use leasehold_core::{BackendContext, BackendError, BootTime, LeaseName};
use redis::Value;

use super::scan::{NAMES_AT_ONCE, START, Scan, all_of, cursor_of};
use crate::backend::{RedisBackend, at};
use crate::cluster::Cluster;
use crate::conn::connector::Purpose;
use crate::core::{Request, Store};
use crate::error::{Does, strange};
use crate::keys::What;
use crate::lease::calls::bad_floor;
use crate::lease::record::millis;
use crate::lease::scripts;

const OP: &str = "collect";
/// The sweep leaves a floor for this long after its grant: a name that has one is cheaper to acquire.
const KEPT_FOR: Duration = Duration::from_secs(10 * 60);
/// Between two passes, and after an error.
const REST: Duration = Duration::from_secs(5 * 60);
/// Keys that one step walks over, in about a millisecond of the server.
const SWEEP_STEP: usize = 1_000;
/// Between two steps of a pass that finds little.
const STEP_PAUSE: Duration = Duration::from_millis(250);
/// A step that removes this many floors is followed at once, so the sweep keeps up with a busy client.
const MANY: u64 = 100;
/// The cursor outlasts the gaps between weekly jobs, or their steps would all cover the same keys.
const CURSOR_TTL: Duration = Duration::from_secs(8 * 24 * 3600);
/// The longest that a step delays closing.
const CLOSING_LIMIT: Duration = Duration::from_millis(150);
/// How long one client's step keeps other clients from taking a timed one.
const TURN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Timed,
    /// It leaves a server that has just started alone.
    Closing,
}

impl RedisBackend {
    pub(super) async fn collect_all(&self) -> Result<u64, BackendError> {
        let (mut scan, mut removed) = (Scan::new(self, "", What::Floor), 0);
        while let Some(names) = scan.next(OP).await.map_err(|e| after_removing(removed, e))? {
            let batches = self.batches(&names, NAMES_AT_ONCE);
            let calls = batches.iter().map(|names| self.collect_in_slot(names)).collect();
            let counts = all_of(calls).await;
            // Other batches may have succeeded.
            removed += counts.map_err(BackendError::with_unknown_effect)?.into_iter().sum::<u64>();
        }
        Ok(removed)
    }

    async fn collect_in_slot(&self, names: &[&LeaseName]) -> Result<u64, BackendError> {
        let slot = names.first().map_or(0, |name| self.slot(name));
        at!(self, OP, slot, server => server.collect(Purpose::Calls, names, Duration::ZERO))
    }

    /// Makes this client take part in the sweep, until it is closed or dropped.
    pub(crate) fn join_sweep(&self) {
        self.store.sweeper.get_or_init(|| {
            let (context, cluster) = (&self.store.context, self.cluster.as_ref().map(Arc::downgrade));
            let sweeping =
                keep_sweeping(context.clone(), Arc::downgrade(&self.store), cluster, context.now() + REST);
            context.io().spawn(sweeping).abort_handle()
        });
    }

    /// The step of a client that may not live until its first timed one.
    pub(crate) async fn sweep_before_closing(&self) {
        if self.store.sweeper.get().is_some() {
            self.store.context.timeout(CLOSING_LIMIT, self.sweep(Step::Closing)).await;
        }
    }

    /// One step on each connected server. Returns the pause until the next.
    async fn sweep(&self, step: Step) -> Duration {
        let uptime = if step == Step::Closing { KEPT_FOR } else { Duration::ZERO };
        let mut servers = match &self.cluster {
            Some(cluster) => cluster.used_primaries(),
            None => vec![(0, Arc::clone(&self.store))],
        };
        servers.retain(|(_, server)| {
            server.renewals.open_wire().is_some_and(|wire| wire.server.uptime.is_none_or(|up| up >= uptime))
        });
        let steps: Vec<_> =
            servers.iter().map(|(slot, server)| self.sweep_server(server, *slot, step)).collect();
        // Nobody waits for the sweep, and the login may lack `SCAN`.
        join_all(steps).await.into_iter().flatten().min().unwrap_or(REST)
    }

    /// Uses the connection of renewals, which is open anyway. `slot` is the server's first.
    async fn sweep_server(
        &self,
        server: &Arc<Store>,
        slot: u16,
        step: Step,
    ) -> Result<Duration, BackendError> {
        let (key, purpose) = (server.keys.sweep_cursor(slot), Purpose::Renewals);
        let get = redis::cmd("GET").arg(&key).take();
        let cursor = match cursor_of(&server.command_for(OP, Does::Read, purpose, &get).await?) {
            // A pass has ended, and the next begins when this key expires.
            Some(START) => return Ok(REST),
            cursor => cursor.unwrap_or(START),
        };
        if step == Step::Timed && !server.takes_turn(&key).await? {
            return Ok(REST);
        }
        let (next, names) = server.scan(OP, purpose, "", What::Floor, cursor, SWEEP_STEP).await?;
        let life = millis(if next == START { REST } else { CURSOR_TTL });
        let set = redis::cmd("SET").arg(&key).arg(next).arg("PX").arg(life).take();
        let batches = self.batches(&names, NAMES_AT_ONCE);
        let calls = batches.iter().map(|names| server.collect(purpose, names, KEPT_FOR)).collect();
        let (saved, counts) = join(server.command_for(OP, Does::Write, purpose, &set), all_of(calls)).await;
        let removed: u64 = saved.and(counts)?.into_iter().sum();
        Ok(match next {
            START => REST,
            _ if removed >= MANY => Duration::ZERO,
            _ => STEP_PAUSE,
        })
    }
}

fn after_removing(removed: u64, error: BackendError) -> BackendError {
    if removed > 0 { error.with_unknown_effect() } else { error }
}

async fn keep_sweeping(
    context: BackendContext,
    store: Weak<Store>,
    cluster: Option<Weak<Cluster>>,
    mut due: BootTime,
) {
    let upgrade = || {
        let cluster = match &cluster {
            Some(cluster) => Some(cluster.upgrade()?),
            None => None,
        };
        Some(RedisBackend { store: store.upgrade()?, cluster })
    };
    loop {
        context.sleep_until(due).await;
        // Sleeps end at once when the watchdog has stopped.
        let Some(backend) = upgrade().filter(|_| context.now() >= due) else { return };
        let pause = backend.sweep(Step::Timed).await;
        due = context.now() + pause;
    }
}

impl Store {
    /// Whether this client may step. All clients wake together after a pass, and would each repeat every step.
    async fn takes_turn(self: &Arc<Self>, cursor: &str) -> Result<bool, BackendError> {
        let (key, purpose) = (format!("{cursor}:turn"), Purpose::Renewals);
        let claim =
            redis::cmd("SET").arg(&key).arg(&self.client_id).arg("NX").arg("PX").arg(millis(TURN)).take();
        if self.command_for(OP, Does::Write, purpose, &claim).await? != Value::Nil {
            return Ok(true);
        }
        let holder = self.command_for(OP, Does::Read, purpose, &redis::cmd("GET").arg(&key).take()).await?;
        Ok(!matches!(holder, Value::BulkString(id) if id != self.client_id.as_bytes()))
    }

    /// Removes the floors of those names of one slot that are free and were last granted `age` ago or earlier.
    async fn collect(
        self: &Arc<Self>,
        purpose: Purpose,
        names: &[&LeaseName],
        age: Duration,
    ) -> Result<u64, BackendError> {
        let mut run =
            Request::new(&scripts::COLLECT, 1 + 2 * names.len(), 2 + 2 * names.len(), 128 * names.len());
        run.arg(self.keys.namespace_in(names.first().map_or(0, |name| self.keys.slot_of(name))));
        for name in names {
            let keys = self.keys.of(name);
            run.arg(keys.key(What::Lease)).arg(keys.key(What::Floor));
        }
        run.arg(age.as_micros().to_string());
        // A replica has all of a script's writes, or none.
        run.is_forgettable = true;
        match self.run(self.new_call(OP), Does::Write, purpose, &run).await? {
            Value::Int(removed) => u64::try_from(removed).map_err(|_| bad_floor(OP, "namespace")),
            _ => Err(strange(OP, Does::Write)),
        }
    }
}
