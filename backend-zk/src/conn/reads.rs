//! Reads of one node, for which a missing node is an answer and no failure.

use futures_util::future::join;
use leasehold_core::BootTime;
use zookeeper_client::{Client, Error, Stat};

use crate::conn::link::Link;
use crate::error::{Does, Failure};

/// How old the state that a read sees may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// As the session's server has it, which may lag behind the leader.
    Local,
    /// Not older than the call.
    Synced,
}

impl Read {
    /// Sends `read` of `path`, directly behind its sync if it needs one, so that both share a round trip.
    pub(crate) async fn send<T, F>(
        self,
        client: &Client,
        path: &str,
        read: impl FnOnce() -> F + Send,
    ) -> Result<Option<T>, Error>
    where
        F: Future<Output = Result<T, Error>> + Send,
    {
        let answer = if self == Read::Synced {
            let (synced, answer) = join(client.sync(path), read()).await;
            synced.and(answer)
        } else {
            read().await
        };
        answer.map(Some).or_else(|error| if error == Error::NoNode { Ok(None) } else { Err(error) })
    }
}

impl Link {
    /// The data of a node; none if it is missing.
    pub(crate) async fn data(
        &self,
        op: &'static str,
        client: &Client,
        path: &str,
        read: Read,
        give_up: BootTime,
    ) -> Result<Option<(Vec<u8>, Stat)>, Failure> {
        self.call(op, Does::Read, give_up, read.send(client, path, || client.get_data(path))).await
    }

    /// The children of a node, of which a missing one has none.
    pub(crate) async fn children(
        &self,
        op: &'static str,
        client: &Client,
        path: &str,
        read: Read,
        give_up: BootTime,
    ) -> Result<Vec<String>, Failure> {
        let listing = read.send(client, path, || client.list_children(path));
        Ok(self.call(op, Does::Read, give_up, listing).await?.unwrap_or_default())
    }
}
