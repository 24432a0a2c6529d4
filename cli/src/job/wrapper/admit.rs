//! The steps before the command, repeated while the server is full, away or in its recovery delay.

use std::time::Duration;

use super::Wrapper;
use super::systemd::Phase;
use crate::context::admission::Admission;
use crate::output::exit::Failure;

impl Wrapper<'_> {
    /// Repeats `step` with backoff while waiting can help. `waited` is the part of `--wait` that such tries have used.
    #[allow(clippy::future_not_send)] // Send whenever its arguments are
    pub(super) async fn when_admitted<T>(
        &self,
        waited: &mut Duration,
        step: impl AsyncFn(Duration) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let pause = async |pause| {
            self.systemd.enter(Phase::Outage);
            self.unless_interrupted(tokio::time::sleep(pause)).await
        };
        self.admission().repeat_pausing(waited, step, pause).await
    }

    /// Whether an outage may take the whole wait, from the first connection on.
    pub(super) fn waits_through_outages(&self) -> bool {
        self.args.is_election || self.args.wait.is_some_and(|wait| wait > self.target.op_timeout)
    }

    /// The store has refused or granted the name.
    pub(super) fn note_response(&self) {
        self.admission().note_response();
    }

    pub(super) fn admission(&self) -> Admission<'_> {
        Admission {
            name: &self.args.name,
            reporter: self.reporter,
            wait: self.wait(),
            waits_through_outages: self.waits_through_outages(),
            target: self.target,
            reached_at: &self.reached_at,
        }
    }
}
