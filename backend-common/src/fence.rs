//! What every native store's [`FencedStore`](leasehold_core::FencedStore) has in common.

/// What a fenced write does after its token was accepted.
#[derive(Debug)]
pub enum Change {
    /// Nothing more.
    Advance,
    /// Stores a value.
    Put {
        /// Its key.
        key: String,
        /// Its bytes.
        value: Vec<u8>,
    },
    /// Deletes all values of the name.
    Purge,
}

impl Change {
    /// The operation's name in errors.
    pub fn op(&self) -> &'static str {
        match self {
            Change::Advance => "advance",
            Change::Put { .. } => "put",
            Change::Purge => "purge",
        }
    }
}

/// Implements `FencedStore` for a backend with the methods `fenced`, which applies a [`Change`] under a token,
/// `get_fenced` and `list_fenced`. Keys and values of an invalid size never reach them in a write. A third argument names the
/// method that implements `get_or_put`, a fourth that for `overlaps_reads` on a pool of connections, and one after a semicolon
/// that for `get_after_grant`.
#[macro_export]
macro_rules! fenced_store {
    ($backend:ty, $scheme:expr $(, $get_or_put:ident $(, $overlaps_reads:ident)?)? $(; $get_after_grant:ident)?) => {
        const _: () = {
            use leasehold_core::{BackendError, Fenced, FencedValue, LeaseName, Token};

            #[leasehold_core::async_trait]
            impl leasehold_core::FencedStore for $backend {
                async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
                    self.fenced(name, token, $crate::fence::Change::Advance).await
                }

                async fn put(
                    &self,
                    name: &LeaseName,
                    key: &str,
                    value: &[u8],
                    token: Token,
                ) -> Result<Fenced, BackendError> {
                    leasehold_core::refuse_fenced($scheme, key, value)?;
                    let put = $crate::fence::Change::Put { key: key.to_owned(), value: value.to_vec() };
                    self.fenced(name, token, put).await
                }

                async fn get(
                    &self,
                    name: &LeaseName,
                    key: &str,
                ) -> Result<Option<FencedValue>, BackendError> {
                    self.get_fenced(name, key).await
                }

                $(async fn get_or_put(
                    &self,
                    name: &LeaseName,
                    key: &str,
                    value: &[u8],
                ) -> Result<Option<FencedValue>, BackendError> {
                    leasehold_core::refuse_fenced($scheme, key, value)?;
                    self.$get_or_put(name, key, value).await
                })?

                fn overlaps_reads(&self) -> bool {
                    true $($(&& self.$overlaps_reads())?)?
                }

                $(async fn get_after_grant(
                    &self,
                    name: &LeaseName,
                    key: &str,
                    lease: &LeaseName,
                ) -> Result<Option<(FencedValue, Token)>, BackendError> {
                    self.$get_after_grant(name, key, lease).await
                })?

                async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
                    self.list_fenced(name, prefix).await
                }

                async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
                    self.fenced(name, token, $crate::fence::Change::Purge).await
                }
            }
        };
    };
}
