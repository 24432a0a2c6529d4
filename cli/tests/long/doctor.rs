//! `leasehold doctor` finds each of these broken set-ups by its id, on real servers, and nothing on a healthy one.

#![cfg(all(feature = "sqlite", feature = "redis"))]

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use leasehold_testkit::proxy::Direction;
use leasehold_testkit::redis::{Persistence, RedisOptions, RedisServer};
use leasehold_testkit::{WallClock, needs};

use crate::common::{self, Bench, Ran, finish};

/// What the doctor found: its exit code, and the ids by severity.
#[derive(Debug)]
struct Found {
    ran: Ran,
    ids: Vec<String>,
}

impl Found {
    fn of(ran: Ran) -> Self {
        let ids = ran.stdout.lines().filter_map(|line| line.trim().strip_prefix("\"id\": \""));
        let ids = ids.map(|rest| rest.trim_end_matches(['"', ',']).to_owned()).collect();
        Found { ran, ids }
    }

    /// It ends with `code`, and finds `id` and nothing else.
    #[track_caller]
    fn assert(&self, what: &str, id: &str, code: i32) {
        assert_eq!(self.ids, [id], "{what}: {:?}", self.ran);
        assert_eq!(self.ran.code, code, "{what}: {:?}", self.ran);
    }
}

fn doctor(bench: &Bench, url: &str, args: &[&str]) -> Found {
    Found::of(finish(bench.program().args(["--store", url, "doctor", "--json"]).args(args)))
}

/// As a careful operator runs it.
fn sound() -> RedisOptions {
    RedisOptions::new().persistence(Persistence::AppendAlways)
}

#[test]
fn a_sound_store_is_told_so_with_what_it_promises() {
    let bench = Bench::new();
    let server = sound().start().expect("a server");
    let ran = finish(bench.program().args(["--store", &server.url(), "doctor"]));
    assert_eq!(ran.code, 0, "{ran:?}");
    for says in [
        "No problems found",
        "expiry: a time to live",
        "round trips: acquire ",
        "plan: a lease of 30.0s is renewed every ",
    ] {
        assert!(ran.stdout.contains(says), "{says}: {}", ran.stdout);
    }
    assert_eq!(doctor(&bench, &server.url(), &[]).ids, [""; 0]);
    // Its own names are given back.
    let list = finish(bench.program().args(["--store", &server.url(), "list", "-o", "json"]));
    assert_eq!(list.stdout.trim(), "[]");
    let file = doctor(&bench, &bench.url(), &[]);
    // In a container the file may lie in a layer of its own, which is worth a note.
    assert!(file.ran.code == 0 && file.ids.iter().all(|id| id == "LH102"), "{file:?}");
}

#[test]
fn what_is_wrong_with_url_and_reach_has_its_id() {
    let bench = Bench::new();
    doctor(&bench, "sqlite:x.db?bsuy_timeout=1s", &[]).assert("a typing error", "LH001", 2);
    doctor(&bench, "nowhere", &[]).assert("a name that no file defines", "LH001", 2);
    doctor(&bench, "reids://h", &[]).assert("no such scheme", "LH002", 2);
    let unmet = format!("{}?demand=survives_failover", bench.url());
    doctor(&bench, &unmet, &[]).assert("a demand", "LH003", 2);
    let server = sound().start().expect("a server");
    let link = server.proxy().expect("a proxy");
    let url = server.url_at(link.addr(), None);
    link.black_hole();
    doctor(&bench, &url, &["--op-timeout", "500ms"]).assert("a silent link", "LH011", 2);
    drop(link);
    server.kill();
    doctor(&bench, &server.url(), &[]).assert("nobody listens", "LH010", 2);
}

#[test]
fn what_is_wrong_with_a_login_has_its_id() {
    let bench = Bench::new();
    let locked = sound().password("right").start().expect("a server");
    doctor(&bench, &locked.url(), &[]).assert("no password", "LH012", 2);
    let wrong = doctor(&bench, &locked.url_as("", "hunter2"), &[]);
    wrong.assert("a wrong password", "LH012", 2);
    assert!(!wrong.ran.stdout.contains("hunter2"), "{wrong:?}");
    let few = sound().user("app", "pw", "~* &* +@all -pexpire").start().expect("a server");
    let found = doctor(&bench, &few.url_as("app", "pw"), &[]);
    found.assert("a right is missing", "LH012", 2);
    assert!(found.ran.stdout.contains("+pexpire"), "{found:?}");
}

#[test]
fn each_right_of_the_shipped_redis_user_is_named() {
    let bench = Bench::new();
    let server = sound().start().expect("a server");
    let shipped = include_str!("../../../dev/setups/redis/users.acl").replace("NAMESPACE", "default");
    // `user leasehold on >PASSWORD …`
    let rules: Vec<&str> = shipped.split_whitespace().skip(2).collect();
    let url = format!("{}/1", server.url_as("leasehold", "PASSWORD").trim_end_matches("/0"));
    let without = |right: &str| {
        let rest = rules.iter().copied().filter(|rule| *rule != right);
        server.must(["ACL", "SETUSER", "leasehold", "reset"].into_iter().chain(rest));
        doctor(&bench, &url, &[])
    };
    assert_eq!(without("").ids, [""; 0], "the shipped rights are enough");
    // Only `leasehold init` loads scripts, and says so itself.
    let rights = rules.iter().filter(|rule| rule.starts_with(['+', '~', '&']) && **rule != "+script|load");
    let mut named = 0;
    for right in rights {
        let (id, code) = match *right {
            "+scan" => ("LH016", 0),
            "+type" | "+hget" | "+hset" | "+hkeys" => ("LH207", 0),
            _ => ("LH012", 2),
        };
        let found = without(right);
        found.assert(right, id, code);
        // As the access list has it, or in the server's own words.
        let words = [right.replace("default", "NAMESPACE"), format!("'{}'", &right[1..])];
        assert!(words.iter().any(|word| found.ran.stdout.contains(word)), "{right}: {found:?}");
        named += 1;
    }
    assert_eq!(named, 22);
}

#[cfg(feature = "etcd")]
#[test]
fn each_right_of_the_shipped_etcd_role_is_named() {
    use leasehold_testkit::etcd::EtcdServer;
    let bench = Bench::new();
    let server = EtcdServer::plain().expect("a server");
    server.add_user("app", "pw", "leasehold/");
    server.enable_auth();
    let url = format!("etcd://app:pw@{}/leasehold", server.addr());
    assert!(!doctor(&bench, &url, &[]).ids.contains(&"LH012".to_owned()), "readwrite is enough");
    for (left, missing) in [("read", "write leasehold/lease/"), ("write", "read leasehold/")] {
        server.must(["role", "grant-permission", "app", "--prefix=true", left, "leasehold/"]);
        let found = doctor(&bench, &url, &[]);
        found.assert(missing, "LH012", 2);
        assert!(found.ran.stdout.contains(missing), "{found:?}");
    }
}

#[test]
fn what_is_wrong_with_a_redis_server_has_its_id() {
    let bench = Bench::new();
    let primary = sound().start().expect("a server");
    let replica = sound().replica_of(primary.addr()).start().expect("a replica");
    replica.wait_linked();
    doctor(&bench, &replica.url(), &[]).assert("a replica", "LH013", 2);
    doctor(&bench, &primary.url(), &[]).assert("a failover may come", "LH204", 1);
    let evicts = sound().max_memory(100 << 20, "allkeys-lru").start().expect("a server");
    doctor(&bench, &evicts.url(), &[]).assert("it evicts", "LH013", 2);
    let accepted = format!("{}?allow_eviction=1", evicts.url());
    doctor(&bench, &accepted, &[]).assert("it evicts, and that is accepted", "LH201", 1);
    let forgets = RedisServer::plain().expect("a server");
    doctor(&bench, &forgets.url(), &[]).assert("it keeps nothing", "LH202", 1);
    let late = RedisOptions::new().persistence(Persistence::AppendEverySecond).start().expect("a server");
    doctor(&bench, &late.url(), &[]).assert("it writes later", "LH203", 1);
}

#[test]
fn speed_and_clocks_are_compared() {
    let bench = Bench::new();
    let server = sound().start().expect("a server");
    let link = server.proxy().expect("a proxy");
    let url = server.url_at(link.addr(), None);
    link.latency(Direction::ToClient, Duration::from_millis(80), Duration::ZERO);
    doctor(&bench, &url, &["--ttl", "1500ms"]).assert("slow for this ttl", "LH022", 1);
    assert_eq!(doctor(&bench, &url, &["--ttl", "1m"]).ids, [""; 0], "fast enough for this one");
    let short = doctor(&bench, &server.url(), &["--ttl", "10ms"]);
    assert!(short.ran.code == 2 && short.ids.iter().any(|id| id == "LH020"), "{short:?}");
    let clock = WallClock::build().expect("a C compiler");
    clock.step_to(-600).expect("the offset file");
    let mut command = bench.program();
    clock.apply(command.args(["--store", &server.url(), "doctor", "--json"]));
    let found = Found::of(finish(&mut command));
    found.assert("this machine's clock is wrong", "LH030", 1);
    assert!(found.ran.stdout.contains("ahead of this machine's"), "{found:?}");
}

#[test]
fn what_is_wrong_with_a_file_has_its_id() {
    let bench = Bench::new();
    let ids = |url: &str| {
        let mut found = doctor(&bench, url, &[]);
        // A note where this test runs in a container.
        found.ids.retain(|id| id != "LH102");
        found
    };
    ids("sqlite:none.db?schema=refuse").assert("no schema", "LH013", 2);
    assert_eq!(ids(&bench.url()).ids, [""; 0]);
    let file = bench.scratch.join("leases.db");
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o666)).expect("its owner");
    ids(&bench.url()).assert("everybody's", "LH104", 1);
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).expect("its owner");
    bench.alter("UPDATE leasehold_meta SET value = 9999 WHERE key = 'schema'");
    let newer = ids(&bench.url());
    assert!(newer.ran.code == 2 && newer.ids.len() == 1, "a newer schema: {newer:?}");
}

#[test]
fn a_file_in_memory_or_on_a_full_disk_has_its_id() {
    needs!(Root);
    let bench = Bench::new();
    std::fs::create_dir(bench.scratch.join("small")).expect("made");
    let program = bench.program().get_program().to_owned();
    let script =
        r#"mount -t tmpfs -o size=8m none small && exec "$0" --store sqlite:small/x.db doctor --json"#;
    let mut command = bench.program_around(&["unshare", "--mount", "--", "sh", "-c", script]);
    let found = Found::of(finish(command.arg(program)));
    assert_eq!(
        (found.ran.code, &found.ids[..]),
        (1, &["LH101".to_owned(), "LH105".to_owned()][..]),
        "{found:?}"
    );
}

#[cfg(feature = "zk")]
#[test]
fn what_is_wrong_with_an_ensemble_has_its_id() {
    use leasehold_testkit::zk::ZkOptions;
    let bench = Bench::new();
    let short = ZkOptions::new().sessions(Duration::from_secs(1), Duration::from_secs(10));
    let server = short.start().expect("a server");
    let found = doctor(&bench, &format!("zk://{}", server.addr()), &["--ttl", "5s"]);
    assert_eq!(found.ran.code, 1, "{found:?}");
    assert_eq!(found.ids, ["LH501", "LH503"], "{found:?}");
}

#[cfg(feature = "zk")]
#[test]
fn each_right_that_zookeeper_needs_is_named() {
    let bench = Bench::new();
    let server = leasehold_testkit::zk::ZkServer::plain().expect("a server");
    let (addr, url) = (server.addr().to_string(), format!("zk://{}/app", server.addr()));
    assert_eq!(finish(bench.program().args(["--store", &url, "init"])).code, 0);
    // One more is taken away each time, and all that are missing are named.
    for (path, left, missing) in [
        ("/app/lease", "cra", "delete nodes in /app/lease (d)"),
        ("/app/lease", "ra", "create nodes in /app/lease (c)"),
        ("/app/meta", "ra", "write /app/meta (w)"),
        ("/app/meta", "a", "read /app/meta (r)"),
    ] {
        let mut operator = bench.program_around(&["/usr/share/zookeeper/bin/zkCli.sh", "-server", &addr]);
        let changed = finish(operator.args(["setAcl", path, &format!("world:anyone:{left}")]));
        assert_eq!(changed.code, 0, "{changed:?}");
        let found = doctor(&bench, &url, &[]);
        found.assert(missing, "LH012", 2);
        assert!(found.ran.stdout.contains(missing), "{found:?}");
    }
}

#[cfg(feature = "postgres")]
mod postgres {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpStream};

    use leasehold_testkit::postgres::{PgBouncer, PostgresOptions, PostgresServer};
    use leasehold_testkit::{WallClock, eventually};

    use super::common::{Bench, SOON, finish};
    use super::{Found, doctor};

    fn url(role: &str, addr: SocketAddr) -> String {
        format!("postgres://{role}@{addr}/postgres?namespace=leasehold")
    }

    fn server(options: PostgresOptions) -> PostgresServer {
        options.start().expect("apt-get install postgresql")
    }

    #[test]
    fn what_is_wrong_with_a_servers_settings_has_its_id() {
        let bench = Bench::new();
        let sound = server(PostgresOptions::new());
        let found = doctor(&bench, &url("postgres", sound.addr()), &[]);
        assert!(found.ran.code == 0 && found.ids.is_empty(), "a sound server: {found:?}");
        let _standby = server(PostgresOptions::new().standby_of(&sound));
        let follows = || (sound.sql("SELECT count(*) FROM pg_stat_replication") == "1").then_some(());
        eventually(SOON, "the standby follows", follows);
        doctor(&bench, &url("postgres", sound.addr()), &[]).assert("a failover may come", "LH302", 0);
        let hasty = server(PostgresOptions::new().set("fsync", "off"));
        doctor(&bench, &url("postgres", hasty.addr()), &[]).assert("it trusts its disk", "LH301", 1);
        let standby = server(PostgresOptions::new().standby());
        let found = doctor(&bench, &url("postgres", standby.addr()), &[]);
        found.assert("it may not be written to", "LH010", 2);
        assert!(found.ran.stdout.contains("this server is a standby"), "{found:?}");
    }

    #[test]
    fn few_connections_have_their_id() {
        let bench = Bench::new();
        let options =
            PostgresOptions::new().set("max_connections", "10").set("superuser_reserved_connections", "0");
        let server = server(options);
        // Sessions of others, which ask nothing.
        let others: Vec<TcpStream> = (0..7).map(|_| session(server.addr())).collect();
        let found = doctor(&bench, &url("postgres", server.addr()), &[]);
        // No connection is left for a second client.
        assert!(found.ids == ["LH303", "LH024"] && found.ran.code == 1, "{found:?}");
        drop(others);
    }

    /// A session of the role `postgres`, let in without a password.
    fn session(addr: SocketAddr) -> TcpStream {
        const PROTOCOL: u32 = 3 << 16;
        let mut stream = TcpStream::connect(addr).expect("it listens");
        let body = b"user\0postgres\0\0";
        let mut hello = (body.len() as u32 + 8).to_be_bytes().to_vec();
        hello.extend(PROTOCOL.to_be_bytes());
        hello.extend(body);
        stream.write_all(&hello).expect("sent");
        let mut said = Vec::new();
        let mut part = [0; 512];
        // The last thing that it says by itself: ready for a query, outside of a transaction.
        while !said.ends_with(b"Z\0\0\0\x05I") {
            let n = stream.read(&mut part).expect("it answers");
            assert!(n > 0, "refused: {}", String::from_utf8_lossy(&said));
            said.extend(&part[..n]);
        }
        stream
    }

    #[test]
    fn a_pooler_has_its_id() {
        let bench = Bench::new();
        let server = server(PostgresOptions::new());
        let pooler = PgBouncer::start(&server, 4, "").expect("apt-get install pgbouncer");
        let plain = url("postgres", pooler.addr());
        let found = doctor(&bench, &plain, &[]);
        found.assert("a pooler that was not declared", "LH304", 0);
        assert!(found.ran.stdout.contains("pooler=transaction"), "{found:?}");
        doctor(&bench, &format!("{plain}&pooler=transaction"), &[]).assert("declared", "LH304", 0);
        let locks = format!("{plain}&mode=advisory");
        doctor(&bench, &locks, &[]).assert("session locks behind a pooler", "LH013", 2);
    }

    #[test]
    fn each_missing_right_is_named() {
        let bench = Bench::new();
        let server = server(PostgresOptions::new());
        server.sql("CREATE ROLE app LOGIN");
        let url = url("app", server.addr());
        let refused = |what: &str, says: &str| {
            let found = doctor(&bench, &url, &[]);
            found.assert(what, "LH012", 2);
            assert!(found.ran.stdout.contains(says), "{what}: {found:?}");
        };
        refused("it may make no tables", "leasehold init");
        let printed = finish(bench.program().args(["--store", &url, "init", "--print", "--role", "app"]));
        assert_eq!(printed.code, 0, "{printed:?}");
        server.sql(&printed.stdout);
        let mut rights = 0;
        // Leases need no rights on the audit trail.
        for right in ["SELECT", "INSERT", "DELETE"] {
            server.sql(&format!("REVOKE {right} ON leasehold.history FROM app"));
            doctor(&bench, &url, &[]).assert(right, "LH305", 0);
            server.sql(&format!("GRANT {right} ON leasehold.history TO app"));
        }
        // Nor the right that only the clean-up uses.
        server.sql("REVOKE DELETE ON leasehold.fence FROM app");
        doctor(&bench, &url, &[]).assert("no clean-up", "LH307", 0);
        server.sql("GRANT DELETE ON leasehold.fence TO app");
        for line in printed
            .stdout
            .lines()
            .filter(|line| !line.contains(".history") && !line.starts_with("GRANT DELETE ON"))
        {
            // GRANT SELECT, UPDATE ON "leasehold".meta TO "app";
            let Some((granted, on)) = line.strip_prefix("GRANT ").and_then(|rest| rest.split_once(" ON "))
            else {
                continue;
            };
            let (on, _) = on.split_once(" TO ").expect("a role");
            for right in granted.split(", ") {
                rights += 1;
                server.sql(&format!("REVOKE {right} ON {on} FROM app"));
                let place = on.rsplit(['.', ' ']).next().expect("a name").trim_matches('"');
                refused(
                    line,
                    &format!(
                        "{right} on {}",
                        if on.starts_with("SCHEMA") { "schema leasehold" } else { place }
                    ),
                );
                server.sql(&format!("GRANT {right} ON {on} TO app"));
            }
        }
        assert_eq!(rights, 18, "{}", printed.stdout);
        assert_eq!(doctor(&bench, &url, &[]).ids, [""; 0], "the printed rights are enough");
    }

    #[test]
    fn what_is_wrong_with_tables_and_clocks_has_its_id() {
        let bench = Bench::new();
        let server = server(PostgresOptions::new());
        let url = url("postgres", server.addr());
        doctor(&bench, &format!("{url}&schema=refuse"), &[]).assert("no tables", "LH013", 2);
        assert_eq!(doctor(&bench, &url, &[]).ids, [""; 0]);
        server.sql("ALTER TABLE leasehold.leases DROP queue");
        doctor(&bench, &format!("{url}&schema=refuse"), &[]).assert("old tables", "LH013", 2);
        assert_eq!(finish(bench.program().args(["--store", &url, "init"])).code, 0);
        assert_eq!(doctor(&bench, &url, &[]).ids, [""; 0]);
        let clock = WallClock::build().expect("a C compiler");
        clock.step_to(-600).expect("the offset file");
        let mut command = bench.program();
        clock.apply(command.args(["--store", &url, "doctor", "--json"]));
        Found::of(finish(&mut command)).assert("this machine's clock is wrong", "LH030", 1);
        server.sql("UPDATE leasehold.meta SET value = -1 WHERE key = 'floor'");
        doctor(&bench, &url, &[]).assert("the floor is none", "LH014", 2);
        server.sql("UPDATE leasehold.meta SET value = 99 WHERE key = 'schema'");
        let newer = doctor(&bench, &url, &[]);
        newer.assert("newer tables", "LH013", 2);
        assert!(newer.ran.stdout.contains("version 99"), "{newer:?}");
    }
}

#[test]
fn a_quorum_works_beside_a_broken_node_and_says_which() {
    let bench = Bench::new();
    let servers = [(); 4].map(|()| sound().start().expect("a server"));
    let url = format!("redis+quorum://{}", servers.each_ref().map(|s| s.addr().to_string()).join(","));
    let run = || finish(bench.program().args(["--store", &url, "run", "--wait", "60s", "j", "true"]));
    let found = doctor(&bench, &url, &[]);
    assert!(found.ids == ["LH602", "LH603"] && found.ran.code == 0, "{found:?}");

    servers[1].must(["FLUSHALL"]);
    let found = doctor(&bench, &url, &[]);
    assert_eq!(found.ids, ["LH601", "LH602", "LH603"], "{found:?}");
    assert!(found.ran.code == 1 && found.ran.stdout.contains("node 2 of 4"), "{found:?}");

    servers[1].must(["CONFIG", "SET", "requirepass", "unknown"]);
    let ran = run();
    assert!(ran.code == 0 && ran.stderr.contains("node 2 of 4 does not vote"), "{ran:?}");

    servers[2].must(["CONFIG", "SET", "requirepass", "unknown"]);
    let ran = run();
    assert!(ran.code == 77 && ran.stderr.contains("node 2: "), "{ran:?}");
}
