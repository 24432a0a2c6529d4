//! The rule of the store's clock.

use std::time::Duration;

use super::rules::CLOCK;
use super::trial::{Stop, TRIES, Trial, require};

const STEP: Duration = Duration::from_millis(50);
const STEPS: usize = 4;
/// What two clocks may drift apart, besides a hundredth of the time.
const DRIFT: Duration = Duration::from_millis(2);

pub(super) async fn check(trial: &Trial<'_>, key: &str) -> Result<bool, Stop> {
    let (store_us, own_us) = (trial.read(key).await?.now_us, trial.client.context.clock().unix_micros());
    // Only another unit or origin is this far off.
    let observed = format!("It returned {store_us}, and this machine's clock shows {own_us}");
    require(store_us.abs_diff(own_us) <= own_us / 2, CLOCK, observed)?;
    // The clock may have been set once.
    for _ in 1..TRIES {
        match keeps_pace(trial, key).await {
            Err(Stop::Broken(..)) => {}
            result => return result.map(|()| true),
        }
    }
    keeps_pace(trial, key).await.map(|()| true)
}

/// A clock that is coarser than declared either stands still during these reads, or jumps.
async fn keeps_pace(trial: &Trial<'_>, key: &str) -> Result<(), Stop> {
    let context = &trial.client.context;
    let (first_sent, first_us) = (context.now(), trial.read(key).await?.now_us);
    let first_replied = context.now();
    for _ in 0..STEPS {
        context.sleep(STEP).await;
        let (sent, now_us) = (context.now(), trial.read(key).await?.now_us);
        let (least, most) = (sent.since(first_replied), context.now().since(first_sent));
        let slack = trial.client.options.tolerance().saturating_add(DRIFT + most / 100).as_micros();
        let (first_us, now_us) = (u128::from(first_us), u128::from(now_us));
        let holds =
            now_us + slack >= first_us + least.as_micros() && now_us <= first_us + most.as_micros() + slack;
        require(holds, CLOCK, format!("It went from {first_us} to {now_us} in {least:.0?} to {most:.0?}"))?;
    }
    Ok(())
}
