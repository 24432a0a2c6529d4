//! The state of one run. The other files of this folder add its methods.

use super::behind::{FrontHandle, FrontSays};
use super::parent::Parent;
use super::plan::StopPlan;
use super::progress::Progress;
use super::systemd::Systemd;
use crate::context::connect::Target;
use crate::context::suggest::Suggest;
use crate::job::args::RunArgs;
use crate::job::observe::Observers;
use crate::job::process::caller::Caller;
use crate::job::process::signals::{Bell, Signals};
use crate::output::report::Reporter;

/// What a run listens to beside its store.
#[derive(Clone, Copy, Debug)]
pub(in crate::job) struct Senses<'a> {
    pub(in crate::job) signals: &'a Signals,
    pub(in crate::job) bell: &'a Bell,
    pub(in crate::job) parent: &'a Parent,
    /// On a terminal: the process that the shell knows.
    pub(in crate::job) front: Option<&'a FrontHandle>,
}

impl Senses<'_> {
    /// The front's next word; never, without a front. Cancel-safe.
    pub(in crate::job) async fn front(&self) -> FrontSays {
        match self.front {
            Some(front) => front.hear().await,
            None => std::future::pending().await,
        }
    }
}

/// One run, from the connection to the release.
pub(in crate::job) struct Wrapper<'a> {
    pub(in crate::job) args: &'a RunArgs,
    pub(in crate::job) reporter: Reporter,
    pub(in crate::job) senses: Senses<'a>,
    pub(in crate::job) caller: Caller,
    pub(in crate::job) plan: StopPlan,
    pub(in crate::job) progress: Progress,
    pub(in crate::job) observers: Observers,
    pub(in crate::job) systemd: Systemd,
    pub(in crate::job) target: Target<'a>,
    pub(in crate::job) suggest: Suggest,
    /// When the store last refused or granted the name.
    pub(in crate::job) reached_at: std::sync::Mutex<Option<leasehold::BootTime>>,
    /// The job and period of `--once-per` or `--once-for`.
    pub(in crate::job) period: std::sync::OnceLock<(leasehold::OncePer, leasehold::Period)>,
}
