//! ZooKeeper servers as stores to be judged: a plain one behind a proxy that loses replies, one with TLS, client
//! certificates and a login, and an ensemble of three. Each is shared by all cases, and each case has a root of its own.
#![allow(dead_code, unreachable_pub, missing_docs)] // each test binary uses a part of it

use std::any::Any;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_conformance::endurance::{self, Condition, Misconduct, ServerControl};
use leasehold_conformance::{
    Fault, FaultInjector, Harness, OverTcp, StartReplicaSet, StartTroubledServer, Trouble, TroubledServer,
};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};
use leasehold_testkit::proxy::{Action, Ending, Framing, Proxy, When};
use leasehold_testkit::tls::Pki;
use leasehold_testkit::zk::{ZkOptions, ZkServer};
use leasehold_zk::{Endpoint, Secret, ZkBackend, ZkConfig};
use zookeeper_client::{Acl, Acls, AuthId, CreateMode, Permission};

#[path = "../support/operator.rs"]
mod operator;
mod replica_set;
mod troubled;
#[path = "../support/warm.rs"]
mod warm;

use operator::Operator;
use warm::warm_up;

const USER: &str = "app";
const PASSWORD: &str = "p@ss:w/rd%";
/// Base64 of the SHA-1 of `USER:PASSWORD`.
const DIGEST: &str = "VievAzx3rToI268m+i61YwmNT8Q=";

/// What is running, and how to reach it.
pub struct Server {
    running: Running,
    /// Where an operator comes in, in the clear and past every proxy.
    straight: SocketAddr,
    login: Option<String>,
    proxy: Proxy,
    pki: Option<Pki>,
}

/// Whatever runs as long as it is kept.
type Running = Box<dyn Any + Send + Sync>;

static PLAIN: LazyLock<Result<Server, String>> = LazyLock::new(|| {
    let server = ZkOptions::new().start().map_err(|e| e.to_string())?;
    let addr = server.addr();
    Server::new(Box::new(server), addr, addr)
});

/// The shortest leases on three servers, each of which writes everything on the same machine.
const SHORTEST_ON_THREE: Duration = Duration::from_secs(2);

static CLUSTER: LazyLock<Result<Server, String>> = LazyLock::new(|| {
    // A session is longer than its ttl by a tick, and by two fifths that its client may be silent.
    let shortest = SHORTEST_ON_THREE / 5 * 7 + ZkOptions::TICK;
    let options = ZkOptions::new().sessions(shortest, ZkOptions::SESSION_MAX);
    let pki = Pki::new().map_err(|e| e.to_string())?;
    let options = options.tls(&pki, &pki.server(), true);
    // A member that lags for a moment is not given up: that would cut off everybody who is connected to it.
    let servers = options.sync_limit(100).start_ensemble().map_err(|e| e.to_string())?;
    // Clients and operators come in at different ones, none of which needs to lead: what one has seen the other may not.
    let (clients, operators) = (servers.servers()[0].secure_addr(), servers.servers()[1].addr());
    Server::new(Box::new(servers), clients, operators)?.secured(pki)
});

static TLS: LazyLock<Result<Server, String>> = LazyLock::new(|| {
    let pki = Pki::new().map_err(|e| e.to_string())?;
    // A session costs a handshake with certificates of both sides: the shortest are no shorter than a few of them.
    let options = ZkOptions::new().sessions(Duration::from_secs(1), ZkOptions::SESSION_MAX);
    let server = options.tls(&pki, &pki.server(), true).start().map_err(|e| e.to_string())?;
    let (straight, secure) = (server.addr(), server.secure_addr());
    Server::new(Box::new(server), secure, straight)?.secured(pki)
});

impl Server {
    /// Clients come with a certificate and a login.
    fn secured(self, pki: Pki) -> Result<Self, String> {
        let server = Server { pki: Some(pki), login: Some(format!("{USER}:{PASSWORD}")), ..self };
        let config = server.config(server.proxy.target(), "/warm");
        // Whoever asks first may be on a runtime already.
        let warming = std::thread::spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(warm_up(config)).map_err(|e| e.to_string())
        });
        warming.join().map_err(|_| "the first handshake panicked".to_owned())??;
        Ok(server)
    }

    /// Creates a root with the shipped ACL, as an operator would.
    async fn create_root(&self, root: &str) {
        let command = include_str!("../../../dev/setups/zookeeper/root.sh");
        assert!(include_str!("../../docs.md").contains(command), "docs.md shows other rights");
        let letters = command.trim_end().rsplit(':').next().expect("an ACL");
        let rights = letters.chars().fold(Permission::NONE, |rights, letter| {
            rights
                | match letter {
                    'c' => Permission::CREATE,
                    'd' => Permission::DELETE,
                    'r' => Permission::READ,
                    'w' => Permission::WRITE,
                    other => panic!("the right {other} is not needed"),
                }
        });
        let acl = [Acl::new(rights, AuthId::new("digest", &format!("{USER}:{DIGEST}")))];
        let options = CreateMode::Persistent.with_acls(Acls::new(&acl));
        Operator::at(self.straight).await.0.create(root, &[], &options).await.expect("a new root");
    }

    fn new(running: Running, clients: SocketAddr, straight: SocketAddr) -> Result<Self, String> {
        let proxy = Proxy::start(clients, Framing::Reads).map_err(|e| e.to_string())?;
        Ok(Server { running, straight, login: None, proxy, pki: None })
    }

    /// The settings of a client that comes in at `addr`.
    fn config(&self, addr: SocketAddr, root: &str) -> ZkConfig {
        let (host, port) = (addr.ip().to_string(), addr.port());
        let mut config = ZkConfig::new([Endpoint { host, port }]);
        (config.root, config.tick) = (root.to_owned(), ZkOptions::TICK);
        // All cases connect at once, on a machine that may be busy with more than that.
        if !endurance::is_requested() {
            config.connect_timeout = Duration::from_secs(20);
        }
        if let Some(pki) = &self.pki {
            let client = pki.client();
            config.encrypted = true;
            (config.tls.ca, config.tls.cert, config.tls.key) =
                (Some(pki.ca()), Some(client.cert), Some(client.key));
            (config.user, config.password) = (Some(USER.to_owned()), Some(Secret::new(PASSWORD)));
        }
        config
    }
}

/// A store on a shared server, under a root of its own.
pub struct Zk {
    name: &'static str,
    server: &'static LazyLock<Result<Server, String>>,
    root: String,
    /// Where the operator creates the root, and not the first client.
    created: Option<tokio::sync::OnceCell<()>>,
}

/// On one server.
pub fn plain() -> Zk {
    Zk { name: "zk", server: &PLAIN, root: root(), created: None }
}

/// On one server with TLS, client certificates, and a login that all nodes belong to.
pub fn tls() -> Zk {
    Zk { name: "zk-tls", server: &TLS, root: root(), created: None }
}

/// On three servers secured like [`tls`], under a root with the shipped ACL.
pub fn cluster() -> Zk {
    Zk { name: "zk-cluster", server: &CLUSTER, root: root(), created: Some(tokio::sync::OnceCell::new()) }
}

fn root() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("/conformance-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

impl Zk {
    fn server(&self) -> Result<&'static Server, String> {
        self.server.as_ref().map_err(Clone::clone)
    }

    fn standalone(&self) -> Result<&'static ZkServer, &'static str> {
        let server = self.server().ok().and_then(|server| server.running.downcast_ref());
        server.ok_or("the harness restarts only a standalone server")
    }

    fn dir(&self, name: &LeaseName) -> String {
        format!("{}/lease/{}", self.root, name.percent_encoded())
    }

    /// Gives everybody only these rights on `meta` and the names' directories. An ACL on the root would not reach them.
    async fn allow(&self, rights: Permission) -> Result<(), String> {
        let operator = Operator::at(self.server()?.straight).await;
        let leases = format!("{}/lease", self.root);
        // The operator has to list it.
        operator.allow(&leases, Permission::READ | Permission::ADMIN).await;
        for dir in operator.children(&leases).await {
            operator.allow(&format!("{leases}/{dir}"), rights).await;
        }
        operator.allow(&format!("{}/meta", self.root), rights).await;
        operator.allow(&leases, rights).await;
        Ok(())
    }
}

#[async_trait]
impl Harness for Zk {
    fn name(&self) -> &'static str {
        self.name
    }

    fn is_required(&self) -> bool {
        true
    }

    fn unavailable(&self) -> Option<String> {
        let why = self.server().err()?;
        Some(format!(
            "no ZooKeeper server could be started ({why}): apt-get install zookeeper libslf4j-java libnetty-java default-jre-headless"
        ))
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.connect_at(context, self.server().expect("looked at before").proxy.addr()).await
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    /// Each case opens several sessions. With TLS, the handshakes of eight cases delay every answer by a large part of a ttl.
    fn cases_at_once(&self) -> usize {
        if self.server().is_ok_and(|server| server.pki.is_some()) { 2 } else { 8 }
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn replica_set(&self) -> Result<StartReplicaSet, &'static str> {
        if std::ptr::eq(self.server, &CLUSTER) {
            Ok(Box::pin(replica_set::start()))
        } else {
            Err("this deployment has one server")
        }
    }

    fn troubled_server(&self, trouble: Trouble) -> Result<StartTroubledServer, &'static str> {
        if !std::ptr::eq(self.server, &PLAIN) {
            return Err("the plain deployment runs this case");
        }
        if trouble == Trouble::NewCredentials {
            return Err("ZooKeeper accepts every digest login, and a client's nodes belong to its first");
        }
        Ok(Box::pin(async move {
            Ok(Box::new(troubled::Troubled::start(plain(), trouble)?) as Box<dyn TroubledServer>)
        }))
    }

    fn control(&self) -> &dyn ServerControl {
        self
    }

    fn isolated(&self, _: &str) -> Result<Box<dyn Harness>, &'static str> {
        let created = self.created.as_ref().map(|_| tokio::sync::OnceCell::new());
        Ok(Box::new(Zk { root: root(), created, ..*self }))
    }
}

#[async_trait]
impl OverTcp for Zk {
    fn server(&self) -> SocketAddr {
        Zk::server(self).expect("looked at before").proxy.target()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let server = Zk::server(self).expect("looked at before");
        if let Some(created) = &self.created {
            created.get_or_init(|| server.create_root(&self.root)).await;
        }
        Ok(Arc::new(ZkBackend::connect(server.config(addr, &self.root), context).await?))
    }
}

#[async_trait]
impl FaultInjector for Zk {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            Fault::LoseNextReply if self.server().is_ok_and(|server| server.pki.is_none()) => Ok(()),
            Fault::LoseNextReply => Err("which reply it is cannot be read on an encrypted connection"),
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let server = self.server()?;
        let dir = self.dir(name);
        let operator = Operator::with(server.straight, server.login.as_deref()).await;
        match fault {
            Fault::LoseRecord => operator.empty(&dir).await,
            Fault::CorruptRecord => {
                operator.empty(&dir).await;
                operator.put(&format!("{dir}/{{owner:1}}"), "{").await;
            }
            Fault::LoseNextReply => {
                // Without its directory the first request of an acquire would do nothing yet.
                operator.put(&dir, "").await;
                // A renewal names no lease: it is a heartbeat of all, which asks for `meta`.
                let calls = When::reply_to_request().containing_one_of([dir, format!("{}/meta", self.root)]);
                let _rule = server.proxy.once(calls, Action::Lose(Ending::Reset));
            }
            _ => return Err("nobody wrote it yet".to_owned()),
        }
        Ok(())
    }
}

#[async_trait]
impl ServerControl for Zk {
    fn offers(&self, condition: Condition) -> Result<(), &'static str> {
        match condition {
            Condition::Restart => self.standalone().map(drop),
            Condition::Denial if self.server().is_ok_and(|server| server.login.is_none()) => Ok(()),
            _ => Err("the harness can only restart a server, or deny requests on the plain one"),
        }
    }

    async fn begin(&self, condition: Condition) -> Result<(), String> {
        match condition {
            Condition::Denial => self.allow(Permission::ADMIN).await?,
            _ => self.standalone()?.kill(),
        }
        Ok(())
    }

    async fn end(&self, condition: Condition) -> Result<Misconduct, String> {
        match condition {
            Condition::Denial => self.allow(Permission::ALL).await?,
            _ => self.standalone()?.restart().map_err(|e| e.to_string())?,
        }
        Ok(Misconduct::default())
    }

    fn has_size(&self) -> bool {
        true
    }

    async fn size(&self) -> Result<u64, String> {
        let server = self.server()?;
        let operator = Operator::with(server.straight, server.login.as_deref()).await;
        Ok(operator.0.count_descendants_number(&self.root).await.map_err(|e| e.to_string())? as u64)
    }
}
