//! Fences, ACLs and kept names, as operators and concurrent writers meet them.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{
    Fenced, FencedStore, ForceRelease, LeaseAdmin, LeaseBackend, LeaseClient, Lock, ReleaseRequest, Released,
    Watchdog,
};
use leasehold_testkit::zk::ZkOptions;
use leasehold_zk::{Secret, ZkBackend, ZkConfig, fenced_multi};
use zookeeper_client::{Acl, Acls, AuthId, CreateMode, Permission};

use crate::support::*;

async fn patient() -> Fixture {
    Fixture::with(ZkOptions::new(), |config| config.op_timeout = Duration::from_secs(20)).await
}

#[tokio::test]
async fn parallel_writes_under_one_token_all_succeed() {
    let fixture = patient().await;
    let (operator, name) = (fixture.operator().await, name("n"));
    let keys: Vec<String> = (0..32).map(|n| format!("key{n}")).collect();
    // The first mark, and a raised one.
    for number in [5, 6] {
        for put in join_all(keys.iter().map(|key| fixture.backend.put(&name, key, b"v", token(number)))).await
        {
            assert_eq!(put.expect("written"), Fenced::Accepted);
        }
    }
    let own = keys.iter().map(|_| fenced_multi(&operator.0, "/leasehold", &name, token(7), |_| Ok(())));
    join_all(own).await.into_iter().for_each(|written| written.expect("written"));
    assert!(matches!(fixture.backend.put(&name, "late", b"v", token(6)).await, Ok(Fenced::Stale(_))));
}

#[tokio::test]
async fn a_deleted_mark_is_created_again() {
    let fixture = patient().await;
    let (operator, name, backend) = (fixture.operator().await, name("n"), &fixture.backend);
    let _ = backend.put(&name, "key", b"v", token(5)).await.expect("written");
    operator.empty("/leasehold/fence/n").await;
    assert!(backend.get(&name, "key").await.expect("read").is_none());
    assert_eq!(backend.put(&name, "key", b"v", token(6)).await.expect("written"), Fenced::Accepted);
    operator.empty("/leasehold/fence/n").await;
    fenced_multi(&operator.0, "/leasehold", &name, token(8), |_| Ok(())).await.expect("written");
    assert!(matches!(backend.advance(&name, token(7)).await, Ok(Fenced::Stale(_))));
}

/// A permit's holder skips its own read of the limit on this evidence, so a read before the grant must not have it.
#[tokio::test]
async fn only_a_read_after_a_grant_has_its_token() {
    let fixture = patient().await;
    let (limit, permit, backend) = (name("limit"), name("permit"), &fixture.backend);
    let read = async || backend.get_after_grant(&limit, "key", &permit).await.expect("read");
    let _ = backend.put(&limit, "key", b"old", token(5)).await.expect("written");
    assert!(read().await.is_none(), "the lease has no directory");
    release(backend, &grant(backend, "permit", TTL).await).await;
    let before = read().await.map(|(_, token)| token);
    let _ = backend.put(&limit, "key", b"new", token(5)).await.expect("written");
    let held = grant(backend, "permit", TTL).await;
    assert_ne!(before, Some(held.token));
    let (found, after) = read().await.expect("evidence");
    assert_eq!((&found.value[..], after), (&b"new"[..], held.token));
}

/// The first acquire replaces the session of the connect. A read beside it must not open that one again.
#[tokio::test]
async fn the_first_grant_of_each_kind_opens_one_session() {
    let fixture = patient().await;
    let kinds: [fn(Lock) -> Lock; 3] = [|lock| lock, Lock::shared, |lock| lock.limit(4)];
    for (number, kind) in kinds.into_iter().enumerate() {
        let take = async |client: &LeaseClient| {
            let lease = kind(client.lock(format!("n{number}"))).acquire().await.expect("granted");
            lease.complete().await.expect("released");
        };
        // Storing a first limit takes a guard, whose TTL has a session of its own.
        take(&fixture.client()).await;
        let rival = fixture.rival().await;
        let before = rival.backend.counters().1;
        take(&rival.client).await;
        assert_eq!(rival.backend.counters().1 - before, 1, "kind {number}");
    }
}

#[tokio::test]
async fn a_kept_name_is_freed_by_its_last_token_alone() {
    let fixture = patient().await;
    let backend = &fixture.backend;
    let held = grant(backend, "n", TTL).await;
    let mut keeping = ReleaseRequest::new(held.claim(), now());
    keeping.keep_for = TTL;
    backend.release(&keeping).await.expect("kept");
    assert_eq!(backend.inspect(&held.name).await.expect("inspected").token_floor, Some(held.token));
    let force = async |token, keep_for| {
        let request = ForceRelease::new(held.name.clone(), token, "me", "stuck", keep_for, now());
        backend.force_release(&request).await.expect("answered")
    };
    assert!(matches!(force(token(held.token.get() - 1), Duration::ZERO).await, Released::AlreadyReleased));
    assert!(matches!(force(held.token, TTL).await, Released::Released));
    refusal(backend, "n", TTL).await;
    assert!(matches!(force(held.token, Duration::ZERO).await, Released::Released));
    assert!(grant(backend, "n", TTL).await.token > held.token);
}

fn login(mut config: ZkConfig, user: &str) -> ZkConfig {
    (config.user, config.password) = (Some(user.to_owned()), Some(Secret::new("pw")));
    config
}

#[tokio::test]
async fn nodes_inherit_the_acl_of_the_root() {
    let server = ZkOptions::new().start().expect(NEEDS);
    let operator = Operator::with(server.addr(), Some("a:pw")).await;
    operator.0.auth("digest", b"b:pw").await.expect("a second login");
    let at = |root: &str| {
        let mut config = config(server.addr());
        root.clone_into(&mut config.root);
        config
    };
    let by_address = [Acl::new(Permission::ALL, AuthId::new("ip", "127.0.0.1"))];
    for (root, acl) in
        [("/two", Acls::creator_all()), ("/ip", Acls::new(&by_address)), ("/open", Acls::anyone_all())]
    {
        operator.0.create(root, b"", &CreateMode::Persistent.with_acls(acl)).await.expect("a root");
    }
    let (a, b) = (Rival::with(login(at("/two"), "a")).await, Rival::with(login(at("/two"), "b")).await);
    let held = grant(&a.backend, "n", TTL).await;
    refusal(&b.backend, "n", TTL).await;
    release(&a.backend, &held).await;
    grant(&b.backend, "n", TTL).await;

    let plain = Rival::with(at("/ip")).await;
    grant(&plain.backend, "n", TTL).await;
    for path in ["/ip/meta", "/ip/fence", "/ip/lease/n"] {
        assert_eq!(operator.0.get_acl(path).await.expect("its ACL").0, by_address, "{path}");
    }

    // Below an open root, the nodes of a login stay private.
    Rival::with(login(at("/open"), "a")).await;
    let (acl, _) = operator.0.get_acl("/open/meta").await.expect("its ACL");
    assert!(acl.iter().all(|entry| entry.id().starts_with("a:")), "{acl:?}");
}

#[tokio::test]
async fn a_server_that_requires_sasl_is_named_as_unsupported() {
    let server = ZkOptions::new().line("sessionRequireClientSASLAuth=true");
    let server = server.line("authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider");
    let server = server.start().expect(NEEDS);
    let watchdog = Watchdog::start().expect("a watchdog");
    let error =
        ZkBackend::connect(login(config(server.addr()), "a"), watchdog.context()).await.expect_err("refused");
    assert!(error.message().contains("SASL") && !error.message().contains("USER:PASSWORD"), "{error}");
}
