//! The conformance suite on each kind of deployment.

mod trouble;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, OnceLock};

use leasehold_conformance::endurance::{Condition, Misconduct, ServerControl};
use leasehold_conformance::{
    Fault, FaultInjector, Harness, OverTcp, ReplicaSet, StartReplicaSet, StartTroubledServer, Trouble,
    TroubledServer, main as suite,
};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};
use leasehold_mongodb::MongodbConfig;
use leasehold_testkit::mongodb::bson::{Document, doc};
use leasehold_testkit::mongodb::{MongoCluster, MongoServer, MongoSet};
use leasehold_testkit::{Deployments, Tier};

use crate::trouble::Troubled;

const SET_OF_THREE: &str = "mongodb-set";

static SERVERS: OnceLock<Servers> = OnceLock::new();

enum Servers {
    Standalone(Box<MongoServer>),
    Set(MongoSet),
    Sharded(Box<MongoCluster>),
}

fn main() -> ExitCode {
    let set = |with_data, arbiters| MongoSet::of(with_data, arbiters).expect("a replica set");
    let deployments: [(_, Box<dyn FnOnce() -> Servers>); 6] = [
        ("mongodb", Box::new(|| Servers::Standalone(MongoServer::start(&[]).expect("a server").into()))),
        (SET_OF_THREE, Box::new(move || Servers::Set(set(3, 0)))),
        ("mongodb-set-of-one", Box::new(move || Servers::Set(set(1, 0)))),
        ("mongodb-set-degraded", Box::new(move || Servers::Set(without_a_secondary(set(3, 0))))),
        ("mongodb-set-arbiter", Box::new(move || Servers::Set(set(2, 1)))),
        ("mongodb-sharded", Box::new(|| Servers::Sharded(MongoCluster::start().expect("a cluster").into()))),
    ];
    let add = |all: Deployments, (name, start)| all.with(name, Tier::Full, move || run(name, start));
    deployments.into_iter().fold(Deployments::default(), add).run()
}

fn without_a_secondary(set: MongoSet) -> MongoSet {
    set.others(set.primary()).next().expect("a secondary").stop();
    set
}

fn run(name: &'static str, start: Box<dyn FnOnce() -> Servers>) -> ExitCode {
    // The first start installs the server, which can take longer than the suite allows for a connect.
    let servers = SERVERS.get_or_init(start);
    suite(move || Box::new(Mongodb { name, servers, namespace: "suite".to_owned() }))
}

fn seeded(servers: &[MongoServer]) -> MongodbConfig {
    let mut config = MongodbConfig::new("", 0);
    config.hosts = servers.iter().map(|it| (it.addr().ip().to_string(), Some(it.addr().port()))).collect();
    config
}

/// The servers of the failover case.
struct Failing(MongoSet);

#[async_trait]
impl ReplicaSet for Failing {
    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        Ok(Arc::new(leasehold_mongodb::connect(seeded(self.0.members()), context).await?))
    }

    async fn hold_replication(&self) -> Result<(), String> {
        self.0.hold_replication();
        Ok(())
    }

    async fn replace_primary(&self) -> Result<(), String> {
        self.0.replace_primary();
        Ok(())
    }
}

struct Mongodb {
    name: &'static str,
    servers: &'static Servers,
    namespace: String,
}

impl Mongodb {
    fn primary(&self) -> &'static MongoServer {
        match self.servers {
            Servers::Standalone(server) => server,
            Servers::Set(set) => set.primary(),
            Servers::Sharded(cluster) => cluster.router(),
        }
    }

    fn is_standalone(&self) -> bool {
        matches!(self.servers, Servers::Standalone(_))
    }

    fn run(&self, command: Document) -> Document {
        self.primary().run("app", command)
    }

    fn collection(&self) -> String {
        format!("{}_records", self.namespace)
    }

    async fn open(
        &self,
        context: BackendContext,
        mut config: MongodbConfig,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        (config.database, config.namespace) = (Some("app".to_owned()), self.namespace.clone());
        // The members share one clock, and some cases wait out the skew for each request of a call.
        config.skew = Some(std::time::Duration::ZERO);
        Ok(Arc::new(leasehold_mongodb::connect(config, context).await?))
    }
}

#[async_trait]
impl Harness for Mongodb {
    fn name(&self) -> &'static str {
        self.name
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let servers = match self.servers {
            Servers::Set(set) => set.members(),
            _ => std::slice::from_ref(self.primary()),
        };
        self.open(context, seeded(servers)).await
    }

    fn replica_set(&self) -> Result<StartReplicaSet, &'static str> {
        if self.name != SET_OF_THREE {
            return Err("only a whole set of three has a majority after a failover");
        }
        Ok(Box::pin(async {
            Ok(Box::new(Failing(MongoSet::start().map_err(|error| error.to_string())?))
                as Box<dyn ReplicaSet>)
        }))
    }

    fn troubled_server(&self, trouble: Trouble) -> Result<StartTroubledServer, &'static str> {
        if !self.is_standalone() {
            return Err("the standalone deployment runs these cases");
        }
        Ok(Box::pin(async move { Ok(Box::new(Troubled::start(trouble)?) as Box<dyn TroubledServer>) }))
    }

    fn cases_at_once(&self) -> usize {
        // Each request can make three servers work.
        if self.is_standalone() { 6 } else { 4 }
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn control(&self) -> &dyn ServerControl {
        self
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        // The suite's namespaces have characters that a collection's may not have.
        static ASKED: Mutex<Vec<String>> = Mutex::new(Vec::new());
        let mut asked = ASKED.lock().expect("no panic");
        let at = asked.iter().position(|known| known == namespace).unwrap_or_else(|| {
            asked.push(namespace.to_owned());
            asked.len() - 1
        });
        Ok(Box::new(Mongodb { namespace: format!("suite{at}"), ..*self }))
    }
}

#[async_trait]
impl OverTcp for Mongodb {
    fn server(&self) -> SocketAddr {
        self.primary().addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut config = MongodbConfig::new(addr.ip().to_string(), addr.port());
        // The driver would otherwise find the members' own addresses, and bypass the proxy.
        config.is_direct = true;
        self.open(context, config).await
    }

    fn calls_are_one_request(&self) -> bool {
        false
    }
}

#[async_trait]
impl FaultInjector for Mongodb {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            _ => Err("the link cases lose each reply of a call in turn"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let (collection, record) = (self.collection(), doc! { "_id": format!("lease/{}", name.as_str()) });
        self.run(match fault {
            Fault::CorruptRecord => {
                doc! { "update": collection, "updates": [{ "q": record, "u": { "mine": true }, "upsert": true }] }
            }
            _ => doc! { "delete": collection, "deletes": [{ "q": record, "limit": 1 }] },
        });
        Ok(())
    }
}

#[async_trait]
impl ServerControl for Mongodb {
    fn offers(&self, condition: Condition) -> Result<(), &'static str> {
        match condition {
            Condition::BlockedWrites | Condition::Restart if self.is_standalone() => Ok(()),
            _ => Err("the harness can only block the writes of a standalone server, or restart it"),
        }
    }

    async fn begin(&self, condition: Condition) -> Result<(), String> {
        match condition {
            Condition::Restart => self.primary().stop(),
            _ => drop(self.primary().try_run("admin", doc! { "fsync": 1, "lock": true })?),
        }
        Ok(())
    }

    async fn end(&self, condition: Condition) -> Result<Misconduct, String> {
        match condition {
            Condition::Restart => self.primary().restart().map_err(|error| error.to_string())?,
            _ => drop(self.primary().try_run("admin", doc! { "fsyncUnlock": 1 })?),
        }
        Ok(Misconduct::default())
    }

    fn has_size(&self) -> bool {
        true
    }

    async fn size(&self) -> Result<u64, String> {
        let reply = self.run(doc! { "count": self.collection(), "query": { "_id": { "$gte": "" } } });
        reply.get_i32("n").ok().and_then(|count| count.try_into().ok()).ok_or_else(|| reply.to_string())
    }
}
