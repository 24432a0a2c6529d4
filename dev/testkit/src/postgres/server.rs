//! The running server.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::process::Signal;

use super::template::{User, copy, copy_primary, program};
use super::{PostgresOptions, StartError};
use crate::launch::{check_port, poll_ready, spawn_logged};
use crate::scratch::set_mode;
use crate::{Port, Proc, Process, Scratch, Stat, children_of, eventually};

/// A start takes a tenth of a second; a machine whose processors are all busy needs its time.
const START_WITHIN: Duration = Duration::from_secs(60);
/// A standby has caught up within a second on an idle machine.
const STANDBY_WITHIN: Duration = Duration::from_secs(60);
/// What was killed is gone at once; what was asked to end writes a checkpoint first.
const SETTLE_WITHIN: Duration = Duration::from_secs(30);
/// Between two looks whether it is ready.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How long one statement of the harness may take.
const ANSWER_WITHIN: &str = "10s";
/// Looks for children that were forked while the others were stopped: a stopped parent forks no more.
const FREEZE_ROUNDS: u32 = 3;

/// Small, and quick to start again after it was killed.
const SETTINGS: &[(&str, &str)] = &[
    ("listen_addresses", "127.0.0.1"),
    ("shared_buffers", "8MB"),
    // In its own folder: a server that is killed leaves segments in /dev/shm for good.
    ("dynamic_shared_memory_type", "mmap"),
    ("autovacuum", "off"),
    // After a kill it would look at every file by itself, for seconds.
    ("recovery_init_sync_method", "syncfs"),
    ("log_min_messages", "warning"),
];

/// A server that was started for a test. Dropped, it is killed and its directory removed.
#[derive(Debug)]
pub struct PostgresServer {
    options: PostgresOptions,
    dir: Scratch,
    port: Port,
    user: User,
    /// None while it is down.
    proc: Mutex<Option<Proc>>,
}

impl PostgresServer {
    /// As [`PostgresOptions::new`] and [`PostgresOptions::start`].
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn plain() -> Result<Self, StartError> {
        PostgresOptions::new().start()
    }

    pub(super) fn start(options: PostgresOptions) -> Result<Self, StartError> {
        let failed = |source| StartError::Program { program: program("postgres"), source };
        let user = User::new().map_err(failed)?;
        let port = Port::pick().map_err(StartError::NoPort)?;
        let dir = Scratch::in_memory();
        let server = PostgresServer { options, dir, port, user, proc: Mutex::new(None) };
        server.prepare().map_err(failed)?;
        let proc = server.launch()?;
        *server.lock() = Some(proc);
        Ok(server)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Proc>> {
        // A test that panicked meanwhile has failed anyway; others may still want to stop the server.
        self.proc.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// A fresh cluster in the directory.
    fn prepare(&self) -> io::Result<()> {
        // The socket lies in it, and others come in by it.
        set_mode(self.dir.path(), 0o755)?;
        self.user.own(self.dir.path())?;
        match &self.options.follows {
            Some((dir, port)) => copy_primary(&self.data(), dir, *port, self.user)?,
            None => copy(&self.data())?,
        }
        let by_tcp = match self.options.access.as_slice() {
            [] => "host all all 127.0.0.1/32 trust".to_owned(),
            lines => lines.join("\n"),
        };
        let access = format!("local all all trust\nlocal replication all trust\n{by_tcp}\n");
        fs::write(self.data().join("pg_hba.conf"), access)?;
        if self.options.is_standby {
            let signal = self.data().join("standby.signal");
            fs::write(&signal, "")?;
            self.user.own(&signal)?;
        }
        Ok(())
    }

    #[cfg(feature = "tls")]
    fn copy_certificates(&self) -> io::Result<()> {
        if let Some((pki, identity)) = &self.options.tls {
            for (from, to) in
                [(&identity.cert, "server.crt"), (&identity.key, "server.key"), (&pki.ca(), "ca.crt")]
            {
                let to = self.data().join(to);
                fs::copy(from, &to)?;
                // It refuses a key that others may read.
                set_mode(&to, 0o600)?;
                self.user.own(&to)?;
            }
        }
        Ok(())
    }

    fn launch(&self) -> Result<Proc, StartError> {
        let program = program("postgres");
        let failed = |source| StartError::Program { program: program.clone(), source };
        #[cfg(feature = "tls")]
        self.copy_certificates().map_err(failed)?;
        let _ = fs::remove_file(self.data().join("postmaster.pid"));
        let log = self.dir.join("postgres.log");
        // The kernel forgets whom a process is tied to when it becomes another user: it is told once more.
        let mut proc = spawn_logged("setpriv", &log, |command| {
            command.args(self.user.arguments()).args(["--pdeathsig", "KILL", "--"]).arg(&program);
            self.set_up(command);
            command.current_dir("/");
        })
        .map_err(failed)?;
        let pid = proc.pid();
        poll_ready(
            (START_WITHIN, LOOK_EVERY),
            || self.log(),
            || proc.try_wait().ok()?,
            || self.is_ready(pid),
        )?;
        check_port(pid, self.port.number())?;
        Ok(proc)
    }

    fn set_up(&self, command: &mut Command) {
        command.arg("-D").arg(self.data()).arg("-p").arg(self.port.number().to_string());
        command.arg("-k").arg(self.dir.path());
        #[cfg(feature = "tls")]
        if self.options.tls.is_some() {
            for setting in
                ["ssl=on", "ssl_cert_file=server.crt", "ssl_key_file=server.key", "ssl_ca_file=ca.crt"]
            {
                command.args(["-c", setting]);
            }
        }
        let own = SETTINGS.iter().map(|(name, value)| format!("{name}={value}"));
        let given = self.options.settings.iter().map(|(name, value)| format!("{name}={value}"));
        for setting in own.chain(given) {
            command.arg("-c").arg(setting);
        }
    }

    /// Its own word for it: the first line names the process, the last one tells how far it is.
    fn is_ready(&self, pid: i32) -> io::Result<()> {
        let text = fs::read_to_string(self.data().join("postmaster.pid"))?;
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        if lines.first() != Some(&pid.to_string().as_str()) {
            return Err(io::Error::other(format!("postmaster.pid names process {:?}", lines.first())));
        }
        match lines.last() {
            Some(&("ready" | "standby")) => Ok(()),
            other => Err(io::Error::other(format!("postmaster.pid says {other:?}"))),
        }
    }

    /// What it has logged so far, over all its starts.
    pub fn log(&self) -> String {
        self.dir.read("postgres.log")
    }

    /// The address that it listens on. It stays the same over restarts.
    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// The port that it listens on.
    pub fn port(&self) -> u16 {
        self.port.number()
    }

    /// The directory that its socket is in.
    pub fn socket_dir(&self) -> &Path {
        self.dir.path()
    }

    /// Its process; none while it is down.
    pub fn pid(&self) -> Option<i32> {
        self.lock().as_ref().map(Proc::pid)
    }

    /// Runs statements as the superuser and returns what they answer: fields separated by `|`, one row a line. All of
    /// them are one transaction.
    ///
    /// # Errors
    /// What the server says against it.
    pub fn try_sql(&self, sql: &str) -> io::Result<String> {
        self.psql(["-c", sql])
    }

    fn psql<const N: usize>(&self, args: [&str; N]) -> io::Result<String> {
        let mut command = Command::new(program("psql"));
        command
            .args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--username=postgres"])
            .args(["--set=ON_ERROR_STOP=1", "--dbname=postgres"])
            .arg("--host")
            .arg(self.dir.path())
            .arg("--port")
            .arg(self.port.number().to_string())
            .args(args)
            .env("PGCONNECT_TIMEOUT", "5")
            .env("PGOPTIONS", format!("-c statement_timeout={ANSWER_WITHIN}"))
            .current_dir("/")
            .stdin(Stdio::null());
        for (name, _) in std::env::vars_os() {
            let is_libpq = name.to_str().is_some_and(|name| name.starts_with("PG"));
            if is_libpq && name != "PGCONNECT_TIMEOUT" && name != "PGOPTIONS" {
                command.env_remove(name);
            }
        }
        let output = command.output()?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned());
        }
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim_end().to_owned()))
    }

    /// As [`PostgresServer::try_sql`], of what has to work.
    ///
    /// # Panics
    /// When it does not.
    #[track_caller]
    pub fn sql(&self, sql: &str) -> String {
        match self.try_sql(sql) {
            Ok(said) => said,
            Err(e) => panic!("psql: {e}: {sql}"),
        }
    }

    /// Ends the sessions for which `condition` over `pg_stat_activity` holds, as an operator does
    /// (`pg_terminate_backend`), but for the one that asks; returns how many there were.
    ///
    /// # Panics
    /// When the server does not answer.
    #[track_caller]
    pub fn terminate(&self, condition: &str) -> usize {
        let asked = format!(
            "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
              WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND ({condition})"
        );
        self.sql(&asked).parse().expect("a number")
    }

    /// Makes a standby the primary; it takes writes when this returns.
    ///
    /// # Panics
    /// When it does not become one.
    #[track_caller]
    pub fn promote(&self) {
        assert_eq!(self.sql("SELECT pg_promote(true, 60)"), "t", "it is promoted");
    }

    /// Makes its standby a synchronous one: from now on no commit is answered without it.
    ///
    /// # Panics
    /// When no standby follows after a minute.
    #[track_caller]
    pub fn wait_for_standby_at_commit(&self) {
        let until = |state: &str| {
            let follows = format!("SELECT count(*) FROM pg_stat_replication WHERE {state}");
            crate::eventually(STANDBY_WITHIN, state, || (self.try_sql(&follows).ok()? == "1").then_some(()));
        };
        until("state = 'streaming'");
        self.sql("ALTER SYSTEM SET synchronous_standby_names = '*'");
        self.sql("SELECT pg_reload_conf()");
        until("sync_state = 'sync'");
    }

    /// Stops it and all its backends where they stand (SIGSTOP). The kernel goes on accepting connections for it, and
    /// nobody answers them.
    ///
    /// # Panics
    /// When it is down.
    #[track_caller]
    pub fn freeze(&self) {
        let proc = self.lock();
        let Some(proc) = proc.as_ref().filter(|proc| proc.freeze()) else {
            panic!("a server that is down cannot be frozen")
        };
        for _ in 0..FREEZE_ROUNDS {
            each_child(proc, Process::freeze);
        }
    }

    /// Lets it go on (SIGCONT).
    ///
    /// # Panics
    /// When it is down.
    #[track_caller]
    pub fn thaw(&self) {
        let proc = self.lock();
        let Some(proc) = proc.as_ref() else { panic!("a server that is down cannot be thawed") };
        each_child(proc, Process::thaw);
        proc.thaw();
    }

    /// Ends it and its backends at once (SIGKILL), frozen or not. Nothing happens when it is down already.
    ///
    /// # Panics
    /// When something of it is still there after 30 s.
    #[track_caller]
    pub fn kill(&self) {
        if let Some(mut proc) = self.lock().take() {
            let children = kill_all(&proc);
            proc.wait(SETTLE_WITHIN, "it was killed");
            // They hold on to the shared memory, and a new server would refuse to start beside them.
            eventually(SETTLE_WITHIN, "backends end when they are killed", || {
                children.iter().all(|child| !is_alive(child)).then_some(())
            });
        }
    }

    /// Has it end in order, cutting off its clients (SIGINT, a fast shutdown).
    ///
    /// # Panics
    /// When it is still there after 30 s.
    #[track_caller]
    pub fn stop(&self) {
        if let Some(mut proc) = self.lock().take() {
            each_child(&proc, Process::thaw);
            proc.thaw();
            proc.signal(Signal::INT);
            proc.wait(SETTLE_WITHIN, "it was asked to end");
        }
    }

    /// Starts it anew on the same port with its data; one that runs is killed first.
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// As [`PostgresServer::kill`].
    #[track_caller]
    pub fn restart(&self) -> Result<(), StartError> {
        self.kill();
        let proc = self.launch()?;
        *self.lock() = Some(proc);
        Ok(())
    }
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        // Before its directory goes. What is killed here is reaped when the process is dropped.
        if let Some(proc) = self.lock().take() {
            kill_all(&proc);
        }
    }
}

/// The backends change their environment, so that no mark leads to them: they are known by their parent.
fn each_child(proc: &Proc, act: impl Fn(&Process) -> bool) {
    for child in children_of(proc.pid()) {
        if let Ok(process) = Process::open_same(&child) {
            act(&process);
        }
    }
}

/// Kills a server and its children, who are returned.
fn kill_all(proc: &Proc) -> Vec<Stat> {
    // A pending stop already prevents forks, so a postmaster that is slow to stop need not be waited for.
    proc.signal(Signal::STOP);
    let children = children_of(proc.pid());
    let held: Vec<Process> = children.iter().filter_map(|child| Process::open_same(child).ok()).collect();
    proc.kill();
    for child in held {
        child.kill();
    }
    children
}

fn is_alive(child: &Stat) -> bool {
    crate::stat_of(child.pid)
        .is_some_and(|now| now.started_ticks == child.started_ticks && !matches!(now.state, 'Z' | 'X'))
}
