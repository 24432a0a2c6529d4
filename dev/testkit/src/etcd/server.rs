//! The running server.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use super::{EtcdOptions, StartError};
use crate::launch::{check_port, poll_ready, spawn_logged};
use crate::{Port, Proc, Scratch};

/// A start takes a second; a machine whose processors are all busy needs its time.
const START_WITHIN: Duration = Duration::from_secs(30);
/// What was killed is gone at once.
const SETTLE_WITHIN: Duration = Duration::from_secs(10);
/// Between two looks whether it is ready.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// How long one question of the harness may take.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// How long a member may take to say whether it leads; one that is frozen says nothing.
const LEADER_WITHIN: Duration = Duration::from_millis(500);

/// A server that was started for a test. Dropped, it is killed and its directory removed.
#[derive(Debug)]
pub struct EtcdServer {
    options: EtcdOptions,
    /// Its own name among the members.
    name: String,
    /// All members, as `--initial-cluster` has them; set once, before the first start.
    cluster: OnceLock<String>,
    dir: Scratch,
    clients: Port,
    peers: Port,
    /// Where it tells about its health, always without TLS.
    health: Port,
    /// None while it is down.
    proc: Mutex<Option<Proc>>,
    /// How the harness gets in where authentication is enabled.
    login: Mutex<Option<String>>,
}

impl EtcdServer {
    /// A stock server.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn plain() -> Result<Self, StartError> {
        EtcdOptions::new().start()
    }

    pub(super) fn start(options: EtcdOptions) -> Result<Self, StartError> {
        let server = Self::prepare(options, "n0")?;
        server.join(server.in_cluster());
        server.begin()?;
        server.until_ready()?;
        Ok(server)
    }

    /// One that is not started yet.
    pub(super) fn prepare(options: EtcdOptions, name: &str) -> Result<Self, StartError> {
        let port = || Port::pick().map_err(StartError::NoPort);
        Ok(EtcdServer {
            name: name.to_owned(),
            cluster: OnceLock::new(),
            // In memory by default: the log is written through with each write, and 64 MB of it are made in advance.
            dir: if options.on_disk { Scratch::new() } else { Scratch::in_memory() },
            options,
            clients: port()?,
            peers: port()?,
            health: port()?,
            proc: Mutex::new(None),
            login: Mutex::new(None),
        })
    }

    /// How `--initial-cluster` names it.
    pub(super) fn in_cluster(&self) -> String {
        format!("{}=http://{}", self.name, self.peers.addr())
    }

    /// Says who its fellow members are. Only the first word counts.
    pub(super) fn join(&self, cluster: String) {
        self.cluster.get_or_init(|| cluster);
    }

    fn lock(&self) -> MutexGuard<'_, Option<Proc>> {
        self.proc.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts its process.
    pub(super) fn begin(&self) -> Result<(), StartError> {
        let program = &self.options.program;
        let failed = |source| StartError::Program { program: program.clone(), source };
        let log = self.dir.join("etcd.log");
        let proc = spawn_logged(program, &log, |command| self.set_up(command)).map_err(failed)?;
        *self.lock() = Some(proc);
        Ok(())
    }

    /// Waits until it answers. One that does not is killed.
    pub(super) fn until_ready(&self) -> Result<(), StartError> {
        let ready = self.ready();
        if ready.is_err() {
            drop(self.lock().take());
        }
        ready
    }

    fn ready(&self) -> Result<(), StartError> {
        let pid = self.pid().ok_or_else(|| StartError::NoPort(io::ErrorKind::NotFound.into()))?;
        let exited = || self.lock().as_mut()?.try_wait().ok()?;
        poll_ready((START_WITHIN, LOOK_EVERY), || self.log(), exited, || self.is_healthy())?;
        check_port(pid, self.clients.number())?;
        check_port(pid, self.health.number())
    }

    fn set_up(&self, command: &mut Command) {
        let options = &self.options;
        let scheme = self.scheme();
        let clients = format!("{scheme}://{}", self.clients.addr());
        let peers = format!("http://{}", self.peers.addr());
        command
            .args(["--name", &self.name, "--initial-cluster-state", "new"])
            .arg("--data-dir")
            .arg(self.dir.join("data"))
            .args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients])
            .args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers])
            .args(["--initial-cluster", self.cluster()])
            .args(["--listen-metrics-urls", &format!("http://{}", self.health.addr())])
            .args(["--heartbeat-interval", &options.heartbeat.as_millis().to_string()])
            .args(["--election-timeout", &options.election.as_millis().to_string()]);
        if !options.is_3_3() {
            // A login costs a tenth of a second of a processor at the server's own default.
            command.args(["--logger", "zap", "--log-level", "warn", "--bcrypt-cost", "4"]);
        }
        command.args(&options.args);
        #[cfg(feature = "tls")]
        if let Some(tls) = &options.tls {
            command.arg("--cert-file").arg(&tls.server.cert).arg("--key-file").arg(&tls.server.key);
            if tls.wants_client {
                command.arg("--client-cert-auth").arg("--trusted-ca-file").arg(tls.pki.ca());
            }
        }
    }

    fn cluster(&self) -> &str {
        self.cluster.get_or_init(|| self.in_cluster())
    }

    fn scheme(&self) -> &'static str {
        #[cfg(feature = "tls")]
        if self.options.tls.is_some() {
            return "https";
        }
        "http"
    }

    /// Asks it for its health.
    fn is_healthy(&self) -> io::Result<()> {
        let answer = self.page("/health", ANSWER_WITHIN)?;
        if answer.contains("\"health\":\"true\"") {
            return Ok(());
        }
        Err(io::Error::other(answer.lines().last().unwrap_or("no answer").to_owned()))
    }

    /// Whether it says that it is the leader; false when it says nothing.
    pub(super) fn is_leader(&self) -> bool {
        let metrics = self.page("/metrics", LEADER_WITHIN).unwrap_or_default();
        metrics.lines().any(|line| line.trim() == "etcd_server_is_leader 1")
    }

    /// How many writes the members have agreed on so far, as this one knows.
    ///
    /// # Panics
    /// When it does not answer.
    #[track_caller]
    pub fn proposals(&self) -> u64 {
        self.metric("etcd_server_proposals_applied_total")
    }

    /// The sum of a metric over all its labels.
    ///
    /// # Panics
    /// When the server does not answer, or has no such metric.
    pub fn metric(&self, name: &str) -> u64 {
        let metrics = self.page("/metrics", ANSWER_WITHIN).expect("a server that answers");
        let samples = metrics
            .lines()
            .filter_map(|line| line.strip_prefix(name))
            .filter(|rest| rest.starts_with([' ', '{']));
        // Large numbers are written with an exponent.
        let values = samples.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|sum, value| sum + value).expect("a count") as u64
    }

    fn page(&self, path: &str, within: Duration) -> io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&self.health.addr(), within)?;
        stream.set_read_timeout(Some(within))?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    }

    /// What it has logged so far.
    pub fn log(&self) -> String {
        self.dir.read("etcd.log")
    }

    /// The address that it listens on for clients. It stays the same over restarts.
    pub fn addr(&self) -> SocketAddr {
        self.clients.addr()
    }

    /// Its own name among the members.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Where it tells about itself over HTTP.
    pub fn health_addr(&self) -> SocketAddr {
        self.health.addr()
    }

    /// Its process; none while it is down.
    pub fn pid(&self) -> Option<i32> {
        self.lock().as_ref().map(Proc::pid)
    }

    /// Asks it as an operator, by `etcdctl`; returns what that prints.
    ///
    /// # Errors
    /// What it says when it fails, and that it is not installed.
    pub fn ctl<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> io::Result<String> {
        self.ctl_reading(Stdio::null(), args)
    }

    fn ctl_reading<S: AsRef<OsStr>>(
        &self,
        input: Stdio,
        args: impl IntoIterator<Item = S>,
    ) -> io::Result<String> {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").arg("--command-timeout=5s").arg(format!(
            "--endpoints={}://{}",
            self.scheme(),
            self.addr()
        ));
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.options.tls {
            let client = tls.pki.client();
            command.arg("--cacert").arg(tls.pki.ca());
            command.arg("--cert").arg(client.cert).arg("--key").arg(client.key);
        }
        if let Some(login) = &*self.login.lock().unwrap_or_else(PoisonError::into_inner) {
            command.arg("--user").arg(login);
        }
        let output = command.args(args).stdin(input).output()?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
    }

    /// As [`EtcdServer::ctl`], of what has to work.
    ///
    /// # Panics
    /// When it does not.
    #[track_caller]
    pub fn must<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> String {
        match self.ctl(args) {
            Ok(said) => said,
            Err(e) => panic!("etcdctl: {e}"),
        }
    }

    /// Adds a user who may read and write what begins with `prefix`.
    ///
    /// # Panics
    /// When it does not work.
    #[track_caller]
    pub fn add_user(&self, user: &str, password: &str, prefix: &str) {
        self.must(["user", "add", user, "--new-user-password", password]);
        self.must(["role", "add", user]);
        self.must(["role", "grant-permission", user, "--prefix=true", "readwrite", prefix]);
        self.must(["user", "grant-role", user, user]);
    }

    /// Changes a user's password, which also ends that user's auth tokens.
    ///
    /// # Errors
    /// As [`EtcdServer::ctl`].
    pub fn set_password(&self, user: &str, password: &str) -> io::Result<()> {
        let (input, mut typed) = io::pipe()?;
        io::Write::write_all(&mut typed, format!("{password}\n").as_bytes())?;
        self.ctl_reading(input.into(), ["user", "passwd", user, "--interactive=false"]).map(drop)
    }

    /// Enables authentication: whoever comes needs a login then. The harness's own is another.
    ///
    /// # Panics
    /// When it does not work.
    #[track_caller]
    pub fn enable_auth(&self) {
        const PASSWORD: &str = "testkit-harness";
        self.must(["user", "add", "root", "--new-user-password", PASSWORD]);
        self.must(["user", "grant-role", "root", "root"]);
        self.must(["auth", "enable"]);
        *self.login.lock().unwrap_or_else(PoisonError::into_inner) = Some(format!("root:{PASSWORD}"));
    }

    /// Stops it where it stands (SIGSTOP).
    ///
    /// # Panics
    /// When it is down.
    #[track_caller]
    pub fn freeze(&self) {
        assert!(self.lock().as_ref().is_some_and(Proc::freeze), "a server that is down cannot be frozen");
    }

    /// Lets it go on (SIGCONT).
    ///
    /// # Panics
    /// When it is down.
    #[track_caller]
    pub fn thaw(&self) {
        assert!(self.lock().as_ref().is_some_and(Proc::thaw), "a server that is down cannot be thawed");
    }

    /// Ends it at once (SIGKILL), and reaps it. Nothing happens when it is down already.
    ///
    /// # Panics
    /// When it is still there after 10 s.
    #[track_caller]
    pub fn kill(&self) {
        if let Some(mut proc) = self.lock().take() {
            proc.kill();
            proc.wait(SETTLE_WITHIN, "it was killed");
        }
    }

    /// Starts it anew on the same ports with its data; one that runs is killed first.
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// As [`EtcdServer::kill`].
    #[track_caller]
    pub fn restart(&self) -> Result<(), StartError> {
        self.kill();
        self.begin()?;
        self.until_ready()
    }

    /// Copies what it holds now; for [`EtcdServer::restart_from_copy`].
    ///
    /// # Panics
    /// When it does not work.
    #[track_caller]
    pub fn copy(&self) {
        let _ = fs::remove_file(self.dir.join("copy"));
        self.must([OsStr::new("snapshot"), OsStr::new("save"), self.dir.join("copy").as_os_str()]);
    }

    /// As [`EtcdServer::restart`], with what it held when it was last copied: later writes are forgotten.
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// When the copy cannot be restored.
    #[track_caller]
    pub fn restart_from_copy(&self) -> Result<(), StartError> {
        self.restore_copy_of(self)?;
        self.restart()
    }

    /// Kills it, and replaces its data by the copy that `source` has made.
    #[track_caller]
    pub(super) fn restore_copy_of(&self, source: &EtcdServer) -> Result<(), StartError> {
        self.wipe()?;
        let peers = format!("http://{}", self.peers.addr());
        let (copy, data) = (source.dir.join("copy"), self.dir.join("data"));
        self.must([
            OsStr::new("snapshot"),
            OsStr::new("restore"),
            copy.as_os_str(),
            OsStr::new("--data-dir"),
            data.as_os_str(),
            OsStr::new("--name"),
            OsStr::new(&self.name),
            OsStr::new("--initial-cluster"),
            OsStr::new(self.cluster()),
            OsStr::new("--initial-advertise-peer-urls"),
            OsStr::new(&peers),
        ]);
        Ok(())
    }

    /// As [`EtcdServer::restart`], on an empty directory: it has forgotten everything.
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// As [`EtcdServer::kill`].
    #[track_caller]
    pub fn restart_empty(&self) -> Result<(), StartError> {
        self.wipe()?;
        self.restart()
    }

    /// Kills it, and deletes its data.
    #[track_caller]
    pub(super) fn wipe(&self) -> Result<(), StartError> {
        self.kill();
        let program = self.options.program.clone();
        fs::remove_dir_all(self.dir.join("data")).map_err(|source| StartError::Program { program, source })
    }
}
