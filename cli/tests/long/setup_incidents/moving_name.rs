//! A host goes silent for good, and its name moves to another address that has the same data.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileExt;
use std::process::Command;

use leasehold_testkit::haproxy::Haproxy;
use leasehold_testkit::proxy::{Framing, Peer, Proxy};
use leasehold_testkit::{Scratch, needs};

use crate::common::program;
use crate::incident::expected::{LONG, SHORT};
use crate::incident::server::{Kind, Server, start};
use crate::incident::stores::mysql::MariaDb;
use crate::incident::stores::postgres::Postgres;
use crate::incident::stores::redis::Redis;
use crate::incident::{Incident, Report, meet};

const NAME: &str = "store.test";
const NEW_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

struct MovingName<'a, S> {
    server: &'a S,
    old_host: Proxy,
    _new_host: Haproxy,
    /// Has the clients' `/etc/hosts`.
    dir: Scratch,
}

impl<'a, S: Server> MovingName<'a, S> {
    fn new(server: &'a S) -> Self {
        let old_host = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
        let addr = SocketAddr::from((NEW_HOST, old_host.port()));
        let new_host = Haproxy::start(addr, &[format!("server only {}", server.addr())]).expect("HAProxy");
        let moving = MovingName { server, old_host, _new_host: new_host, dir: Scratch::in_memory() };
        moving.point_at(Ipv4Addr::LOCALHOST);
        moving
    }

    /// Overwrites in place: a lookup that found the file empty would ask a DNS server.
    fn point_at(&self, host: Ipv4Addr) {
        let file =
            std::fs::File::options().write(true).create(true).truncate(false).open(self.dir.join("hosts"));
        file.and_then(|file| file.write_all_at(format!("{host} {NAME}\n").as_bytes(), 0))
            .expect("own directory");
    }
}

impl<S: Server> Incident for MovingName<'_, S> {
    fn program(&self) -> Command {
        let mut command = program::isolated(Command::new("unshare"));
        command.args(["--mount", "sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#]);
        command.arg(self.dir.join("hosts")).arg(program::path());
        self.server.configure(&mut command, NAME, self.old_host.port());
        command
    }

    fn begin(&self) {
        self.old_host.black_hole();
        // A new primary has none of the old sessions.
        self.old_host.half_open(Peer::Server);
    }

    fn end(&self) {
        self.point_at(NEW_HOST);
    }
}

fn clients_follow<S: Server>() {
    let server = start::<S>(Kind::Silent);
    let reports = [SHORT, LONG].map(|length| meet(&MovingName::new(&server), &length, &[]));
    reports.into_iter().fold(Report::default(), Report::and).assert_clean();
}

#[test]
#[ignore = "needs HAProxy: `cargo xtask test setups`"]
fn clients_follow_the_name_of_redis() {
    needs!(Root);
    clients_follow::<Redis>();
}

#[test]
#[ignore = "needs HAProxy: `cargo xtask test setups`"]
fn clients_follow_the_name_of_postgres() {
    needs!(Root);
    clients_follow::<Postgres<false>>();
}

#[test]
#[ignore = "needs HAProxy: `cargo xtask test setups`"]
fn clients_follow_the_name_of_mariadb() {
    needs!(Root);
    clients_follow::<MariaDb>();
}
