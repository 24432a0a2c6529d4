//! What can be wrong with the set-up of a store, for `leasehold doctor`.
//!
//! A [`Diagnosis`] is a constant with an id that never changes its meaning, so that pages, scripts and alerts can name
//! it. A [`Finding`] says where it was met. Stores look at their own settings by [`Examine`].

use std::fmt::Debug;

use async_trait::async_trait;

use crate::BackendError;

/// How much a diagnosis matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// Worth knowing; right for many.
    Note,
    /// Leases work, and something that is promised elsewhere does not hold here.
    Warning,
    /// Leases cannot be held, or exclude nobody.
    Error,
}

impl Severity {
    /// As it is shown: `note`, `warning`, `error`.
    pub const fn word(self) -> &'static str {
        match self {
            Severity::Note => "note",
            Severity::Warning => "warning",
            Severity::Error => "error",
        }
    }
}

/// Something that can be wrong with a set-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnosis {
    /// `LH` and three digits for the stores of leasehold; others choose letters of their own. Never used again for
    /// something else.
    pub id: &'static str,
    /// How much it matters.
    pub severity: Severity,
    /// What it means for leases, in a sentence.
    pub meaning: &'static str,
    /// What to do, in a sentence.
    pub advice: &'static str,
}

impl Diagnosis {
    /// A diagnosis.
    pub const fn new(
        id: &'static str,
        severity: Severity,
        meaning: &'static str,
        advice: &'static str,
    ) -> Self {
        Diagnosis { id, severity, meaning, advice }
    }

    /// It was met: `detail` says what was seen, without secrets.
    pub fn found(&'static self, detail: impl Into<String>) -> Finding {
        Finding { diagnosis: self, detail: detail.into() }
    }
}

/// A diagnosis that was met.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// What it is.
    pub diagnosis: &'static Diagnosis,
    /// What was seen, such as the name and value of a setting.
    pub detail: String,
}

/// A store that can tell what is wrong with its settings.
#[async_trait]
pub trait Examine: Debug + Send + Sync {
    /// Looks at the settings that matter to leases. Changes nothing.
    ///
    /// A setting that these credentials may not read is no finding.
    ///
    /// # Errors
    /// Any kind, with [`Effect::None`](crate::Effect::None): the store did not answer.
    ///
    /// # Cancel safety
    /// Nothing remains when the future is dropped.
    async fn examine(&self) -> Result<Vec<Finding>, BackendError>;

    /// What connecting found wrong, and could work around. Asks nothing of the store, so a program can report it at
    /// every start.
    fn found_at_connect(&self) -> &[Finding] {
        &[]
    }
}
