//! The workspace's targets, and the calls of cargo that build them without compiling anything twice.

use std::sync::LazyLock;
use std::time::Instant;

use serde_json::Value;

use crate::cargo::{Cargo, Program, metadata, relative};
use crate::leftovers::Marked;

/// Cargo resolves features for the selected packages together. The CLI depends on nearly everything, so selecting it
/// in every call gives each dependency the same features, and nothing is compiled twice.
pub(crate) fn shared_features() -> [&'static str; 4] {
    static OPTIONAL: LazyLock<String> = LazyLock::new(|| {
        crate::stores::optional_cli_features().expect("the workspace's manifests are valid")
    });
    ["-p", "leasehold-cli", "--features", OPTIONAL.as_str()]
}

/// It is built apart: its model checker enables features of serde that nothing else does.
const MODEL: &str = "leasehold-model";

/// A library, binary, example or integration test of a package.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) package: String,
    /// The package's directory, from the top folder.
    pub(crate) dir: String,
    /// Its first source file, from the top folder.
    pub(crate) source: String,
    /// Its name in the manifest.
    pub(crate) label: String,
    /// `lib`, `cdylib`, `bin`, `example` or `test`.
    pub(crate) kind: String,
    pub(crate) has_tests: bool,
}

/// `FOLDER/TARGET`, where the target of unit tests is `lib` or `bin`.
pub(crate) fn name_of(dir: &str, kind: &str, label: &str) -> String {
    let target = if kind == "test" { label.trim_start_matches("cli_") } else { kind };
    format!("{}/{target}", dir.rsplit('/').next().unwrap_or_default())
}

impl Target {
    pub(crate) fn name(&self) -> String {
        name_of(&self.dir, &self.kind, &self.label)
    }

    /// The last segment of its package's directory, which names the package in the test plan.
    pub(crate) fn folder(&self) -> &str {
        self.dir.rsplit('/').next().unwrap_or_default()
    }

    fn is_in(&self, package: &str) -> bool {
        [&*self.package, &self.dir, self.folder()].contains(&package)
    }

    fn flags(&self) -> Vec<&str> {
        match &*self.kind {
            "lib" => vec!["--lib"],
            "bin" => vec!["--bin", &self.label],
            "example" => vec!["--example", &self.label],
            _ => vec!["--test", &self.label],
        }
    }
}

/// A set of targets.
#[derive(Clone, Debug)]
pub(crate) struct Targets {
    list: Vec<Target>,
    /// The packages and features that every call selects.
    configuration: Vec<String>,
}

impl Targets {
    /// The targets of the packages named by package or directory; of all, when none is named.
    ///
    /// # Errors
    /// When cargo fails, or a name is no package.
    pub(crate) fn of(packages: &[String]) -> Result<Self, String> {
        let all = Targets::parse(&metadata()?);
        if let Some(unknown) = packages.iter().find(|name| !all.iter().any(|target| target.is_in(name))) {
            return Err(format!("no such package: {unknown}; there are {}", all.packages().join(", ")));
        }
        let named = all.only(|target| packages.is_empty() || packages.iter().any(|name| target.is_in(name)));
        if named.packages().contains(&shared_features()[1]) { Ok(named) } else { named.without_the_cli() }
    }

    pub(crate) fn parse(metadata: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let mut list = Vec::new();
        for package in metadata["packages"].as_array().into_iter().flatten() {
            let dir = relative(text(&package["manifest_path"]).trim_end_matches("/Cargo.toml"));
            list.extend(package["targets"].as_array().into_iter().flatten().map(|target| Target {
                package: text(&package["name"]),
                dir: dir.clone(),
                source: relative(text(&target["src_path"])),
                label: text(&target["name"]),
                kind: text(&target["kind"][0]),
                has_tests: target["kind"][0] == "test" || target["test"] == true,
            }));
        }
        Targets { list, configuration: shared_features().map(str::to_owned).to_vec() }
    }

    /// Selects only their own packages, each with the features that it has beside the CLI, so that it has the same tests.
    fn without_the_cli(self) -> Result<Self, String> {
        let tree = Cargo::new("tree").args(shared_features());
        let tree = tree.args(["--edges=normal,dev", "--prefix=none", "--format={p}|{f}"]).output()?;
        let mut configuration = Vec::new();
        for package in self.only(|target| target.has_tests && target.package != MODEL).packages() {
            let line =
                tree.lines().find_map(|line| line.strip_prefix(&format!("{package} v"))?.split_once('|'));
            let features =
                line.into_iter().flat_map(|(_, all)| all.trim_end_matches(" (*)").split_terminator(','));
            configuration.extend(["-p".to_owned(), package.to_owned()]);
            configuration.extend(features.map(|feature| format!("--features={package}/{feature}")));
        }
        Ok(Targets { configuration, ..self })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Target> {
        self.list.iter()
    }

    pub(crate) fn only(&self, wanted: impl Fn(&Target) -> bool) -> Self {
        let list = self.iter().filter(|target| wanted(target)).cloned().collect();
        Targets { list, configuration: self.configuration.clone() }
    }

    pub(crate) fn packages(&self) -> Vec<&str> {
        let mut packages: Vec<&str> = self.iter().map(|target| &*target.package).collect();
        packages.dedup();
        packages
    }

    /// A cargo call on their packages.
    pub(crate) fn on_packages(&self, subcommand: &str) -> Cargo {
        if self.packages() == [MODEL] {
            return Cargo::new(subcommand).args(["-p", MODEL]);
        }
        let has = |argument: &str| self.configuration.iter().any(|it| it == argument);
        let others = self.packages().into_iter().filter(|package| !has(package));
        let cargo = Cargo::new(subcommand).args(self.configuration.iter().map(String::as_str));
        let cargo = cargo.args(others.flat_map(|package| ["-p", package]));
        if has("--features=leasehold/kubernetes") { cargo.with_kubernetes_version() } else { cargo }
    }

    /// A cargo call on exactly these targets.
    pub(crate) fn cargo(&self, subcommand: &str) -> Cargo {
        let mut flags: Vec<Vec<&str>> = self.iter().map(Target::flags).collect();
        flags.sort_unstable();
        flags.dedup();
        self.on_packages(subcommand).args(flags.concat())
    }

    /// Builds their test binaries with the call that `adjust` makes of the usual one. Cargo selects targets by name in
    /// all selected packages, so it may build and return more.
    ///
    /// # Errors
    /// When they do not build.
    pub(crate) fn build(
        &self,
        adjust: impl Fn(Cargo) -> Cargo,
        mark: &Marked,
        until: Instant,
    ) -> Result<Vec<Program>, String> {
        let mut programs = Vec::new();
        for group in [false, true].map(|apart| self.only(|target| (target.package == MODEL) == apart)) {
            if !group.list.is_empty() {
                programs.extend(adjust(group.cargo("test")).test_programs(mark, until)?);
            }
        }
        Ok(programs)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::plan::{PLAN, agrees, words};

    /// Each package of the build, with its features.
    fn resolved(targets: &Targets) -> BTreeSet<String> {
        let format = ["--edges=normal,dev", "--prefix=none", "--format={p}|{f}"];
        let tree = targets.on_packages("tree").args(format).output().expect("cargo tree");
        tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    }

    fn of(name: &str) -> Targets {
        Targets::of(&[name.to_owned()]).expect("it exists")
    }

    #[test]
    fn a_package_is_named_by_name_or_directory() {
        assert_eq!(of("backend-redis").packages(), ["leasehold-redis"]);
        assert_eq!(of("leasehold-redis").list, of("backend-redis").list);
        assert_eq!(of("backend-record").packages(), ["leasehold-record"]);
        for nested in ["backend-record/s3", "s3"] {
            assert_eq!(of(nested).packages(), ["leasehold-s3"]);
        }
        let error = Targets::of(&["oracle".to_owned()]).expect_err("no such package");
        assert!(error.contains("oracle") && error.contains("leasehold-redis"), "{error}");
    }

    #[test]
    fn no_two_packages_have_one_name_in_the_plan() {
        let all = Targets::parse(&metadata().expect("metadata"));
        let folders = BTreeSet::from_iter(all.iter().map(Target::folder));
        assert_eq!(folders.len(), all.packages().len(), "{folders:?}");
    }

    /// A pattern that a move has outdated would drop its tests from the plan, or leave them to a row with another pace.
    #[test]
    fn every_pattern_of_the_plan_selects_a_target() {
        let all = Targets::parse(&metadata().expect("metadata"));
        let rows = PLAN.iter().flat_map(|part| part.rows);
        let mut unused = Vec::from_iter(rows.flat_map(|row| words(row.tests).chain(words(row.except))));
        unused.retain(|pattern| !all.iter().any(|target| agrees(pattern, &target.name())));
        assert_eq!(unused, [""; 0]);
    }

    #[test]
    fn one_package_is_built_with_its_usual_features_and_without_the_other_stores() {
        let shared = resolved(&of("cli"));
        for (package, absent) in
            [("leasehold-core", "redis "), ("leasehold-redis", "sqlx "), ("leasehold", "clap_mangen ")]
        {
            let own = resolved(&of(package));
            let itself = own.iter().find(|line| line.starts_with(&format!("{package} v"))).expect("built");
            assert!(shared.contains(itself), "{itself}");
            let has = |build: &BTreeSet<String>| build.iter().any(|line| line.starts_with(absent));
            assert!(has(&shared) && !has(&own), "{package} and {absent}");
        }
    }

    /// If this fails, give the CLI a dev-dependency with the feature that it lacks.
    #[test]
    fn no_package_changes_the_shared_configuration() {
        let all = resolved(&Targets::of(&[]).expect("the workspace").only(|target| target.package != MODEL));
        assert_eq!(resolved(&of("cli")).difference(&all).collect::<Vec<_>>(), Vec::<&String>::new());
    }
}
