//! The results of a test run so far, for `--resume`.
//!
//! Failures are recorded too, so that resuming never gives a failed test a second try.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, from_value, json};

use crate::cargo::{Counts, target_dir};
use crate::leftovers::Marked;
use crate::releases::{failed_at, read, write};

/// The result of a part or of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Finished {
    pub(crate) took: Duration,
    /// A job's processor time.
    pub(crate) cpu: Duration,
    pub(crate) counts: Counts,
    /// A part's line in the summary.
    pub(crate) note: String,
    pub(crate) failures: Vec<String>,
}

/// The directory with the results of one selection of tests.
#[derive(Debug)]
pub(crate) struct Journal {
    folder: PathBuf,
    /// The hash of the source tree.
    tree: String,
}

impl Journal {
    /// Each selection has its own journal, so running one test in between loses nothing.
    pub(crate) fn new(target: &Path, source: &Path, selection: impl Hash) -> Result<Self, String> {
        let mut tree = DefaultHasher::new();
        hash_files(source, &mut tree).map_err(failed_at(source))?;
        let folder = target.join("test-journal").join(hash_of(selection));
        Ok(Journal { folder, tree: tree.finish().to_string() })
    }

    /// Forgets the previous run.
    pub(crate) fn start(&self, seed: &str) -> Result<(), String> {
        if self.folder.exists() {
            std::fs::remove_dir_all(&self.folder).map_err(failed_at(&self.folder))?;
        }
        std::fs::create_dir_all(&self.folder).map_err(failed_at(&self.folder))?;
        write(&self.folder.join("run"), &format!("{} {seed}", self.tree))
    }

    /// The seed of the run to resume.
    ///
    /// # Errors
    /// When there is no such run, or the source has changed since.
    pub(crate) fn seed(&self) -> Result<String, String> {
        let run = read(&self.folder.join("run")).unwrap_or_default();
        let why = match run.split_once(' ') {
            Some((tree, seed)) if tree == self.tree => return Ok(seed.to_owned()),
            Some(_) => "the source has changed since that run",
            None => "no run with these arguments was started",
        };
        Err(format!("cannot resume: {why}. Run the command without --resume."))
    }

    /// Records that the xtask process `pid` starts `part`.
    pub(crate) fn begin(&self, pid: u32, part: &str) -> Result<(), String> {
        write(&self.folder.join("part"), &format!("{pid} {part}"))
    }

    /// Removes the processes and directories of an interrupted run. Its jobs would write into the next run's logs.
    pub(crate) fn clean_up(&self) -> Result<(), String> {
        let last = read(&self.folder.join("part")).unwrap_or_default();
        let ended = last.split_once(' ').filter(|(pid, _)| !Path::new("/proc").join(pid).exists());
        let Some((Ok(pid), part)) = ended.map(|(pid, part)| (pid.parse(), part)) else { return Ok(()) };
        let mark = Marked::of_run(pid, part);
        mark.kill_all();
        mark.check()
    }

    pub(crate) fn entry(&self, key: impl Hash) -> Entry {
        Entry(self.folder.join(hash_of(key)))
    }
}

/// The file for one result.
#[derive(Debug)]
pub(crate) struct Entry(PathBuf);

impl Entry {
    /// `None` if the result is missing, or was cut short by the interruption.
    pub(crate) fn load(&self) -> Option<Finished> {
        let saved: Value = serde_json::from_str(&read(&self.0).ok()?).ok()?;
        let (took, cpu, (passed, failed, ignored, skipped, flaky), note, failures) =
            from_value(saved).ok()?;
        Some(Finished {
            took,
            cpu,
            counts: Counts { passed, failed, ignored, skipped, flaky },
            note,
            failures,
        })
    }

    pub(crate) fn save(&self, finished: &Finished) -> Result<(), String> {
        let Finished { took, cpu, counts, note, failures } = finished;
        let Counts { passed, failed, ignored, skipped, flaky } = counts;
        write(
            &self.0,
            &json!([took, cpu, [passed, failed, ignored, skipped, flaky], note, failures]).to_string(),
        )
    }
}

fn hash_of(value: impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

fn hash_files(folder: &Path, hasher: &mut DefaultHasher) -> std::io::Result<()> {
    let mut entries = folder.read_dir()?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        // A property test that fails writes its case into the tree.
        let is_output = path.to_string_lossy().ends_with("proptest-regressions");
        if is_output || path.ends_with(".git") || path.ends_with("target") || path == target_dir() {
            continue;
        }
        if entry.file_type()?.is_dir() {
            hash_files(&path, hasher)?;
        } else if path.is_file() {
            (std::fs::read(&path)?, path).hash(hasher);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_jobs_of_a_run_that_has_ended_are_killed() -> Result<(), Box<dyn std::error::Error>> {
        let source = leasehold_testkit::Scratch::new();
        let journal = Journal::new(source.path(), source.path(), ())?;
        journal.start("1")?;
        // No process has the second ID.
        for (pid, survivors) in [(std::process::id(), 1), (u32::MAX - std::process::id(), 0)] {
            let mark = Marked::of_run(pid, "journal");
            let mut job = mark.put_on(std::process::Command::new("sleep").arg("60")).spawn()?;
            leasehold_testkit::eventually(Duration::from_secs(20), "the job runs", || mark.living().pop());
            journal.begin(pid, "journal")?;
            journal.clean_up()?;
            assert_eq!(mark.living().len(), survivors);
            job.kill()?;
            job.wait()?;
        }
        Ok(())
    }

    #[test]
    fn a_run_resumes_only_with_the_same_source_and_arguments() -> Result<(), String> {
        let source = leasehold_testkit::Scratch::new();
        let open = |selection| Journal::new(&source.join("target"), source.path(), selection);
        write(&source.join("lib.rs"), "old")?;
        let counts = Counts { passed: 3, flaky: vec!["FLAKY a".to_owned()], ..Counts::default() };
        let finished = Finished { took: Duration::from_secs(2), counts, ..Finished::default() };
        open("full")?.start("7")?;
        open("full")?.entry("tests").save(&finished)?;

        assert!(open("default")?.seed().is_err_and(|why| why.contains("no run")));
        open("default")?.start("1")?;
        write(&source.join("lib.proptest-regressions"), "a failed case")?;
        assert_eq!(open("full")?.seed()?, "7");
        assert_eq!(open("full")?.entry("tests").load(), Some(finished));
        assert_eq!(open("full")?.entry("long").load(), None);

        write(&source.join("lib.rs"), "new")?;
        assert!(open("full")?.seed().is_err_and(|why| why.contains("has changed")));
        open("full")?.start("8")?;
        assert_eq!(open("full")?.entry("tests").load(), None);
        Ok(())
    }
}
