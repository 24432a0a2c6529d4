//! etcd's own proxy: it ends the clients' connections, and makes its own to the servers.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::{EtcdServer, StartError};
use crate::launch::spawn_logged;
use crate::{Port, Proc, Scratch, eventually};

/// It listens as soon as it runs.
const START_WITHIN: Duration = Duration::from_secs(20);

/// `etcd grpc-proxy` in front of a server. Dropped, it is killed.
#[derive(Debug)]
pub struct GrpcProxy {
    port: Port,
    _dir: Scratch,
    _proc: Proc,
}

impl GrpcProxy {
    /// Starts it in front of `server`, which has neither TLS nor authentication.
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// When it does not listen after 20 s.
    pub fn start(server: &EtcdServer) -> Result<Self, StartError> {
        let program = "etcd";
        let failed = |source| StartError::Program { program: program.into(), source };
        let port = Port::pick().map_err(StartError::NoPort)?;
        let dir = Scratch::in_memory();
        let proc = spawn_logged(program, &dir.join("proxy.log"), |command| {
            command
                .args(["grpc-proxy", "start"])
                .arg(format!("--endpoints={}", server.addr()))
                .arg(format!("--listen-addr={}", port.addr()))
                .arg("--data-dir")
                .arg(dir.join("data"))
                .current_dir(dir.path());
        })
        .map_err(failed)?;
        eventually(START_WITHIN, "the proxy listens", || TcpStream::connect(port.addr()).ok());
        Ok(GrpcProxy { port, _dir: dir, _proc: proc })
    }

    /// Where clients connect to.
    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }
}
