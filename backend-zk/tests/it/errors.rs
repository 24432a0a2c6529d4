//! What users are told, and that no secret is in it.

use std::time::{Duration, Instant};

use leasehold_core::{
    Effect, ErrorKind, ForceRelease, LeaseAdmin, LeaseBackend, Page, Released, RenewAnswer, Watchdog,
};
use leasehold_testkit::Port;
use leasehold_testkit::zk::ZkOptions;
use leasehold_zk::{Secret, ZkBackend, ZkConfig};
use zookeeper_client::Permission;

use crate::support::*;

const PASSWORD: &str = "p@ss:w/rd%";

async fn refused(config: ZkConfig) -> leasehold_core::BackendError {
    let watchdog = Watchdog::start().expect("a watchdog");
    let error = ZkBackend::connect(config, watchdog.context()).await.expect_err("refused");
    assert_eq!(error.effect(), Effect::None, "{error}");
    let shown = format!("{error} {error:?}");
    assert!(!shown.contains(PASSWORD) && !shown.contains("p@ss"), "{shown}");
    error
}

fn with_login(mut config: ZkConfig, user: &str, password: &str) -> ZkConfig {
    (config.user, config.password) = (Some(user.to_owned()), Some(Secret::new(password)));
    config
}

/// A store that is not there is told at once.
#[tokio::test]
async fn nobody_listens() {
    let port = Port::pick().expect("a port");
    let started = Instant::now();
    let error = refused(config(port.addr())).await;
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.message().contains("is ZooKeeper running"), "{error}");
    // Far below the time limit of a connect (20 s).
    assert!(started.elapsed() < Duration::from_secs(8), "after {:?}", started.elapsed());
}

/// A server that takes connections and says nothing is given up in time.
#[tokio::test]
async fn nobody_answers() {
    let fixture = Fixture::new().await;
    fixture.server.freeze();
    let started = Instant::now();
    let mut config = config(fixture.server.addr());
    config.connect_timeout = Duration::from_millis(700);
    let error = refused(config).await;
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error:?}");
    assert!(started.elapsed() < Duration::from_secs(3), "after {:?}", started.elapsed());
    fixture.server.thaw();
}

/// A right that leases need and that is missing is named at connect, with the node.
#[tokio::test]
async fn the_missing_right_is_named_at_connect() {
    let fixture = Fixture::new().await;
    let operator = fixture.operator().await;
    let rights = [Permission::CREATE, Permission::READ, Permission::WRITE, Permission::DELETE];
    let all_but = |missing: Permission| {
        rights.into_iter().filter(|right| *right != missing).fold(Permission::ADMIN, |all, right| all | right)
    };
    for (path, missing, words) in [
        ("/leasehold/lease", Permission::CREATE, "create nodes in /leasehold/lease (c)"),
        ("/leasehold/lease", Permission::DELETE, "delete nodes in /leasehold/lease (d)"),
        ("/leasehold/meta", Permission::READ, "read /leasehold/meta (r)"),
        ("/leasehold/meta", Permission::WRITE, "write /leasehold/meta (w)"),
        ("/leasehold/fence", Permission::CREATE, "create nodes in /leasehold/fence (c)"),
    ] {
        operator.allow(path, all_but(missing)).await;
        let error = refused(config(fixture.server.addr())).await;
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
        assert!(error.message().contains(words), "{error}");
        operator.allow(path, Permission::ALL).await;
    }
    // Several are named at once.
    for path in ["/leasehold/lease", "/leasehold/fence"] {
        operator.allow(path, all_but(Permission::CREATE)).await;
    }
    let error = refused(config(fixture.server.addr())).await;
    for path in ["/leasehold/lease", "/leasehold/fence"] {
        assert!(error.message().contains(&format!("create nodes in {path} (c)")), "{error}");
        operator.allow(path, Permission::ALL).await;
    }
    // Nothing was written to find out.
    grant(&fixture.rival().await.backend, "n", TTL).await;
    assert_eq!(operator.children("/leasehold/fence").await, Vec::<String>::new());
}

/// What is made with a login belongs to it: another login, or none, is told at connect which rights it lacks.
#[tokio::test]
async fn another_login_is_refused_at_connect() {
    let server = ZkOptions::new().start().expect(NEEDS);
    let ours = || with_login(config(server.addr()), "app", PASSWORD);
    let owner = Rival::with(ours()).await;
    grant(&owner.backend, "n", TTL).await;
    for config in [config(server.addr()), with_login(config(server.addr()), "app", "wrong")] {
        let error = refused(config).await;
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
        assert!(error.message().contains("cdrw"), "{error}");
    }
    // The same login comes in, and an operator without it sees nothing.
    let second = Rival::with(ours()).await;
    refusal(&second.backend, "n", TTL).await;
    let operator = Operator::at(server.addr()).await;
    let error = operator.0.get_data("/leasehold/meta").await.expect_err("not for everybody");
    assert_eq!(error, zookeeper_client::Error::NoAuth);
    assert!(!format!("{:?}", ours()).contains("p@ss"));
}

/// A root of several levels is created on first use. A stranger can neither read nor change any node, its parents included.
#[tokio::test]
async fn every_node_of_a_deep_root_is_closed_to_strangers() {
    let server = ZkOptions::new().start().expect(NEEDS);
    let mut deep = with_login(config(server.addr()), "app", PASSWORD);
    deep.root = "/org/team/locks".to_owned();
    let owner = Rival::with(deep).await;
    let held = grant(&owner.backend, "held", TTL).await;
    let _waiter = owner.backend.waiter(&request("held", TTL)).await.expect("a place");
    let fenced = owner.backend.facets().fenced.expect("fenced values");
    let _ = fenced.put(&held.name, "key", b"value", held.token).await.expect("written");
    let kept = grant(&owner.backend, "forced", TTL).await;
    let force = ForceRelease::new(kept.name, kept.token, "an operator", "stuck", TTL, now());
    owner.backend.force_release(&force).await.expect("forced");

    let insider = Operator::with(server.addr(), Some(&format!("app:{PASSWORD}"))).await;
    let stranger = Operator::with(server.addr(), Some("stranger:secret")).await;
    let (mut pending, mut checked) = (vec!["/org".to_owned()], Vec::new());
    while let Some(path) = pending.pop() {
        let denied = Some(zookeeper_client::Error::NoAuth);
        assert_eq!(stranger.0.get_data(&path).await.err(), denied, "read {path}");
        assert_eq!(stranger.0.set_data(&path, b"", None).await.err(), denied, "write {path}");
        let (acl, _) = insider.0.get_acl(&path).await.expect("its ACL");
        assert!(acl.iter().all(|entry| entry.id().starts_with("app:")), "{path}: {acl:?}");
        pending.extend(insider.children(&path).await.iter().map(|child| format!("{path}/{child}")));
        checked.push(path);
    }
    // Holder and waiter; kept record and note; mark and value.
    for dir in ["lease/held", "lease/forced", "fence"] {
        let below = format!("/org/team/locks/{dir}/");
        assert!(checked.iter().filter(|path| path.starts_with(&below)).count() >= 2, "{dir}: {checked:?}");
    }
}

/// Servers that want a login say so.
#[tokio::test]
async fn a_login_that_is_missing_is_told() {
    let options = ZkOptions::new().line("enforce.auth.enabled=true").line("enforce.auth.schemes=digest");
    let server = options.start().expect(NEEDS);
    let error = refused(config(server.addr())).await;
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    assert!(error.message().contains("zk://USER:PASSWORD@HOST"), "{error}");
    Rival::with(with_login(config(server.addr()), "app", PASSWORD)).await;
}

/// Servers forget a login with the connection that it came over. Leases that are held with one are renewed and released
/// over the next.
#[tokio::test]
async fn a_login_is_told_anew_while_leases_are_held() {
    let server = ZkOptions::new().start().expect(NEEDS);
    let owner = Rival::with(with_login(config(server.addr()), "app", PASSWORD)).await;
    let held = grant(&owner.backend, "n", TTL).await;
    server.restart().expect("it starts again");
    let renewed = async || try_renew(&owner.backend, &held).await.ok();
    let (answer, _) = until("a renewal", TTL, renewed).await;
    assert!(matches!(answer, RenewAnswer::Renewed { .. }), "{answer:?}");
    let released = release(&owner.backend, &held).await;
    assert!(matches!(released, Released::Released), "{released:?}");
    grant(&owner.backend, "n", TTL).await;
}

/// The list of a name's directory is refused to us: nothing is granted, and our node does not stay in everybody's way.
#[tokio::test]
async fn a_directory_that_may_not_be_listed_keeps_no_node() {
    let fixture = Fixture::new().await;
    let operator = fixture.operator().await;
    operator.put(&dir("n"), "").await;
    let all_but_read = Permission::CREATE | Permission::WRITE | Permission::DELETE | Permission::ADMIN;
    operator.allow(&dir("n"), all_but_read).await;
    let error = try_attempt(&fixture.backend, &request("n", TTL)).await.expect_err("no right");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::PermissionDenied, Effect::None), "{error}");
    operator.allow(&dir("n"), Permission::ALL).await;
    assert_eq!(operator.children(&dir("n")).await, Vec::<String>::new());
}

/// A holder's record that leasehold did not write: nobody is granted the name beside it, it is left as it is, and its
/// holder goes on.
#[tokio::test]
async fn a_corrupt_record_is_told_and_left() {
    let fixture = Fixture::new().await;
    let (rival, operator) = (fixture.rival().await, fixture.operator().await);
    let held = grant(&rival.backend, "n", TTL).await;
    let nodes = operator.children(&dir("n")).await;
    let record = format!("{}/{}", dir("n"), nodes[0]);
    operator.put(&record, "something else").await;
    let error = try_attempt(&fixture.backend, &request("n", TTL)).await.expect_err("not ours");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Corrupt, Effect::None), "{error}");
    assert!(error.message().contains("node of the holder"), "{error}");
    assert_eq!(operator.children(&dir("n")).await, nodes);
    assert_eq!(operator.0.get_data(&record).await.expect("there").0, b"something else");
    assert!(matches!(renew(&rival.backend, &held).await, RenewAnswer::Renewed { .. }));
    release(&rival.backend, &held).await;
    grant(&fixture.backend, "n", TTL).await;
}

/// What leasehold did not write is told as such, and left as it is.
#[tokio::test]
async fn foreign_nodes_are_told_and_left() {
    let fixture = Fixture::new().await;
    let operator = fixture.operator().await;
    operator.put(&dir("n"), "").await;
    let foreign = format!("{}/lock-0000000001", dir("n"));
    operator.put(&foreign, "somebody").await;
    let error = try_attempt(&fixture.backend, &request("n", TTL)).await.expect_err("not ours");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Corrupt, Effect::None), "{error}");
    assert!(error.message().contains("lock-0000000001"), "{error}");
    let listed = fixture.backend.list("n", &Page::first()).await.expect("listed");
    assert_eq!((listed.len(), listed[0].free_in), (1, Some(Duration::MAX)));
    let only_it = async || (operator.children(&dir("n")).await == ["lock-0000000001"]).then_some(());
    until("our node is gone", Duration::from_secs(5), only_it).await;
    // Nodes beside the names are nobody's lease.
    operator.put("/leasehold/lease/not%a-name", "").await;
    assert_eq!(fixture.backend.list("", &Page::first()).await.expect("listed").len(), 1);

    operator.put("/leasehold/meta", "something else").await;
    let error = refused(config(fixture.server.addr())).await;
    assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
}
