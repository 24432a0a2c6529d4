//! The conformance suite on a real API server.

mod support;
#[path = "harness/troubled.rs"]
mod troubled;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use leasehold_conformance::endurance::{self, Condition, Misconduct, ServerControl};
use leasehold_conformance::{
    Fault, FaultInjector, Harness, OverTcp, StartTroubledServer, Trouble, TroubledServer, main as suite,
};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, OwnerId, async_trait};
use leasehold_kubernetes::object_name;
use leasehold_testkit::kubernetes::{ADMIN_TOKEN, USER};
use leasehold_testkit::{Deployments, Tier};
use serde_json::{Value, json};
use support::{SERVER, config, create_namespace, lease_path, request};
use tokio::sync::OnceCell;

fn main() -> ExitCode {
    Deployments::default()
        .with("k8s", Tier::Full, || run(false))
        .with("k8s-queue", Tier::Full, || run(true))
        .run()
}

fn run(has_queue: bool) -> ExitCode {
    LazyLock::force(&SERVER);
    suite(move || Box::new(Kubernetes::new(OwnerId::random().fingerprint(), has_queue)))
}

struct Kubernetes {
    namespace: String,
    has_queue: bool,
    created: OnceCell<()>,
}

impl Kubernetes {
    fn new(namespace: String, has_queue: bool) -> Self {
        Kubernetes { namespace, has_queue, created: OnceCell::new() }
    }
}

#[async_trait]
impl Harness for Kubernetes {
    fn name(&self) -> &'static str {
        if self.has_queue { "k8s-queue" } else { "k8s" }
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.connect_at(context, SERVER.addr()).await
    }

    /// The API server needs milliseconds of processor time for each request and each new connection.
    fn cases_at_once(&self) -> usize {
        4
    }

    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Ok(self)
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn troubled_server(&self, trouble: Trouble) -> Result<StartTroubledServer, &'static str> {
        if self.has_queue {
            return Err("the deployment without a queue runs this case");
        }
        if trouble == Trouble::Throttling {
            return Err("the API server admits a lone request even at a priority level without seats");
        }
        Ok(Box::pin(async move {
            Ok(Box::new(troubled::Troubled::start(trouble).await?) as Box<dyn TroubledServer>)
        }))
    }

    fn control(&self) -> &dyn ServerControl {
        self
    }

    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Kubernetes::new(namespace.to_owned(), self.has_queue)))
    }
}

#[async_trait]
impl OverTcp for Kubernetes {
    fn server(&self) -> SocketAddr {
        SERVER.addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.created.get_or_init(|| create_namespace(&self.namespace)).await;
        // The administrator cannot be denied anything.
        let token = if endurance::is_requested() {
            static PERMITTED: OnceCell<()> = OnceCell::const_new();
            PERMITTED.get_or_init(|| permit(true)).await;
            USER
        } else {
            ADMIN_TOKEN
        };
        let mut config = config(&self.namespace, addr, &format!("token: {token}"));
        config.has_queue = self.has_queue;
        Ok(Arc::new(leasehold_kubernetes::connect(config, context).await?))
    }

    fn calls_are_one_request(&self) -> bool {
        false
    }
}

#[async_trait]
impl FaultInjector for Kubernetes {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::CorruptRecord => Ok(()),
            _ => Err("the link cases lose each reply of a call in turn"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let path = lease_path(&self.namespace, &object_name(&format!("lease/{}", name.as_str())));
        let corrupt = json!({"metadata": {"annotations": {"leasehold/record": "{}"}}});
        let (status, said) = match fault {
            Fault::CorruptRecord => request("PATCH", &path, corrupt).await,
            _ => request("DELETE", &path, Value::Null).await,
        };
        if status == 200 { Ok(()) } else { Err(said.to_string()) }
    }
}

/// Gives [`USER`] all rights or takes them away, and waits until the server acts on that.
async fn permit(is_permitted: bool) {
    const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    let binding = json!({
        "metadata": {"name": USER},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": USER}],
    });
    let (status, said) = match is_permitted {
        true => request("POST", BINDINGS, binding).await,
        false => request("DELETE", &format!("{BINDINGS}/{USER}"), Value::Null).await,
    };
    assert!(matches!(status, 200 | 201), "{said}");
    let leases = json!({"verb": "get", "group": "coordination.k8s.io", "resource": "leases"});
    let (review, began) = (json!({"spec": {"user": USER, "resourceAttributes": leases}}), Instant::now());
    loop {
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        let (_, said) = request("POST", path, review.clone()).await;
        if said["status"]["allowed"] == is_permitted {
            return;
        }
        assert!(began.elapsed() < Duration::from_secs(20), "the binding has no effect: {said}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[async_trait]
impl ServerControl for Kubernetes {
    fn offers(&self, condition: Condition) -> Result<(), &'static str> {
        match condition {
            Condition::Denial | Condition::Restart => Ok(()),
            _ => Err("the harness can only deny requests or restart the server"),
        }
    }

    async fn begin(&self, condition: Condition) -> Result<(), String> {
        match condition {
            Condition::Restart => SERVER.stop(),
            _ => permit(false).await,
        }
        Ok(())
    }

    async fn end(&self, condition: Condition) -> Result<Misconduct, String> {
        match condition {
            Condition::Restart => SERVER.restart().map_err(|error| error.to_string())?,
            _ => permit(true).await,
        }
        Ok(Misconduct::default())
    }

    fn has_size(&self) -> bool {
        true
    }

    async fn size(&self) -> Result<u64, String> {
        let (_, said) =
            request("GET", lease_path(&self.namespace, "").trim_end_matches('/'), Value::Null).await;
        said["items"].as_array().map(|items| items.len() as u64).ok_or_else(|| said.to_string())
    }
}
