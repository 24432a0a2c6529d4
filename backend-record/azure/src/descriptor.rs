//! `az://ACCOUNT:KEY@CONTAINER/PREFIX`, and the connection strings that stand for such a URL.

use std::sync::Arc;

use leasehold_backend_common::descriptor::{
    Descriptor, FactoryError, Parameter, Place, UrlParts, UrlProblem, encode,
};
use leasehold_core::{BackendContext, LeaseBackend};
use leasehold_object::settings::is_word;

use crate::config::AzureConfig;
use crate::connection_string::ConnectionString;

/// The container of a connection string that names none.
const DEFAULT_CONTAINER: &str = "leasehold";

/// Describes this store to a registry.
pub static DESCRIPTOR: Descriptor = {
    let mut store = Descriptor::new(
        "Azure",
        crate::SCHEMES,
        |_| AzureConfig::profile(),
        |url, context| Box::pin(open(url, context)),
    );
    store.place = |_, _| Place::Name;
    store.shape_advice = "an Azure store is one container and one prefix: write az://CONTAINER/PREFIX";
    store.params = AzureConfig::PARAMS;
    store.explained = EXPLAINED;
    store.timeouts = Some((AzureConfig::CONNECT_TIMEOUT, AzureConfig::OP_TIMEOUT));
    store.convert = Some(convert);
    store.diagnoses = crate::examine::DIAGNOSES;
    store
};

#[rustfmt::skip]
const EXPLAINED: &[Parameter] = &[
    Parameter::public("account", "a name", "`AZURE_STORAGE_ACCOUNT`", "the storage account")
        .only_if(|value| is_word(value, "") && value.len() <= 24),
    Parameter::public("endpoint", "`https://HOST`, `http://HOST:PORT/ACCOUNT`", "the account's, in the public cloud", "the blob service")
        .only_if(|value| !value.contains(['@', '?', ';', '='])),
    Parameter::public(
        "credentials",
        "`key`, `sas`, `connection-string`, `managed-identity`, `workload-identity`, `client-secret`",
        "the key in the URL or `password_file`",
        "the only source of credentials",
    )
    .only_if(|value| {
        matches!(value, "key" | "sas" | "connection-string" | "managed-identity" | "workload-identity" | "client-secret")
    }),
    Parameter::public("poll_interval", Parameter::TIME, "`500ms`", "the longest pause between two reads of a waiter"),
    Parameter::connections("`8`"),
    Parameter::op_timeout("`5s`"),
    Parameter::password_file("file whose first line is the key, or the secret that `credentials` names; keeps it out of the URL"),
];

async fn open(url: UrlParts, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, FactoryError> {
    let config = AzureConfig::from_params(&url.hosts, &url.decoded_path()?, url.login, url.params)?;
    Ok(Arc::new(crate::connect(config, context).await?))
}

/// The secret becomes the URL's password, which is never shown.
fn convert(text: &str) -> Result<Option<String>, UrlProblem> {
    if !ConnectionString::is_one(text) {
        return Ok(None);
    }
    let string = ConnectionString::parse(text).map_err(UrlProblem::Shape)?;
    let source = if string.is_sas { "sas" } else { "key" };
    let container = encode(string.container.as_deref().unwrap_or(DEFAULT_CONTAINER));
    let mut url = format!("az://:{}@{container}?credentials={source}", encode(string.secret.expose()));
    for (name, value) in [("account", &string.account), ("endpoint", &string.endpoint)] {
        let value = value.as_deref().map(|value| encode(value).replace("%3A", ":").replace("%2F", "/"));
        url.extend(value.map(|value| format!("&{name}={value}")));
    }
    Ok(Some(url))
}
