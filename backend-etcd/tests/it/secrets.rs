//! No error repeats the password, whatever a server says (I12).
//!
//! The hostile server of these tests answers every request with an error of every kind that repeats the password. Once from
//! the beginning; and once it takes the place of a real server behind a backend that holds something, so that every
//! operation meets it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::Watchdog;
use leasehold_etcd::{EtcdBackend, EtcdConfig, Secret};
use leasehold_testkit::proxy::{Framing, Proxy};

use crate::support::*;

const PASSWORD: &str = "hunter2-planted";
/// The codes of gRPC that stand for a failure.
const CODES: std::ops::RangeInclusive<u8> = 1..=16;
/// What errors begin with that mean something to the backend; any other words, too.
const WORDS: [&str; 5] = [
    "no such login: app:",
    "etcdserver: permission denied for ",
    "etcdserver: revision of auth store is old: ",
    "etcdserver: requested lease not found: ",
    "etcdserver: no leader for ",
];

/// Answers every request with one code and some words, and the password behind them.
struct Hostile {
    addr: SocketAddr,
    code: Arc<AtomicU8>,
    words: Arc<AtomicUsize>,
    /// How many requests it has answered.
    answers: Arc<AtomicUsize>,
}

impl Hostile {
    async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("bound");
        let (code, words, answers) =
            (Arc::new(AtomicU8::new(1)), Arc::<AtomicUsize>::default(), Arc::<AtomicUsize>::default());
        let said = (Arc::clone(&code), Arc::clone(&words), Arc::clone(&answers));
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (code, words, answers) = said.clone();
                tokio::spawn(async move {
                    let Ok(mut connection) = h2::server::handshake(socket).await else { return };
                    while let Some(Ok((_, mut respond))) = connection.accept().await {
                        let words = WORDS[words.load(Ordering::SeqCst)];
                        let answer = http::Response::builder()
                            .header("content-type", "application/grpc")
                            .header("grpc-status", code.load(Ordering::SeqCst).to_string())
                            .header("grpc-message", format!("{words}{PASSWORD}"));
                        answers.fetch_add(1, Ordering::SeqCst);
                        // Whoever asked may be gone.
                        let _ = respond.send_response(answer.body(()).expect("legal headers"), true);
                    }
                });
            }
        });
        Hostile { addr, code, words, answers }
    }

    fn say(&self, code: u8, words: usize) {
        self.code.store(code, Ordering::SeqCst);
        self.words.store(words, Ordering::SeqCst);
    }
}

fn login(addr: SocketAddr) -> EtcdConfig {
    let mut config = config(addr);
    (config.user, config.password) = (Some("app".to_owned()), Some(Secret::new(PASSWORD)));
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn no_refused_connection_repeats_the_password() {
    let (watchdog, hostile) = (Watchdog::start().expect("threads"), Hostile::start().await);
    let mut told = 0;
    for code in CODES {
        for place in 0..WORDS.len() {
            hostile.say(code, place);
            let connecting = EtcdBackend::connect(login(hostile.addr), watchdog.context());
            let error = connecting.await.expect_err("it refuses all");
            let shown = all_that_is_shown(&error);
            assert!(!shown.contains(PASSWORD), "code {code}: {shown}");
            told += usize::from(shown.contains("repeats the password"));
        }
    }
    println!("{told} errors had the password in them");
    assert!(told > 8 * WORDS.len(), "the danger: the server repeats it every time: {told}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_error_of_any_operation_repeats_the_password() {
    let server = with_logins().start().expect("apt-get install etcd-server etcd-client");
    server.add_user("app", PASSWORD, "leasehold/");
    server.enable_auth();
    let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let (watchdog, hostile) = (Watchdog::start().expect("threads"), Hostile::start().await);
    let mut config = login(proxy.addr());
    config.op_timeout = Duration::from_millis(300);
    let backend = EtcdBackend::connect(config, watchdog.context()).await.expect("let in");
    let held = grant(&backend, "n", TTL).await;
    proxy.retarget(hostile.addr);
    proxy.reset();
    let (mut errors, mut told) = (0, 0);
    for code in CODES {
        for (place, words) in WORDS.iter().enumerate() {
            hostile.say(code, place);
            for error in errors_of_every_call(&backend, &held.claim()).await {
                let shown = all_that_is_shown(&error);
                assert!(!shown.contains(PASSWORD), "code {code}, {words:?}: {shown}");
                errors += 1;
                told += usize::from(shown.contains("repeats the password"));
            }
        }
    }
    let answers = hostile.answers.load(Ordering::SeqCst);
    println!("{errors} errors of {answers} hostile answers, {told} with the password in them");
    // The danger: nothing but the hostile server answered, and most errors come from its words.
    assert!(errors > 1_000 && told > errors / 4, "{errors} errors, {told} with the password in them");
}
