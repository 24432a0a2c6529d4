//! The results of `SHOW` statements.

use std::collections::HashMap;

use leasehold_record::StoreError;
use sqlx::mysql::MySqlRow;
use sqlx::{AssertSqlSafe, MySqlConnection, Row};

use crate::error::of_statement;

/// The names and values that the `SHOW VARIABLES` and `SHOW STATUS` in `sql` return.
pub(crate) async fn variables(
    connection: &mut MySqlConnection,
    sql: &str,
) -> Result<HashMap<String, String>, StoreError> {
    let rows = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(connection).await.map_err(of_statement)?;
    rows.iter().map(|row| Ok((text(row, 0)?, text(row, 1)?))).collect()
}

/// A column of a `SHOW` statement. The servers disagree on its type.
pub(crate) fn text(row: &MySqlRow, at: usize) -> Result<String, sqlx::Error> {
    row.try_get_unchecked::<Option<String>, _>(at).map(Option::unwrap_or_default)
}
