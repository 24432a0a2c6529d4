//! System packages that the tests need.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

use leasehold_testkit::{Tier, postgres, zk};

/// The variables that name installed servers.
const KUBERNETES: &str = "LEASEHOLD_TEST_KUBERNETES";
const MONGODB: &str = "LEASEHOLD_TEST_MONGODB";
const MINIO: &str = "LEASEHOLD_TEST_MINIO";

/// A program or file, and the Debian package that has it. Only presence is checked, so other distributions work too.
const NEEDS: &[(&str, &str, Tier)] = &[
    ("cc", "gcc", Tier::Default),
    ("/usr/include/stdlib.h", "libc6-dev", Tier::Default),
    ("setpriv", "util-linux", Tier::Default),
    ("chrt", "util-linux", Tier::Default),
    ("taskset", "util-linux", Tier::Default),
    ("ps", "procps", Tier::Default),
    ("bash", "bash", Tier::Default),
    ("curl", "curl", Tier::Default),
    ("openssl", "openssl", Tier::Default),
    ("redis-server", "redis-server", Tier::Default),
    ("redis-cli", "redis-tools", Tier::Default),
    ("/usr/sbin/mariadbd", "mariadb-server-core", Tier::Default),
    ("mariadb", "mariadb-client-core", Tier::Default),
    ("etcd", "etcd-server", Tier::Default),
    ("etcdctl", "etcd-client", Tier::Default),
    ("protoc", "protobuf-compiler", Tier::Default),
    // protoc cannot compile etcd's protocol without its own well-known types.
    ("/usr/include/google/protobuf/descriptor.proto", "libprotobuf-dev", Tier::Default),
    ("java", "default-jre-headless", Tier::Default),
    ("pgbouncer", "pgbouncer", Tier::Default),
    ("promtool", "prometheus", Tier::Full),
    ("ip", "iproute2", Tier::Full),
    ("wine", "wine", Tier::Release),
    ("wine", "wine64", Tier::Release),
    ("x86_64-w64-mingw32-gcc", "gcc-mingw-w64-x86-64-win32", Tier::Release),
    ("pip3", "python3-pip", Tier::Release),
    ("musl-gcc", "musl-tools", Tier::Release),
    ("buildah", "buildah", Tier::Release),
    ("nft", "nftables", Tier::AllSetups),
    ("haproxy", "haproxy", Tier::AllSetups),
    ("patroni", "patroni", Tier::AllSetups),
    // Patroni accepts any one of several clients for its configuration store.
    ("patroni", "python3-etcd", Tier::AllSetups),
];

/// The packages that `tier` needs and this machine lacks.
fn missing(tier: Tier) -> Vec<&'static str> {
    let lacking = NEEDS.iter().filter(|(what, _, from)| *from <= tier && !exists(Path::new(what)));
    let mut packages: Vec<&str> = lacking.map(|(_, package, _)| *package).collect();
    if !exists(&postgres::program("postgres")) {
        packages.push("postgresql");
    }
    if !zk::is_installed() {
        packages.extend(["zookeeper", "libslf4j-java", "libnetty-java"]);
    }
    packages.sort_unstable();
    packages.dedup();
    packages
}

/// Installs what `tier` needs, and returns what it did.
///
/// # Errors
/// When something is missing and cannot be installed: the command to run.
pub(crate) fn install(tier: Tier) -> Result<String, String> {
    install_missing(&missing(tier), can_install())
}

/// Installs only what the release archive's build needs.
///
/// # Errors
/// As [`install`].
pub(crate) fn install_for_dist() -> Result<String, String> {
    let mut packages = missing(Tier::Release);
    packages.retain(|name| {
        ["gcc", "libc6-dev", "libprotobuf-dev", "musl-tools", "protobuf-compiler"].contains(name)
    });
    install_missing(&packages, can_install())
}

/// Checks for a Python that can make the tests' virtual environments. Debian's is too old to be installed instead.
///
/// # Errors
/// The version that is needed.
pub(crate) fn python() -> Result<(), String> {
    let probe = "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 15))";
    match Command::new("python3").args(["-c", probe]).output().is_ok_and(|out| out.status.success()) {
        true => Ok(()),
        false => Err("python3 must be Python 3.15 or later, with venv: put one first in PATH".to_owned()),
    }
}

fn can_install() -> bool {
    // The owner of /proc/self is the effective user.
    std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0) && exists(Path::new("apt-get"))
}

/// Checks that the tests will find Kubernetes, MinIO and MongoDB, which they install on first use.
///
/// # Errors
/// What to install or to set.
pub(crate) fn conda_servers() -> Result<(), String> {
    refuse_without_micromamba(exists(Path::new("micromamba")), |name| std::env::var_os(name).is_some())
}

fn refuse_without_micromamba(has_micromamba: bool, is_set: impl Fn(&str) -> bool) -> Result<(), String> {
    if has_micromamba || (is_set(KUBERNETES) && is_set(MINIO) && is_set(MONGODB)) {
        return Ok(());
    }
    Err(format!(
        "these tests need Kubernetes, MinIO and MongoDB, which they install from conda-forge with micromamba. Debian does not have \
         it: put it into PATH, as the mamba project's installation guide describes. Or set {KUBERNETES} to a directory with \
         kube-apiserver, kube-scheduler and kubectl, {MINIO} to the path of minio, and {MONGODB} to that of mongod."
    ))
}

fn install_missing(packages: &[&str], can_install: bool) -> Result<String, String> {
    if packages.is_empty() {
        return Ok("nothing is missing".to_owned());
    }
    let install = [&["install", "-y", "--no-install-recommends"], packages].concat();
    let remedy = format!(
        "system packages are missing. On Debian or Ubuntu, run:\n\n    \
         sudo apt-get update && sudo apt-get {}\n\n\
         Those packages also start system-wide database services, which the tests do not use and you can disable.\n\
         Elsewhere, install their equivalents; CONTRIBUTING.md says how to point the tests at them.",
        install.join(" ")
    );
    if !can_install {
        return Err(remedy);
    }
    println!("$ apt-get update && apt-get {}", install.join(" "));
    apt(&["update"]).and_then(|()| apt(&install)).map_err(|why| format!("{why}: {remedy}"))?;
    Ok(format!("installed {}", packages.join(", ")))
}

fn apt(args: &[&str]) -> Result<(), String> {
    let status = Command::new("apt-get")
        .args(args)
        .env("DEBIAN_FRONTEND", "noninteractive")
        // The tests start their own servers. With this, systemctl ignores a package's request to start its service.
        .env("SYSTEMD_OFFLINE", "1")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status()
        .map_err(|e| format!("apt-get: {e}"))?;
    if status.success() { Ok(()) } else { Err(format!("apt-get {} failed ({status})", args.join(" "))) }
}

/// Whether an absolute path exists, or a program is in `PATH` or in `/usr/sbin`, which a normal user's `PATH` lacks.
fn exists(what: &Path) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).chain(["/usr/sbin".into()]).any(|dir| dir.join(what).is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_exists_and_nonsense_does_not() {
        assert!(exists(Path::new("sh")) && exists(Path::new("/bin/sh")));
        assert!(!exists(Path::new("no-such-program-here")));
    }

    #[test]
    fn without_micromamba_all_servers_must_be_named() {
        assert!(refuse_without_micromamba(true, |_| false).is_ok());
        assert!(refuse_without_micromamba(false, |_| true).is_ok());
        assert!(refuse_without_micromamba(false, |name| name != MONGODB).is_err());
        let error = refuse_without_micromamba(false, |name| name == MINIO).expect_err("no Kubernetes");
        assert!(error.contains("micromamba") && error.contains(KUBERNETES), "{error}");
    }

    #[test]
    fn a_package_that_cannot_be_installed_stops_the_run_with_the_command() {
        let error = install_missing(&["etcd-server", "postgresql"], false).expect_err("both are missing");
        assert!(
            error.contains("apt-get install -y --no-install-recommends etcd-server postgresql"),
            "{error}"
        );
        assert!(install_missing(&[], false).is_ok());
    }
}
