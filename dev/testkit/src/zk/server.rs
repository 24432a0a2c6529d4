//! One running server.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs;
use std::io::{self, Read, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{StartError, ZkOptions};
use crate::launch::{check_port, poll_ready, spawn_logged};
use crate::{Port, Proc, Scratch};

/// A start takes one to three seconds; a machine whose processors are all busy needs its time.
const START_WITHIN: Duration = Duration::from_secs(60);
/// What was killed is gone at once.
const SETTLE_WITHIN: Duration = Duration::from_secs(10);
/// Between two looks whether it is ready.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How long one question of the harness may take.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Where Debian has the archives. The first names most of what it needs itself; not the last one, without which no
/// encrypted connection is taken.
const ARCHIVES: &str =
    "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-simple.jar:/usr/share/java/netty-codec.jar";
/// Names the class path of another version.
const CLASS_PATH: &str = "LEASEHOLD_TEST_ZOOKEEPER";

/// Whether every entry of the server's class path exists.
pub fn is_installed() -> bool {
    std::env::split_paths(&class_path()).all(|entry| entry.exists() || entry.ends_with("*"))
}

/// The class path of the server under test.
pub fn class_path() -> OsString {
    std::env::var_os(CLASS_PATH).unwrap_or_else(|| ARCHIVES.into())
}

/// A server that was started for a test. Dropped, it is killed and its directory removed.
#[derive(Debug)]
pub struct ZkServer {
    options: ZkOptions,
    dir: Scratch,
    clients: Port,
    #[cfg(feature = "tls")]
    secure: Option<Port>,
    /// None while it is down.
    proc: Mutex<Option<Proc>>,
    member: Option<Member>,
}

/// What makes a server one of several.
#[derive(Debug)]
pub(super) struct Member {
    /// From 1.
    pub(super) id: usize,
    /// The lines that name all members.
    pub(super) lines: String,
}

impl ZkServer {
    /// The default server.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn plain() -> Result<Self, StartError> {
        ZkOptions::new().start()
    }

    pub(super) fn start(options: ZkOptions) -> Result<Self, StartError> {
        let server = Self::made(options, None)?;
        server.launch()?;
        server.wait_ready()?;
        Ok(server)
    }

    /// Reserves ports and directory; nothing runs yet.
    pub(super) fn made(options: ZkOptions, member: Option<Member>) -> Result<Self, StartError> {
        let port = || Port::pick().map_err(StartError::NoPort);
        Ok(ZkServer {
            // In memory by default: the log is written through with each write.
            dir: if options.on_disk { Scratch::new() } else { Scratch::in_memory() },
            clients: port()?,
            #[cfg(feature = "tls")]
            secure: options.tls.is_some().then(port).transpose()?,
            options,
            proc: Mutex::new(None),
            member,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Option<Proc>> {
        self.proc.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn program_failed(source: io::Error) -> StartError {
        StartError::Program { program: PathBuf::from("java"), source }
    }

    /// Starts the program.
    pub(super) fn launch(&self) -> Result<(), StartError> {
        self.configure().map_err(Self::program_failed)?;
        let proc = spawn_logged("java", &self.dir.join("zookeeper.log"), |command| {
            command
                .args(["-Xmx96m", "-Xms16m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"])
                .args(["-XX:-UsePerfData", "-Xshare:auto"])
                .arg("-Dzookeeper.4lw.commands.whitelist=*")
                // In kB: 64 MB of log are made in advance otherwise.
                .arg("-Dzookeeper.preAllocSize=1024")
                .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn")
                .arg("-cp")
                .arg(class_path())
                .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
                .arg(self.dir.join("zoo.cfg"));
        })
        .map_err(Self::program_failed)?;
        *self.lock() = Some(proc);
        Ok(())
    }

    fn configure(&self) -> io::Result<()> {
        let options = &self.options;
        let data = self.dir.join("data");
        fs::create_dir_all(&data)?;
        let mut text = String::new();
        let mut line = |key: &str, value: &dyn std::fmt::Display| {
            writeln!(text, "{key}={value}").map_err(io::Error::other)
        };
        line("tickTime", &options.tick.as_millis())?;
        line("initLimit", &20)?;
        line("syncLimit", &options.sync_limit)?;
        line("dataDir", &data.display())?;
        line("clientPort", &self.clients.number())?;
        line("clientPortAddress", &"127.0.0.1")?;
        // Several servers on one machine would want the same port for it.
        line("admin.enableServer", &false)?;
        if let Some(min) = options.session_min {
            line("minSessionTimeout", &min.as_millis())?;
        }
        if let Some(max) = options.session_max {
            line("maxSessionTimeout", &max.as_millis())?;
        }
        #[cfg(feature = "tls")]
        if let (Some(tls), Some(port)) = (&options.tls, &self.secure) {
            self.write_stores(tls)?;
            line("serverCnxnFactory", &"org.apache.zookeeper.server.NettyServerCnxnFactory")?;
            line("secureClientPort", &port.number())?;
            line("secureClientPortAddress", &"127.0.0.1")?;
            // Without a password: a key that is given one is taken for an encrypted key.
            line("ssl.keyStore.location", &self.dir.join("key.pem").display())?;
            line("ssl.trustStore.location", &tls.pki.ca().display())?;
            line("ssl.clientAuth", &if tls.wants_client { "need" } else { "none" })?;
        }
        if let Some(member) = &self.member {
            line("standaloneEnabled", &false)?;
            fs::write(data.join("myid"), member.id.to_string())?;
            text.push_str(&member.lines);
        }
        for line in &options.lines {
            writeln!(text, "{line}").map_err(io::Error::other)?;
        }
        fs::write(self.dir.join("zoo.cfg"), text)
    }

    /// Key and certificate in one file, as the server wants them.
    #[cfg(feature = "tls")]
    fn write_stores(&self, tls: &crate::tls::ServerTls) -> io::Result<()> {
        let both = [fs::read(&tls.server.key)?, fs::read(&tls.server.cert)?].concat();
        let file = self.dir.join("key.pem");
        fs::write(&file, both)?;
        crate::scratch::set_mode(&file, 0o600)
    }

    /// Waits until it serves.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn wait_ready(&self) -> Result<(), StartError> {
        let exited = || {
            let mut proc = self.lock();
            let status = proc.as_mut()?.try_wait().ok()??;
            *proc = None;
            Some(status)
        };
        let serves = || {
            // It opens its TLS port after the plain one has begun to answer.
            #[cfg(feature = "tls")]
            if self.secure.as_ref().is_some_and(|port| crate::port::listeners(port.number()).is_empty()) {
                return Err(io::Error::other("its TLS port is not open yet"));
            }
            self.mode()
        };
        poll_ready((START_WITHIN, LOOK_EVERY), || self.log(), exited, serves)?;
        let pid = self.pid().unwrap_or(0);
        #[cfg(feature = "tls")]
        self.secure.iter().try_for_each(|port| check_port(pid, port.number()))?;
        check_port(pid, self.clients.number())
    }

    /// Asks it one of its four-letter questions.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn ask(&self, question: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&self.addr(), ANSWER_WITHIN)?;
        stream.set_read_timeout(Some(ANSWER_WITHIN))?;
        stream.write_all(question.as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    }

    /// What it is: `standalone`, `leader` or `follower`.
    ///
    /// # Errors
    /// When it does not serve.
    pub fn mode(&self) -> io::Result<String> {
        let answer = self.ask("srvr")?;
        let mode = answer.lines().find_map(|line| line.strip_prefix("Mode: "));
        mode.map(str::to_owned).ok_or_else(|| io::Error::other("it does not serve"))
    }

    /// A number that it counts (`mntr`), such as `zk_ephemerals_count`.
    ///
    /// # Panics
    /// When it does not tell.
    #[track_caller]
    pub fn number(&self, key: &str) -> u64 {
        let answer = self.ask("mntr").expect("the server answers");
        let value = answer.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('\t'));
        value.and_then(|value| value.trim().parse().ok()).unwrap_or_else(|| panic!("no {key} in:\n{answer}"))
    }

    /// What it has logged so far.
    pub fn log(&self) -> String {
        self.dir.read("zookeeper.log")
    }

    /// The address that it listens on for clients without TLS. It stays the same over restarts.
    pub fn addr(&self) -> SocketAddr {
        self.clients.addr()
    }

    /// The address that it listens on for clients with TLS.
    ///
    /// # Panics
    /// When it runs without.
    #[cfg(feature = "tls")]
    #[track_caller]
    pub fn secure_addr(&self) -> SocketAddr {
        self.secure.as_ref().expect("it runs without TLS").addr()
    }

    /// Its process; none while it is down.
    pub fn pid(&self) -> Option<i32> {
        self.lock().as_ref().map(Proc::pid)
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
    /// As [`ZkServer::kill`].
    #[track_caller]
    pub fn restart(&self) -> Result<(), StartError> {
        self.kill();
        self.launch()?;
        self.wait_ready()
    }

    /// As [`ZkServer::restart`], with one more line of configuration.
    ///
    /// # Errors
    /// See [`StartError`].
    #[track_caller]
    pub fn restart_with(&mut self, line: &str) -> Result<(), StartError> {
        self.options.lines.push(line.to_owned());
        self.restart()
    }

    /// As [`ZkServer::restart`], on an empty directory: it has forgotten everything.
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// As [`ZkServer::kill`].
    #[track_caller]
    pub fn restart_empty(&self) -> Result<(), StartError> {
        self.wipe()?;
        self.restart()
    }

    /// Kills it, makes a backup of its data, and starts it again.
    ///
    /// # Errors
    /// See [`StartError`].
    #[track_caller]
    pub fn copy(&self) -> Result<(), StartError> {
        self.kill();
        self.copy_dir("data", "copy")?;
        self.restart()
    }

    /// As [`ZkServer::restart`], with the data of [`ZkServer::copy`].
    ///
    /// # Errors
    /// See [`StartError`].
    #[track_caller]
    pub fn restart_from_copy(&self) -> Result<(), StartError> {
        self.wipe()?;
        self.copy_dir("copy", "data")?;
        self.restart()
    }

    fn copy_dir(&self, from: &str, to: &str) -> Result<(), StartError> {
        let mut cp = Command::new("cp");
        cp.args(["-rT", "--sparse=always"]).arg(self.dir.join(from)).arg(self.dir.join(to));
        let copied = cp.status().and_then(|status| match status.success() {
            true => Ok(()),
            false => Err(io::Error::other(format!("cp ended with {status}"))),
        });
        copied.map_err(Self::program_failed)
    }

    /// Kills it, and deletes its data.
    #[track_caller]
    pub(super) fn wipe(&self) -> Result<(), StartError> {
        self.kill();
        fs::remove_dir_all(self.dir.join("data")).map_err(Self::program_failed)
    }

    /// Runs one command of ZooKeeper's own shell, such as `deleteall /root`, and returns whether it succeeded.
    ///
    /// # Errors
    /// When `java` cannot be started.
    pub fn shell(&self, words: &[&str]) -> io::Result<bool> {
        let mut java = Command::new("java");
        java.args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp"])
            .arg(class_path());
        java.args(["org.apache.zookeeper.ZooKeeperMain", "-server", &self.addr().to_string()]).args(words);
        Ok(java.stdin(Stdio::null()).output()?.status.success())
    }
}
