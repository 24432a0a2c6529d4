//! What a migration asks of the memory backend.

use async_trait::async_trait;

use super::MemoryBackend;
use crate::contract::movable::{Movable, NameStream};
use crate::{BackendError, Token};

#[async_trait]
impl Movable for MemoryBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        Ok(self.open("epoch")?.highest().map_or(0, Token::epoch))
    }

    fn fenced_names(&self) -> NameStream<'_> {
        let names: Vec<_> = match self.open("fenced_names") {
            Ok(contents) => contents.fenced.keys().cloned().map(Ok).collect(),
            Err(e) => vec![Err(e)],
        };
        Box::pin(futures_util::stream::iter(names))
    }
}
