//! How much a campaign does, and what each round is to be.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fastrand::Rng;

use super::TTL;
use super::faults::Fault;

/// How many grants a campaign is to have.
const GRANTS: &str = "LEASEHOLD_TEST_ROUNDS";
/// The choices of an earlier campaign.
const SEED: &str = "LEASEHOLD_TEST_SEED";

/// Grants of a whole campaign.
const WHOLE: usize = 500;
/// Fewer cannot show what a campaign asserts.
const SHORTEST: usize = 40;
/// From here on a campaign asserts each danger several times.
const SEVERAL_TIMES: usize = 300;
/// A whole campaign that hangs fails here, not at somebody else's limit.
const WHOLE_MAX: Duration = Duration::from_secs(540);

/// How much a campaign does.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    /// It goes on until there were so many grants.
    pub(crate) grants: usize,
}

impl Size {
    /// As `LEASEHOLD_TEST_ROUNDS` says; else a whole one.
    pub(crate) fn from_env() -> Self {
        let grants = given(GRANTS).unwrap_or(WHOLE);
        assert!(grants >= SHORTEST, "{GRANTS}: a campaign has {SHORTEST} rounds at least, not {grants}");
        Size { grants }
    }

    /// So short that each danger can be there only once.
    pub(crate) fn is_short(self) -> bool {
        self.grants < SEVERAL_TIMES
    }

    /// How many grants must have been waited for.
    pub(crate) fn contended(self) -> usize {
        self.grants / 3
    }

    /// Gives up after so many rounds: some are killed while they wait, or find no store.
    pub(crate) fn rounds_max(self) -> usize {
        150 + self.grants * 3 / 2
    }

    /// Longest duration.
    pub(crate) fn time_max(self) -> Duration {
        WHOLE_MAX * u32::try_from(self.grants.div_ceil(WHOLE)).unwrap_or(u32::MAX)
    }
}

/// A number from the environment. One that is none is refused: a typing error must not choose another campaign.
fn given<T: std::str::FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is a number, not {text:?}")))
}

/// How long a round's job works.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Hold {
    Short,
    Medium,
    Long,
}

impl Hold {
    pub(crate) fn choose(self, rng: &mut Rng) -> Duration {
        match self {
            Hold::Short => TTL * rng.u32(1..=10) / 100,
            Hold::Medium => TTL * rng.u32(20..=60) / 100,
            Hold::Long => TTL * rng.u32(120..=200) / 100,
        }
    }
}

/// What each block of rounds consists of, in an order that the seed shuffles: chance decides when and
/// who meets whom, not whether something happens at all.
pub(crate) const BLOCK: [(Hold, Fault); 20] = [
    (Hold::Short, Fault::None),
    (Hold::Short, Fault::None),
    (Hold::Short, Fault::None),
    (Hold::Short, Fault::None),
    (Hold::Short, Fault::None),
    (Hold::Short, Fault::None),
    (Hold::Short, Fault::None),
    (Hold::Medium, Fault::None),
    (Hold::Medium, Fault::None),
    (Hold::Long, Fault::None),
    (Hold::Long, Fault::None),
    (Hold::Short, Fault::KillWaiting),
    (Hold::Medium, Fault::KillWrapper),
    (Hold::Long, Fault::KillWrapper),
    (Hold::Medium, Fault::KillGuardian),
    (Hold::Medium, Fault::KillJob),
    (Hold::Long, Fault::FreezeWrapper),
    (Hold::Long, Fault::FreezeWrapperAndJob),
    (Hold::Long, Fault::FreezeAll),
    (Hold::Medium, Fault::FreezeGuardian),
];

/// What the round `id` is to be under `seed`.
pub(crate) fn plan(seed: u64, id: usize) -> (Hold, Fault) {
    let mut block = BLOCK;
    Rng::with_seed(seed ^ (id / BLOCK.len()) as u64).shuffle(&mut block);
    block[id % BLOCK.len()]
}

/// Each fault, with the rounds that were to have it among the first `rounds` of a campaign, whole blocks counted.
pub(crate) fn planned(rounds: usize) -> BTreeMap<Fault, usize> {
    let mut planned = BTreeMap::new();
    for (_, fault) in BLOCK.iter().filter(|(_, fault)| *fault != Fault::None) {
        *planned.entry(*fault).or_default() += rounds / BLOCK.len();
    }
    planned
}

/// The seed: `LEASEHOLD_TEST_SEED` repeats the choices of an earlier run (not the scheduler's).
pub(crate) fn seed() -> u64 {
    given(SEED).unwrap_or_else(|| {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_nanos() as u64)
    })
}
