//! Where the credentials come from. Left to itself, object_store falls back to the metadata address, so it is told which source
//! to use.

use std::sync::Arc;

use leasehold_backend_common::ConfigError;
use leasehold_core::{BackendContext, ErrorKind};
use leasehold_object::settings::{check_printable, http_url, is_word};
use leasehold_object::signer::Signer;
use leasehold_object::transport::{Transport, no_retries, tls_for};
use leasehold_record::StoreError;
use object_store::azure::{
    AzureAccessKey, AzureCredential, MicrosoftAzureBuilder, authority_hosts, split_sas,
};
use url::{Host, Url};

use crate::config::{Application, AzureConfig, Credentials, PARAMS};
use crate::connection_string::ConnectionString;
use crate::error::denies_token;

/// Far more than a signature has, and far less than a URL may.
const SAS_BYTES_MAX: usize = 4096;

/// Contacts nothing.
pub(crate) fn signer(
    config: &AzureConfig,
    context: &BackendContext,
) -> Result<Signer<AzureCredential>, ConfigError> {
    let credentials = config.credentials.as_ref().ok_or(PARAMS.contradiction(
        "no credentials: write az://ACCOUNT:KEY@CONTAINER/PREFIX, or name their source with credentials=key, sas, \
         connection-string, managed-identity, workload-identity or client-secret",
    ))?;
    let (builder, mut headers) = (MicrosoftAzureBuilder::new(), http::HeaderMap::new());
    let (url, builder) = match credentials {
        Credentials::Key(secret) => return Signer::stored(secret, key, context),
        Credentials::Sas(secret) => return Signer::stored(secret, sas, context),
        Credentials::ConnectionString(secret) => return Signer::stored(secret, of_string, context),
        Credentials::ManagedIdentity { endpoint, client_id, header } => {
            let why = "the managed identity's endpoint is no HTTP URL: correct IDENTITY_ENDPOINT";
            let url = String::from(http_url(endpoint).ok_or(PARAMS.contradiction(why))?);
            if let Some(header) = header {
                check_printable(&PARAMS, header.expose().as_bytes())?;
                let mut value = http::HeaderValue::from_str(header.expose()).expect("it is printable");
                value.set_sensitive(true);
                headers.insert("x-identity-header", value);
            }
            let builder = client_id.iter().fold(builder, MicrosoftAzureBuilder::with_client_id);
            (url.clone(), builder.with_credential_type("managed_identity").with_msi_endpoint(url))
        }
        Credentials::WorkloadIdentity { application, token_file } => {
            PARAMS.read_file("AZURE_FEDERATED_TOKEN_FILE", token_file.as_ref())?;
            login(
                application,
                builder.with_credential_type("workload_identity").with_federated_token_file(token_file),
            )?
        }
        Credentials::ClientSecret { application, secret } => login(
            application,
            builder.with_credential_type("client_secret").with_client_secret(secret.expose()),
        )?,
    };
    // Such a token opens every account that the identity may use.
    if !http_url(&config.service_url()?).is_some_and(|url| is_private(&url)) {
        return Err(PARAMS.contradiction("an identity's token needs TLS: write https:// in endpoint"));
    }
    // The store's CA may be a private one, and then does not cover the login service of Azure.
    let is_of_azure = url == authority_hosts::AZURE_PUBLIC_CLOUD;
    let ca = config.tls_ca.clone().filter(|_| !is_of_azure || config.endpoint.is_none());
    let mut issuer = Transport::new(tls_for(&PARAMS, &url, ca)?, config.connect_timeout);
    issuer.headers = headers;
    // Only the client's provider is used.
    let builder = builder.with_account("unused").with_container_name("unused").with_retry(no_retries());
    let client = builder.with_http_connector(issuer.clone()).build();
    let client = client
        .map_err(|_| PARAMS.contradiction("the identity is incomplete: check its AZURE_* variables"))?;
    Ok(Signer::renewed(Arc::clone(client.credentials()), Some(issuer), context))
}

/// What the next request is authorised with.
pub(crate) async fn current(signer: &Signer<AzureCredential>) -> Result<Arc<AzureCredential>, StoreError> {
    let advice = "check that the service is reachable, and that the identity exists and its login is valid";
    let fetched = signer.provider.get_credential().await;
    let credential =
        fetched.map_err(|_| signer.failure(|reply| reply.status == 429, denies_token, advice))?;
    match &*credential {
        AzureCredential::BearerToken(token) if check_printable(&PARAMS, token.as_bytes()).is_err() => {
            let message = "the credentials service gave a token that is not printable: check its address";
            Err(StoreError::refused(ErrorKind::Unavailable, message))
        }
        _ => Ok(credential),
    }
}

/// The login service's URL, and `builder` with the application.
fn login(
    application: &Application,
    builder: MicrosoftAzureBuilder,
) -> Result<(String, MicrosoftAzureBuilder), ConfigError> {
    let Application { tenant_id, client_id, authority } = application;
    if !is_word(tenant_id, "-.") || tenant_id.len() > 253 {
        return Err(PARAMS.contradiction("the tenant is neither an ID nor a domain: correct AZURE_TENANT_ID"));
    }
    let url =
        http_url(authority.as_deref().unwrap_or(authority_hosts::AZURE_PUBLIC_CLOUD)).filter(is_private);
    let url = url
        .ok_or(PARAMS.contradiction("the login service has no https:// URL: correct AZURE_AUTHORITY_HOST"))?;
    let url = url.as_str().trim_end_matches('/');
    Ok((url.to_owned(), builder.with_authority_host(url).with_tenant_id(tenant_id).with_client_id(client_id)))
}

/// Whether the network cannot read what is sent to `url`.
fn is_private(url: &Url) -> bool {
    url.scheme() == "https"
        || url.host().is_some_and(|host| match host {
            Host::Domain(name) => name == "localhost",
            Host::Ipv4(address) => address.is_loopback(),
            Host::Ipv6(address) => address.is_loopback(),
        })
}

fn key(text: &str) -> Result<AzureCredential, ConfigError> {
    let key = AzureAccessKey::try_new(text.trim()).ok().filter(|_| !text.trim().is_empty());
    let why = "the account key is not base64: copy it again, or add credentials=sas if it is a shared access signature";
    key.map(AzureCredential::AccessKey).ok_or(PARAMS.contradiction(why))
}

fn sas(text: &str) -> Result<AzureCredential, ConfigError> {
    let is_signed = |pairs: &Vec<(String, String)>| pairs.iter().any(|(name, _)| name == "sig");
    let is_query = text.len() <= SAS_BYTES_MAX && !text.contains("://");
    let pairs = split_sas(text.trim()).ok().filter(|pairs| is_query && is_signed(pairs));
    let why = "the shared access signature is malformed: give only the query, as in sv=VERSION&sp=rwdl&sig=SIGNATURE";
    pairs.map(AzureCredential::SASToken).ok_or(PARAMS.contradiction(why))
}

fn of_string(text: &str) -> Result<AzureCredential, ConfigError> {
    let string = ConnectionString::parse(text).map_err(|why| PARAMS.contradiction(why))?;
    if string.is_sas { sas(string.secret.expose()) } else { key(string.secret.expose()) }
}
