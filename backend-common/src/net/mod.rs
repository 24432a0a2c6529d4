//! Streams to a server: TCP, TLS and Unix sockets, and what stands in their way in words for users.
//!
//! TLS uses [`crypto_provider`], so it works whichever providers the program contains.

mod certificate;
mod dial;
mod provider;
mod stream;
mod sys;
mod tls;
mod trouble;
mod verifier;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::FutureExt as _;
use leasehold_core::{BackendContext, BackendError, Effect};
use tokio_rustls::rustls::pki_types::ServerName;

pub use dial::{NEXT_AFTER, staggered};
pub use provider::{crypto_provider, install_crypto_provider};
pub use stream::Stream;
pub use trouble::{Schemes, tls_trouble};
pub use verifier::Verifier;

use crate::{ConfigError, Params, TlsConfig};

/// How to make streams to one server: its address and the TLS settings. Cheap to clone.
#[derive(Clone)]
pub struct Transport {
    store: &'static str,
    schemes: Schemes,
    target: Target,
    tls: Option<(Arc<tls::Reloading>, ServerName<'static>)>,
}

#[derive(Clone)]
enum Target {
    Tcp { host: String, port: u16, fallbacks: Option<dial::Fallbacks> },
    Unix(PathBuf),
}

impl Transport {
    /// A TCP port without TLS. `host` is a name or an address; an IPv6 address may stand in brackets.
    pub fn tcp(params: &Params, schemes: Schemes, host: &str, port: u16) -> Self {
        let target = Target::Tcp { host: bare(host).to_owned(), port, fallbacks: None };
        Transport { store: params.store(), schemes, target, tls: None }
    }

    /// A TCP port with TLS. Reads certificates and keys now, and again for a new stream when their files have changed.
    ///
    /// # Errors
    /// [`ConfigError`]: a file that cannot be read or holds something else, a key of another certificate, a host that
    /// no certificate can name, a system that trusts nobody.
    pub fn tls(
        params: &Params,
        schemes: Schemes,
        host: &str,
        port: u16,
        tls: &TlsConfig,
    ) -> Result<Self, ConfigError> {
        let config = tls::Reloading::new(params, tls, Vec::new())?;
        let name = tls.server_name.as_deref().unwrap_or(bare(host)).to_owned();
        let name = ServerName::try_from(name).map_err(|_| {
            params.contradiction(
                "a certificate cannot name this host: give the certificate's name in tls_server_name",
            )
        })?;
        let transport = Transport::tcp(params, schemes, host, port);
        Ok(Transport { tls: Some((Arc::new(config), name)), ..transport })
    }

    /// A socket in the file system. On Windows, [`Transport::connect`] refuses it.
    pub fn unix(params: &Params, schemes: Schemes, path: impl Into<PathBuf>) -> Self {
        Transport { store: params.store(), schemes, target: Target::Unix(path.into()), tls: None }
    }

    /// Adds other hosts of the same server. Each is tried when those before it fail or are silent for 250 ms. The server's
    /// certificate may name any of its hosts, unless `tls_server_name` is set. Reads certificates and keys.
    ///
    /// # Errors
    /// As [`Transport::tls`].
    pub fn with_fallbacks(mut self, hosts: &[String], context: &BackendContext) -> Result<Self, ConfigError> {
        if let (Target::Tcp { host, fallbacks, .. }, [_, ..]) = (&mut self.target, hosts) {
            *fallbacks = Some(dial::Fallbacks { hosts: hosts.to_vec(), context: context.clone() });
            if let Some((tls, _)) = &mut self.tls {
                *tls = Arc::new(tls.also_named(&[std::slice::from_ref(host), hosts].concat())?);
            }
        }
        Ok(self)
    }

    /// Whether streams are encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Connects, on the runtime that polls this. It has no time limit of its own: the caller races it against its
    /// clock, and tells the end of that time by [`Transport::trouble`] of [`io::ErrorKind::TimedOut`].
    ///
    /// # Errors
    /// As [`Transport::trouble`].
    ///
    /// # Cancel safety
    /// Dropped, it closes what it opened. Nothing but the handshake was sent.
    pub async fn connect(&self, op: &'static str) -> Result<Stream, BackendError> {
        self.open().await.map_err(|error| self.trouble(op, error))
    }

    /// What `error` means that came while a connection was made: kind, and what to do. Its effect is
    /// [`Effect::None`]: nothing but the handshake was sent.
    pub fn trouble(&self, op: &'static str, error: io::Error) -> BackendError {
        let (kind, message) = tls_trouble(&error, self.schemes)
            .unwrap_or_else(|| trouble::io_trouble(error.kind(), self.is_encrypted(), self.schemes));
        // why: nothing but the handshake was sent.
        BackendError::new(kind, Effect::None, self.store, op, message).with_source(error)
    }

    async fn open(&self) -> io::Result<Stream> {
        match &self.target {
            Target::Unix(path) => sys::connect_unix(path).await,
            Target::Tcp { host, port, fallbacks } => {
                // The handshake is part of the race: a proxy at one address may accept, and then close.
                dial::first(host, fallbacks.as_ref(), |at| self.open_at(at, *port, at == host).boxed()).await
            }
        }
    }

    async fn open_at(&self, host: &str, port: u16, is_preferred: bool) -> io::Result<Stream> {
        let stream = dial::tcp(host, port).await?;
        let Some((tls, name)) = &self.tls else { return Ok(Stream::Tcp(stream)) };
        // An ingress may route by the name that the client sends.
        let own = (!is_preferred).then(|| tls.alias(host)).flatten();
        let stream = tls.connector().connect(own.unwrap_or(name).clone(), stream).await?;
        Ok(Stream::Tls(Box::new(stream)))
    }
}

/// A host without the brackets that a URL puts around IPv6 addresses.
fn bare(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport")
            .field("store", &self.store)
            .field("encrypted", &self.is_encrypted())
            .finish_non_exhaustive()
    }
}
