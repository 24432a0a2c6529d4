//! URLs, credentials and faulty servers, on a mock.

#[allow(dead_code, reason = "the checks of lists need Azurite")]
#[path = "../../../object/tests/checks/mod.rs"]
mod checks;
mod credentials;
mod faults;
mod mock;
#[path = "../support/mod.rs"]
mod support;
mod urls;

use leasehold_azure::AzureConfig;
use leasehold_backend_common::ConfigError;

/// `url` is what follows `az://`, and `env` has one `NAME=VALUE` per word.
fn parse(url: &str, env: &str) -> Result<AzureConfig, ConfigError> {
    let (place, query) = url.split_once('?').unwrap_or((url, ""));
    let (login, place) = place.split_once('@').map_or((None, place), |(login, place)| (Some(login), place));
    let split = |text: &str| match text.split_once(':') {
        Some((first, second)) => (first.to_owned(), Some(second.to_owned())),
        None => (text.to_owned(), None),
    };
    let (host, prefix) = place.split_once('/').unwrap_or((place, ""));
    let (container, port) = split(host);
    let hosts = [(container, port.map(|port| port.parse().expect("a port")))];
    let env = |name: &str| {
        env.split(' ').find_map(|word| Some(word.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
    };
    let params = query.split('&').filter_map(|pair| pair.split_once('='));
    AzureConfig::from_params_and_env(&hosts, prefix, login.map(split), params, env)
}
