//! A migration from Redis to PostgreSQL under jobs, pipelines and a freeze, of the current version and of the release.

use std::sync::atomic::AtomicBool;

use super::*;

/// What a job or a pipeline does under its lease, with the name and the token as its arguments.
const WORK: &str = r#"echo $2 >>$1.turns; sleep 0.05; echo $2 >>$1.turns"#;
const PIPELINE: &str = r#"token=$("$PROGRAM" acquire $1 --for 10m -w 50s)
    sh work $1 $token
    "$PROGRAM" check $1 --token $token
    "$PROGRAM" release $1 --token $token"#;

/// Ends the loops, also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs the released binaries: `cargo xtask test released`"]
fn a_busy_fleet_moves_without_an_overlap_or_a_failed_job() {
    let (redis, postgres) =
        (RedisServer::plain().expect("a server"), PostgresServer::plain().expect("a server"));
    let (bench, from, to) =
        (Bench::new(), redis.url(), format!("postgres://postgres@{}/postgres", postgres.addr()));
    let [old, new] = clients(&bench, &from);
    std::fs::write(bench.path("work"), WORK).expect("written");
    std::fs::write(bench.path("pipeline"), PIPELINE).expect("written");

    let freeze = old.ok(&["acquire", "deploy", "--for", "72h", "--reason", "a freeze"]).stdout;
    let freeze = freeze.trim();
    let end = |client: &Client<'_>| {
        let seen = client.json(&["inspect", "deploy", "-o", "json"]);
        humantime::parse_rfc3339(seen["holders"][0]["detached_until"].as_str().expect("an end"))
            .expect("a time")
    };
    let promised = end(&new);
    let url = new.ok(&["migrate", "prepare", "--from", &from, "--to", &to]).stdout.trim().to_owned();
    let [old, new] = [old, new].map(|client| Client { url: url.clone(), ..client });

    let pipeline = |client: &Client<'_>| {
        let mut shell = bench.program_around(&["sh", "-e", "pipeline", "shared"]);
        let ran = finish(shell.env("LEASEHOLD_STORE", &client.url).env("PROGRAM", &client.program));
        assert_eq!(ran.code, 0, "a pipeline of {}: {ran:?}", client.version);
    };
    let job = |client: &Client<'_>| {
        client.ok(&["run", "-w", "50s", "shared", "-c", "sh work shared $LEASEHOLD_TOKEN"]);
    };
    let loops: [&(dyn Fn() + Sync); 4] =
        [&|| job(&old), &|| job(&new), &|| pipeline(&new), &|| pipeline(&old)];
    let (rounds, has_stopped) = ([(); 4].map(|()| AtomicU32::new(0)), AtomicBool::new(false));
    let long =
        [(&old, "long/old"), (&new, "long/new")].map(|(client, name)| client.start(&["--ttl", "9s"], name));
    let tokens = long.each_ref().map(Holder::token);
    let goes_on = || {
        for rounds in &rounds {
            let before = rounds.load(Ordering::Relaxed);
            eventually(SOON * 3, "each client has another turn", || {
                (rounds.load(Ordering::Relaxed) > before).then_some(())
            });
        }
        for client in [&old, &new] {
            client.ok(&["check", "deploy", "--token", freeze]);
            client.exits(75, &["run", "-n", "deploy", "true"]);
        }
    };
    std::thread::scope(|scope| {
        let _stop = Stop(&has_stopped);
        for (work, rounds) in loops.into_iter().zip(&rounds) {
            let has_stopped = &has_stopped;
            scope.spawn(move || {
                while !has_stopped.load(Ordering::Relaxed) {
                    work();
                    rounds.fetch_add(1, Ordering::Relaxed);
                    // Waiters on a migration URL have no queue, so each client leaves the others a gap.
                    std::thread::sleep(Duration::from_millis(300));
                }
            });
        }
        for action in ["status", "start", "abort", "start"] {
            new.ok(&["migrate", action]);
            goes_on();
        }
        assert_eq!(new.json(&["migrate", "finish", "-o", "json"])["stage"], "final");
        goes_on();
    });

    let target = Client { url: to, ..new.clone() };
    // The first is shown in whole seconds.
    let later = (end(&target) + Duration::from_secs(1)).duration_since(promised).expect("no earlier end");
    assert!(later < SOON, "the freeze ends {later:?} later");
    for ((holder, token), name) in long.into_iter().zip(tokens).zip(["long/old", "long/new"]) {
        target.ok(&["check", name, "--token", &token.to_string()]);
        holder.end();
    }
    old.ok(&["release", "deploy", "--token", freeze]);
    assert!(target.token(&[], "deploy") > freeze.parse().expect("a token"));
    let turns: Vec<u64> =
        bench.written("shared.turns").lines().map(|line| line.parse().expect("a token")).collect();
    assert!(turns.is_sorted(), "jobs overlapped or a token fell: {turns:?}");
    assert!(turns.chunk_by(u64::eq).all(|turn| turn.len() == 2), "a token was granted twice: {turns:?}");
    println!("{} turns", turns.len() / 2);
}
