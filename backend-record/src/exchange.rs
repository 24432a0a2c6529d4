//! What a call asks of the store in one request: a read, or a compare-and-swap and the read after it.

use leasehold_core::{BootTime, ErrorKind};

use crate::error::StoreError;
use crate::pool::Connection;
use crate::store::{Reading, Swap, Written};

/// What a read must show of its result.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Proof {
    /// Nothing, if the store can then answer sooner.
    None,
    Current,
    /// Of one key, and also that it has been flushed.
    Durable,
}

pub(crate) struct Exchange {
    pub(crate) swap: Option<Swap>,
    /// If the last one is `meta`, it is read no earlier than the others.
    pub(crate) keys: Vec<String>,
    pub(crate) proof: Proof,
}

pub(crate) struct Answer {
    pub(crate) sent: BootTime,
    /// Set for a swap.
    pub(crate) written: Option<Written>,
    /// One for each key. After a swap there may be none.
    pub(crate) readings: Vec<Reading>,
}

impl Exchange {
    /// Sends it by itself. `sent` is the present time.
    pub(crate) async fn send(&self, store: &mut Connection, sent: BootTime) -> Result<Answer, StoreError> {
        let Some(Swap { key, expected, body }) = &self.swap else {
            return Ok(Answer { sent, written: None, readings: read(store, &self.keys, self.proof).await? });
        };
        let (written, readings) = match (expected.as_deref(), &self.keys[..]) {
            (expected, []) => (store.write(key, expected, body).await?, Vec::new()),
            (expected, [then]) => {
                let (written, reading) = store.write_then_read(key, expected, body, then).await?;
                (written, Vec::from_iter(reading))
            }
            (expected, then) => store.write_then_read_many(key, expected, body, then).await?,
        };
        Ok(Answer { sent, written: Some(written), readings })
    }
}

pub(crate) async fn read(
    store: &mut Connection,
    keys: &[String],
    proof: Proof,
) -> Result<Vec<Reading>, StoreError> {
    let mut readings = match proof {
        Proof::None => store.read_unproven(keys).await?,
        Proof::Current => store.read_many(keys).await?,
        Proof::Durable => vec![store.read_durably(&keys[0]).await?],
    };
    if readings.len() != keys.len() {
        return Err(StoreError::refused(ErrorKind::Other, "the store did not return one reading per key"));
    }
    // A call would otherwise ask for a proof for ever.
    readings.iter_mut().for_each(|reading| reading.is_unproven &= proof == Proof::None);
    Ok(readings)
}
