//! The version matrix: the suite on servers that Debian does not have. `dev/setups/install` installs them.

use std::process::{Command, Stdio};
use std::time::Instant;

use leasehold_testkit::Tier;

use crate::cargo::{Counts, Program, root};
use crate::leftovers::Marked;
use crate::side_by_side::{self, Job, Shown};
use crate::{jobs, table};

/// What a server must do.
#[derive(Clone, Copy)]
enum Expected {
    /// Pass the suite on each single-server deployment of its backend.
    Passes,
    /// Be refused, with these words.
    Refused(&'static str),
}

use Expected::{Passes, Refused};

/// Server and version as `dev/setups/install` takes them, and the folder of the backend.
const MATRIX: &[(&str, &str, &str, Expected)] = &[
    ("redis", "6.2.6", "backend-redis", Passes),
    ("redis", "8.8.0", "backend-redis", Passes),
    ("valkey", "9.1.0", "backend-redis", Passes),
    ("postgresql", "14", "backend-postgres", Passes),
    ("postgresql", "18.6", "backend-postgres", Passes),
    ("mysql", "9.6.0", "backend-record/mysql", Passes),
    ("etcd", "3.3.11", "backend-etcd", Refused("needs 3.4 or later")),
    ("etcd", "3.5.37", "backend-etcd", Passes),
    ("etcd", "3.6.18", "backend-etcd", Passes),
    ("zookeeper", "3.5.10", "backend-zk", Refused("older than 3.6")),
    ("zookeeper", "3.6.4", "backend-zk", Passes),
    ("zookeeper", "3.9.4", "backend-zk", Passes),
];

/// Any case will do to see a refusal.
const ONE_CASE: &str = "expiry/grant_runs_out_on_time";

/// Runs the matrix and prints a row for each server.
///
/// # Errors
/// Which servers failed or could not be installed, after all were tried.
pub(crate) fn run(suites: &[Program], mark: &Marked, until: Instant) -> Result<Counts, String> {
    let mut rows = vec![vec!["server".to_owned(), "result".to_owned()]];
    let (mut total, mut failures) = (Counts::default(), Vec::new());
    for &(server, version, backend, expected) in MATRIX {
        let name = format!("{server} {version}");
        let result = install(server, version).and_then(|(variable, value)| {
            let suite =
                suites.iter().find(|suite| suite.folder.ends_with(backend)).ok_or("it has no suite")?;
            let mut own: Vec<Job> = Vec::new();
            for (deployment, _) in jobs::deployments(suite)?.iter().filter(|(_, tier)| *tier <= Tier::Full) {
                let mut job = jobs::deployment(suite, deployment);
                job.command.env(&variable, &value);
                own.push(Job { name: format!("{name} {deployment}"), ..job });
            }
            if let (Refused(words), Some(plain)) = (expected, own.first_mut()) {
                return is_refused(mark.put_on(&mut plain.command), words);
            }
            // PostgreSQL forks for each connection: beside another suite it misses the 100 ms of the shortest ttl.
            let at_once = if server == "postgresql" { 1 } else { 2 };
            let counts = side_by_side::run(Shown::Line, own, at_once, mark, until)?;
            let result = format!("{} passed, {} ignored", counts.passed, counts.ignored);
            total.add(counts);
            Ok(result)
        });
        let result = result.unwrap_or_else(|why| {
            failures.push(format!("{name}: {why}"));
            "FAILED".to_owned()
        });
        rows.push(vec![name, result]);
    }
    println!("\n{}", table::format(&rows));
    if failures.is_empty() { Ok(total) } else { Err(failures.join("\n  ")) }
}

/// The variable that selects this server, and its value.
fn install(server: &str, version: &str) -> Result<(String, String), String> {
    println!("$ dev/setups/install {server} {version}");
    let mut command = Command::new(root().join("dev/setups/install"));
    let output = command.args([server, version]).stderr(Stdio::inherit()).output();
    let output = output.map_err(|e| format!("dev/setups/install: {e}"))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let (variable, value) =
        printed.trim_end().split_once('=').ok_or("it could not be installed, see above")?;
    Ok((variable.to_owned(), value.to_owned()))
}

fn is_refused(suite: &mut Command, words: &str) -> Result<String, String> {
    let output = suite.arg(ONE_CASE).output().map_err(|e| e.to_string())?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if !output.status.success() && printed.contains(words) {
        return Ok("refused as too old".to_owned());
    }
    Err(format!("it was not refused with {words:?}:\n{printed}"))
}
