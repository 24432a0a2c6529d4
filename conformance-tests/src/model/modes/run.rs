//! Chooses sequences, and runs them on a store beside the model.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use leasehold_core::{Declared, Expiry, Order, TtlChange};
use proptest::strategy::{Strategy, ValueTree};

use super::coverage::{self, Situation};
use super::steps::sequences;
use super::store::Store;
use super::{Call, Model, Primitive, Promises, Step};
use crate::case::in_time;
use crate::checker::Property;
use crate::model::run::{connect, runner, shortest};
use crate::seed::seed;
use crate::shipped::Deployment;
use crate::{Bench, Failed, Node};

/// The sequences that are chosen for a situation reach it within this many steps, which a slow store manages too.
const SHORT: usize = 10;
/// Each time that this many draws were useless, they may take one step more. A long search would starve on a busy machine.
const DRAWS_PER_STEP: usize = 4;
/// The time that the store has for those sequences. They usually take less than a second.
const COVERAGE_TIME: Duration = Duration::from_secs(20);
/// The most sequences that follow them, and the time after which no further one starts.
const SEQUENCES: u32 = 96;
const TIME: Duration = Duration::from_secs(3);
/// In real time an expiry takes a second, so only one of this many sequences may have any.
const EXPIRY_EVERY: u32 = 12;

#[derive(Debug, Default)]
struct Progress {
    sequences: u32,
    calls: u32,
    /// Sequences that ended early, because their queue entries were not stored or may have expired.
    inconclusive: u32,
    missing: BTreeSet<Situation>,
}

fn promises(bench: &Bench, node: &Node, primitive: Primitive) -> Promises {
    let (profile, is_built_in) = (node.profile(), Deployment::of(bench.store()).is_some());
    let is_semaphore = primitive == Primitive::Semaphore;
    let lists_holders = is_built_in || is_semaphore || profile.joint_renewal == Declared::Yes;
    Promises {
        primitive,
        has_queue: profile.order == Order::Fifo,
        promotes_waiters: profile.queue == Declared::Yes,
        lists_holders,
        can_force: lists_holders && node.store_admin().is_some(),
        can_keep: profile.keep_for == Declared::Yes
            && (is_semaphore || profile.reader_keep_for == Declared::Yes),
        can_expire: is_built_in && profile.expiry == Expiry::Ttl && profile.ttl_change == TtlChange::InPlace,
        is_built_in,
    }
}

/// Runs short sequences until every [`Situation`] has occurred, and then sequences of any kind.
///
/// # Errors
/// The shortest sequence found on which store and model disagree.
pub(crate) async fn agree(bench: &Bench, primitive: Primitive) -> Result<(), Failed> {
    // A waiter retries when its sequence says so, and not when it is notified.
    bench.excuse(Property::H9);
    let (seed, nodes) = (seed()?, connect(bench).await?);
    let promises = promises(bench, &nodes[0], primitive);
    let (strategy, mut runner) = (sequences(primitive), runner(seed));
    let mut draw =
        || strategy.new_tree(&mut runner).map_err(|why| Failed::new(format!("no sequence: {why}")));
    let mut progress = Progress { missing: coverage::required(promises), ..Progress::default() };
    let run = Run { bench, nodes: &nodes, seed, promises: Promises { can_expire: false, ..promises } };

    let (mut spent, mut useless) = (Duration::ZERO, 0);
    while !progress.missing.is_empty() && spent < COVERAGE_TIME {
        let tree = draw()?;
        let steps = coverage::steps_to(&progress.missing, &tree.current(), run.promises);
        let Some(steps) = steps.filter(|steps| *steps <= SHORT + useless / DRAWS_PER_STEP) else {
            useless += 1;
            continue;
        };
        let started = Instant::now();
        run.check(tree, steps, &mut progress).await?;
        (spent, useless) = (spent + started.elapsed(), 0);
    }
    // A third party's store need not count its waiters, and no sequence with a queue is conclusive then.
    in_time!(
        progress.missing.is_empty() || (!promises.is_built_in && progress.calls > 0),
        "expected every situation to occur in the time available, got {progress:?}"
    );

    let started = Instant::now();
    for number in (1..=SEQUENCES).take_while(|_| started.elapsed() < TIME) {
        let has_time = bench.manual().is_some() || number.is_multiple_of(EXPIRY_EVERY);
        let run = if has_time { Run { promises, ..run } } else { run };
        run.check(draw()?, usize::MAX, &mut progress).await?;
    }
    eprintln!("{}: model and store agree on a {primitive:?}, seed {seed}: {progress:?}", bench.harness());
    Ok(())
}

#[derive(Clone, Copy)]
struct Run<'a> {
    bench: &'a Bench,
    nodes: &'a [Node],
    seed: u64,
    promises: Promises,
}

impl Run<'_> {
    /// Runs the first `steps` of a sequence, and shrinks it if it fails.
    async fn check(
        self,
        tree: impl ValueTree<Value = Vec<Step>>,
        steps: usize,
        progress: &mut Progress,
    ) -> Result<(), Failed> {
        self.bench.go_on()?;
        progress.sequences += 1;
        let Err(failed) = self.sequence(tree.current(), steps, progress).await else { return Ok(()) };
        let again = async |shorter| self.sequence(shorter, steps, &mut Progress::default()).await;
        Err(shortest(self.seed, progress.sequences, tree, failed, again).await)
    }

    /// One sequence, on a name of its own. A failure comes with the calls that led to it.
    async fn sequence(
        self,
        sequence: Vec<Step>,
        steps: usize,
        progress: &mut Progress,
    ) -> Result<(), (Box<[Call]>, Failed)> {
        let mut store =
            Store::new(self.bench, self.nodes, self.promises).map_err(|failed| (Box::default(), failed))?;
        let (mut model, mut calls, mut result) = (Model::default(), Vec::new(), Ok(()));
        for step in sequence.into_iter().take(steps) {
            let Some(call) = model.call(step, self.promises) else { continue };
            let situation = coverage::of(&model, &call);
            calls.push(call.clone());
            match store.compare(&mut model, call).await {
                Ok(true) => {
                    progress.calls += 1;
                    progress.missing.retain(|missing| Some(*missing) != situation);
                    continue;
                }
                Ok(false) => progress.inconclusive += 1,
                Err(failed) => result = Err(failed),
            }
            break;
        }
        store.clean_up(&model).await;
        result.map_err(|failed| (calls.into(), failed))
    }
}
