//! What a quorum asks of a node that has lost its data.

use async_trait::async_trait;

use super::MemoryBackend;
use crate::contract::member::Member;
use crate::{BackendError, LeaseName, Token};

#[async_trait]
impl Member for MemoryBackend {
    async fn highest_token(&self) -> Result<Option<Token>, BackendError> {
        Ok(self.open("highest_token")?.highest())
    }

    async fn raise_floor_while(
        &self,
        name: &LeaseName,
        token: Token,
        floor: Token,
    ) -> Result<bool, BackendError> {
        let mut contents = self.open("raise_floor")?;
        let stands = contents.read(name).is_some_and(|record| record.token == token);
        if stands {
            contents.raise_floor(floor);
        }
        Ok(stands)
    }
}
