//! Speaks systemd's notification protocol while no command runs.
//!
//! A running command reports its readiness and sends its watchdog pings itself. The wrapper is silent then, so that a hung
//! command trips the watchdog.

use std::sync::Arc;
use std::time::Duration;

use leasehold::LeaseName;
use rustix::process::Pid;
use sd_notify::NotifyState;
use serde_json::json;
use tokio::sync::{Notify, watch};
use tokio::time::MissedTickBehavior;

use crate::output::report::Reporter;

/// libsystemd disables the watchdog in any process but the one that this variable names.
const WATCHDOG_PID: &str = "WATCHDOG_PID";
/// The time until the first ping of a command that starts in a unit that is ready already. It replaces the unit's start
/// timeout, and is the default of `TimeoutStartSec=`.
const FIRST_PING_WITHIN_US: u32 = 90_000_000;
/// The timers' resolution.
const PING_EVERY_MIN: Duration = Duration::from_millis(1);

/// What the wrapper is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Connecting, acquiring or releasing.
    Idle,
    /// Waiting for another holder.
    Standby,
    /// Waiting for the store.
    Outage,
    /// The command runs.
    Running,
}

/// The service manager. Unless leasehold is the main process of a service, nothing is sent.
#[derive(Debug)]
pub(crate) struct Systemd {
    phase: watch::Sender<Phase>,
    reloads: Arc<Notify>,
    is_main: bool,
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

impl Systemd {
    /// Call it inside the runtime. `started` is the process that the caller started: this one, or its front.
    pub(crate) fn start(name: &LeaseName, reporter: Reporter, started: Pid) -> Self {
        // A run inside a service's script or inside another run inherits the socket, but must not speak for the service.
        let is_main = std::env::var_os("NOTIFY_SOCKET").is_some()
            && match number(WATCHDOG_PID).or_else(|| number("SYSTEMD_EXEC_PID")) {
                Some(main) => main == u64::from(started.as_raw_pid().unsigned_abs()),
                None => std::env::var_os("LEASEHOLD_HELD").is_none(),
            };
        let (phase, phases) = watch::channel(Phase::Idle);
        let reloads = Arc::new(Notify::new());
        if is_main {
            // Not `sd_notify::watchdog_enabled`, which finds no watchdog behind a front.
            let timeout = number("WATCHDOG_USEC").filter(|us| *us > 0).map(Duration::from_micros);
            let notifier =
                Notifier { name: name.clone(), reporter, timeout, is_started: false, has_warned: false };
            drop(tokio::spawn(notifier.serve(phases, Arc::clone(&reloads))));
        }
        Systemd { phase, reloads, is_main }
    }

    pub(super) fn enter(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// Confirms a reload that no command has received. `Type=notify-reload` waits for that.
    pub(super) fn confirm_reload(&self) {
        self.reloads.notify_one();
    }

    /// The change to the command's environment that lets it send pings.
    pub(super) fn variable(&self) -> Option<(&'static str, Option<String>)> {
        self.is_main.then_some((WATCHDOG_PID, None))
    }
}

/// Runs on the wrapper's own event loop, so that its pings stop if the wrapper hangs.
struct Notifier {
    name: LeaseName,
    reporter: Reporter,
    /// The unit's `WatchdogSec=`.
    timeout: Option<Duration>,
    /// The wrapper has reported readiness, or a command may have.
    is_started: bool,
    has_warned: bool,
}

impl Notifier {
    async fn serve(mut self, mut phases: watch::Receiver<Phase>, reloads: Arc<Notify>) {
        // A third, because the last ping of a command may be half a timeout old when it exits.
        let mut pings = tokio::time::interval((self.timeout.unwrap_or_default() / 3).max(PING_EVERY_MIN));
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut phase = Phase::Idle;
        loop {
            let must_ping = self.timeout.is_some() && phase != Phase::Running;
            tokio::select! {
                biased;
                () = reloads.notified() => self.reload().await,
                changed = phases.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    phase = *phases.borrow_and_update();
                    self.enter(phase).await;
                }
                _ = pings.tick(), if must_ping => self.ping().await,
            }
        }
    }

    async fn enter(&mut self, phase: Phase) {
        let status = match phase {
            Phase::Idle => return,
            Phase::Standby => format!("Standby for {:?}", self.name),
            Phase::Outage => format!("Waiting for the store of {:?}", self.name),
            Phase::Running => return self.hand_over().await,
        };
        self.is_started = true;
        self.send(Some(status), vec![NotifyState::Ready]).await;
    }

    /// Gives the command a whole timeout, and time to start if the watchdog is running already.
    async fn hand_over(&mut self) {
        self.ping().await;
        if std::mem::replace(&mut self.is_started, true) {
            let status = format!("Holding {:?}", self.name);
            // After the ping, which would undo it. So does the command's first ping.
            let time_to_start = self.timeout.map(|_| NotifyState::ExtendTimeoutUsec(FIRST_PING_WITHIN_US));
            self.send(Some(status), Vec::from_iter(time_to_start)).await;
        }
    }

    /// Postpones the watchdog by one timeout.
    async fn ping(&mut self) {
        let Some(timeout) = self.timeout else { return };
        let state = if self.is_started {
            NotifyState::Watchdog
        } else {
            // A ping would start the watchdog of a unit that is not ready yet, and so kill a command that starts slowly.
            NotifyState::ExtendTimeoutUsec(u32::try_from(timeout.as_micros()).unwrap_or(u32::MAX))
        };
        self.send(None, vec![state]).await;
    }

    async fn reload(&mut self) {
        if self.is_started {
            let mut reloading = vec![NotifyState::Reloading];
            reloading.extend(NotifyState::monotonic_usec_now().ok());
            self.send(None, reloading).await;
            self.send(None, vec![NotifyState::Ready]).await;
        }
    }

    async fn send(&mut self, status: Option<String>, states: Vec<NotifyState<'static>>) {
        // It blocks while the manager's queue is full, which must not delay the supervision of the command.
        let sending = tokio::task::spawn_blocking(move || {
            let mut message: Vec<NotifyState<'_>> = states;
            message.extend(status.as_deref().map(NotifyState::Status));
            sd_notify::notify(&message)
        });
        if let Ok(Err(e)) = sending.await
            && !std::mem::replace(&mut self.has_warned, true)
        {
            let message = format!(
                "cannot notify the service manager ({e}), so it may restart a standby. NOTIFY_SOCKET must be the path of its socket"
            );
            let fields = json!({ "lease": self.name.as_str(), "message": message });
            self.reporter.warn("warning", fields, &message);
        }
    }
}
