//! The conformance suite on a standalone server, and on a replica set of three.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock, Mutex};

use leasehold_conformance::endurance::{Condition, Misconduct, ServerControl};
use leasehold_conformance::{
    Fault, FaultInjector, Harness, OverTcp, ReplicaSet, StartReplicaSet, main as suite,
};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};
use leasehold_mongodb::MongodbConfig;
use leasehold_testkit::mongodb::bson::{Document, doc};
use leasehold_testkit::mongodb::{MongoServer, MongoSet};
use leasehold_testkit::{Deployments, Tier};

static SERVER: LazyLock<MongoServer> = LazyLock::new(|| MongoServer::start(&[]).expect("a server"));
static SET: LazyLock<MongoSet> = LazyLock::new(|| MongoSet::start().expect("a replica set"));

fn main() -> ExitCode {
    Deployments::default()
        .with("mongodb", Tier::Full, || run(false))
        .with("mongodb-set", Tier::Full, || run(true))
        .run()
}

fn run(is_set: bool) -> ExitCode {
    // The first start installs the server, which can take longer than the suite allows for a connect.
    if is_set {
        LazyLock::force(&SET);
    } else {
        LazyLock::force(&SERVER);
    }
    suite(move || Box::new(Mongodb { is_set, namespace: "suite".to_owned() }))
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
    is_set: bool,
    namespace: String,
}

impl Mongodb {
    fn primary(&self) -> &'static MongoServer {
        if self.is_set { SET.primary() } else { &SERVER }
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
        if self.is_set { "mongodb-set" } else { "mongodb" }
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let servers = if self.is_set { SET.members() } else { std::slice::from_ref(&*SERVER) };
        self.open(context, seeded(servers)).await
    }

    fn replica_set(&self) -> Result<StartReplicaSet, &'static str> {
        if !self.is_set {
            return Err("a standalone server has no replicas");
        }
        Ok(Box::pin(async {
            Ok(Box::new(Failing(MongoSet::start().map_err(|error| error.to_string())?))
                as Box<dyn ReplicaSet>)
        }))
    }

    fn cases_at_once(&self) -> usize {
        // Each request makes three servers work.
        if self.is_set { 4 } else { 6 }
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
        Ok(Box::new(Mongodb { is_set: self.is_set, namespace: format!("suite{at}") }))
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
            Condition::BlockedWrites | Condition::Restart if !self.is_set => Ok(()),
            _ => Err("the harness can only block the writes of a standalone server, or restart it"),
        }
    }

    async fn begin(&self, condition: Condition) -> Result<(), String> {
        match condition {
            Condition::Restart => SERVER.stop(),
            _ => drop(SERVER.try_run("admin", doc! { "fsync": 1, "lock": true })?),
        }
        Ok(())
    }

    async fn end(&self, condition: Condition) -> Result<Misconduct, String> {
        match condition {
            Condition::Restart => SERVER.restart().map_err(|error| error.to_string())?,
            _ => drop(SERVER.try_run("admin", doc! { "fsyncUnlock": 1 })?),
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
