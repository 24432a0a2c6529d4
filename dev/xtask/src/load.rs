//! Whether the machine has a processor to spare. The kernel's load average is a minute late for that. Also how much
//! processor time each job uses.

use std::time::{Duration, Instant};

use leasehold_testkit::tree_of;

/// The share of each new sample. At 50 samples a second, the mean is that of the last half second.
const WEIGHT: f64 = 0.04;

/// The mean number of runnable threads for each processor, of everybody on this machine.
#[derive(Debug, Default)]
pub(crate) struct Load {
    mean: f64,
}

impl Load {
    /// Reads the kernel's count. Where it cannot be read, the machine counts as idle.
    pub(crate) fn sample(&mut self) {
        self.note(&std::fs::read_to_string("/proc/stat").unwrap_or_default());
    }

    fn note(&mut self, stat: &str) {
        // Both are the host's in a container. The first line sums the others.
        let processors = stat.lines().filter(|line| line.starts_with("cpu")).count().saturating_sub(1).max(1);
        let runnable = stat.lines().find_map(|line| line.strip_prefix("procs_running ")?.parse::<u32>().ok());
        // Without the thread that reads it.
        let others = f64::from(runnable.unwrap_or(0).saturating_sub(1));
        self.mean += (others / processors as f64 - self.mean) * WEIGHT;
    }

    /// A program was started, and no sample shows it yet.
    pub(crate) fn expect_more(&mut self) {
        self.mean += 0.5;
    }

    /// Whether threads seldom wait for a processor.
    pub(crate) fn has_room(&self) -> bool {
        self.mean < 1.0
    }
}

/// Finding a job's descendants reads all of `/proc`.
const TREE_EVERY: Duration = Duration::from_secs(5);
/// The unit of the times in `/proc`, on x86-64 and Arm.
const TICK: Duration = Duration::from_millis(10);

/// A lower bound of the processor time of a job and its descendants.
///
/// The kernel adds a child's time to the parent that reaps it. No job reaps the servers that it keeps until its exit, so
/// the living descendants are sampled too.
#[derive(Debug)]
pub(crate) struct CpuTime {
    pid: i32,
    tree_read_at: Instant,
    pub(crate) used: Duration,
}

impl CpuTime {
    pub(crate) fn of(pid: u32) -> Self {
        CpuTime { pid: pid.cast_signed(), tree_read_at: Instant::now(), used: Duration::ZERO }
    }

    /// Call it before the job is reaped.
    pub(crate) fn sample(&mut self) {
        self.used = self.used.max(used_by(self.pid));
        if self.tree_read_at.elapsed() >= TREE_EVERY {
            self.sample_tree();
        }
    }

    fn sample_tree(&mut self) {
        self.used = self.used.max(tree_of(self.pid).iter().map(|process| used_by(process.pid)).sum());
        self.tree_read_at = Instant::now();
    }
}

/// The user and system time of a process and of the children that it has reaped.
fn used_by(pid: i32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    fields.skip(11).take(4).filter_map(|ticks| Some(TICK * ticks.parse::<u32>().ok()?)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_child_that_is_not_reaped_counts() {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", "(head -c 200M /dev/urandom >/dev/null; sleep 60) & wait"]);
        let job = leasehold_testkit::Proc::spawn(&mut shell).expect("it starts");
        let mut time = CpuTime::of(job.pid().cast_unsigned());
        leasehold_testkit::eventually(Duration::from_secs(60), "the child's time is seen", || {
            time.sample_tree();
            (time.used > used_by(job.pid()) + TICK).then_some(())
        });
    }

    #[test]
    fn there_is_room_until_threads_wait_and_again_after_that() {
        let mut load = Load::default();
        for (runnable, has_room) in [(2, true), (5, false), (1, true)] {
            for _ in 0..50 {
                load.note(&format!("cpu  9\ncpu0 4\ncpu1 5\nprocs_running {runnable}\n"));
            }
            assert_eq!(load.has_room(), has_room, "{runnable}: {load:?}");
        }
    }
}
