//! The recovery delay after real restarts and failovers, and replicas that accept writes.

use leasehold_core::{Error, Lease, LeaseClient};

use super::*;

/// Outlasts the test, so that no refusal depends on its speed.
const LONG: Duration = Duration::from_secs(600);
const SHORT: Duration = Duration::from_secs(4);

/// Creates the table, and an account with only the printed privileges.
fn prepare(server: &MysqlServer) {
    let namespace = Namespace::default();
    let rights = rights_sql(&namespace, "worker@localhost");
    server.sql(&format!("CREATE USER worker@localhost; {}{rights}", schema_sql(&namespace)));
}

fn worker(server: &MysqlServer) -> MysqlConfig {
    let mut config = config(server, "leasehold");
    config.user = "worker".to_owned();
    config
}

async fn client(config: &MysqlConfig) -> LeaseClient {
    LeaseClient::open(connect(config).await.expect("connected"), &WATCHDOG, 0).await.expect("opened")
}

async fn take(client: &LeaseClient, name: &str) -> Result<Lease, Error> {
    client.lock(name).ttl(LONG).try_acquire().await
}

#[track_caller]
fn assert_delayed(result: Result<Lease, Error>) {
    let Err(Error::Backend(error)) = &result else { panic!("{result:?}") };
    assert!(error.recovers_in() > Some(LONG / 2), "{error}");
    assert!(error.message().contains("recovery_delay=0"), "{error}");
}

async fn findings(config: &MysqlConfig) -> Vec<&'static str> {
    let backend = connect(config).await.expect("connected");
    let findings = backend.facets().examine.expect("offered").examine().await.expect("examined");
    findings.iter().map(|finding| finding.diagnosis.id).collect()
}

#[tokio::test]
async fn a_lagging_replica_grants_nothing_until_what_it_lacks_has_expired() {
    let (mut primary, replica) = MysqlServer::start_pair().expect("servers");
    prepare(&primary);
    let address = Proxy::start(primary.addr(), Framing::Reads).expect("a proxy");
    let mut moving = worker(&primary);
    moving.port = address.port();
    // The second one never reaches the new primary, so it works until its deadline.
    let (follower, stranded) = (client(&moving).await, client(&worker(&primary)).await);
    let kept = take(&follower, "kept").await.expect("a new local server is used at once");
    replica.catch_up(&primary);
    replica.stop_receiving();
    let lost_long = take(&stranded, "long").await.expect("free");
    let lost = stranded.lock("job").ttl(SHORT).try_acquire().await.expect("free");

    replica.promote();
    address.retarget(replica.addr());
    primary.crash();
    address.cut();
    let newcomer = client(&moving).await;
    assert_delayed(take(&newcomer, "long").await);
    // The surviving record has the longer TTL.
    assert_delayed(newcomer.lock("kept").ttl(SHORT).try_acquire().await);
    let next =
        newcomer.lock("job").ttl(SHORT).wait(LONG / 10).acquire().await.expect("granted after the delay");
    assert!(lost.check().is_err(), "the holders overlap");
    assert!(next.token() > lost.token());

    assert_delayed(take(&follower, "long").await);
    kept.renew().await.expect("a surviving lease goes on");
    kept.release().await.expect("released");

    assert!(!findings(&moving).await.contains(&"LH708"));
    moving.recovery_delay = false;
    assert!(findings(&moving).await.contains(&"LH708"));
    let _second = take(&client(&moving).await, "long").await.expect("no delay");
    assert!(lost_long.check().is_ok(), "without the delay, the holders overlap");
}

#[tokio::test]
async fn a_restart_delays_only_if_commits_were_not_flushed() {
    let mut server = MysqlServer::start(&[]).expect("a server");
    prepare(&server);
    let old = client(&worker(&server)).await;
    let _held = take(&old, "held").await.expect("free");
    server.crash();
    server.start_again().expect("restarted");
    let new = client(&worker(&server)).await;
    for (client, name) in [(&new, "a"), (&old, "b")] {
        let refused = take(client, "held").await;
        assert!(matches!(refused, Err(Error::Held { .. })), "{refused:?}");
        take(client, name).await.expect("no delay").release().await.expect("released");
    }

    // An open connection notices the setting, which the restart takes back.
    server.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 0");
    take(&new, "c").await.expect("no delay").release().await.expect("released");
    server.sql("FLUSH ENGINE LOGS");
    server.crash();
    server.start_again().expect("restarted");
    assert_delayed(take(&client(&worker(&server)).await, "d").await);
    assert_delayed(take(&old, "d").await);
}

#[tokio::test]
async fn all_logins_to_one_process_agree_and_bring_the_note() {
    let config = config(&SERVER, "agreed");
    take(&client(&config).await, "job").await.expect("free").release().await.expect("released");
    let (name, began, mut processes) = (request().name, std::time::Instant::now(), Vec::new());
    while processes.len() < 2 || began.elapsed() < Duration::from_millis(1200) {
        let backend = connect(&config).await.expect("connected");
        let server = backend.facets().forgetful.expect("offered").incarnation(&name).expect("shown");
        assert!(leasehold_record::note::names(&server), "{server:?}");
        let status = SERVER.sql("SHOW GLOBAL STATUS LIKE 'Uptime'");
        let uptime: u64 = status.trim_start_matches("Uptime\t").parse().expect("seconds");
        assert!(server.uptime.as_secs() <= uptime && uptime < server.uptime.as_secs() + 60, "{server:?}");
        processes.push(server.process.clone());
        backend.close().await;
    }
    processes.dedup();
    assert_eq!(processes.len(), 1, "{processes:?}");
}

/// To MariaDB's clients, a new `server_id` is what a failover behind a proxy is.
#[tokio::test]
async fn a_connection_that_outlives_its_server_notices_the_next_one() {
    if !is_mariadb() {
        return;
    }
    let server = MysqlServer::start(&[]).expect("a server");
    let client = client(&config(&server, "leasehold")).await;
    take(&client, "job").await.expect("free").release().await.expect("released");
    server.sql("SET GLOBAL server_id = 257");
    assert_delayed(take(&client, "job").await);
}

#[tokio::test]
async fn a_writable_replica_is_refused_unless_it_may_be_the_primary() {
    let (primary, replica) = MysqlServer::start_pair().expect("servers");
    // MySQL hides its replication from other accounts.
    let account = |server| if is_mariadb() { worker(server) } else { config(server, "leasehold") };
    let is_refused = async |config: &MysqlConfig| {
        assert_refused(connect(config).await, ErrorKind::Unavailable, "a replica that accepts writes");
    };
    replica.sql("SET GLOBAL read_only = 0");
    is_refused(&config(&replica, "leasehold")).await;
    assert_eq!(replica.sql("SHOW TABLES"), "");
    prepare(&primary);
    let first = client(&account(&primary)).await;
    take(&first, "job").await.expect("free").release().await.expect("released");
    replica.catch_up(&primary);
    is_refused(&account(&replica)).await;

    // A server that is the store of one table stays so while it replicates others.
    let own = config(&replica, "own");
    replica.sql("STOP REPLICA");
    take(&client(&own).await, "job").await.expect("free").release().await.expect("released");
    replica.sql("START REPLICA");
    primary.sql("CREATE TABLE later (id INT PRIMARY KEY)");
    replica.catch_up(&primary);
    is_refused(&account(&replica)).await;
    assert!(findings(&own).await.contains(&"LH706"));

    // In a primary-primary pair, clients may move to the other server.
    primary.follow(&replica);
    assert!(findings(&account(&replica)).await.contains(&"LH706"));
    assert_delayed(take(&client(&account(&replica)).await, "job").await);
}

#[tokio::test]
async fn a_replica_whose_primary_has_died_counts_as_promoted() {
    let (mut primary, replica) = MysqlServer::start_pair().expect("servers");
    let first = client(&config(&primary, "leasehold")).await;
    take(&first, "job").await.expect("free").release().await.expect("released");
    replica.catch_up(&primary);
    primary.crash();
    replica.sql("SET GLOBAL read_only = 0");
    let config = config(&replica, "leasehold");
    let is_accepted = async || connect(&config).await.ok();
    leasehold_conformance::fixtures::until("the replica misses its source", LONG / 10, is_accepted).await;
    assert_delayed(take(&client(&config).await, "job").await);
}
