//! The conformance suite on MinIO.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_conformance::endurance::ServerControl;
use leasehold_conformance::{Fault, FaultInjector, Harness, OverTcp, main as suite};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, OwnerId, async_trait};
use leasehold_s3::{Credentials, S3Config, Secret};
use leasehold_testkit::minio::{BUCKET, KEY_ID, MinioServer, SECRET};
use leasehold_testkit::{Deployments, Tier};

static SERVER: LazyLock<MinioServer> =
    LazyLock::new(|| MinioServer::start().unwrap_or_else(|error| panic!("cannot start the server: {error}")));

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
        self.connect_at(context, SERVER.addr()).await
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
        Ok(Box::new(S3 { prefix: namespace.to_owned() }))
    }
}

#[async_trait]
impl OverTcp for S3 {
    fn server(&self) -> SocketAddr {
        SERVER.addr()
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
    fn has_size(&self) -> bool {
        true
    }

    async fn size(&self) -> Result<u64, String> {
        // One page of 1,000 keys is far above the size of a clean store.
        let listing =
            SERVER.request("GET", &format!("/{BUCKET}?list-type=2&prefix={}", self.prefix), &[], "");
        Ok(listing.matches("<Key>").count() as u64)
    }
}
