//! The options that all kinds of lock have in common.

use std::time::Duration;

use super::Error;
use crate::engine::acquire::Waiting;
use crate::{HolderInfo, LeaseClient, Settings, Wait};

/// `program@host` with the process ID, so that `inspect` can say who holds a lock.
fn this_process() -> HolderInfo {
    let path = std::env::current_exe().unwrap_or_default();
    let program = path.file_stem().unwrap_or_default().to_string_lossy();
    let host = crate::types::sys::host_name();
    let meta = [("host", host.clone()), ("pid", std::process::id().to_string())];
    HolderInfo::new(format!("{program}@{host}"), meta).unwrap_or_default()
}

/// Which settings were given by the builder's own methods.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::recipes) struct Given {
    pub(in crate::recipes) ttl: bool,
    pub(in crate::recipes) max_hold: bool,
    pub(in crate::recipes) min_hold: bool,
    pub(in crate::recipes) lock_delay: bool,
    pub(in crate::recipes) progress_every: bool,
}

#[derive(Clone, Debug)]
pub(in crate::recipes) struct Options {
    pub(in crate::recipes) client: LeaseClient,
    pub(in crate::recipes) settings: Settings,
    pub(in crate::recipes) given: Given,
    pub(in crate::recipes) label: Option<String>,
    pub(in crate::recipes) meta: Vec<(String, String)>,
    pub(in crate::recipes) wait: Duration,
    /// Whether the caller has held the name, which shows that its permissions suffice.
    pub(in crate::recipes) has_held: bool,
}

impl Options {
    pub(in crate::recipes) fn new(client: &LeaseClient) -> Self {
        Options {
            client: client.clone(),
            settings: Settings::new(),
            given: Given::default(),
            label: None,
            meta: Vec::new(),
            wait: Duration::MAX,
            has_held: false,
        }
    }

    /// Keeps each value of the builder's own methods for which `new` has only the default.
    pub(in crate::recipes) fn replace_settings(&mut self, new: Settings) {
        fn keep<T: PartialEq>(is_given: &mut bool, earlier: T, new: &mut T, default: T) {
            *is_given &= *new == default;
            if *is_given {
                *new = earlier;
            }
        }
        let earlier = std::mem::replace(&mut self.settings, new);
        let (given, new) = (&mut self.given, &mut self.settings);
        keep(&mut given.ttl, earlier.ttl, &mut new.ttl, Settings::TTL);
        keep(&mut given.max_hold, earlier.max_hold, &mut new.max_hold, None);
        keep(&mut given.min_hold, earlier.min_hold, &mut new.min_hold, Duration::ZERO);
        keep(&mut given.lock_delay, earlier.lock_delay, &mut new.lock_delay, Duration::ZERO);
        keep(&mut given.progress_every, earlier.progress_every, &mut new.progress_every, None);
    }

    /// Starts a wait. A limit of zero makes it a try.
    pub(in crate::recipes) fn waiting(&self) -> Waiting<'_> {
        Waiting::new(&self.client, &self.settings, (!self.wait.is_zero()).then_some(Wait::AtMost(self.wait)))
            .having_held(self.has_held)
    }

    /// The settings with their holder label, if the store can keep them.
    pub(in crate::recipes) fn checked(&self) -> Result<Settings, Error> {
        self.client.refuse_inherited("acquire")?;
        let given = &self.settings.holder;
        let holder =
            if given.is_empty() { self.client.0.this_process.get_or_init(this_process) } else { given };
        let holder = match self.label.as_deref() {
            None if self.meta.is_empty() => holder.clone(),
            label => {
                let added = self.meta.iter().map(|(key, value)| (key.as_str(), value.as_str()));
                HolderInfo::new(label.unwrap_or(holder.label()), holder.meta().chain(added))?
            }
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
            self.options.given.ttl = true;
            self
        }

        /// Ends the lease after this time, even if the work has not finished.
        pub fn max_hold(mut self, max_hold: std::time::Duration) -> Self {
            self.options.settings.max_hold = Some(max_hold);
            self.options.given.max_hold = true;
            self
        }

        /// Keeps the name for at least this long after the grant. See [`Settings::min_hold`](crate::Settings::min_hold).
        pub fn min_hold(mut self, min_hold: std::time::Duration) -> Self {
            self.options.settings.min_hold = min_hold;
            self.options.given.min_hold = true;
            self
        }

        /// Keeps the name for this long after a loss or interrupted work. See
        /// [`Settings::lock_delay`](crate::Settings::lock_delay).
        pub fn lock_delay(mut self, delay: std::time::Duration) -> Self {
            self.options.settings.lock_delay = delay;
            self.options.given.lock_delay = true;
            self
        }

        /// Ends the lease if the work [reports no progress](crate::Lease::report_progress) for this long.
        pub fn progress_every(mut self, every: std::time::Duration) -> Self {
            self.options.settings.progress_every = Some(every);
            self.options.given.progress_every = true;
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

        /// Adds an entry to the holder's metadata, which other clients can read.
        pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
            self.options.meta.push((key.into(), value.into()));
            self
        }

        /// Replaces the lease settings. An earlier `ttl`, `max_hold`, `min_hold`, `lock_delay` or `progress_every` of this
        /// builder stays, unless `settings` has a value other than the default for it.
        pub fn settings(mut self, settings: crate::Settings) -> Self {
            self.options.replace_settings(settings);
            self
        }
    };
}
