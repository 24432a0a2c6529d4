//! The lease protocol: records, grants, renewals and releases.

pub(crate) mod acquire;
pub(crate) mod adopt;
pub(crate) mod convert;
pub(crate) mod guard;
pub(crate) mod janitor;
pub(crate) mod joint;
pub(crate) mod keep_alive;
pub(crate) mod look;
pub(crate) mod pool;
pub(crate) mod proxy;
pub(crate) mod readers;
pub(crate) mod recent;
pub(crate) mod record;
pub(crate) mod release;
pub(crate) mod renew;
mod rival;
pub(crate) mod shared_lease;
pub(crate) mod sweep;
pub(crate) mod table;
pub(crate) mod tokens;
