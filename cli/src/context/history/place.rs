//! Where the audit trail is kept, and how runs and their jobs write it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold::history::History;
use leasehold::{LeaseClient, LeaseName, Stale, StoreUrl};

use super::local::own_file;
use crate::context::config::Surroundings;
use crate::context::connect::{Target, with_client};
use crate::output::exit::Failure;

/// The variable that names the place.
pub(crate) const HISTORY_VAR: &str = "LEASEHOLD_HISTORY";
/// Stands for [`Place::Auto`] where a file is expected.
const AUTO: &str = "auto";
/// How long a store that does not answer may delay a command for the sake of its history.
pub(crate) const FLUSH_LIMIT: Duration = Duration::from_secs(5);

/// Where the audit trail is kept.
#[derive(Clone, Debug)]
pub(crate) enum Place {
    /// In the store's own table, or in its [`own_file`] if it has none.
    Auto,
    File(PathBuf),
}

impl Place {
    /// What `path` names, else what the variable names.
    pub(crate) fn chosen(path: Option<&Path>) -> Option<Self> {
        let variable = || std::env::var_os(HISTORY_VAR).filter(|path| !path.is_empty()).map(PathBuf::from);
        let path = path.map(Path::to_owned).or_else(variable)?;
        // Absolute, since a job may change its directory.
        Some(if path == Path::new(AUTO) {
            Place::Auto
        } else {
            Place::File(std::path::absolute(&path).unwrap_or(path))
        })
    }

    pub(crate) fn is_auto(path: Option<&Path>) -> bool {
        matches!(Place::chosen(path), Some(Place::Auto))
    }

    /// The value of the variable for a job.
    pub(crate) fn for_job(self) -> Option<String> {
        match self {
            Place::Auto => Some(AUTO.to_owned()),
            Place::File(path) => path.into_os_string().into_string().ok(),
        }
    }

    /// Opens it for writing. Later failures cost records, never the lease.
    pub(crate) async fn open(self, client: &LeaseClient, url: &StoreUrl) -> Result<History, Failure> {
        let path = match self {
            Place::File(path) => path,
            Place::Auto => match History::in_store(client).await {
                Ok(Some(history)) => return Ok(history),
                Ok(None) => {
                    Surroundings::of_process().make_history_dir()?;
                    own_file(url)?
                }
                Err(e) => {
                    let message = format!("the store's history cannot be written: {e}; nothing was acquired");
                    return Err(Failure::of_store(&e, message));
                }
            },
        };
        History::open(&path).map_err(|e| {
            let path = path.display();
            Failure::config(format_args!("the history {path} cannot be written: {e}; nothing was acquired"))
        })
    }
}

/// Records that a resource refused a write, where there is a history. The token is that of the job around this process,
/// or else of the lease `guarded`.
pub(crate) fn refused(guarded: &LeaseName, stale: &Stale, site: &str) {
    let is_of_job = std::env::var("LEASEHOLD_TOKEN").is_ok_and(|token| token == stale.presented.to_string());
    let job = std::env::var("LEASEHOLD_NAME").ok().filter(|_| is_of_job);
    let job: Option<LeaseName> = job.and_then(|name| name.parse().ok());
    let name = &crate::context::job_env::lease(job.as_ref().unwrap_or(guarded), stale.presented);
    // The store of the job's lease, not `--store`: that one names the resource.
    let in_store = || {
        let target = Target { store: None, op_timeout: FLUSH_LIMIT, is_timeout_given: false };
        let store = target.resolve().map_err(Failure::report)?;
        let recorded = with_client(&store, target, async |client, _| {
            let history = Place::Auto.open(client, &store.url).await?;
            history.refused(name, stale, site);
            history.flush(FLUSH_LIMIT).await;
            Ok(())
        });
        recorded.map_err(Failure::report)
    };
    match Place::chosen(None) {
        // A session starts a runtime, and the caller may be inside one.
        Some(Place::Auto) => std::thread::scope(|threads| _ = threads.spawn(in_store)),
        Some(Place::File(path)) => {
            if let Ok(history) = History::open(path) {
                history.refused(name, stale, site);
            }
        }
        None => {}
    }
}
