//! Windows has no TLS relay: on a TCP port, other local users could log in with this client's certificate.

use std::io;
use std::path::Path;

use leasehold_backend_common::ConfigError;
use tokio::net::TcpStream;

use crate::config::PARAMS;
use crate::conn::tls::Tunnel;
use crate::{Host, PostgresConfig};

/// Cannot be bound. [`refuse_unsupported`] rejects the configurations that would need it.
pub(crate) enum RelayListener {}

impl RelayListener {
    pub(crate) fn bind(_port: u16) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn directory(&self) -> &Path {
        match *self {}
    }

    pub(crate) async fn accept(&self) -> io::Result<TcpStream> {
        match *self {}
    }
}

pub(crate) fn refuse_unsupported(config: &PostgresConfig) -> Result<(), ConfigError> {
    if config.hosts.iter().any(|host| matches!(host, Host::Unix { .. })) {
        return Err(PARAMS
            .place("Unix sockets are not supported on Windows: write postgres://USER@HOST:5432/DATABASE"));
    }
    if config.hosts.iter().any(|host| Tunnel::of(config, host).is_some()) {
        return Err(PARAMS.contradiction(
            "tls_ca, sslrootcert, PGSSLROOTCERT and tls_server_name are not supported for PostgreSQL on Windows: add the authority to the system's certificate store, and use sslmode=verify-full with the host name of the certificate",
        ));
    }
    Ok(())
}
