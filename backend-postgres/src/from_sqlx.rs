//! A configuration from the sqlx objects that an application already has.

use std::path::PathBuf;

use leasehold_core::{Error, LeaseClient, Watchdog};
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions, PgPool};

use crate::config::PARAMS;
use crate::{ConfigError, Host, PostgresBackend, PostgresConfig};

impl PostgresConfig {
    /// The server, login and TLS settings of `pool`.
    ///
    /// The backend borrows no connection from the pool: a renewal must not wait behind the application's queries.
    ///
    /// ```no_run
    /// # async fn example(pool: sqlx::PgPool) -> Result<(), leasehold_core::Error> {
    /// let client = leasehold_postgres::PostgresConfig::from_pool(&pool)?.client().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`PostgresConfig::from_options`].
    pub fn from_pool(pool: &PgPool) -> Result<Self, ConfigError> {
        Self::from_options(&pool.connect_options())
    }

    /// The server, login and TLS settings of `options`.
    ///
    /// # Errors
    /// [`ConfigError`] for a certificate or key that is held in memory instead of a file, and as
    /// [`PostgresConfig::validate`].
    pub fn from_options(options: &PgConnectOptions) -> Result<Self, ConfigError> {
        let (name, port) = (options.get_host(), options.get_port());
        let socket =
            options.get_socket().cloned().or_else(|| name.starts_with('/').then(|| PathBuf::from(name)));
        let host = match socket {
            Some(dir) => Host::Unix { dir, port },
            None => Host::Tcp { host: name.trim_matches(['[', ']']).to_owned(), port },
        };
        // sqlx reveals the password and certificates only in a URL, and panics if a host or user does not fit into one.
        let mut url = options.clone().host("host").username("user").to_url_lossy();
        let mut params = Vec::new();
        for (key, value) in url.query_pairs() {
            match (&*key, value.strip_prefix("file: ")) {
                ("sslmode", _) => params.push((key.to_string(), value.to_string())),
                ("hostaddr", _) if matches!(host, Host::Tcp { .. }) => {
                    params.push((key.to_string(), value.to_string()))
                }
                ("sslrootcert" | "sslcert" | "sslkey", Some(file)) => {
                    params.push((key.to_string(), file.to_owned()))
                }
                ("sslrootcert" | "sslcert" | "sslkey", None) if !value.is_empty() => {
                    return Err(PARAMS.contradiction(
                        "the connect options hold a certificate or key in memory: give it as a file",
                    ));
                }
                _ => {}
            }
        }
        let startup =
            [("application_name", options.get_application_name()), ("options", options.get_options())];
        params
            .extend(startup.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned()))));
        // The password is percent-encoded, and the query parser decodes that.
        let encoded = url.password().map(|password| format!("password={password}"));
        url.set_query(encoded.as_deref());
        let password = url.query_pairs().next().map(|(_, password)| password.into_owned());
        let login = (options.get_username().to_owned(), password);
        Self::from_params(vec![host], options.get_database().map(str::to_owned), Some(login), params)
    }

    /// Connects, and returns a client on the process-wide watchdog. It refuses to acquire in the target of an unfinished
    /// migration.
    ///
    /// # Errors
    /// As [`PostgresBackend::connect`] and [`Watchdog::global`].
    pub async fn client(self) -> Result<LeaseClient, Error> {
        self.client_with_min_epoch(0).await
    }

    /// As [`PostgresConfig::client`], with the `min_epoch` that `leasehold migrate finish` or `leasehold epoch raise` printed.
    ///
    /// # Errors
    /// As [`PostgresConfig::client`] and [`LeaseClient::open`].
    pub async fn client_with_min_epoch(self, min_epoch: u64) -> Result<LeaseClient, Error> {
        let watchdog = Watchdog::global()?;
        let backend = PostgresBackend::connect(self, watchdog.context()).await?;
        Ok(LeaseClient::open(backend, &watchdog, min_epoch).await?)
    }
}
