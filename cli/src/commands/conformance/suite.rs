//! Runs the suite and reports its results.
//!
//! 1. Connect once, so that a wrong URL or a store that is away ends with its own code; and once through a proxy, which
//!    breaks and delays the connections of the cases under `link/`, and those alone.
//! 2. Run the cases under names that begin with a fresh random prefix; print a line for each.
//! 3. Remove what is left under the prefix; after ^C too, once the cases under way had their moment. A
//!    second signal ends the program at once.
//!
//! # What can go wrong, and where it is handled
//! * A case hangs: the suite stops it after its limit, and the clean-up knows its names all the same.
//! * Others use the store: cases that would change what holds for all names are left out.
//! * The clean-up fails, or the program is killed: grants run out by themselves; the last lines say
//!   what is left.

use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use leasehold::{BackendContext, BackendError, LeaseBackend, Registry, StoreUrl, Watchdog};
use leasehold_conformance::proxy::{Framing, Proxy};
use leasehold_conformance::{
    Capability, Case, Cleaned, FailureKind, Outcome, Row, Store, Suite, endurance, junit,
};
use serde_json::{Value, json};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::args::ConformanceArgs;
use crate::context::connect::{Target, with_client};
use crate::output::excerpt::excerpt;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::report::write_line;
use crate::output::show::millis;
use crate::output::stdout::print;

/// The clean-up ends a few dozen names at most; a store that takes longer is not there any more.
const CLEAN_UP_LIMIT: Duration = Duration::from_secs(20);
/// For one connection through a proxy: the store was reached a moment ago.
const LINK_LIMIT: Duration = Duration::from_secs(5);

/// Judges the store.
pub(super) fn run(target: Target<'_>, args: &ConformanceArgs) -> Result<Ending, Failure> {
    let (group, example) = match args.endurance {
        true => (endurance::CASES, "endurance/many_leases_are_kept"),
        false => (leasehold_conformance::CASES, "mutex/second_holder_is_refused"),
    };
    let cases: Vec<_> = group.iter().filter(|case| case.name.contains(&args.filter)).collect();
    if cases.is_empty() {
        return Err(Failure::usage(format_args!(
            "no case's name contains {:?}: names look like {example}",
            excerpt(&args.filter)
        )));
    }
    let store = target.resolve()?;
    // An unreachable store fails here, with the exit code of any other command.
    with_client(&store, target, async |_, _| Ok(()))?;
    // A path that cannot be written should fail before the run, not after it.
    write_junit(args.junit.as_deref(), "")?;
    let interruption = Interruption::watch()?;
    let (url, link) = (store.clone().for_scratch_names().url, link(&store.url));
    let mut suite = Suite::new(move || Box::new(harness(url.clone(), link)))
        .map_err(|why| Failure::new(Exit::Unavailable, format_args!("{}: {why}", store.url)))?;
    if let Some(limit) = args.case_timeout.or(args.endurance.then_some(endurance::CASE_LIMIT)) {
        suite = suite.limited_to(limit);
    }
    if args.endurance {
        write_line(&format!("leasehold: {}", endurance::NOTICE));
    }
    let mut results = Results { json: args.json, started: Instant::now(), rows: Vec::new() };
    results.begin(&store.url, &suite, &cases)?;
    let mut trouble = Ok(());
    suite.run(&cases, usize::from(args.threads), &interruption.stop, |row| {
        if trouble.is_ok() {
            trouble = results.row(&row);
        }
        results.rows.push(row);
    });
    let cleaned = suite.clean_up(CLEAN_UP_LIMIT);
    write_junit(args.junit.as_deref(), &junit(store.url.scheme(), &results.rows))?;
    trouble?;
    let ending = match (interruption.signal(), results.failures().next().is_none()) {
        (Some(signal), _) => Ending::Interrupted(signal),
        (None, true) => Exit::Ok.into(),
        (None, false) => Exit::Failed.into(),
    };
    results.end(&suite, &cleaned, ending)?;
    Ok(ending)
}

fn write_junit(path: Option<&Path>, xml: &str) -> Result<(), Failure> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, xml).map_err(|e| Failure::usage(format_args!("--junit: cannot write {path:?}: {e}")))
}

/// A server that a proxy can stand in front of.
#[derive(Clone, Copy)]
struct Link {
    server: SocketAddr,
    /// The name of its profile.
    profile: &'static str,
    /// A record store, whose calls read before they write.
    is_record: bool,
}

/// Where the server listens, if a proxy can stand in front of it, or why none can. Our own connections pass through it,
/// and nobody else's.
fn link(url: &StoreUrl) -> Result<Link, &'static str> {
    let (host, port) = url.server().ok_or("the URL does not name a single TCP server")?;
    let mut found =
        (host.as_str(), port).to_socket_addrs().map_err(|_| "the server's host name does not resolve")?;
    // A name may have addresses at which nobody listens.
    let server = found.find(|addr| TcpStream::connect_timeout(addr, LINK_LIMIT).is_ok());
    let server = server.ok_or("the server does not accept connections from this host")?;
    // A certificate may be for the server's name alone.
    let behind = || {
        let proxy = Proxy::start(server, Framing::Reads).ok()?;
        let runtime = crate::context::connect::runtime().ok()?;
        let watchdog = Watchdog::start().ok()?;
        let connecting = connect(url.clone().at(proxy.addr()), watchdog.context());
        let connected =
            runtime.block_on(async { tokio::time::timeout(LINK_LIMIT, connecting).await.ok()?.ok() });
        if let Some(backend) = &connected {
            runtime.block_on(backend.close());
        }
        runtime.shutdown_background();
        let profile = connected?.profile().clone();
        Some(Link { server, profile: profile.name, is_record: !profile.expiry_lag.is_zero() })
    };
    behind().ok_or(
        "the server cannot be reached through a proxy (its certificate may cover only its own address)",
    )
}

async fn connect(url: StoreUrl, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    Ok(crate::context::registry::registry().connect_in(url, context).await?)
}

fn harness(url: StoreUrl, link: Result<Link, &'static str>) -> Store {
    let direct = url.clone();
    let store = Store::of_any("store", move |context| connect(direct.clone(), context)).shared();
    let Link { server, profile, is_record } = match link {
        Ok(link) => link,
        Err(why) => return store.without_a_link(why),
    };
    // A third party's program may register further stores.
    let is_built_in = Registry::default().schemes().any(|scheme| scheme == url.scheme());
    let store = store.over_tcp(server, move |context, addr| connect(url.clone().at(addr), context));
    let store = if is_built_in { store.reconnecting_with_backoff() } else { store };
    // What a broken connection means is in no profile: a lease still runs out by its record.
    match profile {
        "postgres-advisory" => store.ending_with_connections(),
        "postgres-pooler" => store.in_several_requests(),
        _ if is_record => store.in_several_requests(),
        _ => store,
    }
}

/// The first signal ends the run in order, the second one at once.
struct Interruption {
    stop: Arc<AtomicBool>,
    which: Arc<AtomicUsize>,
}

impl Interruption {
    fn watch() -> Result<Self, Failure> {
        let interruption = Interruption { stop: Arc::default(), which: Arc::default() };
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            let number = usize::try_from(signal).unwrap_or_default();
            signal_hook::flag::register_conditional_shutdown(
                signal,
                128 + signal,
                Arc::clone(&interruption.stop),
            )
            .and_then(|_| signal_hook::flag::register_usize(signal, Arc::clone(&interruption.which), number))
            .and_then(|_| signal_hook::flag::register(signal, Arc::clone(&interruption.stop)))
            .map_err(|e| Failure::new(Exit::Internal, format_args!("cannot install signal handlers: {e}")))?;
        }
        Ok(interruption)
    }

    /// The signal that came, if one did.
    fn signal(&self) -> Option<i32> {
        i32::try_from(self.which.load(Ordering::Relaxed)).ok().filter(|signal| *signal != 0)
    }
}

/// Lines for people in the form of `cargo test`, or one JSON object each.
struct Results {
    json: bool,
    started: Instant,
    rows: Vec<Row>,
}

impl Results {
    /// Each case that failed, and why.
    fn failures(&self) -> impl Iterator<Item = (&str, &str)> {
        self.rows.iter().filter_map(|row| match &row.outcome {
            Outcome::Failed(why) => Some((row.case.name, why.as_str())),
            _ => None,
        })
    }

    fn line(&self, json: &Value, text: String) -> Result<(), Failure> {
        let line = if self.json { json.to_string() } else { text };
        print(&(line + "\n")).map(drop)
    }

    fn begin(&self, url: &StoreUrl, suite: &Suite, cases: &[&'static Case]) -> Result<(), Failure> {
        let (declares, prefix, cases) = (suite.declares(cases), suite.prefix(), cases.len());
        self.line(
            &json!({
                "event": "store", "store": url.to_string(), "prefix": prefix, "cases": cases,
                "declares": declares, "seed": suite.seed().map(|seed| seed.to_string()),
            }),
            format!(
                "{url} declares:\n  {}\n\nrunning {cases} {}, under names that begin with {prefix}/{}",
                declares.join("\n  "),
                if cases == 1 { "case" } else { "cases" },
                suite.seed().map(|seed| format!(" (LEASEHOLD_TEST_SEED={seed})")).unwrap_or_default()
            ),
        )
    }

    fn row(&self, row: &Row) -> Result<(), Failure> {
        let (name, took_ms) = (row.case.name, millis(row.took));
        let (word, result, why) = match &row.outcome {
            Outcome::Passed if row.flaky.is_some() => ("ok (flaky)".to_owned(), "passed", None),
            Outcome::Passed => ("ok".to_owned(), "passed", None),
            Outcome::Failed(why) => ("FAILED".to_owned(), "failed", Some(why)),
            Outcome::Ignored(why) => (format!("ignored ({why})"), "ignored", Some(why)),
        };
        self.line(
            &json!({
                "event": "case", "case": name, "result": result, "reason": why, "took_ms": took_ms,
                "failure": row.failure.map(FailureKind::word), "flaky": row.flaky,
                "rule": row.case.rule(), "retries": row.retries,
            }),
            format!("test {name} ... {word}"),
        )
    }

    fn end(&self, suite: &Suite, cleaned: &Cleaned, ending: Ending) -> Result<(), Failure> {
        let failed = self.failures().count();
        if !self.json && failed > 0 {
            let failures = self.failures().map(|(name, why)| format!("\n---- {name} ----\n{why}\n"));
            print(format!("\nfailures:\n{}", failures.collect::<String>()))?;
        }
        if !self.json {
            print(format!("\n{}", suite.summary(&self.rows)))?;
        }
        let Cleaned { freed, purged, marks, left, .. } = cleaned;
        let prefix = suite.prefix();
        self.line(
            &json!({
                "event": "cleaned", "prefix": prefix, "freed": freed, "purged": purged,
                "marks": marks, "left": left,
            }),
            format!(
                "\ncleaned up: {freed} names were still taken, {purged} had fenced values; what stays is the \
                     highest token of {marks} fences, and the token floors that the store keeps"
            ),
        )?;
        let flaky: Vec<_> =
            self.rows.iter().filter_map(|row| Some((row.case.name, row.flaky.as_ref()?))).collect();
        for (name, why) in &flaky {
            write_line(&format!("FLAKY store/{name}: {why}"));
        }
        for what in left {
            write_line(&format!("leasehold: left under {prefix}/: {what}"));
        }
        let passed = self.rows.iter().filter(|row| row.outcome == Outcome::Passed).count();
        let (ignored, flaky) = (self.rows.len() - passed - failed, flaky.len());
        let retries: usize = self.rows.iter().map(|row| row.retries.len()).sum();
        let capability =
            |it: &Capability| json!({"name": it.name, "coverage": it.coverage.word(), "detail": it.detail});
        let capabilities: Vec<Value> = suite.capabilities(&self.rows).iter().map(capability).collect();
        let took = self.started.elapsed();
        let word = match ending {
            Ending::Interrupted(_) => "interrupted",
            _ if failed > 0 => "FAILED",
            _ => "ok",
        };
        let flaky_count = if flaky > 0 { format!(" {flaky} flaky;") } else { String::new() };
        self.line(
            &json!({
                "event": "exit", "code": ending.code(), "name": ending.name(), "passed": passed,
                "failed": failed, "ignored": ignored, "flaky": flaky, "took_ms": millis(took),
                "retries": retries, "capabilities": capabilities,
            }),
            format!(
                "test result: {word}. {passed} passed; {failed} failed; {ignored} ignored;{flaky_count} \
                     finished in {:.2}s",
                took.as_secs_f64()
            ),
        )
    }
}
