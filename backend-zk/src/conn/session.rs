//! One ZooKeeper session, and how long a holder may count on it.
//!
//! 1. Names of one ttl share a session whose timeout is that ttl. Its end deletes all its nodes.
//! 2. The servers count a session's time from the last thing that they heard of it. The client of ZooKeeper pings by
//!    itself, and tells of the end only after the servers have let go (it waits seven fifths of the time): neither its
//!    pings nor its silence says until when a node stands. So the anchor is the boot clock before the last *write*
//!    whose answer we have seen (I3).
//! 3. A heartbeat is such a write: a transaction that only checks that `meta` is there, so that it changes nothing and
//!    still needs a majority. A `sync` does not: a leader that was deposed and has not noticed answers it, too.
//! 4. With it comes the list of the session's own nodes, read after it over the same connection: who is in it, holds
//!    its place. One list for all names, and no look at each.
//! 5. On an ensemble the leader counts a session's time. No write that a follower passes on tells it of a sign of life:
//!    the follower does, every half tick, for all its sessions. It may answer a heartbeat and fail before that, so that
//!    the leader counts from an earlier sign. So a session is longer than its ttl ([`Slack`]).
//! 6. A heartbeat runs on the I/O thread: whoever asks for one and is not polled any more keeps it from nobody.
//!
//! What can go wrong, and where it is handled:
//! * The heartbeat has no answer: nobody knows, and the anchor stays.
//! * The session is over: [`Failure::SessionOver`], and everything that it kept is lost.
//! * It answers nothing any more, and a new one does: retired as below ([`crate::lease::sweep::mend`]).
//! * A name cannot be deleted whose time is over: the session is retired. Its other names move to another one, and it is
//!   closed when nobody counts on it any more (I11).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use leasehold_backend_common::call::Call;
use leasehold_core::{BootTime, ErrorKind};
use parking_lot::Mutex;
use zookeeper_client::Client;

use crate::conn::deletes::Deletes;
use crate::conn::link::Link;
use crate::error::{Does, ERRORS, Failure};
use crate::keys::Keys;

/// Longest silence of a client on an ensemble: each session is longer by it, so that a name is free so much later when
/// its holder is gone.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// How much longer than its ttl a session is, since its leader may count from before the last answered write.
///
/// A follower hears of an answered write at `h`, and fails before it has told its leader. When it told the leader last is
/// at most half a tick before `h`. What it told then, or earlier, was a sign of life that is at most one silence of the
/// client older than the first sign after it. So the leader counts from `h - tick / 2 - silence`, or from later. The other
/// half of the tick is for a leader that asks late.
///
/// The silence is bounded by the client's connection timeout, whoever stood still: over a connection that told nothing for
/// so long nothing is sent any more, and of a session that comes back over a new one the leader is told at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slack {
    pub(crate) tick: Duration,
    silence_max: Duration,
}

impl Slack {
    /// Of a server that is alone: it hears of its sessions itself.
    pub(crate) const NONE: Slack = Slack { tick: Duration::ZERO, silence_max: Duration::ZERO };

    /// Of an ensemble with this `tickTime`.
    pub(crate) fn of_ensemble(tick: Duration, op_timeout: Duration) -> Self {
        Slack { tick, silence_max: op_timeout.min(SILENCE_MAX) }
    }

    /// How long the client of a session for this ttl may be silent; none where it does not matter.
    pub(crate) fn silence(self, ttl: Duration) -> Option<Duration> {
        // So that a connection which is lost is made anew within the ttl.
        let silence = whole_millis(self.silence_max.min(ttl / 5 * 2));
        (!silence.is_zero()).then_some(silence)
    }

    /// How long the session for this ttl is.
    pub(crate) fn session(self, ttl: Duration) -> Duration {
        ttl + self.tick + self.silence(ttl).unwrap_or_default()
    }

    /// The longest ttl that a session of this length is enough for.
    pub(crate) fn ttl(self, session: Duration) -> Duration {
        let left = session.saturating_sub(self.tick);
        // Either bound of the silence may be the one that counts.
        whole_millis((left / 7 * 5).max(left.saturating_sub(self.silence_max)))
    }
}

/// Rounded down: the servers count sessions in whole milliseconds.
fn whole_millis(time: Duration) -> Duration {
    Duration::from_millis(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

/// Identifies a slot of the pool. A session that replaces another has the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    pub(crate) ttl_ms: u64,
    pub(super) lane: usize,
}

impl Key {
    /// Of the session that keeps no name.
    pub(crate) const CONTROL: Key = Key { ttl_ms: u64::MAX, lane: 0 };
}

/// A session.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: i64,
    /// Its slot in the pool.
    pub(crate) key: Key,
    /// The timeout that the server gave when the session was created.
    pub(crate) timeout: Duration,
    /// How long after an answered write its nodes stand for certain.
    pub(crate) granted: Duration,
    pub(crate) deletes: Arc<Deletes>,
    client: Arc<Mutex<Option<Client>>>,
    state: Mutex<State>,
    beats: tokio::sync::Mutex<Option<Beat>>,
}

#[derive(Debug)]
struct State {
    anchor: BootTime,
    is_retired: bool,
    /// The shorter timeout that a server may have given it at a reconnect.
    shortened: Option<Duration>,
    /// When somebody joined it last.
    used: BootTime,
    /// Until then nodes may come up that nobody wants any more.
    strays_until: BootTime,
    /// How many nodes the last heartbeat listed.
    nodes: usize,
}

/// An answered heartbeat.
#[derive(Clone, Debug)]
pub(crate) struct Beat {
    /// Before it was sent.
    pub(crate) sent: BootTime,
    /// The session's nodes in directories of names.
    pub(crate) paths: Arc<HashSet<String>>,
}

impl Session {
    pub(crate) fn new(client: Client, key: Key, granted: Duration, sent: BootTime) -> Self {
        Session {
            id: client.session_id().0,
            key,
            timeout: client.session_timeout(),
            granted,
            deletes: Arc::default(),
            client: Arc::new(Mutex::new(Some(client))),
            state: Mutex::new(State {
                anchor: sent,
                is_retired: false,
                shortened: None,
                used: sent,
                strays_until: BootTime::ZERO,
                nodes: 0,
            }),
            beats: tokio::sync::Mutex::new(None),
        }
    }

    /// This session, whose connections get `TCP_NODELAY` where that is possible.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    pub(crate) fn with_nodelay(self, link: &Link) -> Self {
        #[cfg(target_os = "linux")]
        super::nodelay::maintain(link, Arc::downgrade(&self.client));
        self
    }

    /// The client, to ask something. Held no longer than the call: the session ends with the last clone.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        self.client
            .lock()
            .clone()
            .filter(|client| !client.state().is_terminated())
            .ok_or(Failure::SessionOver)
    }

    /// Whether it is over, as far as is known.
    pub(crate) fn is_over(&self) -> bool {
        self.client.lock().as_ref().is_none_or(|client| client.state().is_terminated())
    }

    /// Whether anything is answered over it until `give_up`.
    pub(crate) async fn answers(&self, link: &Link, give_up: BootTime) -> bool {
        let Ok(client) = self.client() else { return false };
        let looking = async {
            while link.now() < give_up && !client.state().is_terminated() {
                if let Ok(_) | Err(zookeeper_client::Error::NoAuth) = client.check_stat("/").await {
                    return true;
                }
                // It met the end of a connection, and is asked again over the next one.
                link.pause(give_up).await;
            }
            false
        };
        link.context.timeout_at(give_up, looking).await.unwrap_or(false)
    }

    /// Whether names on it may go on as they are.
    pub(crate) fn is_kept(&self) -> bool {
        !self.state.lock().is_retired && !self.is_over()
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.state.lock().is_retired
    }

    /// Nobody joins it or is renewed on it any more.
    pub(crate) fn retire(&self) {
        self.state.lock().is_retired = true;
    }

    pub(crate) fn keeps_names(&self) -> bool {
        self.key != Key::CONTROL
    }

    /// Retires it, because a server gives no more than `timeout`; false if that was known.
    pub(crate) fn shorten(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        state.is_retired = true;
        state.shortened.replace(timeout).is_none()
    }

    pub(crate) fn shortened(&self) -> Option<Duration> {
        self.state.lock().shortened
    }

    /// A write that was sent at this moment was answered.
    pub(crate) fn answered(&self, sent: BootTime) {
        let mut state = self.state.lock();
        state.anchor = state.anchor.max(sent);
    }

    /// When the last answered write was sent.
    pub(crate) fn anchor(&self) -> BootTime {
        self.state.lock().anchor
    }

    /// Somebody joins it.
    pub(crate) fn used(&self, now: BootTime) {
        self.state.lock().used = now;
    }

    /// How many nodes it had at its last heartbeat.
    pub(crate) fn nodes(&self) -> usize {
        self.state.lock().nodes
    }

    pub(crate) fn last_used(&self) -> BootTime {
        self.state.lock().used
    }

    /// A node may come up late that nobody wants any more.
    pub(crate) fn expect_strays(&self, until: BootTime) {
        let mut state = self.state.lock();
        state.strays_until = state.strays_until.max(until);
    }

    pub(crate) fn strays_until(&self) -> BootTime {
        self.state.lock().strays_until
    }

    /// A heartbeat that is sent from now on. Those who ask at the same time share an answer.
    ///
    /// # Errors
    /// Why there was no answer: then nobody knows, and the anchor stays.
    ///
    /// # Cancel safety
    /// At most a heartbeat is under way, and goes on.
    pub(crate) async fn beat(
        self: &Arc<Self>,
        link: &Arc<Link>,
        keys: &Keys,
        call: Call<'_>,
    ) -> Result<Beat, Failure> {
        self.beat_since(link.now(), link, keys, call).await
    }

    /// As [`Session::beat`]; one that was sent after `since` will do.
    pub(crate) async fn beat_since(
        self: &Arc<Self>,
        since: BootTime,
        link: &Arc<Link>,
        keys: &Keys,
        call: Call<'_>,
    ) -> Result<Beat, Failure> {
        let (session, its_link, keys) = (Arc::clone(self), Arc::clone(link), keys.clone());
        let (op, deadline) = (call.op(), call.first_deadline());
        let beating =
            async move { session.beat_here(since, &its_link, &keys, its_link.until(op, deadline)).await };
        match link.context.io().spawn(beating).await {
            Ok(beat) => beat,
            // The I/O runtime is gone.
            Err(_) => Err(ERRORS.stopped(call.op(), Does::Write).into()),
        }
    }

    /// As [`Session::beat_since`], in the task that polls it.
    async fn beat_here(
        &self,
        since: BootTime,
        link: &Link,
        keys: &Keys,
        call: Call<'_>,
    ) -> Result<Beat, Failure> {
        // A defect for the tests: the client of ZooKeeper has not said that the session is over.
        if leasehold_core::mutant!(ZkLibraryIsBelieved) && !self.is_over() {
            let beats = self.beats.lock().await;
            if let Some(beat) = &*beats {
                return Ok(Beat { sent: link.now(), paths: Arc::clone(&beat.paths) });
            }
        }
        // Whoever is before us has a time limit too.
        let mut last = self.beats.lock().await;
        // An end that is known already is told, whatever was answered before.
        let client = self.client()?;
        if let Some(beat) = last.as_ref().filter(|beat| beat.sent >= since) {
            return Ok(beat.clone());
        }
        let (meta, leases) = (keys.meta(), keys.leases());
        let sent = link.now();
        let asking = async {
            let (proved, paths) = join(prove(&client, &meta), client.list_ephemerals(&leases)).await;
            proved.and(paths)
        };
        let paths = link.send(call, Does::Write, asking).await?;
        // A list is asked for below a path, and compared as a text: `lease2` begins like `lease`.
        let below = format!("{leases}/");
        let paths = paths.into_iter().filter(|path| path.starts_with(&below)).collect();
        let beat = Beat { sent, paths: Arc::new(paths) };
        self.answered(sent);
        self.state.lock().nodes = beat.paths.len();
        *last = Some(beat.clone());
        Ok(beat)
    }

    /// Ends it, with everything that it keeps; waits until that is done, or until `give_up`.
    pub(crate) async fn close(&self, link: &Link, give_up: BootTime) {
        self.retire();
        let client = self.client.lock().take();
        if let Some(client) = client {
            link.hang_up(client, give_up).await;
        }
    }
}

/// Sends the write of a heartbeat at once, ahead of the session's later requests.
pub(crate) fn prove<'a>(
    client: &'a Client,
    meta: &str,
) -> impl Future<Output = Result<(), zookeeper_client::Error>> + use<'a> {
    let mut writer = client.new_multi_writer();
    let sent = writer.add_check_version(meta, -1).map(|()| writer.commit());
    async {
        match sent?.await.map_err(zookeeper_client::Error::from) {
            // The servers have agreed on the answer, whichever it is; without `meta` the nodes are gone, too.
            Ok(_) | Err(zookeeper_client::Error::NoNode) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// A session of this timeout that is shorter than what was asked for.
pub(crate) fn too_short(op: &'static str, given: Duration, asked: Duration) -> Failure {
    let message = format!(
        "the server granted a session timeout of {given:?} instead of {asked:?}: its bounds differ from \
         those of the first server contacted (minSessionTimeout, maxSessionTimeout)"
    );
    ERRORS.refused(op, ErrorKind::ConfigInvalid, message).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_outlives_its_ttl_by_a_tick_and_a_silence() {
        let ms = Duration::from_millis;
        let stock = Slack::of_ensemble(ms(2_000), ms(2_000));
        assert_eq!(stock.session(ms(30_000)), ms(34_000));
        // Its client is silent for less than half of a short ttl.
        assert_eq!(stock.session(ms(2_000)), ms(4_800));
        assert_eq!(Slack::of_ensemble(ms(100), ms(10_000)).session(ms(12_000)), ms(14_100));
        assert_eq!((Slack::NONE.session(ms(777)), Slack::NONE.silence(ms(777))), (ms(777), None));
        for slack in [stock, Slack::of_ensemble(ms(100), ms(300)), Slack::NONE] {
            for session in (2_100..12_000).map(ms) {
                let ttl = slack.ttl(session);
                assert!(slack.session(ttl) <= session, "{ttl:?} needs more than {session:?}");
                assert!(slack.session(ttl + ms(1)) >= session, "{session:?} is enough for more than {ttl:?}");
            }
        }
    }
}
