//! An HTTP relay in front of an object store that can deny, throttle or fail every request, as a gateway does.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_conformance::Trouble;
use leasehold_conformance::endurance::{Condition, Misconduct};
use parking_lot::Mutex;

/// Longer than a client's own pauses between its first retries.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// How the relay answers in place of the server.
#[derive(Clone, Copy)]
enum Refusal {
    Denial,
    Throttling,
    UnknownError,
}

#[derive(Default)]
struct State {
    refusal: Option<Refusal>,
    /// Requests that lack this text are denied.
    required: String,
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
        let refusal = if condition == Condition::Throttling { Refusal::Throttling } else { Refusal::Denial };
        *self.state.lock() = State { refusal: Some(refusal), ..State::default() };
    }

    /// For new credentials, it denies requests that lack `credential`, also after [`Front::end`].
    pub(crate) fn begin_trouble(&self, trouble: Trouble, credential: &str) {
        let mut state = self.state.lock();
        match trouble {
            Trouble::NewCredentials => credential.clone_into(&mut state.required),
            Trouble::Throttling => state.refusal = Some(Refusal::Throttling),
            _ => state.refusal = Some(Refusal::UnknownError),
        }
    }

    pub(crate) fn end(&self) -> Misconduct {
        let mut state = self.state.lock();
        state.refusal = None;
        std::mem::take(&mut state.seen)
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
        let refusal = {
            let mut state = state.lock();
            state.seen.early_requests += u64::from(Instant::now() < quiet_until);
            let is_denied = !String::from_utf8_lossy(&request).contains(&state.required);
            state.refusal.or(is_denied.then_some(Refusal::Denial))
        };
        let head = match refusal {
            None => {
                server.write_all(&request)?;
                continue;
            }
            Some(Refusal::Throttling) => {
                quiet_until = Instant::now() + RETRY_AFTER;
                format!("429 Too Many Requests\r\nretry-after: {}", RETRY_AFTER.as_secs())
            }
            Some(Refusal::Denial) => "403 Forbidden".to_owned(),
            Some(Refusal::UnknownError) => "424 Failed Dependency".to_owned(),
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
