//! The configuration that etcd and ZooKeeper have in common.

/// Defines the configuration of a store with several endpoints and one login, and its `Endpoint`. The caller lists its own
/// fields with their defaults, and defines the constant `PORT`.
///
/// This is a macro because each store's configuration is a public type of its own, with public fields.
#[macro_export]
macro_rules! cluster_config {
    (
        $(#[$doc:meta])*
        pub struct $config:ident {
            $($(#[$field_doc:meta])* pub $field:ident: $kind:ty = $default:expr,)*
        }
    ) => {
        $(#[$doc])*
        #[derive(Clone)]
        #[non_exhaustive]
        pub struct $config {
            /// Where the servers listen for clients.
            pub endpoints: Vec<Endpoint>,
            /// Whether connections are encrypted.
            pub encrypted: bool,
            /// The user, where the servers require a login.
            pub user: Option<String>,
            /// The user's password.
            pub password: Option<$crate::Secret>,
            $($(#[$field_doc])* pub $field: $kind,)*
            /// Timeout of one connection attempt. Default 2 s.
            pub connect_timeout: std::time::Duration,
            /// Timeout of one request; an acquire is also limited to its ttl. Default 2 s.
            pub op_timeout: std::time::Duration,
            /// For encrypted connections.
            pub tls: $crate::TlsConfig,
        }

        /// Where one server listens.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Endpoint {
            /// Name or address of the host; an IPv6 address without brackets.
            pub host: String,
            /// The port for clients.
            pub port: u16,
        }

        impl Endpoint {
            fn of((host, port): (String, Option<u16>)) -> Self {
                Endpoint { host, port: port.unwrap_or($config::PORT) }
            }

            /// `host:port`, as a URL has it.
            pub(crate) fn authority(&self) -> String {
                let Endpoint { host, port } = self;
                if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
            }
        }

        impl $config {
            /// Default of [`Self::connect_timeout`].
            pub const CONNECT_TIMEOUT: std::time::Duration = $crate::timeout::CONNECT;
            /// Default of [`Self::op_timeout`].
            pub const OP_TIMEOUT: std::time::Duration = $crate::timeout::OP;
            /// Maximum timeout: beyond it, a caller should retry instead.
            pub const TIMEOUT_MAX: std::time::Duration = $crate::timeout::MAX;
            /// Minimum timeout: below it, a healthy network appears to be down.
            pub const TIMEOUT_MIN: std::time::Duration = $crate::timeout::MIN;
            /// Maximum number of endpoints, well above any practical number of servers.
            pub const ENDPOINTS_MAX: usize = 32;

            /// The defaults for the servers at `endpoints`.
            pub fn new(endpoints: impl IntoIterator<Item = Endpoint>) -> Self {
                Self {
                    endpoints: endpoints.into_iter().collect(),
                    encrypted: false,
                    user: None,
                    password: None,
                    $($field: $default,)*
                    connect_timeout: Self::CONNECT_TIMEOUT,
                    op_timeout: Self::OP_TIMEOUT,
                    tls: $crate::TlsConfig::default(),
                }
            }

            /// Applies a parameter that is not special to this store.
            fn set_common(&mut self, param: &$crate::Param<String>) -> Result<(), $crate::ConfigError> {
                match param.name() {
                    "connect_timeout" => self.connect_timeout = param.time()?,
                    "op_timeout" => self.op_timeout = param.time()?,
                    "password_file" => self.password = Some(param.password_file()?),
                    _ => self.tls.set(param)?,
                }
                Ok(())
            }
        }

        impl std::fmt::Debug for $config {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($config))
                    .field("endpoints", &self.endpoints)
                    .field("encrypted", &self.encrypted)
                    .field("login", &self.user.is_some())
                    $(.field(stringify!($field), &self.$field))*
                    .field("connect_timeout", &self.connect_timeout)
                    .field("op_timeout", &self.op_timeout)
                    .field("tls", &self.tls)
                    .finish()
            }
        }
    };
}
