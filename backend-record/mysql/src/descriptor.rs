//! `mysql://user:password@host:3306/database`, or `mariadb:`.

use std::sync::Arc;

use leasehold_backend_common::descriptor::{
    Descriptor, FactoryError, InitError, Parameter, Place, Query, UrlParts, decode,
};
use leasehold_core::{BackendContext, LeaseBackend};

use crate::{MysqlConfig, Namespace, rights_sql, schema_sql};

/// Describes this store to a registry.
pub static DESCRIPTOR: Descriptor = {
    let mut store = Descriptor::new(
        "MySQL",
        crate::SCHEMES,
        |_| MysqlConfig::profile(),
        |url, context| Box::pin(open(url, context)),
    );
    store.port = Some(MysqlConfig::PORT);
    store.place = place;
    store.shape_advice = "a MySQL store is one server: write mysql://user@host:3306/database";
    store.is_user_public = true;
    store.params = MysqlConfig::PARAMS;
    store.explained = EXPLAINED;
    store.accepts_other = MysqlConfig::is_foreign_param;
    store.timeouts = Some((MysqlConfig::CONNECT_TIMEOUT, MysqlConfig::OP_TIMEOUT));
    store.init = Some(sql);
    store.diagnoses = crate::examine::DIAGNOSES;
    store
};

#[rustfmt::skip]
const EXPLAINED: &[Parameter] = &[
    Parameter::public("namespace", "1 to 48 of `a` to `z`, `0` to `9`, `_`", "`leasehold`", "the table is `NAMESPACE_records`; leases in different tables are independent"),
    Parameter::public("socket", "a path", "", "a Unix socket to use instead of the host").path(),
    Parameter::public("connections", "1 to 1000", "`10`", "size of the connection pool for calls; renewals can use as many again"),
    Parameter::public("connect_timeout", "`5s`, `250ms`, seconds below 100, or milliseconds", "`2s`", "timeout of one connection attempt"),
    Parameter::public("recovery_delay", Parameter::FLAG, "`1`", "grants nothing for one TTL after the server may have lost grants; turn it off only if every write is fenced"),
    Parameter::public("sslmode", "`disable`, `prefer`, `require`, `verify-full`", "`verify-full`; `prefer` on this machine", "whether the connection is encrypted, and whether the server is verified"),
    Parameter::public("tls_ca", Parameter::PEM, "", "CA certificates that verify the server, besides the system's").path(),
];

/// With a socket, the host is not contacted.
fn place(_: &str, params: &Query) -> Place {
    let is_socket = |name: &str| matches!(name, "socket" | "unix_socket" | "socketPath" | "localSocket");
    if params.iter().any(|(name, _)| is_socket(name)) { Place::Name } else { Place::Servers }
}

async fn open(url: UrlParts, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, FactoryError> {
    let database = decode(url.path.trim_start_matches('/'), "path")?;
    let config = MysqlConfig::from_params(&url.hosts, &database, url.login, url.params)?;
    Ok(Arc::new(crate::connect(config, context).await?))
}

fn sql(url: &UrlParts, role: Option<&str>) -> Result<String, InitError> {
    let namespace = url.param("namespace").map_or_else(|| Ok(Namespace::default()), Namespace::new)?;
    let rights = role.map_or_else(String::new, |role| format!("\n{}", rights_sql(&namespace, role)));
    Ok(schema_sql(&namespace) + &rights)
}
