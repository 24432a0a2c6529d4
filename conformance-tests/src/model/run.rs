//! Runs sequences on a store beside the model, and cuts down those that fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use leasehold_core::{Declared, Expiry, Profile, TokenSource, TtlChange};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use tokio::task::JoinSet;

use super::store::Store;
use super::times::Times;
use super::{Abilities, Call, Model, NODES, Taken, sequences};
use crate::{Bench, Failed, FailureKind, Node};

/// Runs of shorter sequences in search of the shortest that still fails.
const CUTS_MAX: u32 = 400;
/// Each takes seconds where time is real: the search ends while the case has time left.
const CUTS_TIME: Duration = Duration::from_secs(10);

/// Sequences from which [`Choice::ShortTakeovers`] picks each one. About a third of them have a takeover.
const CANDIDATES: usize = 30;
/// The search ends early at a takeover within this many calls. Generating candidates is slow on a busy machine.
const SHORT_ENOUGH: usize = 8;

/// Which sequences run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    Any,
    /// Short ones that end in a grant after an expiry. On a slow store long ones fall behind, and the few that remain
    /// may have no expiry.
    ShortTakeovers,
    /// Short ones that end in a stale write. A slow store manages too few calls to meet one by chance.
    ShortStaleWrites,
}

impl Choice {
    /// How many calls of a sequence it takes; `usize::MAX` for all.
    fn length(self, sequence: Sequence) -> usize {
        match self {
            Choice::Any => usize::MAX,
            Choice::ShortTakeovers => calls_to_takeover(sequence),
            Choice::ShortStaleWrites => calls_to_stale_write(sequence),
        }
    }
}

/// How much is run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Sequences.
    pub(crate) sequences: u32,
    /// Calls of one sequence, at most.
    pub(crate) calls: usize,
    /// A slow store is given fewer sequences.
    pub(crate) time: Duration,
}

/// What was agreed on. Agreement proves nothing unless there was something to disagree on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Agreed {
    pub(crate) sequences: u32,
    pub(crate) calls: u32,
    pub(crate) grants: u32,
    pub(crate) refusals: u32,
    /// Refusals beside a name that was kept without an owner.
    pub(crate) kept: u32,
    /// Grants of a name whose last grant, or keeping, had run out.
    pub(crate) ended: u32,
    /// Calls of owners whose grant was over: by time, or by somebody else.
    pub(crate) late: u32,
    /// Writes that were refused as stale.
    pub(crate) stale: u32,
    /// Sequences that fell behind real time, and say nothing.
    pub(crate) dropped: u32,
}

impl Agreed {
    pub(crate) fn add(&mut self, other: Agreed) {
        self.sequences += other.sequences;
        self.calls += other.calls;
        self.grants += other.grants;
        self.refusals += other.refusals;
        self.kept += other.kept;
        self.ended += other.ended;
        self.late += other.late;
        self.stale += other.stale;
        self.dropped += other.dropped;
    }
}

type Sequence = (Model, Vec<Call>, Option<Arc<AtomicUsize>>);

/// The connections of a run, and what its sequences are made of.
struct Run {
    bench: Bench,
    nodes: Vec<Node>,
    abilities: Abilities,
    seed: u64,
    runner: TestRunner,
}

/// The clients that all sequences of a case share.
pub(crate) async fn connect(bench: &Bench) -> Result<Vec<Node>, Failed> {
    let mut nodes = Vec::new();
    for _ in 0..NODES {
        nodes.push(bench.node().await?);
    }
    Ok(nodes)
}

/// Depends on `seed` alone, whatever proptest's environment variables say.
pub(super) fn runner(seed: u64) -> TestRunner {
    let mut bytes = [0u8; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    TestRunner::new_with_rng(Config::default(), TestRng::from_seed(RngAlgorithm::ChaCha, &bytes))
}

impl Run {
    fn new(bench: &Bench, nodes: &[Node], seed: u64) -> Self {
        let profile: &Profile = nodes[0].profile();
        let is_virtual = bench.manual().is_some() && profile.expiry == Expiry::Ttl;
        let abilities = Abilities {
            times: is_virtual.then(|| Times::VIRTUAL.within(profile)),
            clock: is_virtual,
            keep_for: profile.keep_for == Declared::Yes,
            floors: profile.token == TokenSource::Value,
            ttl_change: profile.ttl_change != TtlChange::Refused,
            batch_max: profile.batch_max,
            admin: nodes[0].store_admin().is_some(),
            fenced: nodes[0].fenced().is_ok(),
            own: !bench.is_shared(),
            sessions: profile.expiry != Expiry::Ttl,
        };
        Run { bench: bench.clone(), nodes: nodes.to_vec(), abilities, seed, runner: runner(seed) }
    }

    fn sequence(&mut self, calls: usize) -> Result<impl ValueTree<Value = Sequence> + use<>, Failed> {
        let tree = sequences(self.abilities, calls).new_tree(&mut self.runner);
        tree.map_err(|why| Failed::new(format!("no sequence: {why}")))
    }

    /// The next sequence, and the part of it to run.
    fn chosen(
        &mut self,
        calls: usize,
        choice: Choice,
    ) -> Result<(impl ValueTree<Value = Sequence> + use<>, Sequence), Failed> {
        let mut tree = self.sequence(calls)?;
        if choice != Choice::Any {
            let mut shortest = choice.length(tree.current());
            for _ in 1..CANDIDATES {
                if shortest <= SHORT_ENOUGH {
                    break;
                }
                let other = self.sequence(calls)?;
                let length = choice.length(other.current());
                if length < shortest {
                    (tree, shortest) = (other, length);
                }
            }
        }
        let mut current = tree.current();
        if choice != Choice::Any {
            current.1.truncate(choice.length(tree.current()));
        }
        Ok((tree, current))
    }

    /// What is said of a sequence that failed: the shortest that still does.
    async fn shortest(
        &self,
        number: u32,
        tree: impl ValueTree<Value = Sequence>,
        (calls, failed): (Vec<Call>, Failed),
    ) -> Failed {
        let again = async |shorter: Sequence| {
            let calls = shorter.1.clone().into();
            run(&self.bench, &self.nodes, shorter).await.map(drop).map_err(|failed| (calls, failed))
        };
        shortest(self.seed, number, tree, (calls.into(), failed), again).await
    }
}

/// How many calls it takes until a name that has expired is granted; `usize::MAX` if none is.
fn calls_to_takeover((mut model, calls, _): Sequence) -> usize {
    for (at, call) in calls.iter().enumerate() {
        if let Call::Try { name, .. } = *call
            && model.names[name] != Taken::Never
            && model.holder(name).is_none()
            && !model.is_kept(name)
        {
            return at + 1;
        }
        model = model.after(call);
    }
    usize::MAX
}

/// How many calls it takes until a write is stale; `usize::MAX` if none is.
fn calls_to_stale_write((mut model, calls, _): Sequence) -> usize {
    for (at, call) in calls.iter().enumerate() {
        if let Call::Advance { name, token, .. }
        | Call::Put { name, token, .. }
        | Call::Purge { name, token, .. } = *call
            && model.marks[name] > Some(token)
        {
            return at + 1;
        }
        model = model.after(call);
    }
    usize::MAX
}

/// Runs random sequences, made from `seed`, until the limits are reached. Where time is real nothing runs out in them.
///
/// # Errors
/// The shortest sequence found on which store and model do not agree.
pub(crate) async fn agree(
    bench: &Bench,
    nodes: &[Node],
    seed: u64,
    limits: Limits,
    choice: Choice,
) -> Result<Agreed, Failed> {
    let mut all = Run::new(bench, nodes, seed);
    let mut agreed = Agreed::default();
    let started = Instant::now();
    while agreed.sequences < limits.sequences && started.elapsed() < limits.time {
        let (tree, current) = all.chosen(limits.calls, choice)?;
        let calls = current.1.clone();
        match run(bench, &all.nodes, current).await {
            Ok(part) => agreed.add(part),
            Err(failed) => return Err(all.shortest(agreed.sequences, tree, (calls, failed)).await),
        }
    }
    Ok(agreed)
}

/// As [`agree`], in real time, in which grants run out and kept names become free: all sequences side by side, each on
/// names of its own.
///
/// # Errors
/// As [`agree`].
pub(crate) async fn agree_in_time(
    bench: &Bench,
    nodes: &[Node],
    seed: u64,
    choices: Vec<Choice>,
    calls: usize,
) -> Result<Agreed, Failed> {
    let mut all = Run::new(bench, nodes, seed);
    let times = Times::real(nodes[0].profile());
    // What holds for all names would meet the sequences beside it; and fences know no time.
    all.abilities =
        Abilities { times: Some(times), floors: false, fenced: false, own: false, ..all.abilities };
    let (mut trees, mut running) = (Vec::new(), JoinSet::new());
    for (number, choice) in (0..).zip(choices) {
        let (tree, current) = all.chosen(calls, choice)?;
        let (bench, nodes) = (bench.clone(), all.nodes.clone());
        trees.push((tree, current.1.clone()));
        running.spawn(async move { (number, run(&bench, &nodes, current).await) });
    }
    let mut agreed = Agreed::default();
    while let Some(ended) = running.join_next().await {
        match ended? {
            (_, Ok(part)) => agreed.add(part),
            (number, Err(failed)) => {
                // Its neighbours would only make it fall behind.
                running.shutdown().await;
                let (tree, calls) = trees.swap_remove(number as usize);
                return Err(all.shortest(number, tree, (calls, failed)).await);
            }
        }
    }
    Ok(agreed)
}

/// Shrinks the failing sequence `number` by running it `again`, and reports the shortest one that still fails.
pub(super) async fn shortest<T: ValueTree, C: std::fmt::Debug>(
    seed: u64,
    number: u32,
    mut tree: T,
    mut best: (Box<[C]>, Failed),
    again: impl AsyncFn(T::Value) -> Result<(), (Box<[C]>, Failed)>,
) -> Failed {
    let started = Instant::now();
    let mut smaller = tree.simplify();
    for _ in 0..CUTS_MAX {
        if !smaller || started.elapsed() > CUTS_TIME {
            break;
        }
        smaller = match again(tree.current()).await {
            // A timeout while shrinking must not replace a safety failure.
            Err((calls, failed))
                if failed.kind() == FailureKind::Safety || failed.kind() == best.1.kind() =>
            {
                best = (calls, failed);
                tree.simplify()
            }
            _ => tree.complicate(),
        };
    }
    let (calls, failed) = best;
    let calls: Vec<String> = calls.iter().map(|call| format!("\n  {call:?}")).collect();
    Failed::new(format!(
        "{failed}\nin the last call of sequence {number} (LEASEHOLD_TEST_SEED={seed}), shrunk to:{}",
        calls.concat()
    ))
    .of_kind(failed.kind())
}

/// One sequence, on names of its own.
async fn run(bench: &Bench, nodes: &[Node], (mut model, calls, seen): Sequence) -> Result<Agreed, Failed> {
    let mut store = Store::new(bench, nodes, model.abilities);
    let mut agreed = Agreed { sequences: 1, ..Agreed::default() };
    for call in &calls {
        // How far a sequence came is where cutting it down begins.
        if let Some(seen) = &seen {
            seen.fetch_add(1, Ordering::SeqCst);
        }
        store.wait_for(&model).await;
        let after = model.clone().after(call);
        let answered = store.apply(&model, &after, call, &mut agreed).await;
        if store.is_behind(&model) {
            store.give_up(&after).await;
            return Ok(Agreed { dropped: 1, ..Agreed::default() });
        }
        answered?;
        if nodes[0].profile().name == "quorum" {
            // The model takes calls one after the other, and a quorum answers before its last nodes have.
            bench.settle().await;
        }
        agreed.calls += 1;
        model = after;
    }
    store.wait_for(&model).await;
    let given_back = store.give_back(&model).await;
    if store.is_behind(&model) {
        return Ok(Agreed { dropped: 1, ..Agreed::default() });
    }
    given_back.map(|()| agreed)
}
