//! The files that a result depends on.
//!
//! Those of a test are its own source, the code of its package and of that package's dependencies, and whatever any of
//! these names by a relative path. A page is an input only where it is named, or where the plan says so.

mod files;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::SystemTime;

use leasehold_testkit::Tier;
use wildmatch::WildMatch;

use self::files::{Files, Purpose};
use crate::cargo::{metadata, relative, root};
use crate::plan::{Build, Part, Row};
use crate::releases::failed_at;
use crate::targets::{Target, Targets};

/// They decide how every package is built.
const MANIFESTS: [&str; 3] = ["Cargo.toml", "Cargo.lock", ".cargo/config.toml"];

/// Paths from the top folder, without symbolic links.
pub(crate) type Inputs<'a> = BTreeSet<&'a str>;

#[derive(Debug)]
struct Package {
    /// The directories of the workspace's packages that it needs, and whether only its tests do.
    dependencies: Vec<(String, bool)>,
    readme: Option<String>,
}

/// The working tree as it was when the run began.
#[derive(Debug)]
pub(crate) struct Tree {
    files: Files,
    /// By directory.
    packages: BTreeMap<String, Package>,
    targets: Targets,
}

impl Tree {
    pub(crate) fn read() -> Result<Self, String> {
        let (metadata, mut files, mut packages) = (metadata()?, Files::new(), BTreeMap::new());
        files::read(root(), root(), &mut files).map_err(failed_at(root()))?;
        for package in metadata["packages"].as_array().into_iter().flatten() {
            let dir = relative(
                package["manifest_path"].as_str().unwrap_or_default().trim_end_matches("/Cargo.toml"),
            );
            let dependencies = package["dependencies"].as_array().into_iter().flatten();
            let dependencies =
                dependencies.filter_map(|it| Some((relative(it["path"].as_str()?), it["kind"] == "dev")));
            let readme =
                package["readme"].as_str().and_then(|path| files::real(&root().join(&dir).join(path)));
            packages.insert(dir, Package { dependencies: dependencies.collect(), readme });
        }
        Ok(Tree { files, packages, targets: Targets::parse(&metadata) })
    }

    /// The inputs of all jobs of a part, and the code that runs it.
    pub(crate) fn of_part(&self, part: &Part, tier: Tier, targets: &Targets) -> Inputs<'_> {
        let mut inputs = self.declared("dev/xtask");
        for row in part.rows_of(tier) {
            inputs.extend(self.declared(row.reads));
            for target in
                targets.iter().filter(|it| row.build != Build::Own && it.has_tests && row.covers(&it.name()))
            {
                for module in row.modules_of(&target.name()) {
                    inputs.extend(self.of_job(row, target, module));
                }
            }
        }
        inputs
    }

    /// The inputs of one module or deployment of `target`, or of all of them.
    pub(crate) fn of_job(&self, row: &Row, target: &Target, module: Option<&str>) -> Inputs<'_> {
        let (mut inputs, tests) = (self.code(&target.dir), self.tests(target));
        let in_use = module.map_or_else(|| tests.clone(), |module| self.in_use(&tests, target, module));
        inputs.extend(&tests);
        let is_docs = row.build == Build::Docs;
        let mut inputs = self.with_named(inputs, |file, named, purpose| match purpose {
            Purpose::Code => !is_page(named) || !tests.contains(file) || in_use.contains(file),
            Purpose::UnitTests => tests.contains(file) || (target.kind != "test" && is_in(file, &target.dir)),
            Purpose::Docs => is_docs && is_in(file, &target.dir),
        });
        inputs.extend(self.packages[&target.dir].readme.as_deref().filter(|_| is_docs));
        inputs.extend(self.declared(row.reads));
        // The runner decides how a job is built, and what its environment is.
        inputs.extend(self.below("dev/xtask"));
        inputs
    }

    /// The inputs that [`Row::reads`] lists.
    pub(crate) fn declared(&self, reads: &str) -> Inputs<'_> {
        let mut inputs = Inputs::new();
        for word in reads.split_whitespace() {
            if self.packages.contains_key(word) {
                inputs.extend(self.with_named(self.code(word), |_, _, purpose| purpose == Purpose::Code));
            } else {
                let pattern = WildMatch::new(word);
                inputs.extend(
                    self.files.iter().filter(|(path, _)| pattern.matches(path)).map(|(_, it)| &*it.real),
                );
                inputs.extend(self.below(word));
            }
        }
        inputs
    }

    /// Each input with the hash of its contents and the time of its last change.
    pub(crate) fn states(&self, inputs: &Inputs<'_>) -> Vec<(PathBuf, &str, SystemTime)> {
        let files = inputs.iter().filter_map(|path| self.files.get_key_value(*path));
        files.map(|(path, file)| (root().join(path), &*file.hash, file.modified)).collect()
    }

    /// The files in a folder, without pages.
    fn below(&self, folder: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.entries(folder).map(|(_, real)| real)
    }

    fn entries(&self, folder: &str) -> impl Iterator<Item = (&str, &str)> + use<'_> {
        let prefix = if folder == "." { String::new() } else { format!("{folder}/") };
        let entries =
            self.files.range(prefix.clone()..).take_while(move |(path, _)| path.starts_with(&prefix));
        entries.map(|(path, file)| (&**path, &*file.real)).filter(|(_, real)| !is_page(real))
    }

    /// A package and all that it and its tests depend on, without anyone's tests and examples, and without the packages that
    /// merely lie in their folders.
    fn code(&self, package: &str) -> Inputs<'_> {
        let mut needed: Vec<&str> =
            self.packages[package].dependencies.iter().map(|(dir, _)| &**dir).collect();
        let mut dirs = BTreeSet::from([package]);
        while let Some(dir) = needed.pop() {
            if dirs.insert(dir) {
                let dependencies = self.packages.get(dir).into_iter().flat_map(|it| &it.dependencies);
                needed.extend(dependencies.filter(|(_, is_dev)| !is_dev).map(|(dir, _)| &**dir));
            }
        }
        let mut inputs = Inputs::from(MANIFESTS);
        for dir in dirs {
            let nested = Vec::from_iter(self.packages.keys().filter(|other| is_in(other, dir)));
            let is_code = |path: &str| {
                !["/tests/", "/examples/"].iter().any(|it| path[dir.len()..].starts_with(it))
                    && !nested.iter().any(|other| is_in(path, other))
            };
            inputs.extend(self.entries(dir).filter(|(path, _)| is_code(path)).map(|(_, real)| real));
        }
        inputs
    }

    /// The files of an integration test, those that it shares with its package's other tests, and the examples.
    fn tests(&self, target: &Target) -> Inputs<'_> {
        if target.kind != "test" {
            return Inputs::new();
        }
        let others =
            self.targets.iter().filter(|it| it.kind == "test" && it.dir == target.dir && *it != target);
        let others: Vec<&str> = others.map(|it| it.source.trim_end_matches("/main.rs")).collect();
        let tests = self.below(&format!("{}/tests", target.dir));
        let tests = tests.filter(|file| !others.iter().any(|other| file == other || is_in(file, other)));
        tests.chain(self.below(&format!("{}/examples", target.dir))).collect()
    }

    /// Those of `tests` that the module's tests can call: its own, and those that one of them follows with `::`.
    fn in_use<'a>(&'a self, tests: &Inputs<'a>, target: &Target, module: &str) -> Inputs<'a> {
        let own = format!("{}/{module}", target.source.trim_end_matches("/main.rs"));
        let is_own = |file: &&str| *file == target.source || module_path(file) == own || is_in(file, &own);
        let (mut open, mut unused): (Vec<&str>, Vec<&str>) = tests.iter().copied().partition(is_own);
        while let Some(file) = open.pop() {
            let is_called = |other: &mut &str| {
                module_path(other)
                    .rsplit('/')
                    .next()
                    .is_some_and(|name| self.files[file].modules.contains(name))
            };
            open.extend(unused.extract_if(.., is_called));
        }
        tests - &unused.into_iter().collect()
    }

    /// Adds what the files name, and what that names in turn, where it `counts`.
    fn with_named<'a>(
        &'a self,
        mut inputs: Inputs<'a>,
        counts: impl Fn(&str, &str, Purpose) -> bool,
    ) -> Inputs<'a> {
        let mut open = Vec::from_iter(inputs.iter().copied());
        while let Some(file) = open.pop() {
            for (named, purpose) in self.files.get(file).into_iter().flat_map(|it| &it.names) {
                if counts(file, named, *purpose) {
                    // A folder's files, or a module's submodules.
                    let found =
                        self.below(module_path(named)).chain(self.files.get(named).map(|it| &*it.real));
                    open.extend(found.filter(|path| inputs.insert(path)));
                }
            }
        }
        inputs
    }
}

fn is_page(path: &str) -> bool {
    path.ends_with(".md")
}

fn is_in(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/'))
}

fn module_path(file: &str) -> &str {
    file.trim_end_matches("/mod.rs").trim_end_matches(".rs")
}
