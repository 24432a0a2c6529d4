//! A real MariaDB or MySQL server, for tests.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::launch::{check_port, poll_ready, spawn_logged};
use crate::redis::StartError;
use crate::{Port, Proc, Scratch, eventually};

/// The environment variable with the directory of MySQL's programs. Without it, tests use Debian's MariaDB.
pub const MYSQL: &str = "LEASEHOLD_TEST_MYSQL";

const START_WITHIN: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Small, because the data directory is in memory.
const SETTINGS: [&str; 4] =
    ["--no-defaults", "--user=root", "--innodb-buffer-pool-size=32M", "--innodb-log-file-size=16M"];

/// A program of MySQL if [`MYSQL`] is set, and otherwise one of MariaDB.
fn program(of_mysql: &str, of_mariadb: &str) -> PathBuf {
    std::env::var_os(MYSQL).map_or_else(|| of_mariadb.into(), |bin| Path::new(&bin).join(of_mysql))
}

/// A server with an empty database `app`. It ends on drop.
#[derive(Debug)]
pub struct MysqlServer {
    /// First, so that it ends before its directory is removed.
    proc: Proc,
    dir: Scratch,
    port: Port,
    program: PathBuf,
    arguments: Vec<String>,
}

impl MysqlServer {
    /// Starts a server with these additional options. Its user `root` has no password.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(options: &[String]) -> Result<Self, StartError> {
        Self::start_in(Scratch::in_memory(), options)
    }

    /// As [`MysqlServer::start`], with its data in `dir`.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_in(dir: Scratch, options: &[String]) -> Result<Self, StartError> {
        let mut install = Command::new(program("mysqld", "mariadb-install-db"));
        let program = program("mysqld", "/usr/sbin/mariadbd");
        let failed = |source| StartError::Program { program: program.clone(), source };
        let port = Port::pick().map_err(StartError::NoPort)?;
        let (data, is_mariadb) =
            (format!("--datadir={}", dir.join("data").display()), program.ends_with("mariadbd"));
        let (mut own, initialize): (_, &[_]) = match is_mariadb {
            true => (
                SETTINGS.to_vec(),
                &["--auth-root-authentication-method=normal", "--skip-test-db", "--force"],
            ),
            false => {
                (vec![SETTINGS[0], SETTINGS[1], SETTINGS[2], "--mysqlx=OFF"], &["--initialize-insecure"])
            }
        };
        // A starting server deletes all temporary tables in this directory, also those of other servers.
        let tmpdir = format!("--tmpdir={}", dir.path().display());
        own.push(&tmpdir);
        if !rustix::process::geteuid().is_root() {
            own.retain(|option| !option.starts_with("--user"));
        }
        run(install.args(&own).arg(&data).args(initialize)).map_err(failed)?;
        let mut arguments: Vec<String> = own.into_iter().map(String::from).collect();
        arguments.extend([data, "--bind-address=127.0.0.1".to_owned(), "--max-connections=300".to_owned()]);
        arguments.extend_from_slice(options);
        arguments.push(format!("--port={}", port.number()));
        arguments.push(format!("--socket={}", dir.join("socket").display()));
        let proc = launch(&program, &arguments, &dir, &port)?;
        Ok(MysqlServer { proc, dir, port, program, arguments })
    }

    /// A primary with a binary log, and its asynchronous replica, which is read-only.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_pair() -> Result<(Self, Self), StartError> {
        let start = |id: u32| {
            let own = [format!("--server-id={id}"), "--log-bin=log".into(), "--sync-binlog=1".into()];
            Self::start(&own)
        };
        let (primary, replica) = (start(1)?, start(2)?);
        replica.sql("SET GLOBAL read_only = 1");
        replica.follow(&primary);
        Ok((primary, replica))
    }

    /// Replicates from the start of the binary log of `primary`, and waits until it has caught up.
    ///
    /// # Panics
    /// If that fails.
    pub fn follow(&self, primary: &Self) {
        let (source, prefix) = match std::env::var_os(MYSQL) {
            Some(_) => ("REPLICATION SOURCE", "SOURCE"),
            None => ("MASTER", "MASTER"),
        };
        let port = primary.addr().port();
        self.sql(&format!(
            "CHANGE {source} TO {prefix}_HOST = '127.0.0.1', {prefix}_PORT = {port}, {prefix}_USER = 'root'; START REPLICA"
        ));
        self.catch_up(primary);
    }

    /// Waits until this replica has applied everything that `primary` has committed so far.
    ///
    /// # Panics
    /// If it does not.
    pub fn catch_up(&self, primary: &Self) {
        let logs = primary.sql("SHOW BINARY LOGS");
        let last: Vec<&str> = logs.lines().last().expect("a binary log").split('\t').collect();
        let wait = format!("SELECT MASTER_POS_WAIT('{}', {}, 1) >= 0", last[0], last[1]);
        eventually(START_WITHIN, "the replica catches up", || (self.sql(&wait) == "1").then_some(()));
    }

    /// Makes this replica lag: it receives nothing more from its primary.
    ///
    /// # Panics
    /// If that fails.
    pub fn stop_receiving(&self) {
        self.sql("STOP REPLICA IO_THREAD");
    }

    /// Makes this replica a primary. It loses what it has not yet applied.
    ///
    /// # Panics
    /// If that fails.
    pub fn promote(&self) {
        self.sql("STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0");
    }

    /// Kills the server. Its data stays.
    ///
    /// # Panics
    /// If it does not end.
    pub fn crash(&mut self) {
        self.proc.kill();
        self.proc.wait(START_WITHIN, "it was killed");
    }

    /// Starts it again after [`MysqlServer::crash`], at the same address.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_again(&mut self) -> Result<(), StartError> {
        self.proc = launch(&self.program, &self.arguments, &self.dir, &self.port)?;
        Ok(())
    }

    /// Its address.
    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// Its Unix socket.
    pub fn socket(&self) -> PathBuf {
        self.dir.join("socket")
    }

    /// Its process.
    pub fn proc(&self) -> &Proc {
        &self.proc
    }

    /// Runs statements as `root` in the database `app`, and returns their rows.
    ///
    /// # Panics
    /// If they fail.
    pub fn sql(&self, statements: &str) -> String {
        sql(&self.dir, &format!("USE app;\n{statements}"))
            .unwrap_or_else(|error| panic!("{statements}: {error}"))
    }
}

fn launch(program: &Path, arguments: &[String], dir: &Scratch, port: &Port) -> Result<Proc, StartError> {
    let mut proc = spawn_logged(program, &dir.join("log"), |command| {
        command.args(arguments);
    })
    .map_err(|source| StartError::Program { program: program.to_owned(), source })?;
    let ready = || sql(dir, "CREATE DATABASE IF NOT EXISTS app");
    poll_ready((START_WITHIN, LOOK_EVERY), || dir.read("log"), || proc.try_wait().ok()?, ready)?;
    check_port(proc.pid(), port.number())?;
    Ok(proc)
}

fn sql(dir: &Scratch, statements: &str) -> io::Result<String> {
    let socket = format!("--socket={}", dir.join("socket").display());
    run(Command::new(program("mysql", "mariadb")).args([
        "--no-defaults",
        &socket,
        "-uroot",
        "-BN",
        "-e",
        statements,
    ]))
}

fn run(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned())),
    }
}
