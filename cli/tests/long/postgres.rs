//! The program on a real PostgreSQL server: both modes, silent links, restarts, several hosts, the printed schema.

#![cfg(feature = "postgres")]

use leasehold_testkit::postgres::{PgBouncer, PostgresOptions, PostgresServer};
use leasehold_testkit::proxy::{Framing, Proxy};
use leasehold_testkit::{Proc, Process, boot_now, eventually};

use crate::common::{Bench, Ran, SOON, finish, finish_started, guardian_of, uptime};

const MODES: [&str; 2] = ["rows", "advisory"];

fn server() -> PostgresServer {
    PostgresServer::plain().expect("apt-get install postgresql")
}

fn url(port: u16, mode: &str) -> String {
    format!("postgres://postgres@127.0.0.1:{port}/postgres?mode={mode}")
}

fn start(bench: &Bench, url: &str, args: &[&str]) -> Proc {
    Proc::spawn(bench.program().args(["run", "--store", url]).args(args)).expect("the program starts")
}

fn ran(bench: &Bench, url: &str, args: &[&str]) -> Ran {
    finish(bench.program().args(["run", "--store", url]).args(args))
}

/// A held name is busy, and free when the command has ended; the fence refuses whoever comes late.
#[test]
fn a_command_runs_alone() {
    let (bench, server) = (Bench::new(), server());
    for mode in MODES {
        let url = url(server.port(), mode);
        let program = env!("CARGO_BIN_EXE_leasehold");
        let inner = format!("{program} run -n --store '{url}' j -- true; echo $? > busy");
        let ran_ = ran(&bench, &url, &["j", "--", "sh", "-c", &inner]);
        assert_eq!((ran_.code, bench.written("busy").as_str()), (0, "75"), "{mode}: {ran_:?}");
        assert_eq!(ran(&bench, &url, &["-n", "j", "--", "true"]).code, 0, "{mode}");
        let fence =
            |token| finish(bench.program().args(["fence", "--store", &url, mode, "--token", token])).code;
        assert_eq!((fence("8"), fence("7")), (0, 76), "{mode}");
        std::fs::remove_file(bench.path("busy")).expect("it is there");
    }
}

/// B20: nothing passes any more and nothing says so. The holder's command is dead before the rival, who still reaches the
/// server, starts its own.
#[test]
fn a_holder_behind_a_silent_link_is_dead_before_the_rival_starts() {
    let server = server();
    for mode in MODES {
        let bench = Bench::new();
        let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
        let beats = "trap '' TERM; while :; do read -r up rest < /proc/uptime; echo \"$up\" >> holder; sleep 0.02; done";
        let mut holder =
            start(&bench, &url(link.port(), mode), &["--ttl", "2s", "j", "--", "sh", "-c", beats]);
        bench.written("holder");
        let rival_job = "read -r up rest < /proc/uptime; echo \"$up\" > rival";
        let args = ["--ttl", "2s", "--wait", "30s", "j", "--", "sh", "-c", rival_job];
        let rival = start(&bench, &url(server.port(), mode), &args);
        let listening = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold waiting'";
        eventually(SOON, "the rival waits", || (server.sql(listening) == "1").then_some(()));
        let cut_at = boot_now();
        link.black_hole();
        let status =
            holder.wait(SOON, "the lease ends within a ttl, and the farewell to the store in its limit");
        assert_eq!(status.code(), Some(76), "{mode}: {status:?}");
        let ran = finish_started(rival);
        assert_eq!(ran.code, 0, "{mode}: {ran:?}");
        let beats = std::fs::read_to_string(bench.path("holder")).expect("written");
        let (last, first) = (uptime(beats.lines().last().expect("a beat")), uptime(&bench.written("rival")));
        println!("{mode}: cut at {cut_at:?}, the holder's last sign {last:?}, the rival's first {first:?}");
        assert!(last > cut_at, "it went on behind the cut: that was the danger");
        assert!(last < first, "{mode}: both were inside");
    }
}

/// A killed wrapper loses its connections at once, and with them an advisory lock. Its job lives on while the guardian is
/// frozen: the name stays taken, and the next job starts only after the old tree is gone.
#[test]
fn a_killed_wrapper_lets_nobody_in_beside_its_job() {
    let scene = |mode| {
        let (bench, server) = (Bench::new(), server());
        let url = url(server.port(), mode);
        let job = "trap '' TERM HUP; setsid sleep 600 & echo $$ $! > pids; wait";
        let wrapper = start(&bench, &url, &["--ttl", "12s", "j", "--", "sh", "-c", job]);
        let pids = bench.written("pids");
        let open = |pid: &str| Process::open(pid.parse().expect("a pid")).expect("it runs");
        let tree: Vec<Process> = pids.split(' ').map(open).collect();
        let guardian = guardian_of(&wrapper);
        assert!(guardian.freeze() && wrapper.kill());
        let sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'leasehold%'";
        eventually(SOON, "its sessions end", || (server.sql(sessions) == "0").then_some(()));

        let refused = ran(&bench, &url, &["-n", "j", "--", "true"]);
        assert_eq!(refused.code, 75, "{mode}: {refused:?}");
        assert!(tree.iter().all(Process::is_alive), "{mode}: the danger is a job without its session");

        let alone = format!("for pid in {pids}; do test ! -e /proc/$pid/exe || exit 1; done");
        let next = start(&bench, &url, &["--wait", "60s", "j", "--", "sh", "-c", &alone]);
        assert!(guardian.thaw());
        let next = finish_started(next);
        assert_eq!(next.code, 0, "{mode}: {next:?}");
    };
    // Each waits for a ttl.
    std::thread::scope(|scope| {
        for mode in MODES {
            scope.spawn(move || scene(mode));
        }
    });
}

/// Whoever is going to wait anyway waits for a server that is started again too. A name held in rows outlives the restart; one
/// that is a lock is lost with its session, and its command is ended.
#[test]
fn a_restart_of_the_server() {
    for (mode, code) in [("rows", 0), ("advisory", 76)] {
        let (bench, server) = (Bench::new(), server());
        let url = url(server.port(), mode);
        let job = "echo up > up; while [ ! -e done ]; do sleep 0.02; done";
        let holder = start(&bench, &url, &["--ttl", "9s", "j", "--", "sh", "-c", job]);
        bench.written("up");
        server.kill();
        let refused = ran(&bench, &url, &["-n", "k", "--", "true"]);
        assert_eq!(refused.code, 69, "{mode}: {refused:?}");
        let waiting = start(&bench, &url, &["k", "--", "true"]);
        server.restart().expect("it starts again");
        let ran_ = finish_started(waiting);
        assert_eq!(ran_.code, 0, "{mode}: {ran_:?}");
        if code == 0 {
            let end = || server.sql("SELECT expires_at FROM leasehold.leases WHERE name = 'j'");
            let before = end();
            eventually(SOON, "it is renewed over a new connection", || (end() != before).then_some(()));
            std::fs::write(bench.path("done"), "").expect("written");
        }
        let ended = finish_started(holder);
        assert_eq!(ended.code, code, "{mode}: {ended:?}");
    }
}

/// Of several hosts the primary is found, also by its socket; passwords and roles are never shown.
#[test]
fn hosts_and_logins() {
    let (bench, server) = (Bench::new(), server());
    let standby = PostgresOptions::new().standby().start().expect("a server");
    let (port, away) = (server.port(), standby.port());
    let several = format!("postgresql://postgres@127.0.0.1:{away},127.0.0.1:{port}/postgres");
    assert_eq!(ran(&bench, &several, &["-n", "j", "--", "true"]).code, 0);
    let dir = server.socket_dir().to_str().expect("UTF-8").replace('/', "%2F");
    let socket = format!("postgres://postgres@{dir}:{port}");
    let ran_ = ran(&bench, &socket, &["-n", "j", "--", "true"]);
    assert_eq!(ran_.code, 0, "{ran_:?}");
    let wrong = format!("postgres://s3ntinel:s3ntinel@127.0.0.1:{port}/postgres");
    let refused = ran(&bench, &wrong, &["-v", "-n", "j", "--", "true"]);
    assert_eq!(refused.code, 77, "{refused:?}");
    assert!(!refused.stderr.contains("s3ntinel"), "{refused:?}");
}

/// The suite knows that a lease which is a lock is lost with its connection.
#[test]
fn the_suite_cuts_the_connections_of_both_modes() {
    let (bench, server) = (Bench::new(), server());
    for mode in MODES {
        let words = ["conformance", "--filter", "link/terminated", "--store"];
        let judged = finish(bench.program().args(words).arg(url(server.port(), mode)));
        assert!(judged.code == 0 && judged.stdout.contains("1 passed"), "{mode}: {judged:?}");
    }
}

/// A role that may make no tables is told what to run; with the printed statements it holds leases.
#[test]
fn the_schema_is_printed_for_whoever_may_make_it() {
    let (bench, server) = (Bench::new(), server());
    server.sql("CREATE ROLE worker LOGIN");
    let url = format!("postgres://worker@127.0.0.1:{}/postgres?namespace=jobs", server.port());
    let refused = ran(&bench, &url, &["-n", "j", "--", "true"]);
    assert_eq!(refused.code, 77, "{refused:?}");
    assert!(refused.stderr.contains("leasehold init"), "{refused:?}");
    let print = |args: &[&str]| finish(bench.program().args(["init", "--store", &url]).args(args));
    let printed = print(&["--print", "--role", "worker"]);
    assert_eq!(printed.code, 0, "{printed:?}");
    assert!(!print(&["--print"]).stdout.contains("GRANT"), "no role was named");
    server.sql(&printed.stdout);
    let ran_ = ran(&bench, &url, &["-n", "j", "--", "true"]);
    assert_eq!(ran_.code, 0, "{ran_:?}");
    assert_eq!(print(&["--role", "worker"]).code, 64, "a role without --print is a mistake");
    let sqlite = finish(bench.program().args(["init", "--print"]));
    assert_eq!(sqlite.code, 78, "{sqlite:?}");
}

/// The suite on a server that others use, in each way to reach it: also what becomes of connections that break.
#[test]
fn a_server_is_judged_in_every_mode() {
    let bench = Bench::new();
    let server = PostgresOptions::new().start().expect("a server");
    let pooler = PgBouncer::start(&server, 8, "").expect("apt-get install pgbouncer");
    for url in [
        url(server.port(), "rows"),
        url(server.port(), "advisory"),
        format!("postgres://postgres@{}/postgres?pooler=transaction", pooler.addr()),
    ] {
        let ran = finish(bench.program().args(["conformance", "--store", &url, "--filter", "link/"]));
        let all = format!("ok. {} passed; 0 failed; 0 ignored", crate::common::link_cases());
        assert!(ran.code == 0 && ran.stdout.contains(&all), "{url}: {ran:?}");
    }
}

/// A server that wakes up on demand answers later than the program's own limit; the URL allows for that.
#[test]
fn a_connect_timeout_in_the_url_is_honoured() {
    use leasehold_testkit::proxy::{Action, When};
    let (bench, server) = (Bench::new(), server());
    let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let late = link.once(When::request(), Action::Delay(std::time::Duration::from_secs(6)));
    let url = format!("postgres:///?host=127.0.0.1&port={}&user=postgres&connect_timeout=20", link.port());
    let ran = ran(&bench, &url, &["-n", "j", "--", "true"]);
    assert_eq!((ran.code, late.hits()), (0, 1), "{ran:?}");
}
