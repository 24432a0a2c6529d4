//! PgBouncer in transaction mode, between clients and a server.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::template::User;
use super::{PostgresServer, StartError};
use crate::launch::{poll_ready, spawn_logged};
use crate::scratch::set_mode;
use crate::{Port, Proc, Scratch, listens};

/// Where Debian puts it, which is in no folder of PATH for everybody.
const PROGRAM: &str = "/usr/sbin/pgbouncer";
/// A start takes a hundredth of a second.
const START_WITHIN: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// A PgBouncer that gives each transaction one of a few server connections, whoever its client is. It knows the roles
/// `postgres` and `app`. Dropped, it is killed.
#[derive(Debug)]
pub struct PgBouncer {
    // Before its directory goes.
    proc: Proc,
    _dir: Scratch,
    port: Port,
}

impl PgBouncer {
    /// Starts one before `server`, with `pool_size` server connections. `settings` are further lines of its
    /// configuration.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(server: &PostgresServer, pool_size: u32, settings: &str) -> Result<Self, StartError> {
        let failed = |source| StartError::Program { program: PROGRAM.into(), source };
        let (user, dir) = (User::new().map_err(failed)?, Scratch::new());
        let port = Port::pick().map_err(StartError::NoPort)?;
        let write = || {
            set_mode(dir.path(), 0o755)?;
            let (config, users) = (dir.join("pgbouncer.ini"), dir.join("users.txt"));
            fs::write(&users, "\"postgres\" \"\"\n\"app\" \"\"\n")?;
            let text = format!(
                "[databases]\n* = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\n\
                 unix_socket_dir =\nauth_type = trust\nauth_file = {}\npool_mode = transaction\n\
                 default_pool_size = {pool_size}\nmax_client_conn = 300\n{settings}\n",
                server.port(),
                port.number(),
                users.display()
            );
            fs::write(&config, text)?;
            Ok::<_, io::Error>(config)
        };
        let config = write().map_err(failed)?;
        let mut proc = spawn_logged("setpriv", &dir.join("pgbouncer.log"), |command| {
            command.args(user.arguments()).args(["--pdeathsig", "KILL", "--", PROGRAM]).arg(&config);
            command.current_dir("/");
        })
        .map_err(failed)?;
        let pid = proc.pid();
        let probe = || {
            listens(pid, port.number()).then_some(()).ok_or_else(|| io::Error::other("it does not listen"))
        };
        poll_ready(
            (START_WITHIN, LOOK_EVERY),
            || dir.read("pgbouncer.log"),
            || proc.try_wait().ok()?,
            probe,
        )?;
        Ok(PgBouncer { proc, _dir: dir, port })
    }

    /// Its process.
    pub fn pid(&self) -> i32 {
        self.proc.pid()
    }

    /// The address that it listens on.
    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }
}
