//! The parts of a URL, and the `AZURE_*` variables of the credential source that it names.

use leasehold_backend_common::{ConfigError, Secret};
use leasehold_object::settings::DEFAULT_PREFIX;

use crate::config::{Application, AzureConfig, Credentials, PARAMS};
use crate::connection_string::ConnectionString;

const SOURCES: &str = "key, sas, connection-string, managed-identity, workload-identity or client-secret";
/// The instance metadata service of a virtual machine.
const METADATA_ENDPOINT: &str = "http://169.254.169.254/metadata/identity/oauth2/token";

type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

impl AzureConfig {
    /// Reads the parts of a URL, and this process's `AZURE_*` variables. `docs/stores/azure.md` lists both.
    ///
    /// # Errors
    /// [`ConfigError`]. A URL that names no credentials is refused by [`connect`](crate::connect).
    pub fn from_params<K: AsRef<str>, V: AsRef<str>>(
        hosts: &[(String, Option<u16>)],
        prefix: &str,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        Self::from_params_and_env(hosts, prefix, login, params, |name| std::env::var(name).ok())
    }

    /// As [`AzureConfig::from_params`], with the variables that `env` returns.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn from_params_and_env<K: AsRef<str>, V: AsRef<str>>(
        hosts: &[(String, Option<u16>)],
        prefix: &str,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
        env: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, ConfigError> {
        let env = |name: &str| env(name).filter(|value| !value.is_empty());
        let [(container, None)] = hosts else {
            return Err(PARAMS.place(
                "an Azure URL names one container and no server: write az://CONTAINER/PREFIX?account=ACCOUNT",
            ));
        };
        let prefix = Some(prefix.trim_matches('/')).filter(|prefix| !prefix.is_empty());
        let (account, password) = login.unwrap_or_default();
        let mut config = AzureConfig::new(account, container, prefix.unwrap_or(DEFAULT_PREFIX));
        let (mut password, mut source) = (password.map(Secret::new), None);
        for param in PARAMS.read(params) {
            let param = param?;
            match param.name() {
                "account" => config.name_account(param.value())?,
                "endpoint" => config.endpoint = Some(param.value().to_owned()),
                "credentials" => source = Some(param.value().to_owned()),
                "skew" => config.skew = param.time()?,
                "poll_interval" => config.poll_interval = param.time()?,
                "connections" => config.connections = param.number("a number from 1 to 1000")?,
                "connect_timeout" => config.connect_timeout = param.time()?,
                "op_timeout" => config.op_timeout = param.time()?,
                "password_file" => password = Some(param.password_file()?),
                "tls_ca" => config.tls_ca = Some(param.value().into()),
                _ => return Err(param.unknown()),
            }
        }
        config.credentials = match source {
            Some(source) => Some(config.credentials_from(&source, password, &env)?),
            None => password.map(Credentials::Key),
        };
        if config.account.is_empty() {
            let account = env("AZURE_STORAGE_ACCOUNT").or_else(|| env("AZURE_STORAGE_ACCOUNT_NAME"));
            config.account = account.unwrap_or_default();
        }
        config.validate()?;
        Ok(config)
    }

    fn name_account(&mut self, account: &str) -> Result<(), ConfigError> {
        if !self.account.is_empty() && self.account != account {
            return Err(PARAMS.contradiction("two storage accounts given: remove one"));
        }
        account.clone_into(&mut self.account);
        Ok(())
    }

    fn credentials_from(
        &mut self,
        source: &str,
        password: Option<Secret>,
        env: Env<'_>,
    ) -> Result<Credentials, ConfigError> {
        let secret = |variables: &[&str], why| {
            let of_env = || variables.iter().find_map(|name| env(name)).map(Secret::new);
            password.clone().or_else(of_env).ok_or(PARAMS.contradiction(why))
        };
        Ok(match source {
            "key" => Credentials::Key(secret(
                &["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"],
                "credentials=key needs AZURE_STORAGE_KEY or password_file: set one",
            )?),
            "sas" => Credentials::Sas(secret(
                &["AZURE_STORAGE_SAS_TOKEN"],
                "credentials=sas needs AZURE_STORAGE_SAS_TOKEN or password_file: set one",
            )?),
            "connection-string" => self.adopt(&secret(
                &["AZURE_STORAGE_CONNECTION_STRING"],
                "credentials=connection-string needs AZURE_STORAGE_CONNECTION_STRING or password_file: set one",
            )?)?,
            "client-secret" => Credentials::ClientSecret {
                application: application(env)?,
                secret: secret(
                    &["AZURE_CLIENT_SECRET"],
                    "credentials=client-secret needs AZURE_CLIENT_SECRET or password_file: set one",
                )?,
            },
            "managed-identity" | "workload-identity" if password.is_some() => {
                return Err(PARAMS.contradiction("both a password and an identity given: remove one"));
            }
            "managed-identity" => Credentials::ManagedIdentity {
                endpoint: env("IDENTITY_ENDPOINT").unwrap_or_else(|| METADATA_ENDPOINT.to_owned()),
                client_id: env("AZURE_CLIENT_ID"),
                header: env("IDENTITY_HEADER").map(Secret::new),
            },
            "workload-identity" => Credentials::WorkloadIdentity {
                application: application(env)?,
                token_file: env("AZURE_FEDERATED_TOKEN_FILE").ok_or(
                    PARAMS.contradiction("credentials=workload-identity needs AZURE_FEDERATED_TOKEN_FILE: set it"),
                )?,
            },
            _ => return Err(PARAMS.bad_value("credentials", SOURCES)),
        })
    }

    /// Takes the account from a connection string, and the endpoint unless the URL has one.
    fn adopt(&mut self, text: &Secret) -> Result<Credentials, ConfigError> {
        let string = ConnectionString::parse(text.expose()).map_err(|why| PARAMS.contradiction(why))?;
        if string.container.is_some_and(|container| container != self.container) {
            return Err(
                PARAMS.contradiction("the URL and ContainerName name different containers: correct one")
            );
        }
        if let Some(account) = &string.account {
            self.name_account(account)?;
        }
        self.endpoint = self.endpoint.take().or(string.endpoint);
        Ok(Credentials::ConnectionString(text.clone()))
    }
}

fn application(env: Env<'_>) -> Result<Application, ConfigError> {
    let why = "an application's login needs AZURE_TENANT_ID and AZURE_CLIENT_ID: set both";
    let (tenant_id, client_id) =
        env("AZURE_TENANT_ID").zip(env("AZURE_CLIENT_ID")).ok_or(PARAMS.contradiction(why))?;
    Ok(Application { tenant_id, client_id, authority: env("AZURE_AUTHORITY_HOST") })
}
