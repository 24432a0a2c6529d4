//! The statements that make a store's tables, for an operator who runs them where programs may not make any.

use leasehold::StoreUrl;

use crate::output::exit::Failure;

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
    #[cfg(feature = "kubernetes")]
    if leasehold::kubernetes::SCHEMES.contains(&url.scheme()) {
        return kubernetes_role(url, role.unwrap_or("leasehold"));
    }
    let _ = role;
    Err(Failure::config(format_args!(
        "{}: only PostgreSQL, MySQL and Kubernetes stores have something to print; for other stores, run `leasehold init`",
        url.scheme()
    )))
}

/// A ServiceAccount, Role and RoleBinding called `name`. They name their namespace, because kubectl's may be another.
#[cfg(feature = "kubernetes")]
fn kubernetes_role(url: &StoreUrl, name: &str) -> Result<String, Failure> {
    use leasehold::kubernetes::{KubernetesConfig, ROLE};
    let (hosts, login) = (url.hosts().map_err(Failure::config)?, url.user_info().map_err(Failure::config)?);
    let config = KubernetesConfig::from_params(&hosts, url.path(), login, None::<(&str, &str)>);
    let namespace = config.map_err(Failure::config)?.namespace;
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !(1..=63).contains(&name.len()) || !name.chars().all(is_allowed) || name.trim_matches('-') != name {
        return Err(Failure::usage("--role: write at most 63 lower-case letters, digits and inner hyphens"));
    }
    let lines = ROLE.lines().filter(|line| !line.starts_with('#')).map(|line| match line {
        "metadata:" => format!("metadata:\n  namespace: {namespace:?}\n"),
        line => line.replace("name: leasehold", &format!("name: {name:?}")) + "\n",
    });
    Ok(lines.collect())
}
