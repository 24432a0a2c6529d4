//! What is known of the stores of this build without connecting to one: for pages, and for programs that let a user
//! choose.

use std::time::Duration;

use leasehold_backend_common::descriptor::Descriptor;
use leasehold_core::{Diagnosis, Profile};

use crate::Registry;

/// A description of one kind of store.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoreFacts {
    /// Its display name.
    pub title: &'static str,
    /// The schemes of its URLs, the usual one first.
    pub schemes: &'static [&'static str],
    /// Its URL parameters, other than `demand` and `min_epoch`.
    pub params: &'static [&'static str],
    /// The defaults of its parameters `connect_timeout` and `op_timeout`, if it has them.
    pub timeouts: Option<(Duration, Duration)>,
    /// Its guarantees and limits. A server may narrow the TTL range.
    pub profile: Profile,
    /// The `leasehold doctor` diagnoses that are specific to this store.
    pub diagnoses: &'static [&'static Diagnosis],
    /// The Cargo feature that enables it; `None` for the memory store and a third party's.
    pub feature: Option<&'static str>,
    /// Its descriptor.
    pub descriptor: &'static Descriptor,
}

impl StoreFacts {
    fn of(descriptor: &'static Descriptor) -> Self {
        let Descriptor { title, schemes, params, timeouts, diagnoses, profile, .. } = *descriptor;
        let mut built_in = crate::stores::BUILT_IN.iter();
        let store = built_in.find(|store| store.descriptor.is_some_and(|it| std::ptr::eq(it, descriptor)));
        let feature = store.map(|store| store.feature);
        StoreFacts { title, schemes, params, timeouts, profile: profile(&[]), diagnoses, feature, descriptor }
    }
}

impl Registry {
    /// The stores that have a descriptor, in the order of registration.
    pub fn stores(&self) -> Vec<StoreFacts> {
        self.catalog().registered().map(StoreFacts::of).collect()
    }

    /// All configuration problems that these stores can detect.
    pub fn diagnoses(&self) -> Vec<&'static Diagnosis> {
        let common = [&leasehold_backend_common::examine::CLOCK_OFFSET];
        common
            .into_iter()
            .chain(self.catalog().registered().flat_map(|store| store.diagnoses.iter().copied()))
            .chain(leasehold_migrate::DIAGNOSES.iter().copied())
            .chain(leasehold_quorum::DIAGNOSES.iter().copied())
            .collect()
    }
}

/// The stores that are enabled in this build.
pub fn stores() -> Vec<StoreFacts> {
    Registry::default().stores()
}

/// All configuration problems that the stores in this build can detect.
pub fn diagnoses() -> Vec<&'static Diagnosis> {
    Registry::default().diagnoses()
}
