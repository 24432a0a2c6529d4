//! Connecting a backend, and closing it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_core::{BackendContext, BackendError};

use crate::conn::login::Purpose;
use crate::conn::session::Session;
use crate::core::Store;
use crate::error::behind_pooler;
use crate::lease::upkeep;
use crate::{Mode, Pooler, PostgresConfig, Secret};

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
        crate::sys::refuse_unsupported(&config)?;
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
        let give_up = store.now() + crate::conn::hosts::limit(&store.config) + store.config.op_timeout;
        // On the connection that the first attempt will take.
        let purpose = if store.config.mode == Mode::Advisory { Purpose::Lock } else { Purpose::Calls };
        {
            let ensuring = std::pin::pin!(crate::schema::ensure("connect", &store, purpose, give_up));
            // Side by side, so that it costs no round trip. A lease then survives a server that fills up. If this
            // fails, it is tried again after the first grant.
            let renewals = std::pin::pin!(async {
                if let Ok(taken) = store.renewals.take("connect", &store.conn, give_up).await {
                    taken.put_back();
                }
            });
            match select(ensuring, renewals).await {
                Either::Left((ensured, renewals)) => {
                    ensured?;
                    select(renewals, store.context.sleep_until(store.now() + store.config.op_timeout / 2))
                        .await;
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
        upkeep::before_close(self).await;
        self.conn.close();
        self.hub.close();
        self.sessions.close();
        self.overdue.clear();
        let pools = self.all_pools();
        pools.iter().for_each(|pool| pool.close());
        self.forget_pools();
        select(std::pin::pin!(self.conn.unused()), self.context.sleep_until(self.now() + CLOSE_LIMIT)).await;
        pools.iter().for_each(|pool| pool.abort_logins());
        self.conn.abandoned.add_unanswered();
        if !self.conn.abandoned.all().is_empty() {
            let conn = Arc::clone(&self.conn);
            // A login ends them.
            let reaping = self
                .context
                .io()
                .spawn(async move { drop(Session::open("close", &conn, Purpose::Calls).await) });
            let task = reaping.abort_handle();
            select(reaping, self.context.sleep_until(self.now() + REAP_LIMIT)).await;
            task.abort();
        }
    }
}
