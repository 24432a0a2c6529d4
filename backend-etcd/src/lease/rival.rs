//! The look for the other kind of a name, as the last operation of the transaction that grants it.

use etcd_client::{GetOptions, TxnOp, TxnOpResponse};
use leasehold_core::Semaphore;
use leasehold_core::backend::Rival;

use crate::keys::Keys;

pub(crate) fn look(keys: &Keys, rival: &Rival) -> TxnOp {
    let key = match rival {
        Rival::Lock(name) => keys.lease(name),
        Rival::Permits(_) => keys.value(&rival.stored_name(), Semaphore::LIMIT_KEY),
    };
    TxnOp::get(key, Some(GetOptions::new().with_count_only()))
}

/// Takes the answer to [`look`] from the end of `responses`.
pub(crate) fn is_absent(responses: &mut Vec<TxnOpResponse>) -> bool {
    matches!(responses.pop(), Some(TxnOpResponse::Get(found)) if found.count() == 0)
}
