//! A small blob service and the services that issue tokens, on the loopback address. It checks no signature.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Fault {
    #[default]
    None,
    Ignores(&'static str),
    /// Applies a write, and closes the connection in the middle of the response.
    CutsWrites,
    /// Applies a write, and answers with this status and code.
    FailsWrites(u16, &'static str),
    /// Answers requests of this method with this status and code.
    Answers(&'static str, u16, &'static str),
    /// Answers every list with this.
    Lists(&'static str),
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) headers: HashMap<String, String>,
    pub(crate) body: String,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) fault: Fault,
    /// ETags and contents, by path.
    pub(crate) blobs: BTreeMap<String, (String, String)>,
    pub(crate) requests: Vec<Request>,
    pub(crate) connections: usize,
    /// Lines to add to each response's head.
    pub(crate) headers: &'static str,
    /// The time in `Date`, instead of the current one.
    pub(crate) date: Option<SystemTime>,
    /// The token that it issues, and for how many seconds.
    pub(crate) token: (&'static str, u64),
}

pub(crate) struct Mock {
    pub(crate) endpoint: String,
    state: Arc<Mutex<State>>,
}

impl Mock {
    pub(crate) fn start(fault: Fault) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let state = Arc::new(Mutex::new(State { fault, token: ("hidden-token", 3600), ..State::default() }));
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                state.lock().connections += 1;
                std::thread::spawn(move || serve(&stream, &state));
            }
        });
        Mock { endpoint, state }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// How many requests had this method, and `part` in their path.
    pub(crate) fn count(&self, method: &str, part: &str) -> usize {
        self.state().requests.iter().filter(|it| it.method == method && it.path.contains(part)).count()
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let head: Vec<_> =
            (&mut reader).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
        let Some((first, headers)) = head.split_first() else { return Ok(()) };
        let words: Vec<_> = first.split(' ').map(str::to_owned).collect();
        let headers = headers.iter().filter_map(|line| line.split_once(": "));
        let headers: HashMap<_, _> =
            headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let length = headers.get("content-length").map_or(0, |it| it.parse().expect("a length"));
        let body = io::read_to_string((&mut reader).take(length))?;
        let request = Request { method: words[0].clone(), path: words[1].clone(), headers, body };

        let mut state = state.lock();
        state.requests.push(request.clone());
        let (status, e_tag, body) = state.answer(&request);
        let (date, length) =
            (httpdate::fmt_http_date(state.date.unwrap_or_else(SystemTime::now)), body.len());
        let head =
            format!("HTTP/1.1 {status} X\r\netag: {e_tag}\r\ncontent-length: {length}\r\ndate: {date}\r\n");
        if state.fault == Fault::CutsWrites && request.method == "PUT" {
            return stream.write_all(head.as_bytes());
        }
        stream.write_all(format!("{head}{}\r\n{body}", state.headers).as_bytes())?;
    }
}

impl State {
    fn answer(&mut self, request: &Request) -> (u16, String, String) {
        let text = |status, text: String| (status, "none".to_owned(), text);
        // As Azure does, it repeats what was signed.
        let error = |status, code| {
            text(status, format!("\u{feff}<Error><Code>{code}</Code><Signed>{request:?}</Signed></Error>"))
        };
        let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
        match self.fault {
            Fault::Answers(method, status, code) if method == request.method => return error(status, code),
            Fault::Lists(list) if query.contains("comp=list") => return text(200, list.to_owned()),
            _ => {}
        }
        if path.ends_with("/token") {
            let (token, seconds) = self.token;
            let until = SystemTime::UNIX_EPOCH.elapsed().expect("a time").as_secs() + seconds;
            return text(
                200,
                format!(r#"{{"access_token":"{token}","expires_in":{seconds},"expires_on":"{until}"}}"#),
            );
        }
        let found = self.blobs.get(path).cloned();
        if request.method == "GET" {
            return found
                .map_or_else(|| error(404, "BlobNotFound"), |(e_tag, contents)| (200, e_tag, contents));
        }
        let condition = |name| request.headers.get(name).filter(|_| self.fault != Fault::Ignores(name));
        if condition("if-none-match").is_some() && found.is_some() {
            return error(409, "BlobAlreadyExists");
        }
        if condition("if-match").is_some_and(|expected| Some(expected) != found.as_ref().map(|it| &it.0)) {
            return error(412, "ConditionNotMet");
        }
        let e_tag = format!("\"0x{}\"", self.requests.len());
        self.blobs.insert(path.to_owned(), (e_tag.clone(), request.body.clone()));
        match self.fault {
            Fault::FailsWrites(status, code) => error(status, code),
            _ => (201, e_tag, String::new()),
        }
    }
}
