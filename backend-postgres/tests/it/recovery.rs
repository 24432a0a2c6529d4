//! The recovery delay: which restarts and failovers stop new grants, as a role with only the printed rights sees them.

use std::time::{Duration, Instant};

use leasehold_core::{
    Examine as _, Lease, LeaseBackend as _, LeaseClient, Settings, TryAcquire, Wait, Watchdog,
};
use leasehold_postgres::xact::{Xact, XactAttempt, XactError};
use leasehold_postgres::{Mode, Namespace, Pooler, PostgresBackend, PostgresConfig, rights_sql, schema_sql};
use leasehold_testkit::postgres::{PgBouncer, PostgresOptions, PostgresServer};
use leasehold_testkit::proxy::{Framing, Proxy};
use sqlx::Connection as _;

use crate::support::*;

/// The TTL where a test waits for the delay to end. The others use [`TTL`], which no slow machine outlasts.
const SHORT: Duration = Duration::from_secs(6);
const NOTE: &str = "SELECT convert_from(value, 'UTF8') FROM leasehold.fence_values WHERE name = 'leasehold:migration:server'";

/// A server behind an address that follows a failover.
struct Site {
    watchdog: Watchdog,
    address: Proxy,
    primary: PostgresServer,
    standby: Option<PostgresServer>,
}

impl Site {
    fn alone(options: PostgresOptions) -> Self {
        let primary = options.start().expect("apt-get install postgresql");
        let namespace = Namespace::default();
        primary.sql(&format!(
            "CREATE ROLE app LOGIN; {}{}",
            schema_sql(&namespace),
            rights_sql(&namespace, "app")
        ));
        let address = Proxy::start(primary.addr(), Framing::Reads).expect("a proxy");
        Site { watchdog: Watchdog::start().expect("a watchdog"), address, primary, standby: None }
    }

    fn with_standby() -> Self {
        // The checkpoint of a later base backup would remove log that a slow standby has yet to receive.
        let mut site = Site::alone(PostgresOptions::new().set("wal_keep_size", "16MB"));
        site.standby = Some(PostgresOptions::new().standby_of(&site.primary).start().expect("a standby"));
        site
    }

    fn standby(&self) -> &PostgresServer {
        self.standby.as_ref().expect("a standby")
    }

    async fn backend(&self, change: impl FnOnce(&mut PostgresConfig)) -> PostgresBackend {
        let mut config = config(self.address.addr());
        be_patient(&mut config, Mode::Rows);
        config.user = "app".to_owned();
        change(&mut config);
        PostgresBackend::connect(config, self.watchdog.context()).await.expect("connect")
    }

    async fn client(&self, change: impl FnOnce(&mut PostgresConfig)) -> LeaseClient {
        LeaseClient::new(self.backend(change).await, &self.watchdog)
    }

    /// Stops the standby once it has the note, so that it misses what follows.
    async fn lag(&self) {
        let note = self.primary.sql(NOTE);
        assert!(!note.is_empty(), "a client has left its note");
        until("the standby has the note", TTL, async || (self.standby().sql(NOTE) == note).then_some(()))
            .await;
        self.standby().stop();
    }

    fn fail_over(&self) {
        self.primary.kill();
        if self.standby().pid().is_none() {
            self.standby().restart().expect("it starts again");
        }
        self.standby().promote();
        self.address.retarget(self.standby().addr());
    }
}

#[derive(Debug)]
enum Answer {
    Granted(Box<Lease>),
    Held,
    Delayed(Duration),
}

/// The first answer that is no outage.
async fn ask(client: &LeaseClient, text: &str, ttl: Duration) -> Answer {
    let (name, settings) = (name(text), Settings::new().ttl(ttl));
    let answer = until("an answer", TTL, async || match client.try_acquire(&name, &settings).await {
        Ok(TryAcquire::Granted(lease)) => Some(Answer::Granted(Box::new(lease))),
        Ok(TryAcquire::Held(_)) => Some(Answer::Held),
        Err(error) => error.backend()?.recovers_in().map(Answer::Delayed),
    });
    answer.await.0
}

async fn hold(client: &LeaseClient, text: &str) -> Lease {
    match ask(client, text, TTL).await {
        Answer::Granted(lease) => *lease,
        other => panic!("{text}: {other:?}"),
    }
}

async fn assert_free(client: &LeaseClient, text: &str) {
    hold(client, text).await.release().await.expect("released");
}

async fn assert_delayed(client: &LeaseClient, text: &str) {
    let answer = ask(client, text, TTL).await;
    assert!(matches!(answer, Answer::Delayed(left) if left > TTL / 3), "{text}: {answer:?}");
}

async fn findings(backend: &PostgresBackend) -> Vec<&'static str> {
    backend.examine().await.expect("examined").iter().map(|finding| finding.diagnosis.id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_that_the_promoted_standby_missed_expires_before_the_next() {
    for mode in [Mode::Rows, Mode::Advisory] {
        let site = Site::with_standby();
        let waiter = site.client(|config| config.mode = mode).await;
        assert_free(&waiter, "earlier").await;
        site.lag().await;
        let holder = site.backend(|config| config.mode = mode).await;
        let asked = Instant::now();
        grant(&holder, "n", SHORT).await;
        site.fail_over();
        let newcomer = site.client(|config| config.mode = mode).await;
        assert_delayed(&newcomer, "other").await;
        let next = waiter.acquire(&name("n"), &Settings::new().ttl(SHORT), Wait::AtMost(TTL)).await;
        assert!(next.is_ok() && asked.elapsed() >= SHORT, "{mode:?} after {:?}: {next:?}", asked.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_delay_the_missed_name_is_granted_at_once_and_doctor_warns() {
    let site = Site::with_standby();
    let holder = site.client(|_| {}).await;
    assert_free(&holder, "earlier").await;
    site.lag().await;
    let _missed = hold(&holder, "n").await;
    site.fail_over();
    assert_delayed(&site.client(|_| {}).await, "n").await;
    let hasty = site.backend(|config| config.recovery_delay = false).await;
    assert!(hasty.facets().forgetful.is_none());
    assert_eq!(findings(&hasty).await, ["LH308"]);
    assert_free(&LeaseClient::new(hasty, &site.watchdog), "n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_synchronous_standby_takes_over_without_a_delay() {
    let site = Site::with_standby();
    site.primary.wait_for_standby_at_commit();
    assert_eq!(findings(&site.backend(|_| {}).await).await, [""; 0]);
    let holder = site.client(|_| {}).await;
    let _held = hold(&holder, "n").await;
    site.fail_over();
    let newcomer = site.client(|_| {}).await;
    assert!(matches!(ask(&newcomer, "n", TTL).await, Answer::Held));
    assert_free(&newcomer, "a").await;
    assert_free(&holder, "b").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_standby_that_commits_do_not_wait_for_brings_the_delay_back() {
    let site = Site::with_standby();
    site.primary.wait_for_standby_at_commit();
    let (client, ttl) = (site.client(|_| {}).await, Duration::from_secs(3));
    assert_free(&client, "n").await;
    assert!(site.primary.sql(NOTE).contains(r#""survives_failover":true"#));
    let _second = PostgresOptions::new().standby_of(&site.primary).start().expect("a standby");
    let standbys = || site.primary.sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'");
    until("both standbys follow", TTL, async || (standbys() == "2").then_some(())).await;
    // The client's connections stay open.
    until("the note changes", TTL, async || {
        drop(ask(&client, "n", ttl).await);
        site.primary.sql(NOTE).contains(r#""survives_failover":false"#).then_some(())
    })
    .await;
    assert_eq!(findings(&site.backend(|_| {}).await).await, ["LH302"]);
    site.lag().await;
    site.fail_over();
    assert_delayed(&client, "other").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_loses_no_grant_and_causes_no_delay() {
    for mode in [Mode::Rows, Mode::Advisory] {
        let site = Site::alone(PostgresOptions::new().set("synchronous_commit", "off"));
        let client = site.client(|config| config.mode = mode).await;
        assert_free(&client, "earlier").await;
        let holder = site.backend(|config| config.mode = mode).await;
        grant(&holder, "n", TTL * 4).await;
        site.primary.restart().expect("it starts again");
        assert!(matches!(ask(&client, "n", TTL).await, Answer::Held), "{mode:?}");
        assert_free(&client, "a").await;
        assert_free(&site.client(|config| config.mode = mode).await, "b").await;
    }
}

/// The recovery from a crash replays the log, as a standby does.
#[tokio::test(flavor = "multi_thread")]
async fn a_crash_after_an_earlier_failover_causes_no_delay() {
    let site = Site::with_standby();
    site.primary.wait_for_standby_at_commit();
    assert_free(&site.client(|_| {}).await, "a").await;
    site.fail_over();
    assert_free(&site.client(|_| {}).await, "b").await;
    site.standby().restart().expect("it starts again");
    assert_free(&site.client(|_| {}).await, "c").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_without_fsync_delays() {
    let site = Site::alone(PostgresOptions::new().set("fsync", "off"));
    assert_free(&site.client(|_| {}).await, "a").await;
    site.primary.restart().expect("it starts again");
    assert_delayed(&site.client(|_| {}).await, "b").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_that_is_denied_the_functions_connects_and_notices_a_failover() {
    let site = Site::with_standby();
    site.primary.sql(
        "REVOKE EXECUTE ON FUNCTION pg_control_system, pg_control_checkpoint, pg_walfile_name, pg_current_wal_lsn,
                                    pg_last_wal_replay_lsn FROM PUBLIC",
    );
    assert!(findings(&site.backend(|_| {}).await).await.contains(&"LH310"));
    assert_free(&site.client(|_| {}).await, "a").await;
    assert_free(&site.client(|_| {}).await, "b").await;
    site.lag().await;
    site.fail_over();
    assert_delayed(&site.client(|_| {}).await, "n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_to_a_pooler_notices_the_failover_that_it_outlives() {
    let site = Site::with_standby();
    let route = format!(
        "server_login_retry = 0.2\n[databases]\npostgres = host=127.0.0.1 port={}",
        site.address.port()
    );
    let pooler = PgBouncer::start(&site.primary, 4, &route).expect("apt-get install pgbouncer");
    let pooled = |own: &mut PostgresConfig| {
        (own.hosts, own.pooler) = (config(pooler.addr()).hosts, Pooler::Transaction);
    };
    let backend = site.backend(pooled).await;
    let client = LeaseClient::new(backend.clone(), &site.watchdog);
    assert_free(&client, "earlier").await;
    site.lag().await;
    site.fail_over();
    // Another client finds out when the pooler is ready, and leaves no note.
    site.backend(pooled).await.inspect(&name("n")).await.expect("answered");
    let connects = backend.counters().connects;
    assert_delayed(&client, "n").await;
    assert_eq!(backend.counters().connects, connects, "no login told of the failover");
    let left =
        site.standby().sql("SELECT count(*) FROM leasehold.leases WHERE expires_at > now() AND name = 'n'");
    assert_eq!(left, "0", "the grant that revealed the failover was taken back");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_client_sends_no_statement_for_the_note() {
    let site = Site::alone(PostgresOptions::new());
    assert_free(&site.client(|_| {}).await, "first").await;
    let mut sent = Vec::new();
    for (text, recovery_delay) in [("a", true), ("b", false)] {
        let backend = site.backend(|config| config.recovery_delay = recovery_delay).await;
        let client = LeaseClient::new(backend.clone(), &site.watchdog);
        let _held = hold(&client, text).await;
        sent.push(backend.counters().statements);
    }
    assert_eq!(sent[0], sent[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_waits_for_a_forgotten_advisory_lease() {
    let (site, xact) = (Site::with_standby(), Xact::default());
    let try_on = async |server: &PostgresServer, xact: &Xact| {
        let mut db = user(server).await;
        run(&mut db, "SET ROLE app").await;
        let mut transaction = db.begin().await.expect("begun");
        let attempt = xact.try_acquire(&mut transaction, &name("n")).await;
        transaction.rollback().await.expect("rolled back");
        attempt
    };
    let holder = site.client(|config| config.mode = Mode::Advisory).await;
    assert_free(&holder, "earlier").await;
    assert!(matches!(try_on(&site.primary, &xact).await, Ok(XactAttempt::Granted(_))));
    site.lag().await;
    let _missed = hold(&holder, "n").await;
    site.fail_over();
    let left = async || match try_on(site.standby(), &xact).await {
        Err(XactError::Recovering(left)) => left,
        other => panic!("{other:?}"),
    };
    let first = left().await;
    site.standby().sql("CHECKPOINT");
    assert!(first > TTL / 3 && left().await < first, "a checkpoint does not start the delay again");
    let hasty = Xact::default().without_recovery_delay();
    assert!(matches!(try_on(site.standby(), &hasty).await, Ok(XactAttempt::Granted(_))));
    site.standby().sql("DELETE FROM leasehold.fence_values");
    let unused = try_on(site.standby(), &xact).await;
    assert!(matches!(unused, Ok(XactAttempt::Granted(_))), "without lease clients: {unused:?}");
}
