//! What the tests on the mock and on Azurite share.

use leasehold_azure::{AzureConfig, Credentials, Secret};
use leasehold_core::BackendError;
use leasehold_record::RecordBackend;
use leasehold_testkit::azurite::{ACCOUNT, CONTAINER, KEY};

use crate::checks::{PATIENCE, WATCHDOG};

pub(crate) fn config(endpoint: String, prefix: &str) -> AzureConfig {
    let mut config = AzureConfig::new(ACCOUNT, CONTAINER, prefix);
    (config.endpoint, config.credentials) = (Some(endpoint), Some(Credentials::Key(Secret::new(KEY))));
    config
}

/// Panics unless the store and the source of its credentials are on this machine.
pub(crate) async fn connect(config: &AzureConfig) -> Result<RecordBackend, BackendError> {
    let issuer = match &config.credentials {
        Some(Credentials::ManagedIdentity { endpoint, .. }) => Some(endpoint),
        Some(
            Credentials::WorkloadIdentity { application, .. } | Credentials::ClientSecret { application, .. },
        ) => application.authority.as_ref(),
        _ => config.endpoint.as_ref(),
    };
    for url in [config.endpoint.as_ref(), issuer] {
        assert!(url.is_some_and(|url| url.contains("://127.0.0.1:")), "{config:?}");
    }
    let mut config = config.clone();
    (config.connect_timeout, config.op_timeout) = (PATIENCE, PATIENCE);
    leasehold_azure::connect(config, WATCHDOG.context()).await
}
