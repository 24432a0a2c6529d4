//! `s3://KEY_ID:SECRET@BUCKET/PREFIX`.

use std::sync::Arc;

use leasehold_backend_common::descriptor::{Descriptor, FactoryError, Parameter, Place, UrlParts};
use leasehold_core::{BackendContext, LeaseBackend};

use crate::S3Config;

/// Describes this store to a registry.
pub static DESCRIPTOR: Descriptor = {
    let mut store = Descriptor::new(
        "S3",
        crate::SCHEMES,
        |_| S3Config::profile(),
        |url, context| Box::pin(open(url, context)),
    );
    store.place = |_, _| Place::Name;
    store.shape_advice = "an S3 store is one bucket and one prefix: write s3://BUCKET/PREFIX";
    store.params = S3Config::PARAMS;
    store.explained = EXPLAINED;
    store.timeouts = Some((S3Config::CONNECT_TIMEOUT, S3Config::OP_TIMEOUT));
    store.diagnoses = crate::examine::DIAGNOSES;
    store
};

#[rustfmt::skip]
const EXPLAINED: &[Parameter] = &[
    Parameter::public("endpoint", "`https://HOST:PORT`, `http://HOST:PORT`", "`AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL`, or AWS", "the server")
        .only_if(|value| !value.contains(['@', '?'])),
    Parameter::public("region", "a name", "`AWS_REGION`, `AWS_DEFAULT_REGION`, or `us-east-1`", "the bucket's region"),
    Parameter::public("credentials", "`instance`, `container`, `web-identity`", "", "uses a role instead of keys")
        .only_if(|value| matches!(value, "instance" | "container" | "web-identity")),
    Parameter::public("poll_interval", Parameter::TIME, "`500ms`", "the longest pause between two reads of a waiter"),
    Parameter::connections("`8`"),
    Parameter::op_timeout("`5s`"),
    Parameter::password_file("file whose first line is the secret key; keeps it out of the URL"),
    Parameter::public("tls_ca", Parameter::PEM, "`AWS_CA_BUNDLE`, or the system's", "CA certificates that verify the server").path(),
    Parameter::public("sse", "`AES256`, `aws:kms`, `aws:kms:dsse`", "the bucket's", "the encryption that writes ask for"),
    Parameter::public("sse_kms_key", "an ID or ARN", "", "the KMS key for `sse`"),
    Parameter::public("checksum", Parameter::FLAG, "`0`", "adds a SHA-256 checksum header to writes"),
];

async fn open(url: UrlParts, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, FactoryError> {
    let config = S3Config::from_params(&url.hosts, &url.decoded_path()?, url.login, url.params)?;
    Ok(Arc::new(crate::connect(config, context).await?))
}
