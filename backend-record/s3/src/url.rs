//! The parts of a URL, and the `AWS_*` variables that stand in for those that are missing.

use leasehold_backend_common::{ConfigError, Secret};
use leasehold_object::settings::DEFAULT_PREFIX;

use crate::config::{Credentials, PARAMS, S3Config};

type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

impl S3Config {
    /// Reads the parts of a URL, and this process's `AWS_*` variables. `docs/stores/s3.md` lists both.
    ///
    /// # Errors
    /// [`ConfigError`]. Missing credentials are reported by [`connect`](crate::connect).
    pub fn from_params<K: AsRef<str>, V: AsRef<str>>(
        hosts: &[(String, Option<u16>)],
        prefix: &str,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        Self::from_params_and_env(hosts, prefix, login, params, |name| std::env::var(name).ok())
    }

    /// As [`S3Config::from_params`], with the variables that `env` returns.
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
        let [(bucket, None)] = hosts else {
            return Err(PARAMS.place(
                "an S3 URL names one bucket and no server: write s3://BUCKET/PREFIX?endpoint=https://HOST:PORT",
            ));
        };
        let prefix = Some(prefix.trim_matches('/')).filter(|prefix| !prefix.is_empty());
        let mut config = S3Config::new(bucket, prefix.unwrap_or(DEFAULT_PREFIX));
        config.endpoint = env("AWS_ENDPOINT_URL_S3").or_else(|| env("AWS_ENDPOINT_URL"));
        config.region = env("AWS_REGION").or_else(|| env("AWS_DEFAULT_REGION")).unwrap_or(config.region);
        let (id, secret) = login.unzip();
        let mut secret = secret.flatten().map(Secret::new);
        for param in PARAMS.read(params) {
            let param = param?;
            match param.name() {
                "endpoint" => config.endpoint = Some(param.value().to_owned()),
                "region" => config.region = param.value().to_owned(),
                "credentials" => {
                    config.credentials = Some(match param.value() {
                        "instance" => instance(&env)?,
                        "container" => container(&env)?,
                        "web-identity" => web_identity(&env)?,
                        _ => return Err(param.bad("instance, container or web-identity")),
                    });
                }
                "skew" => config.skew = param.time()?,
                "poll_interval" => config.poll_interval = param.time()?,
                "connections" => config.connections = param.number("a number from 1 to 1000")?,
                "connect_timeout" => config.connect_timeout = param.time()?,
                "op_timeout" => config.op_timeout = param.time()?,
                "password_file" => secret = Some(param.password_file()?),
                "tls_ca" => config.tls_ca = Some(param.value().into()),
                "sse" => config.sse = Some(param.value().to_owned()),
                "sse_kms_key" => config.sse_kms_key = Some(param.value().to_owned()),
                "checksum" => config.has_checksum = param.flag()?,
                _ => return Err(param.unknown()),
            }
        }
        config.credentials = match (id, secret, config.credentials) {
            (None, None, role) => role.or_else(|| keys(&env)),
            (Some(id), Some(secret), None) => Some(Credentials::Keys { id, secret, session_token: None }),
            (.., Some(_)) => return Err(PARAMS.contradiction("both keys and credentials= given: remove one")),
            _ => return Err(PARAMS.contradiction("half a key given: write s3://KEY_ID:SECRET@BUCKET/PREFIX")),
        };
        config.validate()?;
        if config.tls_ca.is_none() && config.bucket_url()?.starts_with("https:") {
            config.tls_ca = env("AWS_CA_BUNDLE").map(Into::into);
        }
        Ok(config)
    }
}

fn keys(env: Env<'_>) -> Option<Credentials> {
    Some(Credentials::Keys {
        id: env("AWS_ACCESS_KEY_ID")?,
        secret: Secret::new(env("AWS_SECRET_ACCESS_KEY")?),
        session_token: env("AWS_SESSION_TOKEN").map(Secret::new),
    })
}

fn instance(env: Env<'_>) -> Result<Credentials, ConfigError> {
    if env("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Err(PARAMS.contradiction("AWS_EC2_METADATA_DISABLED forbids credentials=instance: unset it"));
    }
    let endpoint = env("AWS_EC2_METADATA_SERVICE_ENDPOINT");
    Ok(Credentials::Instance { endpoint: endpoint.unwrap_or_else(|| "http://169.254.169.254".to_owned()) })
}

fn container(env: Env<'_>) -> Result<Credentials, ConfigError> {
    if let Some(path) = env("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        return Ok(Credentials::Task { path });
    }
    let url = env("AWS_CONTAINER_CREDENTIALS_FULL_URI");
    match (url, env("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"), env("AWS_CONTAINER_AUTHORIZATION_TOKEN")) {
        (Some(url), Some(token_file), _) => Ok(Credentials::Pod { url, token_file }),
        (Some(url), None, Some(token)) => Ok(Credentials::Container { url, token: Secret::new(token) }),
        _ => Err(PARAMS.contradiction(
            "credentials=container needs AWS_CONTAINER_CREDENTIALS_RELATIVE_URI, or AWS_CONTAINER_CREDENTIALS_FULL_URI with \
             AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE or AWS_CONTAINER_AUTHORIZATION_TOKEN: give the task or pod a role",
        )),
    }
}

fn web_identity(env: Env<'_>) -> Result<Credentials, ConfigError> {
    let why = "credentials=web-identity needs AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE: set both";
    let role = env("AWS_ROLE_ARN").zip(env("AWS_WEB_IDENTITY_TOKEN_FILE"));
    let (role_arn, token_file) = role.ok_or(PARAMS.contradiction(why))?;
    Ok(Credentials::WebIdentity { role_arn, token_file, endpoint: env("AWS_ENDPOINT_URL_STS") })
}
