//! Who listens to the events of a run: its history, and the exporter of traces.

pub(super) mod figures;
mod leadership;
#[cfg(feature = "otel")]
mod otel;

use std::sync::OnceLock;

use leasehold::history::{EndedBy, History, Recorder};
use leasehold::{Lease, LeaseClient, LeaseName, LeaseState, RevokeRequested};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;

use crate::context::history::{FLUSH_LIMIT, Place};
use crate::job::args::RunArgs;
use crate::output::exit::{Exit, Failure};
use leadership::Leadership;

/// Without a flag that asks for one of them, no subscriber is installed.
pub(super) struct Observers {
    history: OnceLock<History>,
    pub(super) leadership: Leadership,
    #[cfg(feature = "otel")]
    pub(super) otel: Option<otel::Exporter>,
}

impl Observers {
    /// Before the first client is made.
    pub(super) fn new(args: &RunArgs) -> Result<Self, Failure> {
        if args.otel && !cfg!(feature = "otel") {
            return Err(Failure::config("--otel needs a build with the feature otel; nothing was acquired"));
        }
        Ok(Observers {
            history: OnceLock::new(),
            leadership: Leadership::default(),
            #[cfg(feature = "otel")]
            otel: args.otel.then(|| otel::Exporter::start(args)).transpose()?,
        })
    }

    /// Before the acquire.
    pub(super) async fn subscribe(
        &self,
        args: &RunArgs,
        client: &LeaseClient,
        url: &leasehold::StoreUrl,
    ) -> Result<(), Failure> {
        let recorder = match Place::chosen(args.history.as_deref()) {
            Some(place) => {
                let history = place.open(client, url).await?;
                let by = args.owner.clone().unwrap_or_else(crate::output::show::who);
                Some(Recorder::new(self.history.get_or_init(|| history).clone(), by))
            }
            None if args.otel => None,
            None => return Ok(()),
        };
        let subscriber = tracing_subscriber::registry().with(recorder);
        #[cfg(feature = "otel")]
        let subscriber = subscriber.with(self.otel.as_ref().map(otel::Exporter::spans));
        let subscriber = subscriber.with(Targets::new().with_target("leasehold::", Level::DEBUG));
        tracing::subscriber::set_global_default(subscriber).map_err(|e| Failure::new(Exit::Internal, e))
    }

    /// The command was stopped before the lease would end as `end` says, and the lease is about to be released. The
    /// library reports no loss then, so this does.
    pub(super) fn stopped(&self, lease: &Lease, end: &LeaseState) {
        leasehold::metrics::stopped(lease, end);
        tracing::error!(target: "leasehold::run", cause = end.word(), "stopped");
        if let Some(history) = self.history.get() {
            history.stopped(lease, end);
        }
    }

    /// The lease was released after `request`.
    pub(super) fn released_for(&self, name: &LeaseName, fingerprint: &str, request: &RevokeRequested) {
        if let Some(history) = self.history.get() {
            history.ended_by(name, fingerprint, "released", EndedBy::new(&request.by, Some(&request.reason)));
        }
    }

    /// Waits until the store has the records so far.
    pub(super) async fn flush(&self) {
        if let Some(history) = self.history.get() {
            history.flush(FLUSH_LIMIT).await;
        }
    }

    /// How many records the history lacks.
    pub(super) fn missed(&self) -> u64 {
        self.history.get().map_or(0, History::missed)
    }
}
