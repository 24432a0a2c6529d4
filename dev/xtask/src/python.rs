//! The Python package: its linters, tests, wheel and benchmark. Nothing is written into `python/`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::{Scratch, Tier};

use crate::cargo::{Cargo, Counts, root, target_dir};
use crate::leftovers::Marked;
use crate::parts::{Done, Turn, both};
use crate::releases::{failed_at, read, write};
use crate::side_by_side::{self, Job, Shown};
use crate::targets::SHARED_FEATURES;
use crate::{Outcome, needs};

pub(crate) const PACKAGE: &str = "leasehold-python";
/// An abi3 module builds without an interpreter. PyO3 would look for one, and be rebuilt whenever `PATH` changes.
pub(crate) const NO_INTERPRETER: &str = "PYO3_NO_PYTHON";
/// Allows for a cold, optimised build on two slow cores.
const BENCH_BUILD_LIMIT: Duration = Duration::from_secs(60 * 60);

/// What each installation must run. Its argument is the store.
const FIRST_PROGRAM: &str = r#"
import pathlib, sys
import leasehold_lock as lh

with lh.Client(sys.argv[1]).lock("job", ttl=3, wait=5) as lease:
    print(lease.token)

assert isinstance(lease.token, int) and lease.token > 0
assert pathlib.Path(lh.__file__).with_name("py.typed").is_file(), "py.typed is missing"
"#;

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
    both(linted, pytest(turn, &venv, Tier::Default))
}

/// The part `python-full`.
pub(crate) fn full_tier(turn: &Turn<'_>) -> Result<Done, String> {
    pytest(turn, &Steps::of(turn).tools(Tier::Full)?, Tier::Full).map(Done::Tests)
}

fn pytest(turn: &Turn<'_>, venv: &Venv, tier: Tier) -> Result<Counts, String> {
    let built = target_dir().join("debug");
    // With one of the CLI's tests, so that features resolve as for the workspace's tests and their build is reused.
    let mut cargo = Cargo::new("build").args(SHARED_FEATURES).args(["-p", PACKAGE]);
    cargo = cargo.args(["--lib", "--bin", "leasehold", "--test", "cli_it"]).env(NO_INTERPRETER, "1");
    let mut command = venv.command("sh");
    // pytest exits with 5 if it selects no test. As in the other parts, the counts decide whether that is a failure.
    command.args(["-c", r#"pytest "$@"; code=$?; [ $code = 5 ] || exit $code"#, "sh"]);
    if tier == Tier::Default {
        command.args(["python/tests", "--ignore", "python/tests/full"]);
    } else {
        cargo = cargo.args(["-p", "leasehold", "--example", "hold"]);
        command.arg("python/tests/full").env("LEASEHOLD_TEST_RUST_HOLDER", built.join("examples/hold"));
    }
    cargo.run(turn.mark, turn.until)?;

    let redis = RedisServer::plain().map_err(|e| e.to_string())?;
    let postgres = PostgresServer::plain().map_err(|e| e.to_string())?;
    let scratch = Scratch::new();
    command
        // One line for each test that failed or was skipped, for `pass_through`.
        .args(["-rfEs", "--no-fold-skipped", "--color=no", "--basetemp"])
        .arg(scratch.join("tests"))
        .args(turn.filter.into_iter().flat_map(|filter| ["-k", filter]))
        .current_dir(root())
        .env("PYTHONPATH", stage(&target_dir(), "debug")?)
        .env("LEASEHOLD_TEST_REDIS_URL", redis.url())
        .env("LEASEHOLD_TEST_POSTGRES_URL", format!("postgres://postgres@{}/postgres", postgres.addr()))
        .env("LEASEHOLD_TEST_CLI", built.join("leasehold"));
    Steps::of(turn).run_all(vec![job(&format!("pytest-{}", tier.name()), command)])
}

/// The part `wheel`: each way to install the package, in a fresh environment.
pub(crate) fn wheel(turn: &Turn<'_>) -> Result<Done, String> {
    let (steps, scratch) = (Steps::of(turn), Scratch::new());
    let builds = builds();
    let try_out = |name: &str, install: &dyn Fn(&Venv) -> Command| -> Outcome {
        let venv = steps.create(scratch.join(name))?;
        steps.run(&format!("install-{name}"), install(&venv))?;
        let mut python = venv.alone("python");
        let store = format!("sqlite://{}", scratch.join(format!("{name}.db")).display());
        python.args(["-I", "-c", FIRST_PROGRAM]).arg(store).current_dir(scratch.path());
        steps.run(&format!("run-{name}"), python)
    };
    let from_source = |venv: &Venv, what: &str| {
        let mut pip = venv.command("pip");
        pip.args(["install", what]).current_dir(root()).env("CARGO_TARGET_DIR", &builds);
        pip
    };
    try_out("path", &|venv: &Venv| from_source(venv, "./python"))?;
    try_out("git", &|venv: &Venv| {
        let mut pip = from_source(venv, &format!("git+file://{}#subdirectory=python", root().display()));
        // Quicker, and cargo cannot take the clone's build for that of the working tree.
        pip.env("MATURIN_PEP517_ARGS", "--profile dev");
        pip
    })?;

    let wheels = scratch.join("wheels");
    let mut maturin = steps.tools(Tier::Full)?.command("maturin");
    maturin.args(["build", "--out"]).arg(&wheels).current_dir(source()).env("CARGO_TARGET_DIR", &builds);
    steps.run("maturin", maturin)?;
    let built = files_in(&wheels)?;
    let [wheel] = &built[..] else { return Err(format!("expected one wheel, got {built:?}")) };
    let name = wheel.file_name().unwrap_or_default().to_string_lossy();
    if !name.contains("-cp310-abi3-") {
        return Err(format!("expected the tag cp310-abi3, got {name}"));
    }
    try_out("wheel", &|venv: &Venv| {
        let mut pip = venv.alone("pip");
        pip.args(["install", "--no-index"]).arg(wheel);
        pip
    })?;
    Ok(Done::Note(format!("from a path, from git, and {name}")))
}

/// `cargo xtask bench python`.
pub(crate) fn bench(args: &[&str]) -> Outcome {
    needs::python(Tier::Full)?;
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
        let place = folder().join(format!("venv-{}", tier.name()));
        // Its scripts contain its path, so it cannot move.
        let mut wanted = format!("{}\n", place.display());
        for list in &lists {
            wanted += &read(list)?;
        }
        let stamp = place.join("installed.txt");
        if place.join("bin/python").exists() && read(&stamp).is_ok_and(|installed| installed == wanted) {
            return Ok(Venv(place));
        }
        let venv = self.create(place)?;
        let mut pip = venv.command("pip");
        pip.args(["install", "--quiet"]);
        for list in &lists {
            pip.arg("--requirement").arg(list);
        }
        self.run("pip", pip)?;
        write(&stamp, &wanted).map(|()| venv)
    }
}
