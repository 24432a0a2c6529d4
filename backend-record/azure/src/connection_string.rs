//! The connection strings of a storage account, such as `AccountName=…;AccountKey=…`.

use leasehold_backend_common::Secret;

use crate::config::PUBLIC_SUFFIX;

/// The options that are used, in the order in which `parse` takes them.
const USED: [&str; 8] = [
    "AccountName",
    "AccountKey",
    "SharedAccessSignature",
    "BlobEndpoint",
    "DefaultEndpointsProtocol",
    "EndpointSuffix",
    "ContainerName",
    "UseDevelopmentStorage",
];
/// The account's other services, and the copies that cannot be written.
const IGNORED: [&str; 7] = [
    "QueueEndpoint",
    "TableEndpoint",
    "FileEndpoint",
    "BlobSecondaryEndpoint",
    "QueueSecondaryEndpoint",
    "TableSecondaryEndpoint",
    "FileSecondaryEndpoint",
];
/// What `UseDevelopmentStorage=true` stands for. Every emulator has this published key.
const EMULATOR: &str = "AccountName=devstoreaccount1;BlobEndpoint=http://127.0.0.1:10000/devstoreaccount1;\
    AccountKey=Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

/// What a string says about the blob service.
pub(crate) struct ConnectionString {
    pub(crate) account: Option<String>,
    pub(crate) endpoint: Option<String>,
    pub(crate) container: Option<String>,
    /// The account's key, or a shared access signature.
    pub(crate) secret: Secret,
    pub(crate) is_sas: bool,
}

impl ConnectionString {
    /// Whether `text` has one of the options, and is no URL.
    pub(crate) fn is_one(text: &str) -> bool {
        let names = || text.split(';').map(|option| option.split_once('=').map_or(option, |(name, _)| name));
        let is_known = |name| position(&USED, name).or(position(&IGNORED, name)).is_some();
        text.contains('=') && !names().take(1).any(|first| first.contains(':')) && names().any(is_known)
    }

    /// The error repeats nothing of `text`, any part of which may be a key.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let mut values = [None; USED.len()];
        for option in text.split(';').map(str::trim).filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or_default();
            match position(&USED, name) {
                Some(at) if values[at].replace(value.trim()).is_some() => {
                    return Err("the Azure connection string has an option twice: keep one");
                }
                None if position(&IGNORED, name).is_none() => {
                    return Err(
                        "the Azure connection string has an unknown option: copy it again from the storage account, \
                                or write az://CONTAINER/PREFIX?account=ACCOUNT&credentials=SOURCE",
                    );
                }
                _ => {}
            }
        }
        let [account, key, sas, endpoint, protocol, suffix, container, emulator] = values;
        let container = container.map(str::to_owned);
        if let Some(flag) = emulator {
            if !flag.eq_ignore_ascii_case("true") || account.or(key).or(sas).or(endpoint).is_some() {
                return Err(
                    "write UseDevelopmentStorage=true without an account, a key or an endpoint, or remove it",
                );
            }
            return Ok(ConnectionString { container, ..Self::parse(EMULATOR)? });
        }
        let secret = match (key, sas) {
            (Some(secret), None) | (None, Some(secret)) => Secret::new(secret),
            _ => {
                return Err(
                    "an Azure connection string needs either AccountKey or SharedAccessSignature: for an identity, \
                            write az://CONTAINER/PREFIX?account=ACCOUNT&credentials=managed-identity",
                );
            }
        };
        let protocol = protocol.unwrap_or("https").to_ascii_lowercase();
        let suffix = suffix.unwrap_or(PUBLIC_SUFFIX);
        let endpoint = match (endpoint, account) {
            (_, None) if endpoint.is_none() || key.is_some() => {
                return Err("the Azure connection string names no account: add AccountName");
            }
            (None, Some(account)) if (&*protocol, suffix) != ("https", PUBLIC_SUFFIX) => {
                Some(format!("{protocol}://{account}.blob.{suffix}"))
            }
            _ => endpoint.map(str::to_owned),
        };
        Ok(ConnectionString {
            account: account.map(str::to_owned),
            endpoint,
            container,
            secret,
            is_sas: sas.is_some(),
        })
    }
}

fn position(names: &[&str], name: &str) -> Option<usize> {
    names.iter().position(|known| known.eq_ignore_ascii_case(name.trim()))
}
