//! Whether the machine has a processor to spare. The kernel's load average is a minute late for that.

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

#[cfg(test)]
mod tests {
    use super::*;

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
