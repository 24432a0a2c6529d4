//! PgBouncer in transaction mode, before a primary whose commits wait for its standby. Nobody promotes that.

use std::net::SocketAddr;

use leasehold::postgres::{Namespace, schema_sql};
use leasehold_testkit::eventually;
use leasehold_testkit::postgres::{PgBouncer, PostgresOptions, PostgresServer};

use super::Damage::{self, Deleted, ReadOnly, Restarted, Wiped};
use super::{ELECTED_WITHIN, Setup};

pub(crate) struct Pooled {
    pooler: PgBouncer,
    primary: PostgresServer,
    standby: PostgresServer,
}

impl Pooled {
    /// One transaction, repeated if it is chosen to end a deadlock with the clients.
    fn operate(&self, sql: &str) {
        eventually(ELECTED_WITHIN, "the operator's transaction commits", || {
            self.primary.try_sql(sql).inspect_err(|error| println!("the operator: {error}")).ok()
        });
    }

    fn set_read_only(&self, value: &str) {
        self.primary.sql(&format!("ALTER SYSTEM SET default_transaction_read_only = {value}"));
        self.primary.sql("SELECT pg_reload_conf()");
    }
}

impl Setup for Pooled {
    const HAS_MAJORITY: bool = false;
    const DAMAGES: &[Damage] = &[Restarted, Wiped, Deleted, ReadOnly];

    fn launch() -> Self {
        let options = PostgresOptions::new().access("host all,replication all 127.0.0.1/32 trust");
        // A kill then loses the last seconds of commits, unless their client overrules it.
        let options = options.set("synchronous_commit", "off").set("wal_writer_delay", "10s");
        let primary = options.start().expect("a server");
        primary.sql(&schema_sql(&Namespace::default()));
        let standby = PostgresOptions::new().standby_of(&primary).start().expect("a standby");
        // It follows by the Unix socket, which no network carries.
        let by_tcp = format!("host=127.0.0.1 port={} user=postgres", primary.port());
        standby.sql(&format!("ALTER SYSTEM SET primary_conninfo = '{by_tcp}'"));
        standby.restart().expect("it starts again");
        primary.wait_for_standby_at_commit();
        // After a failed login it would refuse everybody for 15 s.
        let pooler =
            PgBouncer::start(&primary, 20, "server_login_retry = 0.2").expect("apt-get install pgbouncer");
        Pooled { pooler, primary, standby }
    }

    fn url(&self) -> String {
        format!("postgres://postgres@{}/postgres?pooler=transaction", self.pooler.addr())
    }

    fn endpoints(&self) -> Vec<SocketAddr> {
        vec![self.pooler.addr()]
    }

    fn servers(&self) -> Vec<i32> {
        vec![self.pooler.pid(), self.leader(), self.follower()]
    }

    fn leader(&self) -> i32 {
        self.primary.pid().expect("it runs")
    }

    fn follower(&self) -> i32 {
        self.standby.pid().expect("it runs")
    }

    fn wait_replaced(&self, _: i32) {}

    fn damage(&self, what: Damage, meanwhile: impl FnOnce()) {
        match what {
            Restarted => {
                self.standby.kill();
                self.primary.restart().expect("restarted");
                self.standby.restart().expect("restarted");
                self.primary.wait_for_standby_at_commit();
            }
            Wiped => {
                self.operate(&format!(
                    "DROP SCHEMA leasehold CASCADE; {}",
                    schema_sql(&Namespace::default())
                ));
            }
            Deleted => self.operate("DELETE FROM leasehold.leases"),
            ReadOnly => {
                self.set_read_only("on");
                meanwhile();
                self.set_read_only("off");
            }
            _ => unreachable!("{what:?} is not offered"),
        }
    }
}
