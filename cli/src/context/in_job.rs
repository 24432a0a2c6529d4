//! How `check`, `fence` and `step` reach the store. Inside a job they outlast every outage that the job's lease outlasts.

use std::time::Duration;

use leasehold::backend::Retry;
use leasehold::{LeaseClient, Token, Watchdog};
use serde_json::json;

use crate::context::config::Store;
use crate::context::connect::{CLEAN_UP_LIMIT, Patience, Target, block_on, client, finish};
use crate::context::job_env;
use crate::context::outage::{OUTAGE_MAX, briefly, retrying};
use crate::context::timing::in_time;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::report::Reporter;

/// A command that a job may run.
pub(crate) struct InJob<'a> {
    target: Target<'a>,
    reporter: Reporter,
    /// None outside a job, and under an explicit `--op-timeout`.
    retry: Option<Retry>,
    patience: Patience,
    has_passed: fn(Token) -> bool,
}

impl<'a> InJob<'a> {
    /// `has_passed` tells whether the deadline of the job that holds a token has passed.
    pub(crate) fn new(target: Target<'a>, quiet: bool, has_passed: fn(Token) -> bool) -> Self {
        let retry = job_env::ttl().filter(|_| !target.is_timeout_given).map(|ttl| match target.store {
            // The run has reached this store with these permissions, so a failure is no mistake in the setup.
            None => Retry::of_connection(OUTAGE_MAX.max(ttl)).through_denials(),
            Some(_) => Retry::of_connection(ttl),
        });
        // Under an explicit `--op-timeout`, a job's command still waits that long for a store that is restarting.
        let patience =
            if job_env::ttl().is_some() && retry.is_none() { Patience::Retry } else { Patience::None };
        InJob { target, reporter: Reporter::new(quiet, false, false), retry, patience, has_passed }
    }

    /// Connects, runs `work`, which must be safe to repeat, and closes the store.
    pub(crate) fn ask(
        &self,
        work: impl AsyncFn(&LeaseClient) -> Result<Ending, Failure>,
    ) -> Result<Ending, Failure> {
        let (target, store) = (self.target, self.target.resolve()?);
        block_on(async |watchdog| {
            let (client, context) = (self.connect(&store, watchdog).await?, watchdog.context());
            let once = async || {
                let work = briefly(client.operation_timeout(), async || work(&client).await);
                in_time(&store, target, &client, &context, work).await
            };
            let answer = self.repeat(once).await;
            finish(&client, watchdog, CLEAN_UP_LIMIT).await;
            answer
        })
    }

    pub(crate) async fn connect(&self, store: &Store, watchdog: &Watchdog) -> Result<LeaseClient, Failure> {
        self.repeat(async || client(store, watchdog, self.target, self.patience).await).await
    }

    /// Repeats `call` after a passing error, until the job's lease has ended.
    pub(crate) async fn repeat<T>(&self, call: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
        let Some(retry) = self.retry.clone() else { return call().await };
        let before_pause = |failure: &Failure, is_new: bool| {
            if job_env::token_of_job().is_ok_and(self.has_passed) {
                let message = format_args!(
                    "the job's lease has ended during an outage ({}). Stop the work",
                    failure.message
                );
                return Err(Failure::new(Exit::Lost, message));
            }
            if is_new {
                let line = format_args!("waiting for a connection: {}", failure.message);
                self.reporter.warn("warning", json!({}), line);
            }
            Ok(())
        };
        retrying(retry, Duration::MAX, call, before_pause).await
    }
}
