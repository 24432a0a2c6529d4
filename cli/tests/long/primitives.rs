//! Five processes contend for a semaphore, a read-write lock or a leadership while they are killed and frozen.
//!
//! Each job appends its lines to one file, so the file's order is the real order. A job was active from its first line
//! to its last one.

#![cfg(feature = "sqlite")]

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::{Duration, Instant};

use leasehold_testkit::Proc;

use crate::common::Bench;

const TTL: Duration = Duration::from_secs(2);
const FAULTS: usize = 6;
const JOBS_MIN: usize = 12;
const TIME_MAX: Duration = Duration::from_secs(55);
/// Writes `PID ROLE TOKEN` every 50 ms for half a second. The job of a failed wrapper goes on until it is stopped.
const JOB: &str = "i=0; while [ $i -lt 10 ] || [ -e endless-$$ ]; do echo $$ $0 $LEASEHOLD_TOKEN >>log; sleep 0.05; i=$((i+1)); done";

#[derive(Debug)]
struct Job {
    role: String,
    token: u64,
    first: usize,
    last: usize,
}

/// The jobs in the order of their start, with the process ID of each.
fn jobs(bench: &Bench) -> Vec<(i32, Job)> {
    let log = std::fs::read_to_string(bench.path("log")).unwrap_or_default();
    let mut jobs = BTreeMap::new();
    for (at, line) in log.split_inclusive('\n').filter(|line| line.ends_with('\n')).enumerate() {
        let [pid, role, token] = line.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{line:?}") };
        let job = Job { role: role.to_owned(), token: token.parse().expect("a token"), first: at, last: at };
        jobs.entry(pid.parse().expect("a pid")).or_insert(job).last = at;
    }
    let mut jobs: Vec<_> = jobs.into_iter().collect();
    jobs.sort_by_key(|(_, job)| job.first);
    jobs
}

/// Runs five contenders, each restarted when it ends. The wrapper of a running job is killed and frozen in turn.
fn contend(contenders: [(&str, &str); 5]) -> Vec<Job> {
    let bench = Bench::new();
    let start = |(options, role): (&str, &str)| {
        let mut command = bench.program();
        command.args(options.split(' ')).args(["--ttl", "2s", "j", "sh", "-c", JOB, role]);
        Proc::spawn(command.stdout(Stdio::null()).stderr(Stdio::null())).expect("it starts")
    };
    let mut running = contenders.map(|contender| (start(contender), None::<Instant>));
    let (began, mut faults, mut seen) = (Instant::now(), 0, 0);
    while faults < FAULTS || seen < JOBS_MIN || running.iter().any(|(_, thaw_at)| thaw_at.is_some()) {
        assert!(began.elapsed() < TIME_MAX, "only {seen} jobs and {faults} faults");
        std::thread::sleep(Duration::from_millis(50));
        let jobs = jobs(&bench);
        seen = jobs.len();
        for ((proc, thaw_at), contender) in running.iter_mut().zip(contenders) {
            let has_newest =
                |proc: &Proc| proc.living().iter().any(|process| process.pid == jobs[seen - 1].0);
            if let Some(status) = proc.try_wait().expect("a status") {
                // Killed, finished, or out of time before or during its job.
                assert!(matches!(status.code(), None | Some(0 | 69 | 76)), "{contender:?}: {status}");
                // Dropping it would kill its job, which is the guardian's duty.
                proc.wait_gone(TTL * 5, "the guardian ends the job");
                (*proc, *thaw_at) = (start(contender), None);
            } else if let Some(at) = *thaw_at {
                if at <= Instant::now() {
                    proc.thaw();
                    *thaw_at = None;
                }
            } else if faults < FAULTS && seen > 2 * faults + 1 && has_newest(proc) {
                faults += 1;
                std::fs::write(bench.path(&format!("endless-{}", jobs[seen - 1].0)), "").expect("written");
                if faults % 2 == 0 {
                    proc.kill();
                } else if proc.freeze() {
                    *thaw_at = Some(Instant::now() + TTL * 3 / 2);
                }
            }
        }
    }
    for (proc, _) in &mut running {
        proc.kill_all();
    }
    jobs(&bench).into_iter().map(|(_, job)| job).collect()
}

/// For each job, the jobs that were active when it started, including itself.
fn overlaps(jobs: &[Job]) -> impl Iterator<Item = Vec<&Job>> {
    jobs.iter()
        .map(|job| jobs.iter().filter(|other| (other.first..=other.last).contains(&job.first)).collect())
}

#[test]
fn a_semaphore_reaches_its_limit_and_never_exceeds_it() {
    let jobs = contend([("run --limit 2", "permit"); 5]);
    assert_eq!(overlaps(&jobs).map(|active| active.len()).max(), Some(2), "{jobs:#?}");
}

#[test]
fn readers_overlap_and_a_writer_is_alone() {
    let (reader, writer) = (("run --shared", "reader"), ("run", "writer"));
    let jobs = contend([reader, reader, reader, reader, writer]);
    for active in overlaps(&jobs) {
        assert!(active.len() == 1 || active.iter().all(|job| job.role == "reader"), "{active:#?}");
    }
    assert!(overlaps(&jobs).any(|active| active.len() > 1), "no readers overlapped: {jobs:#?}");
    assert!(jobs.iter().any(|job| job.role == "writer"), "the writer starved: {jobs:#?}");
    for pair in jobs.windows(2) {
        let are_readers = pair.iter().all(|job| job.role == "reader");
        assert!(pair[0].token < pair[1].token || are_readers && pair[0].token == pair[1].token, "{pair:#?}");
    }
}

#[test]
fn there_is_one_leader_at_a_time() {
    let jobs = contend([("elect", "leader"); 5]);
    assert!(overlaps(&jobs).all(|active| active.len() == 1), "{jobs:#?}");
    assert!(jobs.windows(2).all(|pair| pair[0].token < pair[1].token), "{jobs:#?}");
}
