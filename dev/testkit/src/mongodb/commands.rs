//! Commands to one server, through the driver.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use mongodb::Client;
use mongodb::bson::{Bson, Document, doc};
use mongodb::options::{ClientOptions, Credential, ServerAddress, ServerMonitoringMode};

use super::{MongoServer, START_WITHIN, failed};
use crate::redis::StartError;
use crate::{Scratch, eventually};

/// The name and the password of the administrator of [`MongoServer::secured`].
pub const ROOT: &str = "root";

/// The option that enables fail points.
pub const TEST_COMMANDS: &str = "--setParameter=enableTestCommands=1";

/// Writes the key by which servers know each other into `dir`. The option that names it also makes them require logins.
pub(super) fn key_option(dir: &Scratch) -> Result<String, StartError> {
    let key = dir.join("key");
    std::fs::write(&key, "dummydummy").map_err(failed)?;
    std::fs::set_permissions(&key, PermissionsExt::from_mode(0o600)).map_err(failed)?;
    Ok(format!("--keyFile={}", key.display()))
}

impl MongoServer {
    /// Starts a replica set of one member that requires logins, with these additional options. Its only user is [`ROOT`].
    ///
    /// # Errors
    /// [`StartError`].
    pub fn secured(options: &[&str]) -> Result<Self, StartError> {
        let dir = Scratch::in_memory();
        let key = key_option(&dir)?;
        let server = Self::only_member(dir, "rs", &[&[key.as_str()], options].concat())?;
        server.create_root();
        Ok(server)
    }

    /// Starts the replica set `name` with one member, and waits until that is its primary.
    pub(super) fn only_member(dir: Scratch, name: &str, options: &[&str]) -> Result<Self, StartError> {
        let set = format!("--replSet={name}");
        let server = Self::start_in(dir, &[&[&set, "--oplogSize=64"], options].concat())?;
        let members = [doc! { "_id": 0, "host": server.addr().to_string() }];
        server.run_anonymously(doc! { "replSetInitiate": { "_id": name, "members": members.as_slice() } });
        eventually(START_WITHIN, "the only member is elected", || server.is_primary().then_some(()));
        Ok(server)
    }

    pub(super) fn create_root(&self) {
        self.run_anonymously(doc! { "createUser": ROOT, "pwd": ROOT, "roles": ["root"] });
    }

    /// Until it has a user, a server accepts a few commands from its own machine.
    fn run_anonymously(&self, command: Document) {
        self.send(false, "admin", command).expect("it has no user yet");
    }

    /// Makes the server answer these `commands` with an error instead of running them. It needs [`TEST_COMMANDS`]. `mode` is
    /// `"alwaysOn"`, `"off"` or `{times: N}`.
    pub fn fail(&self, commands: &[&str], mode: impl Into<Bson>, code: i32, labels: &[&str]) {
        let data = doc! { "failCommands": commands, "errorCode": code, "errorLabels": labels };
        self.run("admin", doc! { "configureFailPoint": "failCommand", "mode": mode.into(), "data": data });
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
        self.send(self.launch.options.iter().any(|option| option.starts_with("--keyFile")), database, command)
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
            vec![ServerAddress::Tcp { host: "127.0.0.1".to_owned(), port: Some(self.addr().port()) }];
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
