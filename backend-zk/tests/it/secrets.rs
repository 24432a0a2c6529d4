//! No error repeats the password, whatever a server says (I12).
//!
//! Between the client and a real server stands somebody who could be the server itself ([`Hostile`]), so that each
//! place that turns an answer into an error meets the password.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::StreamExt;
use leasehold_core::{
    BackendError, Claim, Examine, FencedStore, LeaseAdmin, LeaseBackend, Page, ReleaseRequest, Renewal,
    Watchdog,
};
use leasehold_testkit::zk::{ZkOptions, ZkServer};
use leasehold_zk::{Secret, ZkBackend, ZkConfig};
use zookeeper_client::{Acls, Client, CreateMode};

use crate::support::hostile::{FORMS, Form, Hostile, PASSWORD};
use crate::support::*;

/// How many cases are under way at once: they mostly wait.
const AT_ONCE: usize = 8;

static SERVER: LazyLock<ZkServer> = LazyLock::new(|| ZkOptions::new().start().expect(NEEDS));

fn login(addr: SocketAddr, root: String) -> ZkConfig {
    let mut config = config(addr);
    (config.user, config.password) = (Some("app".to_owned()), Some(Secret::new(PASSWORD)));
    config.root = root;
    config
}

/// Everything that an error prints, with its sources.
fn shown(error: &(dyn Error + 'static)) -> String {
    let (mut shown, mut next) = (String::new(), Some(error));
    while let Some(error) = next {
        shown += &format!("{error}\n{error:?}\n{error:#?}\n");
        next = error.source();
    }
    shown
}

fn assert_silent(what: &str, error: &BackendError) {
    let shown = shown(error);
    assert!(!shown.contains(PASSWORD), "{what}: {shown}");
}

/// The danger: the client of ZooKeeper repeats in its errors what it was sent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_itself_repeats_what_it_was_sent() {
    let hostile = Hostile::start(SERVER.addr());
    let client = Client::connect(&hostile.addr.to_string()).await.expect("a session");
    hostile.answer(Form::Node, 0);
    let sequential = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
    let error = client.create("/danger-", b"", &sequential).await.expect_err("no path of ours");
    assert!(shown(&error).contains(PASSWORD), "{error}");
}

/// Each answer that a store gets when it connects.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_error_of_a_connect_repeats_the_password() {
    /// More than there are.
    const ANSWERS: usize = 15;
    let watchdog = Watchdog::start().expect("a watchdog");
    // Made once, so that all connects ask the same.
    let root = || "/connecting".to_owned();
    drop(ZkBackend::connect(login(SERVER.addr(), root()), watchdog.context()).await.expect("healthy"));
    let cases = FORMS.iter().flat_map(|form| (0..ANSWERS).map(move |honest| (*form, honest)));
    let refused = futures_util::stream::iter(cases).map(|(form, honest)| {
        let context = watchdog.context();
        async move {
            let hostile = Hostile::start(SERVER.addr());
            hostile.answer(form, honest);
            let mut config = login(hostile.addr, root());
            config.connect_timeout = Duration::from_millis(700);
            let error = ZkBackend::connect(config, context).await.err()?;
            assert_silent(&format!("{form:?} after {honest} honest answers"), &error);
            Some(hostile.given())
        }
    });
    let refused: Vec<u64> = refused.buffer_unordered(AT_ONCE).filter_map(std::future::ready).collect().await;
    println!("{} of {} connects were refused", refused.len(), FORMS.len() * ANSWERS);
    assert!(refused.len() >= FORMS.len() * 5, "only {} connects met it", refused.len());
}

/// How many calls [`ask`] knows.
const CALLS: usize = 16;

/// One call of everything that a backend can be asked.
async fn ask(backend: &ZkBackend, call: usize) -> Option<BackendError> {
    let (wanted, of) = (request("n", TTL), name("n"));
    let claim = Claim::new(of.clone(), wanted.owner, None);
    let mut keeping = ReleaseRequest::new(claim.clone(), now());
    keeping.keep_for = TTL;
    match call {
        0 => try_attempt(backend, &wanted).await.err(),
        1 => backend.renew(&[Renewal::new(claim, TTL, now())]).await.remove(0).err(),
        2 => backend.release(&ReleaseRequest::new(claim, now())).await.err(),
        3 => backend.release(&keeping).await.err(),
        4 => backend.inspect(&of).await.err(),
        5 => backend.waiter(&wanted).await.err(),
        6 => LeaseAdmin::list(backend, "", &Page::first()).await.err(),
        7 => backend.raise_epoch().await.err(),
        8 => backend.raise_floor(None, token(7)).await.err(),
        9 => LeaseAdmin::prepare(backend).await.err(),
        10 => LeaseAdmin::probe(backend).await.err(),
        11 => backend.advance(&of, token(7)).await.err(),
        12 => backend.put(&of, "k", b"v", token(7)).await.err(),
        13 => FencedStore::get(backend, &of, "k").await.err(),
        14 => backend.purge(&of, token(7)).await.err(),
        15 => backend.examine().await.err(),
        _ => unreachable!("CALLS says how many there are"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_error_of_a_call_repeats_the_password() {
    // The client panics over some of the answers: that is caught, and would only fill the output.
    let tell = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !panic.location().is_some_and(|at| at.file().contains("zookeeper-client")) {
            tell(panic);
        }
    }));
    let watchdog = Watchdog::start().expect("a watchdog");
    // The first and the later answers that a call waits for.
    let cases = FORMS.iter().flat_map(|form| (0..3).map(move |honest| (*form, honest)));
    let errors = futures_util::stream::iter(cases).map(|(form, honest)| {
        let context = watchdog.context();
        async move {
            let hostile = Hostile::start(SERVER.addr());
            let mut config = login(hostile.addr, format!("/calling-{}", hostile.addr.port()));
            config.op_timeout = Duration::from_millis(200);
            // On a busy machine, even the honest server can miss that timeout.
            let connect = async || ZkBackend::connect(config.clone(), context.clone()).await.ok();
            let (backend, _) = until("it connects", Duration::from_secs(20), connect).await;
            let mut errors = Vec::new();
            for call in 0..CALLS {
                hostile.answer(form, honest);
                let error = ask(&backend, call).await;
                hostile.behave();
                if let Some(error) = &error {
                    assert_silent(&format!("call {call}, {form:?} after {honest} honest answers"), error);
                }
                errors.extend(error.map(|error| error.message().to_owned()));
                // The next one is to begin with a session that stands.
                let probe = async || LeaseAdmin::probe(&backend).await.ok();
                until("the server behaves", Duration::from_secs(20), probe).await;
            }
            assert!(hostile.given() > 0, "{form:?} after {honest} was never given");
            backend.close().await;
            errors
        }
    });
    let errors: Vec<String> =
        errors.buffer_unordered(AT_ONCE).map(futures_util::stream::iter).flatten().collect().await;
    let repeated = errors.iter().filter(|error| error.contains("repeats the password")).count();
    println!("{} errors, of which {repeated} would have repeated it in their message", errors.len());
    assert!(errors.len() >= FORMS.len() * CALLS && repeated > 0, "{errors:#?}");
}
