//! A lease server of a few lines: one request a line, one answer a line, fields between tabs.
//!
//! It decides by [`Record`], under one lock, on the boot clock of this machine. A second table is its replica.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, BootTime, Claim, Clock, HolderInfo, LeaseName, LostCause, OwnerId, Record,
    ReleaseRequest, Released, RenewAnswer, Renewal, SystemClock, Token, Write,
};

/// Starts a server that lives as long as this process; where it listens.
pub(crate) fn start() -> std::io::Result<SocketAddr> {
    start_with(Arc::default())
}

/// As [`start`], with a state that the caller can reach too.
pub(crate) fn start_with(state: Arc<Mutex<State>>) -> std::io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let addr = listener.local_addr()?;
    std::thread::Builder::new().name("stranger".into()).spawn(move || {
        for client in listener.incoming().flatten() {
            let state = Arc::clone(&state);
            std::thread::spawn(move || serve(&client, &state));
        }
    })?;
    Ok(addr)
}

fn serve(client: &TcpStream, state: &Mutex<State>) {
    let _ = client.set_nodelay(true);
    let mut out = client;
    for line in BufReader::new(client).lines() {
        let Ok(line) = line else { return };
        let answer = state.lock().expect("nothing panics under it").answer(&line);
        let Some(answer) = answer else { return };
        if out.write_all(format!("{answer}\n").as_bytes()).is_err() {
            return;
        }
    }
}

#[derive(Default)]
pub(crate) struct State {
    records: HashMap<String, Record>,
    /// What the replica has, while replication is held.
    behind: Option<HashMap<String, Record>>,
    /// The operation that is acknowledged without waiting for the replica.
    pub(crate) acknowledges_early: Option<&'static str>,
    /// What a restart finds.
    saved: HashMap<String, Record>,
    floor: Option<Token>,
    /// What a login must give.
    pub(crate) password: String,
    /// The error code with which every request is answered.
    pub(crate) refusal: Option<&'static str>,
}

impl State {
    pub(crate) fn hold_replication(&mut self) {
        self.behind = Some(self.records.clone());
    }

    pub(crate) fn promote_replica(&mut self) {
        if let Some(records) = self.behind.take() {
            self.records = records;
        }
    }

    pub(crate) fn save(&mut self) {
        self.saved = self.records.clone();
    }

    pub(crate) fn restart(&mut self) {
        self.records = self.saved.clone();
    }

    /// None for what is no request, and for a write that the replica lacks: the connection is closed then.
    fn answer(&mut self, line: &str) -> Option<String> {
        let fields: Vec<&str> = line.split('\t').collect();
        match (&fields[..], self.refusal) {
            (["login", password], _) if *password == self.password => return Some("welcome".to_owned()),
            (["login", _], _) => return Some("error\tdenied".to_owned()),
            (_, Some(code)) => return Some(format!("error\t{code}")),
            _ => {}
        }
        let [op, name, owner, nanos, floor, info] = fields[..] else { return None };
        let (op, now) = match op.split_once('@') {
            Some((op, clients_nanos)) => (op, BootTime::from_nanos(clients_nanos.parse().ok()?)),
            None => (op, SystemClock.now()),
        };
        let clock_us = SystemClock.unix_micros();
        let (key, name) = (name.to_owned(), LeaseName::new("a name of the client's").ok()?);
        let found = self.records.get(&key).cloned();
        let (duration, token_floor) = (Duration::from_nanos(nanos.parse().ok()?), floor.parse().ok());
        if op == "inspect" {
            let live = found.filter(|record| record.is_live(now));
            let floor = self.floor.map_or_else(|| "-".to_owned(), |floor| floor.to_string());
            return Some(live.map_or(format!("free\t{floor}"), |record| shown("held", &record, now, &floor)));
        }
        let owner = OwnerId::from_hex(owner)?;
        let claim = Claim::new(name.clone(), owner, None);
        let (answer, write) = match op {
            "acquire" => {
                let mut request = AcquireRequest::new(name, owner, duration, now);
                (request.token_floor, request.holder_info) = (token_floor, HolderInfo::from_json(info));
                let decided = Record::acquire(found.clone(), &request, now, clock_us, self.floor).ok()?;
                match decided {
                    (Attempt::Granted(grant), write) => (format!("granted\t{}", grant.token), write),
                    (Attempt::Held(_), write) => (shown("held", &found?, now, "-"), write),
                }
            }
            "renew" => {
                let mut renewal = Renewal::new(claim, duration, now);
                renewal.token_floor = token_floor;
                match Record::renew(found.clone(), &renewal, now, clock_us).ok()? {
                    (RenewAnswer::Renewed { .. }, write) => ("renewed".to_owned(), write),
                    (RenewAnswer::Lost(LostCause::Taken { .. }), write) => {
                        (shown("taken", &found?, now, "-"), write)
                    }
                    (_, write) => ("expired".to_owned(), write),
                }
            }
            "release" => {
                let mut request = ReleaseRequest::new(claim, now);
                request.keep_for = duration;
                match Record::release(found.clone(), &request, now) {
                    (Released::Released, write) => ("released".to_owned(), write),
                    (Released::NotHeld { .. }, write) => (shown("taken", &found?, now, "-"), write),
                    (Released::AlreadyReleased, write) => ("nothing".to_owned(), write),
                }
            }
            "delete" => {
                ("released".to_owned(), found.map_or(Write::Nothing, |found| Write::Remove(found.token)))
            }
            _ => return None,
        };
        let is_unreplicated = self.behind.is_some() && !matches!(write, Write::Nothing);
        match write {
            Write::Nothing => {}
            Write::Put(record) => {
                self.floor = self.floor.max(Some(record.token));
                self.records.insert(key, record);
            }
            Write::Remove(_) => drop(self.records.remove(&key)),
        }
        (!is_unreplicated || self.acknowledges_early == Some(op)).then_some(answer)
    }
}

/// A record and the server's time, so that the client can tell what is left.
fn shown(word: &str, record: &Record, now: BootTime, floor: &str) -> String {
    let text = record.to_text().replace('\n', "\u{1f}");
    format!("{word}\t{text}\t{}\t{floor}", now.as_nanos())
}
