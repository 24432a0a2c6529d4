//! The statements that make a store's tables, for an operator who runs them where programs may not make any.

use leasehold::StoreUrl;

use crate::exit::Failure;

/// What makes the tables of the store at `url`, and gives `role` the least that it needs. No store is asked.
pub(crate) fn text(url: &StoreUrl, role: Option<&str>) -> Result<String, Failure> {
    #[cfg(feature = "postgres")]
    if leasehold::postgres::SCHEMES.contains(&url.scheme()) {
        use leasehold::postgres::{Namespace, rights_sql, schema_sql};
        let namespace = url.param("namespace").map_or_else(|| Ok(Namespace::default()), Namespace::new);
        let namespace = namespace.map_err(Failure::config)?;
        let rights = role.map_or_else(String::new, |role| format!("\n{}", rights_sql(&namespace, role)));
        return Ok(schema_sql(&namespace) + &rights);
    }
    #[cfg(feature = "mysql")]
    if leasehold::mysql::SCHEMES.contains(&url.scheme()) {
        use leasehold::mysql::{Namespace, rights_sql, schema_sql};
        let namespace = url.param("namespace").map_or_else(|| Ok(Namespace::default()), Namespace::new);
        let namespace = namespace.map_err(Failure::config)?;
        let rights = role.map_or_else(String::new, |role| format!("\n{}", rights_sql(&namespace, role)));
        return Ok(schema_sql(&namespace) + &rights);
    }
    let _ = role;
    Err(Failure::config(format_args!(
        "{}: only PostgreSQL and MySQL stores have statements to print; for other stores, run `leasehold init`",
        url.scheme()
    )))
}
