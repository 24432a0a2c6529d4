//! Models of leasehold's protocols: everything that may happen to a few clients, in every order.
//!
//! A model has stores, crashes and messages of its own, and calls the product's decisions: what it proves, it proves of
//! those. Each rule of a protocol has a mutant without it, which must fail.

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, HasDiscoveries, Model};

pub mod migration;
pub mod quorum;

/// Walks through everything that a scope allows, or to the first violation. `goal` must be reached where no rule is left
/// out: what is never reached proves nothing.
fn walk<M>(scope: M, goal: &'static str, is_whole: bool) -> Result<usize, String>
where
    M: Model + Debug + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static,
    M::Action: Clone + Debug + PartialEq,
{
    let name = format!("{scope:?}");
    let checker = scope.checker().threads(2).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let mut found = checker.discoveries();
    if found.remove(goal).is_none() && is_whole && found.is_empty() {
        return Err(format!("{name}: never reached, so nothing was shown: {goal}"));
    }
    let told = found.into_iter().map(|(property, path)| format!("{name}\nnot always: {property}\n{path}"));
    told.reduce(|all, next| all + &next).map_or_else(|| Ok(checker.unique_state_count()), Err)
}
