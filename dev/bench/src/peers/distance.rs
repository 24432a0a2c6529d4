//! A server that is about 5 ms away.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use leasehold_testkit::proxy::{Direction, Framing, Proxy};

use crate::stats::percentile;

/// The proxy's timer and threads add about two milliseconds.
const DELAY: Duration = Duration::from_millis(3);
const SAMPLES: usize = 50;

pub(super) struct Distance(Proxy);

impl Distance {
    pub(super) fn to(server: SocketAddr) -> io::Result<Self> {
        let distance = Distance(Proxy::start(server, Framing::Reads)?);
        distance.delay(DELAY);
        Ok(distance)
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.0.addr()
    }

    /// A JVM needs many calls to warm up.
    pub(super) fn without_delay<T>(&self, work: impl FnOnce() -> T) -> T {
        self.delay(Duration::ZERO);
        let output = work();
        self.delay(DELAY);
        output
    }

    fn delay(&self, by: Duration) {
        self.0.latency(Direction::ToClient, by, Duration::ZERO);
    }
}

/// The median round trip of one byte, in milliseconds.
pub(super) fn round_trip_ms() -> io::Result<f64> {
    let listener = TcpListener::bind(("127.0.0.1", 0))?;
    let distance = Distance::to(listener.local_addr()?)?;
    let (mut client, (mut server, _)) = (TcpStream::connect(distance.address())?, listener.accept()?);
    let sample = |_| {
        let (began, mut byte) = (Instant::now(), [0]);
        client.write_all(&byte)?;
        server.read_exact(&mut byte)?;
        server.write_all(&byte)?;
        client.read_exact(&mut byte)?;
        Ok(began.elapsed().as_secs_f64() * 1e3)
    };
    Ok(percentile(&(0..SAMPLES).map(sample).collect::<io::Result<Vec<_>>>()?, 50))
}
