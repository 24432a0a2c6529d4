//! Epochs as token floors.

use futures_util::future::try_join;
use leasehold_core::backend::guard::Change;
use leasehold_core::{BackendError, ErrorKind, Token};

use super::{Migration, MigrationError};
use crate::decide::{self, Side};

impl Migration {
    /// The epochs of source and target.
    pub(super) async fn epochs(&self) -> Result<(u64, u64), MigrationError> {
        Ok(try_join(self.movable(Side::Source)?.epoch(), self.movable(Side::Target)?.epoch()).await?)
    }

    pub(super) async fn raise(&self, side: Side, epoch: u64) -> Result<(), MigrationError> {
        if epoch > 0 {
            self.admin(side)?.raise_floor(None, floor(epoch)?).await?;
        }
        Ok(())
    }

    /// Chooses the epoch of a seal or a drain, in which neither store has granted.
    ///
    /// It is chosen before any later coordinator begins, so that one chooses the same or a higher one. However late the raises
    /// arrive, they cannot put the source into the epoch that the target gets at the switch.
    pub(super) async fn unused_epoch(
        &self,
        change: &Change,
        seals_first: bool,
    ) -> Result<u64, MigrationError> {
        let (source, target) = self.epochs().await?;
        let epoch = source.max(target) + 1;
        // No seal without an epoch to reopen the source in.
        floor(epoch + decide::OPENED_ABOVE)?;
        self.place(Side::Source)?.confirm(change).await?;
        // A drain can be aborted until its record is written, so it leaves the source alone.
        if seals_first {
            self.raise(Side::Source, epoch).await?;
        }
        // If the source is lost, the target alone has to show how far it may have granted.
        self.raise(Side::Target, if seals_first { epoch } else { source }).await?;
        Ok(epoch)
    }
}

pub(super) fn floor(epoch: u64) -> Result<Token, BackendError> {
    Token::from_parts(epoch, 0).map_err(|_| no_epoch_left())
}

pub(super) fn seal(epoch: u64) -> Result<Token, BackendError> {
    decide::seal(epoch).ok_or_else(no_epoch_left)
}

pub(super) fn last_of(epoch: u64) -> Result<Token, BackendError> {
    Token::from_parts(epoch, Token::NATIVE_MAX).map_err(|_| no_epoch_left())
}

fn no_epoch_left() -> BackendError {
    let message = format!(
        "a migration needs unused epochs, and one of these stores is too close to the last one ({}); this step was not taken",
        Token::EPOCH_MAX
    );
    // why: it was refused before anything was sent.
    BackendError::refusal(ErrorKind::TokenRegression, "migrate", "epoch", message)
}
