//! TLS settings: whom to trust, and how to be trusted.

use std::path::PathBuf;

use crate::{ConfigError, Param, Params};

/// TLS settings: trusted CAs and the client's identity. Paths are read when a connection is configured, not
/// before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsConfig {
    /// A PEM file of CA certificates to trust instead of the system's.
    pub ca: Option<PathBuf>,
    /// A PEM file with the client's certificate and its chain.
    pub cert: Option<PathBuf>,
    /// A PEM file with the client's private key.
    pub key: Option<PathBuf>,
    /// The name that the server's certificate must have, where it is not the host's.
    pub server_name: Option<String>,
    /// Trusts any certificate: **anyone on the network path can read and change everything**. Default: no.
    pub insecure: bool,
}

/// The contents of the PEM files of a [`TlsConfig`], for clients that build their own TLS.
#[derive(Clone)]
#[non_exhaustive]
pub struct TlsPem {
    /// The CA certificates; `None` means the system's.
    pub ca: Option<Vec<u8>>,
    /// The client's certificates and its private key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl std::fmt::Debug for TlsPem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsPem")
            .field("ca", &self.ca.is_some())
            .field("identity", &self.identity.is_some())
            .finish()
    }
}

impl TlsConfig {
    /// The parameters that [`TlsConfig::set`] takes. A store may declare fewer of them.
    pub const PARAMS: &'static [&'static str] =
        &["tls_ca", "tls_cert", "tls_key", "tls_server_name", "tls_insecure"];

    /// Applies one parameter. Call it in the last arm of a backend's own `match`.
    ///
    /// # Errors
    /// [`ConfigError::BadValue`], or [`ConfigError::UnknownParam`] for one that is none of [`TlsConfig::PARAMS`].
    pub fn set<V: AsRef<str>>(&mut self, param: &Param<V>) -> Result<(), ConfigError> {
        match param.name() {
            "tls_ca" => self.ca = Some(param.value().into()),
            "tls_cert" => self.cert = Some(param.value().into()),
            "tls_key" => self.key = Some(param.value().into()),
            "tls_server_name" => self.server_name = Some(param.value().to_owned()),
            "tls_insecure" => self.insecure = param.flag()?,
            _ => return Err(param.unknown()),
        }
        Ok(())
    }

    /// Rejects contradictory settings. `encrypted` says whether the connection uses TLS; if not, no TLS
    /// setting is allowed, and `scheme` (`"rediss://"`) is what the URL should have begun with.
    ///
    /// # Errors
    /// [`ConfigError::Contradiction`], [`ConfigError::BadValue`].
    pub fn validate(
        &self,
        params: &Params,
        encrypted: bool,
        scheme: &'static str,
    ) -> Result<(), ConfigError> {
        if !encrypted {
            if *self == TlsConfig::default() {
                return Ok(());
            }
            return Err(ConfigError::PlainWithTls { store: params.store(), scheme });
        }
        if self.server_name.as_deref() == Some("") {
            return Err(params.bad_value("tls_server_name", "the name in the server's certificate"));
        }
        if self.cert.is_some() != self.key.is_some() {
            return Err(params.contradiction("a client certificate needs both tls_cert and tls_key"));
        }
        if self.insecure && self.ca.is_some() {
            let why = "tls_insecure trusts any certificate, so tls_ca has no effect: remove one of them";
            return Err(params.contradiction(why));
        }
        Ok(())
    }

    /// Reads the files, for a client that builds its own TLS from PEM (tonic does).
    ///
    /// # Errors
    /// [`ConfigError::BadFile`].
    pub fn pem(&self, params: &Params) -> Result<TlsPem, ConfigError> {
        let ca = self.ca.as_ref().map(|path| params.read_file("tls_ca", path)).transpose()?;
        let identity = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => {
                Some((params.read_file("tls_cert", cert)?, params.read_file("tls_key", key)?))
            }
            _ => None,
        };
        Ok(TlsPem { ca, identity })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARAMS: Params = Params::new("test", TlsConfig::PARAMS);

    fn parse(params: &[(&str, &str)]) -> TlsConfig {
        let mut tls = TlsConfig::default();
        for param in PARAMS.read(params.iter().copied()) {
            tls.set(&param.expect("known")).expect("legal");
        }
        tls
    }

    #[test]
    fn every_parameter_is_read() {
        for name in TlsConfig::PARAMS {
            assert_ne!(parse(&[(name, "1")]), TlsConfig::default(), "{name}");
        }
    }

    #[test]
    fn contradictions_are_refused() {
        for params in [
            &[("tls_cert", "a")][..],
            &[("tls_key", "a")],
            &[("tls_server_name", "")],
            &[("tls_insecure", "1"), ("tls_ca", "a")],
        ] {
            assert!(parse(params).validate(&PARAMS, true, "tests://").is_err(), "{params:?}");
        }
        assert_eq!(parse(&[("tls_cert", "a"), ("tls_key", "b")]).validate(&PARAMS, true, "tests://"), Ok(()));
        assert_eq!(parse(&[]).validate(&PARAMS, false, "tests://"), Ok(()));
        let error = parse(&[("tls_ca", "a")]).validate(&PARAMS, false, "tests://").expect_err("no TLS");
        assert!(error.to_string().contains("tests://"), "{error}");
    }
}
