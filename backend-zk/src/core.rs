//! What all clones of a backend share, and the reads that several calls make.
//!
//! An attempt that was given up may still be on its way to the servers, or wait in the client for a new connection.
//! Nothing on the servers could refuse it then. So attempts of unknown outcome are remembered by their owner: whoever
//! asks or releases for that owner looks for its nodes first, and for a while the session's own list of nodes is
//! searched for what nobody knows ([`crate::lease::sweep`]), which is deleted (I7).

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, join4};
use leasehold_backend_common::{Contended, WithoutSecret};
use leasehold_core::{
    BackendContext, BackendError, BootTime, Contention, ErrorKind, HolderView, LeaseName, LostCause, Profile,
    Token,
};
use zookeeper_client::Client;

use crate::SCHEME;
use crate::ZkConfig;
use crate::conn::link::{CONNECT, Link, Wanted};
use crate::conn::login::follow_password;
use crate::conn::pool::Pool;
use crate::conn::session::{Session, Slack};
use crate::error::{Does, Failure, exhausted, refused};
use crate::keys::{KEPT, Keys, NOTE, Place, Tag};
use crate::lease::bounds::recheck;
use crate::lease::decide::Line;
use crate::lease::record::{Kept, NodeRecord, Note, corrupt};
use crate::lease::sweep::{mend, sweep};
use crate::lease::table::Table;
use crate::lease::tokens::Tokens;

/// How often a call looks and writes while others change the same nodes in between.
pub(crate) const TRIES_MAX: usize = 5;
/// The longest session that is asked for; the servers give what they give at most.
const SESSION_MAX: Duration = Duration::from_secs(24 * 3600);
/// The shortest session that is asked for: below it an ordinary network looks dead.
const SESSION_MIN: Duration = Duration::from_millis(250);
/// Asked for first: a little less than the shortest session of stock servers, which answer with their bound. A client connects
/// within its session's time or not at all, so shorter ones fail when many clients start at once.
const BELOW_STOCK: Duration = Duration::from_millis(3_900);
/// Asked for next. Bounds are round numbers; the shortest is repeated, since the servers may have been slow just then.
const SESSIONS_MIN: [Duration; 3] = [SESSION_MIN, Duration::from_millis(990), SESSION_MIN];
/// No node has this version: a write that expects it is refused, for want of a right or for its version.
const NO_VERSION: i32 = -2;

/// What all clones of a backend share.
pub(crate) struct Store {
    pub(crate) link: Arc<Link>,
    pub(crate) keys: Keys,
    pub(crate) tokens: Tokens,
    pub(crate) pool: Pool,
    pub(crate) table: Arc<Table>,
    pub(crate) profile: Profile,
    pub(crate) contended: Contended,
    /// Whether this host is short of connections, and until when waiters trust that.
    pub(crate) crowded: Mutex<(bool, BootTime)>,
    /// For tests: ends are not carried out, as if their answers were lost.
    pub(crate) keeps_ends: std::sync::atomic::AtomicBool,
    /// Tells waiters that the backend is closed.
    pub(crate) closing: tokio::sync::watch::Sender<bool>,
}

/// A place and what stands in it.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub(crate) place: Place,
    pub(crate) record: NodeRecord,
    /// The transaction that granted it, or will have.
    pub(crate) zxid: i64,
    pub(crate) token: Token,
}

impl Found {
    /// The holder as others may see it.
    pub(crate) fn view(&self) -> HolderView {
        self.record.view(self.place.tag, self.token)
    }
}

/// Who has a name.
#[derive(Clone, Debug)]
pub(crate) enum Occupant {
    Nobody,
    Holder(Found),
    /// Nobody has it, and it stays taken so long after the grant with this token.
    Kept(Duration, Token),
}

impl Occupant {
    pub(crate) fn view(&self) -> Option<HolderView> {
        match self {
            Occupant::Holder(found) => Some(found.view()),
            _ => None,
        }
    }

    pub(crate) fn contention(&self) -> Contention {
        match self {
            // It was freed while we looked.
            Occupant::Nobody => Contention::default(),
            Occupant::Holder(found) => Contention::new(Some(found.view()), Some(found.record.ttl())),
            Occupant::Kept(left, _) => Contention::new(None, Some(*left)),
        }
    }
}

impl Store {
    /// Connects, learns the servers' bounds, and makes what is missing.
    pub(crate) async fn connect(
        config: ZkConfig,
        context: BackendContext,
        profile: Profile,
    ) -> Result<Arc<Self>, BackendError> {
        const OP: &str = CONNECT;
        let link = Arc::new(Link::new(config, context.clone()).await?);
        // One after the other, so that the server counts one connection at a time.
        let shortest = shortest_session(&link, link.now() + link.config.connect_timeout).await?;
        let give_up = link.now() + link.config.connect_timeout;
        let sent = link.now();
        let wanted = Wanted { timeout: SESSION_MAX, silence: None, is_detached: false };
        let first = link.connect(OP, wanted, give_up).await?;
        let longest = first.session_timeout();
        let give_up = link.now() + link.config.connect_timeout;
        let slack = match is_ensemble(&link, &first, give_up).await? {
            true => Slack::of_ensemble(link.config.tick, link.config.op_timeout),
            false => Slack::NONE,
        };
        refuse_old(&link, &first, link.now() + link.config.connect_timeout).await?;
        crate::conn::acl::inherit(&link, &first, link.now() + link.config.connect_timeout).await?;
        let profile = bounded(profile, shortest, longest, slack)?;
        let store = Arc::new(Store {
            keys: Keys::new(&link.config.root),
            tokens: Tokens::default(),
            pool: Pool::new(slack, first, sent),
            table: Arc::default(),
            profile,
            contended: Contended::default(),
            crowded: Mutex::new((false, BootTime::ZERO)),
            keeps_ends: std::sync::atomic::AtomicBool::new(false),
            closing: tokio::sync::watch::Sender::new(false),
            link,
        });
        let give_up = store.link.now() + store.link.config.connect_timeout;
        store.known(OP, give_up).await?;
        store.try_rights(OP, give_up).await?;
        drop(context.io().spawn(sweep(Arc::downgrade(&store), Arc::clone(&store.table), context.clone())));
        drop(context.io().spawn(mend(Arc::downgrade(&store), Arc::clone(&store.link))));
        drop(context.io().spawn(recheck(Arc::downgrade(&store), Arc::clone(&store.link))));
        drop(context.io().spawn(follow_password(Arc::downgrade(&store), Arc::clone(&store.link))));
        Ok(store)
    }

    /// Does what leases, fences and epochs need to do, so that all missing rights are told now.
    async fn try_rights(&self, op: &'static str, give_up: BootTime) -> Result<(), BackendError> {
        let session = self.pool.control(&self.link, op, give_up).await?;
        let client = session.client().map_err(|failure| failure.into_error(op))?;
        let (leases, fences, meta) = (self.keys.leases(), self.keys.fences(), self.keys.meta());
        // Never a name's: those know no dot.
        let probe = |dir: &str| format!("{dir}/probe.{:016x}", session.id);
        let (lease, fence) = (probe(&leases), probe(&fences));
        let ephemeral = zookeeper_client::CreateMode::Ephemeral.with_acls(self.link.acls());
        let trying = async {
            // One part of the transaction fails, so that nothing is made there, where nobody needs the right to delete.
            let mut marking = client.new_multi_writer();
            marking.add_create(&fence, b"", &ephemeral)?;
            marking.add_check_version(&meta, NO_VERSION)?;
            let created = client.create(&lease, b"", &ephemeral);
            let deleted = client.delete(&lease, None);
            let lifted = client.set_data(&meta, b"", Some(NO_VERSION));
            Ok::<_, zookeeper_client::Error>(join4(created, deleted, lifted, marking.commit()).await)
        };
        let tried = self.link.call(op, Does::Write, give_up, trying).await;
        let (created, deleted, lifted, marked) = tried.map_err(|failure| failure.into_error(op))?;
        let marked = marked.map_err(zookeeper_client::Error::from);
        let mut missing = Vec::new();
        for (tried, right) in [
            (created.map(drop), format!("create nodes in {leases} (c)")),
            (deleted, format!("delete nodes in {leases} (d)")),
            (lifted.map(drop), format!("write {meta} (w)")),
            (marked.map(drop), format!("create nodes in {fences} (c)")),
        ] {
            match tried.map_err(|error| self.link.told(op, Does::Write, error)) {
                // Left by an earlier try, which had the right; or refused for its version alone.
                Ok(()) | Err(Failure::NodeExists | Failure::NoNode | Failure::BadVersion) => {}
                Err(failure) => match failure.into_error(op) {
                    error if error.kind() == ErrorKind::PermissionDenied => missing.push(right),
                    error => return Err(error),
                },
            }
        }
        if missing.is_empty() { Ok(()) } else { Err(lacks(op, &missing.join(", or "))) }
    }

    /// What stands in the directory of a name, as `session` sees it; with `fresh` not older than this call.
    pub(crate) async fn line(
        &self,
        session: &Session,
        op: &'static str,
        name: &LeaseName,
        fresh: bool,
        give_up: BootTime,
    ) -> Result<Line, Failure> {
        let client = session.client()?;
        let dir = self.keys.dir(name);
        let listing = async {
            if !fresh {
                return client.list_children(&dir).await;
            }
            let (synced, listed) = join(client.sync(&dir), client.list_children(&dir)).await;
            synced.and(listed)
        };
        match self.link.call(op, Does::Read, give_up, listing).await {
            Ok(children) => Ok(Line::new(children)),
            Err(Failure::NoNode) => Ok(Line::default()),
            Err(failure) => Err(failure),
        }
    }

    /// Reads a place; none when it is gone.
    pub(crate) async fn read(
        &self,
        session: &Session,
        op: &'static str,
        name: &LeaseName,
        place: Place,
        give_up: BootTime,
    ) -> Result<Option<Found>, Failure> {
        let client = session.client()?;
        let path = self.path(name, place);
        let reading = async { client.get_data(&path).await };
        match self.link.call(op, Does::Read, give_up, reading).await {
            Ok((text, stat)) => {
                let record = NodeRecord::from_text(&text).ok_or_else(|| corrupt(op, "node of the holder"))?;
                let zxid = record.granted.unwrap_or(stat.czxid);
                let token = record.meta.token(zxid).map_err(|_| exhausted(op))?;
                Ok(Some(Found { place, record, zxid, token }))
            }
            Err(Failure::NoNode) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Who has the name of this line.
    pub(crate) async fn occupant(
        &self,
        session: &Session,
        op: &'static str,
        name: &LeaseName,
        line: &Line,
        give_up: BootTime,
    ) -> Result<Occupant, Failure> {
        if let Some(foreign) = &line.foreign {
            // A piece of a name could be a piece of the password, which nobody would recognise.
            let node =
                if foreign.len() <= 40 { format!("{foreign:?}") } else { "with a long name".to_owned() };
            let what = format!("directory of the name, by its node {node},");
            return Err(corrupt(op, &what).without_secret(self.link.config.password.as_ref()).into());
        }
        if line.is_kept {
            return self.kept(session, op, name, give_up).await;
        }
        let Some(first) = line.places.first() else { return Ok(Occupant::Nobody) };
        let found = self.read(session, op, name, *first, give_up).await?;
        Ok(found.map_or(Occupant::Nobody, Occupant::Holder))
    }

    /// How long a name is kept.
    async fn kept(
        &self,
        session: &Session,
        op: &'static str,
        name: &LeaseName,
        give_up: BootTime,
    ) -> Result<Occupant, Failure> {
        let client = session.client()?;
        let path = format!("{}/{KEPT}", self.keys.dir(name));
        let reading = async { client.get_data(&path).await };
        let (text, stat) = match self.link.call(op, Does::Read, give_up, reading).await {
            Ok(read) => read,
            Err(Failure::NoNode) => return Ok(Occupant::Nobody),
            Err(failure) => return Err(failure),
        };
        let kept = Kept::from_text(&text).ok_or_else(|| corrupt(op, "node of the kept name"))?;
        // By the wall clocks of a server and of ours: for people, and for a waiter that is told of the end anyway.
        let now_ms = self.link.context.clock().unix_micros() / 1_000;
        let since_ms = now_ms.saturating_sub(u64::try_from(stat.ctime).unwrap_or(0));
        Ok(Occupant::Kept(Duration::from_millis(kept.for_ms.saturating_sub(since_ms).max(1)), kept.token))
    }

    pub(crate) fn path(&self, name: &LeaseName, place: Place) -> String {
        format!("{}/{}", self.keys.dir(name), place.to_text())
    }

    /// Why a place is gone. That it is gone is known: a look that fails changes the words alone.
    pub(crate) async fn cause(
        &self,
        op: &'static str,
        name: &LeaseName,
        (tag, token): (Tag, Option<Token>),
        otherwise: LostCause,
        give_up: BootTime,
    ) -> LostCause {
        let looking = async {
            let session = self.pool.control(&self.link, op, give_up).await?;
            let client = session.client()?;
            let path = format!("{}/{NOTE}", self.keys.dir(name));
            let reading = async { client.get_data(&path).await };
            let note = match self.link.call(op, Does::Read, give_up, reading).await {
                Ok((text, _)) => Note::from_text(SCHEME, &text),
                Err(_) => None,
            };
            if let Some(note) = note.filter(|note| token.is_none_or(|token| token == note.token)) {
                return Ok::<_, Failure>(note.cause());
            }
            let line = self.line(&session, op, name, true, give_up).await?;
            let Some(holder) = line.holder().filter(|holder| holder.tag != tag) else {
                return Ok(otherwise.clone());
            };
            let found = self.read(&session, op, name, holder, give_up).await?;
            Ok(found.map_or(otherwise.clone(), |found| LostCause::taken(&found.view())))
        };
        looking.await.unwrap_or(otherwise)
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // Those who work in the background sleep without a hold on the store.
        self.table.ring();
        self.link.unanswered.notify_one();
        self.link.reconnected.notify_one();
        self.link.denied.notify_one();
    }
}

/// An error, which names the right that this login lacks where that is why.
pub(crate) fn lacking(error: BackendError, op: &'static str, right: &str) -> BackendError {
    if error.kind() == ErrorKind::PermissionDenied { lacks(op, right) } else { error }
}

/// This login lacks these rights.
fn lacks(op: &'static str, rights: &str) -> BackendError {
    let message = format!(
        "this login may not {rights}: it needs create, read, write and delete on all nodes of the store \
         (cdrw). Grant the missing permissions, or use the login that created the nodes. New nodes inherit \
         the root's ACL; its digest entries only if their creator has the admin permission on the root \
         (cdrwa)"
    );
    refused(op, ErrorKind::PermissionDenied, message)
}

/// The shortest session that the servers give, or [`SESSION_MIN`] where that is not known.
async fn shortest_session(link: &Link, give_up: BootTime) -> Result<Duration, BackendError> {
    let given = session_given(link, BELOW_STOCK, give_up).await?;
    if given > BELOW_STOCK {
        return Ok(given);
    }
    let give_up = link.now() + link.config.connect_timeout;
    for asked in SESSIONS_MIN {
        // Where two tries of that length fail, more of them only keep the servers busy.
        match session_given(link, asked, give_up.min(link.now() + asked * 2)).await {
            Ok(given) if given > asked => return Ok(given),
            Ok(_) if asked == SESSION_MIN => break,
            Ok(_) | Err(_) => {}
        }
    }
    Ok(SESSION_MIN)
}

/// How long a session is that the servers give to whom asks for `asked`.
async fn session_given(link: &Link, asked: Duration, give_up: BootTime) -> Result<Duration, BackendError> {
    let wanted = Wanted { timeout: asked, silence: None, is_detached: false };
    let client = link.connect(CONNECT, wanted, give_up).await?;
    let given = client.session_timeout();
    link.hang_up(client, link.now() + link.config.connect_timeout / 4).await;
    Ok(given)
}

/// Refuses a server older than 3.6. Clients are not told the version, so this tries a multi-read, which every acquire needs.
async fn refuse_old(link: &Link, client: &Client, give_up: BootTime) -> Result<(), BackendError> {
    let reading = async {
        let mut reader = client.new_multi_reader();
        reader.add_get_data("/")?;
        reader.commit().await
    };
    match link.call(CONNECT, Does::Read, give_up, reading).await {
        Err(Failure::Error(error)) if error.kind() == ErrorKind::ConfigInvalid => Err(error),
        // Other failures say nothing about the version. The calls that follow report them.
        _ => Ok(()),
    }
}

/// Whether there is more than one server, so that a session's time is counted elsewhere than we connect to.
async fn is_ensemble(link: &Link, client: &Client, give_up: BootTime) -> Result<bool, BackendError> {
    const OP: &str = CONNECT;
    loop {
        let reading = async { client.get_config().await };
        match link.call(OP, Does::Read, give_up, reading).await {
            // A server that is alone names no members.
            Ok((text, _)) => {
                return Ok(String::from_utf8_lossy(&text).lines().any(|line| line.starts_with("server.")));
            }
            // A connection that broke says nothing about the servers: two stores would declare different ttls.
            Err(Failure::Error(e)) if e.kind() == ErrorKind::Unavailable && link.now() < give_up => {
                link.pause(give_up).await;
            }
            // Not shown to us: the careful answer.
            Err(Failure::NoNode | Failure::Error(_)) if link.now() < give_up => return Ok(true),
            Err(failure) => return Err(failure.into_error(OP)),
        }
    }
}

/// The profile with the ttls that these servers have sessions for.
fn bounded(
    mut profile: Profile,
    shortest: Duration,
    longest: Duration,
    slack: Slack,
) -> Result<Profile, BackendError> {
    // What lies below the servers' shortest session is given as that one.
    profile.ttl_min = slack.ttl(shortest).max(SESSION_MIN);
    profile.ttl_max = slack.ttl(longest);
    if profile.ttl_min >= profile.ttl_max {
        let tick = slack.tick;
        let message = format!(
            "the servers allow session timeouts of {shortest:?} to {longest:?}, which is too short for \
             leases with a tick of {tick:?}: raise maxSessionTimeout, or give the servers' tickTime in the \
             URL (tick=…)"
        );
        return Err(refused("connect", ErrorKind::ConfigInvalid, message));
    }
    Ok(profile)
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("link", &self.link).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttls_are_what_the_servers_have_sessions_for() {
        let s = Duration::from_secs;
        let profile = || Profile::new(crate::SCHEME);
        let alone = bounded(profile(), s(4), s(40), Slack::NONE).expect("room");
        assert_eq!((alone.ttl_min, alone.ttl_max), (s(4), s(40)));
        let slack = |tick| Slack::of_ensemble(tick, ZkConfig::OP_TIMEOUT);
        let ensemble = bounded(profile(), s(4), s(40), slack(s(2))).expect("room");
        assert_eq!((ensemble.ttl_min, ensemble.ttl_max), (Duration::from_millis(1_428), s(36)));
        assert!(bounded(profile(), s(4), s(5), slack(s(5))).is_err());
    }
}
