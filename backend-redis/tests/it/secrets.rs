//! No error repeats the password, whatever the server says (I12).
//!
//! The hostile server of these tests answers one command after another with an error of every kind, or with what is no
//! answer, that echoes all it was ever sent, and everything before as a healthy server does. So each place that turns a server's words into an
//! error meets them.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::{BackendError, Effect, ErrorKind, LeaseBackend, Watchdog};
use leasehold_redis::{Address, Protocol, RedisBackend, RedisConfig, Secret};
use leasehold_testkit::redis::RedisOptions;

use crate::support::*;

const PASSWORD: &str = "s3ntinel";
/// A hostile answer ends a call within this.
const AT_ONCE: Duration = Duration::from_secs(10);
/// How answers begin that servers give; the echo follows.
const ERRORS: &[&str] = &[
    "-ERR unknown command 'AUTH', with args beginning with: ",
    "-ERR Error running script (call to f_1f): @user_script:1: -READONLY ",
    "-ERR ",
    "-NOPERM this user has no permissions to run ",
    "-NOAUTH ",
    "-WRONGPASS ",
    "-NOSCRIPT ",
    "-READONLY ",
    "-CLUSTERDOWN ",
    "-MOVED 1 ",
    "-OOM ",
    "-WRONGTYPE ",
    // The code itself.
    "-",
    // No answers at all, but what breaks the connection.
    "?",
    ":",
    "*1\r\n$",
];

/// A server that answers the command number `at` of each connection with `error` and the echo.
struct Hostile {
    addr: SocketAddr,
    at: Arc<AtomicUsize>,
    error: Arc<AtomicUsize>,
    /// Whether the hostile answer was given.
    hit: Arc<AtomicBool>,
}

impl Hostile {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let hostile = Hostile {
            addr: listener.local_addr().expect("bound"),
            at: Arc::default(),
            error: Arc::default(),
            hit: Arc::default(),
        };
        let (at, error, hit) =
            (Arc::clone(&hostile.at), Arc::clone(&hostile.error), Arc::clone(&hostile.hit));
        std::thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                let (at, error, hit) = (Arc::clone(&at), Arc::clone(&error), Arc::clone(&hit));
                std::thread::spawn(move || {
                    serve(stream, at.load(Ordering::SeqCst), ERRORS[error.load(Ordering::SeqCst)], &hit)
                });
            }
        });
        hostile
    }

    fn set(&self, at: usize, error: usize) {
        self.hit.store(false, Ordering::SeqCst);
        self.at.store(at, Ordering::SeqCst);
        self.error.store(error, Ordering::SeqCst);
    }

    fn config(&self, address: fn(String, u16) -> Address, protocol: Protocol) -> RedisConfig {
        let mut config = RedisConfig::new(address(self.addr.ip().to_string(), self.addr.port()));
        config.password = Some(Secret::new(PASSWORD));
        config.protocol = protocol;
        config.op_timeout = Duration::from_millis(300);
        config.connect_timeout = Duration::from_secs(2);
        config
    }
}

/// One connection, until it ends.
fn serve(mut stream: TcpStream, at: usize, error: &str, hit: &AtomicBool) {
    let Ok(reading) = stream.try_clone() else { return };
    let mut reading = BufReader::new(reading);
    let Ok(own) = stream.local_addr() else { return };
    let mut number = 0;
    while let Some(command) = command(&mut reading) {
        let answer = if number == at {
            hit.store(true, Ordering::SeqCst);
            format!("{error}{PASSWORD} '{PASSWORD}' and {PASSWORD}\r\n")
        } else if number == 0 && matches!(command[0].as_str(), "SENTINEL" | "CLUSTER") {
            // These are sent without a login first. Demand one, so that its answer can be hostile too.
            "-NOAUTH Authentication required.\r\n".to_owned()
        } else {
            healthy(&command, own)
        };
        number += 1;
        if stream.write_all(answer.as_bytes()).is_err() {
            return;
        }
    }
}

/// The words of one command.
fn command(reading: &mut impl BufRead) -> Option<Vec<String>> {
    let mut number = |kind: char| {
        let mut line = String::new();
        reading.read_line(&mut line).ok()?;
        line.trim_end().strip_prefix(kind)?.parse::<usize>().ok()
    };
    let words = number('*')?;
    let mut command = Vec::with_capacity(words);
    for _ in 0..words {
        let mut line = String::new();
        reading.read_line(&mut line).ok()?;
        let length: usize = line.trim_end().strip_prefix('$')?.parse().ok()?;
        let mut word = vec![0; length + 2];
        reading.read_exact(&mut word).ok()?;
        command.push(String::from_utf8_lossy(&word[..length]).into_owned());
    }
    Some(command)
}

/// What a healthy server would say; to scripts, what none of ours says, with the password in it.
/// As a Sentinel or a node of a cluster it names itself as the primary.
fn healthy(command: &[String], own: SocketAddr) -> String {
    let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
    match command[0].as_str() {
        "INFO" => bulk(
            "redis_version:7.0.15\r\nredis_mode:standalone\r\nrun_id:a\r\nmaxmemory_policy:noeviction\r\nrole:master\r\nloading:0\r\n",
        ),
        "TIME" => "*2\r\n$10\r\n1800000000\r\n$6\r\n000000\r\n".to_owned(),
        "HELLO" => "%1\r\n$6\r\nserver\r\n$5\r\nredis\r\n".to_owned(),
        "EVAL" | "EVALSHA" => bulk(PASSWORD),
        "SUBSCRIBE" | "UNSUBSCRIBE" => {
            let kind = command[0].to_lowercase();
            let channel = command.get(1).map_or("", String::as_str);
            format!("*3\r\n{}{}:0\r\n", bulk(&kind), bulk(channel))
        }
        "SENTINEL" if command[1] == "MASTER" => format!("*2\r\n{}{}", bulk("config-epoch"), bulk("1")),
        "SENTINEL" => format!("*2\r\n{}{}", bulk(&own.ip().to_string()), bulk(&own.port().to_string())),
        "CLUSTER" => bulk(&format!("a {own}@1 myself,master - 0 0 1 connected 0-16383\n")),
        "SCAN" => "*2\r\n$1\r\n0\r\n*0\r\n".to_owned(),
        _ => "+OK\r\n".to_owned(),
    }
}

/// Fails if an error prints the password anywhere.
fn assert_silent(what: &str, error: &BackendError) {
    let shown = all_that_is_shown(error);
    assert!(!shown.contains(PASSWORD), "{what}: {shown}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_error_repeats_the_password() {
    walk_errors(|host, port| Address::Tcp { host, port }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_error_repeats_the_password_behind_a_sentinel() {
    walk_errors(|host, port| Address::Sentinel {
        sentinels: vec![(host, port)],
        primary: "main".to_owned(),
        encrypted: false,
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_error_repeats_the_password_in_a_cluster() {
    walk_errors(|host, port| Address::Cluster { nodes: vec![(host, port)], encrypted: false }).await;
}

/// Every hostile answer at every position, from a server behind this kind of address.
async fn walk_errors(address: fn(String, u16) -> Address) {
    let hostile = Hostile::start();
    let watchdog = Watchdog::start().expect("a watchdog");
    let (mut refused, mut asked) = (0, 0);
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        for (error, words) in ERRORS.iter().enumerate() {
            // AUTH or HELLO, INFO, TIME, the look at the rights, and what comes later.
            for at in 0..8 {
                hostile.set(at, error);
                let what = format!("{protocol:?}, command {at}, {words:?}");
                let connecting = RedisBackend::connect(hostile.config(address, protocol), watchdog.context());
                match tokio::time::timeout(AT_ONCE, connecting).await.expect("it answers in time") {
                    Err(told) => {
                        assert_silent(&what, &told);
                        refused += 1;
                    }
                    Ok(backend) => {
                        let claim = request("n", TTL).claim();
                        let errors = errors_of_every_call(&backend, &claim).await;
                        errors.iter().for_each(|error| assert_silent(&what, error));
                        asked += errors.len();
                        backend.close().await;
                    }
                }
            }
        }
    }
    println!("{refused} connections were refused, and {asked} calls");
    assert!(refused >= 2 * 3 * ERRORS.len(), "the login and the looks met the hostile server: {refused}");
    assert!(asked > 0, "no call met the hostile server");
}

/// A real server whose login commands were renamed prints what it was sent.
#[tokio::test]
async fn a_server_that_does_not_know_the_login_prints_no_password() {
    for (protocol, renamed) in [(Protocol::Resp2, "AUTH"), (Protocol::Resp3, "HELLO")] {
        let options =
            RedisOptions::new().config(format!("rename-command {renamed}"), format!("renamed-{renamed}"));
        let server = options.start().expect("apt-get install redis-server");
        let echo = format!("{:?}", server.command([renamed, PASSWORD]));
        assert!(echo.contains(PASSWORD), "the danger: {echo}");
        let watchdog = Watchdog::start().expect("a watchdog");
        let mut config = config(server.addr());
        config.password = Some(Secret::new(PASSWORD));
        config.protocol = protocol;
        let error = RedisBackend::connect(config, watchdog.context()).await.expect_err("no login");
        assert_silent(renamed, &error);
        assert_eq!((error.kind(), error.effect()), (ErrorKind::ConfigInvalid, Effect::None), "{error}");
        assert!(error.message().contains("renamed"), "{error}");
    }
}

/// Errors are read before the password is taken out of them: one that is a word of the server hinders no call.
#[tokio::test]
async fn a_password_that_is_a_word_of_the_server_hinders_nothing() {
    // Of `NOSCRIPT No matching script`, which only says that a script is to be sent.
    const WORD: &str = "matching";
    let fixture = Fixture::with(RedisOptions::new().password(WORD), |config| {
        config.password = Some(Secret::new(WORD));
    })
    .await;
    let held = grant(&fixture.backend, "n", TTL).await;
    release(&fixture.backend, &held).await;
}
