//! A way to the plain server on which every write is refused with an error code.
//!
//! The link replaces each write with one that the server refuses as malformed, and then changes the code of that refusal.

use std::net::SocketAddr;
use std::sync::Arc;

use leasehold_conformance::{OverTcp, Trouble, TroubledServer};
use leasehold_core::{BackendContext, BackendError, LeaseBackend, async_trait};
use leasehold_testkit::proxy::{Framing, Proxy, When};

use super::Zk;

/// The operations create, delete, setData, multi, create2, createContainer and createTTL.
const WRITES: [i32; 7] = [1, DELETE, 5, 14, 15, 19, 21];
const DELETE: i32 = 2;
const BAD_ARGUMENTS: i32 = -8;
const THROTTLED: i32 = -127;
const UNASSIGNED: i32 = -199;
/// A request begins with its ID and operation, and a reply with that ID, a zxid and the error code.
const OPERATION_AT: usize = 4;
const ERROR_AT: usize = 12;

pub(crate) struct Troubled {
    store: Zk,
    /// Between the client and `requests`. Its rule stays, so that it also meets a refusal that is under way at the end.
    replies: Proxy,
    requests: Proxy,
}

impl Troubled {
    pub(crate) fn start(store: Zk, trouble: Trouble) -> Result<Self, String> {
        let requests = Proxy::start(OverTcp::server(&store), Framing::Reads).map_err(|e| e.to_string())?;
        let replies = Proxy::start(requests.addr(), Framing::Reads).map_err(|e| e.to_string())?;
        let code = if trouble == Trouble::Throttling { THROTTLED } else { UNASSIGNED };
        replies.rewrite(When::reply(), move |bytes| {
            change_messages(bytes, |reply| {
                if number_at(reply, ERROR_AT) == Some(BAD_ARGUMENTS) {
                    reply[ERROR_AT..][..4].copy_from_slice(&code.to_be_bytes());
                }
            });
        });
        Ok(Troubled { store, replies, requests })
    }
}

fn number_at(bytes: &[u8], at: usize) -> Option<i32> {
    Some(i32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Applies `change` to each whole message with a positive ID, which handshakes, pings and notifications lack.
fn change_messages(bytes: &mut Vec<u8>, change: impl Fn(&mut Vec<u8>)) {
    let (mut rest, mut changed) = (&bytes[..], Vec::new());
    while let Some((message, after)) =
        number_at(rest, 0).and_then(|length| rest[4..].split_at_checked(length.try_into().ok()?))
    {
        let mut message = message.to_vec();
        if number_at(&message, 0) > Some(0) {
            change(&mut message);
        }
        changed.extend((message.len() as u32).to_be_bytes());
        changed.extend(message);
        rest = after;
    }
    changed.extend(rest);
    *bytes = changed;
}

/// Turns a write into the deletion of a path without a slash.
fn spoil(request: &mut Vec<u8>) {
    if number_at(request, OPERATION_AT).is_some_and(|operation| WRITES.contains(&operation)) {
        let (path, any_version) = (b"\0\0\0\x01x", (-1_i32).to_be_bytes());
        request.truncate(OPERATION_AT);
        request.extend([&DELETE.to_be_bytes()[..], path, &any_version].concat());
    }
}

#[async_trait]
impl OverTcp for Troubled {
    fn server(&self) -> SocketAddr {
        self.replies.addr()
    }

    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.store.connect_at(context, addr).await
    }
}

#[async_trait]
impl TroubledServer for Troubled {
    async fn begin(&self) -> Result<(), String> {
        self.requests.rewrite(When::request(), |bytes| change_messages(bytes, spoil));
        Ok(())
    }

    async fn end(&self) -> Result<(), String> {
        self.requests.heal();
        Ok(())
    }
}
