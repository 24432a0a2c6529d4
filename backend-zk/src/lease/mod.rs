//! The lease protocol: records, grants, renewals and releases.

pub(crate) mod acquire;
pub(crate) mod bounds;
pub(crate) mod calls;
mod convert;
pub(crate) mod decide;
mod force;
mod group;
pub(crate) mod kept;
pub(crate) mod known;
pub(crate) mod mark;
pub(crate) mod moving;
mod orphans;
pub(crate) mod readers;
pub(crate) mod record;
pub(crate) mod renew;
mod rival;
pub(crate) mod sweep;
pub(crate) mod table;
pub(crate) mod tokens;
pub(crate) mod turn;
pub(crate) mod wear;
