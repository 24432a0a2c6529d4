//! How a holder is doing, by what anybody can see in the store, and what follows: without I/O, and without a clock.
//!
//! ```text
//!            a limit is broken             … for ill_after
//!  healthy ───────────────────► suspect ───────────────────► ill ──► asked ──time over──► forced out
//!     ▲                            │                          │
//!     └────────────────────────────┴── no limit is broken for well_after
//! ```
//!
//! Whatever cannot be seen speaks for the holder: time in which nobody looked, a store that shows no renewals,
//! progress that could not be read.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use super::rule::Rule;
use crate::{BootTime, Token};

/// The health of a name's holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Health {
    /// It exceeds no limit, and has not done so recently.
    Healthy,
    /// It exceeds a limit, or did recently.
    Suspect,
    /// It has exceeded limits for long enough to require action.
    Ill,
}

/// The limit that is exceeded, with the measured value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Complaint {
    /// The lease has not been renewed for this long.
    NotRenewed(Duration),
    /// The holder has shown no progress for this long.
    NoProgress(Duration),
    /// The lease has been held for this long.
    HeldTooLong(Duration),
    /// Other clients have waited this long for this holder.
    KeepsWaiting(Duration),
    /// The name was granted this many times within the window.
    Flaps(u32),
}

impl Complaint {
    /// Whether the holder of the moment can mend it by letting go.
    fn is_of_the_holder(self) -> bool {
        !matches!(self, Complaint::Flaps(_))
    }
}

impl fmt::Display for Complaint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Whole seconds, unless there are none.
        let round = |time: &Duration| match time.as_secs() {
            0 => Duration::from_millis(u64::from(time.subsec_millis())),
            seconds => Duration::from_secs(seconds),
        };
        match self {
            Complaint::NotRenewed(time) => write!(f, "not renewed for {:?}", round(time)),
            Complaint::NoProgress(time) => write!(f, "no progress for {:?}", round(time)),
            Complaint::HeldTooLong(time) => write!(f, "held for {:?}", round(time)),
            Complaint::KeepsWaiting(time) => write!(f, "others have waited for {:?}", round(time)),
            Complaint::Flaps(count) => write!(f, "granted {count} times in a short while"),
        }
    }
}

/// What one look shows of a holder.
#[derive(Clone, Debug)]
pub(super) struct Sight {
    pub(super) token: Token,
    /// How long the store keeps the grant without a renewal; none where it does not say.
    pub(super) remaining: Option<Duration>,
    /// How long it had held the name when this supervisor first saw it.
    pub(super) age: Duration,
    pub(super) is_waited_for: bool,
    /// Changes with each sign of progress; none where it was not read.
    pub(super) progress: Option<String>,
}

/// What a look comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) health: Health,
    /// The limit that is broken now.
    pub(super) complaint: Option<Complaint>,
    /// Whether it was of another health before.
    pub(super) has_turned: bool,
}

impl Verdict {
    /// Why the holder is to let go, if it is.
    pub(super) fn against_the_holder(&self) -> Option<Complaint> {
        self.complaint.filter(|complaint| self.health == Health::Ill && complaint.is_of_the_holder())
    }
}

/// What is to be done about a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sanction {
    Nothing,
    /// Ask it to let go within this time.
    Ask(Duration),
    /// Force it out, and keep the name taken for this time.
    Force(Duration),
}

/// What follows for a holder that has time until `asked_until`, if it was asked.
pub(super) fn order(
    rule: &Rule,
    verdict: &Verdict,
    asked_until: Option<BootTime>,
    now: BootTime,
) -> Sanction {
    if verdict.against_the_holder().is_none() {
        return Sanction::Nothing;
    }
    match (rule.ask, asked_until, rule.force) {
        (Some(within), None, _) => Sanction::Ask(within),
        (_, Some(until), Some(keep_for)) if now >= until => Sanction::Force(keep_for),
        _ => Sanction::Nothing,
    }
}

/// What was seen of one name so far.
#[derive(Debug)]
pub(super) struct Chart {
    /// Whoever held it at the last look.
    holder: Option<Token>,
    seen_at: BootTime,
    /// When this holder was seen first.
    since: BootTime,
    remaining: Option<Duration>,
    /// The most that this holder was seen to have left.
    most: Duration,
    renewed_at: BootTime,
    progress: Option<String>,
    progressed_at: BootTime,
    waited_for_since: Option<BootTime>,
    /// When the last holders were seen first: one more than the rule allows, at most.
    grants: VecDeque<BootTime>,
    health: Health,
    complaint: Option<Complaint>,
    broken_since: Option<BootTime>,
    kept_since: Option<BootTime>,
}

impl Chart {
    pub(super) fn new(now: BootTime) -> Self {
        Chart {
            holder: None,
            seen_at: now,
            since: now,
            remaining: None,
            most: Duration::ZERO,
            renewed_at: now,
            progress: None,
            progressed_at: now,
            waited_for_since: None,
            grants: VecDeque::new(),
            health: Health::Healthy,
            complaint: None,
            broken_since: None,
            kept_since: None,
        }
    }

    /// Takes the look of `now`; looks are to be `every` apart.
    pub(super) fn see(&mut self, sight: &Sight, rule: &Rule, every: Duration, now: BootTime) -> Verdict {
        let passed = now.since(self.seen_at);
        self.seen_at = now;
        self.forgive(passed.saturating_sub(every * 2));
        if self.holder != Some(sight.token) {
            self.admit(sight.token, rule, now);
        }
        self.note(sight, passed, now);
        self.complaint = self.complaint_of(sight, rule, now);
        let before = self.health;
        match self.complaint {
            Some(_) => {
                self.kept_since = None;
                let since = *self.broken_since.get_or_insert(now);
                if now.since(since) >= rule.ill_after {
                    self.health = Health::Ill;
                } else if self.health == Health::Healthy {
                    self.health = Health::Suspect;
                }
            }
            None => {
                let since = *self.kept_since.get_or_insert(now);
                if self.health == Health::Healthy || now.since(since) >= rule.well_after {
                    (self.health, self.broken_since) = (Health::Healthy, None);
                }
            }
        }
        Verdict { health: self.health, complaint: self.complaint, has_turned: self.health != before }
    }

    /// Nobody holds the name now. Whether it is to be remembered all the same.
    pub(super) fn left(&mut self, rule: &Rule, now: BootTime) -> bool {
        self.holder = None;
        self.seen_at = now;
        self.forget_old_grants(rule, now);
        !self.grants.is_empty()
    }

    /// Time in which nobody looked speaks against nobody.
    fn forgive(&mut self, unseen: Duration) {
        for at in [&mut self.renewed_at, &mut self.progressed_at] {
            *at = *at + unseen;
        }
        for at in [&mut self.waited_for_since, &mut self.broken_since, &mut self.kept_since] {
            *at = at.map(|at| at + unseen);
        }
    }

    /// Another holder than at the last look.
    fn admit(&mut self, token: Token, rule: &Rule, now: BootTime) {
        (self.holder, self.since, self.remaining, self.most) = (Some(token), now, None, Duration::ZERO);
        (self.renewed_at, self.progressed_at, self.progress, self.waited_for_since) = (now, now, None, None);
        if let Some((count, _)) = rule.grants {
            self.grants.push_back(now);
            while self.grants.len() > count as usize + 1 {
                self.grants.pop_front();
            }
        }
        // That a name changes hands too often is not over because it has changed hands.
        if self.complaint.is_none_or(Complaint::is_of_the_holder) {
            (self.health, self.broken_since, self.kept_since) = (Health::Healthy, None, None);
        }
    }

    fn note(&mut self, sight: &Sight, passed: Duration, now: BootTime) {
        match (self.remaining, sight.remaining) {
            // Without a renewal it would have gone down by the time that has passed; calls do not take the same time.
            (Some(before), Some(left)) if left <= before.saturating_sub(passed) + passed / 4 => {}
            _ => self.renewed_at = now,
        }
        self.remaining = sight.remaining;
        self.most = self.most.max(sight.remaining.unwrap_or_default());
        match &sight.progress {
            None => self.progressed_at = now,
            Some(progress) if self.progress.as_ref() == Some(progress) => {}
            Some(progress) => (self.progress, self.progressed_at) = (Some(progress.clone()), now),
        }
        self.waited_for_since = if sight.is_waited_for { self.waited_for_since.or(Some(now)) } else { None };
    }

    fn complaint_of(&mut self, sight: &Sight, rule: &Rule, now: BootTime) -> Option<Complaint> {
        self.forget_old_grants(rule, now);
        let broken = |limit: Option<Duration>, time: Duration| limit.is_some_and(|limit| time >= limit);
        // The grant is no older than what it has lost of its time, should a renewal have been overlooked.
        let lost = self.most.saturating_sub(sight.remaining.unwrap_or(self.most));
        let not_renewed = now.since(self.renewed_at).min(lost);
        let no_progress = now.since(self.progressed_at);
        let held = now.since(self.since).saturating_add(sight.age);
        let waiting = self.waited_for_since.map_or(Duration::ZERO, |since| now.since(since));
        let grants = u32::try_from(self.grants.len()).unwrap_or(u32::MAX);
        if broken(rule.renewed, not_renewed) {
            Some(Complaint::NotRenewed(not_renewed))
        } else if broken(rule.progress, no_progress) {
            Some(Complaint::NoProgress(no_progress))
        } else if broken(rule.held, held) {
            Some(Complaint::HeldTooLong(held))
        } else if broken(rule.waiting, waiting) {
            Some(Complaint::KeepsWaiting(waiting))
        } else if rule.grants.is_some_and(|(count, _)| grants > count) {
            Some(Complaint::Flaps(grants))
        } else {
            None
        }
    }

    fn forget_old_grants(&mut self, rule: &Rule, now: BootTime) {
        let window = rule.grants.map_or(Duration::ZERO, |(_, window)| window);
        while self.grants.front().is_some_and(|at| now.since(*at) >= window) {
            self.grants.pop_front();
        }
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);
    const EVERY: Duration = Duration::from_secs(5);
    const TTL: Duration = Duration::from_secs(300);
    const START: BootTime = BootTime::from_nanos(1_000_000_000_000);

    /// A name in simulated time, looked at again and again.
    struct World {
        chart: Chart,
        rule: Rule,
        now: BootTime,
        token: u64,
        renewed_at: BootTime,
        progress: u32,
        is_waited_for: bool,
        /// How often its health has changed.
        turns: u32,
    }

    impl World {
        fn new(rule: Rule) -> Self {
            let chart = Chart::new(START);
            World {
                chart,
                rule,
                now: START,
                token: 1,
                renewed_at: START,
                progress: 0,
                is_waited_for: false,
                turns: 0,
            }
        }

        /// The look after `d`.
        fn look(&mut self, d: Duration) -> Verdict {
            self.now = self.now + d;
            let sight = Sight {
                token: Token::new(self.token).expect("legal"),
                remaining: Some(TTL.saturating_sub(self.now.since(self.renewed_at))),
                age: Duration::ZERO,
                is_waited_for: self.is_waited_for,
                progress: Some(self.progress.to_string()),
            };
            let verdict = self.chart.see(&sight, &self.rule, EVERY, self.now);
            self.turns += u32::from(verdict.has_turned);
            verdict
        }

        /// Looks until its health is this one; how long that took.
        fn until(&mut self, health: Health) -> Duration {
            let began = self.now;
            while self.look(EVERY).health != health {
                assert!(self.now.since(began) < S * 3_600, "not {health:?} within an hour");
            }
            self.now.since(began)
        }
    }

    #[test]
    fn a_holder_that_works_is_healthy_for_a_month_and_one_that_stops_is_ill_in_time() {
        let limits = Rule::new("").renewed_within(TTL / 2).progress_within(S * 600).waits_at_most(S * 900);
        let mut world = World::new(limits);
        let month = START + S * (30 * 24 * 3_600);
        let mut looks = 0u64;
        while world.now < month {
            looks += 1;
            if world.now.since(world.renewed_at) >= TTL / 3 {
                world.renewed_at = world.now;
            }
            world.progress += u32::from(looks.is_multiple_of(100));
            world.is_waited_for = !looks.is_multiple_of(170);
            assert_eq!(world.look(EVERY).health, Health::Healthy, "after {looks} looks");
        }
        assert!(looks > 500_000, "{looks}");
        // It hangs, and is renewed all the same.
        world.is_waited_for = false;
        let suspect = loop {
            world.renewed_at = world.now;
            if world.look(EVERY).health == Health::Suspect {
                break world.now;
            }
        };
        world.renewed_at = world.now;
        world.until(Health::Ill);
        assert_eq!(world.now.since(suspect), Rule::ILL_AFTER);
        assert!(matches!(world.look(EVERY).against_the_holder(), Some(Complaint::NoProgress(_))));
    }

    #[test]
    fn a_holder_that_is_no_longer_renewed_is_noticed_long_before_its_lease_ends() {
        let mut world = World::new(Rule::new("").renewed_within(TTL / 2));
        assert_eq!(world.until(Health::Suspect), TTL / 2 + EVERY);
        world.renewed_at = world.now;
        assert_eq!(world.look(EVERY).complaint, None);
        // A ttl that was shortened looks like time that was lost, and is none.
        let mut world = World::new(Rule::new("").renewed_within(TTL / 2));
        world.look(EVERY);
        let short = Sight {
            token: Token::FIRST,
            remaining: Some(S * 10),
            age: Duration::ZERO,
            is_waited_for: false,
            progress: None,
        };
        for _ in 0..100 {
            world.now = world.now + EVERY;
            assert_eq!(world.chart.see(&short, &world.rule, EVERY, world.now).complaint, None);
        }
    }

    #[test]
    fn health_turns_once_however_often_a_limit_is_broken_and_kept() {
        let mut world = World::new(Rule::new("").waits_at_most(S));
        // Others wait at two looks of three: the limit is broken at the second of them.
        for look in 0..1_000 {
            world.is_waited_for = look % 3 != 0;
            world.look(EVERY);
        }
        assert_eq!((world.chart.health, world.turns), (Health::Ill, 2), "suspect, then ill");
        world.is_waited_for = false;
        assert_eq!(world.until(Health::Healthy), Rule::WELL_AFTER);
        assert_eq!(world.turns, 3);
    }

    #[test]
    fn time_in_which_nobody_looked_speaks_against_nobody() {
        let mut world = World::new(Rule::new("").progress_within(S * 60).waits_at_most(S * 60));
        world.is_waited_for = true;
        world.look(EVERY);
        // The store was away for an hour, or this supervisor was.
        assert_eq!(world.look(S * 3_600).complaint, None);
        assert!(world.until(Health::Suspect) >= S * 40);
    }

    #[test]
    fn a_new_holder_begins_healthy_and_a_name_that_flaps_is_no_holders_fault() {
        let mut world = World::new(Rule::new("").held_at_most(S * 60).ask(S * 30).force(S));
        world.until(Health::Ill);
        world.token += 1;
        assert_eq!(world.look(EVERY).health, Health::Healthy);

        let mut world = World::new(Rule::new("").grants_at_most(5, S * 120).ask(S * 30).force(S));
        let ill = loop {
            world.token += 1;
            let verdict = world.look(EVERY);
            if verdict.health == Health::Ill {
                break verdict;
            }
            assert!(world.token < 20, "{verdict:?}");
        };
        assert_eq!(ill.complaint, Some(Complaint::Flaps(6)));
        assert_eq!(order(&world.rule, &ill, None, world.now), Sanction::Nothing);
        world.until(Health::Healthy);
        assert!(!world.chart.left(&world.rule, world.now), "remembered for nothing");
    }

    #[test]
    fn what_follows_by_table() {
        let complaint = Some(Complaint::HeldTooLong(S));
        let verdict = |health| Verdict { health, complaint, has_turned: false };
        let rule = || Rule::new("").held_at_most(S);
        let (asks, forces) = (rule().ask(S * 30), rule().ask(S * 30).force(S * 7));
        let (before, after) = (Some(START + S), Some(START));
        for (rule, health, asked_until, expected) in [
            (&rule(), Health::Ill, None, Sanction::Nothing),
            (&asks, Health::Suspect, None, Sanction::Nothing),
            (&asks, Health::Ill, None, Sanction::Ask(S * 30)),
            (&asks, Health::Ill, after, Sanction::Nothing),
            (&forces, Health::Ill, before, Sanction::Nothing),
            (&forces, Health::Ill, after, Sanction::Force(S * 7)),
            (&forces, Health::Healthy, after, Sanction::Nothing),
        ] {
            assert_eq!(order(rule, &verdict(health), asked_until, START), expected, "{health:?}");
        }
        // Ill, and just now no limit is broken: it may be on its way back.
        let recovering = Verdict { complaint: None, ..verdict(Health::Ill) };
        assert_eq!(order(&forces, &recovering, after, START), Sanction::Nothing);
    }
}
