//! `zk://user:password@h1:2181,h2:2181/root` or `zookeeper:`, and `zks:` with TLS.

use std::sync::Arc;

use leasehold_backend_common::descriptor::{Descriptor, FactoryError, Parameter, UrlParts};
use leasehold_core::{BackendContext, LeaseBackend};

use crate::{ZkBackend, ZkConfig};

/// Describes this store to a registry.
pub static DESCRIPTOR: Descriptor = {
    let mut store = Descriptor::new(
        "ZooKeeper",
        crate::SCHEMES,
        |_| ZkBackend::PROFILE,
        |url, context| Box::pin(open(url, context)),
    );
    store.port = Some(ZkConfig::PORT);
    store.shape_advice = "list all hosts first, then the root once: write zk://h1:2181,h2:2181/root";
    store.params = ZkConfig::PARAMS;
    store.explained = EXPLAINED;
    store.accepts_other = ZkConfig::is_foreign_param;
    store.alias_of = ZkConfig::alias_of;
    store.timeouts = Some((ZkConfig::CONNECT_TIMEOUT, ZkConfig::OP_TIMEOUT));
    store.diagnoses = crate::examine::DIAGNOSES;
    store
};

const EXPLAINED: &[Parameter] = &[
    Parameter::public(
        "max_client_cnxns",
        "a number",
        "`60`",
        "the servers' `maxClientCnxns`; `0` for no limit",
    ),
    Parameter::public("tick", Parameter::TIME, "`2s`", "the servers' `tickTime`"),
];

async fn open(url: UrlParts, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, FactoryError> {
    let config = ZkConfig::from_params(&url.scheme, url.hosts, &url.path, url.login, url.params)?;
    Ok(Arc::new(ZkBackend::connect(config, context).await?))
}
