//! Random sequences of calls, beside a small reference model.

use std::time::{Duration, Instant};

use leasehold_core::Expiry;

use crate::case::in_time;
use crate::model::modes::{self, Primitive};
use crate::model::{Agreed, Choice, Limits, agree, agree_in_time, connect};
use crate::seed::seed;
use crate::{Bench, Failed, Node};

/// Sequences in real time: side by side they take as long as one, which is some 7 s at most.
const TIMED: u32 = 20;
const TIMED_CALLS: usize = 36;
/// Run beside them: with some seeds, none of them has a new owner take over an expired name.
const TIMED_TAKEOVERS: u32 = 6;
/// Where most fall behind real time, fewer are run side by side: the store, or the machine, is slow.
const TIMED_FEWER: u32 = 3;
/// Goes at the whole, each with other numbers, until everything was met.
const GOES_MAX: u64 = 5;
/// No further go starts after this time. The case then ends with a timing failure, which a stall excuses, instead of
/// being stopped by force.
const GOES_TIME: Duration = Duration::from_secs(40);

/// I1, I2, I4, I8: for random sequences of calls on several connections, the store gives the same responses as a
/// reference model.
pub(crate) async fn random_calls_agree_with_the_model(bench: Bench) -> Result<(), Failed> {
    let limits = match bench.manual() {
        Some(_) => Limits { sequences: 96, calls: 40, time: Duration::from_secs(20) },
        // Nothing runs out here, and calls may travel.
        None => Limits { sequences: 40, calls: 40, time: Duration::from_secs(3) },
    };
    let (seed, last_go) = (seed()?, Instant::now() + GOES_TIME);
    let nodes = connect(&bench).await?;
    let is_fenced = nodes[0].fenced().is_ok();
    let mut agreed = Agreed::default();
    // On a slow store it takes more than one go until everything has happened that could go wrong.
    for go in 0..GOES_MAX {
        agreed.add(agree(&bench, &nodes, seed.wrapping_add(go), limits, Choice::Any).await?);
        if is_fenced && agreed.stale == 0 {
            let one = Limits { sequences: 1, ..limits };
            agreed.add(agree(&bench, &nodes, seed.wrapping_add(go), one, Choice::ShortStaleWrites).await?);
        }
        let met = agreed.grants.min(agreed.refusals).min(agreed.late) > 0;
        if (met && agreed.calls >= 40 && (agreed.stale > 0 || !is_fenced)) || Instant::now() > last_go {
            break;
        }
    }
    eprintln!("{}: model and store agree, seed {seed}: {agreed:?}", bench.harness());
    // The danger was there.
    in_time!(agreed.calls >= 40, "expected at least 40 calls to complete in time, got {agreed:?}");
    in_time!(
        agreed.grants > 0 && agreed.refusals > 0 && agreed.late > 0,
        "expected grants, refusals and late calls in the time available, got {agreed:?}"
    );
    in_time!(agreed.stale > 0 || !is_fenced, "expected a stale write in the time available, got {agreed:?}");
    // A grant that lasts as long as its connection has no expiry to compare.
    if bench.manual().is_none() && nodes[0].profile().expiry != Expiry::Connection {
        ends_agree(&bench, &nodes, seed, last_go).await?;
    }
    Ok(())
}

/// I11: in real time too, grants run out and kept names become free when the model says so, and not before.
async fn ends_agree(bench: &Bench, nodes: &[Node], seed: u64, last_go: Instant) -> Result<(), Failed> {
    let harness = bench.harness();
    let (mut at_once, mut agreed) = (TIMED, Agreed::default());
    for go in 0..GOES_MAX {
        let (any, takeovers) = if go == 0 { (at_once, TIMED_TAKEOVERS) } else { (0, at_once) };
        let choices = (0..any).map(|_| Choice::Any).chain((0..takeovers).map(|_| Choice::ShortTakeovers));
        let more = agree_in_time(bench, nodes, seed.wrapping_add(go), choices.collect(), TIMED_CALLS).await?;
        agreed.add(more);
        if agreed.ended > 0 || Instant::now() > last_go {
            break;
        }
        eprintln!("{harness}: {} of {} sequences fell behind real time", more.dropped, any + takeovers);
        at_once = (at_once / TIMED_FEWER).max(2);
    }
    eprintln!("{harness}: model and store agree in real time, seed {seed}: {agreed:?}");
    in_time!(
        agreed.ended > 0,
        "expected a sequence with an expiry to keep up with real time, got {agreed:?}"
    );
    Ok(())
}

/// For random holders, queues and forced releases, the store admits the same readers and writers as `Mode::admit`.
pub(crate) async fn readers_agree_with_the_model(bench: Bench) -> Result<(), Failed> {
    modes::agree(&bench, Primitive::SharedLock).await
}

/// For random holders, queues, limits and forced releases, the store grants permits exactly when `Mode::admit` does.
pub(crate) async fn permits_agree_with_the_model(bench: Bench) -> Result<(), Failed> {
    modes::agree(&bench, Primitive::Semaphore).await
}
