//! The columns of the test plan.

use leasehold_testkit::Tier;
use wildmatch::WildMatch;

use crate::turn::{Done, Turn};

/// Lists of words, which spaces separate.
pub(crate) type Words = &'static [&'static str];

/// Rows that share a name and a time limit.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    /// The first tier that includes it. A part that is named always runs.
    pub(crate) tier: Tier,
    /// It is killed after this time, which allows for a cold build on two slow cores.
    pub(crate) limit_mins: u64,
    pub(crate) what: &'static str,
    pub(crate) rows: &'static [Row],
    pub(crate) run: fn(&Turn<'_>) -> Result<Done, String>,
    /// Whether `-p` and a filter apply to it. With either, the other parts run only when named.
    pub(crate) is_per_package: bool,
    pub(crate) needs_conda_servers: bool,
    pub(crate) needs_python: bool,
}

/// Tests that are built and run in the same way. A job belongs to the first row of its part that selects it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    /// Patterns of `FOLDER/TARGET/MODULE`, where `FOLDER` is the last segment of a package's directory, and a deployment is
    /// a suite's module. Missing segments match everything.
    pub(crate) tests: Words,
    pub(crate) except: Words,
    /// The ignored tests instead of the others.
    pub(crate) is_ignored: bool,
    /// The row is left out below this tier, even if its part is named.
    pub(crate) tier: Tier,
    pub(crate) build: Build,
    /// Inputs beyond those that the tests' source names: packages with their dependencies, folders without their pages,
    /// and patterns of paths.
    pub(crate) reads: &'static str,
    pub(crate) pace: Pace,
    pub(crate) cases: Cases,
    pub(crate) args: &'static str,
    /// Whether it runs only a third of its jobs, which the seed selects, unless there is a filter.
    pub(crate) is_sampled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Build {
    /// Cargo's profile for tests.
    Debug,
    /// The same with the mutants compiled in.
    Mutants,
    /// For a load that would saturate two cores otherwise.
    Optimised,
    /// A library with its documentation and the pages that this includes.
    Docs,
    /// Whatever the part's function builds. Its only inputs are [`Row::reads`].
    Own,
}

/// How jobs share the machine. The kinds run one after another, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pace {
    /// They mostly sleep, and start while a processor is idle.
    Shared,
    /// All at once: they take turns with their bursts.
    Turns,
    AtOnce(usize),
    /// Each needs a quiet machine.
    Alone,
    /// They have no deadlines, and use the processor time that those which run alone leave.
    Idle,
}

/// The cases that a suite runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cases {
    All,
    /// Not these, unless there is a filter.
    Without(Words),
    /// Only these areas, unless there is a filter.
    Areas(Words),
    /// The cases of the endurance group whose names begin with this word.
    Endurance(&'static str),
    /// The endurance group without those whose names begin with one of these words.
    EnduranceWithout(Words),
}

pub(super) const fn part(
    name: &'static str,
    tier: Tier,
    limit_mins: u64,
    what: &'static str,
    rows: &'static [Row],
) -> Part {
    let run = crate::parts::rows;
    Part {
        name,
        tier,
        limit_mins,
        what,
        rows,
        run,
        is_per_package: false,
        needs_conda_servers: false,
        needs_python: false,
    }
}

impl Part {
    pub(super) const fn by(self, run: fn(&Turn<'_>) -> Result<Done, String>) -> Self {
        Part { run, ..self }
    }

    pub(super) const fn per_package(self) -> Self {
        Part { is_per_package: true, ..self }
    }

    pub(super) const fn conda(self) -> Self {
        Part { needs_conda_servers: true, ..self }
    }

    pub(super) const fn python(self) -> Self {
        Part { needs_python: true, ..self }
    }

    pub(crate) fn rows_of(&self, tier: Tier) -> impl Iterator<Item = &'static Row> + use<> {
        self.rows.iter().filter(move |row| row.tier <= tier)
    }
}

pub(super) const fn tests(tests: Words, pace: Pace) -> Row {
    Row {
        tests,
        except: &[],
        is_ignored: false,
        tier: Tier::Default,
        build: Build::Debug,
        reads: "",
        pace,
        cases: Cases::All,
        args: "",
        is_sampled: false,
    }
}

pub(super) const fn ignored(patterns: Words, pace: Pace) -> Row {
    Row { is_ignored: true, ..tests(patterns, pace) }
}

/// The work of a part's own function.
pub(super) const fn own(reads: &'static str) -> Row {
    Row { build: Build::Own, reads, ..tests(&[], Pace::Alone) }
}

pub(crate) fn words(lists: Words) -> impl Iterator<Item = &'static str> {
    lists.iter().flat_map(|list| list.split_whitespace())
}

impl Row {
    /// Whether it may select jobs of the target `FOLDER/TARGET`.
    pub(crate) fn covers(&self, target: &str) -> bool {
        words(self.tests).any(|pattern| agrees(pattern, target))
            && !words(self.except).any(|pattern| matches(pattern, target))
    }

    /// The modules of a target that its patterns name. `None` stands for any.
    pub(crate) fn modules_of(&self, target: &str) -> impl Iterator<Item = Option<&'static str>> {
        let patterns = words(self.tests).filter(move |pattern| agrees(pattern, target));
        patterns.map(|pattern| pattern.split('/').nth(2).filter(|module| !module.contains('*')))
    }

    /// The place of the first pattern that selects the job.
    pub(crate) fn place_of(&self, job: &str) -> Option<usize> {
        let is_excepted = words(self.except).any(|pattern| matches(pattern, job));
        words(self.tests).position(|pattern| matches(pattern, job)).filter(|_| !is_excepted)
    }
}

/// Compares the segments that both have.
pub(crate) fn agrees(pattern: &str, name: &str) -> bool {
    pattern.split('/').zip(name.split('/')).all(|(pattern, name)| WildMatch::new(pattern).matches(name))
}

fn matches(pattern: &str, name: &str) -> bool {
    pattern.split('/').count() <= name.split('/').count() && agrees(pattern, name)
}
