//! `run --once-per` and `--once-for`, `periods` and `reset-periods`, and the blocking library beside them.

#![cfg(feature = "sqlite")]

use std::time::{Duration, SystemTime};

use leasehold::{CalendarUnit, Error, Zone};
use leasehold_testkit::WallClock;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::common::{Bench, Ran, finish, finish_started, wait_until_waiting};

const LEASEHOLD: &str = env!("CARGO_BIN_EXE_leasehold");
const TELL: &str = "echo $LEASEHOLD_PERIOD $LEASEHOLD_PERIOD_START_UNIX_MS $LEASEHOLD_PERIOD_END_UNIX_MS";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs a job that prints its period, on a host with this zone and time.
fn run_at(bench: &Bench, clock: &WallClock, (zone, time): (&str, &str), options: &str) -> Ran {
    let seconds =
        |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).expect("after 1970").as_secs() as i64;
    let time = humantime::parse_rfc3339(time).expect("RFC 3339");
    clock.step_to(seconds(time) - seconds(SystemTime::now())).expect("the offset file");
    finish(
        clock
            .apply(&mut bench.program())
            .env("TZ", zone)
            .arg("run")
            .args(words(options))
            .args(["j", "-c", TELL]),
    )
}

#[test]
fn a_calendar_job_runs_on_each_local_day_and_is_told_which() {
    let (bench, clock) = (Bench::new(), WallClock::build().expect("a C compiler"));
    let run = |zone, time, options| run_at(&bench, &clock, (zone, time), options);
    // 02:00 in Athens on two days, which is one day in UTC.
    let (first, second) = ("2027-03-28T00:00:01Z", "2027-03-28T23:00:01Z");
    let ran = run("Europe/Athens", first, "--once-per day");
    assert_eq!(ran.stdout, "2027-03-28 1806184800000 1806267600000\n", "{ran:?}");
    let ran = run("UTC", second, "--once-per day --tz Europe/Athens");
    assert_eq!(ran.stdout, "2027-03-29 1806267600000 1806354000000\n", "{ran:?}");
    let unnamed = run("EET-2EEST,M3.5.0/3,M10.5.0/4", second, "--once-per day");
    assert!(unnamed.code == 0 && unnamed.stderr.contains("(2027-03-29); skipped"), "{unnamed:?}");
    let other = run("UTC", second, "--once-per day");
    let is_explained = ["Europe/Athens", "`leasehold reset-periods j --once-per day --store sqlite:"]
        .map(|text| other.stderr.contains(text));
    assert!(other.code == 78 && is_explained == [true; 2], "{other:?}");
    let unknown = run("Europe/Atlantis", second, "--once-per day");
    assert!(unknown.code == 78 && unknown.stderr.contains("--tz"), "{unknown:?}");
    assert_eq!(
        run("UTC", second, "--once-per 1d").stdout,
        "2027-03-28T00:00:00Z 1806192000000 1806278400000\n"
    );

    let shown: Value =
        serde_json::from_str(&bench.ran(&["periods", "j", "-o", "json"]).stdout).expect("JSON");
    let mut day = shown["finished"][0].clone();
    assert!(
        day["requested_at"].take().as_str().is_some_and(|at| at.starts_with("2027-03-28T23:0")),
        "{shown}"
    );
    let expected = json!({
        "kind": "day", "length_ms": null, "period": "2027-03-29", "zone": "Europe/Athens",
        "start": "2027-03-28T21:00:00.000Z", "end": "2027-03-29T21:00:00.000Z", "requested_at": null,
        "offset_ms": 0, "expires_at": null,
    });
    assert_eq!((day, &shown["finished"][1]["length_ms"]), (expected, &json!(86_400_000)));

    let behind = run("UTC", "2027-01-01T00:00:00Z", "--once-per 1d");
    assert!(behind.code == 78 && behind.stderr.contains("reset-periods j --once-per 1d"), "{behind:?}");
    assert_eq!(bench.ran(&words("reset-periods --once-per 1d j")).code, 0);
    assert!(run("UTC", "2027-01-01T00:00:00Z", "--once-per 1d").stdout.starts_with("2027-01-01T"));
}

#[test]
fn a_midnight_job_that_starts_early_warns_or_runs_with_an_offset() {
    let (bench, clock) = (Bench::new(), WallClock::build().expect("a C compiler"));
    let run = |time, options| run_at(&bench, &clock, ("UTC", time), options);
    let (plain, shifted) = ("-q --once-per day", "-q --once-per day --period-offset -1m");
    for (time, options, day, warnings) in [
        ("2027-02-03T00:00:01Z", plain, "2027-02-03", 0),
        ("2027-02-03T12:00:00Z", plain, "", 0),
        ("2027-02-03T23:59:32Z", plain, "", 1),
        ("2027-02-03T23:59:32Z", shifted, "2027-02-04", 1),
        ("2027-02-04T00:00:01Z", shifted, "", 0),
        ("2027-02-04T00:00:01Z", plain, "", 1),
        ("2027-02-05T00:00:01Z", shifted, "2027-02-05", 0),
    ] {
        let ran = run(time, options);
        let seen = (ran.code, words(&ran.stdout)[0], ran.stderr.matches("--period-offset").count());
        assert_eq!(seen, (0, day, warnings), "{time} {options}: {ran:?}");
    }
    assert!(bench.ran(&["periods", "j"]).stdout.contains("--once-per day --period-offset=-1m "));
}

#[test]
fn zones_with_one_name_and_other_rules_repeat_no_period() {
    let (bench, clock) = (Bench::new(), WallClock::build().expect("a C compiler"));
    let [east, west, false_utc] = [("Asia/Kolkata", "Here"), ("Etc/UTC", "Here"), ("Asia/Kolkata", "UTC")]
        .map(|(rules, name)| {
            let database = bench.path(&format!("{rules}/zoneinfo"));
            std::fs::create_dir_all(&database).expect("made");
            std::fs::copy(format!("/usr/share/zoneinfo/{rules}"), format!("{database}/{name}"))
                .expect("tzdata");
            format!("{database}/{name}")
        });
    for (zone, time, unit, code, label) in [
        (&*east, "2027-02-03T19:00:00Z", "day", 0, "2027-02-04"),
        (&west, "2027-02-04T00:30:00Z", "day", 0, ""),
        (&west, "2027-02-05T23:00:00Z", "day", 0, "2027-02-05"),
        (&east, "2027-02-05T23:01:00Z", "day", 78, ""),
        (&east, "2027-02-06T23:01:00Z", "day", 0, "2027-02-07"),
        (&west, "2027-02-07T10:10:00Z", "hour", 0, "2027-02-07T10:00+00:00"),
        (&east, "2027-02-07T10:40:00Z", "hour", 78, ""),
        (&false_utc, "2027-02-28T19:00:00Z", "month", 0, "2027-03"),
        ("UTC", "2027-03-01T00:30:00Z", "month", 78, ""),
    ] {
        let ran = run_at(&bench, &clock, (zone, time), &format!("--once-per {unit}"));
        assert_eq!((ran.code, words(&ran.stdout)[0]), (code, label), "{zone} {time}: {ran:?}");
    }
}

#[test]
fn a_key_is_forgotten_by_its_age() {
    let (bench, clock) = (Bench::new(), WallClock::build().expect("a C compiler"));
    let run = |time, options| run_at(&bench, &clock, ("UTC", time), options).stdout;
    let times = ["2020-01-01T00:00:00Z", "2020-01-30T00:00:00Z", "2020-02-01T00:00:00Z"];
    assert_eq!(times.map(|time| run(time, "--once-for a --forget-after 30d")), ["a\n", "", "a\n"]);
    assert_eq!(run(times[2], "--once-for old"), "old\n");
    assert_eq!(bench.ran(&words("run --once-for new j true")).code, 0);
    let reset = bench.ran(&words("reset-periods --older-than 1d j")).stdout;
    assert!(reset.contains("--once-for old") && !reset.contains("--once-for new"), "{reset}");
}

#[test]
fn a_job_that_exits_cleanly_when_it_is_stopped_runs_again() {
    let job = "trap 'exit 0' TERM HUP QUIT; [ -e up ] || { echo up >up; while :; do sleep 0.05; done; }; echo finished";
    for signal in [None, Some(Signal::TERM), Some(Signal::HUP), Some(Signal::QUIT)] {
        let bench = Bench::new();
        let line = [&words("run --ttl 6s --on-revoke stop --once-per 36500d j -c")[..], &[job]].concat();
        let holder = bench.start(&line[1..]);
        bench.written("up");
        match signal {
            None => assert_eq!(bench.ran(&["revoke", "j", "--reason", "an update"]).code, 0),
            Some(signal) => {
                kill_process(Pid::from_raw(holder.pid()).expect("it runs"), signal).expect("sent")
            }
        }
        let stopped = finish_started(holder);
        assert_eq!(bench.ran(&line).stdout, "finished\n");
        assert!(stopped.code == 0 && stopped.stderr.contains("not recorded as done"), "{stopped:?}");
    }
}

#[test]
fn a_job_whose_lease_was_forced_out_before_its_next_renewal_runs_again() {
    let bench = Bench::new();
    let job = "echo up >up; until [ -e stop ]; do sleep 0.05; done; echo finished";
    let line = [&words("run --ttl 1h --once-for k j -c")[..], &[job]].concat();
    let holder = bench.start(&line[1..]);
    bench.written("up");
    bench.force_release("j");
    std::fs::write(bench.path("stop"), "").expect("written");
    assert_eq!(finish_started(holder).code, 76);
    assert_eq!(bench.ran(&line).stdout, "finished\n");
}

#[test]
fn a_waiter_that_skips_takes_no_min_hold() {
    let bench = Bench::new();
    let job = "echo up >up; until [ -e stop ]; do sleep 0.05; done";
    let holder = bench.start(&["--once-per", "36500d", "j", "-c", job]);
    bench.written("up");
    let waiter = bench.start(&words("--once-per 36500d --min-hold 1h j touch never"));
    wait_until_waiting(waiter.pid());
    let busy = bench.ran(&["reset-periods", "j"]);
    std::fs::write(bench.path("stop"), "").expect("written");
    assert_eq!([holder, waiter].map(|run| finish_started(run).code), [0, 0]);
    assert!(!bench.exists("never"));
    bench.assert_free("j");
    assert!(busy.code == 75 && busy.stderr.contains("--wait"), "{busy:?}");
}

#[test]
fn keys_are_shown_and_reset_on_a_single_store_and_a_quorum() {
    let bench = Bench::new();
    let nodes = ["1", "2", "3"].map(|node| format!("sqlite://{}", bench.path(&format!("{node}.db"))));
    for store in [bench.url(), format!("quorum:?node={}", nodes.join("&node="))] {
        let ran = |line: &[&str]| {
            let ran = bench.ran(&[&["--store", &store], line].concat());
            assert_eq!(ran.code, 0, "{ran:?}");
            ran.stdout
        };
        let run = |key| ran(&["run", "--history", "auto", "--once-for", key, "j", "-c", TELL]);
        assert_eq!(["v1", "v 2", "v1"].map(run), ["v1\n", "v 2\n", ""]);
        assert_eq!(ran(&["history", "j"]).lines().count(), 3, "a heading and two runs");
        if store == bench.url() {
            ran(&["gc"]);
        }
        let table = ran(&["periods", "j"]);
        assert!(table.contains("--once-for v1 ") && table.contains("--once-for 'v 2' "), "{table}");
        let reset: Value =
            serde_json::from_str(&ran(&words("reset-periods --once-for v1 --json j"))).expect("JSON");
        assert_eq!((&reset["forgotten"][0]["period"], &reset["forgotten"][1]), (&json!("v1"), &Value::Null));
        assert_eq!(["v1", "v 2"].map(run), ["v1\n", ""]);
        ran(&["reset-periods", "j"]);
        assert!(ran(&["periods", "j"]).starts_with("No period"));
        assert_eq!(run("v 2"), "v 2\n");
    }
}

#[test]
fn a_migration_carries_the_records() {
    let bench = Bench::new();
    let ran = |store: &str, line: &str| {
        let ran = bench.ran(&[&["--store", store], &words(line)[..]].concat());
        assert_eq!(ran.code, 0, "{line}: {ran:?}");
        ran.stdout
    };
    let run = |store: &str, option: &str| !ran(store, &format!("run {option} j echo ran")).is_empty();
    let (source, target) = (bench.url(), format!("sqlite://{}", bench.path("target.db")));
    assert!(run(&source, "--once-per 36500d") && run(&source, "--once-for before"));
    let lock = leasehold::blocking::client(&source).expect("a client").lock("j");
    for key in 0..leasehold::Schedule::KEYS_MAX {
        lock.clone().once_for(key.to_string()).try_run(|_| std::io::Result::Ok(())).expect("recorded");
    }
    let both = ran(&source, &format!("migrate prepare --from {source} --to {target}"));
    let both = both.trim();
    ran(both, "migrate start");
    assert!(run(both, "--once-for during") && !run(both, "--once-for before"));
    ran(both, "migrate finish");
    for option in ["--once-per 36500d", "--once-for before", "--once-for 0", "--once-for during"] {
        assert!(!run(&target, option), "{option}");
    }
    assert!(run(&target, "--once-for after"));
}

#[test]
fn a_period_does_not_skip_the_steps_of_another() {
    let bench = Bench::new();
    let job = "$0 step j export -- echo export $LEASEHOLD_PERIOD; test -e fixed";
    let run =
        |key| bench.ran(&["run", "--once-for", key, "--steps", "close", "j", "sh", "-ec", job, LEASEHOLD]);
    assert_eq!(run("march").stdout, "export march\n");
    std::fs::write(bench.path("fixed"), "").expect("written");
    let early = run("april");
    assert!(early.code == 78 && early.stderr.contains("close@march"), "{early:?}");
    let resumed = run("march");
    assert!(resumed.code == 0 && resumed.stdout.is_empty(), "{resumed:?}");
    assert_eq!(run("april").stdout, "export april\n");
}

#[test]
fn a_period_of_a_duration_does_not_skip_the_steps_of_another() {
    let bench = Bench::new();
    let job = "$0 step j export -- echo exported; test -e fixed";
    let run = |options: &str| {
        bench.ran(&[&["run"][..], &words(options), &["j", "sh", "-ec", job, LEASEHOLD]].concat())
    };
    // A run takes longer than a millisecond, so each has a period of its own.
    let periodic = "--once-per 1ms --steps close";
    assert_eq!(run(periodic).stdout, "exported\n");
    std::fs::write(bench.path("fixed"), "").expect("written");
    let next = run(periodic);
    assert!(next.code == 78 && next.stdout.is_empty(), "{next:?}");
    let unfinished = next.stderr.split('"').find(|part| part.starts_with("close@")).expect("its name");
    let resumed = run(&format!("--steps {unfinished}"));
    assert!(resumed.code == 0 && resumed.stdout.is_empty(), "{resumed:?}");
    assert_eq!(run(periodic).stdout, "exported\n");
}

#[test]
fn contradictory_options_are_usage_errors() {
    let bench = Bench::new();
    for (line, cause) in [
        ("run --steps a --limit 2", "exclusive"),
        ("run --steps a --shared", "exclusive"),
        ("run --once-per 1d --tz UTC", "--tz needs"),
        ("run --once-for a --tz UTC", "--tz needs"),
        ("run --tz UTC", "--tz needs"),
        ("run --once-per day --tz Europe/Atlantis", "unknown time zone"),
        ("run --once-per daily", "hour, day, week and month"),
        ("run --once-for a --period-offset 1m", "needs --once-per"),
        ("run --once-per hour --period-offset -1h", "shorter"),
        ("run --once-per day --forget-after 1d", "needs --once-for"),
        ("run --once-for=", "blank"),
        ("run --once-for a --once-per day", "cannot be used with"),
        ("run --once-for a --shared", "cannot be used with"),
        ("elect --once-for a", "elect does not take"),
        ("elect --once-per day", "elect does not take"),
    ] {
        let ran = bench.ran(&[words(line), words("j touch never")].concat());
        assert!(ran.code == 64 && ran.stderr.contains(cause) && !bench.exists("never"), "{line}: {ran:?}");
    }
}

#[test]
fn a_step_is_refused_under_a_permit_or_a_shared_lock() {
    let bench = Bench::new();
    for (mode, name) in [("--shared", "j"), ("--limit=2", "j"), ("--limit=2", "$LEASEHOLD_LEASE")] {
        let job = format!("LEASEHOLD_JOB=a $0 step {name} k -- touch never");
        let ran = bench.ran(&["run", mode, "j", "sh", "-c", &job, LEASEHOLD]);
        assert!(
            ran.code == 64 && ran.stderr.contains("exclusive") && !bench.exists("never"),
            "{mode} {name}: {ran:?}"
        );
    }
}

#[test]
fn the_blocking_library_shares_the_record_and_the_rules() -> Result<(), Error> {
    let bench = Bench::new();
    let lock = leasehold::blocking::client(&bench.url())?.lock("j");
    let job = lock.clone().once_for("v1");
    assert!(job.run(|lease| lease.steps("").map(drop).map_err(Error::from)).is_err());
    assert_eq!(job.run_unflattened(|_| Err::<(), _>(7))?, Err(7));
    let stopped = job.run(|lease| {
        lease.mark_cut_off();
        Ok::<_, Error>(())
    });
    assert_eq!((stopped?, lock.finished_periods()?), (Some(()), vec![]));
    let late = lock.clone().max_hold(Duration::from_millis(300)).once_for("v1");
    assert!(late.run(|lease| Ok::<_, Error>(lease.wait_lost(crate::common::SOON))).is_err());
    assert_eq!(job.run_with_period(|_, period| Ok::<_, Error>(period.label))?.as_deref(), Some("v1"));
    assert_eq!(bench.ran(&words("run --once-for v1 j false")).code, 0);

    let monthly = lock.clone().once_per_calendar(CalendarUnit::Month, Zone::UTC).at(SystemTime::UNIX_EPOCH);
    let run = || monthly.run_with_period(|_, period| Ok::<_, Error>(period.label));
    assert_eq!([run()?, run()?], [Some("1970-01".to_owned()), None]);
    assert_eq!(lock.reset_periods(None)?.len(), 2);
    assert!(run()?.is_some());
    Ok(())
}
