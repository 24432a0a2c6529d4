//! What a connection needs to know: where, as whom, and how careful to be.

mod url;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_backend_common::net::{Schemes, Transport};
use leasehold_backend_common::{ConfigError, Params, Secret, TlsConfig, timeout};
use leasehold_core::{BackendContext, LeaseName};

use crate::SCHEME;

/// Connection settings. Create them with [`RedisConfig::new`] or [`RedisConfig::from_params`]. `Debug` shows
/// no secret.
#[derive(Clone)]
#[non_exhaustive]
pub struct RedisConfig {
    /// Where the server is.
    pub address: Address,
    /// The user of the server's access list; the default user when none.
    pub user: Option<String>,
    /// The user's password.
    pub password: Option<Secret>,
    /// The user of the Sentinels' access list, with [`RedisConfig::sentinel_password`]; their default user when none.
    pub sentinel_user: Option<String>,
    /// The password of the Sentinels. Default: they get the login of the server.
    pub sentinel_password: Option<Secret>,
    /// The number of the database. Default 0.
    pub db: u32,
    /// Leases in different namespaces are independent. Default `default`.
    pub namespace: LeaseName,
    /// Timeout of one connection attempt. Default 2 s.
    pub connect_timeout: Duration,
    /// Timeout of one request; an acquire is also limited to its ttl. Keep it no longer than the client's
    /// operation timeout, so that the server refuses an abandoned attempt that arrives late. Default 2 s.
    pub op_timeout: Duration,
    /// Which version of the protocol to speak. Default: 2. Renewals use 3 where the server has it, so that notifications can
    /// share their connection; only `protocol=resp2` in a URL prevents that.
    pub protocol: Protocol,
    /// Accepts a server that may evict leases when its memory is full. **An eviction breaks mutual
    /// exclusion**; fencing still rejects stale writers. Default: no.
    pub allow_eviction: bool,
    /// How many replicas must acknowledge a grant or renewal before it is returned (`WAIT`). If this covers
    /// all replicas, a failover loses nothing that was returned. Default: 0.
    pub wait_replicas: u32,
    /// Whether nothing is granted for one TTL after a restart or a failover that may have lost grants. **Without it, such an
    /// event can give a name a second holder**, and only fencing rejects the first. Default: yes.
    pub recovery_delay: bool,
    /// For connections with TLS.
    pub tls: TlsConfig,
    /// The cluster node that the address belongs to.
    pub(crate) node: Option<Node>,
    /// Whether that node is asked for a slot that it imports.
    pub(crate) is_importing: bool,
    /// Whether the URL asks for RESP2 on all connections.
    pub(crate) forbids_resp3: bool,
}

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Address {
    /// A TCP port.
    Tcp {
        /// Name or address of the host.
        host: String,
        /// The port, usually 6379.
        port: u16,
    },
    /// A TCP port with TLS.
    Tls {
        /// Name or address of the host, as its certificate has it.
        host: String,
        /// The port.
        port: u16,
    },
    /// A socket in the file system.
    Unix(PathBuf),
    /// A primary monitored by Sentinels, which are queried for its address whenever a connection is opened.
    Sentinel {
        /// Name or address of each Sentinel, and its port.
        sentinels: Vec<(String, u16)>,
        /// The name of the primary in the Sentinels' configuration.
        primary: String,
        /// Whether Sentinels and servers speak TLS.
        encrypted: bool,
    },
    /// A cluster: each name is on the node that has its slot.
    Cluster {
        /// Host and port of one or more seed nodes. The other nodes are discovered from them.
        nodes: Vec<(String, u16)>,
        /// Whether the nodes speak TLS.
        encrypted: bool,
    },
}

/// Where a cluster node listens.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Node {
    /// The one that the cluster prefers.
    pub(crate) host: String,
    pub(crate) fallbacks: Vec<String>,
    pub(crate) port: u16,
    /// Only with fallbacks: an address that is private to the cluster may lead to an unrelated server from here.
    pub(crate) id: Option<String>,
}

/// The version of the Redis protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protocol {
    /// RESP2: every server.
    #[default]
    Resp2,
    /// RESP3, by `HELLO 3`.
    Resp3,
}

/// What the store knows.
pub(crate) const PARAMS: Params = Params::new(SCHEME, RedisConfig::PARAMS);
const NAMESPACE: &str = "1 to 64 bytes without control characters";

impl RedisConfig {
    /// Default of [`RedisConfig::connect_timeout`].
    pub const CONNECT_TIMEOUT: Duration = timeout::CONNECT;
    /// Default of [`RedisConfig::op_timeout`].
    pub const OP_TIMEOUT: Duration = timeout::OP;
    /// Maximum timeout: beyond it, a caller should retry instead.
    pub const TIMEOUT_MAX: Duration = timeout::MAX;
    /// Minimum timeout: below it, a healthy network appears to be down.
    pub const TIMEOUT_MIN: Duration = timeout::MIN;
    /// Longest namespace, in bytes.
    pub const NAMESPACE_BYTES_MAX: usize = 64;
    /// The port of a URL that names none.
    pub const PORT: u16 = 6379;
    /// The port of a Sentinel for which none is named.
    pub const SENTINEL_PORT: u16 = 26379;
    /// The parameters that [`RedisConfig::from_params`] knows.
    pub const PARAMS: &'static [&'static str] = &[
        "namespace",
        "connect_timeout",
        "op_timeout",
        "protocol",
        "allow_eviction",
        "wait_replicas",
        "recovery_delay",
        "db",
        "password_file",
        "sentinel_user",
        "sentinel_password",
        "sentinel_password_file",
        "tls_ca",
        "tls_cert",
        "tls_key",
        "tls_server_name",
        "tls_insecure",
    ];

    /// The defaults for the server at `address`.
    pub fn new(address: Address) -> Self {
        RedisConfig {
            address,
            user: None,
            password: None,
            sentinel_user: None,
            sentinel_password: None,
            db: 0,
            // A constant that is legal.
            namespace: LeaseName::new("default").unwrap_or_else(|_| unreachable!("a legal namespace")),
            connect_timeout: Self::CONNECT_TIMEOUT,
            op_timeout: Self::OP_TIMEOUT,
            protocol: Protocol::default(),
            allow_eviction: false,
            wait_replicas: 0,
            recovery_delay: true,
            tls: TlsConfig::default(),
            node: None,
            is_importing: false,
            forbids_resp3: false,
        }
    }

    /// Validates the configuration without any I/O.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn validate(&self) -> Result<(), ConfigError> {
        PARAMS.check_timeouts(self.connect_timeout, self.op_timeout)?;
        if self.namespace.as_str().len() > Self::NAMESPACE_BYTES_MAX {
            return Err(PARAMS.bad_value("namespace", NAMESPACE));
        }
        if self.user.is_some() && self.password.is_none() {
            return Err(PARAMS.contradiction(
                "a user was given without a password: write redis://USER:PASSWORD@HOST (or redis://:PASSWORD@HOST for the default user), or give password_file",
            ));
        }
        if self.sentinel_user.is_some() && self.sentinel_password.is_none() {
            return Err(
                PARAMS.contradiction("sentinel_user needs sentinel_password_file or sentinel_password")
            );
        }
        if self.sentinel_password.is_some() && !matches!(self.address, Address::Sentinel { .. }) {
            return Err(PARAMS.contradiction(
                "Sentinel credentials were given, but the URL names no Sentinels: write \
                 redis+sentinel://HOST,HOST,HOST/NAME",
            ));
        }
        if let Address::Sentinel { sentinels, primary, .. } = &self.address
            && (sentinels.is_empty() || primary.is_empty())
        {
            return Err(PARAMS.contradiction(
                "a Sentinel URL needs the name of the primary: write redis+sentinel://HOST,HOST,HOST/NAME",
            ));
        }
        if let Address::Cluster { nodes, .. } = &self.address
            && (nodes.is_empty() || self.db != 0)
        {
            return Err(PARAMS.contradiction(
                "a cluster URL lists seed nodes, and a cluster has only one database: write \
                 redis+cluster://HOST,HOST,HOST",
            ));
        }
        self.tls.validate(&PARAMS, self.is_encrypted(), SCHEMES.tls)
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(
            self.address,
            Address::Tls { .. }
                | Address::Sentinel { encrypted: true, .. }
                | Address::Cluster { encrypted: true, .. }
        )
    }

    /// Whether names have slots.
    pub(crate) fn in_cluster(&self) -> bool {
        self.node.is_some() || matches!(self.address, Address::Cluster { .. })
    }

    /// The same with the login of the Sentinels.
    pub(crate) fn for_sentinels(&self) -> Self {
        let mut config = self.clone();
        if self.sentinel_password.is_some() {
            (config.user, config.password) = (self.sentinel_user.clone(), self.sentinel_password.clone());
        }
        config
    }

    /// The same for one node of a cluster.
    pub(crate) fn for_node(&self, node: &Node, is_importing: bool) -> Self {
        let (host, port) = (node.host.clone(), node.port);
        let address = match self.is_encrypted() {
            true => Address::Tls { host, port },
            false => Address::Tcp { host, port },
        };
        RedisConfig { address, node: Some(node.clone()), is_importing, ..self.clone() }
    }

    /// How to make streams to the server, or to whoever has to be asked for it first. Reads certificates and keys.
    pub(crate) fn transport(&self, context: &BackendContext) -> Result<Transport, ConfigError> {
        match &self.address {
            Address::Tcp { host, port } | Address::Tls { host, port } => {
                let fallbacks = self.node.as_ref().map_or(&[][..], |node| &node.fallbacks);
                self.transport_to(host, *port)?.with_fallbacks(fallbacks, context)
            }
            Address::Unix(path) => Ok(Transport::unix(&PARAMS, SCHEMES, path)),
            Address::Sentinel { sentinels: hosts, .. } | Address::Cluster { nodes: hosts, .. } => {
                let (host, port) = hosts.first().ok_or(PARAMS.contradiction("no host is named"))?;
                self.transport_to(host, *port)
            }
        }
    }

    /// The same for another server.
    pub(crate) fn transport_to(&self, host: &str, port: u16) -> Result<Transport, ConfigError> {
        if self.is_encrypted() {
            return Transport::tls(&PARAMS, SCHEMES, host, port, &self.tls);
        }
        Ok(Transport::tcp(&PARAMS, SCHEMES, host, port))
    }
}

/// For advice: whoever wrote `valkey://` understands it too.
pub(crate) const SCHEMES: Schemes = Schemes { plain: "redis://", tls: "rediss://" };

impl fmt::Debug for RedisConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisConfig")
            .field("address", &self.address)
            .field("login", &(self.user.is_some() || self.password.is_some()))
            .field("sentinel_login", &self.sentinel_password.is_some())
            .field("db", &self.db)
            .field("namespace", &self.namespace)
            .field("connect_timeout", &self.connect_timeout)
            .field("op_timeout", &self.op_timeout)
            .field("protocol", &self.protocol)
            .field("allow_eviction", &self.allow_eviction)
            .field("wait_replicas", &self.wait_replicas)
            .field("recovery_delay", &self.recovery_delay)
            .field("tls", &self.tls)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tcp() -> Address {
        Address::Tcp { host: "localhost".to_owned(), port: 6379 }
    }

    fn tls() -> Address {
        Address::Tls { host: "localhost".to_owned(), port: 6379 }
    }

    fn parse(address: Address, params: &[(&str, &str)]) -> Result<RedisConfig, ConfigError> {
        RedisConfig::from_params(address, None, params.iter().copied())
    }

    #[test]
    fn parameters_are_understood() {
        let config = parse(
            tcp(),
            &[
                ("namespace", "a/b"),
                ("op_timeout", "250ms"),
                ("protocol", "resp3"),
                ("db", "3"),
                ("allow_eviction", "1"),
                ("wait_replicas", "2"),
                ("recovery_delay", "0"),
            ],
        )
        .expect("legal");
        assert_eq!(config.namespace.as_str(), "a/b");
        assert_eq!(config.op_timeout, Duration::from_millis(250));
        assert_eq!((config.protocol, config.db, config.allow_eviction), (Protocol::Resp3, 3, true));
        assert_eq!((config.wait_replicas, config.recovery_delay), (2, false));
        assert_eq!(parse(tcp(), &[]).expect("legal").op_timeout, RedisConfig::OP_TIMEOUT);
    }

    #[test]
    fn what_cannot_work_is_refused() {
        for (name, value) in [
            ("namespace", ""),
            ("namespace", "a\nb"),
            ("op_timeout", "soon"),
            ("op_timeout", "0"),
            ("op_timeout", "61s"),
            ("connect_timeout", "99999999999999999999s"),
            ("protocol", "4"),
            ("db", "-1"),
            ("allow_eviction", "yes please"),
            ("wait_replicas", "all"),
        ] {
            assert!(
                matches!(parse(tcp(), &[(name, value)]), Err(ConfigError::BadValue { .. })),
                "{name}={value}"
            );
        }
        let unknown = parse(tcp(), &[("nmaespace", "x")]).expect_err("unknown");
        assert!(unknown.to_string().contains("did you mean \"namespace\"?"), "{unknown}");
        let long = "x".repeat(65);
        assert!(parse(tcp(), &[("namespace", &long)]).is_err());
        for params in
            [&[("tls_cert", "a")][..], &[("tls_key", "a")], &[("tls_insecure", "1"), ("tls_ca", "a")]]
        {
            assert!(matches!(parse(tls(), params), Err(ConfigError::Contradiction { .. })), "{params:?}");
        }
        assert!(matches!(parse(tcp(), &[("tls_ca", "a")]), Err(ConfigError::PlainWithTls { .. })));
        let no_password = RedisConfig::from_params(tcp(), Some(("u".into(), None)), [("db", "0")]);
        assert!(matches!(no_password, Err(ConfigError::Contradiction { .. })));
        for (host, primary) in [(Some(("h".to_owned(), 1)), ""), (None, "main")] {
            let (sentinels, primary) = (host.into_iter().collect(), primary.to_owned());
            let unnamed = parse(Address::Sentinel { sentinels, primary, encrypted: false }, &[]);
            assert!(matches!(unnamed, Err(ConfigError::Contradiction { .. })), "{unnamed:?}");
        }
        for (nodes, db) in [(vec![], "0"), (vec![("h".to_owned(), 1)], "1")] {
            let cluster = parse(Address::Cluster { nodes, encrypted: false }, &[("db", db)]);
            assert!(matches!(cluster, Err(ConfigError::Contradiction { .. })), "{cluster:?}");
        }
        let no_file = parse(tcp(), &[("password_file", "/nowhere/at/all")]);
        assert!(matches!(no_file, Err(ConfigError::BadFile { name: "password_file", .. })));
    }

    #[test]
    fn every_declared_parameter_is_read() {
        for name in RedisConfig::PARAMS {
            let result = parse(tls(), &[(name, "1")]);
            assert!(!matches!(result, Err(ConfigError::UnknownParam { .. })), "{name}");
        }
    }

    #[test]
    fn secrets_are_never_printed() {
        let login = Some(("someone".to_owned(), Some("hunter2".to_owned())));
        let config = RedisConfig::from_params(tcp(), login, [("db", "1")]).expect("legal");
        assert!(!format!("{config:?}").contains("hunter2"));
    }
}
