//! The conformance suite catches a store that misreports a write whose connection broke.

use std::collections::HashMap;
use std::io::{BufRead, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use leasehold_conformance::{FailureKind, Outcome, Row, Store, Suite};
use leasehold_core::{BackendContext, BackendError, Clock, LeaseBackend, SystemClock};
use leasehold_record::{
    Body, Options, Reading, RecordBackend, RecordStore, StoreError, Written, async_trait,
};
use parking_lot::Mutex;
use serde_json::{from_str, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// A version and a body.
type Record = (String, Vec<u8>);
/// A key, and for a write the expected version and the new record.
type Request = (String, Option<(Option<String>, Record)>);
/// The record after the request, and the server's time.
type Reply = (Option<Record>, u64);

/// Starts a server with one line of JSON for each request and reply. It lives as long as this process.
fn serve() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (addr, records) =
        (listener.local_addr().expect("bound"), Arc::<Mutex<HashMap<String, Record>>>::default());
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let records = Arc::clone(&records);
            std::thread::spawn(move || -> std::io::Result<()> {
                for line in std::io::BufReader::new(&client).lines() {
                    let ((key, write), mut records): (Request, _) = (from_str(&line?)?, records.lock());
                    if let Some((expected, record)) = write
                        && records.get(&key).map(|(version, _)| version) == expected.as_ref()
                    {
                        records.insert(key.clone(), record);
                    }
                    let reply = json!([records.get(&key), SystemClock.unix_micros()]);
                    (&client).write_all(format!("{reply}\n").as_bytes())?;
                }
                Ok(())
            });
        }
    });
    addr
}

/// What a store makes of a write that has failed.
type OnError = fn(StoreError, &Body) -> Result<Written, StoreError>;

struct Connection(BufReader<TcpStream>, OnError);

impl Connection {
    async fn ask(&mut self, request: Request) -> Result<Reply, StoreError> {
        self.0.write_all(format!("{}\n", json!(request)).as_bytes()).await?;
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        Ok(from_str(&line)?)
    }
}

#[async_trait]
impl RecordStore for Connection {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        let (record, now_us) = self.ask((key.to_owned(), None)).await?;
        Ok(Reading::new(record, now_us))
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        let write = (expected.map(str::to_owned), (body.id.clone(), body.bytes.clone()));
        match self.ask((key.to_owned(), Some(write))).await {
            Ok((Some((version, _)), _)) if version == body.id => Ok(Written::Done(version)),
            Ok(_) => Ok(Written::Conflict),
            Err(error) => self.1(error, body),
        }
    }
}

async fn connect(
    context: BackendContext,
    addr: SocketAddr,
    on_error: OnError,
) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    let dial =
        move || async move { Ok(Connection(BufReader::new(TcpStream::connect(addr).await?), on_error)) };
    Ok(Arc::new(RecordBackend::connect(Options::new("lines"), context, dial).await?))
}

/// Runs the cases with the harness that the manual shows.
fn run(filter: &str, on_error: OnError) -> Vec<Row> {
    let server = serve();
    let store = move || {
        Store::of_any("lines", move |context| connect(context, server, on_error))
            .over_tcp(server, move |context, addr| connect(context, addr, on_error))
            .in_several_requests()
    };
    let (suite, mut rows) = (Suite::new(move || Box::new(store())).expect("it connects"), Vec::new());
    suite.run(&Suite::chosen(filter), 2, &AtomicBool::new(false), |row| rows.push(row));
    rows
}

#[track_caller]
fn assert_caught(rows: &[Row], words: &str) {
    let says_why = matches!(&rows[0].outcome, Outcome::Failed(why) if why.contains(words));
    assert!(says_why && rows[0].failure == Some(FailureKind::Safety), "{rows:?}");
}

#[test]
fn a_store_that_reports_its_errors_passes() {
    let rows = run("link/lost_re", |error, _| Err(error));
    assert!(rows.len() == 2 && rows.iter().all(|row| row.outcome == Outcome::Passed), "{rows:?}");
}

#[test]
fn a_failed_write_that_is_reported_as_done_is_caught() {
    let rows = run("link/lost_request", |_, body| Ok(Written::Done(body.id.clone())));
    assert_caught(&rows, "reported success, but the store does not have it");
}

#[test]
fn a_lost_reply_that_is_reported_as_a_conflict_is_caught() {
    let rows = run("link/lost_response", |_, _| Ok(Written::Conflict));
    assert_caught(&rows, "was applied, but its error has `Effect::None`");
}
