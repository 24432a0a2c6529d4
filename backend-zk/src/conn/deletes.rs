//! Sends the concurrent deletes of a session as one transaction, which costs the servers one log entry.
//!
//! The servers refuse a transaction as a whole, for example for one missing node. Its deletes are then sent one by one.
//!
//! A delete whose caller has given up must not be sent later: its path can be used again. The caller therefore cancels
//! it under the lock under which a batch is handed to the session's ordered connection.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};
use leasehold_backend_common::combine::Combiner;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use zookeeper_client::{Client, Error, MultiWriteError};

/// Path bytes and headers in one transaction, far below the servers' `jute.maxbuffer`.
const BYTES_MAX: usize = 16 * 1024;
const HEADER_BYTES: usize = 32;

struct Call {
    path: String,
    /// None if nothing was applied.
    reply: oneshot::Sender<Option<Result<(), Error>>>,
}

#[derive(Debug, Default)]
pub(crate) struct Deletes {
    combiner: Combiner<Call, 1>,
    sending: Mutex<()>,
}

/// A queued delete. Dropping it cancels the delete, unless it was sent.
struct Queued<'a> {
    deletes: &'a Deletes,
    replied: oneshot::Receiver<Option<Result<(), Error>>>,
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let _sending = self.deletes.sending.lock();
        self.replied.close();
    }
}

impl Deletes {
    /// Deletes one node.
    pub(crate) async fn delete(
        self: &Arc<Self>,
        io: &Handle,
        client: &Client,
        path: &str,
    ) -> Result<(), Error> {
        if let Some(_permit) = self.combiner.direct() {
            return client.delete(path, None).await;
        }
        let (reply, replied) = oneshot::channel();
        let mut queued = Queued { deletes: self, replied };
        if self.combiner.push(Call { path: path.to_owned(), reply }) {
            io.spawn(Arc::clone(self).send(client.clone()));
        }
        match (&mut queued.replied).await {
            Ok(Some(answer)) => answer,
            Ok(None) => client.delete(path, None).await,
            // The I/O thread has stopped.
            Err(_) => Err(Error::ConnectionLoss),
        }
    }

    /// Sends batches until the queue is empty.
    async fn send(self: Arc<Self>, client: Client) {
        loop {
            let mut multi = client.new_multi_writer();
            let (mut calls, committing) = {
                let (_sending, mut bytes) = (self.sending.lock(), 0);
                let fits = |call: &Call| {
                    let has_room = bytes < BYTES_MAX;
                    bytes += call.path.len() + HEADER_BYTES;
                    has_room
                };
                let Some(calls) = self.combiner.pop(|call| !call.reply.is_closed(), fits) else { return };
                let added = calls.iter().try_for_each(|call| multi.add_delete(&call.path, None));
                (calls, added.ok().map(|()| multi.commit()))
            };
            let answer = match committing {
                Some(committing) => {
                    // The session stays open while this task has its client, so the task ends with its last caller.
                    let abandoned = pin!(async {
                        for call in &mut calls {
                            call.reply.closed().await;
                        }
                    });
                    match select(pin!(committing), abandoned).await {
                        Either::Left((Ok(_), _)) => Some(Ok(())),
                        Either::Left((Err(MultiWriteError::RequestFailed { source }), _)) => {
                            Some(Err(source))
                        }
                        Either::Left((Err(MultiWriteError::OperationFailed { .. }), _))
                        | Either::Right(_) => None,
                    }
                }
                None => None,
            };
            calls.into_iter().for_each(|call| _ = call.reply.send(answer.clone()));
        }
    }
}
