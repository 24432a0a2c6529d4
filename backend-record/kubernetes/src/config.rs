//! The settings of a client, and the parameters of a URL.

use std::path::PathBuf;
use std::time::Duration;

use leasehold_backend_common::{ConfigError, Params, timeout};
use leasehold_core::{Durability, Profile};
use leasehold_record::Options;

use crate::name::is_label;

pub(crate) const STORE: &str = "k8s";
pub(crate) const PARAMS: Params = Params::new(STORE, KubernetesConfig::PARAMS);
const POD_NAMESPACE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";

/// The settings of a client. Start with [`KubernetesConfig::new`] or [`KubernetesConfig::from_params`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KubernetesConfig {
    /// The namespace of the Leases.
    pub namespace: String,
    /// `None` means the files in `KUBECONFIG`, or else `~/.kube/config`, or else the pod's service account.
    pub kubeconfig: Option<PathBuf>,
    /// The kubeconfig's context. `None` means its current one.
    pub context: Option<String>,
    /// Whether waiters are served in order, at the cost of a write per waiter every two seconds. Default: no.
    pub has_queue: bool,
    /// How far apart the clocks of the API servers, and of proxies that set `Date`, may be. **If they differ by more, a client
    /// that has just started can take a lease that is still held.** Default: 1 s.
    pub skew: Duration,
    /// The most connections for calls. Renewals have as many again.
    pub connections: usize,
    /// The timeout of one connection attempt.
    pub connect_timeout: Duration,
    /// The timeout of one call, including a connection attempt.
    pub op_timeout: Duration,
}

impl KubernetesConfig {
    /// The default of `connect_timeout`.
    pub const CONNECT_TIMEOUT: Duration = timeout::CONNECT;
    /// The default of `op_timeout`.
    pub const OP_TIMEOUT: Duration = timeout::HTTP_OP;
    /// The parameters of a URL.
    pub const PARAMS: &'static [&'static str] =
        &["kubeconfig", "context", "queue", "skew", "connections", "connect_timeout", "op_timeout"];

    /// The defaults.
    pub fn new(namespace: impl Into<String>) -> Self {
        KubernetesConfig {
            namespace: namespace.into(),
            kubeconfig: None,
            context: None,
            has_queue: false,
            skew: Duration::from_secs(1),
            connections: 4,
            connect_timeout: Self::CONNECT_TIMEOUT,
            op_timeout: Self::OP_TIMEOUT,
        }
    }

    /// Reads the parts of a URL, whose host is the namespace. Without a host it reads this pod's namespace from its service
    /// account. `docs/stores/kubernetes.md` lists the parameters.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn from_params<K: AsRef<str>, V: AsRef<str>>(
        hosts: &[(String, Option<u16>)],
        path: &str,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        let mut config = Self::new(match (hosts, path, login) {
            ([(namespace, None)], "" | "/", None) => namespace.clone(),
            ([], "" | "/", None) => pod_namespace()?,
            _ => {
                return Err(PARAMS.place(
                    "write k8s://NAMESPACE, without a user, port or path: the server and the credentials come from the \
                     kubeconfig or the pod",
                ));
            }
        });
        for param in PARAMS.read(params) {
            let param = param?;
            match param.name() {
                "kubeconfig" => config.kubeconfig = Some(param.value().into()),
                "context" => config.context = Some(param.value().to_owned()),
                "queue" => config.has_queue = param.flag()?,
                "skew" => config.skew = param.time()?,
                "connections" => config.connections = param.number("a number from 1 to 1000")?,
                "connect_timeout" => config.connect_timeout = param.time()?,
                "op_timeout" => config.op_timeout = param.time()?,
                _ => return Err(param.unknown()),
            }
        }
        config.validate()?;
        Ok(config)
    }

    /// The profile of a backend with the default settings.
    pub fn profile() -> Profile {
        Self::new("").options().profile()
    }

    pub(crate) fn options(&self) -> Options {
        let mut options = Options::new(STORE);
        (options.durability, options.ttl_min) = (Durability::Disk, Duration::from_secs(1));
        (options.clock_resolution, options.clock_skew) = (Duration::from_secs(1), self.skew);
        (options.can_list, options.key_watches) = (true, 64);
        (options.has_queue, options.queue_max) = (self.has_queue, 32);
        // A chart or another program may have created a Lease that leasehold wrote last.
        options.collects_in_background = false;
        // An object's annotations may total 256 KiB, and the record is one of three.
        options.record_bytes_max = 254 << 10;
        options.poll_interval = Duration::from_millis(250);
        (options.connections, options.op_timeout) = (self.connections, self.op_timeout);
        options.connect_timeout = self.connect_timeout;
        options
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        if !is_label(&self.namespace) || self.namespace.len() > 63 {
            return Err(PARAMS.place(
                "write k8s://NAMESPACE, with a namespace of at most 63 lower-case letters, digits and inner hyphens",
            ));
        }
        if !(1..=1000).contains(&self.connections) {
            return Err(PARAMS.bad_value("connections", "a number from 1 to 1000"));
        }
        if self.skew > Duration::from_secs(3600) {
            return Err(PARAMS.bad_value("skew", "a time from 0 to 1h"));
        }
        PARAMS.check_timeouts(self.connect_timeout, self.op_timeout)
    }
}

/// Never a kubeconfig's namespace or `default`: clients with the same URL would silently stop excluding each other.
fn pod_namespace() -> Result<String, ConfigError> {
    let advice = "write k8s://NAMESPACE: only a pod with a service account may leave the namespace out";
    let text = std::fs::read_to_string(POD_NAMESPACE).map_err(|_| PARAMS.place(advice))?;
    Ok(text.trim().to_owned())
}
