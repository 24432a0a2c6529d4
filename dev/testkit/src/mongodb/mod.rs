//! Real MongoDB servers, for tests. Commands, logins and replica sets need the feature `mongodb`.

#[cfg(feature = "mongodb")]
mod commands;
#[cfg(feature = "mongodb")]
mod set;

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::MutexGuard;
use std::time::Duration;

#[cfg(feature = "mongodb")]
pub use ::mongodb::bson;

#[cfg(feature = "mongodb")]
pub use self::commands::ROOT;
#[cfg(feature = "mongodb")]
pub use self::set::MongoSet;
use crate::launch::{Restartable, check_port, poll_ready, spawn_logged};
use crate::redis::StartError;
use crate::{Port, Proc, Scratch};

/// The environment variable with the path of `mongod`. Without it, the first test installs one.
pub const MONGODB: &str = "LEASEHOLD_TEST_MONGODB";

const VERSION: &str = "8.3.7";
const START_WITHIN: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Small, because the data directory is in memory. A spare journal file alone would take 100 MB.
const SETTINGS: [&str; 6] = [
    "--bind_ip=127.0.0.1",
    "--nounixsocket",
    "--quiet",
    "--wiredTigerCacheSizeGB=0.25",
    "--wiredTigerEngineConfigString=log=(prealloc=false,file_max=8MB)",
    "--setParameter=diagnosticDataCollectionEnabled=false",
];

/// One `mongod`. It ends on drop.
#[derive(Debug)]
pub struct MongoServer {
    /// First, so that it ends before its directory is removed.
    proc: Restartable,
    program: PathBuf,
    options: Vec<String>,
    dir: Scratch,
    port: Port,
}

impl MongoServer {
    /// Starts a standalone server without logins, with these additional options.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(options: &[&str]) -> Result<Self, StartError> {
        Self::start_in(Scratch::in_memory(), options)
    }

    /// As [`MongoServer::start`], with its data in `dir`.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_in(dir: Scratch, options: &[&str]) -> Result<Self, StartError> {
        let program = crate::installed::path_of(MONGODB, "mongodb", VERSION).map_err(failed)?;
        let port = Port::pick().map_err(StartError::NoPort)?;
        let options: Vec<String> = options.iter().map(ToString::to_string).collect();
        let proc = Restartable::new(serve(&program, &options, &dir, &port)?);
        Ok(MongoServer { proc, program, options, dir, port })
    }

    /// Its address.
    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// The URL of its database `app`, without a login.
    pub fn url(&self) -> String {
        format!("mongodb://{}/app", self.addr())
    }

    /// Its process. [`Self::stop`] and [`Self::restart`] wait for the guard.
    pub fn proc(&self) -> MutexGuard<'_, Proc> {
        self.proc.get()
    }

    /// Kills the server. Its data stays.
    pub fn stop(&self) {
        self.proc.stop();
    }

    /// Starts a stopped server on the same port, and waits until it listens.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn restart(&self) -> Result<(), StartError> {
        let proc = serve(&self.program, &self.options, &self.dir, &self.port)?;
        *self.proc.get() = proc;
        Ok(())
    }
}

fn failed(source: io::Error) -> StartError {
    StartError::Program { program: "mongod".into(), source }
}

fn serve(program: &Path, options: &[String], dir: &Scratch, port: &Port) -> Result<Proc, StartError> {
    let mut proc = spawn_logged(program, &dir.join("log"), |command| {
        command
            .args(SETTINGS)
            .args(options)
            .arg(format!("--port={}", port.number()))
            .arg("--dbpath")
            .arg(dir.path());
    })
    .map_err(failed)?;
    // It listens only once it has recovered.
    let ready = || TcpStream::connect(port.addr());
    poll_ready((START_WITHIN, LOOK_EVERY), || dir.read("log"), || proc.try_wait().ok()?, ready)?;
    check_port(proc.pid(), port.number())?;
    Ok(proc)
}
