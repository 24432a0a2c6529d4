//! An edit outdates every result that depends on it, and spares those that do not.

use std::path::Path;
use std::sync::LazyLock;

use super::*;
use crate::cargo::Cargo;
use crate::plan::PLAN;

static TREE: LazyLock<Tree> = LazyLock::new(|| Tree::read().expect("the tree"));

impl Tree {
    pub(crate) fn edit(&mut self, path: &str) {
        self.files.get_mut(path).expect("a file").hash += "edited";
    }
}

fn part(name: &str) -> &'static Part {
    PLAN.iter().find(|part| part.name == name).expect("a part")
}

/// The inputs of `PART` or of `PART FOLDER/TARGET/MODULE`.
fn inputs(result: &str) -> Inputs<'static> {
    let Some((name, job)) = result.split_once(' ') else {
        return TREE.of_part(part(result), Tier::Full, &TREE.targets);
    };
    let row = part(name).rows_of(Tier::Full).find(|row| row.place_of(job).is_some()).expect(result);
    let target = TREE.targets.iter().find(|it| it.name() == job || is_in(job, &it.name())).expect(result);
    TREE.of_job(row, target, job.split('/').nth(2))
}

/// The files that an `include_str!` or `#[path]` of this source names, without its documentation and unit tests.
fn included(file: &str) -> Vec<String> {
    let (path, text) = (root().join(file), std::fs::read_to_string(root().join(file)).unwrap_or_default());
    let code = text
        .lines()
        .take_while(|line| !line.starts_with("mod ") || line.ends_with(';'))
        .filter(|line| !line.contains("doc = "));
    let strings =
        code.filter_map(|line| line.split_once("include_str!(\"").or(line.split_once("#[path = \"")));
    strings.filter_map(|(_, rest)| files::real(&path.with_file_name(rest.split('"').next()?))).collect()
}

/// The directory of each package, with its own and those of the packages that cargo reaches from it.
fn needed(edges: &str, depth: &str) -> BTreeMap<String, Vec<String>> {
    let format = ["--workspace", "--all-features", "--no-dedupe", "--prefix=none", edges, depth];
    let trees = Cargo::new("tree").args(format).output().expect("cargo tree");
    let dir = |line: &str| Some(relative(Path::new("/").join(line.split_once(" (/")?.1.split(')').next()?)));
    let trees = trees.split("\n\n").map(|tree| tree.lines().filter_map(dir).collect::<Vec<_>>());
    trees.map(|dirs| (dirs[0].clone(), dirs)).collect()
}

#[test]
fn every_file_of_a_crate_outdates_each_test_that_cargo_builds_on_it() {
    let includes: BTreeMap<&str, _> =
        TREE.files.keys().filter(|it| it.ends_with(".rs")).map(|it| (&**it, included(it))).collect();
    let (built_on, tested_with) =
        (needed("--edges=normal,build", "--depth=workspace"), needed("--edges=dev", "--depth=1"));
    assert_eq!(built_on.len(), TREE.packages.len());
    for (package, direct) in &tested_with {
        let sources =
            BTreeSet::from_iter(direct.iter().flat_map(|dir| &built_on[dir]).map(|dir| format!("{dir}/src")));
        let files = TREE.files.iter().filter(|(path, _)| sources.iter().any(|source| is_in(path, source)));
        let files: Inputs<'_> = files.map(|(_, file)| &*file.real).filter(|file| !is_page(file)).collect();
        for target in TREE.targets.iter().filter(|it| it.has_tests && it.dir == *package) {
            let inputs = TREE.of_job(&part("tests").rows[0], target, None);
            let named = inputs.iter().filter_map(|file| includes.get(file)).flatten().map(String::as_str);
            let missing: Vec<&str> =
                files.iter().copied().chain(named).filter(|it| !inputs.contains(it)).collect();
            assert!(files.contains(&*target.source) || inputs.contains(&*target.source), "{}", target.name());
            assert!(missing.is_empty() && !files.is_empty(), "{} lacks {missing:?}", target.name());
        }
    }
}

#[test]
fn every_script_and_page_outdates_the_results_that_use_it() {
    let uses = [
        (
            "backend-redis/src/*.lua",
            "tests backend-redis/conformance/redis,endurance,campaigns cli/long/rounds_redis,python",
        ),
        ("backend-sqlite/src/*.sql", "mutants backend-sqlite/mutants,tests leasehold/it/facade,pages"),
        ("backend-postgres/src/*.sql", "setups leasehold/setup_conformance/quorum-mixed,incidents,wheel"),
        ("*.md", "pages,tests xtask/it/book"),
    ];
    for (pattern, results) in uses {
        let files = TREE.declared(pattern);
        assert!(!files.is_empty(), "{pattern}");
        results
            .split(',')
            .for_each(|result| assert!(inputs(result).is_superset(&files), "{pattern}: {result}"));
    }
}

#[test]
fn every_page_that_a_python_test_names_is_declared() {
    let (declared, mut count) = (inputs("python-full"), 0);
    for file in TREE.below("python/tests") {
        let text = std::fs::read_to_string(root().join(file)).unwrap_or_default();
        for page in text.split('"').filter(|string| is_page(string)) {
            let is_declared = match is_in(file, "python/tests/full") {
                true => declared.contains(&*format!("docs/{page}")),
                false => inputs("python").contains(page),
            };
            assert!(is_declared, "{file}: {page}");
            count += 1;
        }
    }
    assert!(count > 0);
}

#[test]
fn an_edit_outdates_its_readers_and_spares_the_others() {
    #[rustfmt::skip]
    let edits = [
        // Through a symbolic link, as documentation and in a harness.
        ("docs/stores/redis.md", "doctests backend-redis/lib,rustdoc,tests backend-redis/conformance/redis", "tests cli/it/admin,campaigns cli/long/rounds_redis"),
        ("docs/guides/steps.md", "doctests leasehold/lib", "build,doctests cli/lib,python,long,campaigns,mutants,sim,released,endurance"),
        ("README.md", "doctests leasehold/lib,packages", "long,endurance"),
        // By one module, and through a helper that only some modules call.
        ("docs/guides/cron.md", "tests cli/servers/cron_page,long cli/long/kubernetes_pages", "tests cli/servers/etcd,campaigns cli/long/rounds_redis,released"),
        ("docs/guides/pipelines.md", "tests cli/it/detached,long cli/long/detached,long cli/long/pipelines_page", "tests cli/it/admin,campaigns cli/long/rounds_redis"),
        // At run time.
        ("docs/reference/exit-codes.md", "tests cli/lib,tests cli/it/codes", "tests cli/it/admin,python"),
        ("docs/faults/clean-up.md", "tests lock-core/it/garbage", "tests lock-core/it/locks,shuttle"),
        ("docs/timeline.svg", "long cli/long/history", "tests cli/it/admin"),
        ("docs/top.svg", "long cli/long/top_picture", "tests cli/it/admin"),
        ("contrib/prometheus/tests/alerts.yml", "tests cli/lib", "tests cli/it/admin"),
        ("cli/tests/long/released/known.txt", "released cli/long/released", "tests cli/it/admin"),
        ("dev/setups/postgres/grants.sql", "tests backend-postgres/conformance/postgres,incidents", "tests backend-zk/conformance/zk"),
        ("cli/src/main.rs", "tests cli/it/admin,pages,python,campaigns", "tests backend-redis/conformance/redis,doctests leasehold/lib,endurance,mutants,sim"),
        ("dev/xtask/rustc-with-mutants", "mutants backend-sqlite/mutants", ""),
        // A package inside the folder of another.
        ("backend-record/s3/src/lib.rs", "long s3/conformance/s3,tests cli/it/admin", "tests backend-record/lib,tests mysql/conformance/mysql,sim"),
        ("backend-record/object/tests/front/mod.rs", "long s3/conformance/s3,long azure/conformance/az", "tests cli/it/admin"),
        ("conformance-tests/fault-proxy/src/lib.rs", "tests fault-proxy/lib,tests conformance-tests/lib", ""),
        ("backend-zk/src/lib.rs", "tests backend-zk/it/queue,tests cli/it/admin", "tests backend-redis/it/queue,tests lock-core/lib"),
    ];
    for (file, outdated, spared) in edits {
        outdated
            .split(',')
            .for_each(|result| assert!(inputs(result).contains(file), "{file} spares {result}"));
        spared
            .split_terminator(',')
            .for_each(|result| assert!(!inputs(result).contains(file), "{file} outdates {result}"));
    }
}
