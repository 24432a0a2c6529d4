//! The incidents of a single server, which its clients reach through a proxy.

use std::net::SocketAddr;
use std::process::Command;

use leasehold_testkit::proxy::{Framing, Proxy};

use super::expected::{Length, Limit};
use super::{Incident, Report};
use crate::common::program::leasehold;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Connections are reset, and new ones refused.
    Refuses,
    /// Nothing is answered, and no connection is closed.
    Silent,
    ReadOnly,
    /// The clients' account loses its permissions.
    Denies,
}

pub(crate) const KINDS: &[Kind] = &[Kind::Refuses, Kind::Silent, Kind::ReadOnly, Kind::Denies];

/// A limit of a store, the incidents that it applies to, and its reason.
pub(crate) struct Stated {
    pub(crate) limit: Limit,
    pub(crate) kinds: &'static [Kind],
    pub(crate) why: &'static str,
}

pub(crate) trait Server: Sized {
    const LIMITS: &[Stated] = &[];

    /// Starts a server that can have this kind of incident.
    fn start(kind: Kind) -> Self;

    fn addr(&self) -> SocketAddr;

    /// Points the program at this server, behind `host` and `port`.
    fn configure(&self, program: &mut Command, host: &str, port: u16);

    fn set_read_only(&self, _is_on: bool) {
        unreachable!("the store's limits exclude it")
    }

    fn set_denying(&self, is_on: bool, link: &Proxy);

    /// Restarts a server whose leases do not simply continue across that.
    fn restart(&self) {}
}

pub(crate) fn limits<S: Server>(kind: Kind) -> impl Iterator<Item = &'static Stated> {
    S::LIMITS.iter().filter(move |stated| stated.kinds.contains(&kind))
}

pub(crate) fn start<S: Server>(kind: Kind) -> S {
    let _turn = super::turn_to_start();
    S::start(kind)
}

/// Starts a server, and runs an incident of each length on it.
#[track_caller]
pub(crate) fn survives<S: Server>(kind: Kind, lengths: &[Length]) {
    limits::<S>(kind).for_each(|Stated { limit, why, .. }| println!("{limit:?}: {why}"));
    let limits: Vec<Limit> = limits::<S>(kind).map(|stated| stated.limit).collect();
    let server = start::<S>(kind);
    let reports = lengths.iter().map(|length| {
        let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
        super::meet(&Proxied { server: &server, link, kind }, length, &limits)
    });
    reports.fold(Report::default(), Report::and).assert_clean();
}

struct Proxied<'a, S> {
    server: &'a S,
    link: Proxy,
    kind: Kind,
}

impl<S: Server> Incident for Proxied<'_, S> {
    fn program(&self) -> Command {
        let mut program = leasehold();
        self.server.configure(&mut program, "127.0.0.1", self.link.port());
        program
    }

    fn begin(&self) {
        match self.kind {
            Kind::Refuses => {
                self.link.refuse();
                self.link.reset();
            }
            Kind::Silent => self.link.black_hole(),
            Kind::ReadOnly => self.server.set_read_only(true),
            Kind::Denies => self.server.set_denying(true, &self.link),
        }
    }

    /// Behind the closed proxy, so that the time that a server takes to start does not prolong the incident.
    fn midway(&self) {
        if self.kind == Kind::Refuses {
            self.server.restart();
        }
    }

    fn end(&self) {
        match self.kind {
            Kind::Refuses | Kind::Silent => self.link.heal(),
            Kind::ReadOnly => self.server.set_read_only(false),
            Kind::Denies => self.server.set_denying(false, &self.link),
        }
    }
}
