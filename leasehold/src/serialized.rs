//! Store URLs in configuration files.

use leasehold_core::{LeaseClient, Watchdog};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{OpenError, Registry, StoreUrl};

/// The redacted form that `Display` shows. A URL with a secret does not survive a round trip.
impl Serialize for StoreUrl {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for StoreUrl {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

impl StoreUrl {
    /// Creates a client for this store, as [`crate::client`] does.
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn client(&self) -> Result<LeaseClient, OpenError> {
        let watchdog = Watchdog::global()?;
        Ok(Registry::default().connect_client(self.clone(), &watchdog).await?)
    }
}
