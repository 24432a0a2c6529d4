//! The table, and the privileges that a client needs on it.

use leasehold_backend_common::ConfigError;
use leasehold_record::KEY_BYTES_MAX;

/// The prefix of the table's name. Leases in different namespaces are independent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace(String);

impl Namespace {
    /// Validates a namespace.
    ///
    /// # Errors
    /// [`ConfigError::BadValue`] unless it has 1 to 48 lower-case letters, digits and underscores.
    pub fn new(text: &str) -> Result<Self, ConfigError> {
        let is_plain = text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_');
        if is_plain && (1..=48).contains(&text.len()) {
            return Ok(Namespace(text.to_owned()));
        }
        let expected = "1 to 48 lower-case letters, digits and underscores";
        Err(ConfigError::BadValue { store: "mysql", name: "namespace", expected })
    }

    /// The table's name, which is safe to put between backticks.
    pub(crate) fn table(&self) -> String {
        format!("{}_records", self.0)
    }

    pub(crate) fn show_columns(&self) -> String {
        format!("SHOW COLUMNS FROM `{}`", self.table())
    }
}

impl Default for Namespace {
    fn default() -> Self {
        Namespace("leasehold".to_owned())
    }
}

/// A value of one of the table's binary columns.
pub(crate) fn literal(bytes: impl AsRef<[u8]>) -> String {
    let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
    let digits: Vec<u8> =
        bytes.as_ref().iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect();
    ["X'", str::from_utf8(&digits).expect("hexadecimal digits"), "'"].concat()
}

/// The statement that creates the table in the current database.
pub fn schema_sql(namespace: &Namespace) -> String {
    // Binary, because text collations ignore case or trailing spaces.
    format!(
        "CREATE TABLE IF NOT EXISTS `{}` (
  name VARBINARY({KEY_BYTES_MAX}) NOT NULL PRIMARY KEY,
  version VARBINARY(32) NOT NULL,
  body MEDIUMBLOB NOT NULL
) ENGINE=InnoDB;
",
        namespace.table()
    )
}

/// Whether a table with these columns (name, type and key, as in `SHOW COLUMNS`) can hold records. Only the primary key
/// makes two inserts of one name exclude each other.
pub(crate) fn fits(columns: &[[String; 3]]) -> bool {
    let key = format!("varbinary({KEY_BYTES_MAX})");
    let needed = [["name", &key, "PRI"], ["version", "varbinary(32)", ""], ["body", "mediumblob", ""]];
    needed.iter().all(|needed| columns.iter().any(|column| column == needed))
        && columns.iter().filter(|[.., key]| key == "PRI").count() == 1
}

/// The statement that gives `account`, which is `USER` or `USER@HOST`, the privileges that it needs.
pub fn rights_sql(namespace: &Namespace, account: &str) -> String {
    let quoted = |part: &str| format!("`{}`", part.replace('`', "``"));
    let account = match account.rsplit_once('@') {
        Some((user, host)) => format!("{}@{}", quoted(user), quoted(host)),
        None => quoted(account),
    };
    format!(
        "-- Only the removal of unused records needs DELETE.\nGRANT SELECT, INSERT, UPDATE, DELETE ON `{}` TO {account};\n",
        namespace.table()
    )
}
