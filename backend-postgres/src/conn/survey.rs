//! What a server tells about its identity and its durability (`sql/survey.sql`), and the incarnation that follows from it.

use std::ops::Range;
use std::time::Duration;

use leasehold_core::BootTime;
use leasehold_core::backend::{Incarnation, Promotion, Replication};
use sqlx::Row as _;
use sqlx::postgres::PgRow;

use crate::Namespace;
use crate::statements::{Literal, Statement};

/// Neon turns `fsync` off, and has every commit wait for a quorum of its storage nodes under this name.
const NEON_STORAGE: &str = "walproposer";

/// The statements that answer the one row of a [`Survey`].
pub(crate) fn survey_sql(namespace: &Namespace) -> String {
    let facts = Statement::new(include_str!("../sql/survey_facts.sql"), namespace);
    let survey = Statement::new(include_str!("../sql/survey.sql"), namespace);
    let key = Incarnation::new("", 0, BootTime::ZERO..BootTime::ZERO).note_key();
    let facts = facts.with(&[Literal::Name(&Incarnation::note_name()), Literal::Text(&key)]);
    format!("{facts}; {}", survey.with(&[]))
}

/// What the server hides is empty or `None`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Survey {
    started_us: i64,
    server_us: i64,
    fsync: bool,
    synchronous_commit: String,
    standby_names: String,
    system: String,
    timeline: Option<String>,
    /// Whether the process may have been a standby.
    replayed: Option<bool>,
    /// When it was the primary already.
    primary_us: Option<i64>,
    /// The names of the connected standbys.
    standbys: Vec<String>,
    /// Those, and the names of subscribers and archivers.
    receivers: Vec<String>,
    /// The standbys that have a slot and are not connected.
    absent: i64,
    /// Empty if there is none.
    note: Option<Vec<u8>>,
}

impl Survey {
    pub(crate) fn read(row: &PgRow) -> Result<Self, sqlx::Error> {
        Ok(Survey {
            started_us: row.try_get("started_us")?,
            server_us: row.try_get("server_us")?,
            fsync: row.try_get("fsync")?,
            synchronous_commit: row.try_get("synchronous_commit")?,
            standby_names: row.try_get("standby_names")?,
            system: row.try_get("system")?,
            timeline: row.try_get("timeline")?,
            replayed: row.try_get("replayed")?,
            primary_us: row.try_get("primary_us")?,
            standbys: row.try_get("standbys")?,
            receivers: row.try_get("receivers")?,
            absent: row.try_get("absent")?,
            note: row.try_get("note")?,
        })
    }

    pub(crate) fn incarnation(self, is_local: bool, read: Range<BootTime>) -> Incarnation {
        let since =
            |us: i64| Duration::from_micros(self.server_us.saturating_sub(us).try_into().unwrap_or(0));
        let clock_ms = u64::try_from(self.server_us / 1000).unwrap_or(0);
        let mut server = Incarnation::new(self.started_us.to_string(), clock_ms, read);
        // Without a timeline, any new process may be a standby that has taken over.
        server.lineage = format!("{}/{}", self.system, self.timeline.as_ref().unwrap_or(&server.process));
        server.uptime = since(self.started_us);
        server.promotion = match self.replayed {
            Some(true) => Promotion::Ago(self.primary_us.map_or(Duration::ZERO, since)),
            Some(false) => Promotion::Never,
            None => Promotion::Unknown,
        };
        server.survives_restart = self.survives_restart();
        if self.waits_for_all_standbys() {
            server.replication = Replication::Synchronous;
        }
        server.is_local = is_local;
        server.note = self.note.map(|note| (!note.is_empty()).then_some(note));
        server.opt_out = Some("recovery_delay=0");
        server
    }

    /// Grants and renewals always commit synchronously ([`crate::conn::settings`]).
    pub(crate) fn survives_restart(&self) -> bool {
        self.fsync || self.standby_names == NEON_STORAGE
    }

    pub(crate) fn tells_failover_from_restart(&self) -> bool {
        self.timeline.is_some()
    }

    /// Whether a commit waits until every standby has flushed it. It waits for the required number of named receivers, so there
    /// must be no more than that: neither in the setting, nor connected, nor away.
    pub(crate) fn waits_for_all_standbys(&self) -> bool {
        let (required, names) = required_of(&self.standby_names);
        let is_named = |name: &String| names.iter().any(|it| *it == "*" || it.eq_ignore_ascii_case(name));
        let connected = self.receivers.iter().filter(|name| is_named(name)).count();
        self.synchronous_commit != "remote_write"
            && !self.standbys.is_empty()
            && self.standbys.iter().all(is_named)
            && names.len().max(connected + self.absent as usize) <= required
    }
}

/// The number and the names in `synchronous_standby_names`, which is `[FIRST | ANY] 2 (a, "b")` or just the names.
fn required_of(setting: &str) -> (usize, Vec<&str>) {
    let counted = setting.split_once('(').and_then(|(head, list)| {
        let required = head.split_whitespace().last()?.parse().ok()?;
        Some((required, list.trim_end().strip_suffix(')')?))
    });
    let (required, list) = counted.unwrap_or((1, setting));
    (required, list.split(',').map(|name| name.trim().trim_matches('"')).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicated(setting: &str, standbys: &[&str], others: &[&str]) -> Survey {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Survey {
            synchronous_commit: "on".to_owned(),
            standby_names: setting.to_owned(),
            standbys: owned(standbys),
            receivers: owned(&[standbys, others].concat()),
            ..Survey::default()
        }
    }

    #[test]
    fn replication_is_synchronous_only_if_no_standby_can_lag() {
        for (setting, standbys, others, expected) in [
            ("a", &["a"][..], &[][..], true),
            ("\"Pg-1\"", &["pg-1"], &["subscriber"], true),
            ("*", &["a"], &[], true),
            ("ANY 1 (a)", &["a"], &[], true),
            ("2(a,b)", &["a", "b"], &[], true),
            ("first 2 ( * )", &["a", "b"], &[], true),
            ("a", &[], &[], false),
            ("a", &["a", "b"], &[], false),
            ("a", &["a", "a"], &[], false),
            ("a, b", &["a"], &[], false),
            ("ANY 1 (a, b)", &["a", "b"], &[], false),
            ("*", &["a", "b"], &[], false),
            ("*", &["a"], &["subscriber"], false),
            ("archiver", &["a"], &["archiver"], false),
        ] {
            let survey = replicated(setting, standbys, others);
            assert_eq!(survey.waits_for_all_standbys(), expected, "{survey:?}");
        }
        let sound = replicated("a", &["a"], &[]);
        assert!(!Survey { absent: 1, ..sound.clone() }.waits_for_all_standbys());
        assert!(!Survey { synchronous_commit: "remote_write".to_owned(), ..sound }.waits_for_all_standbys());
    }

    #[test]
    fn storage_that_every_commit_waits_for_replaces_fsync() {
        assert!(replicated(NEON_STORAGE, &[], &[]).survives_restart());
        assert!(!replicated("a", &["a"], &[]).survives_restart());
    }
}
