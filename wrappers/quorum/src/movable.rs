//! A quorum as the source or target of a migration.
//!
//! A seal is raised at the nodes, so it also refuses clients that know of no migration. It is complete when the unsealed
//! nodes are no majority. Every grant from then on needs a vote that a sealed node cast before its seal, so an inspection
//! needs responses from enough sealed nodes to include it, and shows even a single such vote as a holder (`view.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold_core::backend::{LeaseBackend, Movable, NameStream, async_trait};
use leasehold_core::{BackendError, ErrorKind, Inspection, LeaseName, Token};

use crate::backend::QuorumBackend;
use crate::decide::majority;
use crate::nodes::{Nodes, refusal};
use crate::view::RESERVED;

pub(crate) fn shows_seal(seen: &Inspection) -> bool {
    seen.token_floor.is_some_and(Token::is_seal)
}

/// Whether every majority includes one of `count` nodes.
pub(crate) const fn blocks_majority(count: usize, nodes: usize) -> bool {
    count > nodes - majority(nodes)
}

/// The names that have a mark on one node, without the quorum's own.
pub(crate) async fn names_on(store: &dyn LeaseBackend) -> Result<Vec<LeaseName>, BackendError> {
    let Some(movable) = store.facets().movable else { return Ok(Vec::new()) };
    let mut names: Vec<LeaseName> = movable.fenced_names().try_collect().await?;
    names.retain(|name| !name.as_str().starts_with(RESERVED));
    Ok(names)
}

impl Nodes {
    /// Refuses responses that could miss a grant which got past a seal. `sealed` has an item for each node that responded.
    pub(crate) fn refuse_unclear_seal(
        &self,
        op: &'static str,
        sealed: impl Iterator<Item = bool>,
    ) -> Result<(), BackendError> {
        let nodes = self.stores.len();
        let (silent, sealed) =
            sealed.fold((nodes, 0), |(silent, count), is| (silent - 1, count + usize::from(is)));
        if sealed == 0 || blocks_majority(sealed, nodes) || !blocks_majority(sealed + silent, nodes) {
            return Ok(());
        }
        let message = format!(
            "a migration has sealed {sealed} of the {nodes} nodes, and {silent} did not respond: retry, or run `leasehold migrate finish` again"
        );
        // why: the nodes were only read.
        Err(refusal(ErrorKind::Unavailable, op, message))
    }

    /// Every committed register is on a majority, so the union over any majority has them all.
    pub(crate) async fn fenced_names(self: &Arc<Self>) -> Result<BTreeSet<LeaseName>, BackendError> {
        let responses = self.broadcast_indexed(1, |nodes, node| async move {
            nodes.as_member(node, names_on(&*nodes.stores[node])).await
        });
        Ok(self.require_read_majority("fenced_names", responses.await)?.into_iter().flatten().collect())
    }
}

#[async_trait]
impl Movable for QuorumBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        self.refuse_closed("epoch")?;
        self.nodes.epoch("epoch").await
    }

    fn fenced_names(&self) -> NameStream<'_> {
        let names = async {
            self.refuse_closed("fenced_names")?;
            Ok::<_, BackendError>(stream::iter(self.nodes.fenced_names().await?.into_iter().map(Ok)))
        };
        stream::once(names).try_flatten().boxed()
    }
}
