//! The settings of a client.

use std::path::PathBuf;
use std::time::Duration;

use leasehold_backend_common::{ConfigError, Params, Secret, timeout};
use leasehold_core::Profile;
use leasehold_object::key;
use leasehold_object::settings::{self, http_url, is_word};
use leasehold_record::Options;

pub(crate) const PARAMS: Params = Params::new("az", AzureConfig::PARAMS);
/// What the host names of Azure's public cloud end with.
pub(crate) const PUBLIC_SUFFIX: &str = "core.windows.net";
/// Azure's `Date` has whole seconds, and is up to another second behind the server's clock.
pub(crate) const CLOCK_RESOLUTION: Duration = Duration::from_secs(2);

/// What requests are authorised with. The token of an identity is fetched again before it expires.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Credentials {
    /// A key of the account, in base64.
    Key(Secret),
    /// A shared access signature, as the query of a URL.
    Sas(Secret),
    /// The key or the signature in a connection string.
    ConnectionString(Secret),
    /// The managed identity of this machine or app.
    ManagedIdentity {
        /// The URL that issues tokens.
        endpoint: String,
        /// Selects a user-assigned identity.
        client_id: Option<String>,
        /// The value of `X-IDENTITY-HEADER`, which App Service and Container Apps ask for.
        header: Option<Secret>,
    },
    /// An application that logs in with an OpenID Connect token, such as a pod's.
    WorkloadIdentity {
        /// Who logs in.
        application: Application,
        /// The file with the token.
        token_file: String,
    },
    /// An application that logs in with a secret.
    ClientSecret {
        /// Who logs in.
        application: Application,
        /// The secret.
        secret: Secret,
    },
}

/// An application in Microsoft Entra ID.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Application {
    /// The directory's ID or domain.
    pub tenant_id: String,
    /// The application's ID.
    pub client_id: String,
    /// The login service, as `https://HOST`. `None` means that of Azure's public cloud.
    pub authority: Option<String>,
}

impl Application {
    /// An application in Azure's public cloud.
    pub fn new(tenant_id: impl Into<String>, client_id: impl Into<String>) -> Self {
        Application { tenant_id: tenant_id.into(), client_id: client_id.into(), authority: None }
    }
}

/// The settings of a client. Start with [`AzureConfig::new`] or [`AzureConfig::from_params`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AzureConfig {
    /// The storage account. It may be empty if `endpoint` is set, unless the credentials are a key.
    pub account: String,
    /// The container.
    pub container: String,
    /// The directory of the blobs, without a slash at either end. Leases under different prefixes are independent.
    pub prefix: String,
    /// The URL that the container's name is appended to. `None` means the account in Azure's public cloud.
    pub endpoint: Option<String>,
    /// What requests are authorised with. Connecting fails without it.
    pub credentials: Option<Credentials>,
    /// A PEM file with the CAs to trust instead of the system's.
    pub tls_ca: Option<PathBuf>,
    /// How far apart the clocks of all servers and proxies that set `Date` may be. **If they differ by more, a client that
    /// has just started can take a lease that is still held.** Default: 1 s.
    pub skew: Duration,
    /// The longest pause between two reads of a waiter. Default: 500 ms.
    pub poll_interval: Duration,
    /// The most connections for calls. Renewals have as many again.
    pub connections: usize,
    /// The timeout of one TCP connection attempt.
    pub connect_timeout: Duration,
    /// The timeout of one request.
    pub op_timeout: Duration,
}

impl AzureConfig {
    /// The default of `connect_timeout`.
    pub const CONNECT_TIMEOUT: Duration = timeout::CONNECT;
    /// The default of `op_timeout`.
    pub const OP_TIMEOUT: Duration = timeout::HTTP_OP;
    /// The parameters of a URL.
    pub const PARAMS: &'static [&'static str] = &[
        "account",
        "endpoint",
        "credentials",
        "skew",
        "poll_interval",
        "connections",
        "connect_timeout",
        "op_timeout",
        "password_file",
        "tls_ca",
    ];

    /// The defaults, without credentials. It reads no environment variable.
    pub fn new(account: impl Into<String>, container: impl Into<String>, prefix: impl Into<String>) -> Self {
        AzureConfig {
            account: account.into(),
            container: container.into(),
            prefix: prefix.into(),
            endpoint: None,
            credentials: None,
            tls_ca: None,
            skew: Duration::from_secs(1),
            poll_interval: Duration::from_millis(500),
            connections: 8,
            connect_timeout: Self::CONNECT_TIMEOUT,
            op_timeout: Self::OP_TIMEOUT,
        }
    }

    /// The profile of an Azure backend with the default `skew`.
    pub fn profile() -> Profile {
        Self::new("", "", "").options().profile()
    }

    /// The name in the container of a record such as `lease/NAME`.
    pub fn blob_name(&self, record: &str) -> String {
        key::object(&self.prefix, record)
    }

    pub(crate) fn options(&self) -> Options {
        let mut options = settings::options(PARAMS.store());
        options.prepares_on_connect = true;
        (options.clock_resolution, options.clock_skew) = (CLOCK_RESOLUTION, self.skew);
        options.poll_interval = self.poll_interval;
        options.connections = self.connections;
        (options.connect_timeout, options.op_timeout) = (self.connect_timeout, self.op_timeout);
        options
    }

    /// The URL of the account's blob service, without a slash at its end.
    pub(crate) fn service_url(&self) -> Result<String, ConfigError> {
        let public = format!("https://{}.blob.{PUBLIC_SUFFIX}", self.account);
        let url = http_url(self.endpoint.as_ref().unwrap_or(&public));
        let url =
            url.filter(|url| url.query().is_none() && url.fragment().is_none()).ok_or(PARAMS.bad_value(
                "endpoint",
                "https://HOST or http://HOST:PORT/ACCOUNT, without a login or a query",
            ))?;
        let (path, host) = (url.path().trim_end_matches('/'), url.host_str().unwrap_or_default());
        if host.split('.').take(1).chain([path]).any(|account| account.ends_with("-secondary")) {
            return Err(PARAMS.place("a secondary endpoint lags behind: remove -secondary from the endpoint"));
        }
        // The leases would be in another container than the URL names, unseen by clients without this mistake.
        // Only an emulator has a path, which is its account.
        let is_account = |name: &str| match self.account.as_str() {
            "" => !name.contains('/') && name != self.container,
            account => name == account,
        };
        if path.strip_prefix('/').is_some_and(|name| host.contains(".blob.") || !is_account(name)) {
            return Err(PARAMS.place(
                "the endpoint has a container in its path: write az://CONTAINER/PREFIX?endpoint=https://HOST, or http://HOST:PORT/ACCOUNT for an emulator",
            ));
        }
        Ok(url.origin().ascii_serialization() + path)
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let AzureConfig { account, container, .. } = self;
        let is_name = |name: &str, bytes_max| {
            (3..=bytes_max).contains(&name.len()) && !name.contains(|c: char| c.is_ascii_uppercase())
        };
        if !is_name(container, 63) || !container.split('-').all(|part| is_word(part, "")) {
            return Err(PARAMS.place(
                "a container's name has 3 to 63 lower-case letters, digits and single hyphens: write az://CONTAINER/PREFIX?account=ACCOUNT",
            ));
        }
        settings::check_prefix(&PARAMS, &self.prefix)?;
        if account.is_empty() {
            if self.endpoint.is_none() || matches!(self.credentials, Some(Credentials::Key(_))) {
                return Err(
                    PARAMS.place("no storage account: add account=ACCOUNT, or set AZURE_STORAGE_ACCOUNT")
                );
            }
        } else if !is_name(account, 24) || !is_word(account, "") {
            return Err(PARAMS.bad_value("account", "3 to 24 lower-case letters and digits"));
        }
        settings::check_ca(&PARAMS, &self.service_url()?, self.tls_ca.is_some())?;
        settings::check_options(&PARAMS, &self.options())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_endpoint_is_the_accounts_own_over_tls() {
        let url = AzureConfig::new("shop", "leases", "app").service_url().expect("valid");
        assert_eq!(url, "https://shop.blob.core.windows.net");
    }
}
