//! Where the keys come from. Left to itself, object_store falls back to the metadata address, so it is given exactly one source.

use std::sync::Arc;

use leasehold_backend_common::ConfigError;
use leasehold_core::{BackendContext, ErrorKind};
use leasehold_record::StoreError;
use object_store::StaticCredentialProvider;
use object_store::aws::{AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider};

use crate::config::{Credentials, PARAMS, S3Config, aws_domain, http_url, origin};
use crate::role::Role;
use crate::transport::{Transport, tls_for};

/// The keys that all connections of a backend share.
pub(crate) struct Signer {
    pub(crate) provider: AwsCredentialProvider,
    /// The connection to the service that issues a role's keys.
    issuer: Option<Transport>,
}

impl Signer {
    /// Contacts nothing.
    pub(crate) fn new(config: &S3Config, context: &BackendContext) -> Result<Self, ConfigError> {
        let credentials = config.credentials.as_ref().ok_or(PARAMS.contradiction(
            "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, write s3://KEY_ID:SECRET@BUCKET/PREFIX, or add \
             credentials=instance, container or web-identity. AWS profiles are not read",
        ))?;
        let bad_url =
            || PARAMS.contradiction("the credentials service has no HTTP URL: correct its variable");
        let checked = |url: &str| http_url(url).map(String::from).ok_or_else(bad_url);
        let mut authorization = None;
        let (url, settings) = match credentials {
            Credentials::Keys { id, secret, session_token } => {
                let token = session_token.as_ref().map(|token| token.expose().to_owned());
                let keys =
                    AwsCredential { key_id: id.clone(), secret_key: secret.expose().to_owned(), token };
                for text in [&keys.key_id, &keys.secret_key].into_iter().chain(&keys.token) {
                    check_printable(text.as_bytes())?;
                }
                return Ok(Signer { provider: Arc::new(StaticCredentialProvider::new(keys)), issuer: None });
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
                let token =
                    PARAMS.read_file("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token_file.as_ref())?;
                check_printable(&token)?;
                let (url, file) = (checked(url)?, (Key::ContainerAuthorizationTokenFile, token_file.clone()));
                (url.clone(), vec![(Key::ContainerCredentialsFullUri, url), file])
            }
            Credentials::Container { url, token } => {
                check_printable(token.expose().as_bytes())?;
                let header = http::HeaderValue::from_str(token.expose()).expect("it is printable");
                authorization.insert(header).set_sensitive(true);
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
        let mut issuer = Transport::new(tls_for(&url, ca)?, config.connect_timeout);
        issuer.authorization = authorization;
        let builder =
            settings.into_iter().fold(issuer.builder(config), |it, (key, value)| it.with_config(key, value));
        let client = builder.build().map_err(|_| bad_url())?;
        let role = Role::new(Arc::clone(client.credentials()), context.clone());
        Ok(Signer { provider: Arc::new(role), issuer: Some(issuer) })
    }

    /// Why a request could not be signed. The service's response is not shown, because it can contain keys (I12).
    pub(crate) fn failure(&self) -> StoreError {
        let (kind, cause) = match self.issuer.as_ref().and_then(Transport::take) {
            Some(Ok(reply)) if reply.is_throttled() => {
                let message =
                    format!("the credentials service gave no keys ({reply}): it limits the rate of requests");
                return StoreError::throttled(message, reply.retry_after());
            }
            Some(Ok(reply)) if reply.status.is_client_error() => {
                (ErrorKind::PermissionDenied, reply.to_string())
            }
            Some(Ok(reply)) => (ErrorKind::Unavailable, reply.to_string()),
            _ => (ErrorKind::Unavailable, "no response".to_owned()),
        };
        let advice = "check that the service is reachable, and that this machine, task or pod has a role";
        StoreError::refused(kind, format!("the credentials service gave no keys ({cause}): {advice}"))
    }
}

/// object_store panics on a header value that is not printable.
fn check_printable(text: &[u8]) -> Result<(), ConfigError> {
    let is_printable = !text.is_empty() && text.iter().all(|byte| (b' '..=b'~').contains(byte));
    let why = "a key or token is empty, or has a line break or another unprintable character: correct it";
    is_printable.then_some(()).ok_or(PARAMS.contradiction(why))
}
