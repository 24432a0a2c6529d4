//! Where the keys come from. Left to itself, object_store falls back to the metadata address, so it is given exactly one source.

use std::sync::Arc;

use leasehold_backend_common::ConfigError;
use leasehold_core::BackendContext;
use leasehold_object::settings::{self, http_url};
use leasehold_object::signer::Signer;
use leasehold_object::transport::{Transport, no_retries, tls_for};
use leasehold_record::StoreError;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};

use crate::config::{Credentials, PARAMS, S3Config, aws_domain, origin};
use crate::error::{denies_keys, is_throttled};

/// A client on this connection.
pub(crate) fn builder(transport: &Transport, config: &S3Config) -> AmazonS3Builder {
    AmazonS3Builder::new()
        .with_bucket_name(&config.bucket)
        .with_region(&config.region)
        .with_retry(no_retries())
        .with_http_connector(transport.clone())
}

/// Contacts nothing.
pub(crate) fn signer(
    config: &S3Config,
    context: &BackendContext,
) -> Result<Signer<AwsCredential>, ConfigError> {
    let credentials = config.credentials.as_ref().ok_or(PARAMS.contradiction(
            "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, write s3://KEY_ID:SECRET@BUCKET/PREFIX, or add \
             credentials=instance, container or web-identity. AWS profiles are not read",
        ))?;
    let bad_url = || PARAMS.contradiction("the credentials service has no HTTP URL: correct its variable");
    let checked = |url: &str| http_url(url).map(String::from).ok_or_else(bad_url);
    let check_printable = |text: &[u8]| settings::check_printable(&PARAMS, text);
    let mut headers = http::HeaderMap::new();
    let (url, settings) = match credentials {
        Credentials::Keys { id, secret, session_token } => {
            let (id, token) = (id.clone(), session_token.clone());
            let keys = move |secret: &str| {
                let token = token.as_ref().map(|token| token.expose().to_owned());
                let keys = AwsCredential { key_id: id.clone(), secret_key: secret.to_owned(), token };
                for text in [&keys.key_id, &keys.secret_key].into_iter().chain(&keys.token) {
                    check_printable(text.as_bytes())?;
                }
                Ok(keys)
            };
            return Signer::stored(secret, keys, context);
        }
        Credentials::Instance { endpoint } => {
            let url = origin(endpoint).ok_or_else(bad_url)?;
            (url.clone(), vec![(Key::MetadataEndpoint, url)])
        }
        Credentials::Task { path } => {
            if !path.starts_with('/') || path.parse::<http::uri::PathAndQuery>().is_err() {
                return Err(bad_url());
            }
            ("http:".to_owned(), vec![(Key::ContainerCredentialsRelativeUri, path.clone())])
        }
        Credentials::Pod { url, token_file } => {
            let token = PARAMS.read_file("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token_file.as_ref())?;
            check_printable(&token)?;
            let (url, file) = (checked(url)?, (Key::ContainerAuthorizationTokenFile, token_file.clone()));
            (url.clone(), vec![(Key::ContainerCredentialsFullUri, url), file])
        }
        Credentials::Container { url, token } => {
            check_printable(token.expose().as_bytes())?;
            let mut header = http::HeaderValue::from_str(token.expose()).expect("it is printable");
            header.set_sensitive(true);
            headers.insert(http::header::AUTHORIZATION, header);
            // object_store takes this token only from a file. It gets an empty one, and the transport adds the token.
            let empty = if cfg!(windows) { "NUL" } else { "/dev/null" };
            let (url, file) = (checked(url)?, (Key::ContainerAuthorizationTokenFile, empty.to_owned()));
            (url.clone(), vec![(Key::ContainerCredentialsFullUri, url), file])
        }
        Credentials::WebIdentity { role_arn, token_file, endpoint } => {
            PARAMS.read_file("AWS_WEB_IDENTITY_TOKEN_FILE", token_file.as_ref())?;
            let of_aws = format!("https://sts.{}.{}", config.region, aws_domain(&config.region));
            let url = checked(endpoint.as_ref().unwrap_or(&of_aws))?;
            let file = (Key::WebIdentityTokenFile, token_file.clone());
            (url.clone(), vec![(Key::StsEndpoint, url), (Key::RoleArn, role_arn.clone()), file])
        }
    };
    // The store's CA may be a private one, and then does not cover the token service of AWS.
    let is_of_aws = matches!(credentials, Credentials::WebIdentity { endpoint: None, .. });
    let ca = config.tls_ca.clone().filter(|_| !is_of_aws || config.endpoint.is_none());
    let mut issuer = Transport::new(tls_for(&PARAMS, &url, ca)?, config.connect_timeout);
    issuer.headers = headers;
    let builder =
        settings.into_iter().fold(builder(&issuer, config), |it, (key, value)| it.with_config(key, value));
    let client = builder.build().map_err(|_| bad_url())?;
    Ok(Signer::renewed(Arc::clone(client.credentials()), Some(issuer), context))
}

/// Why a request could not be signed.
pub(crate) fn failure(signer: &Signer<AwsCredential>) -> StoreError {
    signer.failure(
        is_throttled,
        denies_keys,
        "check that the service is reachable, and that this machine, task or pod has a role",
    )
}
