//! The test plan: what each tier runs, how it is built, what it reads, and how it shares the machine.

mod list;
mod row;

use leasehold_testkit::Tier::{AllSetups, Default, Full, Release};

pub(crate) use self::list::list;
use self::row::Build::{Docs, Mutants, Optimised};
use self::row::Cases::{Areas, Endurance, EnduranceWithout, Without};
use self::row::Pace::{Alone, AtOnce, Idle, Shared, Turns};
#[cfg(test)]
pub(crate) use self::row::agrees;
pub(crate) use self::row::{Build, Cases, Pace, Part, Row, words};
use self::row::{Words, ignored, own, part, tests};
use crate::{packages, parts, python};

#[rustfmt::skip]
pub(crate) const PLAN: &[Part] = &[
    part("build", Default, 30, "test binaries and examples", &[
        QUICK,
        Row { tier: Full, ..SLOW },
        Row { tier: AllSetups, ..tests(&["*/setup_conformance"], Shared) },
    ]).by(parts::build).per_package(),
    part("tests", Default, 40, "unit and integration tests, a short simulation, and the conformance suite", &[
        Row { tier: Full, ..tests(&[HEAVY_SUITES], Alone) },
        Row { tier: Full, ..tests(&["mysql/conformance"], Shared) },
        Row { cases: Without(CLIENT_CASES), ..tests(&[HEAVY_SUITES], Alone) },
        Row { cases: Without(CLIENT_CASES), ..tests(&["mysql/conformance"], Shared) },
        Row { reads: "*", ..tests(&["xtask"], Shared) },
        QUICK,
    ]).per_package(),
    part("doctests", Default, 15, "the Rust examples of the API and the manual", &[
        Row { build: Docs, except: &[SLOW_CRATES], ..tests(&["*/lib"], Alone) },
        Row { build: Docs, tier: Full, ..tests(&["*/lib"], Alone) },
    ]).per_package(),
    part("pages", Default, 10, "the manual's transcripts and generated sections", &[
        own("cli *.md */examples/*"),
    ]).by(parts::pages),
    part("python", Default, 30, "the Python package: ruff, mypy, and pytest on real servers", &[
        Row { tests: &["python"], ..own("python python/tests cli dev/frozen/python.md") },
    ]).by(python::default_tier).per_package().python(),
    part("python-full", Full, 45, "the Python package under gunicorn, Celery and Django, beside Rust and CLI holders, and forked on every store", &[
        Row { tests: &["python"], ..own("python python/tests cli leasehold/examples docs/guides/python.md docs/reference/python-api.md docs/guides/django.md") },
    ]).by(python::full_tier).per_package().python().conda(),
    part("long", Full, 60, "fault tests of each store, links and waits over TLS, models, request counts", &[
        // These take minutes, so they start first.
        tests(&["conformance-tests/long/timeouts conformance-tests/real_time sql-bugs/conformance"], Shared),
        // Slow unit tests are marked as ignored.
        Row { except: &[SLOW_CRATES], ..ignored(&["*/lib"], Shared) },
        Row { cases: Areas(TLS_AREAS), ..tests(&["backend-etcd/conformance/*-tls"], Alone) },
        Row { cases: Areas(TLS_AREAS), ..tests(&["*/conformance/*-tls"], Shared) },
        // A Kubernetes API server or MinIO would starve the tests beside it, and so would hundreds of waiters.
        tests(&[HEAVY_SUITES, "kubernetes/conformance kubernetes/long s3/conformance"], Alone),
        // So would a replica set.
        Row { cases: Areas(MAJORITY_AREAS), ..tests(&["mongodb/conformance/mongodb-set-*"], Alone) },
        tests(&["mongodb/conformance mongodb/long"], Alone),
        tests(&["*/long/crowd cli/long/detached cli/long/dist cli/long/record_stores cli/long/stock_servers"], Alone),
        // Each starts one of those servers.
        Row { args: "--test-threads=1", ..ignored(&["cli/servers/round_trips"], Alone) },
        // Azurite takes a whole core.
        tests(&["azure/conformance"], Alone),
        tests(&["model"], Idle),
        tests(&["*/conformance"], Shared),
        SLOW,
    ]).per_package().conda(),
    part("speed", Full, 10, "no waiter starves on an idle machine", &[
        // Load hides starvation.
        ignored(&["*/long/starvation"], Alone),
    ]),
    part("campaigns", Full, 35, "chaos tests: 100 grants on each store while processes are killed and frozen", &[
        // One takes over half of two cores. Beside another, a reconnect can outlast a lease that only faults may end.
        ignored(&["*/long/rounds_* */long/moving"], Alone),
    ]).by(parts::campaigns).conda(),
    part("incidents", Full, 30, "a mixed workload with default timeouts while each store is out for 10 s and 40 s; takes a filter", &[
        // The processes of a test reconnect together. More tests at once would delay the handovers that they time.
        Row { args: "--test-threads=3", ..ignored(&["cli/long/incidents"], Alone) },
    ]).conda(),
    part("mutants", Full, 20, "each mutant fails the case that is meant to catch it", &[
        // A store's mutants use a third of a core.
        Row { build: Mutants, ..tests(&[MUTANTS], AtOnce(4)) },
    ]),
    part("sim", Full, 30, "deterministic simulation of client, watchdog and locks", &[own("dev/sim")]).by(parts::sim),
    part("shuttle", Full, 6, "the core's races under a randomised scheduler", &[own("lock-core")]).by(parts::shuttle),
    part("released", Full, 30, "the last release's binary beside the current one, on every store; needs the git history", &[
        // Each test waits for most of its time.
        Row { args: "--test-threads=4", reads: "dev/xtask", ..ignored(&["cli/long/released"], Alone) },
    ]).by(parts::released).conda(),
    part("endurance", Full, 75, "each store far away, crowded, out of order and after many names; takes a filter", &[
        Row { build: Optimised, cases: EnduranceWithout(&["jitter distant"]), ..tests(&[NETWORK_STORES], Turns) },
        // No proxy can stand in front of a file, so it skips the distant cases by itself.
        Row { build: Optimised, cases: EnduranceWithout(&["jitter"]), ..tests(&["backend-sqlite/conformance/sqlite"], Turns) },
        // A steady load that would starve the other cases. It excuses the timing failures that it causes itself.
        Row { build: Optimised, cases: Endurance("jitter"), tier: AllSetups, ..tests(&[NETWORK_STORES], AtOnce(4)) },
        Row { build: Optimised, cases: Endurance("jitter"), is_sampled: true, ..tests(&[NETWORK_STORES], AtOnce(4)) },
        // Distant clients race near ones that never pause.
        Row { build: Optimised, cases: Endurance("distant"), ..tests(&[NETWORK_STORES], Alone) },
    ]).by(parts::endurance).conda(),
    part("features", Release, 45, "each feature compiles alone, and none brings OpenSSL", &[own(".")]).by(parts::features),
    part("tls", Release, 60, "the examples and a lease over TLS with each store's feature alone, and with each crypto provider", &[
        own("."),
    ]).by(parts::tls).conda(),
    part("portable", Release, 50, "macOS and Windows compile; the core and the suite pass under Wine; needs rustup", &[
        own("."),
    ]).by(parts::portable),
    part("rustdoc", Release, 15, "the API documentation builds without warnings", &[ALL_SOURCES]).by(parts::rustdoc),
    part("packages", Release, 75, "each published crate builds from its own package", &[ALL_SOURCES]).by(packages::run),
    part("wheel", Release, 90, "the Python package installs from a path, from git, and as a wheel without Rust", &[
        own("python python/README.md"),
    ]).by(python::wheel).python(),
    part("dist", Release, 120, "the static binary passes the CLI's tests, and works in an empty root and in its image; needs rustup", &[
        Row { except: &["cli/it/waiters cli/it/wallclock"], args: PRELOADING, reads: ".", ..tests(&["cli/it cli/servers cli/long/otel"], Shared) },
        Row { reads: ".", ..tests(&["cli/long/record_stores"], Alone) },
        Row { reads: ". python/README.md", ..ignored(&["cli/long/dist"], Alone) },
    ]).by(parts::dist).conda(),
    part("setups", AllSetups, 55, "clusters, replicas, secured servers, and the connection budget on stock servers", &[
        // ZooKeeper's TLS handshakes need both cores, and so does a suite that fills its connection budget.
        tests(&["backend-zk/conformance/zk-tls"], Alone),
        ignored(&["cli/long/stock_servers"], Alone),
        // Redis's suites each fill a core. Together they leave no idle time, and calls outlast TTLs of 100 ms.
        tests(&["backend-redis/conformance"], Alone),
        // A cluster is three servers or more.
        tests(&["*/conformance */setup_conformance"], AtOnce(2)),
        ignored(&["*/long/setup_*"], AtOnce(2)),
    ]).by(parts::setups),
    part("versions", AllSetups, 40, "the suite on the oldest and newest servers; needs micromamba, go and mvn", &[
        Row { except: &[SLOW_CRATES], reads: "dev/setups", ..tests(&["backend-*/conformance mysql/conformance"], AtOnce(2)) },
    ]).by(parts::versions),
    part("failovers", AllSetups, 40, "chaos tests on each cluster while servers fail over", &[
        // As in `campaigns`: beside another, a reconnect can outlast a lease that only faults may end.
        Row { args: "--test-threads=1", ..ignored(&["cli/long/failovers cli/long/recovery cli/long/rounds_etcd_cluster cli/long/rounds_postgres cli/long/rounds_zk"], Alone) },
    ]),
    part("partitions", AllSetups, 40, "chaos tests on each cluster while the network fails; needs root", &[
        ignored(&["cli/long/partitions"], Alone),
    ]).by(parts::partitions),
    part("scheduler", AllSetups, 30, "a Kubernetes leader survives the faults that kube-scheduler survives", &[
        ignored(&["kubernetes/long/beside_scheduler"], Alone),
    ]).conda(),
    part("models", AllSetups, 60, "the large scopes of the model checker", &[
        // Each scope uses every core and gigabytes of memory.
        Row { except: &["*/lib */bin"], args: "--test-threads=1", ..ignored(&["model"], Alone) },
    ]),
];

const QUICK: Row = Row {
    except: &[SLOW_CRATES, SLOW_TARGETS, MUTANTS, "*/setup_conformance portable"],
    ..tests(&["*"], Shared)
};
const SLOW: Row = Row { except: &[MUTANTS], ..tests(&[SLOW_CRATES, SLOW_TARGETS], Shared) };
const ALL_SOURCES: Row = Row { build: Docs, reads: ".", ..tests(&["*/lib"], Alone) };

/// The stores whose servers Debian lacks, and the slow tools that test or measure the product.
const SLOW_CRATES: &str = "azure kubernetes mongodb s3 bench model overhead sql-bugs";
const SLOW_TARGETS: &str = "*/long */real_time";
const MUTANTS: &str = "*/mutants */defects";
/// ZooKeeper, and PostgreSQL, which forks for each reconnect, need both cores to keep leases of one second. etcd's
/// unoptimised gRPC client takes more than a core.
const HEAVY_SUITES: &str = "backend-etcd/conformance backend-postgres/conformance backend-zk/conformance";
/// The slowest come first.
const NETWORK_STORES: &str = "kubernetes/conformance/k8s-queue kubernetes/conformance/k8s \
    azure/conformance/az \
    s3/conformance/s3 backend-postgres/conformance/postgres-advisory backend-zk/conformance/zk \
    backend-etcd/conformance/etcd mysql/conformance/mysql backend-postgres/conformance/postgres \
    mongodb/conformance/mongodb backend-redis/conformance/redis";
/// TLS changes only how a client connects and listens.
const TLS_AREAS: Words = &["config link wait"];
/// A set's members change only how long a request waits for its majority.
const MAJORITY_AREAS: Words = &["config examine expiry fence mutex release renew wait"];
/// These tests, like the modules that their row leaves out, need `LD_PRELOAD`, which a static program ignores.
const PRELOADING: &str = "--skip gc::gc_keeps_expired_keys_until_an_earlier_run_confirms_its_clock \
    --skip periods::a_calendar_job_runs_on_each_local_day_and_is_told_which \
    --skip periods::a_key_is_forgotten_by_its_age \
    --skip periods::a_midnight_job_that_starts_early_warns_or_runs_with_an_offset \
    --skip periods::zones_with_one_name_and_other_rules_repeat_no_period";
/// They test only the client and its watchdog, which are the same on every store, and mostly wait for real time to pass.
/// Cases of cancellation, runtimes, queues and deadlines' anchors depend on the backend, and do not belong here.
const CLIENT_CASES: Words = &[
    "bounds/watchdog_keeps_to_the_batch_size",
    "expiry/business_deadline_ends_the_lease",
    "expiry/fixed_lease_ends_after_one_ttl",
    "expiry/lease_without_progress_ends",
    "expiry/limit_is_announced_and_its_end_is_told",
    "expiry/max_hold_ends_the_lease",
    "expiry/permit_lasts_as_long_as_asked",
    "expiry/step_that_does_not_fit_is_refused",
    "fault/cut_off_holder_is_told_on_time",
    "fault/first_look_after_a_pause_fails",
    "fault/five_short_cuts_lose_nothing",
    "fault/late_reply_resurrects_nothing",
    "fault/loss_is_told_once",
    "fault/outage_does_not_end_a_wait",
    "fault/silent_store_ends_every_acquire",
    "fault/standstill_is_told_with_its_length",
    "fence/regressed_token_is_not_accepted",
    "lock/deposed_leader_stops_early_and_campaigns_again",
    "lock/max_hold_of_a_set_starts_at_its_last_grant",
    "release/failed_release_goes_on",
    "release/lost_lease_is_released_without_a_hang",
    "release/released_lease_is_never_lost",
    "renew/failing_renewals_put_a_lease_at_risk",
    "renew/nothing_is_renewed_after_its_release",
    "renew/one_failed_renewal_loses_nothing",
    "renew/slow_store_loses_no_lease",
    "renew/stall_is_followed_by_no_burst",
    "wait/local_waiters_are_served_in_order",
    "wait/lost_notifications_only_delay",
    "wait/tasks_wait_locally_for_their_clients_lease",
];

#[cfg(test)]
mod checks {
    use super::*;
    use crate::targets::Targets;

    #[test]
    fn the_nightly_workflow_runs_every_part() {
        let workflow = include_str!("../../../../.github/workflows/nightly.yml");
        let rows = workflow.lines().map(str::trim).skip_while(|line| *line != "parts:").skip(1);
        let listed: Vec<&str> =
            rows.map_while(|row| row.strip_prefix("- ")).flat_map(str::split_whitespace).collect();
        assert_eq!(listed, PLAN.iter().map(|part| part.name).collect::<Vec<_>>());
        assert!(workflow.contains("run: cargo xtask test --all-setups ${{ matrix.parts }}"));
    }

    #[test]
    fn every_test_target_has_a_row() {
        let rows = || PLAN.iter().filter(|part| part.name != "build").flat_map(|part| part.rows);
        let targets = Targets::of(&[]).expect("the workspace");
        let left = targets.only(|it| it.has_tests && !rows().any(|row| row.covers(&it.name())));
        // The part `portable` builds it for Windows.
        assert_eq!(left.iter().map(|target| target.name()).collect::<Vec<_>>(), ["portable/suite"]);
    }
}
