//! The ways to install the Python package: from a path, from git, and from the wheel of a release.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use leasehold_testkit::Scratch;

use super::{Steps, Venv, builds, files_in, source};
use crate::cargo::root;
use crate::dist::notices;
use crate::leftovers::Marked;
use crate::releases::{read, write};
use crate::turn::{Done, Turn};
use crate::{Outcome, needs};

/// manylinux2014 under its current name: glibc 2.17 or later.
const POLICY: &str = "manylinux_2_17";

/// What each installation must run. Its argument is the store.
const FIRST_PROGRAM: &str = r#"
import importlib.metadata, pathlib, sys
import leasehold_lock as lh

with lh.Client(sys.argv[1]).lock("job", ttl=3, wait=5) as lease:
    print(lease.token)

assert isinstance(lease.token, int) and lease.token > 0
assert pathlib.Path(lh.__file__).with_name("py.typed").is_file(), "py.typed is missing"
installed = importlib.metadata.distribution("leasehold-lock")
assert {"LICENSE-APACHE", "LICENSE-MIT"} <= {file.name for file in installed.files}, "a licence is missing"
assert "import leasehold_lock" in installed.read_text("METADATA"), "the README is missing"
"#;

/// Its arguments are the wheel, and the package's name and version.
const HAS_NOTICES: &str = r#"
import sys, zipfile

notices = zipfile.Path(sys.argv[1], f"{sys.argv[2]}.dist-info/licenses/notices/")
assert b"pyo3 v" in (notices / "crates.txt").read_bytes() and (notices / "rust.html").is_file()
"#;

/// The part `wheel`.
pub(crate) fn wheel(turn: &Turn<'_>) -> Result<Done, String> {
    let steps = Steps::of(turn);
    let from_source = |venv: &Venv, what: &str| {
        let mut pip = venv.command("pip");
        pip.args(["install", what]).current_dir(root()).env("CARGO_TARGET_DIR", builds());
        pip
    };
    try_out(&steps, "path", |venv| from_source(venv, "./python"))?;
    try_out(&steps, "git", |venv| {
        let mut pip = from_source(venv, &format!("git+file://{}#subdirectory=python", root().display()));
        // Quicker, and cargo cannot take the clone's build for that of the working tree.
        pip.env("MATURIN_PEP517_ARGS", "--profile dev");
        pip
    })?;
    let [wheel, _] = distributions(Scratch::new().path(), turn.mark, turn.until)?;
    Ok(Done::Note(format!("from a path, from git, and {wheel}")))
}

/// Builds the sdist in `folder`, and from it a manylinux2014 wheel, which it audits and runs without Rust. Returns the file
/// names of the wheel and the sdist.
pub(crate) fn distributions(folder: &Path, mark: &Marked, until: Instant) -> Result<[String; 2], String> {
    needs::python()?;
    let steps = Steps { mark, until };
    let tools = steps.environment("dist", &[source().join("requirements-dist.txt")])?;
    let stem = format!("leasehold_lock-{}", env!("CARGO_PKG_VERSION"));
    let (sdist, scratch) = (format!("{stem}.tar.gz"), Scratch::new());
    // `maturin build --sdist` would leave out the optional path dependencies, whose manifests cargo needs.
    let mut pack = tools.command("maturin");
    pack.args(["sdist", "--out"]).arg(folder).current_dir(source());
    steps.run("sdist", pack)?;
    let mut unpack = Command::new("tar");
    // With the archive's fixed times, cargo would take an earlier build for a current one.
    unpack.args(["--touch", "-xzf"]).arg(folder.join(&sdist)).current_dir(scratch.path());
    steps.run("unpack", unpack)?;
    add_notices(&scratch.join(&stem))?;
    let mut build = tools.command("maturin");
    build.args(["build", "--zig", "--compatibility", POLICY, "--out"]).arg(folder);
    build.current_dir(scratch.join(&stem)).env("CARGO_TARGET_DIR", builds().join("manylinux"));
    build.arg(super::WHEEL_FEATURES);
    steps.run("maturin", build)?;

    let (files, start) = (files_in(folder)?, format!("{stem}-cp315-abi3-manylinux2014_"));
    let wheel =
        files.iter().filter_map(|file| file.file_name()?.to_str()).find(|name| name.starts_with(&start));
    let wheel = wheel.ok_or_else(|| format!("expected a wheel named {start}…, got {files:?}"))?.to_owned();
    audit(&tools, &folder.join(&wheel))?;
    let mut check = tools.command("python");
    check.args(["-c", HAS_NOTICES]).arg(folder.join(&wheel)).arg(&stem);
    steps.run("notices", check)?;
    try_out(&steps, "wheel", |venv| {
        let mut pip = venv.alone("pip");
        pip.args(["install", "--no-index"]).arg(folder.join(&wheel));
        pip
    })?;
    Ok([wheel, sdist])
}

/// Adds the third-party notices to an unpacked sdist. They are generated, and only a binary contains that code.
fn add_notices(unpacked: &Path) -> Outcome {
    notices::write_for_wheel(&unpacked.join("notices"))?;
    let project = unpacked.join("pyproject.toml");
    write(&project, &read(&project)?.replace("license-files = [", r#"license-files = ["notices/*", "#))
}

/// `auditwheel show` succeeds whichever platform it finds.
fn audit(tools: &Venv, wheel: &Path) -> Outcome {
    let shown = tools.command("auditwheel").arg("show").arg(wheel).output();
    let shown = shown.map_err(|e| format!("auditwheel: {e}"))?;
    let said = String::from_utf8_lossy(&[shown.stdout, shown.stderr].concat()).replace('\n', " ");
    match said.contains(&format!("consistent with the following platform tag: \"{POLICY}_")) {
        true => Ok(()),
        false => Err(format!("expected a wheel for {POLICY}, but auditwheel says: {said}")),
    }
}

/// Installs the package into a fresh environment, and runs a first program there.
fn try_out(steps: &Steps<'_>, name: &str, install: impl Fn(&Venv) -> Command) -> Outcome {
    let scratch = Scratch::new();
    let venv = steps.create(scratch.join(name))?;
    steps.run(&format!("install-{name}"), install(&venv))?;
    let mut python = venv.alone("python");
    let store = format!("sqlite://{}", scratch.join("leases.db").display());
    python.args(["-I", "-c", FIRST_PROGRAM]).arg(store).current_dir(scratch.path());
    steps.run(&format!("run-{name}"), python)
}
