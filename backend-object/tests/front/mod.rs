//! An HTTP relay in front of an object store that can deny or throttle every request, as a gateway does.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_conformance::endurance::{Condition, Misconduct};
use parking_lot::Mutex;

/// Longer than a client's own pauses between its first retries.
const RETRY_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
struct State {
    condition: Option<Condition>,
    seen: Misconduct,
}

pub(crate) struct Front {
    pub(crate) addr: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Front {
    pub(crate) fn start(server: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let front = Front { addr: listener.local_addr()?, state: Arc::default() };
        let state = Arc::clone(&front.state);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = Arc::clone(&state);
                std::thread::spawn(move || relay(&client, server, &state));
            }
        });
        Ok(front)
    }

    /// Answers every request with 429 for [`Condition::Throttling`], and otherwise with 403.
    pub(crate) fn begin(&self, condition: Condition) {
        *self.state.lock() = State { condition: Some(condition), seen: Misconduct::default() };
    }

    pub(crate) fn end(&self) -> Misconduct {
        std::mem::take(&mut *self.state.lock()).seen
    }
}

fn relay(client: &TcpStream, server: SocketAddr, state: &Mutex<State>) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut from, mut to) = (&server, client);
            let _ = io::copy(&mut from, &mut to);
            let _ = client.shutdown(Shutdown::Both);
        });
        let _ = pass_requests(client, &server, state);
        let _ = server.shutdown(Shutdown::Write);
    });
    Ok(())
}

/// Runs until a connection ends. A client awaits each response, so a refusal never meets one of the server.
fn pass_requests(mut client: &TcpStream, mut server: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let (mut requests, mut quiet_until) = (BufReader::new(client), Instant::now());
    loop {
        let request = read_request(&mut requests)?;
        let condition = {
            let mut state = state.lock();
            state.seen.early_requests += u64::from(Instant::now() < quiet_until);
            state.condition
        };
        let head = match condition {
            None => {
                server.write_all(&request)?;
                continue;
            }
            Some(Condition::Throttling) => {
                quiet_until = Instant::now() + RETRY_AFTER;
                format!("429 Too Many Requests\r\nretry-after: {}", RETRY_AFTER.as_secs())
            }
            Some(_) => "403 Forbidden".to_owned(),
        };
        client.write_all(format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n").as_bytes())?;
    }
}

/// The head and the body of one request.
fn read_request(from: &mut BufReader<&TcpStream>) -> io::Result<Vec<u8>> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if from.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    from.read_exact(&mut body)?;
    Ok([head.into_bytes(), body].concat())
}
