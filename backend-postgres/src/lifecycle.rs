//! Connecting a backend, and closing it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_backend_common::net::crypto_provider;
use leasehold_core::{BackendContext, BackendError, ErrorKind};

use crate::config::PARAMS;
use crate::conn::login::Purpose;
use crate::conn::session::{ADVISORY_SESSIONS, Session};
use crate::conn::tls::{Tunnel, sqlx_has_tls};
use crate::core::Store;
use crate::error::{ERRORS, behind_pooler};
use crate::{ConfigError, Host, Mode, Pooler, PostgresConfig, Secret};

/// How long closing waits for calls, logins, the listener and TLS relays to end in order.
const CLOSE_LIMIT: Duration = Duration::from_millis(250);
/// How long closing may spend on ending abandoned server processes.
const REAP_LIMIT: Duration = Duration::from_millis(400);

impl Store {
    /// Connects, looks at the server, and makes what is missing.
    pub(crate) async fn connect(
        mut config: PostgresConfig,
        context: BackendContext,
    ) -> Result<Arc<Self>, BackendError> {
        config.validate()?;
        config.apply_environment()?;
        if config.mode == Mode::Advisory && ADVISORY_SESSIONS.is_inherited(()) {
            let message = "the parent process had mode=advisory sessions open at the fork, and this process keeps their sockets, and so their locks, alive. Connect only after the fork, shut the parent's clients down before the fork, or use mode=rows";
            return Err(ERRORS.refused("connect", ErrorKind::ConfigInvalid, message));
        }
        if !crate::sys::HAS_UNIX_SOCKETS {
            refuse_unix_sockets(&config)?;
        }
        if has_tunnel(&config) {
            crypto_provider(&PARAMS)?;
        }
        if config.password.is_none() {
            // The client would take it from there by itself, and errors are searched for the one that is known here.
            config.password = std::env::var("PGPASSWORD").ok().map(Secret::new);
        }
        let may_fall_back = config.pooler == Pooler::None && config.mode == Mode::Rows;
        match Self::open(config.clone(), context.clone(), false).await {
            // A client cannot tell a pooler's mode. Explicit transactions are safe in each.
            Err(error) if may_fall_back && error.message() == behind_pooler() => {
                config.pooler = Pooler::Transaction;
                Self::open(config, context, true).await
            }
            opened => opened,
        }
    }

    async fn open(
        config: PostgresConfig,
        context: BackendContext,
        found_pooler: bool,
    ) -> Result<Arc<Self>, BackendError> {
        let store = Store::new(config, context, found_pooler);
        let limit = crate::conn::hosts::limit(&store.config) + store.config.op_timeout;
        let call = store.call_until("connect", store.now() + limit);
        // On the connection that the first attempt will take.
        let purpose = if store.config.mode == Mode::Advisory { Purpose::Lock } else { Purpose::Calls };
        {
            let ensuring = std::pin::pin!(crate::schema::ensure(call, &store, purpose));
            // Side by side, so that it costs no round trip. A lease then survives a server that fills up. If this
            // fails, it is tried again after the first grant.
            let renewals = std::pin::pin!(store.renewals.warm_up(&store.conn, call));
            match select(ensuring, renewals).await {
                Either::Left((ensured, renewals)) => {
                    ensured?;
                    store.context.timeout(store.config.op_timeout / 2, renewals).await;
                }
                Either::Right(((), ensuring)) => ensuring.await?,
            }
        }
        store.conn.tables_checked();
        Ok(store)
    }

    /// Ends all connections in order.
    pub(crate) async fn close(self: &Arc<Self>) {
        self.entries.flush(&self.context).await;
        self.conn.close();
        self.hub.close();
        self.bells.clear();
        self.sessions.close();
        self.overdue.clear();
        let pools = self.all_pools();
        pools.iter().for_each(|pool| pool.close());
        self.forget_pools();
        self.context.timeout(CLOSE_LIMIT, self.conn.unused()).await;
        pools.iter().for_each(|pool| pool.abort_logins());
        self.conn.abandoned.add_unanswered();
        if !self.conn.abandoned.all().is_empty() {
            let conn = Arc::clone(&self.conn);
            // A login ends them.
            let reaping = async move { drop(Session::open("close", &conn, Purpose::Calls).await) };
            let mut task = self.context.io().spawn(reaping);
            self.context.timeout(REAP_LIMIT, &mut task).await;
            task.abort();
        }
    }
}

fn has_tunnel(config: &PostgresConfig) -> bool {
    config.hosts.iter().any(|host| Tunnel::of(config, host).is_some())
}

/// Refuses a configuration that needs a Unix socket, to the server or for the TLS relay.
fn refuse_unix_sockets(config: &PostgresConfig) -> Result<(), ConfigError> {
    if config.hosts.iter().any(|host| matches!(host, Host::Unix { .. })) {
        return Err(PARAMS
            .place("Unix sockets are not supported on Windows: write postgres://USER@HOST:5432/DATABASE"));
    }
    if has_tunnel(config) && !sqlx_has_tls() {
        return Err(PARAMS.contradiction(
            "a build without ring has no TLS for PostgreSQL on Windows: enable the feature postgres (ring in leasehold-postgres), or use sslmode=disable on a trusted network",
        ));
    }
    if has_tunnel(config) {
        return Err(PARAMS.contradiction(
            "tls_ca, sslrootcert, PGSSLROOTCERT, root.crt and tls_server_name are not supported for PostgreSQL on Windows: add the authority to the system's certificate store, and use sslrootcert=system with the host name of the certificate",
        ));
    }
    Ok(())
}
