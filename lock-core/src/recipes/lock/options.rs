//! The options that all kinds of lock have in common.

use std::sync::LazyLock;
use std::time::Duration;

use super::Error;
use crate::engine::acquire::Waiting;
use crate::{HolderInfo, LeaseClient, Settings, Wait};

/// `program@host` with the process ID, so that `inspect` can say who holds a lock.
static THIS_PROCESS: LazyLock<HolderInfo> = LazyLock::new(|| {
    let path = std::env::current_exe().unwrap_or_default();
    let program = path.file_stem().unwrap_or_default().to_string_lossy();
    let host = crate::types::sys::host_name();
    let meta = [("host", host.clone()), ("pid", std::process::id().to_string())];
    HolderInfo::new(format!("{program}@{host}"), meta).unwrap_or_default()
});

#[derive(Clone, Debug)]
pub(super) struct Options {
    pub(super) client: LeaseClient,
    pub(super) settings: Settings,
    pub(super) label: Option<String>,
    pub(super) wait: Duration,
}

impl Options {
    pub(super) fn new(client: &LeaseClient) -> Self {
        Options { client: client.clone(), settings: Settings::new(), label: None, wait: Duration::MAX }
    }

    /// Starts a wait. A limit of zero makes it a try.
    pub(super) fn waiting(&self) -> Waiting<'_> {
        Waiting::new(&self.client, &self.settings, (!self.wait.is_zero()).then_some(Wait::AtMost(self.wait)))
    }

    /// The settings with their holder label, if the store can keep them.
    pub(super) fn checked(&self) -> Result<Settings, Error> {
        let given = &self.settings.holder;
        let holder = if given.is_empty() { &*THIS_PROCESS } else { given };
        let holder = match &self.label {
            Some(label) => HolderInfo::new(label, holder.meta())?,
            None => holder.clone(),
        };
        let settings = self.settings.clone().holder(holder);
        self.client.refuse(&settings)?;
        Ok(settings)
    }
}

/// The builder methods of a type with an `options` field.
macro_rules! option_methods {
    () => {
        /// How long the store keeps the lock if its holder stops renewing. The default is 30 s.
        pub fn ttl(mut self, ttl: std::time::Duration) -> Self {
            self.options.settings.ttl = ttl;
            self
        }

        /// Ends the lease after this time, even if the work has not finished.
        pub fn max_hold(mut self, max_hold: std::time::Duration) -> Self {
            self.options.settings.max_hold = Some(max_hold);
            self
        }

        /// Gives up with [`Error::Held`](crate::Error::Held) after this time. By default there is no limit.
        pub fn wait(mut self, wait: std::time::Duration) -> Self {
            self.options.wait = wait;
            self
        }

        /// The holder's label, as other clients see it. The default is `program@host`.
        pub fn label(mut self, label: impl Into<String>) -> Self {
            self.options.label = Some(label.into());
            self
        }

        /// Replaces all lease settings, including an earlier `ttl` or `max_hold`.
        pub fn settings(mut self, settings: crate::Settings) -> Self {
            self.options.settings = settings;
            self
        }
    };
}
