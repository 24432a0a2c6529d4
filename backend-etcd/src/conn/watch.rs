//! Opens watches.

use std::sync::Arc;

use etcd_client::{Event, EventType, ResponseHeader, WatchOptions, WatchResponse, WatchStream};
use leasehold_backend_common::call::Call;

use crate::conn::link::{Headed, Link};
use crate::error::{Does, Failure};

/// A watch that was asked for, and what came first.
struct Opened {
    stream: WatchStream,
    first: Option<WatchResponse>,
    conn: u64,
}

impl Headed for Opened {
    fn header(&self) -> Option<&ResponseHeader> {
        self.first.as_ref()?.header()
    }
}

/// Whether an event deletes a record or replaces it by another, which shows only with the previous value. A renewal writes
/// the same record.
pub(crate) fn ends_record(event: &Event) -> bool {
    event.event_type() == EventType::Delete
        || event.prev_kv().zip(event.kv()).is_some_and(|(old, new)| old.value() != new.value())
}

/// Opens a watch; returns it with its first message and the connection that it is on.
pub(crate) async fn open_watch(
    link: &Arc<Link>,
    key: &str,
    options: WatchOptions,
    call: Call<'_>,
) -> Result<(WatchStream, Option<WatchResponse>, u64), Failure> {
    let opening = link.ask(Does::Read, call, |conn| {
        let (mut watches, conn) = (conn.client.watch_client(), conn.id);
        let (key, options) = (key.to_owned(), options.clone());
        async move {
            let mut stream = watches.watch(key, Some(options)).await?;
            let first = stream.message().await?;
            Ok(Opened { stream, first, conn })
        }
    });
    let Opened { stream, first, conn } = opening.await?.value;
    Ok((stream, first, conn))
}
