//! What a migration asks of the memory backend.

use async_trait::async_trait;

use super::MemoryBackend;
use crate::migrate::Movable;
use crate::{BackendError, LeaseName, Token};

#[async_trait]
impl Movable for MemoryBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        Ok(self.open("epoch")?.highest().map_or(0, Token::epoch))
    }

    async fn fenced_names(&self) -> Result<Vec<LeaseName>, BackendError> {
        Ok(self.open("fenced_names")?.fenced.keys().cloned().collect())
    }
}
