//! The settings of a client.

use std::path::PathBuf;
use std::time::Duration;

use leasehold_backend_common::{ConfigError, Params, Secret, timeout};
use leasehold_core::{Durability, Profile};
use leasehold_record::Options;

pub(crate) const PARAMS: Params = Params::new("mongodb", MongodbConfig::PARAMS);

/// A replica set has at most this many members.
const HOSTS_MAX: usize = 50;
const SKEW_MAX: Duration = Duration::from_secs(15 * 60);
/// The host names of services that imitate MongoDB without its read and write concerns.
const IMITATIONS: [&str; 4] =
    [".cosmos.azure.com", ".documents.azure.com", ".docdb.amazonaws.com", ".docdb-elastic.amazonaws.com"];

/// How a client proves who it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AuthMechanism {
    /// A password, with SCRAM-SHA-1.
    ScramSha1,
    /// A password, with SCRAM-SHA-256.
    ScramSha256,
    /// The client's certificate.
    X509,
}

/// What answers a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topology {
    Standalone,
    /// A replica set with one electable member.
    Replicating,
    /// A router, which does not show how its shards replicate. Only a user with the action `collStats` gets a shard's time.
    Sharded {
        has_shard_time: bool,
    },
    /// A replica set whose majority is more than one server.
    Redundant,
}

/// The settings of a client. Start with [`MongodbConfig::new`] or [`MongodbConfig::from_params`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MongodbConfig {
    /// The servers that a client asks first, each with its port unless that is the default.
    pub hosts: Vec<(String, Option<u16>)>,
    /// If set, the only host is a name whose SRV records for this service list the servers. The usual one is `mongodb`.
    pub srv_service: Option<String>,
    /// The name that the replica set must have.
    pub replica_set: Option<String>,
    /// Whether to use only the given host, and not the addresses that its replica set reports. Default: no.
    pub is_direct: bool,
    /// Whether the host is a load balancer in front of routers. Default: no, unless a TXT record says so.
    pub is_load_balanced: bool,
    /// The database of the leases, and by default of the user. With `None` or `admin`, the leases are in `leasehold`.
    pub database: Option<String>,
    /// The prefix of the collection's name. Leases in different namespaces are independent. Default: `leasehold`.
    pub namespace: String,
    /// The user.
    pub user: Option<String>,
    /// The user's password.
    pub password: Option<Secret>,
    /// The database that defines the user. Default: what a TXT record says, or `database`, or `admin`.
    pub auth_source: Option<String>,
    /// `None` chooses a SCRAM mechanism that the user has.
    pub auth_mechanism: Option<AuthMechanism>,
    /// `None` means TLS with SRV records or with any other TLS setting.
    pub tls: Option<bool>,
    /// A PEM file of CAs to trust instead of the public ones that the driver contains.
    pub tls_ca: Option<PathBuf>,
    /// A PEM file with the client's certificate and its private key.
    pub tls_cert: Option<PathBuf>,
    /// Trusts any certificate: **anyone on the network path can read and change everything**. Default: no.
    pub tls_insecure: bool,
    /// The client's name in the server's log. Default: `leasehold`.
    pub app_name: String,
    /// How far apart the servers' clocks may be. `None` means [`MongodbConfig::SKEW`], or zero for a standalone server.
    pub skew: Option<Duration>,
    /// The longest pause between two reads of the first waiter. Each read adds an entry to a replica set's oplog.
    pub poll_interval: Duration,
    /// The most connections for calls. Renewals have as many again.
    pub connections: usize,
    /// The timeout of finding the primary, and again of logging in to it.
    pub connect_timeout: Duration,
    /// The timeout of one request.
    pub op_timeout: Duration,
}

impl MongodbConfig {
    /// The default port.
    pub const PORT: u16 = 27017;
    /// The default of `connect_timeout`.
    pub const CONNECT_TIMEOUT: Duration = timeout::CONNECT;
    /// The default of `op_timeout`. While a member is silent, a new primary may confirm writes only with each heartbeat,
    /// every 2 s, so this outlasts two.
    pub const OP_TIMEOUT: Duration = Duration::from_secs(5);
    /// The default of `skew` on a replica set.
    pub const SKEW: Duration = Duration::from_secs(1);
    /// The default of `poll_interval`.
    pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
    /// The parameters of a URL. Those of MongoDB's drivers are accepted too.
    pub const PARAMS: &'static [&'static str] = &[
        "namespace",
        "replicaSet",
        "directConnection",
        "authSource",
        "authMechanism",
        "appName",
        "skew",
        "poll_interval",
        "connections",
        "connect_timeout",
        "op_timeout",
        "password_file",
        "tls_ca",
        "tls_cert",
        "tls_insecure",
    ];

    /// The defaults, without a login or TLS.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        MongodbConfig {
            hosts: vec![(host.into(), Some(port))],
            srv_service: None,
            replica_set: None,
            is_direct: false,
            is_load_balanced: false,
            database: None,
            namespace: "leasehold".to_owned(),
            user: None,
            password: None,
            auth_source: None,
            auth_mechanism: None,
            tls: None,
            tls_ca: None,
            tls_cert: None,
            tls_insecure: false,
            app_name: "leasehold".to_owned(),
            skew: None,
            poll_interval: Self::POLL_INTERVAL,
            // Further calls share these connections' requests.
            connections: 10,
            connect_timeout: Self::CONNECT_TIMEOUT,
            op_timeout: Self::OP_TIMEOUT,
        }
    }

    /// The profile on a replica set of three. A standalone server has less durability, and less expiry lag.
    pub fn profile() -> Profile {
        Self::new("", Self::PORT).options().profile()
    }

    /// The options for a replica set of three. The first connection corrects them.
    pub(crate) fn options(&self) -> Options {
        let mut options = Options::new("mongodb");
        options.durability = Durability::Replicated;
        // Only a standalone server has it, but a replica set's address may later lead to one.
        options.has_early_visibility = true;
        options.clock_skew = self.skew.unwrap_or(Self::SKEW);
        options.poll_interval = self.poll_interval;
        options.can_list = true;
        options.keys_per_read = 256;
        options.keys_per_write = 128;
        options.calls_per_request = 64;
        options.connections = self.connections;
        options.op_timeout = self.op_timeout;
        // A login has its own timeouts, whose errors say more.
        options.connect_timeout = self.link_timeout() + self.op_timeout;
        options
    }

    /// The time to find the primary, to log in to it, and for the `hello` after that, which is a request like any other.
    pub(crate) fn link_timeout(&self) -> Duration {
        self.connect_timeout * 2 + self.op_timeout
    }

    /// Many strings name `admin` only because it defines the user.
    pub(crate) fn lease_database(&self) -> &str {
        self.database.as_deref().filter(|name| *name != "admin").unwrap_or("leasehold")
    }

    /// The database that defines the user, as far as the URL tells.
    pub(crate) fn user_database(&self) -> &str {
        match (&self.auth_source, &self.database) {
            (Some(source), _) => source,
            _ if self.auth_mechanism == Some(AuthMechanism::X509) => "$external",
            (None, Some(database)) if self.srv_service.is_none() => database,
            (None, _) => "admin",
        }
    }

    pub(crate) fn collection(&self) -> String {
        format!("{}_records", self.namespace)
    }

    pub(crate) fn has_login(&self) -> bool {
        self.user.is_some() || self.auth_mechanism.is_some()
    }

    fn has_tls_setting(&self) -> bool {
        self.tls_ca.is_some() || self.tls_cert.is_some() || self.tls_insecure
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.tls.unwrap_or(self.srv_service.is_some() || self.has_tls_setting())
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        self.validate_place()?;
        self.validate_login()?;
        if !(1..=1000).contains(&self.connections) {
            return Err(PARAMS.bad_value("connections", "a number from 1 to 1000"));
        }
        if self.skew > Some(SKEW_MAX) {
            return Err(PARAMS.bad_value("skew", "a time from 0 to 15m"));
        }
        // The server ends a handshake with a longer one.
        if self.app_name.len() > 128 {
            return Err(PARAMS.bad_value("appName", "at most 128 bytes"));
        }
        PARAMS.check_timeout("poll_interval", self.poll_interval)?;
        PARAMS.check_timeouts(self.connect_timeout, self.op_timeout)
    }

    pub(crate) fn validate_place(&self) -> Result<(), ConfigError> {
        let hosts = || self.hosts.iter().map(|(host, _)| host.as_str());
        PARAMS.check_hosts(
            hosts(),
            HOSTS_MAX,
            "a MongoDB store needs 1 to 50 hosts: write mongodb://HOST/DATABASE",
        )?;
        if hosts().any(|host| IMITATIONS.iter().any(|end| host.to_ascii_lowercase().ends_with(end))) {
            return Err(PARAMS.place(
                "Cosmos DB and DocumentDB are not supported, because they lack MongoDB's linearizable reads: use another store",
            ));
        }
        if self.srv_service.is_some() && !matches!(self.hosts[..], [(_, None)]) {
            return Err(PARAMS.place(
                "mongodb+srv:// takes one host name without a port: write mongodb:// to list servers",
            ));
        }
        if self.is_direct && (self.hosts.len() > 1 || self.srv_service.is_some()) {
            return Err(PARAMS.contradiction("directConnection=true needs a mongodb:// URL with one host"));
        }
        let database = self.lease_database();
        if !(1..64).contains(&database.len()) || database.contains(['/', '\\', '.', ' ', '"', '$', '\0']) {
            return Err(
                PARAMS.place("a database's name has 1 to 63 bytes, and no space or any of / \\ . \" $")
            );
        }
        if ["local", "config"].iter().any(|own| database.eq_ignore_ascii_case(own)) {
            return Err(PARAMS.place("the databases local and config belong to the server: name another one"));
        }
        let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
        if !(1..=48).contains(&self.namespace.len()) || !self.namespace.bytes().all(is_plain) {
            return Err(PARAMS.bad_value("namespace", "1 to 48 lower-case letters, digits and underscores"));
        }
        Ok(())
    }

    fn validate_login(&self) -> Result<(), ConfigError> {
        let contradiction = |why| Err(PARAMS.contradiction(why));
        if self.auth_mechanism == Some(AuthMechanism::X509) {
            if self.tls_cert.is_none() || self.password.is_some() {
                return contradiction("authMechanism=MONGODB-X509 needs tls_cert, and takes no password");
            }
        } else if self.user.is_some() != self.password.is_some()
            || (self.auth_mechanism.is_some() && self.user.is_none())
        {
            return contradiction(
                "a login needs a user and a password: write USER:PASSWORD@, or USER@ and password_file",
            );
        }
        if self.tls == Some(false) && self.has_tls_setting() {
            return contradiction("tls=false, and another TLS setting is given: remove one of them");
        }
        if self.tls_insecure && self.tls_ca.is_some() {
            return contradiction(
                "tls_insecure trusts any certificate, so tls_ca has no effect: remove one of them",
            );
        }
        for (name, path) in [("tls_ca", &self.tls_ca), ("tls_cert", &self.tls_cert)] {
            path.as_ref().map(|path| PARAMS.read_file(name, path)).transpose()?;
        }
        Ok(())
    }
}
