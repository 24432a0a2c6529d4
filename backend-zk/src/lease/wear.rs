//! A directory whose sequence counter is used up.
//!
//! The counter stops at 2³¹ - 1, and from there all nodes have the same number. No node that close to the end holds or waits. The
//! queue therefore drains, and the empty directory is deleted, which resets the counter.

use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, LeaseName};

use crate::conn::session::Session;
use crate::core::Store;
use crate::error::Failure;
use crate::keys::{NOTE, Place};
use crate::lease::decide::Line;

/// The unit test reaches it with a real server.
const SEQUENCE_END: i32 = if cfg!(test) { 8 } else { i32::MAX - (1 << 16) };

impl Place {
    /// Concurrent creates at the end of the counter get negative numbers.
    pub(crate) fn is_worn(self) -> bool {
        !(0..SEQUENCE_END).contains(&self.sequence)
    }
}

impl Store {
    /// Deletes the directory if `line` shows no holder and no waiter in it.
    pub(crate) async fn renew_directory(
        &self,
        session: &Session,
        name: &LeaseName,
        line: &Line,
        call: Call<'_>,
    ) -> Result<(), BackendError> {
        if !line.is_free() {
            return Ok(());
        }
        let dir = self.keys.dir(name);
        for path in [format!("{dir}/{NOTE}"), dir] {
            match self.delete(session, &path, call).await {
                Ok(()) | Err(Failure::NoNode | Failure::NotEmpty) => {}
                Err(failure) => return Err(failure.into_error(call.op())),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use leasehold_conformance::fixtures::{TTL, grant, name, refusal, release};
    use leasehold_core::{LeaseClient, Settings, Wait, Watchdog};
    use leasehold_testkit::zk::ZkOptions;

    use super::*;
    use crate::{Endpoint, ZkBackend, ZkConfig};

    #[tokio::test]
    async fn no_node_at_the_end_of_the_counter_holds_and_the_directory_is_renewed() {
        let server = ZkOptions::new().start().expect("a server");
        let watchdog = Watchdog::start().expect("a watchdog");
        let mut config =
            ZkConfig::new([Endpoint { host: "127.0.0.1".to_owned(), port: server.addr().port() }]);
        (config.connect_timeout, config.op_timeout) = (Duration::from_secs(20), Duration::from_secs(20));
        let backend = ZkBackend::connect(config, watchdog.context()).await.expect("connect");
        let (client, name) = (LeaseClient::new(backend.clone(), &watchdog), name("n"));
        let settings = Settings::new().ttl(TTL);
        let mut last = None;
        for _ in 0..SEQUENCE_END * 2 {
            let held = grant(&backend, "n", TTL).await;
            assert!(Some(held.token) > last.replace(held.token));
            let entry = backend.store.table.entry(crate::keys::Tag::of(&held.owner), &name).expect("held");
            assert!(!entry.place.is_worn(), "{:?}", entry.place);
            refusal(&backend, "n", TTL).await;
            let releasing = async {
                tokio::time::sleep(Duration::from_millis(20)).await;
                release(&backend, &held).await
            };
            let (next, _) = tokio::join!(client.acquire(&name, &settings, Wait::AtMost(TTL)), releasing);
            next.expect("the waiter is granted").release().await.expect("released");
        }
    }
}
