//! Reads lease rows, and changes them by compare-and-swap.

use std::collections::HashSet;

use leasehold_core::{BootTime, HolderInfo, Inspection, LeaseName, OwnerId, Record, Token, Write};
use sqlx::Row as _;
use sqlx::postgres::PgRow;

use crate::error::Error;
use crate::pool::{Connection, Pool};
use crate::{Bug, SqlBackend};

const READ: &str = "
    SELECT now_us($2, $3) AS now_us, now_us() AS clock_us, n.floor, n.version AS namespace_version, l.*
      FROM namespaces n
     CROSS JOIN unnest($4::text[]) WITH ORDINALITY AS wanted (key, place)
      LEFT JOIN leases l ON l.namespace = n.id AND l.key = wanted.key
     WHERE n.id = $1
     ORDER BY wanted.place";

/// Writes each row unless it has changed or expired since it was read, or the namespace has changed. The shared lock
/// makes `raise_floor` wait for a grant that has passed this check.
const SWAP: &str = "
    WITH n AS (SELECT id FROM namespaces WHERE id = $1 AND version = coalesce($4, version) FOR SHARE)
    INSERT INTO leases AS l
    SELECT n.id, w.*
      FROM n, unnest($6::text[], $7::text[], $8::bigint[], $9::text[], $10::bigint[], $11::bigint[], $12::bigint[],
                     $13::text[], $14::bigint[], $15::text[], $16::text[], $17::text[]) AS w
        ON CONFLICT (namespace, key) DO UPDATE
       SET version = l.version + 1, owner = excluded.owner, token = excluded.token, expires_us = excluded.expires_us,
           acquired_ms = excluded.acquired_ms, info = excluded.info, read_us = excluded.read_us,
           revoked_owner = excluded.revoked_owner, revoked_by = excluded.revoked_by,
           revoked_reason = excluded.revoked_reason
     WHERE $5 OR (l.version + 1 = excluded.version
                  AND (l.expires_us <= excluded.read_us OR l.expires_us > now_us($2, $3)))
    RETURNING key";

const LOCK: &str = "SELECT FROM leases WHERE namespace = $1 AND key = ANY($2) ORDER BY key FOR UPDATE";

/// The row of a name, with the time and the floor at which it was read.
#[derive(Clone)]
pub(crate) struct Row {
    pub(crate) name: LeaseName,
    /// Zero if there is no row.
    pub(crate) version: i64,
    pub(crate) record: Option<Record>,
    pub(crate) revoked: Option<Revoked>,
    /// When the row was last written.
    pub(crate) written: BootTime,
    /// The time that expiry follows.
    pub(crate) now: BootTime,
    /// The time that tokens are made from.
    pub(crate) clock_us: u64,
    pub(crate) floor: Option<Token>,
    namespace_version: i64,
}

/// Whose grant was forcibly released, by whom and why.
#[derive(Clone)]
pub(crate) struct Revoked {
    pub(crate) owner: OwnerId,
    pub(crate) by: String,
    pub(crate) reason: String,
}

/// What a write compares. Anything but `All` is a bug.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    All,
    NotTheRow,
    NotTheFloor,
    /// The statement compares everything, and the caller assumes that it succeeded.
    ResultIgnored,
}

/// The result of a call, and the write that must succeed before it is returned.
pub(crate) type Decision<T> = (T, Option<(Row, Check)>);

fn time(micros: i64) -> BootTime {
    BootTime::from_nanos((micros as u64).saturating_mul(1_000))
}

impl Row {
    /// Decodes the columns of [`READ`].
    pub(crate) fn decode(name: LeaseName, row: &PgRow) -> Result<Self, Error> {
        let number = |column| row.try_get::<Option<i64>, _>(column).map(Option::unwrap_or_default);
        let text = |column| row.try_get::<Option<String>, _>(column).map(Option::unwrap_or_default);
        let owner = |column| match &*text(column)? {
            "" => Ok(None),
            hex => OwnerId::from_hex(hex).map(Some).ok_or(Error::Corrupt(column)),
        };
        let token = |column| match number(column)? {
            0 => Ok(None),
            value => Token::try_from(value).map(Some).map_err(|_| Error::Corrupt(column)),
        };
        let record = match token("token")? {
            None => None,
            Some(token) => Some(Record {
                owner: owner("owner")?,
                token,
                expires: time(number("expires_us")?),
                acquired_unix_ms: number("acquired_ms")? as u64,
                info: HolderInfo::from_json(&text("info")?),
            }),
        };
        let (by, reason) = (text("revoked_by")?, text("revoked_reason")?);
        Ok(Row {
            name,
            version: number("version")?,
            record,
            revoked: owner("revoked_owner")?.map(|owner| Revoked { owner, by, reason }),
            written: time(number("read_us")?),
            now: time(number("now_us")?),
            clock_us: number("clock_us")? as u64,
            floor: token("floor")?,
            namespace_version: number("namespace_version")?,
        })
    }

    /// The row after `write`; `None` if there is nothing to write.
    pub(crate) fn after(self, write: Write) -> Option<Self> {
        let record = match write {
            Write::Nothing => return None,
            Write::Put(record) => record,
            Write::Remove(token) => {
                let info = HolderInfo::default();
                Record { owner: None, token, expires: BootTime::ZERO, acquired_unix_ms: 0, info }
            }
        };
        Some(Row { record: Some(record), ..self })
    }

    pub(crate) fn live(&self) -> Option<&Record> {
        self.record.as_ref().filter(|record| record.is_live(self.now))
    }

    pub(crate) fn inspection(&self) -> Inspection {
        Record::inspect(self.record.as_ref(), &self.name, self.now, self.floor)
    }
}

impl SqlBackend {
    /// [`Check::All`], unless `bug` is on.
    pub(crate) fn check_unless(&self, bug: Bug) -> Check {
        if self.has(bug) { Check::NotTheRow } else { Check::All }
    }

    /// One row for each name, in the same order.
    pub(crate) async fn read(
        &self,
        connection: &mut Connection<'_>,
        names: &[&LeaseName],
    ) -> Result<Vec<Row>, Error> {
        let keys: Vec<String> = names.iter().map(|name| self.key(name)).collect();
        let rows = connection.fetch(self.timed_query(READ).bind(keys)).await?;
        if rows.len() != names.len() {
            return Err(Error::Corrupt("namespace"));
        }
        names.iter().zip(&rows).map(|(name, row)| Row::decode((*name).clone(), row)).collect()
    }

    /// Writes rows that were read together and have the same check. Returns the keys of those that were written.
    async fn swap(
        &self,
        connection: &mut Connection<'_>,
        writes: &[(Row, Check)],
    ) -> Result<HashSet<String>, Error> {
        fn column<T>(writes: &[(Row, Check)], of: impl Fn(&Row) -> T) -> Vec<T> {
            writes.iter().map(|(row, _)| of(row)).collect()
        }
        let Some((first, check)) = writes.first() else { return Ok(HashSet::new()) };
        let keys = column(writes, |row| self.key(&row.name));
        let numbers = |of: fn(&Record) -> u64| column(writes, |row| row.record.as_ref().map_or(0, of) as i64);
        let revoked = |of: fn(&Revoked) -> String| column(writes, |row| row.revoked.as_ref().map(of));
        let query = self
            .timed_query(SWAP)
            .bind((*check != Check::NotTheFloor).then_some(first.namespace_version))
            .bind(*check == Check::NotTheRow)
            .bind(keys.clone())
            .bind(column(writes, |row| row.name.as_str().to_owned()))
            .bind(column(writes, |row| row.version + 1))
            .bind(column(writes, |row| Some(row.record.as_ref()?.owner?.to_hex())))
            .bind(numbers(|record| record.token.get()))
            .bind(numbers(|record| record.expires.as_nanos().div_ceil(1_000)))
            .bind(numbers(|record| record.acquired_unix_ms))
            .bind(column(writes, |row| row.record.as_ref().map(|r| r.info.to_json()).unwrap_or_default()))
            .bind(column(writes, |row| row.now.as_micros() as i64))
            .bind(revoked(|revoked| revoked.owner.to_hex()))
            .bind(revoked(|revoked| revoked.by.clone()))
            .bind(revoked(|revoked| revoked.reason.clone()));
        let written = connection.fetch(query).await?;
        if *check == Check::ResultIgnored {
            return Ok(keys.into_iter().collect());
        }
        written.iter().map(|row| Ok(row.try_get(0)?)).collect()
    }

    /// Reads the rows of `names`, calls `decide` with each index and row, and writes what it returns. A name whose
    /// write loses a race is read again, until the call times out.
    pub(crate) async fn change_all<T: Send>(
        &self,
        pool: &Pool,
        names: &[&LeaseName],
        decide: impl Fn(usize, Row) -> Decision<T> + Send + Sync,
    ) -> Result<Vec<T>, Error> {
        let mut connection = pool.get().await?;
        if self.has(Bug::TransactionStaysOpen) {
            let keys: Vec<String> = names.iter().map(|name| self.key(name)).collect();
            connection.begin().await?;
            connection.fetch(self.query(LOCK).bind(keys)).await?;
        }
        let mut results: Vec<Option<T>> = names.iter().map(|_| None).collect();
        loop {
            let open: Vec<usize> = (0..names.len()).filter(|at| results[*at].is_none()).collect();
            if open.is_empty() {
                connection.commit().await?;
                return Ok(results.into_iter().flatten().collect());
            }
            let open_names: Vec<&LeaseName> = open.iter().map(|at| names[*at]).collect();
            let rows = self.read(&mut connection, &open_names).await?;
            let (mut writes, mut pending, mut keys) = (Vec::new(), Vec::new(), HashSet::new());
            for (at, row) in open.into_iter().zip(rows) {
                match decide(at, row) {
                    (result, None) => results[at] = Some(result),
                    // A statement cannot write a row twice, so a repeated name waits for the next round.
                    (result, Some(write)) if keys.insert(self.key(names[at])) => {
                        writes.push(write);
                        pending.push((at, result));
                    }
                    _ => {}
                }
            }
            let written = self.swap(&mut connection, &writes).await?;
            for (at, result) in pending {
                results[at] = written.contains(&self.key(names[at])).then_some(result);
            }
        }
    }

    /// As [`SqlBackend::change_all`], for one name.
    pub(crate) async fn change<T: Send>(
        &self,
        name: &LeaseName,
        decide: impl Fn(Row) -> Decision<T> + Send + Sync,
    ) -> Result<T, Error> {
        Ok(self.change_all(&self.calls, &[name], |_, row| decide(row)).await?.remove(0))
    }
}
