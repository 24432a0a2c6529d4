//! `k8s://NAMESPACE`.

use std::sync::Arc;

use leasehold_backend_common::descriptor::{Descriptor, FactoryError, InitError, Parameter, Place, UrlParts};
use leasehold_core::{BackendContext, LeaseBackend};

use crate::KubernetesConfig;

/// Describes this store to a registry.
pub static DESCRIPTOR: Descriptor = {
    let mut store = Descriptor::new(
        "Kubernetes",
        crate::SCHEMES,
        |_| KubernetesConfig::profile(),
        |url, context| Box::pin(open(url, context)),
    );
    store.place = |_, _| Place::Name;
    store.shape_advice = "a Kubernetes store is one namespace: write k8s://NAMESPACE";
    store.params = KubernetesConfig::PARAMS;
    store.explained = EXPLAINED;
    store.timeouts = Some((KubernetesConfig::CONNECT_TIMEOUT, KubernetesConfig::OP_TIMEOUT));
    store.init = Some(role);
    store.diagnoses = crate::examine::DIAGNOSES;
    store
};

#[rustfmt::skip]
const EXPLAINED: &[Parameter] = &[
    Parameter::public("kubeconfig", "a file", "`KUBECONFIG`, `~/.kube/config`, or the pod's account", "the server and the credentials")
        .path()
        .only_if(|value| !value.contains(['\n', '{'])),
    Parameter::public("context", "a name", "the current one", "the kubeconfig's context"),
    Parameter::public("queue", Parameter::FLAG, "`0`", "serves waiters in order; each then writes every two seconds"),
    Parameter::connections("`4`"),
    Parameter::op_timeout("`5s`"),
];

async fn open(url: UrlParts, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, FactoryError> {
    let config = KubernetesConfig::from_params(&url.hosts, &url.path, url.login, url.params)?;
    Ok(Arc::new(crate::connect(config, context).await?))
}

/// A ServiceAccount, Role and RoleBinding called `name`. They name their namespace, because kubectl's may be another.
fn role(url: &UrlParts, name: Option<&str>) -> Result<String, InitError> {
    let config =
        KubernetesConfig::from_params(&url.hosts, &url.path, url.login.clone(), None::<(&str, &str)>)?;
    let (namespace, name) = (config.namespace, name.unwrap_or("leasehold"));
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !(1..=63).contains(&name.len()) || !name.chars().all(is_allowed) || name.trim_matches('-') != name {
        return Err(InitError::Role("write at most 63 lower-case letters, digits and inner hyphens"));
    }
    let lines = crate::ROLE.lines().filter(|line| !line.starts_with('#')).map(|line| match line {
        "metadata:" => format!("metadata:\n  namespace: {namespace:?}\n"),
        line => line.replace("name: leasehold", &format!("name: {name:?}")) + "\n",
    });
    Ok(lines.collect())
}
