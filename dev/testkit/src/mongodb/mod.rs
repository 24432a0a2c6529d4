//! Real MongoDB servers, for tests. Commands, logins, replica sets and sharded clusters need the feature `mongodb`.

#[cfg(feature = "mongodb")]
mod cluster;
#[cfg(feature = "mongodb")]
mod commands;
#[cfg(feature = "mongodb")]
mod set;

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::MutexGuard;
use std::time::Duration;

#[cfg(feature = "mongodb")]
pub use ::mongodb::bson;

#[cfg(feature = "mongodb")]
pub use self::cluster::MongoCluster;
#[cfg(feature = "mongodb")]
pub use self::commands::{ROOT, TEST_COMMANDS};
#[cfg(feature = "mongodb")]
pub use self::set::MongoSet;
use crate::launch::{Restartable, check_port, poll_ready, spawn_logged};
use crate::redis::StartError;
use crate::{Port, Proc, Scratch, WallClock};

/// The environment variable with the path of `mongod`. Without it, the first test installs one.
pub const MONGODB: &str = "LEASEHOLD_TEST_MONGODB";

const VERSION: &str = "8.3.7";
const START_WITHIN: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(100);
const SETTINGS: [&str; 4] = [
    "--bind_ip=127.0.0.1",
    "--nounixsocket",
    "--quiet",
    "--setParameter=diagnosticDataCollectionEnabled=false",
];
/// Small, because the data directory is in memory. A spare journal file alone would take 100 MB.
const STORAGE: [&str; 2] =
    ["--wiredTigerCacheSizeGB=0.25", "--wiredTigerEngineConfigString=log=(prealloc=false,file_max=8MB)"];

/// One `mongod` or `mongos`. It ends on drop.
#[derive(Debug)]
pub struct MongoServer {
    /// First, so that it ends before its directory is removed.
    proc: Restartable,
    launch: Launch,
}

/// How a server is started.
#[derive(Debug)]
struct Launch {
    program: PathBuf,
    options: Vec<String>,
    clock: Option<WallClock>,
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
        let path = format!("--dbpath={}", dir.path().display());
        Self::launch(mongod()?, &[&STORAGE, options, &[&path]].concat(), None, dir)
    }

    fn launch(
        program: PathBuf,
        options: &[&str],
        clock: Option<WallClock>,
        dir: Scratch,
    ) -> Result<Self, StartError> {
        let port = Port::pick().map_err(StartError::NoPort)?;
        let launch =
            Launch { program, options: options.iter().map(ToString::to_string).collect(), clock, dir, port };
        Ok(MongoServer { proc: Restartable::new(serve(&launch)?), launch })
    }

    /// Its address.
    pub fn addr(&self) -> SocketAddr {
        self.launch.port.addr()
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
        let proc = serve(&self.launch)?;
        *self.proc.get() = proc;
        Ok(())
    }
}

fn failed(source: io::Error) -> StartError {
    StartError::Program { program: "mongod".into(), source }
}

fn mongod() -> Result<PathBuf, StartError> {
    crate::installed::path_of(MONGODB, "mongodb", VERSION).map_err(failed)
}

fn serve(Launch { program, options, clock, dir, port }: &Launch) -> Result<Proc, StartError> {
    let mut proc = spawn_logged(program, &dir.join("log"), |command| {
        command.args(SETTINGS).args(options).arg(format!("--port={}", port.number()));
        if let Some(clock) = clock {
            clock.apply(command);
        }
    })
    .map_err(failed)?;
    // It listens only once it has recovered.
    let ready = || TcpStream::connect(port.addr());
    poll_ready((START_WITHIN, LOOK_EVERY), || dir.read("log"), || proc.try_wait().ok()?, ready)?;
    check_port(proc.pid(), port.number())?;
    Ok(proc)
}
