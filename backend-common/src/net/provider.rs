//! Which crypto provider rustls uses.

use std::sync::Arc;

use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::crypto::CryptoProvider;

use crate::{ConfigError, Params};

/// The provider that the program has installed, or else one that rustls was compiled with: ring before aws-lc-rs.
///
/// # Errors
/// [`ConfigError::CryptoProvider`] if there is none, or it supports no version of TLS.
pub fn crypto_provider(params: &Params) -> Result<Arc<CryptoProvider>, ConfigError> {
    let is_usable = |provider: &Arc<CryptoProvider>| {
        ClientConfig::builder_with_provider(Arc::clone(provider))
            .with_safe_default_protocol_versions()
            .is_ok()
    };
    let provider = CryptoProvider::get_default().cloned().or_else(|| compiled_in().map(Arc::new));
    provider.filter(is_usable).ok_or(ConfigError::CryptoProvider { store: params.store() })
}

/// Makes [`crypto_provider`] the default of the process. For client libraries that call `ClientConfig::builder()`, which
/// does the same if exactly one provider is compiled in, and otherwise panics.
///
/// # Errors
/// As [`crypto_provider`].
pub fn install_crypto_provider(params: &Params) -> Result<(), ConfigError> {
    // Fails only if one is installed already.
    let _ = Arc::unwrap_or_clone(crypto_provider(params)?).install_default();
    Ok(())
}

/// `cfg` cannot see the features of rustls, and rustls reveals them only by a panic. So the glob import decides: it shadows
/// the placeholder of each provider that exists.
#[allow(dead_code, unused_imports, reason = "which names are used depends on the features of rustls")]
#[allow(deprecated, reason = "rustls deprecates ring from 0.23.48, but the application chooses the provider")]
fn compiled_in() -> Option<CryptoProvider> {
    mod absent {
        pub(super) fn default_provider() -> Option<super::CryptoProvider> {
            None
        }
    }
    use {absent as aws_lc_rs, absent as ring};
    {
        use tokio_rustls::rustls::crypto::*;
        fn present(provider: impl Into<Option<CryptoProvider>>) -> Option<CryptoProvider> {
            provider.into()
        }
        present(ring::default_provider()).or_else(|| present(aws_lc_rs::default_provider()))
    }
}
