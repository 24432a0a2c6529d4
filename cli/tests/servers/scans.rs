//! Commands that walk over a store finish while it responds, and those for one name do not walk.

#![cfg(feature = "redis")]

use std::fs::File;
use std::io::Read;
use std::time::{Duration, Instant};

use leasehold_testkit::proxy::{Action, Framing, Proxy, When};
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::{Proc, eventually};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::common::{Bench, SOON, finish_started};

/// A server on which a scan takes ten requests and seven seconds, and its URL.
fn slow_to_scan() -> (RedisServer, Proxy, String) {
    let server = RedisServer::plain().expect("a server");
    server.must(["EVAL", "for n = 1, 48000 do redis.call('SET', 'cache:' .. n, '') end", "0"]);
    let proxy = Proxy::start(server.addr(), Framing::Resp).expect("a proxy");
    proxy.always(When::request().containing("SCAN"), Action::Delay(Duration::from_millis(700)));
    let url = server.url_at(proxy.addr(), None);
    (server, proxy, url)
}

#[test]
fn a_scan_outlasts_the_default_timeout_and_shows_progress_only_on_a_terminal() {
    let (bench, (_server, _proxy, url)) = (Bench::new(), slow_to_scan());
    let screen = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).expect("a terminal");
    grantpt(&screen).and_then(|()| unlockpt(&screen)).expect("our own");
    let path = ptsname(&screen, Vec::new()).expect("a name");
    let terminal = File::options().write(true).open(path.to_str().expect("a path")).expect("its other end");
    let list = ["--store", &url, "list"];
    let watched =
        Proc::spawn(bench.program().env("TERM", "xterm").args(list).stderr(terminal)).expect("it starts");

    let piped = bench.ran(&list);
    assert_eq!((piped.code, piped.stderr.as_str()), (0, ""));
    assert_eq!(finish_started(watched).code, 0);
    let mut shown = Vec::new();
    // Ends with an error, since the other end is closed.
    let _ = File::from(screen).read_to_end(&mut shown);
    let shown = String::from_utf8_lossy(&shown);
    assert!(shown.contains("leasehold: listing leases (") && shown.ends_with("\r\x1b[K"), "{shown:?}");
}

#[test]
fn a_given_timeout_limits_the_whole_scan() {
    let (bench, (_server, _proxy, url)) = (Bench::new(), slow_to_scan());
    for args in [["--op-timeout", "2s", "list"], ["gc", "--op-timeout", "2s"]] {
        let ran = bench.ran(&[&["--store", &url][..], &args].concat());
        assert!(ran.code == 69 && ran.stderr.contains("--op-timeout limits all of it"), "{ran:?}");
    }
}

#[test]
fn a_store_that_falls_silent_ends_a_scan_after_the_timeout_in_its_url() {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    let proxy = Proxy::start(server.addr(), Framing::Resp).expect("a proxy");
    let held = proxy.always(When::request().containing_one_of(["SCAN", "%3Aprobe"]), Action::Hold);
    let began = Instant::now();
    let ran =
        bench.ran(&["--store", &format!("{}?op_timeout=8s", server.url_at(proxy.addr(), None)), "list"]);
    assert!(ran.code == 69 && began.elapsed() >= Duration::from_secs(8), "{ran:?}");
    assert!(held.hits() > 0);
}

#[test]
fn the_readers_of_a_name_are_found_without_a_scan() {
    let (bench, server) = (Bench::new(), RedisServer::plain().expect("a server"));
    let url = server.url();
    let _readers =
        [(); 3].map(|()| bench.start(&["--store", &url, "--shared", "index", "--", "sleep", "60"]));
    eventually(SOON, "three readers are shown", || {
        bench.ran(&["--store", &url, "inspect", "index"]).stdout.contains("readers   3\n").then_some(())
    });
    assert_eq!(server.calls("scan"), 0);
}
