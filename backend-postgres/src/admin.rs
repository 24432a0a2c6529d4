//! Operations for people: list, forced release, floors, epoch.
//!
//! One floor serves all names: it is raised, and then whatever may have read the old one is waited for, by a lock that
//! no writer of the table shares. Nobody who is granted a name after the call has returned has a smaller token.
//!
//! Who asks for that lock has every later writer stand behind him, renewals too, and a transaction of a user's
//! ([`crate::xact`]) may keep him waiting for long. So he waits for a moment only, steps aside, and asks again. Lock,
//! raise and commit are one message: a client that is frozen or cut off halfway blocks nobody.

use std::time::Duration;

use leasehold_backend_common::validate;
use leasehold_core::{
    BackendError, ErrorKind, ForceRelease, Inspection, LeaseAdmin, LeaseName, Page, Released, Token,
    async_trait,
};

use crate::backend::PostgresBackend;
use crate::conn::login::Purpose;
use crate::conn::session::Session;
use crate::error::{Does, ERRORS, bad_floor, last_epoch, strange};
use crate::lease::calls::{keep_micros, raised};
use crate::lease::record::{Look, get};
use crate::lease::upkeep::{KEPT_FOR, collect_all};
use crate::statements::{Literal, Statement, in_schema};
use crate::{Mode, SCHEME};

/// Waits for every statement that writes leases and began before; blocks those that come meanwhile. First the table that
/// users' transactions write to: the other one is not blocked while it is waited for.
const BARRIER: &str = "LOCK TABLE leasehold.locks, leasehold.leases IN SHARE ROW EXCLUSIVE MODE";
/// How long one of its locks is waited for at a time: renewals that come meanwhile stand behind it.
const BARRIER_WAIT: Duration = Duration::from_millis(100);
/// Between two tries whoever stood behind has his turn.
const BARRIER_PAUSE: Duration = Duration::from_millis(100);

#[async_trait]
impl LeaseAdmin for PostgresBackend {
    /// A row that leasehold did not write is listed too, as a name without a holder that stays unavailable
    /// for ever ([`Duration::MAX`]): it is never granted, and
    /// [`inspect`](leasehold_core::LeaseBackend::inspect) reports what is wrong with it. A row whose name is
    /// not a valid lease name is skipped, and is an error only if there is nothing else to list.
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        const OP: &str = "list";
        let store = &self.store;
        let limit = page.limit.min(Page::LIMIT_MAX);
        // Beyond every legal name with the prefix.
        let end = format!("{prefix}{}", "\u{10ffff}".repeat(129));
        let mut after = page.after.as_ref().map_or("", LeaseName::as_str).to_owned();
        let (mut found, mut unnamed) = (Vec::new(), None);
        // A page is only short when it is the last one: what is left out is made up for.
        loop {
            let wanted = limit.saturating_sub(found.len());
            let query = || {
                let query = store.statements.list.query().bind(prefix.to_owned()).bind(end.clone());
                // At most a thousand.
                query.bind(after.clone()).bind(wanted as i64)
            };
            let rows = store.call(OP, Does::Read, query).await?;
            for row in &rows {
                match Look::listed(OP, row) {
                    Ok(mut inspection) => {
                        inspection.waiting = store.known_waiters(inspection.waiting);
                        found.push(inspection);
                    }
                    Err(e) => unnamed = Some(e),
                }
            }
            match rows.last().and_then(|row| get::<String>(OP, row, "name").ok()) {
                Some(last) if rows.len() >= wanted && found.len() < limit => after = last,
                _ => break,
            }
        }
        unnamed.filter(|_| found.is_empty()).map_or(Ok(found), Err)
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        const OP: &str = "force_release";
        validate::force_release(SCHEME, request)?;
        let store = &self.store;
        if self.force_by(&store.statements.force_release, request).await? {
            store.evict(store.new_call(OP).continued(), &request.name, None).await;
            return Ok(Released::Released);
        }
        let mut looks = store.look(OP, &[&request.name]).await.map_err(|e| e.with_name(&request.name))?;
        let look = looks.pop().ok_or_else(|| strange(OP, Does::Read))??;
        if look.is_elsewhere && self.force_by(&store.statements.force_elsewhere, request).await? {
            if store.config.mode == Mode::Rows {
                store.end_session(store.new_call(OP).continued(), &request.name, None).await;
            }
            return Ok(Released::Released);
        }
        let row = look.row.as_ref().filter(|row| row.token == request.token);
        let group = row.filter(|row| row.has_kept_place || !row.readers.is_empty());
        let meant = group.and_then(|group| match &request.fingerprint {
            Some(meant) => group.readers.iter().find(|(_, it)| it.fingerprint == *meant).map(|it| Some(it.0)),
            None => Some(None),
        });
        if let Some(reader) = meant {
            let query = || {
                let query = store.statements.force_readers.query().bind(request.name.as_str().to_owned());
                let query = query.bind(reader.map(|reader| reader.as_bytes().to_vec()));
                let query = query.bind(keep_micros(request.keep_for)).bind(store.channel.clone());
                query.bind(request.token.as_i64()).bind(text(&request.by)).bind(text(&request.reason))
            };
            let ended = store.call(OP, Does::Write, query).await.map_err(|e| e.with_name(&request.name))?;
            return Ok(if ended.is_empty() { Released::AlreadyReleased } else { Released::Released });
        }
        // With another token; or nobody holds it, and it is kept after another one.
        Ok(match look.contention() {
            Some(seen) => Released::NotHeld { by: seen.holder },
            None => Released::AlreadyReleased,
        })
    }

    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        // One floor serves all names: raising it for all is raising it for one.
        let _ = name;
        const OP: &str = "raise_floor";
        let raise = self.store.statements.raise_floor.with(&[Literal::Token(token)]);
        let rows = self.behind_barrier(OP, &raise).await?;
        raised(OP, &rows)
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        const OP: &str = "raise_epoch";
        let rows = self.behind_barrier(OP, &self.store.statements.raise_epoch.with(&[])).await?;
        let Some(row) = rows.first() else {
            // Either there is no floor to raise, or it is in the last epoch.
            let version = || self.store.statements.version.query();
            let rows = self.store.call(OP, Does::Read, version).await?;
            let has_floor = rows.iter().any(|row| {
                let pair =
                    || Ok::<_, BackendError>((get::<String>(OP, row, "key")?, get::<i64>(OP, row, "value")?));
                pair().is_ok_and(|(key, value)| key == "floor" && value >= 0)
            });
            return Err(if has_floor { last_epoch(OP) } else { bad_floor(OP) });
        };
        let epoch: i64 = get(OP, row, "epoch")?;
        u64::try_from(epoch).map_err(|_| strange(OP, Does::Write))
    }

    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        collect_all(&self.store, KEPT_FOR).await
    }

    async fn count_names(&self, enough: u64) -> Result<Option<u64>, BackendError> {
        const OP: &str = "count";
        let (store, limit) = (&self.store, i64::try_from(enough).unwrap_or(i64::MAX));
        let query = || store.statements.count_names.query().bind(limit);
        let rows = store.call(OP, Does::Read, query).await?;
        let row = rows.first().ok_or_else(|| strange(OP, Does::Read))?;
        Ok(Some(get::<i64>(OP, row, "names")?.unsigned_abs()))
    }

    /// Needs `DELETE` on the table `fence`, which the roles of earlier releases lack.
    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        const OP: &str = "forget_fenced";
        let store = &self.store;
        let text = store.statements.fence_forget.with(&[Literal::Name(name), Literal::Token(mark)]);
        let run = async |session: &mut Session| {
            let mut answer = session.run_to_commit(OP, &text).await;
            // A role may have all the grants that an earlier release printed.
            if let Err(failure) = &mut answer
                && failure.error.kind() == ErrorKind::PermissionDenied
            {
                let schema = store.config.namespace.as_str();
                let message = format!(
                    "this role may not remove high-water marks; nothing was changed. Use the tables' owner, or grant \
                     DELETE on {schema}.fence, as `leasehold init --print --role ROLE` shows"
                );
                failure.error = ERRORS.refused(OP, ErrorKind::PermissionDenied, message);
            }
            answer
        };
        let rows = store.with_session(store.new_call(OP), Does::Write, Purpose::Calls, run).await;
        Ok(!rows.map_err(|e| e.with_name(name))?.is_empty())
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        crate::schema::prepare("prepare", &self.store).await
    }

    async fn probe(&self) -> Result<(), BackendError> {
        let store = &self.store;
        let query = || store.statements.version.query();
        store.call("probe", Does::Read, query).await.map(drop)
    }
}

impl PostgresBackend {
    /// Runs `force_release.sql` on one of the tables, and returns whether it has ended a grant.
    async fn force_by(&self, statement: &Statement, request: &ForceRelease) -> Result<bool, BackendError> {
        const OP: &str = "force_release";
        let store = &self.store;
        let query = || {
            let query = statement.query().bind(request.name.as_str().to_owned());
            let query = query.bind(request.token.as_i64()).bind(keep_micros(request.keep_for));
            let by = request.needs_note.then(|| text(&request.by));
            let query = query.bind(store.channel.clone()).bind(by).bind(text(&request.reason));
            query.bind(request.fingerprint.is_some())
        };
        let rows = store.call(OP, Does::Write, query).await.map_err(|e| e.with_name(&request.name))?;
        get::<i64>(OP, rows.first().ok_or_else(|| strange(OP, Does::Write))?, "ended").map(|ended| ended > 0)
    }

    /// Runs a statement that raises the floor, in one transaction with the lock that waits for all others. Where somebody's
    /// transaction stands in the way, it is tried again until the time of the call is over.
    pub(crate) async fn behind_barrier(
        &self,
        op: &'static str,
        statement: &str,
    ) -> Result<Vec<sqlx::postgres::PgRow>, BackendError> {
        let store = &self.store;
        let call = store.new_call(op);
        // Two tables and a row are locked within the time of a call.
        let wait = BARRIER_WAIT.min(store.config.op_timeout / 4);
        let wait_ms = wait.as_millis().max(1);
        let barrier = in_schema(BARRIER, &store.config.namespace);
        // The statement takes its snapshot after the lock: it sees what was waited for.
        let text = format!("SET LOCAL lock_timeout = '{wait_ms}ms'; {barrier}; {statement}");
        store
            .with_session(call, Does::Write, Purpose::Calls, async |session: &mut Session| {
                loop {
                    let answer = session.run_to_commit(op, &text).await;
                    let again = store.now() + BARRIER_PAUSE;
                    match answer {
                        Err(failure) if failure.retried && again + wait * 3 < call.first_deadline() => {
                            store.context.sleep_until(again).await;
                        }
                        answer => return answer,
                    }
                }
            })
            .await
    }
}

/// Text that PostgreSQL can keep: it has no room for NUL.
fn text(given: &str) -> String {
    given.replace('\0', "")
}
