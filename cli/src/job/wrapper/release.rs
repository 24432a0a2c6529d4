//! The end of a lease: given back, or left to run out.

use std::time::Duration;

use leasehold::backend::{Clock, Expiry, SystemClock};
use leasehold::{Effect, Lease, LeaseClient, LeaseName, LeaseState, LostCause, Released, Token, WriteKind};
use serde_json::json;

use super::Wrapper;
use crate::context::outage;
use crate::output::duration::show;
use crate::output::report::Weight;

/// Between two checks whether a name is kept.
const KEPT_POLL: Duration = Duration::from_millis(250);

impl Wrapper<'_> {
    /// Lets the lease run out by itself: processes that could not be ended run under it.
    pub(super) fn leave(&self, lease: Lease) {
        let (name, ttl) = (lease.name().clone(), lease.ttl());
        self.reporter.warn(
            "released",
            json!({ "lease": name.as_str(), "release": "not_released" }),
            format_args!(
                "{name:?} is not released, because processes of the command are still running; it \
                 ends within its ttl ({})",
                show(ttl)
            ),
        );
        // Dropped, it would be released. This process ends now, and its renewals with it.
        std::mem::forget(lease);
    }

    /// Keeps the session open while it still carries the released grant, for the rest of `--min-hold` at most. ZooKeeper needs a
    /// second connection to keep a name; while the server refuses it, the name stays taken only as long as this process lives.
    pub(super) async fn see_kept(
        &self,
        client: &LeaseClient,
        name: &LeaseName,
        token: Token,
        rest: Duration,
    ) {
        if rest.is_zero() || client.profile().expiry == Expiry::Ttl {
            return;
        }
        let carried = async {
            while let Ok(seen) = client.inspect(name).await
                && seen.holder().is_some_and(|holder| holder.token == token)
            {
                tokio::time::sleep(KEPT_POLL).await;
            }
        };
        tokio::select! {
            _ = tokio::time::timeout(rest, carried) => {}
            () = self.interrupted() => {}
        }
    }

    /// Gives back a lease under which nothing was started. `--min-hold` does not apply to it.
    pub(super) async fn release_unused(&self, client: &LeaseClient, lease: Lease) {
        if self.args.min_hold.is_zero() {
            self.release(client, lease, false).await;
        } else {
            lease.decline().await;
        }
    }

    /// Gives the lease back; how it was lost, if the store had it no more.
    pub(super) async fn release(&self, client: &LeaseClient, lease: Lease, lost: bool) -> Option<LeaseState> {
        let (name, token) = (lease.name().clone(), lease.token());
        if lost && lease.check().is_err() {
            // Over: the release is a pending write, which the end of the program waits for while it can help.
            drop(lease);
            return None;
        }
        if outage::awaited(client).any(|write| write.kind == WriteKind::Record) {
            // The run has stopped waiting for its record, and the release must not overtake that.
            let fields = json!({ "lease": name.as_str(), "release": "not_released", "error": null });
            let line =
                format_args!("{name:?} is not released before its record is written; it ends within its ttl");
            self.reporter.warn("released", fields, line);
            return None;
        }
        let (deadline, has_run_out) = (lease.valid_until(), lease.state().has_run_out());
        let mut cause = None;
        let released = lease.release_grant().await;
        // The command ended under a valid lease, so a grant that has expired since was not lost while it ran.
        let is_late = has_run_out || deadline.is_some_and(|deadline| SystemClock.now() >= deadline);
        let error = released.as_ref().err().map(ToString::to_string);
        let (word, weight, line) = match released {
            Ok(Released::Released) => ("released", Weight::Detail, format!("released {name:?}")),
            Ok(Released::AlreadyReleased) if lost || is_late => {
                ("already_released", Weight::Detail, format!("{name:?} had ended in the store"))
            }
            Ok(Released::NotHeld { .. }) if is_late && !lost => {
                ("not_held", Weight::Detail, format!("{name:?} had ended in the store"))
            }
            Ok(Released::AlreadyReleased) => {
                let detail = "the grant had gone before it was released".to_owned();
                cause = Some(LostCause::StoreForgot { detail });
                (
                    "already_released",
                    Weight::Error,
                    format!(
                        "the lease {name:?} was lost while the command ran: the store no longer had it when the command ended"
                    ),
                )
            }
            Ok(Released::NotHeld { by }) => {
                cause = Some(by.as_ref().map_or(LostCause::ExpiredInStore, LostCause::taken));
                (
                    "not_held",
                    Weight::Error,
                    format!(
                        "the lease {name:?} was lost while the command ran: {} when the command ended",
                        if by.is_some() { "it had another holder" } else { "the store no longer had it" }
                    ),
                )
            }
            // The release continues in the background, so this error tells only of its first attempt.
            Err(e) if e.effect() == Effect::None => (
                "not_released",
                Weight::Warning,
                format!(
                    "warning: the first attempt to release {name:?} failed; unless a retry succeeds, it ends within its ttl ({e})"
                ),
            ),
            Err(e) => (
                "unknown",
                Weight::Warning,
                format!("warning: it is unknown whether {name:?} was released; it ends within its ttl ({e})"),
            ),
        };
        let fields = json!({ "lease": name.as_str(), "release": word, "error": error });
        self.reporter.say(weight, "released", fields, &line);
        let state = LeaseState::Lost(cause?);
        if !lost {
            let fields = json!({ "lease": name.as_str(), "token": token.to_string(), "cause": state.word() });
            self.reporter.say(Weight::Detail, "lost", fields, format_args!("{name:?} is {state}"));
        }
        Some(state)
    }
}
