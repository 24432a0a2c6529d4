//! Servers that are not set up in the plain way.

use std::time::Duration;

use leasehold_core::{ErrorKind, Examine, Released, Watchdog};
use leasehold_redis::{Address, RedisBackend, RedisConfig};
use leasehold_testkit::redis::{RedisOptions, RedisSentinels};

use crate::support::*;

#[tokio::test]
async fn a_server_without_info_is_checked_by_other_commands() {
    let watchdog = Watchdog::start().expect("a watchdog");
    let server = RedisOptions::new().start().expect("apt-get install redis-server");
    let proxy = RenamingProxy::start(server.addr());
    let backend = RedisBackend::connect(config(proxy.addr), watchdog.context()).await.expect("connected");
    grant(&backend, "n", TTL).await;
    let found = backend.examine().await.expect("examined");
    assert!(found.iter().any(|finding| finding.diagnosis.id == "LH209"), "{found:?}");

    for (change, advice) in [
        (["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"], "allkeys-lru"),
        (["ACL", "SETUSER", "default", "-config"], "renamed"),
    ] {
        server.must(change);
        let error =
            RedisBackend::connect(config(proxy.addr), watchdog.context()).await.expect_err("may evict");
        assert!(error.kind() == ErrorKind::ConfigInvalid && error.message().contains(advice), "{error}");
    }
    let mut vouched = config(proxy.addr);
    vouched.allow_eviction = true;
    grant(&RedisBackend::connect(vouched, watchdog.context()).await.expect("connected"), "m", TTL).await;
}

/// Makes `INFO` an unknown command for its clients. The test server itself needs it.
struct RenamingProxy {
    addr: std::net::SocketAddr,
}

impl RenamingProxy {
    fn start(server: std::net::SocketAddr) -> Self {
        use std::io::{Read, Write};
        use std::net::{Shutdown, TcpListener, TcpStream};
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("bound");
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let Ok(mut server) = TcpStream::connect(server) else { return };
                let (mut from, mut to) =
                    (server.try_clone().expect("a socket"), client.try_clone().expect("a socket"));
                std::thread::spawn(move || std::io::copy(&mut from, &mut to));
                std::thread::spawn(move || {
                    let mut buffer = [0; 4096];
                    while let Ok(read @ 1..) = client.read(&mut buffer) {
                        let request =
                            String::from_utf8_lossy(&buffer[..read]).replace("\r\nINFO\r\n", "\r\nGONE\r\n");
                        let _ = server.write_all(request.as_bytes());
                    }
                    server.shutdown(Shutdown::Both)
                });
            }
        });
        RenamingProxy { addr }
    }
}

/// One address leads to whichever server is the primary, and the old connections stay with the demoted one.
#[tokio::test]
async fn a_release_follows_a_failover_behind_one_address() {
    let fixture = Fixture::new().await;
    let replica = RedisOptions::new().replica_of(fixture.server.addr()).start().expect("a replica");
    replica.wait_linked();
    let held = grant(&fixture.backend, "n", TTL).await;
    until("the replica has it", TTL, async || replica.must(["GET", &key("n", 'l')]).text()).await;
    replica.must(["REPLICAOF", "NO", "ONE"]);
    fixture.server.must(["REPLICAOF", "127.0.0.1", &replica.port().to_string()]);
    fixture.proxy.retarget(replica.addr());
    assert!(matches!(release(&fixture.backend, &held).await, Released::Released));
    assert_eq!(replica.must(["GET", &key("n", 'l')]).text(), None);
}

#[tokio::test]
async fn sentinels_have_a_login_of_their_own_and_are_no_servers() {
    let sentinel = RedisOptions::new().user("watcher", "watch-secret", "+@all");
    let all = RedisSentinels::start_with(
        &RedisOptions::new(),
        &sentinel.user("default", "", "nopass &* +@all"),
        0,
        Duration::from_secs(30),
    );
    let (all, watchdog) =
        (all.expect("apt-get install redis-server"), Watchdog::start().expect("a watchdog"));
    for db in [0, 1] {
        let mut as_server = config(all.addrs()[0]);
        as_server.db = db;
        let error = RedisBackend::connect(as_server, watchdog.context()).await.expect_err("a Sentinel");
        assert!(error.message().contains("redis+sentinel://"), "{error}");
    }

    all.sentinels()
        .iter()
        .for_each(|sentinel| drop(sentinel.must(["ACL", "SETUSER", "default", "-sentinel"])));
    let connect = async |password: &str| {
        let sentinels = all.addrs().iter().map(|addr| (addr.ip().to_string(), addr.port())).collect();
        let address =
            Address::Sentinel { sentinels, primary: RedisSentinels::NAME.to_owned(), encrypted: false };
        let login = [("sentinel_user", "watcher"), ("sentinel_password", password)];
        RedisBackend::connect(
            RedisConfig::from_params(address, None, login).expect("legal"),
            watchdog.context(),
        )
        .await
    };
    grant(&connect("watch-secret").await.expect("connected"), "n", TTL).await;
    let error = connect("wrong-secret").await.expect_err("refused");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    assert!(
        error.message().contains("sentinel_password") && !format!("{error:?}").contains("-secret"),
        "{error}"
    );
}
