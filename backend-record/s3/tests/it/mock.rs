//! A small S3 server on the loopback address, with the faults that MinIO does not have.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Mutex, MutexGuard};

/// What the mock issues as a role's keys.
pub(crate) const ROLE_KEY_ID: &str = "ROLEKEY";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Fault {
    #[default]
    None,
    Ignores(&'static str),
    RejectsEveryReplace,
    /// Applies a write, and closes the connection in the middle of the response.
    CutsWrites,
    /// Applies a write, and answers 500.
    FailsWrites,
    /// Answers this many writes with 409.
    LosesRaces(u8),
    /// Ignores `If-Match`, but answers the first stale replace with 409.
    HidesBehindRace,
    /// Reads return weak ETags, as through a proxy that compresses.
    WeakensETags,
    /// Answers requests of this method with this status and code.
    Answers(&'static str, u16, &'static str),
    /// Answers 429 to a write within a second of the last one that it has looked at, as R2 may.
    OneWriteASecond,
    HasNoDate,
    ListsBackwards,
    /// Cuts a list short without a token, as a server with only the first version of the list API does.
    ListsWithoutToken,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) fault: Fault,
    /// ETags and bytes, by path.
    pub(crate) objects: BTreeMap<String, (String, Vec<u8>)>,
    /// The method, path and headers of each request.
    pub(crate) requests: Vec<(String, String, HashMap<String, String>)>,
    pub(crate) connections: usize,
    /// Lines to add to each response's head.
    pub(crate) headers: &'static str,
    pub(crate) clock_ahead: Duration,
    /// How long each response takes.
    pub(crate) delay: Duration,
    /// The key ID and expiry of a role's keys, instead of [`ROLE_KEY_ID`] and a distant one.
    pub(crate) role: Option<(&'static str, &'static str)>,
    written_at: Option<Instant>,
}

pub(crate) struct Mock {
    pub(crate) endpoint: String,
    state: Arc<Mutex<State>>,
}

impl Mock {
    pub(crate) fn start(fault: Fault) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let state = Arc::new(Mutex::new(State { fault, ..State::default() }));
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
        self.state().requests.iter().filter(|it| it.0 == method && it.1.contains(part)).count()
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let head: Vec<_> =
            (&mut reader).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
        let Some((first, headers)) = head.split_first() else { return Ok(()) };
        let words: Vec<_> = first.split(' ').collect();
        let headers = headers.iter().filter_map(|line| line.split_once(": "));
        let headers: HashMap<_, _> =
            headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut body = vec![0; headers.get("content-length").map_or(0, |it| it.parse().expect("a length"))];
        reader.read_exact(&mut body)?;

        let mut state = state.lock();
        state.requests.push((words[0].to_owned(), words[1].to_owned(), headers.clone()));
        let (status, e_tag, body) = state.answer(words[0], words[1], &headers, body);
        let mut head = format!("HTTP/1.1 {status} X\r\netag: {e_tag}\r\ncontent-length: {}\r\n", body.len());
        if state.fault != Fault::HasNoDate {
            head += &format!("date: {}\r\n", httpdate::fmt_http_date(SystemTime::now() + state.clock_ahead));
        }
        if state.fault == Fault::CutsWrites && words[0] == "PUT" {
            return stream.write_all(head.as_bytes());
        }
        let response = [head.as_bytes(), state.headers.as_bytes(), b"\r\n", &body].concat();
        let delay = state.delay;
        drop(state);
        std::thread::sleep(delay);
        stream.write_all(&response)?;
        if status == 412 {
            // As MinIO does, but so late that a client cannot notice it before its next request.
            return reader.fill_buf().map(drop);
        }
    }
}

impl State {
    fn answer(
        &mut self,
        method: &str,
        path: &str,
        headers: &HashMap<String, String>,
        body: Vec<u8>,
    ) -> (u16, String, Vec<u8>) {
        let text = |status, text: String| (status, "none".to_owned(), text.into_bytes());
        // As AWS does, it repeats what was signed.
        let error = |status, code| {
            text(status, format!("<Error><Code>{code}</Code><Signed>{headers:?}</Signed></Error>"))
        };
        match self.fault {
            Fault::Answers(of, status, code) if of == method => return error(status, code),
            Fault::LosesRaces(left @ 1..) if method == "PUT" => {
                self.fault = Fault::LosesRaces(left - 1);
                return error(409, "ConditionalRequestConflict");
            }
            Fault::OneWriteASecond if method == "PUT" => {
                if self.written_at.is_some_and(|at| at.elapsed() < Duration::from_secs(1)) {
                    return error(429, "TooManyRequests");
                }
                self.written_at = Some(Instant::now());
            }
            Fault::HidesBehindRace
                if headers.get("if-match").is_some_and(|it| *it != self.objects[path].0) =>
            {
                self.fault = Fault::Ignores("If-Match");
                return error(409, "ConditionalRequestConflict");
            }
            _ => {}
        }
        if let Some(query) = path.strip_prefix("/leases?") {
            return text(200, self.list(query));
        }
        if !path.starts_with("/leases/") {
            return text(200, role(method, path, self.role.unwrap_or((ROLE_KEY_ID, "2200-01-01T00:00:00Z"))));
        }
        let found = self.objects.get(path).cloned();
        if method == "GET" {
            let Some((e_tag, bytes)) = found else { return error(404, "NoSuchKey") };
            let weak = if self.fault == Fault::WeakensETags { "W/" } else { "" };
            return (200, format!("{weak}{e_tag}"), bytes);
        }
        let condition = |name: &'static str| {
            headers.get(&name.to_lowercase()).filter(|_| self.fault != Fault::Ignores(name))
        };
        let current =
            found.as_ref().map(|(e_tag, _)| e_tag).filter(|_| self.fault != Fault::RejectsEveryReplace);
        if condition("If-None-Match").is_some() && found.is_some()
            || condition("If-Match").is_some_and(|expected| Some(expected) != current)
        {
            return error(412, "PreconditionFailed");
        }
        let e_tag = format!("\"{}\"", self.requests.len());
        self.objects.insert(path.to_owned(), (e_tag.clone(), body));
        if self.fault == Fault::FailsWrites { error(500, "InternalError") } else { (200, e_tag, Vec::new()) }
    }

    /// Pages are short, which S3 allows.
    fn list(&self, query: &str) -> String {
        const PAGE: usize = 7;
        let query: HashMap<_, _> = url::form_urlencoded::parse(query.as_bytes()).collect();
        let after = query.get("continuation-token").unwrap_or(&query["start-after"]);
        let keys = self.objects.keys().map(|path| &path["/leases/".len()..]);
        let mut keys: Vec<_> =
            keys.filter(|key| key.starts_with(&*query["prefix"]) && *key > &**after).take(PAGE).collect();
        let token =
            keys.get(PAGE - 1).map(|last| format!("<NextContinuationToken>{last}</NextContinuationToken>"));
        let mut end = format!("<IsTruncated>{}</IsTruncated>", token.is_some());
        end.extend(token.filter(|_| self.fault != Fault::ListsWithoutToken));
        if self.fault == Fault::ListsBackwards {
            keys.reverse();
        }
        let rest = "<Size>1</Size><LastModified>2020-01-01T00:00:00Z</LastModified>";
        let contents: Vec<_> =
            keys.iter().map(|key| format!("<Contents><Key>{key}</Key>{rest}</Contents>")).collect();
        format!("<ListBucketResult>{}{end}</ListBucketResult>", contents.concat())
    }
}

/// The responses of the services that issue a role's keys.
fn role(method: &str, path: &str, (id, until): (&str, &str)) -> String {
    match method {
        "POST" => format!(
            "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>{id}</AccessKeyId>\
             <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>{until}</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></Response>"
        ),
        _ if path.ends_with("/worker") => {
            format!(r#"{{"AccessKeyId":"{id}","SecretAccessKey":"s","Token":"t","Expiration":"{until}"}}"#)
        }
        _ => "worker".to_owned(),
    }
}
