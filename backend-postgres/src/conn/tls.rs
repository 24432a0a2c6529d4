//! TLS where sqlx's own does not suffice.
//!
//! sqlx always trusts the system's roots as well, and takes neither a verifier nor a stream. So where an authority or a
//! server name is given, TLS is done here, and sqlx connects to it through a Unix socket that accepts one
//! connection, from this process only. sqlx also has no TLS without choosing a crypto provider, so a build without the
//! feature `ring` does all its TLS here.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::{Either, select};
use leasehold_backend_common::net::{Verifier, crypto_provider};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig};

use crate::config::PARAMS;
use crate::config::environment::path_variable;
use crate::conn::connector::InUse;
use crate::error::{NO_AUTHORITY, OTHER_AUTHORITY};
use crate::sys::RelayListener;
use crate::{Host, PostgresConfig, SslMode};

/// The protocol's SSLRequest: its length, and the code 80877103.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
/// The error code of a login that `pg_hba.conf` does not allow.
const NO_HBA_ENTRY: &str = "28000";

pub(crate) fn sqlx_has_tls() -> bool {
    cfg!(feature = "ring")
}

/// A connection to one host whose TLS is done here.
pub(crate) struct Tunnel<'a> {
    config: &'a PostgresConfig,
    host: &'a str,
    port: u16,
    mode: SslMode,
    /// None for the system's roots.
    ca: Option<PathBuf>,
}

impl<'a> Tunnel<'a> {
    /// None where sqlx's own TLS does what was asked for.
    pub(crate) fn of(config: &'a PostgresConfig, host: &'a Host) -> Option<Self> {
        let (mode, ca) = (config.ssl_mode_of(host), config.ca_file(host));
        let Host::Tcp { host, port } = host else { return None };
        // Anyone can get a certificate from the system's authorities, so only its name identifies the server.
        let mode = if mode == SslMode::VerifyCa && ca.is_none() { SslMode::VerifyFull } else { mode };
        let has_name = mode == SslMode::VerifyFull && config.tls.server_name.is_some();
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let is_needed = ca.is_some() || has_name || !sqlx_has_tls();
        (mode != SslMode::Disable && is_needed).then_some(Tunnel { config, host, port: *port, mode, ca })
    }

    /// Opens the TLS connection and has `connect` log in through it. The errors are those that sqlx would give.
    pub(crate) async fn connect<T, F: Future<Output = Result<T, sqlx::Error>>>(
        self,
        options: PgConnectOptions,
        in_use: InUse,
        connect: impl FnOnce(PgConnectOptions) -> F,
    ) -> Result<T, sqlx::Error> {
        let connector = TlsConnector::from(Arc::new(self.client_config()?));
        let name = self.config.tls.server_name.as_deref().unwrap_or(self.host);
        let name = ServerName::try_from(name.to_owned()).map_err(unusable)?;
        let mut stream = TcpStream::connect((self.host, self.port)).await?;
        stream.set_nodelay(true)?;
        stream.write_all(&SSL_REQUEST).await?;
        let options = options.ssl_mode(PgSslMode::Disable);
        match stream.read_u8().await? {
            b'S' => match connector.connect(name, stream).await {
                Ok(stream) => relay(stream, options, in_use, connect).await,
                Err(error) if self.ca.is_none() || self.config.tls.ca.is_some() => Err(error.into()),
                // As in libpq: the environment's authority may be meant for another server, and this mode allows plain text.
                Err(error) if self.mode == SslMode::Prefer => connect(options).await.map_err(|plain| {
                    let code = plain.as_database_error().and_then(|it| it.code());
                    if code.as_deref() == Some(NO_HBA_ENTRY) { of_implicit_authority(error) } else { plain }
                }),
                Err(error) => Err(of_implicit_authority(error)),
            },
            b'N' if self.mode == SslMode::Prefer => relay(stream, options, in_use, connect).await,
            b'N' => Err(sqlx::Error::Tls("server does not support TLS".into())),
            other => Err(sqlx::Error::Protocol(format!("unexpected response from SSLRequest: {other:#04x}"))),
        }
    }

    /// Reads the files for each connection, so that rotated certificates are used.
    fn client_config(&self) -> Result<ClientConfig, sqlx::Error> {
        let ca = self.ca.as_deref().map(certificates).transpose()?;
        let provider = crypto_provider(&PARAMS).map_err(unusable)?;
        let verifier = match (ca, self.mode) {
            (None, SslMode::Prefer | SslMode::Require) => Some(Verifier::insecure(provider)),
            (ca, mode) => Verifier::like_libpq(provider, ca, mode == SslMode::VerifyFull),
        };
        let verifier = verifier.ok_or_else(|| sqlx::Error::Tls(NO_AUTHORITY.into()))?;
        let builder = verifier.into_builder().map_err(unusable)?;
        let tls = &self.config.tls;
        let cert = tls.cert.clone().or_else(|| path_variable("PGSSLCERT"));
        match (cert, tls.key.clone().or_else(|| path_variable("PGSSLKEY"))) {
            (Some(cert), Some(key)) => {
                let key = PrivateKeyDer::from_pem_slice(&pem(&key)?).map_err(unusable)?;
                builder.with_client_auth_cert(certificates(&cert)?, key).map_err(unusable)
            }
            (None, None) => Ok(builder.with_no_client_auth()),
            _ => Err(sqlx::Error::Tls("a client certificate needs its key".into())),
        }
    }
}

/// A failed handshake. The URL does not show which authority was trusted, so the error does.
fn of_implicit_authority(error: io::Error) -> sqlx::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => sqlx::Error::Tls(OTHER_AUTHORITY.into()),
        _ => error.into(),
    }
}

fn unusable(error: impl std::error::Error + Send + Sync + 'static) -> sqlx::Error {
    sqlx::Error::Tls(Box::new(error))
}

/// The content of a file. As with sqlx, a variable may hold the PEM text itself.
fn pem(path: &Path) -> io::Result<Vec<u8>> {
    match path.to_str().filter(|text| text.trim_start().starts_with("-----BEGIN")) {
        Some(text) => Ok(text.into()),
        None => std::fs::read(path),
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, sqlx::Error> {
    CertificateDer::pem_slice_iter(&pem(path)?).collect::<Result<_, _>>().map_err(unusable)
}

/// Has `connect` open a local connection, and copies between that and `server` until one of them ends.
async fn relay<T, F: Future<Output = Result<T, sqlx::Error>>>(
    mut server: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    options: PgConnectOptions,
    in_use: InUse,
    connect: impl FnOnce(PgConnectOptions) -> F,
) -> Result<T, sqlx::Error> {
    let listener = RelayListener::bind(options.get_port())?;
    // The name stays bound until the login ends: sqlx's pool retries it, and another user could bind it meanwhile.
    let accepting = listener.accept();
    let mut connecting = std::pin::pin!(connect(options.socket(listener.directory())));
    let mut local = match select(std::pin::pin!(accepting), &mut connecting).await {
        Either::Left((local, _)) => local?,
        Either::Right((ended, _)) => return ended,
    };
    let copying = tokio::spawn(async move {
        let _copying = in_use;
        let (mut from_local, mut to_local) = local.split();
        let (mut from_server, mut to_server) = tokio::io::split(&mut server);
        // The end of either direction ends both: a silent server must not keep the connection open.
        let up = std::pin::pin!(async {
            tokio::io::copy(&mut from_local, &mut to_server).await?;
            to_server.shutdown().await
        });
        match select(up, std::pin::pin!(tokio::io::copy(&mut from_server, &mut to_local))).await {
            Either::Left((ended, _)) => ended,
            Either::Right((ended, _)) => ended.map(drop),
        }
    });
    match connecting.await {
        // In TLS 1.3 the server refuses a client certificate after the handshake, and only the copy hears why.
        Err(sqlx::Error::Io(local)) => Err(copying.await.ok().and_then(Result::err).unwrap_or(local).into()),
        connected => connected,
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn an_empty_list_of_authorities_is_named_as_the_cause() {
        let config =
            PostgresConfig::from_params(vec![Host::named("localhost", 1)], None, None, [("user", "u")])
                .expect("legal");
        let ca = Some("/dev/null".into());
        let tunnel = Tunnel { config: &config, host: "localhost", port: 1, mode: SslMode::VerifyCa, ca };
        let error = crate::error::connecting("connect", true, tunnel.client_config().expect_err("no root"));
        assert!(error.message().contains("no certificate authority"), "{error}");
    }

    #[tokio::test]
    async fn the_relays_socket_cannot_be_taken_over_during_the_login() {
        let (server, mut peer) = tokio::io::duplex(8);
        let login = |options: PgConnectOptions| async move {
            let directory = options.get_socket().expect("a socket").display();
            let name = format!("{directory}/.s.PGSQL.{}", options.get_port());
            let mut local = tokio::net::UnixStream::connect(&name).await?;
            // Once a byte is relayed, the connection has been accepted.
            local.write_u8(1).await?;
            peer.read_u8().await?;
            Ok(tokio::net::UnixListener::bind(&name).map(drop).map_err(|error| error.kind()))
        };
        let taken = relay(server, PgConnectOptions::new(), tokio::sync::watch::channel(()).1, login)
            .await
            .expect("relayed");
        assert_eq!(taken, Err(io::ErrorKind::AddrInUse));
    }
}
