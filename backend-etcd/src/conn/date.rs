//! The servers' wall clock: what a client's is compared with where no tokens tell of the time.
//!
//! No call of etcd tells it. But servers also speak HTTP/1 on the port for clients, where every answer has a date.
//!
//! What can go wrong, and where it is handled:
//! * Nobody answers in HTTP/1: a proxy passes calls alone, or the servers have another port for it
//!   (`--listen-client-http-urls`). Then the time is not known, and nobody waits for it for long.

use std::time::{Duration, UNIX_EPOCH};

use leasehold_backend_common::call::Call;
use leasehold_backend_common::net::Transport;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use crate::config::{PARAMS, URLS};
use crate::conn::link::Link;

/// How long the question may take, and never more than a quarter of its call: a server that is there answers at once.
const WITHIN: Duration = Duration::from_millis(500);
/// How much of an answer is read.
const ANSWER_MAX: u64 = 4_096;

/// The wall clock of the member that is asked now, in microseconds since 1970; none where it is not told.
pub(crate) async fn servers_clock(link: &Link, call: Call<'_>) -> Option<u64> {
    let (config, endpoint) = (&link.config, link.members.endpoint()?);
    let transport = if config.encrypted {
        Transport::tls(&PARAMS, URLS, &endpoint.host, endpoint.port, &config.tls).ok()?
    } else {
        Transport::tcp(&PARAMS, URLS, &endpoint.host, endpoint.port)
    };
    let question =
        format!("GET /version HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", endpoint.authority());
    let op = call.op();
    let asking = async move {
        let mut stream = transport.connect(op).await.ok()?;
        stream.write_all(question.as_bytes()).await.ok()?;
        stream.flush().await.ok()?;
        let mut lines = BufReader::new(stream.take(ANSWER_MAX)).lines();
        // An empty line ends the headers.
        while let Some(line) = lines.next_line().await.ok()?.filter(|line| !line.is_empty()) {
            if let Some(date) = date_in(&line) {
                return Some(date);
            }
        }
        None
    };
    let limit = WITHIN.min(call.first_deadline().since(link.now()) / 4);
    link.context.timeout(limit, link.on_io(op, asking)).await?.ok()?
}

/// The date in a header, in microseconds since 1970.
fn date_in(header: &str) -> Option<u64> {
    let (_, date) = header.split_once(':').filter(|(name, _)| name.eq_ignore_ascii_case("date"))?;
    let date = httpdate::parse_http_date(date.trim()).ok()?;
    u64::try_from(date.duration_since(UNIX_EPOCH).ok()?.as_micros()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_is_read_from_its_header_alone() {
        assert_eq!(date_in("Date: Sun, 06 Nov 1994 08:49:37 GMT"), Some(784_111_777_000_000));
        assert_eq!(date_in("date:Sun, 06 Nov 1994 08:49:37 GMT"), Some(784_111_777_000_000));
        for other in ["Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT", "Date: soon", "HTTP/1.1 200 OK", ""] {
            assert_eq!(date_in(other), None, "{other}");
        }
    }
}
