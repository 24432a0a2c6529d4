//! All sessions of a backend. Each is a connection, so there are as few as possible:
//!
//! * Names of one ttl share a session, up to [`PATH_BYTES_MAX`]. Further names go to further sessions, the lanes of that ttl.
//! * Calls that keep no name borrow one of those sessions. The control session exists only while there is none to borrow.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::reconnect::of_attempt;
use leasehold_core::{BackendError, BootTime, ErrorKind, events};
use parking_lot::Mutex;

use crate::SCHEME;
use crate::conn::link::{Link, Wanted};
use crate::conn::session::{Key, Session, Slack, too_short};
use crate::error::{Does, ERRORS};

/// Most sessions at a time: each is a connection, and a server takes only so many of a host.
const CLASSES_MAX: usize = 64;
/// Most bytes of node paths on one session. The servers write all paths of a session that ends into one transaction, and cannot
/// replicate it or restart once that exceeds what `jute.maxbuffer` (1 MiB) lets them read.
const PATH_BYTES_MAX: usize = 512 * 1024;
/// A shorter session is not borrowed: its client gives up on a slow reply too soon.
const BORROWED_MIN: Duration = Duration::from_secs(2);

/// Room for one node in a lane, reserved before the node is created and for as long as it may exist.
#[derive(Debug)]
pub(crate) struct Seat {
    pub(crate) key: Key,
    class: Arc<Class>,
    bytes: usize,
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.class.path_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The session of one key, if there is one.
#[derive(Debug, Default)]
struct Class {
    /// The sum of its seats.
    path_bytes: AtomicUsize,
    session: Mutex<Option<Arc<Session>>>,
    /// Held by whoever makes the next one.
    making: tokio::sync::Mutex<()>,
}

impl Class {
    /// The session, if names on it may go on.
    fn join(&self, now: BootTime) -> Option<Arc<Session>> {
        let slot = self.session.lock();
        let session = slot.as_ref().filter(|session| session.is_kept())?;
        session.used(now);
        Some(Arc::clone(session))
    }

    /// Makes the next session, unless somebody else just did.
    async fn make(
        &self,
        link: &Link,
        key: Key,
        ttl: Duration,
        slack: Slack,
        call: Call<'_>,
    ) -> Result<Arc<Session>, BackendError> {
        let op = call.op();
        // Whoever is before us has a time limit too.
        let _making = self.making.lock().await;
        if let Some(session) = self.join(link.now()) {
            return Ok(session);
        }
        let keeps_names = key != Key::CONTROL;
        let timeout = slack.session(ttl);
        let silence = slack.silence(ttl).filter(|_| keeps_names);
        let sent = link.now();
        let client =
            link.connect(Wanted { timeout, silence, is_detached: false }, call).await.map_err(of_attempt)?;
        let given = client.session_timeout();
        if given < timeout && keeps_names {
            return Err(too_short(op, given, timeout).into_error(op));
        }
        let granted = given.saturating_sub(timeout.saturating_sub(ttl));
        let session = Arc::new(Session::new(client, key, granted, sent).with_nodelay(link));
        let mut slot = self.session.lock();
        // [`Pool::close`] comes after the store was marked as closed: it finds this session, or we find the mark.
        link.refuse_closed(op)?;
        let before = slot.replace(Arc::clone(&session));
        drop(slot);
        if before.is_some() {
            events::reconnected(SCHEME, "a session");
        }
        Ok(session)
    }
}

#[derive(Debug)]
pub(crate) struct Pool {
    classes: Mutex<HashMap<Key, Arc<Class>>>,
    slack: Slack,
    /// The ttl of the session that keeps no name: the longest that the servers have sessions for.
    control: Duration,
}

impl Pool {
    /// With the control session, which is as long as the servers give.
    pub(crate) fn new(slack: Slack, session: Session) -> Self {
        let control = slack.ttl(session.timeout);
        let class = Class { session: Mutex::new(Some(Arc::new(session))), ..Class::default() };
        Pool { classes: Mutex::new(HashMap::from([(Key::CONTROL, Arc::new(class))])), slack, control }
    }

    pub(crate) fn slack(&self) -> Slack {
        self.slack
    }

    fn class(&self, op: &'static str, key: Key) -> Result<Arc<Class>, BackendError> {
        let mut classes = self.classes.lock();
        if classes.len() >= CLASSES_MAX && !classes.contains_key(&key) {
            // Whoever is about to make a session has the class, too.
            classes.retain(|_, class| Arc::strong_count(class) > 1 || class.session.lock().is_some());
            if classes.len() >= CLASSES_MAX {
                let message = format!(
                    "this client has {CLASSES_MAX} sessions already, one for each ttl and for each {} KiB of node paths (jute.maxbuffer): use fewer ttls, fewer leases or shorter names",
                    PATH_BYTES_MAX / 1024
                );
                return Err(ERRORS.refused(op, ErrorKind::Unavailable, message));
            }
        }
        Ok(Arc::clone(classes.entry(key).or_default()))
    }

    /// Reserves room for a path of this length in the first lane of this ttl that has it.
    pub(crate) fn seat(
        &self,
        op: &'static str,
        ttl: Duration,
        path_len: usize,
    ) -> Result<Arc<Seat>, BackendError> {
        // A path is serialized with its length.
        let bytes = path_len + size_of::<i32>();
        let mut key = Key { ttl_ms: millis(ttl), lane: 0 };
        loop {
            let class = self.class(op, key)?;
            let add = |used: usize| Some(used + bytes).filter(|used| *used <= PATH_BYTES_MAX);
            if class.path_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok() {
                return Ok(Arc::new(Seat { key, class, bytes }));
            }
            key.lane += 1;
        }
    }

    /// The session of this key.
    ///
    /// # Errors
    /// Why there is none. Nothing is left behind but a session without nodes, which is closed when nobody uses it.
    pub(crate) async fn join(
        &self,
        link: &Arc<Link>,
        key: Key,
        call: Call<'_>,
    ) -> Result<Arc<Session>, BackendError> {
        self.session(link, key, Duration::from_millis(key.ttl_ms), call).await
    }

    /// A session for calls that keep no name.
    pub(crate) async fn control(
        &self,
        link: &Arc<Link>,
        call: Call<'_>,
    ) -> Result<Arc<Session>, BackendError> {
        let Some(session) = self.borrowable() else {
            return self.session(link, Key::CONTROL, self.control, call).await;
        };
        session.used(link.now());
        drop(self.take_control());
        Ok(session)
    }

    /// An open session of leases that can serve other calls too.
    pub(crate) fn borrowable(&self) -> Option<Arc<Session>> {
        let sessions = self.sessions().into_iter();
        let sessions = sessions.filter(|it| it.keeps_names() && it.timeout >= BORROWED_MIN && it.is_kept());
        sessions.max_by_key(|session| (session.timeout, std::cmp::Reverse(session.key.lane)))
    }

    /// Takes the control session out. It closes when the calls that use it have ended.
    fn take_control(&self) -> Option<Arc<Session>> {
        let class = self.classes.lock().get(&Key::CONTROL).cloned()?;
        class.session.lock().take()
    }

    /// Closes the sessions that no node and no call uses.
    pub(crate) fn close_unused(&self, now: BootTime) {
        for class in self.classes.lock().values() {
            drop(
                class
                    .session
                    .lock()
                    .take_if(|session| Arc::strong_count(session) == 1 && session.strays_until() <= now),
            );
        }
    }

    /// The longest timeout of the sessions that keep names. A retired one counts: its leases rely on it until they have moved.
    pub(crate) fn longest_timeout(&self) -> Option<Duration> {
        let sessions = self.sessions().into_iter();
        sessions
            .filter(|session| session.keeps_names() && !session.is_over())
            .map(|session| session.timeout)
            .max()
    }

    async fn session(
        &self,
        link: &Arc<Link>,
        key: Key,
        ttl: Duration,
        call: Call<'_>,
    ) -> Result<Arc<Session>, BackendError> {
        let class = self.class(call.op(), key)?;
        if let Some(session) = class.join(link.now()) {
            return Ok(session);
        }
        let replaces_control = key != Key::CONTROL && self.slack.session(ttl) >= BORROWED_MIN;
        if replaces_control && let Some(control) = self.take_control().and_then(Arc::into_inner) {
            // Closed first, so that the server counts one connection at a time.
            let now = link.now();
            control.close(link, now + call.first_deadline().since(now) / 4).await;
        }
        // On the I/O thread: a caller that is not polled any more would keep the session from everybody.
        let (its_link, slack, op, deadline) =
            (Arc::clone(link), self.slack, call.op(), call.first_deadline());
        let making =
            async move { class.make(&its_link, key, ttl, slack, its_link.until(op, deadline)).await };
        // An error means that the I/O runtime is gone.
        let made = Call::new(&link.pace)
            .follow(link.context.io().spawn(making))
            .await
            .map_err(|_| ERRORS.stopped(call.op(), Does::Read))?;
        if self.borrowable().is_some() {
            drop(self.take_control());
        }
        made
    }

    /// The sessions that are there.
    pub(crate) fn sessions(&self) -> Vec<Arc<Session>> {
        self.classes.lock().values().filter_map(|class| class.session.lock().clone()).collect()
    }

    /// Ends all sessions of a store that was marked as closed, and waits for those that are being made, which find the
    /// mark; until `give_up`.
    pub(crate) async fn close(&self, link: &Link, give_up: BootTime) {
        let classes: Vec<Arc<Class>> = self.classes.lock().drain().map(|(_, class)| class).collect();
        let closing = classes.iter().map(|class| async {
            let session = class.session.lock().take();
            if let Some(session) = session {
                session.close(link, give_up).await;
            }
            link.context.timeout_at(give_up, class.making.lock()).await;
        });
        join_all(closing).await;
    }

    /// Takes a session out that nobody has joined since `before`; none when somebody has.
    pub(crate) fn take_idle(&self, session: &Arc<Session>, before: BootTime) -> Option<Arc<Session>> {
        if !session.keeps_names() {
            return None;
        }
        let class = self.classes.lock().get(&session.key).cloned()?;
        let is_idle = |found: &mut Arc<Session>| Arc::ptr_eq(found, session) && found.last_used() <= before;
        class.session.lock().take_if(is_idle)
    }
}

/// Whole milliseconds, rounded up.
pub(crate) fn millis(d: Duration) -> u64 {
    u64::try_from(d.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX - 1)
}
