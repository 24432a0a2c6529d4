//! The names that locks derive from a user's name. They are part of the stored format.

use super::InvalidLock;
use crate::LeaseName;

/// Leaves room for the longest prefix or suffix below.
const BYTES_MAX: usize = LeaseName::BYTES_MAX - 32;

/// A name that is short enough to derive others from.
#[derive(Clone, Debug)]
pub(super) struct Names(LeaseName);

impl Names {
    pub(super) fn new(name: &LeaseName) -> Result<Self, InvalidLock> {
        match name.as_str().len() {
            bytes if bytes > BYTES_MAX => Err(InvalidLock::NameTooLong { bytes, max: BYTES_MAX }),
            _ => Ok(Names(name.clone())),
        }
    }

    pub(super) fn name(&self) -> &LeaseName {
        &self.0
    }

    /// A holder's lease. It starts with the user's name, so that listings and supervision rules find it by prefix.
    pub(super) fn slot(&self, kind: &str, index: u32) -> LeaseName {
        legal(format!("{}#{kind}-{index}", self.0))
    }

    /// A lease or a set of fenced values for bookkeeping.
    pub(super) fn internal(&self, kind: &str) -> LeaseName {
        legal(format!("{}{kind}/{}", LeaseName::RESERVED, self.0))
    }
}

/// Whether `name` is the lease of one permit or one reader.
pub(crate) fn is_slot(name: &LeaseName) -> bool {
    let slot = name.as_str().rsplit_once('#').and_then(|(_, slot)| slot.split_once('-'));
    slot.is_some_and(|(kind, index)| matches!(kind, "permit" | "reader") && index.parse::<u32>().is_ok())
}

fn legal(text: String) -> LeaseName {
    LeaseName::new(text).unwrap_or_else(|_| unreachable!("a legal name with at most 32 more ASCII bytes"))
}
