//! `etcd://user:password@h1:2379,h2:2379/prefix`, or `etcds:` with TLS.

use std::sync::Arc;

use leasehold_backend_common::descriptor::{Descriptor, FactoryError, UrlParts};
use leasehold_core::{BackendContext, LeaseBackend};

use crate::{EtcdBackend, EtcdConfig};

/// Describes this store to a registry.
pub static DESCRIPTOR: Descriptor = {
    let mut store = Descriptor::new(
        "etcd",
        crate::SCHEMES,
        |_| EtcdBackend::PROFILE,
        |url, context| Box::pin(open(url, context)),
    );
    store.port = Some(EtcdConfig::PORT);
    store.shape_advice = "list all hosts first, then the prefix once: write etcd://h1:2379,h2:2379/prefix";
    store.params = EtcdConfig::PARAMS;
    store.accepts_other = EtcdConfig::knows_param;
    store.alias_of = EtcdConfig::alias_of;
    store.timeouts = Some((EtcdConfig::CONNECT_TIMEOUT, EtcdConfig::OP_TIMEOUT));
    store.diagnoses = crate::examine::DIAGNOSES;
    store
};

async fn open(url: UrlParts, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, FactoryError> {
    let config = EtcdConfig::from_params(&url.scheme, url.hosts, &url.path, url.login, url.params)?;
    Ok(Arc::new(EtcdBackend::connect(config, context).await?))
}
