//! Finding the primary and logging in.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{Either, pending, select};
use leasehold_core::backend::Backoff;
use leasehold_core::{BackendContext, BootTime, ErrorKind};
use leasehold_record::StoreError;
use mongodb::bson::{Document, doc};
use mongodb::event::EventHandler;
use mongodb::event::sdam::SdamEvent;
use mongodb::options::{ClientOptions, ServerAddress};
use mongodb::{Client, Database, ServerType};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::{MongodbConfig, Topology};
use crate::driver;
use crate::error::{self, NO_SUCH_COLLECTION, THROTTLED_PAUSE};

const THROTTLED_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The logins of one backend.
pub(crate) struct Logins {
    pub(crate) config: Arc<MongodbConfig>,
    context: BackendContext,
    /// The replica set's name and members, as last seen. The URL may name only a member that has since failed.
    members: Mutex<Option<(String, Vec<ServerAddress>)>>,
    is_connected: AtomicBool,
}

impl Logins {
    pub(crate) fn new(config: MongodbConfig, context: BackendContext) -> Self {
        Logins {
            config: Arc::new(config),
            context,
            members: Mutex::default(),
            is_connected: AtomicBool::new(false),
        }
    }

    /// A new client of the driver that has reached the primary.
    pub(crate) async fn log_in(&self) -> Result<(Database, Topology), StoreError> {
        let deadline = self.context.now() + self.config.link_timeout();
        let login = self.context.timeout_at(deadline, Box::pin(self.find_primary(deadline)));
        login.await.unwrap_or_else(|| Err(error::late_login()))
    }

    async fn find_primary(&self, deadline: BootTime) -> Result<(Database, Topology), StoreError> {
        let failed = |error| error::of_login(&error, &self.config);
        let mut options = driver::options(&self.config).await.map_err(failed)?;
        self.add_members(&mut options);
        let mut search = observe(&mut options, Arc::clone(&self.config));
        let database = Client::with_options(options).map_err(failed)?.database(self.config.lease_database());
        let hello = greet(self.ask(&database, doc! { "hello": 1 }, deadline), &mut search).await;
        let hello = hello.map_err(|failure| match failure {
            Some(error) if !error::is_search_timeout(&error) => failed(error),
            _ => search.borrow().failure(),
        })?;
        // Only a direct connection can lead to another member.
        if !hello.get_bool("isWritablePrimary").unwrap_or(false) {
            return Err(error::not_primary());
        }
        let topology = if hello.get_str("msg").is_ok_and(|message| message == "isdbgrid") {
            Topology::Sharded { has_shard_time: self.has_shard_time(&database, deadline).await? }
        } else {
            self.note_members(&hello)
        };
        Ok((database, topology))
    }

    async fn ask(
        &self,
        database: &Database,
        command: Document,
        deadline: BootTime,
    ) -> mongodb::error::Result<Document> {
        let patience = deadline.since(self.context.now()).saturating_sub(self.config.connect_timeout);
        self.patiently(patience, || database.run_command(command.clone()).into_future()).await
    }

    /// Repeats a throttled request for up to `patience`.
    pub(crate) async fn patiently<T: Send, F>(
        &self,
        patience: Duration,
        request: impl Fn() -> F + Send,
    ) -> mongodb::error::Result<T>
    where
        F: Future<Output = mongodb::error::Result<T>> + Send,
    {
        let give_up = self.context.now() + patience;
        let mut backoff = Backoff::new(THROTTLED_PAUSE, THROTTLED_PAUSE_MAX);
        loop {
            let reply = request().await;
            let Some(asked) = reply.as_ref().err().and_then(error::throttled_for) else { return reply };
            let until = self.context.now() + asked.max(backoff.next_jittered());
            if until >= give_up {
                return reply;
            }
            self.context.sleep_until(until).await;
            // Sleeps end early once the watchdog has stopped.
            if self.context.now() < until {
                return reply;
            }
        }
    }

    /// How long a throttled request is repeated. A backend that fails to connect loses its login, and another would only add
    /// load. Later, the record layer keeps the connection and its callers back off.
    pub(crate) fn patience(&self) -> Duration {
        if self.is_connected.load(Ordering::Relaxed) {
            Duration::ZERO
        } else {
            self.config.op_timeout * 3 / 4
        }
    }

    pub(crate) fn note_connected(&self) {
        self.is_connected.store(true, Ordering::Relaxed);
    }

    async fn has_shard_time(&self, database: &Database, deadline: BootTime) -> Result<bool, StoreError> {
        let stats =
            doc! { "aggregate": self.config.collection(), "pipeline": [{ "$collStats": {} }], "cursor": {} };
        let Err(error) = self.ask(database, stats, deadline).await else { return Ok(true) };
        match error::code(&error) {
            Some(NO_SUCH_COLLECTION) => Ok(true),
            _ if error::is_denial(&error) => Ok(false),
            _ => Err(error::of_request(&error, &self.config)),
        }
    }

    fn add_members(&self, options: &mut ClientOptions) {
        if let Some((name, members)) = self.members.lock().clone().filter(|_| !self.config.is_direct) {
            options.repl_set_name = Some(name);
            options.hosts.retain(|host| !members.contains(host));
            options.hosts.extend(members);
        }
    }

    fn note_members(&self, hello: &Document) -> Topology {
        let Ok(name) = hello.get_str("setName") else { return Topology::Standalone };
        let hosts = hello.get_array("hosts").into_iter().flatten();
        let members: Vec<_> = hosts.filter_map(|host| ServerAddress::parse(host.as_str()?).ok()).collect();
        let topology = if members.len() > 1 { Topology::Redundant } else { Topology::Replicating };
        *self.members.lock() = Some((name.to_owned(), members));
        topology
    }
}

/// The primary's `hello`, after a login. Fails without an error as soon as every server has failed, where the driver
/// would search until its timeout.
async fn greet(
    hello: impl Future<Output = mongodb::error::Result<Document>>,
    search: &mut watch::Receiver<Search>,
) -> Result<Document, Option<mongodb::error::Error>> {
    let hopeless = async {
        if search.wait_for(|search| search.is_hopeless).await.is_err() {
            pending::<()>().await;
        }
    };
    match select(pin!(hello), pin!(hopeless)).await {
        Either::Left((hello, _)) => hello.map_err(Some),
        Either::Right(_) => Err(None),
    }
}

/// What the driver knows of the servers.
#[derive(Default)]
struct Search {
    has_member: bool,
    is_hopeless: bool,
    /// Why a server has failed.
    error: Option<StoreError>,
}

impl Search {
    fn failure(&self) -> StoreError {
        match &self.error {
            _ if self.has_member => error::no_primary(),
            Some(error) => error.clone(),
            None if self.is_hopeless => StoreError::refused(
                ErrorKind::ConfigInvalid,
                "no server belongs to the replica set that the URL names: correct replicaSet and the hosts",
            ),
            None => error::late_login(),
        }
    }
}

fn observe(options: &mut ClientOptions, config: Arc<MongodbConfig>) -> watch::Receiver<Search> {
    let ((sender, receiver), seeds) = (watch::channel(Search::default()), options.hosts.clone());
    options.sdam_event_handler = Some(EventHandler::callback(move |event| {
        let SdamEvent::TopologyDescriptionChanged(change) = event else { return };
        let servers = change.new_description.servers();
        let failed = servers.iter().filter_map(|(address, server)| Some((*address, server.error()?)));
        // A server of the URL says more about the URL.
        let error = failed.min_by_key(|(address, _)| !seeds.contains(address)).map(|(address, error)| {
            if seeds.contains(address) { error::of_login(error, &config) } else { error::of_member(address) }
        });
        sender.send_replace(Search {
            has_member: servers.values().any(|server| server.server_type() != ServerType::Unknown),
            // The first description has no servers either.
            is_hopeless: servers.values().all(|server| server.error().is_some())
                && !change.previous_description.servers().is_empty(),
            error,
        });
    }));
    receiver
}
