//! Leases as Kubernetes `Lease` objects, which client-go's leader election respects. [`leasehold_record`] implements the
//! protocol; this crate reads and swaps the objects.
//!
//! kube-client needs one version feature of k8s-openapi, which only a program may choose. Any of them works:
//!
//! ```toml
//! k8s-openapi = { version = "0.29", features = ["earliest"] }
//! ```
//!
//! ```no_run
//! use leasehold_core::{LeaseClient, Watchdog};
//! use leasehold_kubernetes::{KubernetesConfig, connect};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let watchdog = Watchdog::start()?;
//! let backend = connect(KubernetesConfig::new("jobs"), watchdog.context()).await?;
//! let client = LeaseClient::open(backend, &watchdog, /* min_epoch */ 0).await?;
//! client.lock("nightly").run(async |lease| println!("token {}", lease.token())).await?;
//! # Ok(())
//! # }
//! ```

mod api;
mod config;
mod credentials;
mod descriptor;
mod error;
pub mod examine;
mod kubeconfig;
mod lease;
mod login;
mod name;
mod plugin;
mod reply;
mod store;

use std::sync::Arc;

pub use config::KubernetesConfig;
pub use descriptor::DESCRIPTOR;
use leasehold_core::{BackendContext, BackendError};
use leasehold_record::RecordBackend;
pub use name::object_name;

/// The schemes of its URLs.
pub const SCHEMES: &[&str] = &["k8s"];

/// A ServiceAccount `leasehold` with the Role that a client needs, for `kubectl apply --namespace NAMESPACE`.
pub const ROLE: &str = include_str!("../manifests/role.yaml");

/// Loads the credentials, and connects to the API server.
///
/// # Errors
/// `ConfigInvalid`, `PermissionDenied` or `Unsupported` with what to change, or `Unavailable` or `Timeout` if the server is
/// down. The effect is always none.
///
/// # Cancel safety
/// Dropping the future has no side effects.
pub async fn connect(
    config: KubernetesConfig,
    context: BackendContext,
) -> Result<RecordBackend, BackendError> {
    context.report_timeouts(config.connect_timeout, config.op_timeout);
    config.validate()?;
    let options = config.options();
    let access = Arc::new(credentials::Access::load(config, &context).await?);
    RecordBackend::connect(options, context, move || store::Leases::open(Arc::clone(&access))).await
}
