//! How a connection to one host is made: startup parameters and TLS.

use std::fmt::Write as _;

use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use crate::conn::connector::Connector;
use crate::conn::settings::session_settings;
use crate::{Host, Pooler, PostgresConfig, SslMode};

/// What a connection is for, as an operator sees it in `pg_stat_activity`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Whatever a caller asks.
    Calls,
    /// Renewals. The clean-up of an abandoned acquire may borrow it.
    Renewals,
    /// Notifications.
    Waiting,
    /// One lease.
    Lock,
}

impl Purpose {
    pub(crate) fn application(self) -> &'static str {
        match self {
            Purpose::Calls => "leasehold calls",
            Purpose::Renewals => "leasehold renewals",
            Purpose::Waiting => "leasehold waiting",
            Purpose::Lock => "leasehold lock",
        }
    }
}

/// Connects to `host` through `connect`, which is given the options and opens one connection with them.
pub(crate) async fn log_in<T, F: Future<Output = Result<T, sqlx::Error>>>(
    conn: &Connector,
    host: &Host,
    purpose: Purpose,
    mark: &str,
    connect: impl FnOnce(PgConnectOptions) -> F,
) -> Result<T, sqlx::Error> {
    let config = &conn.config;
    let options = options(config, host, purpose, mark)?;
    match crate::conn::tls::Tunnel::of(config, host) {
        Some(tunnel) => tunnel.connect(options, conn.in_use(), connect).await,
        None => connect(options).await,
    }
}

fn options(
    config: &PostgresConfig,
    host: &Host,
    purpose: Purpose,
    mark: &str,
) -> Result<PgConnectOptions, sqlx::Error> {
    let ssl_mode = match config.ssl_mode_of(host) {
        SslMode::Disable => PgSslMode::Disable,
        SslMode::Prefer => PgSslMode::Prefer,
        SslMode::Require => PgSslMode::Require,
        // sqlx verifies only against the system's roots, which need the name too.
        SslMode::VerifyCa | SslMode::VerifyFull => PgSslMode::VerifyFull,
    };
    // What is not set here comes from libpq's variables: PGPASSWORD, PGSSLCERT, PGSSLKEY, PGOPTIONS.
    let options = match &config.options {
        None => PgConnectOptions::new_without_pgpass(),
        // sqlx takes free-form options only from a URL. The empty password keeps it from reading ~/.pgpass.
        Some(text) => {
            let mut url = String::from("postgres://?password=&options=");
            text.bytes().for_each(|byte| _ = write!(url, "%{byte:02x}"));
            url.parse()?
        }
    };
    let mut options = options
        .username(&config.user)
        .database(&config.database)
        .ssl_mode(ssl_mode)
        // Only the system's roots: any other authority is the tunnel's business.
        .ssl_root_cert_from_pem(Vec::new())
        .application_name(config.application_name.as_deref().unwrap_or(purpose.application()))
        .extra_float_digits(None)
        .disable_statement_logging();
    options = match host {
        Host::Tcp { host, port } => options.host(host).port(*port),
        Host::Unix { dir, port } => options.socket(dir).port(*port),
    };
    if let Some(address) = host.address() {
        // Otherwise sqlx would connect to PGHOSTADDR.
        options = options.hostaddr(address);
    }
    if let Some(password) = &config.password {
        options = options.password(password.current().expose());
    }
    if let (Some(cert), Some(key)) = (&config.tls.cert, &config.tls.key) {
        options = options.ssl_client_cert(cert).ssl_client_key(key);
    }
    Ok(match config.pooler {
        // After the user's options, so that these win.
        Pooler::None => options.options([("leasehold.session", mark)]).options(session_settings(config)),
        Pooler::Session | Pooler::Transaction => options,
    })
}
