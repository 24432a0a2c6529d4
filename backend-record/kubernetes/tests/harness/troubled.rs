//! A service account of the shared server whose token is replaced, or whose writes the server cannot admit.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_conformance::{OverTcp, Trouble, TroubledServer};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, OwnerId, async_trait};
use leasehold_testkit::Port;
use serde_json::{Value, json};

use crate::support::{SERVER, config, create_namespace, file, lease_path, request, request_with};

const RBAC: &str = "rbac.authorization.k8s.io";
const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

pub(crate) struct Troubled {
    /// Of the namespace, and of every object that the hook creates.
    name: String,
    token_file: PathBuf,
    trouble: Trouble,
    /// The address of a webhook, at which nothing listens.
    webhook: Port,
}

impl Troubled {
    pub(crate) async fn start(trouble: Trouble) -> Result<Self, String> {
        let (name, webhook) = (OwnerId::random().fingerprint(), Port::pick().map_err(|e| e.to_string())?);
        let troubled = Troubled { name, token_file: file(""), trouble, webhook };
        create_namespace(&troubled.name).await;
        let binding = json!({
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "ServiceAccount", "name": troubled.name, "namespace": troubled.name}],
        });
        troubled.create(&format!("/apis/{RBAC}/v1/clusterrolebindings"), binding).await?;
        troubled.log_in().await?;
        troubled.until_writes_get(201).await?;
        Ok(troubled)
    }

    fn accounts(&self) -> String {
        format!("/api/v1/namespaces/{}/serviceaccounts", self.name)
    }

    fn user(&self) -> String {
        format!("tokenFile: {}", self.token_file.display())
    }

    async fn create(&self, collection: &str, mut object: Value) -> Result<Value, String> {
        object["metadata"] = json!({"name": self.name});
        let (status, said) = request("POST", collection, object).await;
        if status == 201 { Ok(said) } else { Err(said.to_string()) }
    }

    async fn delete(&self, collection: &str) -> Result<(), String> {
        let (status, said) = request("DELETE", &format!("{collection}/{}", self.name), Value::Null).await;
        if status == 200 { Ok(()) } else { Err(said.to_string()) }
    }

    /// Creates the account, and puts a token of it into the file.
    async fn log_in(&self) -> Result<(), String> {
        self.create(&self.accounts(), json!({})).await?;
        let issued =
            self.create(&format!("{}/{}/token", self.accounts(), self.name), json!({"spec": {}})).await?;
        std::fs::write(&self.token_file, issued["status"]["token"].as_str().ok_or("no token")?)
            .map_err(|e| e.to_string())
    }

    /// The server acts on a change a little later, and trusts a token for ten seconds after it has checked it.
    async fn until_writes_get(&self, wanted: u16) -> Result<(), String> {
        let (kubeconfig, began) = (file(&SERVER.kubeconfig(SERVER.addr(), &self.user())), Instant::now());
        let path = format!("{}?dryRun=All", lease_path(&self.name, "").trim_end_matches('/'));
        loop {
            match request_with(&kubeconfig, "POST", &path, json!({"metadata": {"name": "probe"}})).await {
                (status, _) if status == wanted => return Ok(()),
                (status, said) if began.elapsed() > Duration::from_secs(20) => {
                    return Err(format!("expected the status {wanted}, got {status}: {said}"));
                }
                _ => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
    }

    async fn fail_admission(&self) -> Result<(), String> {
        let webhook = json!({
            "name": "absent.leasehold.test",
            "clientConfig": {"url": format!("https://{}", self.webhook.addr())},
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": self.name}},
            "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["leases"]}],
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
        });
        self.create(WEBHOOKS, json!({"webhooks": [webhook]})).await.map(drop)
    }
}

#[async_trait]
impl OverTcp for Troubled {
    fn server(&self) -> SocketAddr {
        SERVER.addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        Ok(Arc::new(leasehold_kubernetes::connect(config(&self.name, addr, &self.user()), context).await?))
    }
}

#[async_trait]
impl TroubledServer for Troubled {
    async fn begin(&self) -> Result<(), String> {
        let status = match self.trouble {
            Trouble::NewCredentials => self.delete(&self.accounts()).await.map(|()| 401),
            _ => self.fail_admission().await.map(|()| 500),
        };
        self.until_writes_get(status?).await
    }

    async fn end(&self) -> Result<(), String> {
        match self.trouble {
            Trouble::NewCredentials => self.log_in().await?,
            _ => self.delete(WEBHOOKS).await?,
        }
        self.until_writes_get(201).await
    }
}
