//! The conformance suite on MinIO.

#[path = "../../object/tests/front/mod.rs"]
mod front;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use front::Front;
use leasehold_conformance::endurance::{self, Condition, Misconduct, ServerControl};
use leasehold_conformance::{
    Fault, FaultInjector, Harness, OverTcp, StartTroubledServer, Trouble, TroubledServer, main as suite,
};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, OwnerId, async_trait};
use leasehold_s3::{Credentials, S3Config, Secret};
use leasehold_testkit::minio::{BUCKET, KEY_ID, MinioServer, SECRET};
use leasehold_testkit::{Deployments, PasswordFile, Tier};

static SERVER: LazyLock<MinioServer> =
    LazyLock::new(|| MinioServer::start().unwrap_or_else(|error| panic!("cannot start the server: {error}")));
/// Only the endurance group goes through it.
static FRONT: LazyLock<Front> = LazyLock::new(|| Front::start(SERVER.addr()).expect("a port"));

fn main() -> ExitCode {
    Deployments::default()
        .with("s3", Tier::Full, || {
            LazyLock::force(&SERVER);
            suite(|| Box::new(S3 { prefix: OwnerId::random().fingerprint() }))
        })
        .run()
}

struct S3 {
    prefix: String,
}

#[async_trait]
impl Harness for S3 {
    fn name(&self) -> &'static str {
        "s3"
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.connect_at(context, self.server()).await
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn troubled_server(&self, trouble: Trouble) -> Result<StartTroubledServer, &'static str> {
        Ok(Box::pin(async move {
            let secret = PasswordFile::new(SECRET);
            let server =
                MinioServer::start_with_secret(&secret.latest()).map_err(|error| error.to_string())?;
            let front = Front::start(server.addr()).map_err(|error| error.to_string())?;
            Ok(Box::new(Troubled { server, front, secret, trouble }) as Box<dyn TroubledServer>)
        }))
    }

    fn control(&self) -> &dyn ServerControl {
        self
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(S3 { prefix: namespace.to_owned() }))
    }
}

#[async_trait]
impl OverTcp for S3 {
    fn server(&self) -> SocketAddr {
        if endurance::is_requested() { FRONT.addr } else { SERVER.addr() }
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut config = S3Config::new(BUCKET, &self.prefix);
        config.endpoint = Some(format!("http://{addr}"));
        config.credentials = Some(Credentials::Keys {
            id: KEY_ID.to_owned(),
            secret: Secret::new(SECRET),
            session_token: None,
        });
        config.skew = Duration::ZERO;
        Ok(Arc::new(leasehold_s3::connect(config, context).await?))
    }

    fn calls_are_one_request(&self) -> bool {
        false
    }
}

#[async_trait]
impl FaultInjector for S3 {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            _ => Err("the link cases lose each reply of a call in turn"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let object = S3Config::new(BUCKET, &self.prefix).object_key(&format!("lease/{}", name.as_str()));
        let (method, body) = if fault == Fault::CorruptRecord { ("PUT", "{}") } else { ("DELETE", "") };
        SERVER.request(method, &format!("/{BUCKET}/{object}"), &[], body);
        Ok(())
    }
}

#[async_trait]
impl ServerControl for S3 {
    fn offers(&self, condition: Condition) -> Result<(), &'static str> {
        match condition {
            Condition::Denial | Condition::Throttling | Condition::Restart => Ok(()),
            _ => Err("the harness can only deny requests, throttle them or restart the server"),
        }
    }

    async fn begin(&self, condition: Condition) -> Result<(), String> {
        match condition {
            Condition::Restart => SERVER.stop(),
            _ => FRONT.begin(condition),
        }
        Ok(())
    }

    async fn end(&self, condition: Condition) -> Result<Misconduct, String> {
        if condition == Condition::Restart {
            SERVER.restart().map_err(|error| error.to_string())?;
        }
        Ok(FRONT.end())
    }
}

/// A server and a gateway of its own. The server restarts to change its secret key.
struct Troubled {
    server: MinioServer,
    front: Front,
    secret: PasswordFile,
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
        let params = [("endpoint", format!("http://{addr}")), ("password_file", self.secret.path())];
        let (hosts, login) = ([(BUCKET.to_owned(), None)], Some((KEY_ID.to_owned(), None)));
        let config = S3Config::from_params_and_env(&hosts, "trouble", login, params, |_| None)?;
        Ok(Arc::new(leasehold_s3::connect(config, context).await?))
    }
}

#[async_trait]
impl TroubledServer for Troubled {
    async fn begin(&self) -> Result<(), String> {
        // The signature of a request does not show its secret key.
        self.front.begin_trouble(self.trouble, "");
        if self.trouble == Trouble::NewCredentials {
            self.server.change_secret(&self.secret.rotate()).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    async fn end(&self) -> Result<(), String> {
        self.secret.publish();
        self.front.end();
        Ok(())
    }
}
