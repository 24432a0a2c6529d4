//! Random but repeatable: each run has a fresh seed, which is printed, and `LEASEHOLD_TEST_SEED` brings it back.

use std::sync::OnceLock;

use crate::Failed;

/// The seed of this process, unless the environment has one.
static DRAWN: OnceLock<u64> = OnceLock::new();

/// The seed of this run.
///
/// # Errors
/// [`Failed`] when `LEASEHOLD_TEST_SEED` is set and is no number: another seed would repeat nothing.
pub(crate) fn seed() -> Result<u64, Failed> {
    match std::env::var("LEASEHOLD_TEST_SEED") {
        // Short enough to type.
        Err(_) => Ok(*DRAWN.get_or_init(|| fastrand::u32(..).into())),
        Ok(text) => {
            let wrong = |_| Failed::new(format!("LEASEHOLD_TEST_SEED is {text:?}, which is not a number"));
            text.trim().parse().map_err(wrong)
        }
    }
}

/// Fixes the seed of this process: which cases find a mutant must not change from run to run.
#[cfg(leasehold_mutants)]
pub(crate) fn pin() {
    DRAWN.get_or_init(|| 0x1ea5_e401);
}

/// The stream number `stream` of a seed: far from the others, whose seeds differ as well.
pub(crate) fn numbers(seed: u64, stream: u64) -> fastrand::Rng {
    fastrand::Rng::with_seed(seed ^ stream.wrapping_mul(0xd134_2543_de82_ef95))
}
