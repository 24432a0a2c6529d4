//! A store that only has compare-and-swap, with the product's own record layer in front of it.
//!
//! Every read and write is a message of its own, so writes arrive late, out of order, or without a reply.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use leasehold_core::{BackendContext, Clock, Effect, ErrorKind, LeaseBackend, LeaseName, OwnerId};
use leasehold_record::{
    Body, Options, Reading, RecordBackend, RecordStore, StoreError, Swap, Written, async_trait,
};

use crate::audit::Audited;
use crate::clock::{MachineClock, TrueTime};
use crate::cluster::Cluster;
use crate::counts::Counts;
use crate::net::Net;
use crate::replicas::Failovers;

/// What has to happen in a search of `records` that is to prove something.
pub(crate) const REQUIRED: &[&str] = &[
    "request lost: swap",
    "reply lost: swap",
    "reply broken: swap",
    "reply lost: read",
    "request overtook another",
    "request to a frozen store",
    "swap conflicted",
    "coarse clock",
    "batch read",
    "paused while holding",
    "crashed while holding",
    "process restarted",
    "wall clock stepped",
    "clock drifts",
    "renewed",
    "lost: expired",
    "acquire dropped",
    "acquire of unknown outcome",
    "stale write refused",
    "takeovers",
    "refusals",
];

/// A way in which a store breaks the contract of [`RecordStore`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreDefect {
    /// A write is applied whatever version it expects.
    IgnoresVersion,
    /// Half of the reads come from a replica that is 50 ms behind.
    StaleReads,
    /// One server's clock is 20 s further ahead than the store declares.
    UndeclaredSkew,
    /// A former primary's unproven readings are not marked as such.
    UnmarkedReads,
}

/// What the keys of the readers' mailboxes begin with.
const MAILBOX: &str = "queue/leasehold:renewals-";
const REPLICA_LAG_US: u64 = 50_000;
const UNDECLARED_SKEW_US: u64 = 20_000_000;

/// Every write of each key, with the store's time.
pub(crate) type Contents = BTreeMap<String, Vec<(u64, Body)>>;
type Log = Arc<dyn Fn(fmt::Arguments<'_>) + Send + Sync>;

/// Clones share the records.
#[derive(Clone)]
pub(crate) struct Records {
    contents: Arc<Mutex<Contents>>,
    time: TrueTime,
    clock: Arc<MachineClock>,
    /// A process whose server has a slow clock, and by how many microseconds.
    slow: Arc<OnceLock<(usize, u64)>>,
    net: Net,
    failovers: Option<Arc<Mutex<Failovers>>>,
    /// The primary's records, if these are a former primary's.
    successor: Option<Arc<Mutex<Contents>>>,
    /// The first answer that the primary's records contradict.
    pub(crate) broken: Arc<OnceLock<String>>,
    pub(crate) options: Options,
    pub(crate) defect: Option<StoreDefect>,
    /// Is told of each request when it arrives.
    pub(crate) log: Option<Log>,
}

impl Records {
    pub(crate) fn draw(cluster: &mut Cluster, timeout: Duration) -> Self {
        let (mut options, rng) = (Options::new("sim-records"), &mut cluster.rng);
        (options.op_timeout, options.has_queue) = (timeout, rng.bool());
        options.keys_per_read = if rng.bool() { 64 } else { 1 };
        options.keys_per_write = options.keys_per_read;
        // As on MySQL and MongoDB. The store never crashes, so this tests only the extra reads.
        options.has_early_visibility = options.keys_per_read > 1;
        options.poll_interval = Duration::from_millis(250);
        if rng.bool() {
            Counts::add("coarse clock");
            options.clock_resolution = Duration::from_secs(1);
            options.clock_skew = Duration::from_millis(rng.u64(..=1_000));
        }
        let queue = if options.has_queue { "store with a queue" } else { "store without a queue" };
        Counts::add_for(queue, if options.keys_per_read > 1 { "batch reads" } else { "single reads" });
        let (clock, net) = (Arc::clone(&cluster.store_clock), cluster.net.clone());
        Records {
            contents: Arc::default(),
            time: cluster.time.clone(),
            clock,
            slow: Arc::default(),
            net,
            failovers: None,
            successor: None,
            broken: Arc::default(),
            options,
            defect: None,
            log: None,
        }
    }

    /// Adds unproven reads and failovers. With batch reads, a client has so few connections that its calls share requests.
    pub(crate) fn replicate(&mut self, cluster: &mut Cluster) {
        self.failovers = Some(Arc::new(Mutex::new(Failovers::new(&cluster.plan, cluster.rng.fork()))));
        if self.options.keys_per_read > 1 {
            (self.options.connections, self.options.calls_per_request) = (1, 8);
        }
    }

    /// The former primary, if the request that arrives now goes there.
    fn former(&self) -> Option<Records> {
        let mut failovers = self.failovers.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
        let contents = failovers.route(self.time.get(), &self.lock())?;
        Some(Records { contents, successor: Some(Arc::clone(&self.contents)), ..self.clone() })
    }

    pub(crate) fn backend(&self, process: usize, context: BackendContext) -> RecordBackend {
        let connection = Connection { records: Arc::new(self.clone()), process, context: context.clone() };
        let connect = move || std::future::ready(Ok(connection.clone()));
        RecordBackend::lazy(self.options.clone(), context, connect).expect("valid options")
    }

    /// As [`Records::backend`]. If the store is replicated, its answers are checked.
    pub(crate) fn audited(&self, process: usize, context: BackendContext) -> Arc<dyn LeaseBackend> {
        let backend = self.backend(process, context);
        match self.failovers {
            Some(_) => Arc::new(Audited::new(backend, self.clone())),
            None => Arc::new(backend),
        }
    }

    pub(crate) fn lease(&self, name: &LeaseName) -> Option<Body> {
        Some(self.lock().get(&format!("lease/{}", name.as_str()))?.last()?.1.clone())
    }

    pub(crate) fn age_of(&self, stamp_us: u64) -> Duration {
        Duration::from_micros(self.clock.unix_micros().saturating_sub(stamp_us))
    }

    /// Describes a record that has an unexpired grant or waiter.
    pub(crate) fn blocked_name(&self) -> Option<String> {
        let now_us = self.clock.unix_micros();
        self.lock().iter().find_map(|(key, writes)| {
            let (_, body) = writes.last()?;
            let held_until = body.holder.as_ref().map(|it| it.stamp_us + it.ttl.as_micros() as u64);
            let until = waiters(key, body).into_iter().chain(held_until).max()?;
            (now_us < until).then(|| format!("{key:?} is in use"))
        })
    }

    /// How long the record of `name` still lists the reader with this fingerprint, by the true time that its stamp may stand
    /// for. A label would not do: the entry of an abandoned attempt has the same.
    pub(crate) fn time_of_reader(&self, name: &str, fingerprint: &str) -> Duration {
        let contents = self.lock();
        let end_us = contents.get(&format!("lease/{name}")).and_then(|writes| {
            let (_, readers) = str::from_utf8(&writes.last()?.1.bytes).ok()?.split_once("\"readers\":[{")?;
            let reader = readers.split("\"owner\":\"").find(|reader| {
                let owner = reader.split('"').next().and_then(OwnerId::from_hex);
                owner.is_some_and(|owner| owner.fingerprint() == fingerprint)
            })?;
            let field = |name| reader.split_once(name)?.1.split(',').next()?.parse::<u64>().ok();
            Some(field("\"stamp_us\":")? + field("\"ttl_ns\":")? / 1_000)
        });
        let end = end_us.map(|us| Duration::from_micros(us) + self.options.clock_resolution);
        end.unwrap_or_default().saturating_sub(Duration::from_micros(self.clock.unix_micros()))
    }

    pub(crate) fn move_to_slow_server(&self, process: usize, behind_us: u64) {
        self.slow.set((process, behind_us)).expect("one move per run");
    }

    /// Deletes a record behind the clients' backs, and returns whether there was one.
    pub(crate) fn delete(&self, key: &str) -> bool {
        self.lock().remove(key).is_some()
    }

    fn behind_us(&self, process: usize) -> u64 {
        self.slow.get().filter(|(slow, _)| *slow == process).map_or(0, |(_, behind_us)| *behind_us)
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has(&self, defect: StoreDefect) -> bool {
        self.defect == Some(defect)
    }

    /// One of two servers answers, and the second one's clock is ahead.
    fn read(&self, process: usize, key: &str) -> Reading {
        let [resolution, skew] =
            [self.options.clock_resolution, self.options.clock_skew].map(|it| it.as_micros() as u64);
        let skew = skew + if self.has(StoreDefect::UndeclaredSkew) { UNDECLARED_SKEW_US } else { 0 };
        let (true_us, is_second) = (self.clock.unix_micros(), fastrand::bool());
        let now_us = true_us - self.behind_us(process) + if is_second { skew } else { 0 };
        let lag = if is_second && self.has(StoreDefect::StaleReads) { REPLICA_LAG_US } else { 0 };
        let contents = self.lock();
        let found = contents.get(key).and_then(|writes| writes.iter().rfind(|(at, _)| at + lag <= true_us));
        let found = found.map(|(_, body)| (body.id.clone(), body.bytes.clone()));
        Reading::new(found, now_us - now_us % resolution)
    }

    fn read_all(&self, process: usize, keys: &[String]) -> Vec<Reading> {
        assert!(keys.len() <= self.options.keys_per_read, "too many keys in one read");
        self.log(format_args!("p{process} read {keys:?}"));
        keys.iter().map(|key| self.read(process, key)).collect()
    }

    fn read_unproven(&self, process: usize, keys: &[String]) -> Vec<Reading> {
        let mut readings = self.read_all(process, keys);
        for (key, reading) in keys.iter().zip(&mut readings) {
            reading.is_unproven = !self.has(StoreDefect::UnmarkedReads);
            let Some(primary) = &self.successor else { continue };
            let primary = primary.lock().unwrap_or_else(PoisonError::into_inner);
            let ids: Vec<&String> =
                primary.get(key).into_iter().flatten().map(|(_, body)| &body.id).collect();
            match reading.found.as_ref().map(|(id, _)| id) {
                Some(id) if !ids.contains(&id) => Counts::add_for("unproven read", "rolled back"),
                id if id != ids.last().copied() => Counts::add_for("unproven read", "outdated"),
                _ => {}
            }
        }
        readings
    }

    fn log(&self, request: fmt::Arguments<'_>) {
        if let Some(log) = &self.log {
            log(format_args!(
                "{request}{}",
                if self.successor.is_some() { " on a former primary" } else { "" }
            ));
        }
    }

    fn write(&self, process: usize, key: &str, expected: Option<&String>, body: &Body) -> Written {
        let written = self.swap(key, expected, body);
        if written != Written::Conflict && self.behind_us(process) > 0 {
            Counts::add("write through a slow server");
        }
        if self.log.is_some() {
            let verb = if written == Written::Conflict { "conflicts with" } else { "writes" };
            self.log(format_args!("p{process} {verb} {}", String::from_utf8_lossy(&body.bytes)));
        }
        written
    }

    fn swap(&self, key: &str, expected: Option<&String>, body: &Body) -> Written {
        let mut contents = self.lock();
        let writes = contents.entry(key.to_owned()).or_default();
        if writes.last().map(|(_, last)| &last.id) != expected && !self.has(StoreDefect::IgnoresVersion) {
            Counts::add("swap conflicted");
            return Written::Conflict;
        }
        if waiters(key, body).len() > 1 {
            Counts::add("several waiters queued");
        }
        if key.starts_with(MAILBOX) {
            Counts::add("renewal posted");
        }
        if key == "meta" && String::from_utf8_lossy(&body.bytes).contains("\"length_us\":") {
            Counts::add("pause requested");
        }
        writes.push((self.clock.unix_micros(), body.clone()));
        Written::Done(body.id.clone())
    }
}

/// When the waiters of a queue record expire. The entry of a pause is none, and is never removed before its expiry.
fn waiters(key: &str, body: &Body) -> Vec<u64> {
    let is_queue = key.starts_with("queue/") && !key.starts_with(MAILBOX);
    let json = if is_queue { String::from_utf8_lossy(&body.bytes) } else { "".into() };
    let json = json.replace("\"pause\",\"expires_us\":", "");
    let times = json.split("\"expires_us\":").skip(1).filter_map(|rest| rest.split([',', '}']).next());
    times.map(|time| time.parse().expect("a number")).collect()
}

#[derive(Clone)]
struct Connection {
    records: Arc<Records>,
    process: usize,
    context: BackendContext,
}

impl Connection {
    /// A former primary applies the request too, but fails if its result `needs_majority`.
    async fn ask<T: Send + 'static>(
        &self,
        op: &'static str,
        apply: impl FnOnce(&Records) -> T + Send + 'static,
        needs_majority: fn(&T) -> bool,
    ) -> Result<T, StoreError> {
        let (records, timeout) = (Arc::clone(&self.records), self.records.options.op_timeout);
        let arrive = move || match records.former() {
            Some(former) => Some(apply(&former)).filter(|result| !needs_majority(result)),
            None => Some(apply(&records)),
        };
        let answer = self.records.net.ask(self.process, &self.context, timeout, op, arrive).await;
        let answer = answer.map_err(|error| match error.effect() {
            Effect::None => StoreError::refused(error.kind(), error.message()),
            Effect::Unknown => StoreError::unknown(error.kind(), error.message()),
        })?;
        answer.ok_or_else(|| {
            Counts::add_for("former primary", "no majority");
            StoreError::unknown(ErrorKind::Unavailable, "the server is no longer the primary")
        })
    }
}

#[async_trait]
impl RecordStore for Connection {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        Ok(self.read_many(&[key.to_owned()]).await?.remove(0))
    }

    async fn read_durably(&mut self, key: &str) -> Result<Reading, StoreError> {
        Counts::add("durable read");
        self.read(key).await
    }

    async fn read_many(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        if keys.len() > 1 {
            Counts::add("batch read");
        }
        let (process, keys) = (self.process, keys.to_vec());
        self.ask("read", move |records| records.read_all(process, &keys), |_| true).await
    }

    async fn read_unproven(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        if self.records.failovers.is_none() {
            return self.read_many(keys).await;
        }
        // No single call of these workloads reads the queues of two names without a proof.
        if keys.iter().filter(|key| key.starts_with("queue/") && !key.starts_with(MAILBOX)).count() > 1 {
            Counts::add("combined read");
        }
        let (process, keys) = (self.process, keys.to_vec());
        self.ask("read", move |records| records.read_unproven(process, &keys), |_| false).await
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        let (process, key, body) = (self.process, key.to_owned(), body.clone());
        let expected = expected.map(str::to_owned);
        let swap = move |records: &Records| records.write(process, &key, expected.as_ref(), &body);
        self.ask("swap", swap, |written| *written != Written::Conflict).await
    }

    async fn write_many(
        &mut self,
        swaps: &[Swap],
        then: &[String],
    ) -> Result<(Vec<Result<Written, StoreError>>, Vec<Reading>), StoreError> {
        let keys: BTreeSet<&String> = swaps.iter().map(|swap| &swap.key).collect();
        let is_of_one_kind = swaps.iter().all(|swap| swap.expected.is_some() == swaps[0].expected.is_some());
        assert!(keys.len() == swaps.len() && is_of_one_kind, "writes that cannot be combined");
        if fastrand::u32(..8) == 0 {
            Counts::add("combined swap refused");
            return Err(StoreError::throttled("a record is locked", None));
        }
        let (process, swaps, then) = (self.process, swaps.to_vec(), then.to_vec());
        let apply = move |records: &Records| {
            let swap = |it: &Swap| records.write(process, &it.key, it.expected.as_ref(), &it.body);
            (swaps.iter().map(swap).collect::<Vec<_>>(), records.read_all(process, &then))
        };
        let is_any_done = |(all, _): &(Vec<Written>, _)| all.iter().any(|one| *one != Written::Conflict);
        let (written, readings) = self.ask("swap", apply, is_any_done).await?;
        Counts::add(if written.contains(&Written::Conflict) {
            "combined swap with a conflict"
        } else {
            "combined swap"
        });
        Ok((written.into_iter().map(Ok).collect(), readings))
    }

    async fn list(&mut self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        let from = from.to_owned();
        let list = move |records: &Records| {
            let contents = records.lock();
            let present = contents.range(from..).filter(|(_, writes)| !writes.is_empty());
            present.map(|(key, _)| key.clone()).take(limit).collect::<Vec<_>>()
        };
        self.ask("list", list, |_| true).await
    }

    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        let (process, key, expected) = (self.process, key.to_owned(), expected.to_owned());
        let delete = move |records: &Records| {
            let is_current = records
                .lock()
                .get(&key)
                .and_then(|it| it.last())
                .is_some_and(|(_, last)| last.id == expected);
            let is_deleted = is_current && records.delete(&key);
            if is_deleted && key.starts_with("values/") && key.contains("limit") {
                Counts::add("limit removed");
            }
            records.log(format_args!("p{process} deletes {key:?}: {is_deleted}"));
            is_deleted
        };
        self.ask("delete", delete, |is_deleted| *is_deleted).await
    }
}
