//! The Python package: its linters, tests, wheel and benchmark. Nothing is written into `python/`.

mod packages;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use leasehold_testkit::azurite::{self, AzuriteServer};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::minio::{BUCKET, KEY_ID, MinioServer, SECRET};
use leasehold_testkit::mongodb::MongoServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zk::ZkServer;
use leasehold_testkit::{Scratch, Tier};

use crate::cargo::{Cargo, Counts, root, target_dir};
use crate::leftovers::Marked;
use crate::releases::{failed_at, read, write};
use crate::side_by_side::{self, Job, Shown};
use crate::targets::shared_features;
use crate::turn::{Done, Turn, sum};
use crate::{Outcome, needs};
pub(crate) use packages::{distributions, wheel};

pub(crate) const PACKAGE: &str = "leasehold-python";
/// The stores that the wheel has besides the default ones.
pub(crate) const WHEEL_FEATURES: &str = "--features=azure,mongodb";
/// An abi3 module builds without an interpreter. PyO3 would look for one, and be rebuilt whenever `PATH` changes.
pub(crate) const NO_INTERPRETER: &str = "PYO3_NO_PYTHON";
/// Allows for a cold, optimised build on two slow cores.
const BENCH_BUILD_LIMIT: Duration = Duration::from_secs(60 * 60);

/// The part `python`.
pub(crate) fn default_tier(turn: &Turn<'_>) -> Result<Done, String> {
    let steps = Steps::of(turn);
    let venv = steps.tools(Tier::Default)?;
    let lint = |name: &str, program: &str, args: &[&str]| {
        let mut command = venv.command(program);
        command.args(args).current_dir(source());
        command.env("RUFF_CACHE_DIR", folder().join("ruff")).env("MYPY_CACHE_DIR", folder().join("mypy"));
        job(name, command)
    };
    let linted = steps.run_all(vec![
        lint("ruff-check", "ruff", &["check"]),
        lint("ruff-format", "ruff", &["format", "--check"]),
        lint("mypy", "mypy", &[]),
    ]);
    let pytest = Pytest::prepare(turn, Tier::Default);
    sum(linted, pytest.and_then(|pytest| pytest.in_halves())).map(Done::Tests)
}

/// The part `python-full`.
pub(crate) fn full_tier(turn: &Turn<'_>) -> Result<Done, String> {
    let pytest = Pytest::prepare(turn, Tier::Full)?;
    sum(pytest.with_servers("pytest-full", &["python/tests/full"]), pytest.on_other_stores()).map(Done::Tests)
}

/// The working tree's package, built and ready for its tests.
struct Pytest<'a> {
    turn: &'a Turn<'a>,
    venv: Venv,
    staged: PathBuf,
}

impl<'a> Pytest<'a> {
    fn prepare(turn: &'a Turn<'a>, tier: Tier) -> Result<Self, String> {
        let venv = Steps::of(turn).tools(tier)?;
        // With one of the CLI's tests, so that features resolve as for the workspace's tests and their build is reused.
        let mut cargo = Cargo::new("build").args(shared_features()).args(["-p", PACKAGE]);
        cargo = cargo.args(["--lib", "--bin", "leasehold", "--test", "cli_it"]).env(NO_INTERPRETER, "1");
        if tier > Tier::Default {
            cargo = cargo.args(["-p", "leasehold", "--example", "hold"]);
        }
        cargo.run(turn.mark, turn.until)?;
        Ok(Pytest { turn, venv, staged: stage(&target_dir(), "debug")? })
    }

    /// The default tests use a third of a core, so two halves run at once, each with servers of its own.
    fn in_halves(&self) -> Result<Counts, String> {
        let files = files_in(&source().join("tests"))?;
        let names = files.iter().filter_map(|file| file.file_name()?.to_str());
        let mut names: Vec<_> = names.filter(|name| name.starts_with("test_")).collect();
        names.sort_unstable();
        let half = |first: usize| {
            let others = names.iter().skip(first).step_by(2).chain(&["full", "stores"]);
            let ignored: Vec<_> = others.map(|name| format!("--ignore=python/tests/{name}")).collect();
            let tests: Vec<_> = ignored.iter().map(String::as_str).chain(["python/tests"]).collect();
            self.with_servers(&format!("pytest-default-{first}"), &tests)
        };
        std::thread::scope(|scope| {
            let (second, first) = (scope.spawn(|| half(1)), half(0));
            sum(first, second.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    fn with_servers(&self, name: &str, tests: &[&str]) -> Result<Counts, String> {
        let redis = RedisServer::plain().map_err(|e| e.to_string())?;
        let postgres = PostgresServer::plain().map_err(|e| e.to_string())?;
        let urls = [
            ("LEASEHOLD_TEST_REDIS_URL", redis.url()),
            ("LEASEHOLD_TEST_POSTGRES_URL", format!("postgres://postgres@{}/postgres", postgres.addr())),
        ];
        self.run(name, tests, &urls)
    }

    /// One server at a time, because some of them are heavy.
    fn on_other_stores(&self) -> Result<Counts, String> {
        let results = [
            self.on_store("mysql", MysqlServer::start(&[]), |it| format!("mysql://root@{}/app", it.addr())),
            self.on_store("mongodb", MongoServer::start(&[]), MongoServer::url),
            self.on_store("zk", ZkServer::plain(), |it| format!("zk://{}", it.addr())),
            self.on_store("etcd", EtcdServer::plain(), |it| format!("etcd://{}", it.addr())),
            self.on_store("s3", MinioServer::start(), |it| {
                format!("s3://{KEY_ID}:{SECRET}@{BUCKET}/app?endpoint={}", it.endpoint())
            }),
            self.on_store("azure", AzuriteServer::start(), |it| azurite::url(it.addr(), "app")),
            self.on_store("kubernetes", KubeServer::start(&[]), |it| {
                it.kubectl(&["create", "namespace", "jobs"]);
                format!("k8s://jobs?kubeconfig={}", it.admin().display())
            }),
        ];
        let mut sum = Counts::default();
        for counts in results {
            sum.add(counts?);
        }
        Ok(sum)
    }

    fn on_store<S>(
        &self,
        name: &str,
        server: Result<S, impl ToString>,
        url: impl Fn(&S) -> String,
    ) -> Result<Counts, String> {
        let server = server.map_err(|e| e.to_string())?;
        let urls = [("LEASEHOLD_TEST_STORE_URL", url(&server))];
        self.run(&format!("pytest-{name}"), &["python/tests/stores"], &urls)
    }

    fn run(&self, name: &str, tests: &[&str], urls: &[(&str, String)]) -> Result<Counts, String> {
        let (built, scratch, mut command) =
            (target_dir().join("debug"), Scratch::new(), self.venv.command("sh"));
        command
            // pytest exits with 5 if it selects no test. As in the other parts, the counts decide whether that is a failure.
            .args(["-c", r#"pytest "$@"; code=$?; [ $code = 5 ] || exit $code"#, "sh"])
            .args(tests)
            // One line for each test that failed or was skipped, for `pass_through`.
            .args(["-rfEs", "--no-fold-skipped", "--color=no", "--basetemp"])
            .arg(scratch.join("tests"))
            .args(self.turn.filter.into_iter().flat_map(|filter| ["-k", filter]))
            .current_dir(root())
            .envs(urls.iter().cloned())
            .env("PYTHONPATH", &self.staged)
            .env("LEASEHOLD_TEST_RUST_HOLDER", built.join("examples/hold"))
            .env("LEASEHOLD_TEST_CLI", built.join("leasehold"));
        Steps::of(self.turn).run_all(vec![job(name, command)])
    }
}

/// `cargo xtask bench python`.
pub(crate) fn bench(args: &[&str]) -> Outcome {
    needs::python()?;
    let steps = Steps { mark: &Marked::new("bench"), until: Instant::now() + BENCH_BUILD_LIMIT };
    let mut python = steps.tools(Tier::Full)?.command("python");
    let cargo = Cargo::new("build").args(["--profile=wheel", "-p", PACKAGE]);
    let cargo = cargo.env("CARGO_TARGET_DIR", builds().to_string_lossy());
    cargo.env(NO_INTERPRETER, "1").run(steps.mark, steps.until)?;
    let redis = RedisServer::plain().map_err(|e| e.to_string())?;
    python
        .arg(source().join("bench.py"))
        .arg(redis.url())
        .args(args)
        .env("PYTHONPATH", stage(&builds(), "wheel")?);
    // Python would search the script's folder first, and find the package without its native module.
    let status = python.env("PYTHONSAFEPATH", "1").status().map_err(|e| format!("python: {e}"))?;
    if status.success() { Ok(()) } else { Err(format!("bench.py failed ({status})")) }
}

fn source() -> PathBuf {
    root().join("python")
}

fn folder() -> PathBuf {
    target_dir().join("python")
}

/// The target folder of optimised builds.
fn builds() -> PathBuf {
    folder().join("builds")
}

/// Copies the package and the library that cargo left in `target`. Returns the entry for `PYTHONPATH`.
fn stage(target: &Path, profile: &str) -> Result<PathBuf, String> {
    let staged = folder().join(format!("staged-{profile}"));
    if staged.exists() {
        std::fs::remove_dir_all(&staged).map_err(failed_at(&staged))?;
    }
    let package = staged.join("leasehold_lock");
    std::fs::create_dir_all(&package).map_err(failed_at(&package))?;
    for file in files_in(&source().join("leasehold_lock"))? {
        // `maturin develop` leaves its library there.
        if file.extension().is_none_or(|extension| extension != "so") {
            let copy = package.join(file.file_name().unwrap_or_default());
            std::fs::copy(&file, copy).map_err(failed_at(&file))?;
        }
    }
    let library = target.join(profile).join("libleasehold_lock.so");
    std::fs::copy(&library, package.join("_native.abi3.so")).map_err(failed_at(&library))?;
    Ok(staged)
}

fn files_in(folder: &Path) -> Result<Vec<PathBuf>, String> {
    let entries = std::fs::read_dir(folder).map_err(failed_at(folder))?;
    Ok(entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file()).collect())
}

/// A virtual environment.
struct Venv(PathBuf);

impl Venv {
    /// A command as after `activate`.
    fn command(&self, program: &str) -> Command {
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new(program);
        command.env("PATH", format!("{}:{path}", self.0.join("bin").display())).env("VIRTUAL_ENV", &self.0);
        command.env("PYTHONDONTWRITEBYTECODE", "1").env("PIP_DISABLE_PIP_VERSION_CHECK", "1");
        command.env_remove("PYTHONPATH");
        command
    }

    /// A command that finds only this environment's programs, and so no Rust.
    fn alone(&self, program: &str) -> Command {
        let mut command = self.command("env");
        command.args(["-u", "CARGO"]).arg(format!("PATH={}", self.0.join("bin").display())).arg(program);
        command
    }
}

fn job(name: &str, command: Command) -> Job {
    Job { must_pass_a_test: false, ..Job::new(format!("python/{name}"), command) }
}

/// Runs commands under a part's mark and time limit.
struct Steps<'a> {
    mark: &'a Marked,
    until: Instant,
}

impl<'a> Steps<'a> {
    fn of(turn: &Turn<'a>) -> Self {
        Steps { mark: turn.mark, until: turn.until }
    }

    /// One after another, also after a failure.
    fn run_all(&self, jobs: Vec<Job>) -> Result<Counts, String> {
        side_by_side::run(Shown::Whole, jobs, 1, self.mark, self.until)
    }

    fn run(&self, name: &str, command: Command) -> Outcome {
        self.run_all(vec![job(name, command)]).map(drop)
    }

    fn create(&self, place: PathBuf) -> Result<Venv, String> {
        let mut python = Command::new("python3");
        python.args(["-m", "venv", "--clear"]).arg(&place);
        self.run("venv", python).map(|()| Venv(place))
    }

    /// The environment with the pinned tools of `tier`. Each tier has its own, so that a default test cannot use more.
    fn tools(&self, tier: Tier) -> Result<Venv, String> {
        let mut lists = vec![source().join("requirements.txt")];
        lists.extend((tier > Tier::Default).then(|| source().join("requirements-full.txt")));
        self.environment(tier.name(), &lists)
    }

    /// An environment with the packages of `lists`, which is kept until they change.
    fn environment(&self, name: &str, lists: &[PathBuf]) -> Result<Venv, String> {
        let place = folder().join(format!("venv-{name}"));
        // Its scripts contain its path, so it cannot move.
        let mut wanted = format!("{}\n", place.display());
        for list in lists {
            wanted += &read(list)?;
        }
        let stamp = place.join("installed.txt");
        if place.join("bin/python").exists() && read(&stamp).is_ok_and(|installed| installed == wanted) {
            return Ok(Venv(place));
        }
        let venv = self.create(place)?;
        let mut pip = venv.command("pip");
        pip.args(["install", "--quiet"]);
        for list in lists {
            pip.arg("--requirement").arg(list);
        }
        self.run("pip", pip)?;
        write(&stamp, &wanted).map(|()| venv)
    }
}
