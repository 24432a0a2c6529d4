//! `mongodb://user:password@h1:27017,h2/database`, or `mongodb+srv:`.

use std::sync::Arc;

use leasehold_backend_common::descriptor::{Descriptor, FactoryError, InitError, Parameter, Place, UrlParts};
use leasehold_core::{BackendContext, LeaseBackend};

use crate::config::MongodbConfig;
use crate::role::role_script;

const SRV: &str = "mongodb+srv";

/// Describes this store to a registry.
pub static DESCRIPTOR: Descriptor = {
    let mut store = Descriptor::new(
        "MongoDB",
        &["mongodb", SRV],
        |_| MongodbConfig::profile(),
        |url, context| Box::pin(open(url, context)),
    );
    store.port = Some(MongodbConfig::PORT);
    store.place = |scheme, _| if scheme == SRV { Place::Name } else { Place::Servers };
    store.shape_advice = "list all hosts first, then the database once: write mongodb://h1,h2/database";
    store.is_user_public = true;
    store.params = MongodbConfig::PARAMS;
    store.explained = EXPLAINED;
    store.accepts_other = MongodbConfig::is_foreign_param;
    store.shows_other = crate::url::is_public;
    store.may_repeat = |name| name.eq_ignore_ascii_case("readPreferenceTags");
    store.direct_params = &[("directConnection", "true")];
    store.timeouts = Some((MongodbConfig::CONNECT_TIMEOUT, MongodbConfig::OP_TIMEOUT));
    store.init = Some(script);
    store.diagnoses = crate::examine::DIAGNOSES;
    store
};

#[rustfmt::skip]
const EXPLAINED: &[Parameter] = &[
    Parameter::public("namespace", "1 to 48 of `a` to `z`, `0` to `9`, `_`", "`leasehold`", "the collection is `NAMESPACE_records`; leases in different collections are independent"),
    Parameter::public("replicaSet", "a name", "", "the name that the replica set must have"),
    Parameter::public("directConnection", "`true`, `false`", "`false`", "uses only the URL's host, and not the addresses that its replica set reports"),
    Parameter::public("authSource", "a database", "the URL's database, or `admin`", "the database that defines the user"),
    Parameter::public("authMechanism", "`SCRAM-SHA-256`, `SCRAM-SHA-1`, `MONGODB-X509`", "one that the user has", "how the client logs in"),
    Parameter::public("appName", "up to 128 bytes", "`leasehold`", "the client's name in the server's log"),
    Parameter::public("skew", Parameter::TIME, "`1s`; `0` on a standalone server", "how far apart the members' clocks may be; if they differ by more, a lease can expire early"),
    Parameter::public("poll_interval", Parameter::TIME, "`250ms`", "the longest pause between two reads of the first waiter"),
    Parameter::connections("`10`"),
    Parameter::public("connect_timeout", Parameter::TIME, "`2s`", "timeout of finding the primary, and again of logging in to it"),
    Parameter::op_timeout("`5s`"),
    Parameter::public("tls_ca", Parameter::PEM, "the driver's public CAs", "CA certificates that verify the server").path(),
    Parameter::public("tls_cert", Parameter::PEM, "", "this client's certificate and its key").path(),
];

async fn open(url: UrlParts, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, FactoryError> {
    let database = url.decoded_path()?;
    let config = MongodbConfig::from_params(url.scheme == SRV, &url.hosts, &database, url.login, url.params)?;
    Ok(Arc::new(crate::connect(config, context).await?))
}

/// The administrator who runs it may not have the client's password or files.
fn script(url: &UrlParts, user: Option<&str>) -> Result<String, InitError> {
    let params = url.params.iter().filter(|(name, _)| name != "password_file").cloned();
    let config = MongodbConfig::unchecked(url.scheme == SRV, &url.hosts, &url.decoded_path()?, None, params)?;
    config.validate_place()?;
    Ok(role_script(&config, user))
}
