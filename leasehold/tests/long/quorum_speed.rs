//! What an acquire costs on a quorum of five Redis servers behind delayed links: commands, and time beside a raw client.
//!
//! `cargo xtask bench --quorum`

#![cfg(feature = "redis")]

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold::{LeaseBackend, Watchdog};
use leasehold_conformance::fixtures::{TTL, grant, until};
use leasehold_testkit::proxy::{Action, Direction, Proxy, When};
use leasehold_testkit::redis::RedisServer;

use crate::support;

/// The third and the fourth are equal: without the fastest node, a majority is as far away as with it.
const DELAYS_MS: [u64; 5] = [1, 5, 12, 12, 20];

fn start() -> [RedisServer; 5] {
    DELAYS_MS.map(|_| RedisServer::plain().expect("apt-get install redis-server"))
}

/// A client with a delayed link of its own to each server.
async fn client(servers: &[RedisServer], watchdog: &Watchdog) -> (Arc<dyn LeaseBackend>, Vec<Proxy>) {
    let links: Vec<Proxy> = servers.iter().map(|server| server.proxy().expect("a proxy")).collect();
    for (link, delay_ms) in links.iter().zip(DELAYS_MS) {
        link.latency(Direction::ToServer, Duration::from_millis(delay_ms), Duration::ZERO);
    }
    let hosts: Vec<String> = links.iter().map(|link| link.addr().to_string()).collect();
    let url = format!("redis+quorum://{}", hosts.join(","));
    (support::connect_in(url, watchdog.context()).await.expect("all are here"), links)
}

#[tokio::test]
async fn an_acquire_sends_one_command_to_each_node_and_at_most_one_more() {
    const ACQUIRES: u64 = 20;
    let (watchdog, servers) = (Watchdog::start().expect("threads"), start());
    let (quorum, links) = client(&servers, &watchdog).await;
    let count = |word| -> Vec<_> {
        links.iter().map(|link| link.always(When::request().containing(word), Action::Watch)).collect()
    };
    let (warming, counters) = (count("warming"), count("counted"));
    until("every node is connected", TTL, async || {
        grant(&*quorum, &format!("warming{}", fastrand::u64(..)), TTL).await;
        warming.iter().all(|counter| counter.hits() > 0).then_some(())
    })
    .await;
    for n in 1..=ACQUIRES {
        grant(&*quorum, &format!("counted{n}"), TTL).await;
        until("every node is asked", TTL, async || counters.iter().all(|c| c.hits() >= n).then_some(()))
            .await;
    }
    let sent: Vec<u64> = counters.iter().map(|counter| counter.hits()).collect();
    println!("commands to each node for {ACQUIRES} acquires: {sent:?}");
    assert!(sent.iter().all(|sent| *sent <= 2 * ACQUIRES), "{sent:?}");
}

#[tokio::test]
#[ignore = "a measurement, for an idle machine: `cargo xtask bench --quorum`"]
async fn an_acquire_takes_the_round_trip_of_the_third_fastest_node() {
    const SAMPLES: usize = 1_000;
    let (watchdog, servers) = (Watchdog::start().expect("threads"), start());
    let (healthy, links) = client(&servers, &watchdog).await;
    let (degraded, cut) = client(&servers, &watchdog).await;
    cut[0].black_hole();
    let mut raw = TcpStream::connect(links[2].addr()).expect("connected");
    raw.set_nodelay(true).expect("a TCP socket");
    // The three take turns, so that the machine is the same for all.
    let mut times: [Vec<Duration>; 3] = Default::default();
    for n in 0..SAMPLES {
        let set =
            format!("*6\r\n$3\r\nSET\r\n$4\r\n{n:04}\r\n$1\r\nx\r\n$2\r\nNX\r\n$2\r\nEX\r\n$2\r\n30\r\n");
        let (began, mut reply) = (Instant::now(), [0; 5]);
        raw.write_all(set.as_bytes()).and_then(|()| raw.read_exact(&mut reply)).expect("answered");
        times[0].push(began.elapsed());
        assert_eq!(&reply, b"+OK\r\n");
        for (at, quorum) in [(1, &healthy), (2, &degraded)] {
            let began = Instant::now();
            grant(&**quorum, &format!("{at}/{n}"), TTL).await;
            times[at].push(began.elapsed());
        }
    }
    let [raw, healthy, degraded] = times.map(|mut times| {
        times.sort_unstable();
        (times[SAMPLES / 2], times[SAMPLES * 99 / 100])
    });
    println!("(p50, p99): raw {raw:.2?}, quorum {healthy:.2?}, with a black-holed node {degraded:.2?}");
    assert!(cut[0].counts().to_server.blocked > 0, "the black hole met no request");
    assert!(healthy.0 <= raw.0.mul_f64(1.25), "p50 is above 1.25 round trips");
    assert!(degraded.1 < healthy.1.mul_f64(1.1), "a black-holed node adds 10 % or more to p99");
}
