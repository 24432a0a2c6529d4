//! The results of `SHOW` statements.

use std::collections::HashMap;

use leasehold_record::StoreError;
use sqlx::mysql::MySqlRow;
use sqlx::{AssertSqlSafe, MySqlConnection, Row};

use crate::error::{number, of_statement};

/// The names and values that the `SHOW VARIABLES` and `SHOW STATUS` in `sql` return.
pub(crate) async fn variables(
    connection: &mut MySqlConnection,
    sql: &str,
) -> Result<HashMap<String, String>, StoreError> {
    by_name(&sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(connection).await.map_err(of_statement)?)
}

/// The names and values in such rows.
pub(crate) fn by_name(rows: &[MySqlRow]) -> Result<HashMap<String, String>, StoreError> {
    rows.iter().map(|row| Ok((text(row, 0)?, text(row, 1)?))).collect()
}

/// The first value that `sql` returns. None if it has no row, or if the server or the account does not offer it.
pub(crate) async fn value_if_offered(
    connection: &mut MySqlConnection,
    sql: &str,
) -> Result<Option<String>, StoreError> {
    let rows = match sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(connection).await {
        Err(error) if number(&error).is_some() => return Ok(None),
        rows => rows.map_err(of_statement)?,
    };
    let Some(row) = rows.first() else { return Ok(None) };
    let bytes = row.try_get_unchecked::<Option<Vec<u8>>, _>(0)?;
    Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

/// A column of a `SHOW` statement. The servers disagree on its type.
pub(crate) fn text(row: &MySqlRow, at: usize) -> Result<String, sqlx::Error> {
    row.try_get_unchecked::<Option<String>, _>(at).map(Option::unwrap_or_default)
}

#[cfg(test)]
pub(crate) fn shown(variables: &[(&str, &str)]) -> HashMap<String, String> {
    variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}
