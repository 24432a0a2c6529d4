//! The limits for the holders of a name, and the action when one is exceeded.

use std::time::Duration;

use crate::{Declared, LeaseName, Profile};

/// The limits for the holders of all names with one prefix. If several rules match, the one with the longest
/// prefix applies.
///
/// ```
/// use std::time::Duration;
/// use leasehold_core::Rule;
/// let (minute, hour) = (Duration::from_secs(60), Duration::from_secs(3600));
/// // A job that records no step for ten minutes must release within one, and is then forced out.
/// let rule = Rule::new("jobs/").progress_within(minute * 10).held_at_most(hour).ask(minute).force_until_deadline();
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub(super) prefix: String,
    pub(super) renewed: Option<Duration>,
    pub(super) progress: Option<Duration>,
    pub(super) held: Option<Duration>,
    pub(super) waiting: Option<Duration>,
    pub(super) grants: Option<(u32, Duration)>,
    pub(super) ill_after: Duration,
    pub(super) well_after: Duration,
    pub(super) ask: Option<Duration>,
    /// For how long the name then stays taken.
    pub(super) force: Option<Duration>,
    /// It stays taken until the old holder's deadline instead.
    pub(super) keeps_until_deadline: bool,
    pub(super) observers: u32,
}

/// A rule that conflicts with itself, another rule or the store. Supervision does not start.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RuleError {
    /// The rule has no limit.
    #[error("the rule for {prefix:?} has no limit: no holder could ever break it")]
    NoLimit {
        /// The rule's prefix.
        prefix: String,
    },
    /// A limit is zero, so every holder would exceed it at once.
    #[error("the rule for {prefix:?}: {what} must be longer than zero")]
    Zero {
        /// The rule's prefix.
        prefix: String,
        /// The name of the limit.
        what: &'static str,
    },
    /// A limit can never be reached within the maximum hold.
    #[error(
        "the rule for {prefix:?} contradicts itself: {what} of {limit:?} cannot be broken before the longest hold of {held:?} is over"
    )]
    NeverReached {
        /// The rule's prefix.
        prefix: String,
        /// The name of the limit.
        what: &'static str,
        /// The limit's value.
        limit: Duration,
        /// The maximum hold.
        held: Duration,
    },
    /// The rule forces a release without first requesting one.
    #[error(
        "the rule for {prefix:?} forces holders out without asking them first: set a grace period with `ask`; zero is allowed"
    )]
    ForcedUnasked {
        /// The rule's prefix.
        prefix: String,
    },
    /// The rule revokes leases, but has no limit that is attributed to a holder.
    #[error(
        "the rule for {prefix:?} revokes leases, but has no limit that one of them could break: too many grants are only reported"
    )]
    NobodyToAsk {
        /// The rule's prefix.
        prefix: String,
    },
    /// The rule requires several observers, but has no action for them to agree on.
    #[error(
        "the rule for {prefix:?} wants {observers} observers to agree, and does nothing that they could agree on"
    )]
    NothingToAgreeOn {
        /// The rule's prefix.
        prefix: String,
        /// The number of observers.
        observers: u32,
    },
    /// Two rules have the same prefix.
    #[error("there are two rules for {prefix:?}: remove one")]
    Twice {
        /// The repeated prefix.
        prefix: String,
    },
    /// The store cannot keep a name unavailable after a release.
    #[error(
        "the rule for {prefix:?} keeps names taken after a forced release, which a {backend} store cannot"
    )]
    CannotKeep {
        /// The rule's prefix.
        prefix: String,
        /// The store.
        backend: &'static str,
    },
    /// The supervisor's name, which is shown to holders, is invalid.
    #[error("the name of a supervisor must have 1 to 512 bytes without control characters")]
    BadText,
}

crate::debug_as_display!(RuleError);

impl Rule {
    /// The default time for which a holder must exceed a limit before it counts as ill.
    pub const ILL_AFTER: Duration = Duration::from_secs(15);
    /// The default time for which a holder must stay within all limits before it counts as healthy again.
    pub const WELL_AFTER: Duration = Duration::from_secs(60);

    /// Creates a rule without limits for all names that start with `prefix`.
    pub fn new(prefix: impl Into<String>) -> Self {
        Rule {
            prefix: prefix.into(),
            renewed: None,
            progress: None,
            held: None,
            waiting: None,
            grants: None,
            ill_after: Self::ILL_AFTER,
            well_after: Self::WELL_AFTER,
            ask: None,
            force: None,
            keeps_until_deadline: false,
            observers: 1,
        }
    }

    /// Requires a lease to be renewed within this time. This is useful for long TTLs, since a lease that is
    /// not renewed eventually expires anyway. A store whose grants end with a session does not expose
    /// renewals.
    #[must_use]
    pub fn renewed_within(mut self, limit: Duration) -> Self {
        self.renewed = Some(limit);
        self
    }

    /// Requires progress within this time: a recorded step ([`Lease::steps`](crate::Lease::steps)), or a new
    /// value from [`Lease::publish_progress`](crate::Lease::publish_progress). Costs two reads per name and
    /// poll.
    #[must_use]
    pub fn progress_within(mut self, limit: Duration) -> Self {
        self.progress = Some(limit);
        self
    }

    /// Limits how long a lease may be held. The age of a lease that is older than the supervisor is computed
    /// from wall clocks, which must therefore agree.
    #[must_use]
    pub fn held_at_most(mut self, limit: Duration) -> Self {
        self.held = Some(limit);
        self
    }

    /// Limits how long one holder may keep others waiting, if the store counts waiters.
    #[must_use]
    pub fn waits_at_most(mut self, limit: Duration) -> Self {
        self.waiting = Some(limit);
        self
    }

    /// Allows at most `count` observed grants of one name within `window`. This is only reported, because the
    /// current holder is not at fault.
    #[must_use]
    pub fn grants_at_most(mut self, count: u32, window: Duration) -> Self {
        self.grants = Some((count, window));
        self
    }

    /// How long a holder must exceed a limit before it counts as ill. Until then it is suspect. The default
    /// is [`Rule::ILL_AFTER`].
    #[must_use]
    pub fn ill_after(mut self, time: Duration) -> Self {
        self.ill_after = time;
        self
    }

    /// How long a holder must stay within all limits before it counts as healthy again. The default is
    /// [`Rule::WELL_AFTER`].
    #[must_use]
    pub fn well_after(mut self, time: Duration) -> Self {
        self.well_after = time;
        self
    }

    /// An ill holder's lease is revoked with this grace period.
    #[must_use]
    pub fn ask(mut self, within: Duration) -> Self {
        self.ask = Some(within);
        self
    }

    /// After the grace period the holder is forced out, and the name stays taken for `keep_for`. A shorter time than the TTL
    /// lets the next holder overlap with the old one: prefer [`Rule::force_until_deadline`] unless the resource checks tokens.
    #[must_use]
    pub fn force(mut self, keep_for: Duration) -> Self {
        (self.force, self.keeps_until_deadline) = (Some(keep_for), false);
        self
    }

    /// After the grace period the holder is forced out, and the name stays taken until its lease would have expired. See
    /// [`PendingRevoke::force_until_deadline`](crate::PendingRevoke::force_until_deadline).
    #[must_use]
    pub fn force_until_deadline(mut self) -> Self {
        (self.force, self.keeps_until_deadline) = (Some(Duration::ZERO), true);
        self
    }

    /// The number of supervisors that must find a holder ill before its lease is revoked or forcibly
    /// released.
    #[must_use]
    pub fn observers(mut self, observers: u32) -> Self {
        self.observers = observers;
        self
    }

    fn validate(&self, profile: &Profile) -> Result<(), RuleError> {
        let prefix = || self.prefix.clone();
        let limits = [
            ("the time between renewals", self.renewed),
            ("the time between signs of progress", self.progress),
            ("the longest hold", self.held),
            ("the longest wait", self.waiting),
            ("the window in which grants are counted", self.grants.map(|(_, window)| window)),
        ];
        if limits.iter().all(|(_, limit)| limit.is_none()) {
            return Err(RuleError::NoLimit { prefix: prefix() });
        }
        if let Some(&(what, _)) = limits.iter().find(|(_, limit)| *limit == Some(Duration::ZERO)) {
            return Err(RuleError::Zero { prefix: prefix(), what });
        }
        let behind = |held: Duration| {
            let within = limits[..2].iter().filter_map(|(what, limit)| Some((*what, (*limit)?)));
            within.map(|(what, limit)| (what, limit, held)).find(|(_, limit, _)| *limit >= held)
        };
        if let Some((what, limit, held)) = self.held.and_then(behind) {
            return Err(RuleError::NeverReached { prefix: prefix(), what, limit, held });
        }
        if self.force.is_some() && self.ask.is_none() {
            return Err(RuleError::ForcedUnasked { prefix: prefix() });
        }
        // All but how often the name is granted.
        if self.ask.is_some() && limits[..4].iter().all(|(_, limit)| limit.is_none()) {
            return Err(RuleError::NobodyToAsk { prefix: prefix() });
        }
        if self.observers > 1 && self.ask.is_none() {
            return Err(RuleError::NothingToAgreeOn { prefix: prefix(), observers: self.observers });
        }
        if self.force.is_some_and(|keep_for| !keep_for.is_zero()) && profile.keep_for == Declared::No {
            return Err(RuleError::CannotKeep { prefix: prefix(), backend: profile.name });
        }
        Ok(())
    }
}

/// Checks each rule, and all of them beside each other.
pub(super) fn validate(rules: &[Rule], profile: &Profile) -> Result<(), RuleError> {
    for (at, rule) in rules.iter().enumerate() {
        rule.validate(profile)?;
        if rules[..at].iter().any(|other| other.prefix == rule.prefix) {
            return Err(RuleError::Twice { prefix: rule.prefix.clone() });
        }
    }
    Ok(())
}

/// The rule for a name: that with the longest prefix. None for the names that leasehold keeps for itself.
pub(super) fn rule_of<'a>(rules: &'a [Rule], name: &LeaseName) -> Option<&'a Rule> {
    let name = name.as_str();
    let fitting =
        rules.iter().filter(|rule| name.starts_with(&rule.prefix) && !name.starts_with(LeaseName::RESERVED));
    fitting.max_by_key(|rule| rule.prefix.len())
}

/// The prefixes under which all names of the rules are found, each name once.
pub(super) fn roots(rules: &[Rule]) -> impl Iterator<Item = &str> {
    let is_below = move |prefix: &str| {
        rules.iter().any(|other| other.prefix.len() < prefix.len() && prefix.starts_with(&other.prefix))
    };
    rules.iter().map(|rule| &*rule.prefix).filter(move |prefix| !is_below(prefix))
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn rules_that_contradict_are_refused_with_what_contradicts() {
        let rule = || Rule::new("jobs/").held_at_most(S * 60);
        let plain = Profile::new("plain").with_keep_for(Declared::No);
        for (rules, told) in [
            (vec![Rule::new("jobs/")], "no limit"),
            (vec![rule().waits_at_most(Duration::ZERO)], "the longest wait must be longer"),
            (vec![rule().grants_at_most(3, Duration::ZERO)], "grants are counted must be longer"),
            (vec![rule().progress_within(S * 60)], "signs of progress of 60s cannot be broken before"),
            (vec![rule().renewed_within(S * 90)], "renewals of 90s cannot be broken before"),
            (vec![rule().force(Duration::ZERO)], "without asking"),
            (vec![Rule::new("jobs/").grants_at_most(3, S).ask(S)], "are only reported"),
            (vec![rule().observers(3)], "3 observers"),
            (vec![rule(), Rule::new("x").held_at_most(S), rule()], "two rules for \"jobs/\""),
            (vec![rule().ask(S).force(S)], "a plain store cannot"),
        ] {
            let refused = validate(&rules, &plain).expect_err(told).to_string();
            assert!(refused.contains(told), "{refused}");
        }
        let whole = rule().progress_within(S * 9).ask(Duration::ZERO).force(Duration::ZERO).observers(2);
        assert_eq!(validate(&[whole, Rule::new("").held_at_most(S)], &plain), Ok(()));
    }

    #[test]
    fn the_longest_prefix_counts_and_each_name_is_found_once() {
        let rules = ["a/", "", "a/b/", "c"].map(|prefix| Rule::new(prefix).held_at_most(S));
        let of = |name: &str| rule_of(&rules, &name.parse().expect("legal")).map(|rule| &*rule.prefix);
        assert_eq!((of("a/b/c"), of("a/x"), of("b")), (Some("a/b/"), Some("a/"), Some("")));
        assert_eq!(of("leasehold:migration"), None);
        assert_eq!(roots(&rules).collect::<Vec<_>>(), [""]);
        assert_eq!(roots(&rules[2..]).collect::<Vec<_>>(), ["a/b/", "c"]);
    }
}
