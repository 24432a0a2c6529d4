//! Commands to one server, through the driver.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use mongodb::Client;
use mongodb::bson::{Document, doc};
use mongodb::options::{ClientOptions, Credential, ServerAddress, ServerMonitoringMode};

use super::{MongoServer, START_WITHIN, failed};
use crate::redis::StartError;
use crate::{Scratch, eventually};

/// The name and the password of the administrator of [`MongoServer::secured`].
pub const ROOT: &str = "root";

impl MongoServer {
    /// Starts a replica set of one member that requires logins, with these additional options. Its only user is [`ROOT`].
    ///
    /// # Errors
    /// [`StartError`].
    pub fn secured(options: &[&str]) -> Result<Self, StartError> {
        let dir = Scratch::in_memory();
        let key = dir.join("key");
        std::fs::write(&key, "dummydummy").map_err(failed)?;
        std::fs::set_permissions(&key, PermissionsExt::from_mode(0o600)).map_err(failed)?;
        let key = format!("--keyFile={}", key.display());
        let server = Self::start_in(dir, &[&["--replSet=rs", "--oplogSize=64", &key], options].concat())?;
        // Until it has a user, a server accepts these from its own machine.
        let anonymously = |command| server.send(false, "admin", command).expect("it has no user yet");
        anonymously(
            doc! { "replSetInitiate": { "_id": "rs", "members": [{ "_id": 0, "host": server.addr().to_string() }] } },
        );
        eventually(START_WITHIN, "the only member is elected", || server.is_primary().then_some(()));
        anonymously(doc! { "createUser": ROOT, "pwd": ROOT, "roles": ["root"] });
        Ok(server)
    }

    /// Runs a command in `database`, as an administrator.
    ///
    /// # Panics
    /// If it fails, or if one of its writes does.
    #[track_caller]
    pub fn run(&self, database: &str, command: Document) -> Document {
        let reply =
            self.try_run(database, command.clone()).unwrap_or_else(|error| panic!("{command}: {error}"));
        assert!(
            !reply.contains_key("writeErrors") && !reply.contains_key("writeConcernError"),
            "{command}: {reply}"
        );
        reply
    }

    /// As [`MongoServer::run`].
    ///
    /// # Errors
    /// What the driver says.
    pub fn try_run(&self, database: &str, command: Document) -> Result<Document, String> {
        self.send(self.options.iter().any(|option| option.starts_with("--keyFile")), database, command)
    }

    /// Whether it is up and accepts writes.
    pub fn is_primary(&self) -> bool {
        self.hello().is_some_and(|hello| hello.get_bool("isWritablePrimary").unwrap_or(false))
    }

    pub(super) fn hello(&self) -> Option<Document> {
        // The driver would wait for a server that is down.
        std::net::TcpStream::connect(self.addr()).ok()?;
        self.send(false, "admin", doc! { "hello": 1 }).ok()
    }

    /// Runs on a thread of its own, because the caller may be inside a runtime.
    fn send(&self, logs_in: bool, database: &str, command: Document) -> Result<Document, String> {
        let mut options = ClientOptions::default();
        options.hosts =
            vec![ServerAddress::Tcp { host: "127.0.0.1".to_owned(), port: Some(self.port.number()) }];
        (options.direct_connection, options.server_selection_timeout) =
            (Some(true), Some(Duration::from_secs(20)));
        options.server_monitoring_mode = Some(ServerMonitoringMode::Poll);
        options.credential = logs_in
            .then(|| Credential::builder().username(ROOT.to_owned()).password(ROOT.to_owned()).build());
        let sending = async { Client::with_options(options)?.database(database).run_command(command).await };
        let send = || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(sending).map_err(|error| error.kind.to_string())
        };
        std::thread::scope(|scope| scope.spawn(send).join().expect("the driver does not panic"))
    }
}
