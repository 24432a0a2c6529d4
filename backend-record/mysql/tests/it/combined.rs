//! Concurrent calls share statements.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use leasehold_conformance::fixtures::until;
use leasehold_core::{Grant, Released};
use leasehold_testkit::proxy::Direction;

use super::*;

const COMBINED_WRITE: &str = "@applied";

async fn behind_proxy(namespace: &str, connections: usize) -> (Proxy, RecordBackend) {
    let link = Proxy::start(SERVER.addr(), Framing::Reads).expect("a proxy");
    let mut config = config(&SERVER, namespace);
    (config.port, config.ssl_mode, config.connections) = (link.port(), Some(SslMode::Disable), connections);
    (link, connect(&config).await.expect("connected"))
}

const NAMES: usize = 64;

fn request_of(name: usize) -> AcquireRequest {
    let name = name.to_string().parse().expect("a name");
    AcquireRequest::new(name, OwnerId::random(), Duration::from_secs(600), WATCHDOG.context().now())
}

/// Takes and frees a name, and returns its token. `None` if it is held.
async fn cycle(backend: &RecordBackend, name: usize) -> Option<Token> {
    let Attempt::Granted(held) = backend.acquire(&request_of(name)).await.expect("an answer") else {
        return None;
    };
    let released = backend.release(&ReleaseRequest::new(held.claim(), held.anchor)).await.expect("an answer");
    assert!(matches!(released, Released::Released), "{name}");
    Some(held.token)
}

#[tokio::test]
async fn many_names_take_less_than_one_command_per_lock() {
    const ROUNDS: usize = 5;
    let (link, backend) = behind_proxy("many", 10).await;
    link.latency(Direction::ToClient, Duration::from_millis(5), Duration::ZERO);
    let commands = link.always(When::request().containing("many_records"), Action::Watch);
    let task = async |name| {
        for _ in 0..ROUNDS {
            cycle(&backend, name).await.expect("free");
        }
    };
    join_all((0..NAMES).map(task)).await;
    let per_lock = commands.hits() as f64 / (NAMES * ROUNDS) as f64;
    println!("{per_lock:.2} commands per lock and release");
    assert!(per_lock < 1.0);
}

#[tokio::test]
async fn each_write_of_a_command_has_its_own_result_and_sees_the_floor() {
    let (link, backend) = behind_proxy("each", 1).await;
    let rival = connect(&config(&SERVER, "each")).await.expect("connected");
    // The first round creates the records, and the second replaces them.
    for (epoch, taken) in [(1, 20), (2, 30)] {
        let floor = Token::from_parts(epoch, 1).expect("a token");
        let write = link.once(When::request().containing(COMBINED_WRITE), Action::Hold);
        let interfere = async {
            until("a combined write", Duration::from_secs(60), async || (write.hits() > 0).then_some(()))
                .await;
            let Ok(Attempt::Granted(held)) = rival.acquire(&request_of(taken)).await else {
                panic!("it is free")
            };
            rival.facets().admin.expect("offered").raise_floor(None, floor).await.expect("raised");
            SERVER.sql("DELETE FROM each_records WHERE name = 'lease/10'; COMMIT");
            write.release();
            held
        };
        let (tokens, held) = tokio::join!(join_all((0..32).map(|name| cycle(&backend, name))), interfere);
        for (name, token) in tokens.into_iter().enumerate() {
            // The first call has a request of its own, which may precede the floor.
            assert!(
                if name == taken { token.is_none() } else { name == 0 || token > Some(floor) },
                "{name}: {token:?}"
            );
        }
        rival.release(&ReleaseRequest::new(held.claim(), held.anchor)).await.expect("released");
    }
}

#[tokio::test]
async fn clients_that_race_for_the_same_names_get_each_once() {
    let clients = join_all((0..3).map(|_| behind_proxy("race", 2))).await;
    for _ in 0..4 {
        let tries = (0..NAMES * clients.len()).map(|at| {
            let (nth, name) = (at / NAMES, at % NAMES);
            // Opposite orders invite a deadlock.
            let (backend, request) =
                (&clients[nth].1, request_of(if nth == 1 { NAMES - 1 - name } else { name }));
            async move { backend.acquire(&request).await.expect("an answer") }
        });
        let attempts = join_all(tries).await.into_iter();
        let grants: Vec<_> = attempts
            .filter_map(|it| if let Attempt::Granted(held) = it { Some(held) } else { None })
            .collect();
        let names: BTreeSet<_> = grants.iter().map(|held| held.name.as_str()).collect();
        assert_eq!((grants.len(), names.len()), (NAMES, NAMES));
        let release =
            async |held: &Grant| clients[0].1.release(&ReleaseRequest::new(held.claim(), held.anchor)).await;
        assert!(
            join_all(grants.iter().map(release)).await.iter().all(|it| matches!(it, Ok(Released::Released)))
        );
    }
}
