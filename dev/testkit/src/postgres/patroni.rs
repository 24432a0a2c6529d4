//! A primary and its synchronous standby under Patroni, behind HAProxy. All timeouts are Patroni's stock ones.

use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use super::StartError;
use super::template::{User, program};
use crate::etcd::EtcdServer;
use crate::haproxy::Haproxy;
use crate::launch::{poll_ready, spawn_logged};
use crate::{Port, Proc, Process, Scratch, tree_of};

/// Patroni acts every 10 s, and a standby needs several of those turns to become synchronous.
const START_WITHIN: Duration = Duration::from_secs(180);
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The cluster, whose user `postgres` needs no password. It ends on drop.
#[derive(Debug)]
pub struct Patroni {
    balancer: Haproxy,
    first: Node,
    second: Node,
    port: Port,
    _etcd: EtcdServer,
}

impl Patroni {
    /// Returns when the first node leads, the second is synchronous, and HAProxy knows it.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start() -> Result<Self, StartError> {
        let etcd = EtcdServer::plain()?;
        let first = Node::start("first", etcd.addr(), "/primary")?;
        let second = Node::start("second", etcd.addr(), "/sync")?;
        let port = Port::pick().map_err(StartError::NoPort)?;
        let checks = [
            "option httpchk GET /primary",
            "timeout check 5s",
            "default-server inter 3s fall 3 rise 2 on-marked-down shutdown-sessions",
        ];
        let lines = [&checks.map(str::to_owned)[..], &[first.in_haproxy(), second.in_haproxy()]].concat();
        let balancer = Haproxy::start(port.addr(), &lines)?;
        let routed = || match balancer.servers_up() {
            up if up == [first.name] => Ok(()),
            up => Err(io::Error::other(format!("HAProxy routes to {up:?}"))),
        };
        poll_ready((START_WITHIN, LOOK_EVERY), String::new, || None, routed)?;
        Ok(Patroni { balancer, first, second, port, _etcd: etcd })
    }

    /// HAProxy's address.
    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// Hands the lead to the second node, and returns when Patroni reports that.
    ///
    /// # Panics
    /// If Patroni refuses.
    pub fn switch_over(&self) {
        let body = format!(r#"{{"leader":"{}","candidate":"{}"}}"#, self.first.name, self.second.name);
        request(&self.first.api, "/switchover", &["--data", &body]).expect("a switchover");
    }

    /// Freezes Patroni and PostgreSQL on the first node, as when its host stops answering.
    pub fn freeze_first(&self) {
        self.first.proc.freeze();
        self.first.each_postgres_process(Process::freeze);
    }

    /// Whether PostgreSQL on the first node has stopped.
    pub fn is_first_down(&self) -> bool {
        self.first.postmaster().is_none()
    }

    /// Whether HAProxy sends every connection to the second node.
    pub fn is_second_serving(&self) -> bool {
        self.balancer.servers_up() == [self.second.name]
    }
}

#[derive(Debug)]
struct Node {
    name: &'static str,
    /// Before the directory, so that it ends first.
    proc: Proc,
    dir: Scratch,
    api: Port,
    postgres: Port,
}

impl Node {
    /// Returns when its health check at `role` succeeds.
    fn start(name: &'static str, etcd: SocketAddr, role: &str) -> Result<Self, StartError> {
        let failed = |source| StartError::Program { program: "patroni".into(), source };
        let port = || Port::pick().map_err(StartError::NoPort);
        let (user, dir, api, postgres) =
            (User::new().map_err(failed)?, Scratch::in_memory(), port()?, port()?);
        let config = format!(
            "scope: test
name: {name}
etcd3: {{host: '{etcd}'}}
restapi: {{listen: '{api}', connect_address: '{api}'}}
watchdog: {{mode: 'off'}}
bootstrap:
  dcs: {{synchronous_mode: true}}
  initdb: [encoding: UTF8, locale: C]
postgresql:
  listen: '{postgres}'
  connect_address: '{postgres}'
  bin_dir: '{bin}'
  data_dir: '{dir}/data'
  pgpass: '{dir}/pgpass'
  basebackup: [checkpoint: fast]
  pg_hba: ['host all,replication all 127.0.0.1/32 trust']
  authentication: {{superuser: {{username: postgres}}, replication: {{username: standby, password: dummy}}}}
  # A server that is killed leaves segments in /dev/shm for good.
  parameters: {{unix_socket_directories: '{dir}', dynamic_shared_memory_type: mmap}}
",
            api = api.addr(),
            postgres = postgres.addr(),
            bin = program("postgres").with_file_name("").display(),
            dir = dir.path().display(),
        );
        std::fs::write(dir.join("patroni.yml"), config)
            .and_then(|()| user.own(dir.path()))
            .map_err(failed)?;
        let proc = spawn_logged("setpriv", &dir.join("log"), |command| {
            command.args(user.arguments()).args(["--pdeathsig", "KILL", "--", "patroni", "patroni.yml"]);
            command.current_dir(dir.path()).env("HOME", dir.path());
        })
        .map_err(failed)?;
        let mut node = Node { name, proc, dir, api, postgres };
        let Node { proc, dir, api, .. } = &mut node;
        let has_role = || request(api, role, &[]);
        poll_ready((START_WITHIN, LOOK_EVERY), || dir.read("log"), || proc.try_wait().ok()?, has_role)?;
        Ok(node)
    }

    fn in_haproxy(&self) -> String {
        format!("server {} {} check port {}", self.name, self.postgres.addr(), self.api.number())
    }

    /// Patroni detaches it, so it is known only by its file.
    fn postmaster(&self) -> Option<i32> {
        self.dir.read("data/postmaster.pid").lines().next()?.parse().ok()
    }

    fn each_postgres_process(&self, act: impl Fn(&Process) -> bool) {
        for stat in self.postmaster().into_iter().flat_map(tree_of) {
            if let Ok(process) = Process::open_same(&stat) {
                act(&process);
            }
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // First, or it would restart PostgreSQL.
        self.proc.kill();
        self.each_postgres_process(Process::kill);
    }
}

fn request(api: &Port, path: &str, args: &[&str]) -> io::Result<()> {
    let mut curl = Command::new("curl");
    curl.args(["-q", "-sS", "--fail-with-body", "--noproxy", "*", "--max-time", "60"]).args(args);
    let output = curl.arg(format!("http://{}{path}", api.addr())).output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&[output.stderr, output.stdout].concat()))),
    }
}
