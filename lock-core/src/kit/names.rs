//! The names that locks derive from a user's name. They are part of the stored format.

use super::kinds::RecordKind;
use crate::LeaseName;

/// A name that is short enough to derive others from.
#[derive(Clone, Debug)]
pub(crate) struct Names(LeaseName);

impl Names {
    /// Leaves room for the longest prefix or suffix below.
    pub(crate) const BYTES_MAX: usize = LeaseName::BYTES_MAX - 32;

    pub(crate) fn new(name: &LeaseName) -> Option<Self> {
        (name.as_str().len() <= Self::BYTES_MAX).then(|| Names(name.clone()))
    }

    pub(crate) fn name(&self) -> &LeaseName {
        &self.0
    }

    /// A holder's lease. It starts with the user's name, so that listings and supervision rules find it by prefix.
    pub(crate) fn slot(&self, kind: &str, index: u32) -> LeaseName {
        legal(format!("{}#{kind}-{index}", self.0))
    }

    /// A lease or a set of fenced values for bookkeeping.
    pub(crate) fn internal(&self, kind: RecordKind) -> LeaseName {
        legal(format!("{}{}{}", LeaseName::RESERVED, kind.prefix(), self.0))
    }

    /// A page of finished keys.
    pub(crate) fn key_page(&self, index: u32) -> LeaseName {
        legal(format!("{}{}{index}/{}", LeaseName::RESERVED, RecordKind::KeyPage.prefix(), self.0))
    }
}

fn legal(text: String) -> LeaseName {
    LeaseName::new(text).unwrap_or_else(|_| unreachable!("a legal name with at most 32 more ASCII bytes"))
}
