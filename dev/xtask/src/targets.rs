//! The workspace's test targets, their tiers, and the one build configuration that all of them share.
//!
//! | target | tier |
//! |---|---|
//! | unit tests, `it`, `servers` and other test targets | default; full in the packages of [`FULL_ONLY`] |
//! | `conformance` | default, but each deployment has a tier of its own |
//! | `long`, `real_time` | full |
//! | `setup_conformance` | all setups |
//! | `mutants`, `defects` | built apart, with the mutants compiled in |
//! | `suite` | built apart, for Windows |
//! | the Python package's library | none: its tests are in Python |

use std::time::Instant;

use leasehold_testkit::Tier;
use serde_json::Value;

use crate::cargo::{Cargo, Program};
use crate::leftovers::Marked;

/// Cargo resolves features for the selected packages together. The CLI depends on nearly everything, so selecting it
/// in every call gives each dependency the same features, and nothing is compiled twice.
pub(crate) const SHARED_FEATURES: [&str; 4] = [
    "-p",
    "leasehold-cli",
    "--features",
    "leasehold-cli/etcd,leasehold-cli/kubernetes,leasehold-cli/otel,leasehold-cli/s3",
];

/// The stores whose servers Debian lacks, and the slow tools that test or measure the product.
const FULL_ONLY: [&str; 6] = [
    "leasehold-kubernetes",
    "leasehold-s3",
    "leasehold-bench",
    MODEL,
    "leasehold-overhead",
    "leasehold-sql-bugs",
];
/// Its model checker enables features of serde that nothing else does.
pub(crate) const MODEL: &str = "leasehold-model";

/// A library, binary, example or integration test of a package.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) package: String,
    /// The name of the package's directory.
    pub(crate) folder: String,
    pub(crate) name: String,
    /// `lib`, `cdylib`, `bin`, `example` or `test`.
    pub(crate) kind: String,
    /// Whether plain `cargo test -p PACKAGE` runs it.
    by_default: bool,
}

impl Target {
    /// The first tier that runs tests of it; none for examples, build scripts, Python's library, mutants and the Wine suite.
    pub(crate) fn tier(&self) -> Option<Tier> {
        match (&*self.kind, self.role()) {
            ("example" | "custom-build" | "cdylib", _) | ("test", "mutants" | "defects" | "suite") => None,
            ("lib" | "bin", _) if !self.by_default => None,
            ("test", "setup_conformance") => Some(Tier::AllSetups),
            ("test", "long" | "real_time") => Some(Tier::Full),
            _ if FULL_ONLY.contains(&&*self.package) => Some(Tier::Full),
            _ => Some(Tier::Default),
        }
    }

    /// Its name without the CLI's prefix.
    pub(crate) fn role(&self) -> &str {
        self.name.trim_start_matches("cli_")
    }

    fn flags(&self) -> Vec<&str> {
        match &*self.kind {
            "lib" => vec!["--lib"],
            "bin" => vec!["--bin", &self.name],
            "example" => vec!["--example", &self.name],
            _ => vec!["--test", &self.name],
        }
    }
}

/// A set of targets.
#[derive(Clone, Debug, Default)]
pub(crate) struct Targets(Vec<Target>);

impl Targets {
    /// The targets of the packages named by package or directory; of all, when none is named.
    ///
    /// # Errors
    /// When cargo fails, or a name is no package.
    pub(crate) fn of(packages: &[String]) -> Result<Self, String> {
        let text = Cargo::new("metadata").args(["--no-deps", "--format-version=1"]).output()?;
        let metadata: Value = serde_json::from_str(&text).map_err(|e| format!("cargo metadata: {e}"))?;
        Targets::parse(&metadata).in_packages(packages)
    }

    fn parse(metadata: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let mut targets = Vec::new();
        for package in metadata["packages"].as_array().into_iter().flatten() {
            let manifest = text(&package["manifest_path"]);
            targets.extend(package["targets"].as_array().into_iter().flatten().map(|target| Target {
                package: text(&package["name"]),
                folder: manifest.rsplit('/').nth(1).unwrap_or_default().to_owned(),
                name: text(&target["name"]),
                kind: text(&target["kind"][0]),
                by_default: target["test"] == true,
            }));
        }
        Targets(targets)
    }

    fn in_packages(self, names: &[String]) -> Result<Self, String> {
        let is_of = |target: &Target, name: &String| target.package == *name || target.folder == *name;
        if let Some(unknown) = names.iter().find(|name| !self.0.iter().any(|target| is_of(target, name))) {
            return Err(format!("no such package: {unknown}; there are {}", self.packages().join(", ")));
        }
        Ok(self.only(|target| names.is_empty() || names.iter().any(|name| is_of(target, name))))
    }

    pub(crate) fn only(&self, wanted: impl Fn(&Target) -> bool) -> Self {
        Targets(self.0.iter().filter(|target| wanted(target)).cloned().collect())
    }

    /// The targets that `tier` runs.
    pub(crate) fn up_to(&self, tier: Tier) -> Self {
        self.only(|target| target.tier().is_some_and(|own| own <= tier))
    }

    /// Whether `program` is the test binary of one of them.
    pub(crate) fn includes(&self, program: &Program) -> bool {
        let is_it = |target: &Target| target.name == program.target && target.kind == program.kind;
        self.0.iter().any(|target| is_it(target) && program.folder.ends_with(&target.folder))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Groups that can be built in one call each without changing the shared configuration.
    pub(crate) fn by_configuration(&self) -> impl Iterator<Item = Self> {
        let groups = [false, true].map(|apart| self.only(|target| (target.package == MODEL) == apart));
        groups.into_iter().filter(|group| !group.is_empty())
    }

    fn packages(&self) -> Vec<&str> {
        let mut packages: Vec<&str> = self.0.iter().map(|target| &*target.package).collect();
        packages.dedup();
        packages
    }

    /// A cargo call on their packages, in the shared configuration.
    pub(crate) fn on_packages(&self, subcommand: &str) -> Cargo {
        // It shares no build with the CLI, which would be compiled a second time.
        if self.packages() == [MODEL] {
            return Cargo::new(subcommand).args(["-p", MODEL]);
        }
        let packages = self.packages().into_iter().filter(|package| !SHARED_FEATURES.contains(package));
        Cargo::new(subcommand).args(SHARED_FEATURES).args(packages.flat_map(|package| ["-p", package]))
    }

    /// A cargo call on exactly these targets, in the shared configuration.
    pub(crate) fn cargo(&self, subcommand: &str) -> Cargo {
        let mut flags: Vec<Vec<&str>> = self.0.iter().map(Target::flags).collect();
        flags.sort_unstable();
        flags.dedup();
        self.on_packages(subcommand).args(flags.concat())
    }

    /// Builds their test binaries with the call that `adjust` makes of the usual one.
    ///
    /// # Errors
    /// When they do not build.
    pub(crate) fn build_with(
        &self,
        adjust: impl Fn(Cargo) -> Cargo,
        mark: &Marked,
        until: Instant,
    ) -> Result<Vec<Program>, String> {
        let mut programs = Vec::new();
        for group in self.by_configuration() {
            programs.extend(adjust(group.cargo("test")).test_programs(mark, until)?);
        }
        // Cargo selects targets by name in all selected packages.
        programs.retain(|program| self.includes(program));
        programs.sort_by_key(Program::name);
        Ok(programs)
    }

    /// Builds their test binaries.
    ///
    /// # Errors
    /// When they do not build.
    pub(crate) fn build(&self, mark: &Marked, until: Instant) -> Result<Vec<Program>, String> {
        self.build_with(|cargo| cargo, mark, until)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(targets: &Targets) -> Vec<&str> {
        let mut names: Vec<&str> = targets.0.iter().map(|target| &*target.name).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn a_package_is_named_by_name_or_directory_and_its_long_tests_need_the_full_tier() {
        for name in ["leasehold-redis", "backend-redis"] {
            let redis = Targets::of(&[name.to_owned()]).expect("it exists");
            assert_eq!(names(&redis.up_to(Tier::Default)), ["conformance", "it", "leasehold_redis"]);
            assert_eq!(names(&redis.up_to(Tier::Full)), ["conformance", "it", "leasehold_redis", "long"]);
        }
        let error = Targets::of(&["oracle".to_owned()]).expect_err("no such package");
        assert!(error.contains("oracle") && error.contains("leasehold-redis"), "{error}");
    }

    #[test]
    fn the_default_tier_runs_the_short_simulation() {
        let sim = Targets::of(&["sim".to_owned()]).expect("it exists").up_to(Tier::Default);
        assert!(names(&sim).contains(&"seeds"), "{sim:?}");
    }

    #[test]
    fn the_python_package_has_no_rust_test_to_build() {
        let python = Targets::of(&["python".to_owned()]).expect("it exists");
        assert!(!python.is_empty() && python.up_to(Tier::AllSetups).is_empty(), "{python:?}");
    }

    /// If this fails, give the CLI a dev-dependency with the feature that it lacks.
    #[test]
    fn no_package_changes_the_shared_configuration() {
        let resolved = |targets: Targets| {
            let tree = targets.on_packages("tree").args([
                "--edges=normal,dev",
                "--prefix=none",
                "--no-dedupe",
                "--format={p}|{f}",
            ]);
            tree.output().expect("cargo tree").lines().map(str::to_owned).collect::<BTreeSet<_>>()
        };
        let cli = resolved(Targets::default());
        let all = resolved(Targets::of(&[]).expect("the workspace").only(|target| target.package != MODEL));
        assert_eq!(cli.difference(&all).collect::<Vec<_>>(), Vec::<&String>::new());
    }
}
