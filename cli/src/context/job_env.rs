//! What the runs around this process have told it about their leases.

use leasehold::{HoldMode, Lease, LeaseName, Token};

use crate::context::values::token;
use crate::output::exit::Failure;

/// The job's lease in the store: `NAME#permit-K` under a permit.
pub(crate) const LEASE_VAR: &str = "LEASEHOLD_LEASE";
/// How many permits the job holds. Unset without `--limit`.
pub(crate) const PERMITS_VAR: &str = "LEASEHOLD_PERMITS";
/// `FINGERPRINT:NAME` of each run around the job, outermost first. Names are percent-encoded, and spaces separate the runs.
pub(crate) const RUNS_VAR: &str = "LEASEHOLD_RUNS";

fn var(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

fn of_job(variable: &str, flag: &str) -> Result<String, Failure> {
    std::env::var(variable).map_err(|_| {
        Failure::usage(format_args!(
            "{variable} is not set: run this inside a job of `leasehold run`, or give {flag}"
        ))
    })
}

pub(crate) fn name_of_job() -> Result<LeaseName, Failure> {
    of_job("LEASEHOLD_NAME", "NAME")?.parse().map_err(|e| Failure::usage(format_args!("LEASEHOLD_NAME: {e}")))
}

pub(crate) fn token_of_job() -> Result<Token, Failure> {
    token(&of_job("LEASEHOLD_TOKEN", "--token")?)
        .map_err(|e| Failure::usage(format_args!("LEASEHOLD_TOKEN: {e}")))
}

/// The TTL of the enclosing run.
pub(crate) fn ttl() -> Option<std::time::Duration> {
    var("LEASEHOLD_TTL_MS").parse().ok().map(std::time::Duration::from_millis)
}

/// The value of [`RUNS_VAR`] for a job under `lease`.
pub(crate) fn runs_with(lease: &Lease) -> String {
    let own = format!("{}:{}", lease.fingerprint(), lease.name().given().percent_encoded());
    format!("{} {own}", var(RUNS_VAR)).trim_start().to_owned()
}

/// The fingerprints of the runs around this process that took `name`, outermost first.
pub(crate) fn ancestors(name: &LeaseName) -> Vec<String> {
    let suffix = format!(":{}", name.given().percent_encoded());
    var(RUNS_VAR).split(' ').filter_map(|run| run.strip_suffix(&suffix)).map(str::to_owned).collect()
}

fn is_own(token: Token) -> bool {
    var("LEASEHOLD_TOKEN") == token.to_string()
}

/// The job's fingerprint, if `name` and `token` are the job's.
pub(crate) fn fingerprint(name: &LeaseName, token: Token) -> Option<String> {
    ancestors(name).pop().filter(|own| is_own(token) && *own == var("LEASEHOLD_OWNER"))
}

/// The job's permit if `name` and `token` are the job's, or else `name`. Tokens order the holders of one permit only.
pub(crate) fn lease(name: &LeaseName, token: Token) -> LeaseName {
    let lease = var(LEASE_VAR).parse::<LeaseName>().ok().filter(|_| is_own(token));
    lease
        .filter(|lease| lease.slot_of() == Some((name.clone(), HoldMode::Permit)))
        .unwrap_or_else(|| name.clone())
}

/// Whether `lease` and `token` are those of the first of the job's several permits.
pub(crate) fn is_one_of_several(lease: &LeaseName, token: Token) -> bool {
    is_own(token)
        && var(LEASE_VAR) == lease.as_str()
        && var(PERMITS_VAR).parse::<u32>().is_ok_and(|count| count > 1)
}
