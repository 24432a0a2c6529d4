//! What goes wrong in a run: drawn from its seed.
//!
//! Swarm testing: a run has only some of the faults, so that rare combinations are not hidden behind those that
//! happen all the time (Groce et al., "Swarm Testing", ISSTA 2012).

/// A millisecond of true time.
pub(crate) const MS: u64 = 1_000_000;
/// A second of true time.
pub(crate) const SECOND: u64 = 1_000 * MS;

/// What happens to messages; chances are in thousandths.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weather {
    pub(crate) refused: u32,
    pub(crate) request_lost: u32,
    pub(crate) reply_lost: u32,
    pub(crate) reply_broken: u32,
    pub(crate) slow: u32,
    pub(crate) slow_max: u64,
}

/// Which mechanism the store has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A ttl and a counted token in each record.
    Value,
    /// Records that live as long as the session of their process, with the store's own numbers as tokens.
    Session,
    /// Versioned records, whose expiry the clients judge. Its clock does not step, which those clients assume.
    Records,
}

/// The plan of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) store: Kind,
    pub(crate) processes: usize,
    pub(crate) tasks: usize,
    pub(crate) names: usize,
    pub(crate) ttl: u64,
    pub(crate) weather: Weather,
    /// Mean time between two faults of each kind; none where the run does not have it.
    pub(crate) cuts: Option<u64>,
    pub(crate) pauses: Option<u64>,
    pub(crate) crashes: Option<u64>,
    pub(crate) store_freezes: Option<u64>,
    pub(crate) store_restarts: Option<u64>,
    pub(crate) wall_steps: Option<u64>,
    /// How late the clock thread may come, when it is late.
    pub(crate) lag: u64,
    /// Difference of the clocks' rates, in millionths: within what the deadline rule allows.
    pub(crate) drift_ppm: i64,
    /// How long contenders go on.
    pub(crate) length: u64,
}

/// Two clocks together stay below the one part in a hundred that a deadline gives away.
pub(crate) const DRIFT_PPM_MAX: i64 = 4_000;

impl Plan {
    /// One run in sixteen has no fault at all: there, everything has to happen on time.
    pub(crate) fn draw(rng: &mut fastrand::Rng) -> Self {
        let plan = Self::draw_faults(rng);
        if rng.u32(..16) > 0 {
            return plan;
        }
        let weather = Weather::default();
        let (cuts, pauses, crashes) = (None, None, None);
        let (store_freezes, store_restarts, wall_steps) = (None, None, None);
        Plan { weather, cuts, pauses, crashes, store_freezes, store_restarts, wall_steps, lag: 0, ..plan }
    }

    /// Whether nothing goes wrong.
    pub(crate) fn is_calm(&self) -> bool {
        let faults = [self.cuts, self.pauses, self.crashes, self.store_freezes, self.store_restarts];
        let weather = &self.weather;
        let messages = weather.refused + weather.request_lost + weather.reply_lost + weather.reply_broken;
        messages + weather.slow == 0 && faults.iter().all(Option::is_none)
    }

    fn draw_faults(rng: &mut fastrand::Rng) -> Self {
        let ttl = [2, 3, 5, 10][rng.usize(..4)] * SECOND;
        let chance = |rng: &mut fastrand::Rng, most: u32| if rng.bool() { rng.u32(1..=most) } else { 0 };
        let weather = Weather {
            refused: chance(rng, 60),
            request_lost: chance(rng, 80),
            reply_lost: chance(rng, 80),
            reply_broken: chance(rng, 60),
            slow: chance(rng, 60),
            slow_max: rng.u64(MS * 10..ttl * 2),
        };
        // About as often as a lease lives: most faults meet a holder.
        let fault = |rng: &mut fastrand::Rng| rng.bool().then(|| rng.u64(ttl..ttl * 8));
        Plan {
            store: if rng.u32(..3) == 0 { Kind::Session } else { Kind::Value },
            processes: rng.usize(2..=4),
            tasks: rng.usize(1..=3),
            names: rng.usize(1..=3),
            ttl,
            weather,
            cuts: fault(rng),
            pauses: fault(rng),
            crashes: fault(rng),
            store_freezes: fault(rng),
            store_restarts: fault(rng),
            wall_steps: fault(rng),
            lag: if rng.bool() { rng.u64(..MS * 5) } else { 0 },
            drift_ppm: if rng.bool() { DRIFT_PPM_MAX } else { 0 },
            length: ttl * rng.u64(20..40),
        }
    }
}
