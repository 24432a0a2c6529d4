//! The connection strings of MySQL's clients.

use super::encoded;
use crate::UrlError;

/// What follows `jdbc:mysql:` or `jdbc:mariadb:`.
pub(super) fn jdbc(rest: &str) -> Result<String, UrlError> {
    if rest.starts_with("//") {
        return Ok(format!("mysql:{rest}"));
    }
    Err(UrlError::Shape(
        "leases need the primary, not a failover or balancing mode: write mysql://user@host/database",
    ))
}

/// `user:password@tcp(host:3306)/database?name=value`, as Go's driver takes it. The password is not encoded.
pub(super) fn go_dsn(text: &str) -> Option<String> {
    let (login, rest) = text.rsplit_once("@tcp(").filter(|(login, _)| !login.contains("://"))?;
    let (server, path) = rest.split_once(")/")?;
    let login = match login.split_once(':') {
        Some((user, password)) => format!("{}:{}", encoded(user), encoded(password)),
        None => encoded(login),
    };
    Some(format!("mysql://{login}@{server}/{path}"))
}
