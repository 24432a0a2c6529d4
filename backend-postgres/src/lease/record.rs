//! Rows of the table, and what they mean.
//!
//! Whether a row still stands, and how long, is said by the server's clock in the statement that reads it. Nothing in
//! a row is trusted: what leasehold did not write is [`ErrorKind::Corrupt`](leasehold_core::ErrorKind::Corrupt) and
//! stays as it is.
//!
//! The `info` of a row that readers hold is `{"label": "readers", "readers": {OWNER: [EXPIRY_US, ACQUIRED_US, INFO]}}`. Every
//! release of leasehold overwrites that column when it ends or replaces a grant, so the list ends with its group. The entry
//! `kept` is no reader: it keeps the name for those that were forced out.

use std::collections::HashMap;
use std::time::Duration;

use leasehold_core::{
    BackendError, Claim, Contention, HolderInfo, HolderView, Inspection, LeaseName, LostCause, OwnerId, Token,
};
use sqlx::Row as _;
use sqlx::postgres::PgRow;

use crate::error::{Does, bad_floor, corrupt, native};

/// Layout of a row.
const FORMAT: i16 = 1;

/// Whole microseconds, rounded up.
pub(crate) fn micros(d: Duration) -> i64 {
    i64::try_from(d.as_nanos().div_ceil(1_000)).unwrap_or(i64::MAX)
}

/// A token, or zero for none.
pub(crate) fn or_zero(token: Option<Token>) -> i64 {
    token.map_or(0, Token::as_i64)
}

/// One name as a statement found it.
#[derive(Clone, Debug)]
pub(crate) struct Look {
    /// The floor of the namespace, where the statement reads it.
    pub(crate) floor: Option<Token>,
    /// The name's row, if it has one.
    pub(crate) row: Option<RowRecord>,
    /// The live entries of its queue, where the statement counts them.
    pub(crate) waiting: Option<u64>,
    /// Whether a release notifies, where the statement reads that.
    pub(crate) is_waited: bool,
    /// Whether the other mode has the name, where the statement reads that. `look.sql` then returns that mode's row.
    pub(crate) is_elsewhere: bool,
}

/// A row that leasehold wrote.
#[derive(Clone, Debug)]
pub(crate) struct RowRecord {
    pub(crate) name: LeaseName,
    pub(crate) owner: Option<OwnerId>,
    pub(crate) token: Token,
    /// Whether it had not run out.
    pub(crate) live: bool,
    /// For ever where its end is infinite.
    remaining: Duration,
    acquired_ms: Option<u64>,
    info: HolderInfo,
    /// Operator and reason of forced releases, by owner in hexadecimal.
    revoked: HashMap<String, (String, String)>,
    /// The unexpired readers, in the order of their grants.
    pub(crate) readers: Vec<(OwnerId, HolderView)>,
    /// Whether their list has the entry `kept`, which can outlast them.
    pub(crate) has_kept_place: bool,
}

#[derive(serde::Deserialize)]
struct Group {
    readers: HashMap<String, (u64, u64, String)>,
}

impl Look {
    /// Reads a row of `look.sql` and its like.
    ///
    /// # Errors
    /// [`ErrorKind::Corrupt`](leasehold_core::ErrorKind::Corrupt).
    pub(crate) fn read(op: &'static str, found: &PgRow) -> Result<Self, BackendError> {
        let floor = floor(op, found)?;
        let present: bool = get(op, found, "present")?;
        let row = if present { Some(RowRecord::read(op, found)?) } else { None };
        let is_waited = found.try_get("waited").unwrap_or(false);
        let is_elsewhere = found.try_get("is_elsewhere").unwrap_or(false);
        Ok(Look { floor, row, waiting: waiting(found), is_waited, is_elsewhere })
    }

    /// Reads a row of `list.sql` for a person. A row that cannot be read has a name all the same, which is taken by
    /// nobody for ever: [`Duration::MAX`].
    ///
    /// # Errors
    /// As [`Look::read`], for a floor that is none, and for a row whose name is no lease name.
    pub(crate) fn listed(op: &'static str, found: &PgRow) -> Result<Inspection, BackendError> {
        let floor = floor(op, found)?;
        match RowRecord::read(op, found) {
            Ok(row) => {
                let name = row.name.clone();
                let (row, waiting) = (Some(row), waiting(found));
                Ok(Look { floor, row, waiting, is_waited: false, is_elsewhere: false }.inspection(name))
            }
            Err(e) => {
                let mut unreadable = Inspection::free(e.name().cloned().ok_or(e)?);
                unreadable.free_in = Some(Duration::MAX);
                Ok(unreadable)
            }
        }
    }

    /// What keeps an asker from the name, if anything does.
    pub(crate) fn contention(&self) -> Option<Contention> {
        let row = self.row.as_ref().filter(|row| row.live)?;
        Some(Contention::new(row.view(), Some(row.remaining)))
    }

    /// The name for a person.
    pub(crate) fn inspection(&self, name: LeaseName) -> Inspection {
        let mut inspection = Inspection::free(name);
        inspection.token_floor = self.floor;
        inspection.waiting = self.waiting;
        if let Some(row) = &self.row {
            inspection.token_floor = self.floor.max(Some(row.token));
            if row.live {
                inspection.holders.extend(row.view());
                inspection.holders.extend(row.readers.iter().skip(1).map(|(_, view)| view.clone()));
                inspection.free_in = Some(row.remaining);
            }
        }
        inspection
    }

    /// Why a grant was not renewed; none when it stands after all.
    pub(crate) fn lost(&self, claim: &Claim) -> Option<LostCause> {
        let Some(row) = &self.row else {
            let detail = "its row is gone: deleted externally, or cleaned up after it expired".to_owned();
            return Some(LostCause::StoreForgot { detail });
        };
        if let Some((by, reason)) = row.revoked.get(&claim.owner.to_hex()) {
            return Some(LostCause::Revoked { by: by.clone(), reason: reason.clone() });
        }
        match row.view() {
            Some(_) if row.live && (row.owner == Some(claim.owner) || row.has_reader(claim.owner)) => None,
            Some(view) if row.live && !has_outlasted(&view, claim) => Some(LostCause::taken(&view)),
            _ => Some(LostCause::ExpiredInStore),
        }
    }
}

impl RowRecord {
    fn read(op: &'static str, found: &PgRow) -> Result<Self, BackendError> {
        let text: String = get(op, found, "name")?;
        let Ok(name) = LeaseName::new(&text) else {
            return Err(corrupt(op, &format!("its name {text:?} is not a valid lease name")));
        };
        RowRecord::fields(op, found, name.clone()).map_err(|e| e.with_name(&name))
    }

    fn fields(op: &'static str, found: &PgRow, name: LeaseName) -> Result<Self, BackendError> {
        let format: i16 = get(op, found, "format")?;
        if format != FORMAT {
            let what = format!("its format is {format} and this version knows {FORMAT}");
            return Err(corrupt(op, &what));
        }
        // Never printed: it may be a capability all the same.
        let owner = |column: &str| match get::<Option<Vec<u8>>>(op, found, column)? {
            None => Ok(None),
            Some(bytes) => {
                let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
                let owner = OwnerId::from_hex(&hex);
                owner.map(Some).ok_or_else(|| corrupt(op, &format!("its {column} is not a valid owner id")))
            }
        };
        let token: i64 = get(op, found, "token")?;
        // A note for people: garbage is none.
        let note = |column| get::<Option<String>>(op, found, column).ok().flatten().unwrap_or_default();
        let revoked = match owner("revoked_owner") {
            Ok(owner) => owner
                .map(|it| (it.to_hex(), (note("revoked_by"), note("revoked_reason"))))
                .into_iter()
                .collect(),
            // Of readers: see `sql/release_reader.sql`.
            Err(_) => serde_json::from_str(&note("revoked_reason")).unwrap_or_default(),
        };
        let info: String = get(op, found, "info")?;
        let remaining: Option<i64> = get(op, found, "remaining_us")?;
        let acquired: Option<i64> = get(op, found, "acquired_ms")?;
        let mut row = RowRecord {
            name,
            owner: owner("owner")?,
            token: Token::try_from(token).map_err(|_| corrupt(op, &format!("its token is {token}")))?,
            live: get(op, found, "live")?,
            remaining: remaining
                .map_or(Duration::MAX, |us| Duration::from_micros(u64::try_from(us).unwrap_or(0))),
            acquired_ms: acquired.and_then(|ms| u64::try_from(ms).ok()),
            // For people only; garbage is nothing.
            info: HolderInfo::from_json(&info),
            revoked,
            readers: Vec::new(),
            has_kept_place: false,
        };
        if let Some(group) = row.live.then(|| serde_json::from_str::<Group>(&info).ok()).flatten() {
            row.has_kept_place = group.readers.contains_key("kept");
            row.readers = row.readers_of(group);
            if row.has_kept_place && row.readers.is_empty() {
                row.owner = None;
            }
        }
        Ok(row)
    }

    fn readers_of(&self, group: Group) -> Vec<(OwnerId, HolderView)> {
        let mut readers: Vec<_> = group.readers.into_iter().collect();
        readers.sort_by_key(|(_, (_, acquired_us, _))| *acquired_us);
        // The row expires with its last reader.
        let last_us = readers.iter().map(|(_, (expiry_us, ..))| *expiry_us).max().unwrap_or(0);
        let views = readers.into_iter().filter_map(|(owner, (expiry_us, acquired_us, info))| {
            let owner = OwnerId::from_hex(&owner)?;
            let mut view = HolderView::new(&owner, self.token);
            view.remaining = Some(self.remaining.checked_sub(Duration::from_micros(last_us - expiry_us))?);
            (view.info, view.acquired_unix_ms) = (HolderInfo::from_json(&info), Some(acquired_us / 1_000));
            view.is_shared = true;
            Some((owner, view))
        });
        views.collect()
    }

    pub(crate) fn has_reader(&self, owner: OwnerId) -> bool {
        self.readers.iter().any(|(reader, _)| *reader == owner)
    }

    /// The holder, or the first reader, as others see it; none when nobody holds the name.
    fn view(&self) -> Option<HolderView> {
        if let Some((_, first)) = self.readers.first() {
            return Some(first.clone());
        }
        let mut view = HolderView::new(&self.owner?, self.token);
        view.info = self.info.clone();
        view.acquired_unix_ms = self.acquired_ms;
        view.remaining = Some(self.remaining);
        Some(view)
    }
}

/// Whether `holder` is a reader that shared the name with `claim`, and so has not taken it from that.
pub(crate) fn has_outlasted(holder: &HolderView, claim: &Claim) -> bool {
    holder.is_shared && Some(holder.token) == claim.token
}

/// One column, whose type is checked: somebody may have altered the table.
pub(crate) fn get<'r, T>(op: &'static str, row: &'r PgRow, column: &str) -> Result<T, BackendError>
where
    T: sqlx::Decode<'r, sqlx::Postgres> + sqlx::Type<sqlx::Postgres>,
{
    row.try_get(column).map_err(|e| native(op, Does::Read, e))
}

fn waiting(found: &PgRow) -> Option<u64> {
    found.try_get::<i64, _>("waiting").ok().map(i64::unsigned_abs)
}

/// The floor of all names; zero is none.
fn floor(op: &'static str, found: &PgRow) -> Result<Option<Token>, BackendError> {
    let floor: Option<i64> = get(op, found, "floor")?;
    match floor.map(u64::try_from) {
        Some(Ok(number)) => Ok(Token::new(number).ok()),
        _ => Err(bad_floor(op)),
    }
}
