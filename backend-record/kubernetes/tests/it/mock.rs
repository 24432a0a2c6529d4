//! A server on loopback that keeps what is put, and compares nothing.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};

/// The server's clock, which stands still.
pub(crate) const NOW: &str = "2026-01-01T00:10:00.000000Z";

#[derive(Default)]
pub(crate) struct State {
    pub(crate) leases: HashMap<String, Value>,
    pub(crate) puts: usize,
    /// The status of every PUT, if they are to fail.
    pub(crate) failure: Option<u16>,
    /// The message of that failure.
    pub(crate) reason: Option<&'static str>,
    pub(crate) hides_date: bool,
    /// Lines to add to each response's head.
    pub(crate) headers: &'static str,
    /// How long the next responses take, from the last to the first.
    pub(crate) delays: Vec<Duration>,
    /// How many pages of lists were requested.
    pub(crate) lists: usize,
    /// The only token that is accepted. `None` accepts everybody.
    pub(crate) token: Option<String>,
    /// That of the last request.
    pub(crate) last_token: String,
}

pub(crate) struct Mock {
    pub(crate) addr: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Mock {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let mock = Mock { addr: listener.local_addr().expect("an address"), state: Arc::default() };
        let state = Arc::clone(&mock.state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&state);
                std::thread::spawn(move || answer(&stream, &state));
            }
        });
        mock
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under it")
    }
}

fn answer(mut stream: &TcpStream, state: &Mutex<State>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let head: Vec<_> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    let (method, path) = head.first()?.strip_suffix(" HTTP/1.1")?.split_once(' ')?;
    let (name, mut state) = (path.rsplit('/').next()?.to_owned(), state.lock().ok()?);
    state.puts += usize::from(method == "PUT");
    let token = head.iter().find_map(|line| line.strip_prefix("authorization: Bearer ")).unwrap_or("");
    state.last_token = token.to_owned();
    let is_rejected = state.token.as_deref().is_some_and(|accepted| accepted != token);
    let (status, reply) = match (method, state.failure, state.leases.get(&name).cloned()) {
        _ if is_rejected => (401, json!({"message": "Unauthorized"})),
        ("PUT", Some(status), _) => (status, json!({"message": state.reason.unwrap_or("planted")})),
        ("PUT", ..) => {
            let mut lease: Value = serde_json::from_slice(&body).ok()?;
            lease["metadata"]["uid"] = "1".into();
            lease["metadata"]["resourceVersion"] = state.puts.to_string().into();
            state.leases.insert(name, lease.clone());
            (200, lease)
        }
        _ if path.contains("leases?labelSelector") => {
            state.lists += 1;
            let start = name.rsplit_once("continue=")?.1.parse().unwrap_or(0);
            let items: Vec<_> = state.leases.values().skip(start).take(500).collect();
            let next =
                if start + 500 < state.leases.len() { (start + 500).to_string() } else { String::new() };
            (200, json!({"items": items, "metadata": {"continue": next}}))
        }
        (_, _, Some(lease)) => (200, lease),
        _ => (404, json!({"details": {"kind": "leases"}})),
    };
    let now = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(1_767_226_200));
    let date = if state.hides_date { String::new() } else { format!("date: {now}\r\n") };
    let (reply, headers, delay) = (reply.to_string(), state.headers, state.delays.pop().unwrap_or_default());
    drop(state);
    std::thread::sleep(delay);
    let head = format!(
        "HTTP/1.1 {status} X\r\n{date}{headers}connection: close\r\ncontent-length: {}\r\n\r\n",
        reply.len()
    );
    stream.write_all((head + &reply).as_bytes()).ok()
}
