//! A case: a sentence about every backend, what it needs, and which defects prove it.

use std::future::Future;
use std::pin::Pin;

use leasehold_core::{Declared, Durability, LeaseBackend, Order, Profile, TokenSource, TtlChange};

use crate::bench::scratch_namespace;
use crate::endurance::{Condition, jittery};
use crate::{Bench, Failed, Fault, Harness, Trouble, system_clock};

/// The future of a case. It runs on a thread of its own and need not be `Send`.
pub type CaseFuture = Pin<Box<dyn Future<Output = Result<(), Failed>>>>;

/// One row of [`crate::CASES`].
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// `area/sentence_in_present_tense`.
    pub name: &'static str,
    /// The case's requirements. If one is not met, the case is ignored and the reason is printed.
    pub needs: &'static [Need],
    /// The names of the mutants that this case detects. Every case needs at least one.
    pub proven_by: &'static [&'static str],
    /// The body.
    pub run: fn(Bench) -> CaseFuture,
}

/// An optional capability that a case requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Need {
    /// [`leasehold_core::LeaseAdmin`].
    Admin,
    /// [`leasehold_core::FencedStore`].
    Fenced,
    /// `keep_for` of a release is honoured.
    KeepFor,
    /// The backend computes its own tokens, so it can enforce a floor.
    ValueTokens,
    /// The TTL of a held grant can be changed.
    TtlChange,
    /// Time is virtual: a clock can be stepped.
    ContextClock,
    /// The store is not shared, so a case may change state that applies to all names.
    OwnStore,
    /// A proxy can be put between a client and the store.
    Link,
    /// A fault hook.
    Fault(Fault),
    /// One of the constants, such as [`Need::STALL`].
    Other(OtherNeed),
}

/// A requirement that only a constant of [`Need`] can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherNeed(Kind);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Stall,
    Hosts,
    SystemClock,
    Isolated,
    Movable,
    Member,
    Audit,
    Examine,
    Observe,
    Waiters,
    Convert,
    Fifo,
    Permits,
    NativeReaders,
    ReaderList,
    KeptReaders,
    Failover,
    LostWrites,
    NewCredentials,
    Throttled,
    UnknownError,
    Backoff,
    Readers,
    Jitter,
    Size,
    Denial,
    Throttling,
    BlockedWrites,
    Restart,
    Durable,
    Full,
}

impl Need {
    /// A client can be stalled at any request: [`Harness::over_tcp`] or [`Harness::gated`].
    pub const STALL: Need = Need::Other(OtherNeed(Kind::Stall));
    /// Clients can be on different hosts: [`Harness::spans_hosts`].
    pub const HOSTS: Need = Need::Other(OtherNeed(Kind::Hosts));
    /// The suite can shift the system clock of one client in this program.
    pub const SYSTEM_CLOCK: Need = Need::Other(OtherNeed(Kind::SystemClock));
    /// A namespace that the case may ruin: [`Harness::isolated`].
    pub const ISOLATED: Need = Need::Other(OtherNeed(Kind::Isolated));
    /// [`leasehold_core::backend::Movable`].
    pub const MOVABLE: Need = Need::Other(OtherNeed(Kind::Movable));
    /// [`leasehold_core::backend::Member`].
    pub const MEMBER: Need = Need::Other(OtherNeed(Kind::Member));
    /// [`leasehold_core::AuditLog`].
    pub const AUDIT: Need = Need::Other(OtherNeed(Kind::Audit));
    /// [`leasehold_core::Examine`].
    pub const EXAMINE: Need = Need::Other(OtherNeed(Kind::Examine));
    /// [`leasehold_core::Observe`].
    pub const OBSERVE: Need = Need::Other(OtherNeed(Kind::Observe));
    /// [`leasehold_core::backend::ListWaiters`].
    pub const WAITERS: Need = Need::Other(OtherNeed(Kind::Waiters));
    /// [`leasehold_core::Convert`].
    pub const CONVERT: Need = Need::Other(OtherNeed(Kind::Convert));
    /// Waiters are served [in order](leasehold_core::Order::Fifo).
    pub const FIFO: Need = Need::Other(OtherNeed(Kind::Fifo));
    /// The store [grants permits](leasehold_core::Facets::grants_permits).
    pub const PERMITS: Need = Need::Other(OtherNeed(Kind::Permits));
    /// [`Profile::shared`], with the order and the TTLs that it implies.
    pub const NATIVE_READERS: Need = Need::Other(OtherNeed(Kind::NativeReaders));
    /// [`Need::NATIVE_READERS`] and [`Profile::joint_renewal`]: the store follows [`leasehold_core::ReaderList`].
    pub const READER_LIST: Need = Need::Other(OtherNeed(Kind::ReaderList));
    /// [`Need::NATIVE_READERS`] and [`Profile::reader_keep_for`].
    pub(crate) const KEPT_READERS: Need = Need::Other(OtherNeed(Kind::KeptReaders));
    /// The store declares [`Durability::Replicated`], and the harness has a [replica set](Harness::replica_set).
    pub const FAILOVER: Need = Need::Other(OtherNeed(Kind::Failover));
    /// The harness has a [server that loses its last writes](Harness::lossy_server).
    pub const LOST_WRITES: Need = Need::Other(OtherNeed(Kind::LostWrites));
    /// The harness has a [server](Harness::troubled_server) for [`Trouble::NewCredentials`].
    pub const NEW_CREDENTIALS: Need = Need::Other(OtherNeed(Kind::NewCredentials));
    /// The harness has a [server](Harness::troubled_server) for [`Trouble::Throttling`].
    pub const THROTTLED: Need = Need::Other(OtherNeed(Kind::Throttled));
    /// The harness has a [server](Harness::troubled_server) for [`Trouble::UnknownError`].
    pub const UNKNOWN_ERROR: Need = Need::Other(OtherNeed(Kind::UnknownError));
    /// A harness of this repository, or one that [declares backoff](crate::OverTcp::reconnects_with_backoff).
    pub(crate) const BACKOFF: Need = Need::Other(OtherNeed(Kind::Backoff));
    /// The store has shared locks.
    pub(crate) const READERS: Need = Need::Other(OtherNeed(Kind::Readers));

    // Of the endurance group.
    pub(crate) const JITTER: Need = Need::Other(OtherNeed(Kind::Jitter));
    pub(crate) const SIZE: Need = Need::Other(OtherNeed(Kind::Size));
    pub(crate) const DENIAL: Need = Need::Other(OtherNeed(Kind::Denial));
    pub(crate) const THROTTLING: Need = Need::Other(OtherNeed(Kind::Throttling));
    pub(crate) const BLOCKED_WRITES: Need = Need::Other(OtherNeed(Kind::BlockedWrites));
    pub(crate) const RESTART: Need = Need::Other(OtherNeed(Kind::Restart));
    pub(crate) const DURABLE: Need = Need::Other(OtherNeed(Kind::Durable));
    pub(crate) const FULL: Need = Need::Other(OtherNeed(Kind::Full));

    /// Checks whether the store meets this requirement.
    ///
    /// # Errors
    /// The reason why it does not, for the report.
    pub fn met(self, harness: &dyn Harness, backend: &dyn LeaseBackend) -> Result<(), String> {
        let profile: &Profile = backend.profile();
        let declared = |met: bool, why: &str| if met { Ok(()) } else { Err(why.to_owned()) };
        let offered = |condition: Condition| {
            harness.control().offers(condition).map_err(|why| format!("no {condition:?}: {why}"))
        };
        let troubled = |trouble| {
            harness.troubled_server(trouble).map(drop).map_err(|why| format!("no {trouble:?}: {why}"))
        };
        match self {
            Need::Admin => declared(backend.facets().admin.is_some(), "the store offers no admin facet"),
            Need::Fenced => declared(backend.facets().fenced.is_some(), "the store offers no fenced values"),
            Need::KeepFor => declared(profile.keep_for == Declared::Yes, "keep_for is not declared"),
            Need::ValueTokens => {
                declared(profile.token == TokenSource::Value, "tokens are the store's own numbers")
            }
            Need::TtlChange => {
                declared(profile.ttl_change != TtlChange::Refused, "the ttl of a held grant is fixed")
            }
            Need::ContextClock => declared(
                harness.on_context_clock(),
                "the store has its own clock, which the suite cannot advance",
            ),
            Need::OwnStore => declared(
                !harness.is_shared(),
                "the store is shared, and this case would affect all of its names",
            ),
            Need::Link => harness.over_tcp().map(drop).map_err(|why| format!("no proxy in between: {why}")),
            Need::STALL => match (harness.gated(), harness.over_tcp()) {
                (Err(gate), Err(proxy)) => Err(format!("no client can be stalled: {proxy}, and {gate}")),
                _ => Ok(()),
            },
            Need::HOSTS => {
                declared(harness.spans_hosts(), "the harness does not say that the store spans hosts")
            }
            Need::SYSTEM_CLOCK => {
                system_clock::available().map_err(|why| format!("the system clock cannot be shifted: {why}"))
            }
            Need::ISOLATED => match harness.isolated(&scratch_namespace()) {
                Ok(inner) if Need::STALL.met(harness, backend).is_ok() => {
                    Need::STALL.met(&*inner, backend).map_err(|why| format!("in the isolated harness, {why}"))
                }
                Ok(_) => Ok(()),
                Err(_) if harness.is_shared() => {
                    Err("the store is shared, and this case would seal or alter its namespace".to_owned())
                }
                Err(why) => Err(format!("this case needs a namespace of its own: {why}")),
            },
            Need::MOVABLE => {
                declared(backend.facets().movable.is_some(), "the store offers no movable facet")
            }
            Need::MEMBER => declared(backend.facets().member.is_some(), "the store offers no member facet"),
            Need::AUDIT => declared(backend.facets().audit.is_some(), "the store offers no audit log"),
            Need::OBSERVE => {
                declared(backend.facets().observe.is_some(), "the store offers no observe facet")
            }
            Need::WAITERS => {
                declared(backend.facets().waiters.is_some(), "the store does not list its waiters")
            }
            Need::CONVERT => {
                Need::NATIVE_READERS.met(harness, backend)?;
                declared(backend.facets().convert.is_some(), "the store offers no convert facet")
            }
            Need::FIFO => declared(profile.order == Order::Fifo, "the store has no queue of waiters"),
            Need::EXAMINE => {
                declared(backend.facets().examine.is_some(), "the store offers no examine facet")
            }
            Need::PERMITS => {
                declared(backend.facets().grants_permits, "the store does not grant permits itself")
            }
            Need::NATIVE_READERS => declared(profile.shared == Declared::Yes, "the store has no shared mode"),
            Need::KEPT_READERS => {
                Need::NATIVE_READERS.met(harness, backend)?;
                declared(profile.reader_keep_for == Declared::Yes, "reader_keep_for is not declared")
            }
            Need::READER_LIST => {
                Need::NATIVE_READERS.met(harness, backend)?;
                declared(profile.joint_renewal == Declared::Yes, "the store's readers share no record")
            }
            Need::FAILOVER => {
                let why = "the store does not declare that its grants survive a failover";
                declared(profile.durability >= Durability::Replicated, why)?;
                let unverified = |why| format!("it is unverified that grants survive a failover: {why}");
                harness.replica_set().map(drop).map_err(unverified)
            }
            Need::LOST_WRITES => harness.lossy_server().map(drop).map_err(str::to_owned),
            Need::NEW_CREDENTIALS => troubled(Trouble::NewCredentials),
            Need::THROTTLED => troubled(Trouble::Throttling),
            Need::UNKNOWN_ERROR => troubled(Trouble::UnknownError),
            Need::BACKOFF => {
                let is_declared = harness.over_tcp().is_ok_and(|tcp| tcp.reconnects_with_backoff());
                let why = "the harness does not say that the client reconnects with backoff";
                declared(is_declared || crate::shipped::Deployment::is_ours(harness), why)
            }
            Need::READERS => declared(has_readers(backend), "the store has no shared locks"),
            Need::JITTER if harness.control().offers(jittery::JITTER).is_ok() => Ok(()),
            Need::JITTER => Need::Link.met(harness, backend),
            Need::SIZE if backend.facets().admin.is_some_and(|admin| !admin.can_delete()) => {
                Err("the store never deletes a record".to_owned())
            }
            Need::SIZE => {
                declared(harness.control().has_size(), "the harness cannot measure the store's size")
            }
            Need::DENIAL => offered(Condition::Denial),
            Need::THROTTLING => offered(Condition::Throttling),
            Need::BLOCKED_WRITES => offered(Condition::BlockedWrites),
            Need::RESTART => offered(Condition::Restart),
            Need::DURABLE => declared(
                profile.durability >= Durability::Disk,
                "the store does not declare that its grants survive a crash",
            ),
            Need::FULL => offered(Condition::Full),
            Need::Fault(fault) => match harness.fault() {
                None => Err(format!("the harness has no hook for {fault:?}")),
                Some(injector) => injector.offers(fault).map_err(|why| format!("no {fault:?}: {why}")),
            },
        }
    }
}

/// Whether the store supports shared locks.
pub(crate) fn has_readers(backend: &dyn LeaseBackend) -> bool {
    backend.profile().shared == Declared::Yes
}

/// Fails the case unless the condition holds: a safety failure.
macro_rules! check {
    ($cond:expr, $($message:tt)+) => {
        if $cond {
        } else {
            return Err($crate::Failed::new(format!($($message)+)));
        }
    };
}

/// As [`check!`], for an upper time bound or a rate: a timing failure.
macro_rules! in_time {
    ($cond:expr, $($message:tt)+) => {
        if $cond {
        } else {
            return Err($crate::Failed::timing(format!($($message)+)));
        }
    };
}

/// As [`check!`], for what holds only until a grant expires at `$end`: a timing failure once the clock has passed it.
macro_rules! check_until {
    ($bench:expr, $end:expr, $cond:expr, $($message:tt)+) => {
        if $cond {
        } else if $bench.now() < $end {
            return Err($crate::Failed::new(format!($($message)+)));
        } else {
            return Err($crate::Failed::timing(format!("{}, after the grant had expired", format!($($message)+))));
        }
    };
}

/// Takes what the pattern binds, or fails the case and shows the value.
macro_rules! take {
    ($value:expr, $pattern:pat => $out:expr, $($message:tt)+) => {
        match $value {
            $pattern => $out,
            #[allow(unreachable_patterns)]
            other => return Err($crate::Failed::new(format!("{}: {other:?}", format!($($message)+)))),
        }
    };
}

/// Rows of the table.
macro_rules! cases {
    ($($name:literal needs [$($need:expr),*] proven_by [$($mutant:ident),*] => $run:path;)+) => {
        &[$($crate::Case {
            name: $name,
            needs: &[$($need),*],
            proven_by: &[$(stringify!($mutant)),*],
            run: |bench| Box::pin($run(bench)),
        },)+]
    };
}

pub(crate) use {cases, check, check_until, in_time, take};
