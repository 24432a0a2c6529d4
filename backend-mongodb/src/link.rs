//! Finding the primary and logging in.
//!
//! The record layer's connections share one client of the driver, which has a socket for each request in flight and one to
//! watch each server. After a failure the layer drops its connections, because they may all be dead. The driver cannot be
//! told to do the same, so later connections get a new client.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures_util::future::{Either, pending, select};
use leasehold_core::{BackendContext, ErrorKind};
use leasehold_record::{Reading, StoreError};
use mongodb::bson::{Document, doc};
use mongodb::event::EventHandler;
use mongodb::event::sdam::SdamEvent;
use mongodb::options::{ClientOptions, ServerAddress};
use mongodb::{Client, Database, ServerType};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::{MongodbConfig, Topology};
use crate::{driver, error};

/// A client of the driver that has reached the primary.
pub(crate) struct Link {
    pub(crate) database: Database,
    pub(crate) config: Arc<MongodbConfig>,
    pub(crate) topology: Topology,
    /// The latest reading of the record that every acquire checks after its write.
    pub(crate) meta: Mutex<Option<Reading>>,
    is_retired: AtomicBool,
}

impl Link {
    /// Keeps new connections from using it.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    /// Ends its sessions on the server.
    pub(crate) async fn close(self) {
        self.database.client().clone().shutdown().immediate(true).await;
    }
}

/// The links of one backend.
pub(crate) struct Links {
    config: Arc<MongodbConfig>,
    context: BackendContext,
    current: Mutex<Weak<Link>>,
    /// The replica set's name and members, as last seen. The URL may name only a member that has since failed.
    members: Mutex<Option<(String, Vec<ServerAddress>)>>,
}

impl Links {
    pub(crate) fn new(config: MongodbConfig, context: BackendContext) -> Self {
        Links { config: Arc::new(config), context, current: Mutex::default(), members: Mutex::default() }
    }

    /// The link in use, or a new one. No login waits for another, which may be stuck on a dead socket.
    pub(crate) async fn open(&self) -> Result<Arc<Link>, StoreError> {
        let usable =
            |link: &Weak<Link>| link.upgrade().filter(|link| !link.is_retired.load(Ordering::Relaxed));
        if let Some(link) = usable(&self.current.lock()) {
            return Ok(link);
        }
        let login = self.context.timeout(self.config.link_timeout(), Box::pin(self.log_in()));
        let link = Arc::new(login.await.unwrap_or_else(|| Err(error::late_login()))?);
        let mut current = self.current.lock();
        Ok(usable(&current).unwrap_or_else(|| {
            *current = Arc::downgrade(&link);
            link
        }))
    }

    async fn log_in(&self) -> Result<Link, StoreError> {
        let failed = |error| error::of_login(&error, &self.config);
        let mut options = driver::options(&self.config).await.map_err(failed)?;
        self.add_members(&mut options);
        let mut search = observe(&mut options, Arc::clone(&self.config));
        let database = Client::with_options(options).map_err(failed)?.database(self.config.lease_database());
        let hello = greet(&database, &mut search).await.map_err(|failure| match failure {
            Some(error) if !error::is_search_timeout(&error) => failed(error),
            _ => search.borrow().failure(),
        })?;
        // Only a direct connection can lead to another member.
        if !hello.get_bool("isWritablePrimary").unwrap_or(false) {
            return Err(error::not_primary());
        }
        let (topology, config) = (self.note_members(&hello), Arc::clone(&self.config));
        Ok(Link { database, config, topology, meta: Mutex::default(), is_retired: AtomicBool::new(false) })
    }

    fn add_members(&self, options: &mut ClientOptions) {
        if let Some((name, members)) = self.members.lock().clone().filter(|_| !self.config.is_direct) {
            options.repl_set_name = Some(name);
            options.hosts.retain(|host| !members.contains(host));
            options.hosts.extend(members);
        }
    }

    fn note_members(&self, hello: &Document) -> Topology {
        let Ok(name) = hello.get_str("setName") else {
            let is_router = hello.get_str("msg").is_ok_and(|message| message == "isdbgrid");
            return if is_router { Topology::Replicating } else { Topology::Standalone };
        };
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
    database: &Database,
    search: &mut watch::Receiver<Search>,
) -> Result<Document, Option<mongodb::error::Error>> {
    let hopeless = async {
        if search.wait_for(|search| search.is_hopeless).await.is_err() {
            pending::<()>().await;
        }
    };
    match select(database.run_command(doc! { "hello": 1 }).into_future(), pin!(hopeless)).await {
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
