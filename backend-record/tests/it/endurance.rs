//! The endurance group in small, on a record store in memory whose requests take time and can be refused.

mod matrix;
mod pooled;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use leasehold_conformance::endurance::{self, Condition, Misconduct, ServerControl, Sizes};
use leasehold_conformance::{Outcome, Store, Suite};
use leasehold_core::{BackendContext, BootTime, Durability, ErrorKind};
use leasehold_record::{
    Body, Options, Reading, RecordBackend, RecordStore, Replacement, StoreError, Written, async_trait,
};
use parking_lot::Mutex;

use crate::support::{Connection, Memory};

const RETRY_AFTER: Duration = Duration::from_secs(3);

#[derive(Default)]
struct State {
    outage: Option<Condition>,
    /// By how much, and one reply in how many.
    delay: Option<(Duration, u32)>,
    seen: Misconduct,
    restart_loses_a_grant: bool,
    writes: u32,
}

#[derive(Clone)]
struct Server {
    store: Memory,
    state: Arc<Mutex<State>>,
}

impl Server {
    fn new(options: Options) -> Self {
        Server { store: Memory { options, contents: Arc::default() }, state: Arc::default() }
    }
}

#[async_trait]
impl ServerControl for Server {
    fn sizes(&self) -> Option<Sizes> {
        Some(Sizes::small())
    }

    fn pause_time(&self) -> bool {
        // The case has this thread to itself, and the product draws its jitter there.
        fastrand::seed(
            std::env::var("LEASEHOLD_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number")),
        );
        tokio::time::pause();
        true
    }

    fn offers(&self, _: Condition) -> Result<(), &'static str> {
        Ok(())
    }

    async fn begin(&self, condition: Condition) -> Result<(), String> {
        if condition == Condition::Restart && self.state.lock().restart_loses_a_grant {
            let records = &mut self.store.contents.lock().records;
            let key = records.keys().find(|key| key.starts_with("lease/")).cloned();
            records.remove(&key.expect("a grant"));
        }
        match condition {
            Condition::Delay { by, one_in } => self.state.lock().delay = Some((by, one_in)),
            outage => self.state.lock().outage = Some(outage),
        }
        Ok(())
    }

    async fn end(&self, _: Condition) -> Result<Misconduct, String> {
        let mut state = self.state.lock();
        state.outage = None;
        Ok(std::mem::take(&mut state.seen))
    }

    fn has_size(&self) -> bool {
        true
    }

    async fn size(&self) -> Result<u64, String> {
        Ok(self.store.contents.lock().records.len() as u64)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Defect {
    /// Only the long pages of `gc` have keys.
    CleanUpFindsNothing,
    DeleteLosesTheFloor,
    RestartLosesAGrant,
    /// A correct store may do this.
    ThrottlesOneWrite,
}

struct Remote {
    defect: Option<Defect>,
    inner: Connection,
    state: Arc<Mutex<State>>,
    context: BackendContext,
    /// The end of the last `Retry-After`.
    quiet_until: BootTime,
}

impl Remote {
    /// One round trip, in which the server applies `request` unless it refuses it.
    async fn trip<T>(
        &mut self,
        is_write: bool,
        request: impl AsyncFnOnce(&mut Connection) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let (now, outage, delay, writes) = {
            let (now, mut state) = (self.context.now(), self.state.lock());
            state.seen.early_requests += u64::from(now < self.quiet_until);
            state.writes += u32::from(is_write);
            (now, state.outage, state.delay, state.writes)
        };
        let result = match outage {
            Some(Condition::Denial) => Err(StoreError::refused(ErrorKind::PermissionDenied, "denied")),
            Some(Condition::Throttling) => {
                self.quiet_until = now + RETRY_AFTER;
                Err(StoreError::throttled("slow down", Some(RETRY_AFTER)))
            }
            Some(Condition::BlockedWrites) if is_write => Err(StoreError::throttled("locked", None)),
            Some(Condition::Restart) => Err(StoreError::unknown(ErrorKind::Unavailable, "reset")),
            None if is_write && writes == 20 && self.defect == Some(Defect::ThrottlesOneWrite) => {
                Err(StoreError::throttled("slow down", Some(RETRY_AFTER)))
            }
            _ => request(&mut self.inner).await,
        };
        if let Some((by, _)) = delay.filter(|(by, one_in)| !by.is_zero() && fastrand::u32(..*one_in) == 0) {
            self.context.sleep(by).await;
        }
        result
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.seen.dropped_connections += u64::from(state.outage.is_some());
    }
}

#[async_trait]
impl RecordStore for Remote {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        self.trip(false, async |store| store.read(key).await).await
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        self.trip(true, async |store| store.write(key, expected, body).await).await
    }

    async fn read_many(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        self.trip(false, async |store| store.read_many(keys).await).await
    }

    async fn replace_many(&mut self, records: &[Replacement]) -> Result<usize, StoreError> {
        self.trip(true, async |store| store.replace_many(records).await).await
    }

    async fn list(&mut self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        let limit = if self.defect == Some(Defect::CleanUpFindsNothing) && limit < 512 { 0 } else { limit };
        self.trip(false, async |store| store.list(from, limit).await).await
    }

    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        if self.defect == Some(Defect::DeleteLosesTheFloor) {
            self.inner.store.contents.lock().records.remove("meta");
        }
        self.trip(true, async |store| store.delete(key, expected).await).await
    }
}

fn store(options: Options, defect: Option<Defect>) -> Store {
    let server = Server::new(options);
    server.state.lock().restart_loses_a_grant = defect == Some(Defect::RestartLosesAGrant);
    let control = server.clone();
    let connect = move |context: BackendContext| {
        let Server { store, state } = server.clone();
        RecordBackend::connect(store.options.clone(), context.clone(), move || {
            let (inner, state) = (store.connection(context.clone(), None), Arc::clone(&state));
            std::future::ready(Ok(Remote {
                defect,
                inner,
                state,
                context: context.clone(),
                quiet_until: BootTime::ZERO,
            }))
        })
    };
    Store::new("record", connect).on_context_clock().controlled_by(control)
}

/// Runs a case on a store that reads and writes `batch` records in a request.
fn outcome(name: &str, batch: usize, defect: Option<Defect>) -> Outcome {
    let mut options = Options::new("record-remote");
    (options.can_list, options.keys_per_read, options.keys_per_write) = (true, batch, batch);
    options.durability = Durability::Disk;
    let suite = Suite::new(move || Box::new(store(options.clone(), defect)));
    let case = endurance::CASES.iter().find(|case| case.name.ends_with(name)).expect("a case");
    let mut outcome = None;
    suite.expect("connected").run(&[case], 1, &AtomicBool::new(false), |row| outcome = Some(row.outcome));
    outcome.expect("a row")
}

#[test]
fn a_clean_up_that_needs_an_operator_is_found() {
    let failed = outcome("single_use_names_leave_nothing", 1, Some(Defect::CleanUpFindsNothing));
    assert!(matches!(&failed, Outcome::Failed(why) if why.contains("expected a size of")), "{failed:?}");
}

#[test]
fn a_lost_floor_is_found() {
    let failed = outcome("tokens_rise_after_a_clean_up", 1, Some(Defect::DeleteLosesTheFloor));
    assert!(matches!(&failed, Outcome::Failed(why) if why.contains("expected a token above")), "{failed:?}");
}

#[test]
fn a_grant_that_a_restart_loses_is_found() {
    let failed = outcome("restart_loses_no_recent_grant", 1, Some(Defect::RestartLosesAGrant));
    assert!(matches!(&failed, Outcome::Failed(why) if why.contains("expected no loss")), "{failed:?}");
}

#[test]
fn a_store_may_throttle_the_grants_before_a_restart() {
    assert_eq!(outcome("restart_loses_no_recent_grant", 1, Some(Defect::ThrottlesOneWrite)), Outcome::Passed);
}

macro_rules! pass {
    ($batch:literal: $($name:ident),+) => {$(
        #[test]
        fn $name() {
            assert_eq!(super::outcome(stringify!($name), $batch, None), super::Outcome::Passed);
        }
    )+};
}

mod one_by_one {
    pass!(1:
        jitter_causes_no_safety_failure,
        slow_store_keeps_its_holder,
        renewals_outlast_a_slowdown,
        many_readers_are_kept,
        many_permits_are_kept,
        many_leases_are_kept,
        overload_costs_only_the_excess,
        excess_acquires_end_in_time,
        waiting_clients_leave_room,
        reading_clients_leave_room,
        distant_readers_outlast_traffic,
        distant_permits_outlast_traffic,
        tokens_rise_after_a_clean_up,
        single_use_names_leave_nothing,
        denials_end_nobody,
        throttling_ends_nobody,
        blocked_writes_end_nobody,
        restart_ends_nobody,
        restart_loses_no_recent_grant,
        detached_lease_ends_as_shown_after_a_restart
    );
}

mod in_batches {
    pass!(16: many_readers_are_kept, many_permits_are_kept, many_leases_are_kept, blocked_writes_end_nobody);
}
