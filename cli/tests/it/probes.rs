//! The liveness and leadership endpoints of `--metrics-listen`.

#![cfg(feature = "sqlite")]

use std::io::{Read, Write};
use std::net::TcpStream;

use leasehold_testkit::{Port, Proc, boot_now, eventually};

use crate::common::{Bench, SOON};

struct Candidate {
    _proc: Proc,
    port: Port,
}

impl Candidate {
    /// Its command writes the file `label`.
    fn start(bench: &Bench, args: &[&str], label: &str) -> Self {
        let port = Port::pick().expect("a port");
        let (listen, job) = (port.number().to_string(), format!("echo up >{label}; exec sleep 60"));
        let mut command = bench.program();
        command.args(args).args(["--ttl=3s", "--metrics-listen", &listen, "j", "-c", &job]);
        Candidate { _proc: Proc::spawn(&mut command).expect("it starts"), port }
    }

    fn status(&self, path: &str) -> u16 {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port.number())).expect("it listens");
        stream.set_read_timeout(Some(SOON)).expect("a socket");
        stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        response.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status")
    }

    /// Liveness and leadership.
    fn probes(&self) -> (u16, u16) {
        (self.status("/healthz"), self.status("/leader"))
    }
}

#[test]
fn leadership_ends_by_the_deadline_and_liveness_outlasts_an_outage() {
    let bench = Bench::new();
    // Its command runs on after the loss, so only the lease can change the answer.
    let first = Candidate::start(&bench, &["run", "--on-lost=warn"], "first");
    bench.written("first");
    let second = Candidate::start(&bench, &["elect"], "second");
    bench.wait_for_waiters(&bench.url(), "j", 1);
    assert_eq!((first.probes(), second.probes()), ((200, 200), (200, 503)));

    let outage = bench.lock_store();
    // The last successful renewal was sent before the store was locked.
    let expired = boot_now() + std::time::Duration::from_secs(3);
    eventually(SOON, "the TTL passes", || (boot_now() > expired).then_some(()));
    assert_eq!((first.probes(), second.probes()), ((200, 503), (200, 503)));

    drop(outage);
    bench.written("second");
    eventually(SOON, "the standby leads", || (second.probes() == (200, 200)).then_some(()));
    assert_eq!(first.probes(), (200, 503));
}

#[test]
fn leadership_follows_the_terms_of_an_election() {
    let bench = Bench::new();
    let candidate = Candidate::start(&bench, &["elect"], "led");
    bench.written("led");
    let rival = bench.start(&["j", "-c", "echo up >up; exec sleep 60"]);
    bench.wait_for_waiters(&bench.url(), "j", 1);
    assert_eq!(candidate.probes(), (200, 200));
    bench.force_release("j");
    bench.written("up");
    eventually(SOON, "it notices the loss", || (candidate.probes() == (200, 503)).then_some(()));
    assert!(rival.signal(rustix::process::Signal::TERM));
    eventually(SOON, "it leads again", || (candidate.probes() == (200, 200)).then_some(()));
}
