//! The conformance suite on Azurite.

#[path = "../../object/tests/front/mod.rs"]
mod front;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use front::Front;
use leasehold_azure::{AzureConfig, Credentials, Secret};
use leasehold_conformance::endurance::{self, Condition, Misconduct, ServerControl, Sizes};
use leasehold_conformance::{
    Fault, FaultInjector, Harness, OverTcp, StartTroubledServer, Trouble, TroubledServer, main as suite,
};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, OwnerId, async_trait};
use leasehold_testkit::azurite::{ACCOUNT, AzuriteServer, CONTAINER, KEY};
use leasehold_testkit::proxy::{Framing, Proxy};
use leasehold_testkit::{Deployments, PasswordFile, Tier};

static SERVER: LazyLock<AzuriteServer> = LazyLock::new(|| {
    AzuriteServer::start().unwrap_or_else(|error| panic!("cannot start the server: {error}"))
});
/// Only the endurance group goes through it.
static FRONT: LazyLock<Front> = LazyLock::new(|| Front::start(SERVER.addr()).expect("a port"));
/// Before [`FRONT`]. It stands in for a restart, because Azurite saves its data only every five seconds.
static GATE: LazyLock<Proxy> = LazyLock::new(|| Proxy::start(FRONT.addr, Framing::Reads).expect("a proxy"));

fn main() -> ExitCode {
    Deployments::default()
        .with("az", Tier::Full, || {
            LazyLock::force(&SERVER);
            suite(|| Box::new(Azure { prefix: OwnerId::random().fingerprint() }))
        })
        .run()
}

struct Azure {
    prefix: String,
}

impl Azure {
    fn config(&self) -> AzureConfig {
        AzureConfig::new(ACCOUNT, CONTAINER, &self.prefix)
    }
}

#[async_trait]
impl Harness for Azure {
    fn name(&self) -> &'static str {
        "az"
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.connect_at(context, self.server()).await
    }

    /// A grant is taken over some seconds after its TTL, because `Date` is coarse. One case awaits that for each request of a call.
    fn case_limit(&self) -> Option<Duration> {
        Some(Duration::from_secs(180))
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn troubled_server(&self, trouble: Trouble) -> Result<StartTroubledServer, &'static str> {
        Ok(Box::pin(async move {
            let front = Front::start(SERVER.addr()).map_err(|error| error.to_string())?;
            let signature = PasswordFile::new(&format!("{}&generation=", SERVER.sas(CONTAINER, "rwdl")));
            Ok(Box::new(Troubled { front, signature, trouble }) as Box<dyn TroubledServer>)
        }))
    }

    fn control(&self) -> &dyn ServerControl {
        self
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Azure { prefix: namespace.to_owned() }))
    }
}

#[async_trait]
impl OverTcp for Azure {
    fn server(&self) -> SocketAddr {
        if endurance::is_requested() { GATE.addr() } else { SERVER.addr() }
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut config = self.config();
        config.endpoint = Some(format!("http://{addr}/{ACCOUNT}"));
        config.credentials = Some(Credentials::Key(Secret::new(KEY)));
        config.skew = Duration::ZERO;
        Ok(Arc::new(leasehold_azure::connect(config, context).await?))
    }

    fn calls_are_one_request(&self) -> bool {
        false
    }
}

#[async_trait]
impl FaultInjector for Azure {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            _ => Err("the link cases lose each reply of a call in turn"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let blob = self.config().blob_name(&format!("lease/{}", name.as_str()));
        match fault {
            Fault::CorruptRecord => SERVER.put(&blob, "{}"),
            _ => drop(SERVER.request("DELETE", &format!("/{CONTAINER}/{blob}"), &[], "")),
        }
        Ok(())
    }
}

#[async_trait]
impl ServerControl for Azure {
    fn sizes(&self) -> Option<Sizes> {
        let mut sizes = Sizes::of(&AzureConfig::profile());
        // Azurite has one thread. The polls of 200 waiters queue up in it until a holder's renewals time out.
        sizes.waiting_clients = 40;
        Some(sizes)
    }

    fn offers(&self, condition: Condition) -> Result<(), &'static str> {
        match condition {
            Condition::Denial | Condition::Throttling | Condition::Restart => Ok(()),
            _ => Err("the harness can only deny requests, throttle them or close the port"),
        }
    }

    async fn begin(&self, condition: Condition) -> Result<(), String> {
        if condition == Condition::Restart {
            GATE.refuse();
            GATE.reset();
        } else {
            FRONT.begin(condition);
        }
        Ok(())
    }

    async fn end(&self, _: Condition) -> Result<Misconduct, String> {
        GATE.accept();
        Ok(FRONT.end())
    }
}

/// A gateway of its own. Azurite cannot revoke a signature, so the gateway asks for a parameter that changes.
struct Troubled {
    front: Front,
    signature: PasswordFile,
    trouble: Trouble,
}

#[async_trait]
impl OverTcp for Troubled {
    fn server(&self) -> SocketAddr {
        self.front.addr
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let (endpoint, file) = (format!("http://{addr}/{ACCOUNT}"), self.signature.path());
        let params = [("endpoint", &*endpoint), ("credentials", "sas"), ("password_file", &file)];
        let (hosts, login) = ([(CONTAINER.to_owned(), None)], Some((ACCOUNT.to_owned(), None)));
        let config = AzureConfig::from_params_and_env(&hosts, "trouble", login, params, |_| None)?;
        Ok(Arc::new(leasehold_azure::connect(config, context).await?))
    }
}

#[async_trait]
impl TroubledServer for Troubled {
    async fn begin(&self) -> Result<(), String> {
        let signature = self.signature.rotate();
        self.front.begin_trouble(self.trouble, signature.rsplit('&').next().unwrap_or_default());
        Ok(())
    }

    async fn end(&self) -> Result<(), String> {
        self.signature.publish();
        self.front.end();
        Ok(())
    }
}
