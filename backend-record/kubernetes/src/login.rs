//! The credentials of one moment. Their files have been read and their plugin has run, so using them waits for nothing.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use kube_client::config::AuthInfo;
use kube_client::{Client, Config, Error};
use leasehold_core::BackendContext;
use serde_json::{Value, json};

use crate::error::PLUGIN_FAILED;
use crate::plugin;

/// The kubelet replaces a token long before it expires.
const REREAD_AFTER: Duration = Duration::from_secs(60);
/// How long before the expiry of its credentials a plugin runs again.
const RENEW_BEFORE: Duration = Duration::from_secs(60);

pub(crate) struct Login {
    /// It names no plugin and no file of credentials.
    config: Config,
    /// The user of `config`, for comparison.
    user: Value,
    pub(crate) token: Option<HeaderValue>,
    pub(crate) is_from_plugin: bool,
    /// When to load the credentials again. `None` means only after a rejection.
    pub(crate) renew_in: Option<Duration>,
    /// kube-client may run the command of an `auth-provider` for each new client. So all connections then use one.
    shared: Option<Client>,
}

impl Login {
    /// Blocks. With `may_prompt`, a plugin can read this process's input.
    pub(crate) fn load(
        mut config: Config,
        may_prompt: bool,
        context: &BackendContext,
    ) -> Result<Self, String> {
        let user = &mut config.auth_info;
        let has_provider = user.auth_provider.is_some();
        let (mut token, mut renew_in) = (None, (!has_provider).then_some(REREAD_AFTER));
        // kube-client neither trims this file, nor reads it again when its token is rejected.
        if let Some(path) = user.token_file.take() {
            let text = std::fs::read_to_string(&path).map_err(|error| error.to_string());
            let header = text.and_then(|text| bearer(&text).ok_or_else(|| "it is not one line".to_owned()));
            match header {
                Ok(header) => (token, user.token) = (Some(header), None),
                // As in kubectl, the token beside it is the fallback.
                Err(_) if user.token.is_some() => {}
                Err(why) => return Err(format!("cannot use the token file {path}: {why}")),
            }
        }
        let has_password = user.username.is_some() && user.password.is_some();
        let has_other = token.is_some() || user.token.is_some() || has_password || has_provider;
        let exec = user.exec.take().filter(|_| !has_other);
        if let Some(exec) = &exec {
            let status = plugin::run(exec, may_prompt)?;
            let field = |name: &str| status[name].as_str().filter(|text| !text.is_empty());
            token = field("token").map(|text| bearer(text).ok_or(PLUGIN_FAILED)).transpose()?;
            if let Some((certificate, key)) = field("clientCertificateData").zip(field("clientKeyData")) {
                user.client_certificate_data = Some(STANDARD.encode(certificate));
                user.client_key_data = Some(STANDARD.encode(key).into());
            }
            renew_in = field("expirationTimestamp").and_then(|expiry| renewal_before(expiry, context));
        }
        embed_certificate(user)?;
        let user = json!(config.auth_info);
        // This also finds a certificate that has been replaced before its key.
        let shared = has_provider.then_some(client(config.clone())?);
        Ok(Login { config, user, token, is_from_plugin: exec.is_some(), renew_in, shared })
    }

    /// A client with connections of its own, if possible. Blocks.
    pub(crate) fn client(&self) -> Result<Client, String> {
        self.shared.clone().map_or_else(|| client(self.config.clone()), Ok)
    }

    /// Whether a client of `other` can send this token. A certificate belongs to a connection.
    pub(crate) fn fits_clients_of(&self, other: &Login) -> bool {
        self.user == other.user
    }

    pub(crate) fn is_same_as(&self, other: &Login) -> bool {
        self.fits_clients_of(other) && self.token == other.token
    }
}

fn bearer(token: &str) -> Option<HeaderValue> {
    let mut header: HeaderValue = format!("Bearer {}", token.trim()).parse().ok()?;
    header.set_sensitive(true);
    Some(header)
}

/// Some plugins repeat their token until its last seconds, so the pauses then halve.
fn renewal_before(expiry: &str, context: &BackendContext) -> Option<Duration> {
    let expiry = humantime::parse_rfc3339(expiry).ok()?.duration_since(UNIX_EPOCH).ok()?;
    let left = expiry.saturating_sub(Duration::from_micros(context.clock().unix_micros()));
    Some(left.saturating_sub(RENEW_BEFORE).max(left / 2))
}

/// Replaces the paths of a client certificate and its key with their contents, so that a change shows.
fn embed_certificate(user: &mut AuthInfo) -> Result<(), String> {
    let read = |path: String| match std::fs::read(&path) {
        Ok(bytes) => Ok(STANDARD.encode(bytes)),
        Err(error) => {
            Err(format!("cannot read {path} ({error}): correct the kubeconfig's certificate or key"))
        }
    };
    if let Some(path) = user.client_certificate.take().filter(|_| user.client_certificate_data.is_none()) {
        user.client_certificate_data = Some(read(path)?);
    }
    if let Some(path) = user.client_key.take().filter(|_| user.client_key_data.is_none()) {
        user.client_key_data = Some(read(path)?.into());
    }
    Ok(())
}

fn client(config: Config) -> Result<Client, String> {
    Client::try_from(config).map_err(|error| match error {
        Error::Auth(_) => PLUGIN_FAILED.to_owned(),
        Error::ProxyProtocolDisabled { .. } | Error::ProxyProtocolUnsupported { .. } => {
            "the kubeconfig's proxy-url is not supported: remove it, or connect through `kubectl proxy`"
                .to_owned()
        }
        // kube-client reports it as an invalid key.
        error if error.to_string().contains("UnsupportedCertVersion") => {
            "the kubeconfig's client certificate is X.509 version 1, and only version 3 is supported: reissue it with an \
             extension (openssl x509 -req -extfile FILE, with extendedKeyUsage=clientAuth in FILE)".to_owned()
        }
        error => format!("the kubeconfig's certificates or key cannot be used ({error}): replace them"),
    })
}
