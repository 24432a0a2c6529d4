//! `leasehold doctor`: what is wrong with a store's set-up, each trouble under an id that scripts can name.
//!
//! 1. Choose the store and connect, as every command does. What keeps it from that is a finding by the kind of the
//!    error, and the last one.
//! 2. The store looks at its own settings ([`leasehold::backend::Examine`]).
//! 3. A name of the doctor's own is acquired, renewed and released a few times, and the round trips are compared with
//!    what a ttl leaves time for ([`trips`]). Then its records are counted ([`growth`]).
//! 4. Several clients ask for one name together, and only one may get it ([`race`]).
//! 5. Everything is shown at once: the verdict, the findings, and then what the store promises and what was measured.
//!
//! The exit code is that of the worst finding: 0 for none and for notes, 1 for a warning, 2 for an error.
//!
//! # What can go wrong, and where it is handled
//! * The store hangs: each step ends with the operation timeout, and that is a finding.
//! * A probe's outcome is unknown: the client cleans up behind it, and the grant ends within the ttl of the probe.

mod growth;
mod race;
mod survival;
mod trips;

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use leasehold::backend::{Finding, Page, Severity};
use leasehold::{ConnectError, ErrorKind, LeaseClient, Watchdog};
use leasehold_backend_common::promises;
use serde_json::{Value, json};

use crate::context::config::Store;
use crate::context::connect::{Patience, Target, block_on, open};
use crate::context::recovery::outwait;
use crate::output::duration::{parse_positive, show};
use crate::output::excerpt::shortened;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::known;
use crate::output::show::{millis, to_json_text};
use crate::output::stdout::print;
use race::Race;
use trips::Trips;

/// Findings of a server whose last connections the race must leave to its users.
const NEARLY_FULL: [&str; 3] = ["LH210", "LH303", "LH704"];

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 no findings, or only notes; 1 a warning; 2 the store cannot grant leases or guarantee mutual exclusion."
)]
pub(crate) struct DoctorArgs {
    /// Check the store's latency against this TTL
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, default_value = "30s")]
    ttl: Duration,
    /// Write one JSON object
    #[arg(long)]
    json: bool,
}

/// What was seen of a store.
#[derive(Debug, Default)]
struct Examination {
    /// As it may be shown; none where it could not be chosen.
    store: Option<String>,
    /// What it promises, a property a line; empty where it could not be reached.
    promises: Vec<String>,
    trips: Option<Trips>,
    race: Option<Race>,
    findings: Vec<Finding>,
}

/// Examines the store.
pub(crate) fn run(target: Target<'_>, args: &DoctorArgs) -> Result<Ending, Failure> {
    let mut report = Examination::default();
    let store = match target.resolve() {
        Ok(store) => store,
        Err(failure) => {
            report.findings.push(known::CONFIG.found(failure.message));
            return report.told(args);
        }
    };
    report.store = Some(store.url.to_string());
    block_on(async |watchdog| {
        match connected(&store, watchdog, target).await {
            Ok(client) => {
                report.look(&client, watchdog, target.op_timeout, args.ttl).await;
                let mut clients = vec![client];
                // Without round trips the cause has been reported already.
                if report.trips.is_some() {
                    let obstacle = match report
                        .findings
                        .iter()
                        .any(|finding| NEARLY_FULL.contains(&finding.diagnosis.id))
                    {
                        true => Some("the server has few connections left".to_owned()),
                        false => add_rivals(&mut clients, &store, watchdog, target)
                            .await
                            .err()
                            .map(|finding| finding.detail),
                    };
                    let profile = clients[0].profile();
                    let ttl = args.ttl.clamp(profile.ttl_min, profile.ttl_max);
                    let race = Race::run(&clients, ttl, obstacle).await;
                    report.findings.extend(race.finding());
                    report.race = Some(race);
                }
                for client in &clients {
                    crate::context::connect::finish(
                        client,
                        watchdog,
                        crate::context::connect::CLEAN_UP_LIMIT,
                    )
                    .await;
                }
            }
            Err(finding) => report.findings.push(finding),
        }
        Ok(())
    })?;
    report.told(args)
}

async fn connected(store: &Store, watchdog: &Watchdog, target: Target<'_>) -> Result<LeaseClient, Finding> {
    match open(store, watchdog, target, Patience::None, Duration::ZERO, &std::sync::Arc::default()).await {
        Ok(Ok(client)) => Ok(client),
        Ok(Err(error)) => Err(refused(&error)),
        Err(limit) => Err(silent("connect", limit)),
    }
}

/// Connects further clients for the race, until one fails.
async fn add_rivals(
    clients: &mut Vec<LeaseClient>,
    store: &Store,
    watchdog: &Watchdog,
    target: Target<'_>,
) -> Result<(), Finding> {
    while clients.len() < race::CLIENTS {
        let rival = match store.url.scheme() {
            // Another connection could be another store.
            "memory" => LeaseClient::with_backend(Arc::clone(clients[0].backend()), watchdog),
            _ => connected(store, watchdog, target).await?,
        };
        clients.push(rival);
    }
    Ok(())
}

fn silent(what: &str, after: Duration) -> Finding {
    known::SILENT.found(format!("{what}: no response within {}", show(after)))
}

/// Why there is no connection.
fn refused(error: &ConnectError) -> Finding {
    let diagnosis = match error {
        ConnectError::UnknownScheme { .. } | ConnectError::FeatureMissing { .. } => &known::SCHEME,
        ConnectError::Demand { .. } => &known::DEMAND,
        ConnectError::Backend(e) if e.kind() == ErrorKind::ConfigInvalid => &known::UNFIT,
        ConnectError::Backend(e) => return failed(e),
        _ => &known::CONFIG,
    };
    diagnosis.found(error.to_string())
}

/// What an error of the store means for its set-up.
fn failed(error: &leasehold::BackendError) -> Finding {
    let diagnosis = match error.kind() {
        ErrorKind::Unavailable => &known::AWAY,
        ErrorKind::Timeout => &known::SILENT,
        ErrorKind::PermissionDenied => &known::RIGHTS,
        ErrorKind::ConfigInvalid | ErrorKind::Unsupported => &known::UNFIT,
        ErrorKind::Corrupt => &known::CORRUPT,
        ErrorKind::TokenRegression => &known::NO_TOKEN,
        _ => &known::OTHER,
    };
    diagnosis.found(error.to_string())
}

impl Examination {
    /// Looks at a store that answers.
    async fn look(&mut self, client: &LeaseClient, watchdog: &Watchdog, op_timeout: Duration, ttl: Duration) {
        let (backend, profile) = (client.backend(), client.profile());
        self.promises = promises::of(&**backend).into_iter().map(|promise| promise.text).collect();
        let facets = backend.facets();
        if let Some(examine) = facets.examine {
            match watchdog.context().request_timeout(op_timeout, examine.examine()).await {
                Some(Ok(found)) => self.findings.extend(found),
                Some(Err(e)) => self.findings.push(failed(&e)),
                None => self.findings.push(silent("examine", op_timeout)),
            }
        }
        if let Err(e) = profile.refuse_ttl(ttl) {
            self.findings.push(known::TTL.found(e.message()));
        }
        // Where the ttl in question is none of this store's, the nearest one shows the round trips all the same.
        let probe_ttl = ttl.clamp(profile.ttl_min, profile.ttl_max);
        match outwait(async || Trips::measure(client, watchdog, probe_ttl).await).await {
            Ok(trips) => {
                self.findings.extend(trips.judge(ttl));
                self.trips = Some(trips);
                self.findings.extend(growth::accumulated(client).await);
            }
            // A Kubernetes Role that is limited to its jobs' names excludes the doctor's, as that note says.
            Err(e)
                if e.kind() == ErrorKind::PermissionDenied
                    && self.findings.iter().any(|finding| finding.diagnosis.id == "LH806") => {}
            Err(e) => self.findings.push(failed(&e)),
        }
        if let Some(examine) = facets.examine {
            match examine.verify_rules(leasehold::backend::Thoroughness::Quick).await {
                Ok(tried) => {
                    self.findings.extend(tried.broken.iter().map(|rule| known::BROKEN_RULE.found(rule)))
                }
                // Without round trips the cause has been reported already.
                Err(e) => self.findings.extend(self.trips.is_some().then(|| failed(&e))),
            }
        }
        if let Some(admin) = facets.admin {
            let mut page = Page::first();
            page.limit = 1;
            if let Some(Err(e)) =
                watchdog.context().request_timeout(op_timeout, admin.list(trips::PREFIX, &page)).await
                && e.kind() == ErrorKind::PermissionDenied
            {
                self.findings.push(known::LIST.found(e.to_string()));
            }
        }
    }

    fn worst(&self) -> Option<Severity> {
        self.findings.iter().map(|finding| finding.diagnosis.severity).max()
    }

    fn ending(&self) -> Ending {
        match self.worst() {
            None | Some(Severity::Note) => Exit::Ok.into(),
            Some(Severity::Warning) => Exit::Failed.into(),
            Some(Severity::Error) => Exit::Unfit.into(),
        }
    }

    /// Shows it, the worst first.
    fn told(mut self, args: &DoctorArgs) -> Result<Ending, Failure> {
        self.findings.sort_by_key(|finding| std::cmp::Reverse(finding.diagnosis.severity));
        let ending = self.ending();
        print(&if args.json { to_json_text(&self.json(ending)) } else { self.text() })?;
        Ok(ending)
    }

    fn json(&self, ending: Ending) -> Value {
        let findings = self.findings.iter().map(|finding| {
            let diagnosis = finding.diagnosis;
            json!({
                "id": diagnosis.id,
                "severity": diagnosis.severity.word(),
                "detail": shortened(&finding.detail),
                "meaning": diagnosis.meaning,
                "advice": diagnosis.advice,
            })
        });
        json!({
            "store": self.store,
            "promises": self.promises,
            "slowest_ms": self.trips.as_ref().map(|trips| millis(trips.slowest())),
            "plan": self.trips.as_ref().and_then(Trips::plan_json),
            "race": self.race.as_ref().map(Race::json),
            "findings": findings.collect::<Vec<_>>(),
            "code": ending.code(),
        })
    }

    fn verdict(&self) -> &'static str {
        match self.worst() {
            None => "No problems found.",
            Some(Severity::Note) => "No problems found, only notes.",
            Some(Severity::Warning) => "The store is usable, with warnings.",
            Some(Severity::Error) => "The store is not usable as configured.",
        }
    }

    fn text(&self) -> String {
        let mut text = format!("{}\n", self.verdict());
        for finding in &self.findings {
            let diagnosis = finding.diagnosis;
            text.push_str(&format!(
                "\n{} {}: {}\n  {}\n  {}\n",
                diagnosis.id,
                diagnosis.severity.word(),
                finding.detail,
                diagnosis.meaning,
                diagnosis.advice
            ));
        }
        if let Some(store) = &self.store {
            text.push_str(&format!("\n{store}\n"));
        }
        for promise in &self.promises {
            text.push_str(&format!("  {promise}\n"));
        }
        if let Some(trips) = &self.trips {
            text.push_str(&format!("  round trips: {trips}\n"));
            if let Some(plan) = trips.plan_in_words() {
                text.push_str(&format!("  plan: {plan}\n"));
            }
            if let Some(outage) = trips.outage_in_words() {
                text.push_str(&format!("  outages: {outage}\n"));
            }
        }
        if let Some(race) = &self.race {
            text.push_str(&format!("  race: {race}\n"));
        }
        shortened(&text)
    }
}
