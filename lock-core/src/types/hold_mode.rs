//! The mode of a holder, and the name that its lease is derived from.

use super::name::LeaseName;

/// How a holder holds a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum HoldMode {
    /// Alone.
    Exclusive,
    /// As one of its readers.
    Shared,
    /// With permits of its semaphore.
    Permit,
}

impl HoldMode {
    /// A short, stable identifier for JSON.
    pub fn word(self) -> &'static str {
        match self {
            HoldMode::Exclusive => "exclusive",
            HoldMode::Shared => "shared",
            HoldMode::Permit => "permit",
        }
    }
}

impl LeaseName {
    /// For the lease of a permit (`NAME#permit-K`) or of a reader (`NAME#reader-K`), `NAME` and the mode.
    pub fn slot_of(&self) -> Option<(LeaseName, HoldMode)> {
        self.slot().map(|(name, mode, _)| (name, mode))
    }

    /// The name that the user gave: this one without the suffix of a permit or a reader.
    pub fn given(&self) -> LeaseName {
        self.slot().map_or_else(|| self.clone(), |(name, ..)| name)
    }

    /// Whether it starts with [`LeaseName::RESERVED`].
    pub fn is_reserved(&self) -> bool {
        self.as_str().starts_with(Self::RESERVED)
    }

    /// The `NAME#reader-K` of a native reader, which has no such record. `K` is its fingerprint in decimal.
    pub(crate) fn of_reader(&self, fingerprint: &str) -> Option<LeaseName> {
        let index = u32::from_str_radix(fingerprint, 16).ok().filter(|_| !self.is_reserved())?;
        LeaseName::new(format!("{self}#reader-{index}")).ok()
    }

    /// As [`LeaseName::slot_of`], with the index.
    pub(crate) fn slot(&self) -> Option<(LeaseName, HoldMode, u32)> {
        let (name, suffix) = self.as_str().rsplit_once('#').filter(|_| !self.is_reserved())?;
        let (mode, index) = match suffix.split_once('-')? {
            ("permit", index) => (HoldMode::Permit, index),
            ("reader", index) => (HoldMode::Shared, index),
            _ => return None,
        };
        Some((LeaseName::new(name).ok()?, mode, index.parse().ok()?))
    }
}
