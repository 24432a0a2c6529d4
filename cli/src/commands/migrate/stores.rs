//! Which two stores a `leasehold migrate` command is about, and connecting to them.

use std::sync::Arc;

use leasehold::migrate::Goal;
use leasehold::{LeaseClient, MemoryBackend, MigrationUrl, Watchdog};

use super::args::{Job, MigrateArgs};
use crate::context::config::{Store, Surroundings};
use crate::context::connect::{Patience, Target};
use crate::output::exit::{Exit, Failure};
use crate::output::report::write_line;

pub(super) struct Stores {
    pub(super) from: Store,
    pub(super) to: Store,
    /// Of a prepared migration's URL.
    pub(super) id: Option<String>,
}

impl Stores {
    /// The stores of `--from` and `--to`, or else of the migration URL that `--store` or its defaults name.
    pub(super) fn chosen(store: Option<&str>, args: &MigrateArgs) -> Result<Self, Failure> {
        let around = Surroundings::of_process();
        let (from, to, id) = match args.from.clone().zip(args.to.clone()) {
            Some((from, to)) => (around.url_or_name(from, "--from")?, around.url_or_name(to, "--to")?, None),
            None => {
                let url = around.store(store)?.url;
                if url.scheme() != "migrate" {
                    return Err(Failure::usage(format_args!(
                        "{url} is not a migration URL. Give --from and --to to `plan` and `prepare`, and to later actions the URL that `prepare` printed, as --store"
                    )));
                }
                // These apply to clients.
                let url = url.without_param("demand").without_param("min_epoch");
                let id = MigrationUrl::of(&url).map_err(Failure::config)?.id;
                let [from, to] = ["from", "to"].map(|key| {
                    around.url_or_name(url.param(key).unwrap_or_default().to_owned(), "the migration URL")
                });
                (from?, to?, id)
            }
        };
        if [&from, &to].iter().any(|store| store.url.scheme() == "memory") {
            return Err(Failure::config(
                "a memory:// store ends with this command, so no client can use it; nothing was changed. Name another store",
            ));
        }
        Ok(Stores { from, to, id })
    }

    /// The URL for clients. A store whose URL has a secret, and no name, gets a placeholder.
    pub(super) fn client_url(&self, id: &str) -> String {
        let [from, to] = [(&self.from, "SOURCE_URL"), (&self.to, "TARGET_URL")].map(|(store, placeholder)| {
            store.for_others().unwrap_or_else(|| {
                write_line(&format!(
                    "leasehold: {} may contain a secret, and is not printed. Replace {placeholder} with that URL as it is, or keep the password in a file (password_file)",
                    store.url
                ));
                placeholder.to_owned()
            })
        });
        if self.from.name.is_some() || self.to.name.is_some() {
            write_line(
                "leasehold: only the CLI resolves store names. For Python and Rust clients, replace each name with its store's URL",
            );
        }
        MigrationUrl::text(id, &from, &to)
    }

    /// Connects to both stores; to one if the job is possible without the other.
    pub(super) async fn connect(
        &self,
        job: Job,
        watchdog: &Watchdog,
        target: Target<'_>,
    ) -> Result<[Option<LeaseClient>; 2], Failure> {
        let client = async |side: &str, store: &Store, may_create: bool| {
            let store = if may_create { store.clone() } else { store.clone().existing() };
            let connected = crate::context::connect::client(&store, watchdog, target, Patience::None).await;
            connected.map_err(|failure| {
                Failure::new(failure.ending, format_args!("{side} store {}", failure.message))
            })
        };
        let is_down = |failure: &Failure| failure.ending == Exit::Unavailable.into();
        let is_paired_status = matches!(job, Job::Status) && self.id.is_some();
        let is_given_up = matches!(job, Job::GiveUpSource(_));
        // A mistyped source would be created and moved, while the real one keeps granting. A destroyed one is created to be
        // sealed.
        let source = match client("source", &self.from, is_given_up).await {
            // A file that is locked is there.
            Err(failure) if is_given_up && is_down(&failure) && !self.from.url.names_file() => Err(failure),
            Err(failure) if is_paired_status => Err(failure),
            source => Ok(source?),
        };
        let may_create = match job {
            Job::Prepare { .. } => true,
            Job::Plan | Job::Status => false,
            Job::Step { .. } | Job::GiveUpSource(_) => self.id.is_none(),
        };
        let is_abort = matches!(job, Job::Step { goal: Goal::Abort, .. });
        let target = match client("target", &self.to, may_create).await {
            Err(failure) if is_missing(&failure) && !may_create && self.id.is_none() => {
                // A plan creates nothing anyway, and so learns what the server has to say.
                let absent = match job {
                    Job::Plan => client("target", &self.to, true).await.ok(),
                    _ => None,
                };
                Some(absent.or_else(|| self.empty_target(watchdog)).ok_or(failure)?)
            }
            Err(failure)
                if source.is_ok()
                    && (is_abort || is_paired_status)
                    && (is_down(&failure) || is_missing(&failure)) =>
            {
                write_line(&format!("leasehold: {}; continuing with the source alone", failure.message));
                None
            }
            target => Some(target?),
        };
        if let (Err(failure), true) = (&source, is_paired_status) {
            write_line(&format!("leasehold: {}", failure.message));
        }
        Ok([source.ok(), target])
    }

    /// Stands in for a target whose file or tables do not exist yet.
    fn empty_target(&self, watchdog: &Watchdog) -> Option<LeaseClient> {
        let url = &self.to.url;
        let profile = (url.descriptor()?.profile)(url.params());
        Some(LeaseClient::with_backend(
            Arc::new(MemoryBackend::declaring(profile, watchdog.context())),
            watchdog,
        ))
    }
}

/// Whether a store refused only because it was told not to create its file or tables.
fn is_missing(failure: &Failure) -> bool {
    // The second is MySQL's.
    let signs = ["schema=refuse forbids", "run `leasehold init`, or"];
    failure.ending == Exit::Config.into() && signs.iter().any(|sign| failure.message.contains(sign))
}
