//! The look for the other kind of a name. It is the last of the reads that show a node's turn, and so follows that node's creation.

use leasehold_core::backend::Rival;
use zookeeper_client::{Error, MultiReadResult, MultiReader};

use crate::keys::{Keys, NOTE};

pub(super) fn look(reads: &mut MultiReader<'_>, keys: &Keys, rival: Option<&Rival>) -> Result<(), Error> {
    match rival {
        None => Ok(()),
        Some(Rival::Lock(name)) => reads.add_get_children(&keys.dir(name)),
        Some(permits) => reads.add_get_data(&keys.fence(&permits.stored_name())),
    }
}

/// Takes the answer to [`look`] from the end of `looks`.
pub(super) fn is_absent(looks: &mut Vec<MultiReadResult>, rival: Option<&Rival>) -> bool {
    match rival.and_then(|_| looks.pop()) {
        Some(MultiReadResult::Error { err: Error::NoNode }) => true,
        Some(MultiReadResult::Children { children }) => children.iter().all(|child| child == NOTE),
        _ => false,
    }
}
