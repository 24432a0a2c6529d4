//! `postgres://role:password@h1:5432,h2/database`, or `postgresql:`.
//!
//! A host that begins with a slash, which is written `%2F`, is the directory of a server's socket. The host may also be a
//! parameter, or missing, as in libpq.

use std::sync::Arc;

use leasehold_backend_common::descriptor::{
    Descriptor, FactoryError, InitError, Parameter, Query, UrlParts, decode,
};
use leasehold_core::{BackendContext, LeaseBackend, Profile};

use crate::{Host, Namespace, PostgresBackend, PostgresConfig, rights_sql, schema_sql};

/// Describes this store to a registry.
pub static DESCRIPTOR: Descriptor = {
    let mut store =
        Descriptor::new("PostgreSQL", crate::SCHEMES, profile, |url, context| Box::pin(open(url, context)));
    store.port = Some(PostgresConfig::PORT);
    store.shape_advice =
        "list all hosts first, then the database once: write postgres://user@h1:5432,h2:5432/database";
    store.is_user_public = true;
    store.params = PostgresConfig::PARAMS;
    store.explained = EXPLAINED;
    store.accepts_other = |name| PostgresConfig::OTHER_PARAMS.contains(&name);
    store.alias_of = PostgresConfig::alias_of;
    store.timeouts = Some((PostgresConfig::CONNECT_TIMEOUT, PostgresConfig::OP_TIMEOUT));
    store.init = Some(sql);
    store.diagnoses = crate::examine::DIAGNOSES;
    store
};

#[rustfmt::skip]
const EXPLAINED: &[Parameter] = &[
    Parameter::public("namespace", "1 to 48 of `a` to `z`, `0` to `9`, `_`", "`leasehold`", "the schema of the tables; leases in different schemas are independent"),
    Parameter::public("mode", "`rows`, `advisory`", "`rows`", "how a lease is stored: as a row, or as a session lock plus a row"),
    Parameter::public("pooler", "`none`, `session`, `transaction`", "`none`", "the mode of the connection pooler; in row mode, an undeclared pooler is treated as `transaction`"),
    Parameter::public("connections", "1 to 1000", "`8`; `64`", "size of the connection pool; with `mode=advisory`, the maximum number of leases held at once"),
    Parameter::public("connect_timeout", "`5s`, `250ms`, or seconds", "`4s`", "timeout of one connection attempt"),
    Parameter::public("recovery_delay", "`1`, `0`", "`1`", "whether nothing is granted for one TTL after the server may have lost grants; turn it off only if every write is fenced"),
    Parameter::public("target_session_attrs", "`read-write`, `primary`", "`read-write`", "the only supported value: among several hosts, the primary is used"),
    Parameter::public("sslmode", "`disable`, `prefer`, `require`, `verify-ca`, `verify-full`", "`verify-full`; `prefer` on this machine", "whether the connection is encrypted, and what is verified"),
    Parameter::public("sslrootcert", Parameter::PEM, "", "alias of `tls_ca`").path(),
    Parameter::public("sslcert", Parameter::PEM, "", "alias of `tls_cert`").path(),
    Parameter::public("sslkey", Parameter::PEM, "", "alias of `tls_key`").path(),
];

fn profile(params: &Query) -> Profile {
    let is_advisory = params.iter().any(|(name, value)| name == "mode" && value == "advisory");
    if is_advisory { PostgresBackend::ADVISORY } else { PostgresBackend::PROFILE }
}

async fn open(url: UrlParts, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, FactoryError> {
    let mut hosts = Vec::new();
    for (host, port) in &url.hosts {
        hosts.push(Host::named(&decode(host, "host")?, port.unwrap_or(PostgresConfig::PORT)));
    }
    // libpq applies PGPORT to a single host, but not to a list.
    let has_port = !matches!(url.hosts[..], [] | [(_, None)]);
    let config = PostgresConfig::from_url(has_port, hosts, Some(url.decoded_path()?), url.login, url.params)?;
    Ok(Arc::new(PostgresBackend::connect(config, context).await?))
}

fn sql(url: &UrlParts, role: Option<&str>) -> Result<String, InitError> {
    let namespace = url.param("namespace").map_or_else(|| Ok(Namespace::default()), Namespace::new)?;
    let rights = role.map_or_else(String::new, |role| format!("\n{}", rights_sql(&namespace, role)));
    Ok(schema_sql(&namespace) + &rights)
}
