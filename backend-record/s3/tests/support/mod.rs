//! What the tests on the mock and on MinIO share.

use leasehold_core::BackendError;
use leasehold_record::RecordBackend;
use leasehold_s3::{Credentials, S3Config, Secret};
use leasehold_testkit::minio::{BUCKET, KEY_ID, SECRET};

use crate::checks::{PATIENCE, WATCHDOG};

pub(crate) fn config(endpoint: String, prefix: &str) -> S3Config {
    let mut config = S3Config::new(BUCKET, prefix);
    (config.endpoint, config.credentials) = (Some(endpoint), keys(KEY_ID, SECRET, None));
    config
}

pub(crate) fn keys(id: &str, secret: &str, token: Option<&str>) -> Option<Credentials> {
    Some(Credentials::Keys {
        id: id.to_owned(),
        secret: Secret::new(secret),
        session_token: token.map(Secret::new),
    })
}

pub(crate) async fn connect(config: &S3Config) -> Result<RecordBackend, BackendError> {
    assert!(config.endpoint.as_ref().is_some_and(|url| url.contains("://127.0.0.1:")), "{config:?}");
    let mut config = config.clone();
    (config.connect_timeout, config.op_timeout) = (PATIENCE, PATIENCE);
    leasehold_s3::connect(config, WATCHDOG.context()).await
}
