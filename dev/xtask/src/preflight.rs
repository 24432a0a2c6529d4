//! Refuses old servers and a full disk before the build, which takes many minutes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use leasehold_testkit::redis::RedisOptions;
use leasehold_testkit::{Tier, etcd, free_bytes, postgres, zk};

use crate::Outcome;
use crate::cargo::target_dir;

const GB: u64 = 1_000_000_000;
/// What the test servers write into the temporary directory if `/dev/shm` is small.
const SERVERS_GB: u64 = 2;

/// A server whose old versions leasehold refuses.
struct Server {
    name: &'static str,
    oldest: (u32, u32),
    /// The variable that selects another installation.
    variable: &'static str,
    /// The command that prints its version.
    command: fn() -> Vec<OsString>,
}

const SERVERS: [Server; 4] = [
    Server {
        name: "Redis",
        oldest: (6, 2),
        variable: RedisOptions::PROGRAM,
        command: || vec![RedisOptions::default_program().into(), "--version".into()],
    },
    Server {
        name: "PostgreSQL",
        oldest: (14, 0),
        variable: "LEASEHOLD_TEST_POSTGRES",
        command: || vec![postgres::program("postgres").into(), "--version".into()],
    },
    Server {
        name: "etcd",
        oldest: (3, 4),
        variable: "LEASEHOLD_TEST_ETCD",
        command: || vec![etcd::EtcdOptions::default_program().into(), "--version".into()],
    },
    Server {
        name: "ZooKeeper",
        oldest: (3, 6),
        variable: "LEASEHOLD_TEST_ZOOKEEPER",
        command: || {
            vec!["java".into(), "-cp".into(), zk::class_path(), "org.apache.zookeeper.Version".into()]
        },
    },
];

/// Checks the installed servers, and the disk space for a run of `tier`.
///
/// # Errors
/// Every problem, each with its remedy.
pub(crate) fn check(tier: Tier) -> Outcome {
    let mut problems: Vec<String> =
        SERVERS.iter().filter_map(|it| it.refusal(&printed(&(it.command)()))).collect();
    let (target, temporary) = (target_dir(), std::env::temp_dir());
    let built =
        || printed(&["du".into(), "-sB1".into(), target.clone().into()]).split('\t').next()?.parse().ok();
    problems.extend(lack_of_space(&target, "CARGO_TARGET_DIR", build_gb(tier), built));
    problems.extend(lack_of_space(&temporary, "TMPDIR", SERVERS_GB, || None));
    if problems.is_empty() { Ok(()) } else { Err(problems.join("\n")) }
}

/// What results depend on outside the tree: the versions of servers and tools, the user, and the tests' variables.
/// Kubernetes and MinIO have their versions in the testkit.
pub(crate) fn machine() -> String {
    let tools =
        [["rustc", "-V"], ["python3", "-V"], ["/usr/sbin/mariadbd", "-V"], ["pgbouncer", "-V"], ["id", "-u"]];
    let tools = tools.map(|words| words.map(OsString::from).to_vec());
    let versions =
        SERVERS.iter().map(|server| (server.command)()).chain(tools).map(|command| printed(&command));
    let is_read = |name: &str| {
        ["LEASEHOLD_", "PROPTEST_", "RUSTFLAGS", "CARGO_PROFILE_"].iter().any(|it| name.starts_with(it))
    };
    let variables = std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_read));
    format!("{:?} {:?}", Vec::from_iter(versions), BTreeMap::from_iter(variables))
}

/// The least that the builds of a tier take. Incremental builds take about twice as much.
fn build_gb(tier: Tier) -> u64 {
    if tier == Tier::Default { 7 } else { 12 }
}

/// `used` is the space that earlier runs already take in `folder`.
fn lack_of_space(
    folder: &Path,
    variable: &str,
    gb: u64,
    used: impl FnOnce() -> Option<u64>,
) -> Option<String> {
    let free = folder.ancestors().find_map(|existing| free_bytes(existing).ok())?;
    (free < gb * GB && free + used().unwrap_or(0) < gb * GB).then(|| {
        format!(
            "the tests need at least {gb} GB in {}, and {:.1} GB are free: make room, or set {variable} to a directory on a \
             larger disk",
            folder.display(),
            free as f64 / GB as f64
        )
    })
}

impl Server {
    /// A version that cannot be read is left to the server's own tests.
    fn refusal(&self, printed: &str) -> Option<String> {
        let (major, minor) = version_in(printed).filter(|found| *found < self.oldest)?;
        let Server { name, oldest, variable, .. } = self;
        Some(format!(
            "the tests need {name} {}.{} or later, and found {major}.{minor}: install a later one, and select it with \
             {variable} (see dev/setups/README.md)",
            oldest.0, oldest.1
        ))
    }
}

fn version_in(text: &str) -> Option<(u32, u32)> {
    text.split(|c: char| !c.is_ascii_digit() && c != '.').find_map(|word| {
        let mut numbers = word.split('.').map(|number| number.parse().ok());
        numbers.next()?.zip(numbers.next()?)
    })
}

fn printed(command: &[OsString]) -> String {
    let output = Command::new(&command[0]).args(&command[1..]).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_servers_are_refused_with_their_variable() {
        let outputs = [
            ("Redis server v=6.0.16 sha=00000000:0 malloc=jemalloc-7.2.1", "Valkey server v=10.0.1"),
            ("postgres (PostgreSQL) 13.20 (Debian 13.20-0+deb11u1)", "postgres (PostgreSQL) 14.0"),
            ("etcd Version: 3.3.25\nGo Version: go1.18.1", "etcd Version: 3.10.0\nGo Version: go1.18.1"),
            ("3.4.13-6--1, built on Mon, 07 Feb 2022", "3.6.4--d65253d, built on 12/18/2022"),
        ];
        for (server, (old, recent)) in SERVERS.iter().zip(outputs) {
            assert!(server.refusal(old).is_some_and(|why| why.contains(server.variable)), "{old}");
            assert_eq!(server.refusal(recent), None);
        }
    }

    #[test]
    fn each_installed_server_has_a_version_and_the_manual_has_the_same_limit() {
        let manual = include_str!("../../../docs/reference/platforms.md");
        for Server { name, oldest, command, .. } in SERVERS {
            assert!(version_in(&printed(&command())) >= Some(oldest), "{name}");
            let row = format!("| {name} | {}.{} |", oldest.0, oldest.1).replace(".0 ", " ");
            assert!(manual.contains(&row), "{row}");
        }
    }

    #[test]
    fn a_small_disk_is_refused_unless_the_build_is_already_on_it() {
        let (folder, gb) = (target_dir().join("not/yet/there"), 1_000_000_000);
        assert!(lack_of_space(&folder, "DIR", gb, || Some(GB)).is_some_and(|why| why.contains("set DIR")));
        assert_eq!(lack_of_space(&folder, "DIR", gb, || Some(gb * GB)), None);
    }
}
