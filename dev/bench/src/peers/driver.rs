//! The peers' drivers, built from `dev/bench/peers` with packages from the Go and Maven registries.
//!
//! A driver keeps its clients between rounds. For each round it reads the line
//! `LIBRARY ADDRESS CLIENTS TASKS NAMES HOLD_US LENGTH_MS READ_PERCENT LIMIT LEAD_IN_MS`, and answers with the grants of each
//! task. Task `t` uses client `t % CLIENTS` and name `t % NAMES`. `LIMIT` is 0 except for a semaphore. On an error or an overlap
//! the driver exits.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use super::{Access, Load};
use crate::memory::Failure;

pub(super) struct Driver {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

fn sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("peers")
}

/// Beside the benchmark's own binary.
fn built(name: &str) -> Result<PathBuf, Failure> {
    Ok(std::env::current_exe()?.with_file_name(name))
}

fn build(command: &mut Command) -> Result<(), Failure> {
    let program = command.get_program().display().to_string();
    let status = command.current_dir(sources()).stdout(std::io::stderr()).status();
    let status = status.map_err(|e| format!("{program}: {e}. The peers need Go, a JDK and Maven"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("{program} could not build a peer's driver ({status})").into())
    }
}

impl Driver {
    pub(super) fn go() -> Result<Self, Failure> {
        let program = built("peers-go")?;
        build(Command::new("go").args(["build", "-buildvcs=false", "-o"]).arg(&program))?;
        Self::start(&mut Command::new(program))
    }

    pub(super) fn java() -> Result<Self, Failure> {
        let list = built("peers-classpath")?;
        let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
        if modified(&list) < modified(&sources().join("pom.xml")) {
            let output = format!("-Dmdep.outputFile={}", list.display());
            build(Command::new("mvn").args(["-q", "-B", "dependency:build-classpath", &output]))?;
        }
        let mut java = Command::new("java");
        java.args(["--source=25", "-Xms1g", "-XX:+UseParallelGC", "-Dslf4j.internal.verbosity=ERROR", "-cp"]);
        Self::start(java.arg(std::fs::read_to_string(list)?.trim()).arg(sources().join("Peers.java")))
    }

    fn start(command: &mut Command) -> Result<Self, Failure> {
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (input, output) =
            process.stdin.take().zip(process.stdout.take()).ok_or("the driver has no pipes")?;
        Ok(Driver { process, input, output: BufReader::new(output) })
    }

    /// The grants of each task.
    pub(super) fn round(
        &mut self,
        library: &str,
        server: SocketAddr,
        load: Load,
        length: Duration,
    ) -> Result<Vec<u64>, Failure> {
        let (Load { clients, tasks, names, hold, access, lead_in }, length_ms) = (load, length.as_millis());
        let (read_percent, limit) = match access {
            Access::Lease => (0, 0),
            Access::ReadWrite { read_percent } => (read_percent, 0),
            Access::Permit { limit } => (0, limit),
        };
        writeln!(
            self.input,
            "{library} {server} {clients} {tasks} {names} {} {length_ms} {read_percent} {limit} {}",
            hold.as_micros(),
            lead_in.as_millis()
        )?;
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        let grants = line.split_whitespace().map(str::parse).collect::<Result<Vec<u64>, _>>()?;
        if grants.len() == tasks {
            Ok(grants)
        } else {
            Err(format!("the driver of {library} has failed").into())
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
