//! `cargo xtask dist`: the release archive, with a static program that has every feature, and the Python packages.

pub(crate) mod notices;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::cargo::{Cargo, root, target_dir};
use crate::leftovers::Marked;
use crate::releases::{failed_at, write};
use crate::{Outcome, needs, python};

/// Names the folder with the archive for `cli/tests/long/dist.rs`.
pub(crate) const FOLDER: &str = "LEASEHOLD_TEST_DIST";
/// For the host's architecture, because the build runs the program.
const TARGET: &str =
    if cfg!(target_arch = "aarch64") { "aarch64-unknown-linux-musl" } else { "x86_64-unknown-linux-musl" };
/// What is built, as arguments of cargo.
const PROGRAM: [&str; 6] = ["-p", "leasehold-cli", "--all-features", "--locked", "--target", TARGET];
/// Each shell, and the file name under which it finds completions.
const COMPLETIONS: [(&str, &str); 3] =
    [("bash", "leasehold.bash"), ("fish", "leasehold.fish"), ("zsh", "_leasehold")];
/// Allows for a cold build on two slow cores.
const LIMIT: Duration = Duration::from_secs(90 * 60);

pub(crate) fn command(args: &[&str]) -> Outcome {
    if args == ["python"] {
        let [wheel, sdist] = python::distributions(&folder(), &Marked::new("dist"), Instant::now() + LIMIT)?;
        println!("{wheel} and {sdist} are in {}", folder().display());
        return Ok(());
    }
    if !args.is_empty() {
        return Err(crate::USAGE.to_owned());
    }
    println!("{}", needs::install_for_dist()?);
    build(&Marked::new("dist"), Instant::now() + LIMIT)?;
    println!("the archive, the Python packages and SHA256SUMS are in {}", folder().display());
    Ok(())
}

pub(crate) fn folder() -> PathBuf {
    target_dir().join("dist")
}

/// Fills [`folder`] with the archive, its contents, the Python packages and their checksums, and returns the path of the program.
///
/// # Errors
/// The step that failed.
pub(crate) fn build(mark: &Marked, until: Instant) -> Result<PathBuf, String> {
    let (folder, name) = (folder(), format!("leasehold-{}-{TARGET}", env!("CARGO_PKG_VERSION")));
    if folder.exists() {
        std::fs::remove_dir_all(&folder).map_err(failed_at(&folder))?;
    }
    let contents = folder.join(&name);
    let completions = contents.join("completions");
    std::fs::create_dir_all(&completions).map_err(failed_at(&completions))?;
    for file in ["Dockerfile", "LICENSE-APACHE", "LICENSE-MIT"] {
        copy(&root().join(file), &contents.join(file))?;
    }
    // Before the build, which takes long.
    notices::write_into(&contents.join("notices"))?;

    printed(root(), "rustup", &["target", "add", TARGET])?;
    let commit = printed(root(), "git", &["describe", "--always", "--dirty", "--abbrev=40", "--exclude=*"])?;
    let cargo = Cargo::new("build").args(["--release"]).args(PROGRAM);
    cargo.env("LEASEHOLD_BUILD_COMMIT", commit.trim()).run(mark, until)?;
    let program = contents.join("leasehold");
    copy(&target_dir().join(TARGET).join("release/leasehold"), &program)?;

    let leasehold = |args: &[&str]| printed(&contents, &program.to_string_lossy(), args);
    leasehold(&["man", "--dir", "man1"])?;
    for (shell, file) in COMPLETIONS {
        write(&completions.join(file), &leasehold(&["completions", shell])?)?;
    }

    // The image copies these modes, and its user owns no file.
    printed(&folder, "chmod", &["-R", "u=rwX,go=rX", &name])?;
    let archive = format!("{name}.tar.gz");
    printed(&folder, "tar", &["--sort=name", "--owner=root:0", "--group=root:0", "-czf", &archive, &name])?;
    let [wheel, sdist] = python::distributions(&folder, mark, until)?;
    write(&folder.join("SHA256SUMS"), &printed(&folder, "sha256sum", &[&archive, &wheel, &sdist])?)?;
    Ok(program)
}

/// Calls `tests` while `program` stands in for the development build, whose path is compiled into the CLI's tests.
/// After an interruption, cargo's next build puts its own file back.
///
/// # Errors
/// Those of `tests`, or a file that cannot be moved.
pub(crate) fn standing_in<T>(program: &Path, tests: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let (place, aside) = (target_dir().join("debug/leasehold"), target_dir().join("debug/leasehold.aside"));
    // It is a hard link into cargo's cache, so it must not be overwritten.
    std::fs::rename(&place, &aside).map_err(failed_at(&place))?;
    let result = copy(program, &place).and_then(|()| tests());
    std::fs::rename(&aside, &place).map_err(failed_at(&aside))?;
    result
}

fn copy(from: &Path, to: &Path) -> Outcome {
    std::fs::copy(from, to).map(drop).map_err(failed_at(from))
}

/// The standard output of a command that succeeds.
fn printed(folder: &Path, program: &str, args: &[&str]) -> Result<String, String> {
    let output = Command::new(program).args(args).current_dir(folder).output();
    let output = output.map_err(|e| format!("{program}: {e}"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{program} {} failed ({}): {}", args.join(" "), output.status, said.trim_end()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
