//! A job in steps, done by real processes that are killed at random.
//!
//! First each kind of fault is done once, at a moment that is known: killed while it waits, before the effect of a
//! step, and between effect and record; frozen until another process has gone on, to write late then. After that chance
//! chooses.
#![cfg(feature = "sqlite")]

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use leasehold::sqlite::sqlx::{self, Connection, Executor, SqliteConnection};
use leasehold::sqlite::{FenceError, fence, fenced_put, prepare_fence};
use leasehold::{AcquireError, LeaseName, Settings, StepError, StepLog, Token, Wait};
use leasehold_testkit::{Proc, Scratch, eventually};

const STEPS: u32 = 20;
const WORKERS: usize = 3;
const STORE: &str = "LEASEHOLD_TEST_STORE";
const RESOURCE: &str = "LEASEHOLD_TEST_RESOURCE";
/// How often a process is killed: `LEASEHOLD_TEST_KILLS=50` for a campaign.
const KILLS: &str = "LEASEHOLD_TEST_KILLS";
const KILLS_SHORT: u32 = 6;
/// A step takes so long for each kill: they are spread over the job.
const STEP: Duration = Duration::from_millis(16);
/// Between two kills at most.
const PAUSE_MAX_MS: u64 = 400;
const TTL: Duration = Duration::from_secs(2);
/// Three processes start in this time on a busy machine.
const SOON: Duration = Duration::from_secs(60);
/// Moments of a step: before its effect, and between the effect and its record.
const BEFORE: &str = "before";
const AFTER: &str = "after";

fn kills() -> u32 {
    std::env::var(KILLS).map_or(KILLS_SHORT, |kills| kills.parse().expect("a number"))
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

async fn resource(path: &str) -> Result<SqliteConnection, Failure> {
    let mut db = SqliteConnection::connect(&format!("sqlite://{path}?mode=rwc")).await?;
    db.execute("PRAGMA journal_mode = WAL; PRAGMA busy_timeout = 20000").await?;
    Ok(db)
}

/// Passes a moment of a step: tells who is there, and goes on when the test does not want to hit it there.
async fn pass(path: &str, moment: &str) -> Result<(), Failure> {
    let mut db = resource(path).await?;
    let mut is_told = false;
    loop {
        let wanted =
            sqlx::query_scalar::<_, i64>("SELECT count(*) FROM stops WHERE moment = ?1").bind(moment);
        if wanted.fetch_one(&mut db).await? == 0 {
            return Ok(());
        }
        if !std::mem::replace(&mut is_told, true) {
            let query = sqlx::query("INSERT INTO stopped VALUES (?1)").bind(std::process::id());
            query.execute(&mut db).await?;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The effect of a step. The resource refuses a late token, and takes each step once.
async fn effect(path: &str, name: &LeaseName, token: Token, step: u32) -> Result<u32, Failure> {
    let mut db = resource(path).await?;
    let mut tx = db.begin_with("BEGIN IMMEDIATE").await?;
    if let Err(error) = fence(&mut tx, name, token).await {
        tx.rollback().await?;
        if matches!(error, FenceError::Stale(_)) {
            sqlx::query("INSERT INTO refused VALUES (?1)").bind(token.as_i64()).execute(&mut db).await?;
        }
        return Err(error.into());
    }
    let query = sqlx::query("INSERT INTO tries VALUES (?1, ?2, ?3)").bind(step).bind(token.as_i64());
    query.bind(std::process::id()).execute(&mut *tx).await?;
    let query = sqlx::query("INSERT INTO effects VALUES (?1, ?2) ON CONFLICT DO NOTHING");
    query.bind(step).bind(token.as_i64()).execute(&mut *tx).await?;
    tx.commit().await?;
    Ok(step * step)
}

/// The work of one step.
async fn one(path: String, token: Token, step: u32) -> Result<u32, Failure> {
    tokio::time::sleep(STEP * kills() / 2).await;
    if step == STEPS - 1 {
        // Every kill hits a job that is not finished.
        let mut db = resource(&path).await?;
        while db.fetch_all("SELECT 1 FROM kills_done").await?.is_empty() {
            tokio::time::sleep(STEP).await;
        }
    }
    pass(&path, BEFORE).await?;
    let result = effect(&path, &"job".parse()?, token, step).await?;
    pass(&path, AFTER).await?;
    tokio::time::sleep(STEP * kills() / 2).await;
    Ok(result)
}

/// Holds the lease when it can, and does what is left of the job.
async fn work(store: &str, path: &str) -> Result<(), Failure> {
    let client = leasehold::client(store).await?;
    let name: LeaseName = "job".parse()?;
    let lease = client.acquire(&name, &Settings::new().ttl(TTL), Wait::Forever).await?;
    let mut db = resource(path).await?;
    let done: i64 = sqlx::query_scalar("SELECT count(*) FROM done").fetch_one(&mut db).await?;
    if done == 0 {
        let mut steps = lease.steps("twenty").await?;
        for step in 0..STEPS {
            let work = |token| {
                // A task of its own goes on when the lease is lost: only the resource can stop it.
                let task = tokio::spawn(one(path.to_owned(), token, step));
                async move { task.await.map_err(Failure::from)? }
            };
            let result = steps.step(&format!("step {step}"), work).await?;
            assert_eq!(result, step * step, "the result of a step that another process did");
        }
        db.execute("INSERT INTO done VALUES (1)").await?;
        steps.finish().await?;
    }
    lease.release_grant().await?;
    client.shutdown(Duration::from_secs(1)).await;
    Ok(())
}

/// Plays a worker.
#[test]
#[ignore = "a part that other tests of this file start as a process"]
fn worker() {
    let Ok(store) = std::env::var(STORE) else { return };
    let path = std::env::var(RESOURCE).expect("a resource");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        while let Err(error) = work(&store, &path).await {
            let is_late = match error.downcast_ref::<StepError>() {
                Some(error) => matches!(error, StepError::Over(_) | StepError::Stale(_)),
                None => {
                    matches!(error.downcast_ref(), Some(FenceError::Stale(_))) || error.is::<AcquireError>()
                }
            };
            // Somebody else goes on; so does this one when its turn comes.
            assert!(is_late, "{error}");
            println!("late: {error}");
        }
    });
}

fn start(store: &str, path: &str) -> Proc {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args([leasehold_testkit::test_name!("worker"), "--exact", "--ignored", "--nocapture"]);
    command.env(STORE, store).env(RESOURCE, path).stdout(Stdio::null());
    Proc::spawn(&mut command).expect("it starts")
}

/// The resource as the test itself sees it.
struct Seen {
    runtime: tokio::runtime::Runtime,
    db: SqliteConnection,
}

impl Seen {
    fn new(path: &str) -> Self {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let db = runtime.block_on(async {
            let mut db = resource(path).await.expect("a database");
            prepare_fence(&mut db).await.expect("its marks");
            let tables =
                "CREATE TABLE tries (step, token, pid); CREATE TABLE effects (step PRIMARY KEY, token);
                CREATE TABLE refused (token); CREATE TABLE done (x); CREATE TABLE kills_done (x);
                CREATE TABLE stops (moment); CREATE TABLE stopped (pid)";
            db.execute(tables).await.expect("its tables");
            db
        });
        Seen { runtime, db }
    }

    fn count(&mut self, sql: &'static str) -> i64 {
        self.runtime.block_on(sqlx::query_scalar(sql).fetch_one(&mut self.db)).expect("a number")
    }

    fn change(&mut self, sql: &'static str) {
        self.runtime.block_on(self.db.execute(sql)).expect("changed");
    }

    /// Has whoever is at work wait at the moment that `stop` writes down; which of the workers that is.
    fn stop(&mut self, stop: &'static str, workers: &[Proc]) -> usize {
        self.change("DELETE FROM stopped");
        self.change(stop);
        let pid = eventually(SOON, "somebody comes to this moment of a step", || {
            Some(self.count("SELECT ifnull(max(pid), 0) FROM stopped")).filter(|pid| *pid > 0)
        });
        workers.iter().position(|worker| i64::from(worker.pid()) == pid).expect("a worker")
    }
}

/// Lets three processes do the job over `store`, and kills one of them again and again.
fn killed_at_random(store: &str) {
    let kills = kills();
    let scratch = Scratch::in_memory();
    let path = scratch.path().join("resource.db").to_str().expect("text").to_owned();
    let mut seen = Seen::new(&path);
    let mut random = fastrand::Rng::new();
    let seed = random.get_seed();
    let mut workers: Vec<Proc> = (0..WORKERS).map(|_| start(store, &path)).collect();
    let started = Instant::now();
    let kill = |workers: &mut [Proc], victim: usize| {
        workers[victim].kill();
        workers[victim] = start(store, &path);
    };

    // Killed while it waits for the lease, before the effect of its step, and between effect and record.
    let at_work = seen.stop("INSERT INTO stops VALUES ('before')", &workers);
    kill(&mut workers, (at_work + 1) % WORKERS);
    kill(&mut workers, at_work);
    seen.change("DELETE FROM stops");
    let at_work = seen.stop("INSERT INTO stops VALUES ('after')", &workers);
    kill(&mut workers, at_work);
    seen.change("DELETE FROM stops");
    let mut killed = 3;
    // Frozen before the effect, until somebody else has gone on.
    let frozen = seen.stop("INSERT INTO stops VALUES ('before')", &workers);
    assert!(workers[frozen].process().freeze_outside_a_commit());
    seen.change("DELETE FROM stops");
    let holders = "SELECT count(DISTINCT token) FROM tries";
    let before = seen.count(holders);
    eventually(SOON, "somebody goes on when the ttl is over", || {
        (seen.count(holders) > before).then_some(())
    });
    assert!(workers[frozen].thaw());
    eventually(SOON, "the write of the frozen one is refused", || {
        (seen.count("SELECT count(*) FROM refused") > 0).then_some(())
    });

    while killed < kills {
        // Kills keep pace with the job: else most would hit processes that wait for a killed holder's ttl.
        let due = i64::from(killed * (STEPS - 1) / kills);
        eventually(SOON, "the job goes on", || {
            (seen.count("SELECT count(*) FROM effects") >= due).then_some(())
        });
        // Often the one at work, else any.
        let at_work = seen.count("SELECT pid FROM tries ORDER BY rowid DESC LIMIT 1");
        let at_work = workers.iter().position(|worker| i64::from(worker.pid()) == at_work);
        let any = random.usize(..WORKERS);
        kill(&mut workers, at_work.filter(|_| random.bool()).unwrap_or(any));
        killed += 1;
        std::thread::sleep(Duration::from_millis(random.u64(..PAUSE_MAX_MS)));
    }
    seen.change("INSERT INTO kills_done VALUES (1)");
    for worker in &mut workers {
        let status = worker.wait(Duration::from_secs(120), "the job comes to its end");
        assert!(status.success(), "{status:?}, seed {seed}");
    }
    let (tries, holders) = (seen.count("SELECT count(*) FROM tries"), seen.count(holders));
    println!(
        "{store}: {killed} killed, 1 frozen; {holders} holders, {tries} tries for {STEPS} steps, {:?}; seed {seed}",
        started.elapsed()
    );
    assert_eq!(
        seen.count("SELECT count(*) FROM effects"),
        i64::from(STEPS),
        "a step was left out, seed {seed}"
    );
    // In order: no step by an older holder than the step before it.
    let late = "SELECT count(*) FROM effects a JOIN effects b ON b.step = a.step + 1 WHERE b.token < a.token";
    assert_eq!(seen.count(late), 0, "seed {seed}");
    // A holder does a step again only where the one before it was stopped amid it, which one was for certain.
    let again = tries - i64::from(STEPS);
    assert!((1..holders).contains(&again), "{again} steps were done again, seed {seed}");
}

#[test]
fn each_step_has_its_effect_once_whoever_is_killed() {
    let scratch = Scratch::in_memory();
    killed_at_random(&format!("sqlite://{}", scratch.path().join("leases.db").display()));
}

#[cfg(feature = "postgres")]
#[test]
fn each_step_has_its_effect_once_on_postgres() {
    let server = leasehold_testkit::postgres::PostgresServer::plain().expect("apt-get install postgresql");
    killed_at_random(&format!("postgres://postgres@127.0.0.1:{}/postgres", server.port()));
}

#[cfg(feature = "postgres")]
#[test]
fn each_step_has_its_effect_once_on_postgres_locks() {
    let server = leasehold_testkit::postgres::PostgresServer::plain().expect("apt-get install postgresql");
    killed_at_random(&format!("postgres://postgres@127.0.0.1:{}/postgres?mode=advisory", server.port()));
}

/// Where leases and data are in one database, the record of a step is written in the transaction of its effect: both are
/// there, or neither.
#[tokio::test]
async fn effect_and_record_are_one_transaction_in_sqlite() {
    let scratch = Scratch::in_memory();
    let path = scratch.path().join("app.db").to_str().expect("text").to_owned();
    let client = leasehold::client(&format!("sqlite://{path}")).await.expect("connect");
    let name: LeaseName = "job".parse().expect("legal");
    let lease = client.acquire(&name, &Settings::new(), Wait::Forever).await.expect("free");
    let steps = lease.steps("monday").await.expect("a new log");
    let (key, value) = steps.log().entry("charge", b"5").expect("fits");
    let mut db = resource(&path).await.expect("a connection");
    db.execute("CREATE TABLE charges (x)").await.expect("a table");
    for is_committed in [false, true] {
        let mut tx = db.begin().await.expect("begun");
        fenced_put(&mut tx, &name, &key, &value, lease.token()).await.expect("accepted");
        tx.execute("INSERT INTO charges VALUES (5)").await.expect("written");
        if is_committed { tx.commit().await } else { tx.rollback().await }.expect("ended");
        let recorded = steps.log().result("charge").await.expect("answers");
        assert_eq!(recorded, is_committed.then(|| (b"5".to_vec(), lease.token())));
        let charges = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM charges").fetch_one(&mut db).await;
        assert_eq!(charges.expect("a number"), i64::from(is_committed));
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn effect_and_record_are_one_transaction_in_postgres() {
    let server = leasehold_testkit::postgres::PostgresServer::plain().expect("apt-get install postgresql");
    let url = format!("postgres://postgres@127.0.0.1:{}/postgres", server.port());
    let client = leasehold::client(&url).await.expect("connect");
    let name: LeaseName = "job".parse().expect("legal");
    let lease = client.acquire(&name, &Settings::new(), Wait::Forever).await.expect("free");
    let steps = lease.steps("monday").await.expect("a new log");
    let (key, value) = steps.log().entry("charge", b"5").expect("fits");
    let mut db = sqlx::PgConnection::connect(&url).await.expect("a connection");
    db.execute("CREATE TABLE charges (x int)").await.expect("a table");
    for is_committed in [false, true] {
        let mut tx = db.begin().await.expect("begun");
        let fence = leasehold::postgres::Fence::default();
        fence.put(&mut tx, &name, &key, &value, lease.token()).await.expect("accepted");
        tx.execute("INSERT INTO charges VALUES (5)").await.expect("written");
        if is_committed { tx.commit().await } else { tx.rollback().await }.expect("ended");
        let recorded = steps.log().result("charge").await.expect("answers");
        assert_eq!(recorded, is_committed.then(|| (b"5".to_vec(), lease.token())));
        let charges = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM charges").fetch_one(&mut db).await;
        assert_eq!(charges.expect("a number"), i64::from(is_committed));
    }
}

/// A log that is none, a key and a result out of bounds: told before anything is run or written.
#[tokio::test]
async fn what_is_no_step_and_no_log_is_refused_and_left_as_it_was() {
    let client = leasehold::client("memory://steps").await.expect("connect");
    let name: LeaseName = "job".parse().expect("legal");
    let lease = client.acquire(&name, &Settings::new(), Wait::Forever).await.expect("free");
    let steps = lease.steps("monday").await.expect("a new log");
    let large = vec![b'x'; StepLog::RESULT_BYTES_MAX + 1];
    let refused = steps.log().record("one", &large).await;
    assert!(matches!(refused, Err(StepError::TooLarge { .. })), "{refused:?}");
    for key in ["", "two\nlines", &"x".repeat(StepLog::KEY_BYTES_MAX + 1)] {
        let refused = steps.log().record(key, b"").await;
        assert!(matches!(refused, Err(StepError::BadKey(_))), "{key:?}: {refused:?}");
    }
    let store = client.backend().facets().fenced.expect("declared");
    assert_eq!(store.list(&name, "step/").await.expect("answers"), Vec::<String>::new());
    for head in ["leasehold steps 2\nwhatever", "leasehold steps 1\ncut off", "somebody else's"] {
        store.put(&name, "steps", head.as_bytes(), lease.token()).await.expect("answers");
        let refused = lease.steps("monday").await;
        assert!(matches!(refused, Err(StepError::Unreadable { .. })), "{head:?}: {refused:?}");
        let kept = store.get(&name, "steps").await.expect("answers").expect("there");
        assert_eq!(kept.value, head.as_bytes());
    }
}

#[cfg(feature = "redis")]
#[test]
fn each_step_has_its_effect_once_on_redis() {
    let server = leasehold_testkit::redis::RedisServer::plain().expect("apt-get install redis-server");
    killed_at_random(&server.url());
}

#[cfg(feature = "etcd")]
#[test]
fn each_step_has_its_effect_once_on_etcd() {
    let server =
        leasehold_testkit::etcd::EtcdServer::plain().expect("apt-get install etcd-server etcd-client");
    killed_at_random(&format!("etcd://{}", server.addr()));
}

#[cfg(feature = "zk")]
#[test]
fn each_step_has_its_effect_once_on_zookeeper() {
    let server = leasehold_testkit::zk::ZkServer::plain().expect("apt-get install zookeeper");
    killed_at_random(&format!("zk://{}", server.addr()));
}
