//! A rustls client configuration from [`TlsConfig`].

use std::sync::{Arc, Mutex, PoisonError};

use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::certificate;
use crate::{ConfigError, Params, Stamp, TlsConfig, TlsPem};

/// A client configuration that follows its files.
pub(super) struct Reloading {
    params: Params,
    files: TlsConfig,
    /// Other names that the server's certificate may have.
    aliases: Vec<ServerName<'static>>,
    loaded: Mutex<(Stamp, Arc<ClientConfig>)>,
}

impl Reloading {
    pub(super) fn new(
        params: &Params,
        files: &TlsConfig,
        aliases: Vec<ServerName<'static>>,
    ) -> Result<Self, ConfigError> {
        let mut files = files.clone();
        // A change of the working directory must not change who is trusted.
        for path in [&mut files.ca, &mut files.cert, &mut files.key].into_iter().flatten() {
            if let Ok(absolute) = std::path::absolute(&path) {
                *path = absolute;
            }
        }
        let loaded = Mutex::new((Stamp::of(&files, None), files.load(params, &aliases)?));
        Ok(Reloading { params: *params, files, aliases, loaded })
    }

    /// The same for a server that also has these hosts.
    pub(super) fn also_named(&self, hosts: &[String]) -> Result<Self, ConfigError> {
        let hosts = hosts.iter().filter(|_| self.files.server_name.is_none());
        let aliases = hosts.filter_map(|host| ServerName::try_from(host.clone()).ok());
        Reloading::new(&self.params, &self.files, aliases.collect())
    }

    /// The name under which a fallback host is addressed. None if `tls_server_name` is set.
    pub(super) fn alias(&self, host: &str) -> Option<&ServerName<'static>> {
        let wanted = ServerName::try_from(host).ok()?;
        self.aliases.iter().find(|alias| **alias == wanted)
    }

    /// In the middle of a rotation a file may be missing, or the key may not match the certificate. The last usable
    /// configuration stays in use then.
    pub(super) fn connector(&self) -> TlsConnector {
        let TlsConfig { ca, cert, key, .. } = &self.files;
        let stamp = Stamp::of(&self.files, None);
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.0 != stamp
            // Opening a pipe again would block.
            && [ca, cert, key].into_iter().flatten().all(|path| path.is_file())
            && let Ok(config) = self.files.load(&self.params, &self.aliases)
        {
            *loaded = (stamp, config);
        }
        TlsConnector::from(Arc::clone(&loaded.1))
    }
}

impl TlsConfig {
    /// The client configuration of rustls, with ring. Reads the files. Shared by all connections, so that sessions are
    /// resumed.
    ///
    /// # Errors
    /// [`ConfigError`]: a file that cannot be read or holds something else, a key of another certificate, or a system
    /// that trusts nobody.
    pub fn client_config(&self, params: &Params) -> Result<Arc<ClientConfig>, ConfigError> {
        self.load(params, &[])
    }

    fn load(
        &self,
        params: &Params,
        aliases: &[ServerName<'static>],
    ) -> Result<Arc<ClientConfig>, ConfigError> {
        let pem = self.pem(params)?;
        let provider = Arc::new(ring::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|_| params.contradiction("this build offers no version of TLS"))?;
        let builder = if self.insecure {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(TrustAnybody(provider)))
        } else if aliases.is_empty() {
            builder.with_root_certificates(roots(pem.ca.as_deref(), params)?)
        } else {
            let roots = Arc::new(roots(pem.ca.as_deref(), params)?);
            let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider).build();
            let verifier = verifier.map_err(|_| {
                params.contradiction("no certificate authority is trusted: give one with tls_ca")
            })?;
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AnyName { verifier, aliases: aliases.to_vec() }))
        };
        let config = match identity(&pem, params)? {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        };
        Ok(Arc::new(config))
    }
}

impl TlsPem {
    /// Refuses files that rustls would not load, with cause and remedy. For clients that build their own TLS, whose errors
    /// do not say which file is at fault.
    ///
    /// # Errors
    /// [`ConfigError`]: a file that holds something else, an encrypted or unsupported key, a key of another certificate, a
    /// client certificate of X.509 version 1.
    pub fn check(&self, params: &Params) -> Result<(), ConfigError> {
        if let Some(ca) = &self.ca {
            roots(Some(ca), params)?;
        }
        identity(self, params).map(drop)
    }
}

/// The client's certificate with its key.
fn identity(pem: &TlsPem, params: &Params) -> Result<Option<CertifiedKey>, ConfigError> {
    let Some((cert, key)) = &pem.identity else { return Ok(None) };
    let chain = certificates(params, "tls_cert", cert)?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| match certificate::encrypted_key(key) {
        Some(why) => params.contradiction(why),
        None => params.bad_value("tls_key", "a file with a private key in PEM"),
    })?;
    let loaded = CertifiedKey::from_der(chain, key, &ring::default_provider());
    loaded.map(Some).map_err(|error| params.contradiction(certificate::client(&error)))
}

/// Whom to trust: the authorities of `tls_ca` alone, or else the system's.
fn roots(ca: Option<&[u8]>, params: &Params) -> Result<RootCertStore, ConfigError> {
    let mut roots = RootCertStore::empty();
    match ca {
        Some(pem) => {
            for certificate in certificates(params, "tls_ca", pem)? {
                roots.add(certificate).map_err(|_| {
                    params.bad_value("tls_ca", "a file with certificates of authorities in PEM")
                })?;
            }
        }
        None => {
            // One that cannot be read is one not trusted: only an empty list is an error.
            let (_added, _ignored) =
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
    }
    if roots.is_empty() {
        let why = "this system trusts no certificate authority: give one with tls_ca";
        return Err(params.contradiction(why));
    }
    Ok(roots)
}

fn certificates(
    params: &Params,
    name: &'static str,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => Err(params.bad_value(name, "a file with certificates in PEM")),
    }
}

/// `tls_insecure`: any certificate will do; signatures are still checked.
#[derive(Debug)]
struct TrustAnybody(Arc<CryptoProvider>);

impl ServerCertVerifier for TrustAnybody {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, signature, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Full verification, against the server's name or one of its aliases.
#[derive(Debug)]
struct AnyName {
    verifier: Arc<WebPkiServerVerifier>,
    aliases: Vec<ServerName<'static>>,
}

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |name: &ServerName<'_>| self.verifier.verify_server_cert(cert, chain, name, ocsp, now);
        verify(name).or_else(|error| self.aliases.iter().find_map(|alias| verify(alias).ok()).ok_or(error))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
