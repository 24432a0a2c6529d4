//! The record of a migration, and how it is changed by one coordinator at a time.
//!
//! It is a value of the source's own [`FencedStore`], under a reserved name, and a change is fenced as any other
//! write: 1 choose a number larger than every one seen · 2 *advance* the mark to it, which shuts out all smaller ones ·
//! 3 read · 4 decide · 5 write under that number. Whoever advanced the mark in between makes step 5 stale. So the
//! number is the record's version, and the write a compare-and-set on it, on every store that has fenced values, and on
//! one that grants no leases any more.

use serde::{Deserialize, Serialize};

use super::stage::{Phase, Stage};
use crate::{BackendError, ErrorKind, Fenced, FencedStore, FencedValue, LeaseName, Token};

/// What every name begins with that a migration keeps for itself.
pub const RESERVED: &str = "leasehold:migration";

/// A name below [`RESERVED`].
pub fn reserved(what: &str) -> LeaseName {
    LeaseName::new(format!("{RESERVED}:{what}")).unwrap_or_else(|_| Place::name())
}

/// Which part of the record: a store may be the source of one move and the target of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// In the source: where the fleet is.
    Out,
    /// In the target: whether the move is final.
    In,
}

impl Part {
    const fn key(self) -> &'static str {
        match self {
            Part::Out => "out",
            Part::In => "in",
        }
    }
}

/// The record of a migration. Its JSON is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationRecord {
    /// Of this layout. A larger one is a newer version's and is refused.
    pub format: u32,
    /// How far the move is; in the target, [`Stage::Draining`] says that the source was sealed, and
    /// [`Stage::Target`] that it is final.
    pub stage: Stage,
    /// Before [`Stage::Target`], every grant by the target alone is in a later epoch. At that stage the target grants tokens
    /// of this epoch, or of a later one.
    pub epoch: u64,
    /// Which source it is, for ever: the same in both parts, so that two moves from one store, or to one, are not taken
    /// for each other.
    #[serde(default)]
    pub id: String,
    /// Which target it is, for ever: the same in both parts. A former target of the same source has another one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub target: String,
    /// The stores were paired by `prepare`, and the migration was not aborted since.
    #[serde(default, rename = "prepared", skip_serializing_if = "std::ops::Not::not")]
    pub is_prepared: bool,
}

/// Hexadecimal digits of each store's identity in a migration id.
const ID_DIGITS: usize = 8;

impl MigrationRecord {
    const FORMAT: u32 = 1;

    /// A record of the source `id` that is not paired with a target.
    pub fn new(stage: Stage, epoch: u64, id: &str) -> Self {
        MigrationRecord {
            format: Self::FORMAT,
            stage,
            epoch,
            id: id.to_owned(),
            target: String::new(),
            is_prepared: false,
        }
    }

    /// The same migration at another stage. Returning to the source ends the pairing.
    pub fn at(&self, stage: Stage, epoch: u64) -> Self {
        let is_prepared = self.is_prepared && stage != Stage::Source;
        MigrationRecord { stage, epoch, is_prepared, ..self.clone() }
    }

    /// The id in a migration's URL: the start of the source's identity, then of the target's.
    pub fn migration_id(&self) -> String {
        [&self.id, &self.target].into_iter().flat_map(|id| id.chars().take(ID_DIGITS)).collect()
    }

    /// Whether `migration_id` names this record's source, with any target.
    pub fn has_source_of(&self, migration_id: &str) -> bool {
        migration_id.get(..ID_DIGITS).is_some_and(|source| self.id.starts_with(source))
    }

    /// Whether the migration is prepared or started, and not finished.
    pub fn is_unfinished(&self) -> bool {
        self.stage.phase() == Phase::Both || (self.stage == Stage::Source && self.is_prepared)
    }

    /// Whether this record of the source can belong to the same run as the target's. A finished migration back resets the
    /// source's record first, and keeps its epoch.
    pub fn is_before(&self, there: &Self) -> bool {
        self.stage != Stage::Source || self.epoch < there.epoch
    }

    /// Whether both name the same two stores.
    pub fn is_pair_of(&self, other: &Self) -> bool {
        (&self.id, &self.target) == (&other.id, &other.target)
    }

    /// The floor of grants in the target alone; none while there is a way back.
    pub fn floor(&self) -> Option<Token> {
        let epoch = match self.stage {
            Stage::Draining => self.epoch.saturating_add(1),
            Stage::Target => self.epoch,
            Stage::Source | Stage::Both | Stage::Sealed | Stage::Opening => return None,
        };
        Token::from_parts(epoch, 0).ok()
    }

    fn parse(backend: &'static str, bytes: &[u8]) -> Result<Self, BackendError> {
        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }
        let message = match serde_json::from_slice::<Format>(bytes) {
            Ok(Format { format: Self::FORMAT }) => match serde_json::from_slice::<MigrationRecord>(bytes) {
                Ok(record) => return Ok(record),
                Err(_) => "the record of the migration is damaged; nothing was changed. No command repairs it: find out what wrote to the store".to_owned(),
            },
            Ok(Format { format }) => format!(
                "the record of the migration has format {format}, and this version knows {}; nothing was changed. Use the newer version",
                Self::FORMAT
            ),
            Err(_) => "the stored value is not a migration record; nothing was changed. Find out what wrote to \
                 the store".to_owned(),
        };
        // why: it was only read.
        Err(BackendError::refusal(ErrorKind::Corrupt, backend, "migrate", message))
    }
}

/// The place of the record in one store.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    /// The store's fenced values.
    pub store: &'a dyn FencedStore,
    /// The store's name in errors.
    pub backend: &'static str,
    /// The part that this store keeps.
    pub part: Part,
}

/// A change under way: the record as it was when everybody else was shut out.
#[derive(Debug)]
pub struct Change {
    version: Token,
    /// None if the store has no record yet.
    pub record: Option<MigrationRecord>,
}

/// The low bits of a version are drawn, so that two coordinators do not choose the same one.
const DRAWN_BITS: u32 = 32;
/// Tries of a coordinator that meets others.
const TRIES_MAX: usize = 16;

impl Place<'_> {
    /// The name that the record is a fenced value of.
    pub fn name() -> LeaseName {
        LeaseName::new(RESERVED).unwrap_or_else(|_| unreachable!("the name is a legal constant"))
    }

    /// The record as it is now.
    pub async fn read(&self) -> Result<Option<MigrationRecord>, BackendError> {
        self.value().await?.map(|value| MigrationRecord::parse(self.backend, &value.value)).transpose()
    }

    async fn value(&self) -> Result<Option<FencedValue>, BackendError> {
        self.store.get(&Self::name(), self.part.key()).await.map_err(without_advice)
    }

    async fn advance(&self, version: Token) -> Result<Fenced, BackendError> {
        self.store.advance(&Self::name(), version).await.map_err(without_advice)
    }

    /// Shuts out every coordinator that began earlier, and reads the record.
    pub async fn begin(&self) -> Result<Change, BackendError> {
        let mut highest = self.value().await?.map(|value| value.token);
        for _ in 0..TRIES_MAX {
            let version = self.after(highest)?;
            match self.advance(version).await? {
                Fenced::Accepted => return Ok(Change { version, record: self.read().await? }),
                Fenced::Stale(stale) => highest = Some(stale.highest),
            }
        }
        Err(self.beaten())
    }

    fn after(&self, highest: Option<Token>) -> Result<Token, BackendError> {
        let round = highest.map_or(0, |token| token.get() >> DRAWN_BITS) + 1;
        Token::new(round << DRAWN_BITS | u64::from(crate::types::owner::unique_u64() as u32)).map_err(|e| {
            // why: nothing was sent.
            BackendError::refusal(ErrorKind::TokenRegression, self.backend, "migrate", e.to_string())
        })
    }

    /// Fails if somebody else has begun since `change` did.
    pub async fn confirm(&self, change: &Change) -> Result<(), BackendError> {
        self.advance(change.version).await?.accepted().map_err(|_| self.beaten())
    }

    /// Writes the record, unless somebody else has begun meanwhile. One change writes once.
    pub async fn commit(&self, change: Change, record: &MigrationRecord) -> Result<(), BackendError> {
        self.put_beside(&change, self.part.key(), &serde_json::to_vec(record).unwrap_or_default()).await
    }

    /// Writes a value under the record's name, unless another coordinator has begun since `change` did.
    pub async fn put_beside(&self, change: &Change, key: &str, value: &[u8]) -> Result<(), BackendError> {
        let answer =
            self.store.put(&Self::name(), key, value, change.version).await.map_err(without_advice)?;
        answer.accepted().map_err(|_| self.beaten())
    }

    fn beaten(&self) -> BackendError {
        let message = "another coordinator is changing this migration; this step was not taken. Check the status, then retry";
        // why: the store refused the write.
        BackendError::refusal(ErrorKind::Unavailable, self.backend, "migrate", message)
    }
}

/// A store advises to delete a damaged key and to raise the epoch. For this record that would reopen a sealed store, so only
/// the first clauses of its message are kept: which store it is, and what it found.
fn without_advice(error: BackendError) -> BackendError {
    if error.kind() != ErrorKind::Corrupt {
        return error;
    }
    let found = error.message().split([':', ';']).take(2).collect::<Vec<_>>().join(":");
    let message = format!(
        "the record of the migration cannot be read ({found}). Do not delete it or raise this store's epoch: that can reopen a sealed store, and give a name two holders. See the migration guide"
    );
    BackendError::new(ErrorKind::Corrupt, error.effect(), error.backend(), "migrate", message)
        .with_source(error)
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;
    use crate::{Effect, MemoryBackend, Watchdog};

    #[test]
    fn records_are_read_as_they_were_written() {
        // Golden: what a released version wrote must be readable for ever.
        for (text, stage, epoch) in [
            (r#"{"format":1,"stage":"source","epoch":0,"id":"a1"}"#, Stage::Source, 0),
            (r#"{"format":1,"stage":"both","epoch":9,"id":"a1"}"#, Stage::Both, 9),
            (r#"{"format":1,"stage":"sealed","epoch":7,"id":"a1"}"#, Stage::Sealed, 7),
            (r#"{"format":1,"stage":"opening","epoch":9,"id":"a1"}"#, Stage::Opening, 9),
            (r#"{"format":1,"stage":"draining","epoch":7,"id":"a1"}"#, Stage::Draining, 7),
            (r#"{"format":1,"stage":"target","epoch":8,"id":"a1"}"#, Stage::Target, 8),
        ] {
            let record = MigrationRecord::new(stage, epoch, "a1");
            assert_eq!(serde_json::to_string(&record).expect("JSON"), text);
            assert_eq!(MigrationRecord::parse("memory", text.as_bytes()).expect("legal"), record);
        }
    }

    #[test]
    fn a_prepared_record_keeps_format_1() {
        let text = r#"{"format":1,"stage":"source","epoch":0,"id":"0123456789","target":"abcdefabcd","prepared":true}"#;
        let record = MigrationRecord::parse("memory", text.as_bytes()).expect("legal");
        assert_eq!(serde_json::to_string(&record).expect("JSON"), text);
        assert_eq!(record.migration_id(), "01234567abcdefab");
        assert!(record.is_unfinished() && !record.at(Stage::Source, 0).is_unfinished());
    }

    #[test]
    fn what_is_no_record_is_refused() {
        for (text, told) in [
            (r#"{"format":2,"stage":"elsewhere"}"#, "format 2"),
            (r#"{"format":1,"stage":"elsewhere","epoch":0}"#, "damaged"),
            (r#"{"format":1,"stage":"sealed"}"#, "damaged"),
            (r#"{"format":1,"sta"#, "not a migration record"),
            ("", "not a migration record"),
            ("garbage", "not a migration record"),
        ] {
            let refused = MigrationRecord::parse("memory", text.as_bytes()).expect_err(text);
            assert_eq!((refused.kind(), refused.effect()), (ErrorKind::Corrupt, Effect::None));
            assert!(refused.message().contains(told), "{text}: {refused}");
        }
    }

    #[tokio::test]
    async fn of_two_coordinators_the_later_one_writes() {
        let watchdog = Watchdog::start().expect("threads");
        let memory = MemoryBackend::new(watchdog.context());
        let place = Place { store: &memory, backend: "memory", part: Part::Out };
        let first = place.begin().await.expect("answered");
        let second = place.begin().await.expect("answered");
        assert_eq!((&first.record, &second.record), (&None, &None));
        let [source, both] = [Stage::Source, Stage::Both].map(|stage| MigrationRecord::new(stage, 0, "a1"));
        place.commit(second, &both).await.expect("the mark is its own");
        let refused = place.commit(first, &source).await.expect_err("somebody else began");
        assert_eq!(refused.effect(), Effect::None);
        assert_eq!(place.read().await.expect("answered"), Some(both));
        // A writer who began and did not write shuts out as well: it may have decided by what it read.
        let early = place.begin().await.expect("answered");
        let _late = place.begin().await.expect("answered");
        assert!(place.commit(early, &source).await.is_err());
    }
}
