//! The last release, exported from git history and built beside the working tree.
//!
//! It shares the working tree's target directory, dependency versions and dependency features, so only its own crates
//! are compiled.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::cargo::{Cargo, root, target_dir};
use crate::leftovers::Marked;
use crate::targets::shared_features;

/// Release 0.1.6.
const COMMIT: &str = "6865ed8e";
/// The features of its CLI that are not default.
const FEATURES: &str = "leasehold-cli/azure,leasehold-cli/etcd,leasehold-cli/kubernetes,leasehold-cli/mongodb,\
    leasehold-cli/otel,leasehold-cli/s3";

/// Names the directory with the release's `leasehold` and `put` for `cli/tests/long/released.rs`.
pub(crate) const PROGRAMS: &str = "LEASEHOLD_TEST_RELEASED";
/// An empty package whose dependencies enable the working tree's features.
const SHARED: &str = "shared-features";
const PUT: &str = include_str!("../released/put.rs");

/// Builds the release's programs, unless they are cached, and returns the value for [`PROGRAMS`].
///
/// # Errors
/// When the clone lacks the release, or it does not build.
pub(crate) fn build(mark: &Marked, until: Instant) -> Result<PathBuf, String> {
    let folder = target_dir().join("released").join(COMMIT);
    let (source, stamp, recipe) = (folder.join("source"), folder.join("recipe"), [FEATURES, PUT].concat());
    if read(&stamp).is_ok_and(|built_from| built_from == recipe) {
        return Ok(folder);
    }
    export(&source)?;
    let programs = ["leasehold", "put"].map(|name| (name, format!("{name}-{COMMIT}")));
    Cargo::new("build")
        .args(["--manifest-path", &source.join("Cargo.toml").to_string_lossy()])
        .args(["--target-dir", &target_dir().to_string_lossy()])
        .args(["-p", "leasehold-cli", "-p", SHARED, "--features", FEATURES])
        .args(programs.iter().flat_map(|(_, bin)| ["--bin", bin]))
        .env("CARGO_INCREMENTAL", "0")
        .run(mark, until)?;
    for (name, bin) in &programs {
        let built = target_dir().join("debug").join(bin);
        std::fs::rename(&built, folder.join(name)).map_err(failed_at(&built))?;
    }
    write(&stamp, &recipe).map(|()| folder)
}

/// Writes the release's source to `source`, ready to be built.
fn export(source: &Path) -> Result<(), String> {
    require_commit(root(), COMMIT)?;
    if source.exists() {
        std::fs::remove_dir_all(source).map_err(failed_at(source))?;
    }
    std::fs::create_dir_all(source.join(SHARED)).map_err(failed_at(source))?;
    let archive = source.with_extension("tar");
    run(Command::new("git").current_dir(root()).args(["archive", "-o"]).arg(&archive).arg(COMMIT))?;
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(source))?;
    std::fs::remove_file(&archive).map_err(failed_at(&archive))?;

    let (manifest, current) = (source.join("Cargo.toml"), read(&root().join("Cargo.toml"))?);
    write(&manifest, &workspace_manifest(&read(&manifest)?, &current, COMMIT)?)?;
    write(&source.join("Cargo.lock"), &read(&root().join("Cargo.lock"))?)?;
    write(&source.join(SHARED).join("Cargo.toml"), &shared_manifest()?)?;
    write(&source.join(SHARED).join("lib.rs"), "")?;
    write(&source.join("cli/put.rs"), PUT)?;
    // Under its own name, the binary would replace target/debug/leasehold.
    let bins =
        format!("[[bin]]\nname = \"put-{COMMIT}\"\npath = \"put.rs\"\n[[bin]]\nname = \"leasehold-{COMMIT}");
    let manifest = source.join("cli/Cargo.toml");
    write(&manifest, &replaced(&read(&manifest)?, "[[bin]]\nname = \"leasehold", &bins)?)
}

fn require_commit(clone: &Path, commit: &str) -> Result<(), String> {
    let exists = ["cat-file", "-e", &format!("{commit}^{{commit}}")];
    run(Command::new("git").current_dir(clone).args(exists)).map_err(|cause| {
        format!(
            "the released commit {commit} is not in this clone: run `git fetch --unshallow`, or use a full clone\n  {cause}"
        )
    })
}

/// The released workspace with a version of its own and the working tree's profiles.
///
/// Cargo keys its cache by name, version and path within the workspace. With the same version, it would take a released
/// crate for the current one.
fn workspace_manifest(released: &str, current: &str, commit: &str) -> Result<String, String> {
    let profiles = |text: &str| text.find("\n[profile.").unwrap_or(text.len());
    let manifest = [&released[..profiles(released)], &current[profiles(current)..]].concat();
    let version =
        manifest.lines().find(|line| line.starts_with("version = ")).ok_or("no workspace version")?;
    let own = format!("\n{}+{commit}\"", version.trim_end_matches('"'));
    let manifest = replaced(&manifest, &format!("\n{version}"), &own)?;
    replaced(&manifest, "\nmembers = [", &format!("\nmembers = [{SHARED:?},"))
}

/// Depends on every third-party library of the shared configuration, with the features that it has there.
fn shared_manifest() -> Result<String, String> {
    let tree = Cargo::new("tree")
        .args(shared_features())
        .args(["--edges=normal,dev,no-proc-macro", "--prefix=none"]);
    let tree = tree.args(["--format={p}|{f}"]).output()?;
    let dependency = |line: &str| {
        let (package, features) = line.trim_end_matches(" (*)").split_once('|')?;
        // A package of the workspace has its path as a third word.
        let [name, version] = package.split(' ').collect::<Vec<_>>()[..] else { return None };
        let version = version.trim_start_matches('v').split('+').next()?;
        let features: Vec<&str> = features.split_terminator(',').collect();
        Some(format!(
            "package = {name:?}, version = \"={version}\", default-features = false, features = {features:?}"
        ))
    };
    let mut manifest = format!(
        "[package]\nname = {SHARED:?}\nedition = \"2024\"\n\n[lib]\npath = \"lib.rs\"\n\n[dependencies]\n"
    );
    for (at, dependency) in tree.lines().filter_map(dependency).collect::<BTreeSet<_>>().iter().enumerate() {
        manifest += &format!("dependency{at} = {{ {dependency} }}\n");
    }
    Ok(manifest)
}

fn replaced(text: &str, old: &str, new: &str) -> Result<String, String> {
    text.contains(old).then(|| text.replacen(old, new, 1)).ok_or(format!("the released source lacks {old:?}"))
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|e| format!("{command:?}: {e}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{command:?} failed: {}", said.trim_end())) }
}

pub(crate) fn failed_at(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |e| format!("{}: {e}", path.display())
}

pub(crate) fn read(path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(failed_at(path))
}

pub(crate) fn write(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(failed_at(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_without_the_release_is_told_how_to_get_it() {
        let scratch = leasehold_testkit::Scratch::new();
        let error = require_commit(scratch.path(), COMMIT).expect_err("no history");
        assert!(error.contains(COMMIT) && error.contains("git fetch --unshallow"), "{error}");
    }

    #[test]
    fn a_release_gets_its_own_version_and_the_current_profiles() {
        let released = "[workspace]\nmembers = []\nversion = \"0.1.0\"\n[profile.dev]\ndebug = true\n";
        let manifest = workspace_manifest(released, "[workspace]\n[profile.dev]\ndebug = false\n", "abc");
        let expected = "[workspace]\nmembers = [\"shared-features\",]\nversion = \"0.1.0+abc\"\n[profile.dev]\ndebug = false\n";
        assert_eq!(manifest.as_deref(), Ok(expected));
    }
}
