//! A campaign: many runs of the program contend for a few names in one store, while wrappers, guardians and
//! jobs are killed and frozen at random times, and whatever else the store's test does to the store. Then the
//! jobs' own log is judged.
//!
//! The jobs append a line whenever they do anything. Who wrote later stands later in the file, so that
//! the file's order is what happened, whatever anybody's clock says. An overlap is a line of a job
//! whose name has been begun under a larger token before. (I1, I2, I6; nothing outlives its lease.)
//! Some rounds are readers, which may overlap each other, or hold a permit of a semaphore: see [`modes`].
//!
//! What a campaign cannot pass without, a short one included: all its grants, most of them waited
//! for, some taken over from a holder that a fault had hit, some held for longer than the ttl, and each kind
//! of fault.
//!
//! `LEASEHOLD_TEST_ROUNDS` sets how many grants it is to have, `LEASEHOLD_TEST_SEED` repeats an earlier one's choices.
//!
//! A campaign is an ignored test: it mostly sleeps, so that `cargo xtask test campaigns` runs those of all stores side
//! by side. [`Store`] says what a new one needs.

#![allow(dead_code, reason = "each store's test uses a part")]

pub(crate) mod faults;
pub(crate) mod fleet;
pub(crate) mod job;
pub(crate) mod judge;
mod modes;
pub(crate) mod plan;
mod probe;
pub(crate) mod silence;
mod store;
mod verdict;

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;
use faults::{Ended, Fault};
use leasehold_testkit::{Proc, Scratch, boot_now};
pub(crate) use modes::Mode;
use plan::Size;
#[allow(unused_imports, reason = "each store's test uses a part")]
pub(crate) use store::Meetings;
pub(crate) use store::{Store, StoreFault};
pub(crate) use verdict::Outcome;

pub(crate) use crate::common::program::leasehold;

/// Long enough for a job to be started, kept and killed on a loaded machine with a slow disk, short enough
/// for many takeovers.
pub(crate) const TTL: Duration = Duration::from_secs(2);
/// Runs of the program at any time.
const CONTENDERS: usize = 12;

/// One run of the program: what it was to do, and what became of it.
#[derive(Debug)]
pub(crate) struct Round {
    pub(crate) id: usize,
    pub(crate) hold: Duration,
    pub(crate) spawned: Duration,
    pub(crate) fault: Fault,
    pub(crate) ended: Ended,
}

pub(crate) struct Campaign<'a> {
    store: &'a dyn Store,
    /// A file beside the store, to see whether the disk stalls.
    disk: Scratch,
    /// The log and everything else.
    scratch: Scratch,
    pub(crate) seed: u64,
    size: Size,
    names: usize,
    contenders: usize,
    next: AtomicUsize,
    /// Rounds that are over and had their grant.
    granted: AtomicUsize,
    done: Mutex<Vec<Round>>,
    stalls: probe::Stalls,
    /// The store's part has done all that it asserts.
    has_seen_enough: AtomicBool,
    /// Once true, the result of [`Campaign::has_enough_contention`].
    was_contended: AtomicBool,
    over: AtomicBool,
    /// What was done to the store.
    store_faults: Mutex<Vec<StoreFault>>,
}

impl<'a> Campaign<'a> {
    pub(crate) fn new(store: &'a dyn Store) -> Self {
        Self::seeded(store, plan::seed())
    }

    /// For a store that has chosen by the seed already.
    pub(crate) fn seeded(store: &'a dyn Store, seed: u64) -> Self {
        Campaign {
            store,
            disk: Scratch::new(),
            scratch: Scratch::in_memory(),
            seed,
            size: Size::from_env(),
            names: store.names(),
            contenders: CONTENDERS,
            next: AtomicUsize::new(0),
            granted: AtomicUsize::new(0),
            done: Mutex::default(),
            stalls: probe::Stalls::default(),
            has_seen_enough: AtomicBool::new(false),
            was_contended: AtomicBool::new(false),
            over: AtomicBool::new(false),
            store_faults: Mutex::default(),
        }
    }

    /// Three runs for each of two names. A dozen would saturate two cores together with a Kubernetes API server, whose latency
    /// is then too high for [`TTL`].
    pub(crate) fn with_few_contenders(self) -> Self {
        Campaign { names: 2, contenders: 6, ..self }
    }

    /// Runs until there were grants enough, with the store's part in a thread of its own, and judges them.
    pub(crate) fn run(self) {
        println!(
            "seed {} (LEASEHOLD_TEST_SEED), {} grants (LEASEHOLD_TEST_ROUNDS)",
            self.seed, self.size.grants
        );
        let began = Instant::now();
        let probe = std::fs::File::create(self.disk.join("probe")).expect("own directory");
        std::thread::scope(|scope| {
            let campaign = &self;
            scope.spawn(move || campaign.stalls.watch(probe, &campaign.over));
            let disturbing = scope.spawn(move || {
                // Also when it panics: the rounds would go on to their limit.
                let _enough = Enough(campaign);
                campaign.store.disturb(campaign);
            });
            let names = self.names;
            let contend = |contender| scope.spawn(move || campaign.contend(contender % names));
            let contenders: Vec<_> = (0..self.contenders).map(contend).collect();
            // All are waited for, so that one failure neither hides another nor leaves the probe running.
            let failed = contenders.into_iter().filter_map(|contender| contender.join().err()).count();
            campaign.over.store(true, Ordering::Release);
            println!("longest stall of the machine: {:.1?}", campaign.stalls.longest());
            assert!(disturbing.join().is_ok(), "seed {}: the store's part failed, see above", campaign.seed);
            assert_eq!(failed, 0, "seed {}: contenders failed, see above", campaign.seed);
        });
        let took = began.elapsed();
        let outcome = verdict::judge(&self, took);
        self.store.assert_dangers(&outcome);
        assert!(took < self.size.time_max(), "{took:?}");
    }

    /// Whether all rounds have ended.
    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// How many rounds are over that had their grant.
    pub(crate) fn granted(&self) -> usize {
        self.granted.load(Ordering::Acquire)
    }

    /// Waits until all rounds that have begun so far are over.
    pub(crate) fn await_earlier_rounds(&self) {
        let begun = self.next.load(Ordering::Acquire);
        let ended = || {
            self.done
                .lock()
                .expect("no contender panics with it")
                .iter()
                .filter(|round| round.id < begun)
                .count()
        };
        while ended() < begun && !self.is_over() {
            std::thread::sleep(TTL / 20);
        }
    }

    /// Whether it is so short that each danger can be there only once.
    pub(crate) fn is_short(&self) -> bool {
        self.size.is_short()
    }

    /// Told by the store's part when it has done all that it asserts.
    pub(crate) fn has_seen_enough(&self) {
        self.has_seen_enough.store(true, Ordering::Release);
    }

    /// Notes what was done to the store.
    pub(crate) fn note(&self, fault: StoreFault) {
        self.store_faults.lock().expect("nobody panics with it").push(fault);
    }

    fn grants_so_far(&self) -> Vec<judge::Grant> {
        let log = self.scratch.read("log");
        // A job may be writing the last line.
        judge::grants(&log[..log.rfind('\n').unwrap_or(0)])
    }

    /// Whether rounds have waited and shared as often as the verdict demands. That is chance, so a campaign goes on until then.
    fn has_enough_contention(&self) -> bool {
        if self.was_contended.load(Ordering::Acquire) {
            return true;
        }
        let grants = self.grants_so_far();
        let rounds = self.done.lock().expect("no contender panics with it");
        let is_enough = judge::contended(&grants, &rounds) >= self.size.contended()
            && modes::Sharing::of(&grants, &rounds).covers(self.store.modes());
        self.was_contended.fetch_or(is_enough, Ordering::AcqRel);
        is_enough
    }

    /// The name and the mode of the round `id`, for a contender that writes to the name `own`.
    fn lock_of(&self, id: usize, own: usize) -> (String, Mode) {
        match Some(modes::draw(self.seed, id)).filter(|mode| self.store.modes().contains(mode)) {
            // The readers of a block meet on one name.
            Some(Mode::Shared) => (format!("name-{}", id / plan::BLOCK.len() % self.names), Mode::Shared),
            Some(Mode::Permit) => (modes::SEMAPHORE.to_owned(), Mode::Permit),
            _ => (format!("name-{own}"), Mode::Exclusive),
        }
    }

    /// Runs the program again and again, mostly for one name, until there were grants enough.
    fn contend(&self, name: usize) {
        loop {
            let has_grants = self.granted() >= self.size.grants;
            let has_faults = self.has_seen_enough.load(Ordering::Acquire);
            let enough = has_grants && has_faults && self.has_enough_contention();
            // The faults take their time, in which a fast machine makes more rounds.
            let rounds_max = self.size.rounds_max() * if has_grants && !has_faults { 2 } else { 1 };
            let id = self.next.fetch_add(1, Ordering::Relaxed);
            if enough || id >= rounds_max {
                return;
            }
            // Each round has choices of its own, whoever takes it.
            let mut rng = Rng::with_seed(self.seed ^ (id as u64) << 20);
            let (hold, fault) = plan::plan(self.seed, id);
            let hold = hold.choose(&mut rng);
            let round = self.round(id, name, hold, fault, rng);
            if self.begun(id).exists() {
                self.granted.fetch_add(1, Ordering::AcqRel);
            }
            self.done.lock().expect("no contender panics with it").push(round);
        }
    }

    fn round(&self, id: usize, name: usize, hold: Duration, fault: Fault, mut rng: Rng) -> Round {
        let with_daemon = rng.u8(..4) == 0;
        let mut command = self.program(id, name, hold, with_daemon);
        let spawned = boot_now();
        let mut wrapper = Proc::spawn(&mut command).expect("the program starts");
        // Dropped before the wrapper, which may be the cause.
        let _report = ReportOnPanic(self, id);
        let ended = faults::inject(fault, &mut wrapper, &self.begun(id), hold, TTL, &mut rng);
        let diagnosis = format!("round {id}, {fault:?}: {ended:?}");
        // Guardians kill with a grace of a sixth of the ttl; the rest is for a loaded machine.
        wrapper.wait_gone(Duration::from_secs(20), &diagnosis);
        Round { id, hold, spawned, fault, ended }
    }

    fn program(&self, id: usize, name: usize, hold: Duration, with_daemon: bool) -> Command {
        let (name, mode) = self.lock_of(id, name);
        let errors = std::fs::File::create(self.scratch.join(format!("err-{id}"))).expect("own directory");
        let ttl = format!("{}ms", TTL.as_millis());
        let mut command = leasehold();
        command.args(["run", "--store", &self.store.url(), "--ttl", &ttl, "--wait", "120s"]);
        match mode {
            Mode::Exclusive => {}
            Mode::Shared => _ = command.arg("--shared").env(job::SHARED, "1"),
            Mode::Permit => _ = command.args(["--limit", &modes::LIMIT.to_string()]),
        }
        command
            .args([&name, "--"])
            .arg(std::env::current_exe().expect("this test"))
            .args(["--exact", "job", "--nocapture", "--test-threads=1"])
            .env(job::LOG, self.scratch.join("log"))
            .env(job::BEGUN, self.begun(id))
            .env(job::ID, id.to_string())
            .env(job::HOLD_MS, hold.as_millis().to_string())
            .env_remove("LEASEHOLD_STORE")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(errors);
        if with_daemon {
            command.env(job::DAEMON, "1");
        }
        if self.store.is_fenced() {
            command.env(job::FENCE, self.scratch.join("fence-"));
        }
        command
    }

    /// Where the job of a round leaves its process id.
    fn begun(&self, id: usize) -> PathBuf {
        self.scratch.join(format!("begun-{id}"))
    }
}

/// Prints what the program of a failing round has said, and the state of the store.
struct ReportOnPanic<'a>(&'a Campaign<'a>, usize);

impl Drop for ReportOnPanic<'_> {
    fn drop(&mut self) {
        let ReportOnPanic(campaign, id) = *self;
        if std::thread::panicking() {
            let said = campaign.scratch.read(format!("err-{id}"));
            println!("round {id} said:\n{said}\n{}", campaign.store.describe());
        }
    }
}

struct Enough<'a>(&'a Campaign<'a>);

impl Drop for Enough<'_> {
    fn drop(&mut self) {
        self.0.has_seen_enough();
    }
}
