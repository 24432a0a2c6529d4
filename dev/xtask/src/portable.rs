//! macOS and Windows, from Linux: both are compiled and linted, and the Windows build runs under Wine.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use leasehold_testkit::DEPLOYMENT;
use leasehold_testkit::redis::RedisServer;

use crate::cargo::{Cargo, Counts, root, target_dir};
use crate::leftovers::Marked;
use crate::python;
use crate::targets::shared_features;

const MACOS: &str = "aarch64-apple-darwin";
/// The examples that the manual's pages run.
const MACOS_EXAMPLES: [&str; 3] = ["orders", "record_cli", "report_server"];
const WINDOWS: &str = "x86_64-pc-windows-gnu";
/// ring and SQLite need a C compiler with the macOS headers, even for a check.
const ZIG: &str = "ziglang==0.17.1";

/// Installs both targets, and checks them.
///
/// # Errors
/// What could not be installed, did not compile, or failed.
pub(crate) fn run(mark: &Marked, until: Instant) -> Result<Counts, String> {
    let tools = target_dir().join("portable");
    succeed(Command::new("rustup").args(["target", "add", MACOS, WINDOWS]))?;
    check_macos(&tools.join("zig"), mark, until)?;
    // The tests under Wine leave these stores out.
    let on_records = crate::stores::all()?.into_iter().filter(|store| store.is_on_records);
    let features = on_records.map(|store| store.feature).collect::<Vec<_>>().join(",");
    let record_stores = ["-p", "leasehold", "--no-default-features", "--features", &features];
    Cargo::new("check")
        .with_kubernetes_version()
        .args(record_stores)
        .args(["--target", WINDOWS])
        .run(mark, until)?;
    test_windows(&tools.join("wine"), mark, until)
}

/// The CLI depends on every backend and on the conformance crate.
fn check_macos(zig: &Path, mark: &Marked, until: Instant) -> Result<(), String> {
    let compiler = zig.join("ziglang/zig");
    if !compiler.exists() {
        succeed(Command::new("python3").args(["-m", "pip", "install", "--quiet", ZIG, "--target"]).arg(zig))?;
    }
    let cargo = Cargo::new("clippy")
        .args(shared_features())
        .args(["-p", "leasehold", "-p", "leasehold-http", "--lib", "--bins"])
        .args(MACOS_EXAMPLES.into_iter().flat_map(|name| ["--example", name]))
        .args(["-p", python::PACKAGE, "--target", MACOS, "--", "-D", "warnings"])
        .env(python::NO_INTERPRETER, "1")
        .env("CC_aarch64_apple_darwin", text(&root().join("dev/xtask/cc-for-macos")))
        .env("AR_aarch64_apple_darwin", "ar")
        .env("LEASEHOLD_ZIG", text(&compiler))
        .env("ZIG_GLOBAL_CACHE_DIR", text(&zig.join("cache")))
        .env("ZIG_LOCAL_CACHE_DIR", text(&zig.join("cache")));
    cargo.run(mark, until).map(drop)
}

fn test_windows(prefix: &Path, mark: &Marked, until: Instant) -> Result<Counts, String> {
    let cargo = Cargo::new("test")
        .args(["--target", WINDOWS, "-p", "leasehold-core", "-p", "leasehold-portable"])
        .env("RUSTC_WORKSPACE_WRAPPER", text(&root().join("dev/xtask/clippy-strict")))
        .env("CARGO_TARGET_X86_64_PC_WINDOWS_GNU_RUNNER", text(&root().join("dev/xtask/wine")))
        .env("WINEPREFIX", text(prefix));
    // Everything is compiled before the first test with a deadline starts.
    cargo.clone().args(["--lib", "--test", "suite", "--no-run"]).run(mark, until)?;
    let mut counts = cargo.clone().args(["--lib", "--no-fail-fast"]).run(mark, until)?;
    let suite = |deployment: String| {
        cargo.clone().args(["--test", "suite"]).env(DEPLOYMENT, deployment).run(mark, until)
    };
    counts.add(suite("memory".to_owned())?);
    counts.add(suite("sqlite".to_owned())?);
    let redis = RedisServer::plain().map_err(|e| e.to_string())?;
    counts.add(suite(redis.addr().to_string())?);
    Ok(counts)
}

fn succeed(command: &mut Command) -> Result<(), String> {
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{command:?} failed ({status})")),
        Err(e) => Err(format!("{command:?}: {e}")),
    }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
