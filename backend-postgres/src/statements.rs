//! The statements: their texts are files of `sql/`, written for the schema `leasehold`, and put into the one that the
//! namespace names.

use std::fmt;
use std::panic::UnwindSafe;
use std::sync::{Arc, LazyLock};

use leasehold_core::{LeaseName, Token};
use sqlx::AssertSqlSafe;
use sqlx::postgres::{PgArguments, Postgres};
use sqlx::query::Query;

use crate::fragments::expand;
use crate::{Mode, Namespace};

/// A statement, ready to be bound and sent.
pub(crate) type PgQuery = Query<'static, Postgres, PgArguments>;

/// One statement's text. Cloning shares it.
#[derive(Clone, Debug)]
pub(crate) struct Statement(Arc<str>);

impl Statement {
    pub(crate) fn new(text: &str, namespace: &Namespace) -> Self {
        Statement(bare(&in_schema(text, namespace)).into())
    }

    /// The statement without its arguments.
    pub(crate) fn query(&self) -> PgQuery {
        // The text is ours; of the user's there is only the namespace, which is checked to be a plain identifier.
        sqlx::query(AssertSqlSafe(Arc::clone(&self.0)))
    }

    /// The text with its arguments written in, for a message of several statements: that has no parameters.
    pub(crate) fn with(&self, arguments: &[Literal<'_>]) -> String {
        // The last one first: `$1` is also how `$10` begins.
        let numbered = arguments.iter().enumerate().rev();
        numbered.fold(self.0.to_string(), |text, (at, value)| {
            text.replace(&format!("${}", at + 1), &value.to_string())
        })
    }
}

/// An argument as part of a statement's text.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Literal<'a> {
    Token(Token),
    Number(i32),
    /// Written in hexadecimal, so that no character of it is read as SQL.
    Name(&'a LeaseName),
    /// The same for any text without NUL.
    Text(&'a str),
    Bytes(&'a [u8]),
    /// An array of one name.
    Names(&'a LeaseName),
}

impl fmt::Display for Literal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Literal::Token(token) => write!(f, "{}::bigint", token.as_i64()),
            Literal::Number(number) => write!(f, "({number})"),
            Literal::Name(name) => write!(f, "{}", Literal::Text(name.as_str())),
            Literal::Names(name) => write!(f, "ARRAY[{}]", Literal::Name(name)),
            Literal::Text(text) => write!(f, "convert_from({}, 'UTF8')", Literal::Bytes(text.as_bytes())),
            Literal::Bytes(bytes) => {
                f.write_str("decode('")?;
                bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
                f.write_str("', 'hex')")
            }
        }
    }
}

/// The schema's name in quotes, and the role's where one is named.
pub(crate) fn in_schema(sql: &str, namespace: &Namespace) -> String {
    let name = namespace.as_str();
    sql.replace("{foreign}", include_str!("sql/foreign.sql").trim_end())
        .replace("{refuse_published}", include_str!("sql/refuse_published.sql").trim_end())
        .replace("{limit_idle}", include_str!("sql/limit_idle.sql").trim_end())
        .replace("{schema}", name)
        .replace("SCHEMA IF NOT EXISTS leasehold;", &format!("SCHEMA IF NOT EXISTS \"{name}\";"))
        .replace("ON SCHEMA leasehold ", &format!("ON SCHEMA \"{name}\" "))
        .replace("leasehold.session", "leasehold\u{0}session")
        .replace("leasehold.", &format!("\"{name}\"."))
        .replace('\u{0}', ".")
}

impl Statements {
    /// The statements that answer one row about the tables and this role's rights on them.
    pub(crate) fn look_sql(&self) -> String {
        format!("{}; {}", self.found_meta.with(&[]), self.found.with(&[]))
    }
}

/// A statement without its comments and its layout: it is sent for each new connection. None of them has `--` in a
/// literal.
fn bare(sql: &str) -> String {
    let lines = sql.lines().map(|line| line.split("--").next().unwrap_or_default());
    lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

/// A client uses few of the statements, and expanding them all would cost more than its connection.
type LazyStatement = LazyLock<Statement, Box<dyn FnOnce() -> Statement + Send + UnwindSafe>>;

macro_rules! statements {
    ($($name:ident = $file:literal,)+) => {
        /// All statements, in the schema of one namespace.
        #[derive(Debug)]
        pub(crate) struct Statements {
            $(pub(crate) $name: LazyStatement,)+
        }

        impl Statements {
            pub(crate) fn new(namespace: &Namespace, mode: Mode) -> Self {
                let lazy = |name: &'static str, text: &'static str| {
                    #[cfg(leasehold_mutants)]
                    let planted = crate::lease::planted::instead_of(name, text);
                    let namespace = namespace.clone();
                    LazyStatement::new(Box::new(move || {
                        #[cfg(leasehold_mutants)]
                        let text = &planted;
                        let mut text = expand(name, text);
                        let (own, other) = match mode {
                            Mode::Rows => ("leasehold.leases", "leasehold.locks"),
                            Mode::Advisory => ("leasehold.locks", "leasehold.leases"),
                        };
                        if SHARED.contains(&name) {
                            text = text.replace("leasehold.leases", own);
                        } else if name == "force_elsewhere" {
                            text = text.replace("leasehold.leases", other);
                        }
                        Statement::new(&text.replace("{other_table}", other), &namespace)
                    }))
                };
                Statements { $($name: lazy(stringify!($name), include_str!($file)),)+ }
            }
        }
    };
}

/// Statements on rows of either table: they have the same columns.
const SHARED: [&str; 17] = [
    "arm",
    "count_names",
    "last_grants",
    "look",
    "list",
    "join",
    "join_polling",
    "leave",
    "note",
    "waiters",
    "force_release",
    "settle",
    "renew",
    "renew_waiting",
    "release",
    "highest",
    "raise_floor_while",
];

statements! {
    acquire = "sql/acquire.sql",
    acquire_permits = "sql/acquire_permits.sql",
    acquire_reader = "sql/acquire_reader.sql",
    arm = "sql/arm.sql",
    await_permits = "sql/await_permits.sql",
    collect = "sql/collect.sql",
    convert = "sql/convert.sql",
    count_names = "sql/count_names.sql",
    create_rows = "sql/create_rows.sql",
    extend = "sql/extend.sql",
    fence_advance = "sql/fence_advance.sql",
    fence_deletable = "sql/fence_deletable.sql",
    fence_forget = "sql/fence_forget.sql",
    fence_get = "sql/fence_get.sql",
    fence_get_or_put = "sql/fence_get_or_put.sql",
    fence_highest = "sql/fence_highest.sql",
    fence_list = "sql/fence_list.sql",
    fence_names = "sql/fence_names.sql",
    fence_purge = "sql/fence_purge.sql",
    fence_put = "sql/fence_put.sql",
    force_elsewhere = "sql/force_release.sql",
    force_readers = "sql/release_reader.sql",
    force_release = "sql/force_release.sql",
    found = "sql/found.sql",
    found_meta = "sql/found_meta.sql",
    heartbeat = "sql/heartbeat.sql",
    highest = "sql/highest.sql",
    history_append = "sql/history_append.sql",
    history_found = "sql/history_found.sql",
    history_records = "sql/history_records.sql",
    join = "sql/join.sql",
    join_polling = "sql/join.sql",
    join_reader = "sql/join.sql",
    last_grants = "sql/last_grants.sql",
    leave = "sql/leave.sql",
    list = "sql/list.sql",
    lock_acquire = "sql/lock_acquire.sql",
    lock_again = "sql/lock_again.sql",
    lock_collect = "sql/lock_collect.sql",
    lock_disown = "sql/lock_disown.sql",
    lock_evict = "sql/lock_evict.sql",
    lock_give_back = "sql/lock_give_back.sql",
    lock_gone = "sql/lock_gone.sql",
    lock_name = "sql/lock_name.sql",
    lock_reacquire = "sql/lock_reacquire.sql",
    lock_release = "sql/lock_release.sql",
    lock_stands = "sql/lock_stands.sql",
    lock_time = "sql/lock_time.sql",
    look = "sql/look.sql",
    note = "sql/note.sql",
    raise_epoch = "sql/raise_epoch.sql",
    raise_floor = "sql/raise_floor.sql",
    raise_floor_while = "sql/raise_floor_while.sql",
    mark_lock = "sql/mark_lock.sql",
    reacquire = "sql/reacquire.sql",
    reap = "sql/reap.sql",
    release = "sql/release.sql",
    release_permit = "sql/release.sql",
    release_reader = "sql/release_reader.sql",
    renew = "sql/renew.sql",
    renew_readers = "sql/renew_readers.sql",
    renew_readers_waiting = "sql/renew_readers.sql",
    renew_waiting = "sql/renew.sql",
    room = "sql/room.sql",
    session = "sql/session.sql",
    settle = "sql/settle.sql",
    take_turn = "sql/take_turn.sql",
    version = "sql/version.sql",
    waiters = "sql/waiters.sql",

    await_bell = "sql/await_bell.sql",
    join_bell = "sql/join_bell.sql",
    release_bell = "sql/release_bell.sql",
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_put_into_the_schema_and_nowhere_else() {
        let namespace = Namespace::new("other_1").expect("legal");
        let Statements { acquire, session, .. } = Statements::new(&namespace, Mode::Rows);
        let locks = Statements::new(&namespace, Mode::Advisory);
        for of_locks in [&locks.renew, &locks.release, &locks.join, &locks.highest, &locks.raise_floor_while]
        {
            assert!(
                of_locks.0.contains("\"other_1\".locks") && !of_locks.0.contains(".leases"),
                "{}",
                of_locks.0
            );
        }
        assert!(
            acquire.0.contains("\"other_1\".leases") && !acquire.0.contains("leasehold."),
            "{}",
            acquire.0
        );
        assert!(!acquire.0.contains("--"));
        assert!(session.0.contains("'leasehold.session'"), "{}", session.0);
        let tables = in_schema(include_str!("sql/schema.sql"), &namespace);
        assert!(tables.contains("CREATE SCHEMA IF NOT EXISTS \"other_1\";"));
        assert!(!tables.contains("leasehold."), "{tables}");
        let rights = in_schema(include_str!("sql/rights.sql"), &namespace);
        assert!(rights.contains("ON SCHEMA \"other_1\" TO leasehold_role"), "{rights}");
    }
}
