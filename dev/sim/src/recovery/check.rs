//! What the tasks of the scenario `recovery` saw, in true time, and the rules for it.

use crate::counts::Counts;
use crate::plan::SECOND;

/// The semaphore's limit.
pub(super) const LIMIT: u32 = 2;
/// More than the round trips and pauses of one acquire.
const SLACK: u64 = SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    Writer,
    Reader,
    Permit,
}

/// From a grant until the last check that its lease passed.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Hold {
    pub(super) kind: Kind,
    pub(super) from: u64,
    pub(super) until: u64,
    pub(super) was_lost: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Answer {
    Granted,
    Held,
    Recovering { left: u64 },
    Failed,
}

#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Call {
    pub(super) is_try: bool,
    /// It is the first call of its client.
    pub(super) is_new: bool,
    pub(super) began: u64,
    pub(super) ended: u64,
    pub(super) answer: Answer,
}

/// A restart or a failover.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Incident {
    pub(super) at: u64,
    /// Writes from this time on were lost.
    pub(super) kept_until: u64,
    pub(super) tells_time: bool,
}

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct History {
    pub(super) incidents: Vec<Incident>,
    /// When a client first wrote the note after each incident.
    pub(super) noticed: Vec<Option<u64>>,
    pub(super) calls: Vec<Call>,
    pub(super) holds: Vec<Hold>,
    pub(super) is_done: bool,
    /// The semaphore has the name of the lock.
    pub(super) has_one_name: bool,
}

impl History {
    pub(super) fn judge(&self, ttl: u64) -> Result<(), String> {
        self.count(ttl);
        if let Some(hold) = self.holds.iter().find(|hold| self.is_one_too_many(hold)) {
            return Err(format!("exclusion: {hold:?} began beside other holders"));
        }
        if !self.is_done {
            return Err("deadlock: a task did not finish".to_owned());
        }
        for call in &self.calls {
            let broken = match call.answer {
                Answer::Granted | Answer::Held if self.losses().any(|it| call.is_within(it.at, ttl)) => {
                    "delay: a name was granted, or reported as held"
                }
                Answer::Recovering { .. } | Answer::Held | Answer::Failed if !call.is_try => {
                    "waiting: a wait without a limit ended without a grant"
                }
                Answer::Recovering { left } if Some(call.ended + left) > self.delay_ends(call.ended, ttl) => {
                    "progress: the delay lasts longer than a TTL, or has no cause"
                }
                _ => continue,
            };
            return Err(format!("{broken}: {call:?}"));
        }
        match self.delay_ends(u64::MAX, ttl).filter(|end| self.is_idle_after(*end, ttl)) {
            Some(end) => {
                Err(format!("progress: a waiter was not served after the delay, which ended by {end}"))
            }
            None => Ok(()),
        }
    }

    fn losses(&self) -> impl Iterator<Item = &Incident> {
        self.incidents.iter().filter(|incident| incident.kept_until < incident.at)
    }

    fn is_one_too_many(&self, hold: &Hold) -> bool {
        let beside = self.holds.iter().filter(|other| (other.from..=other.until).contains(&hold.from));
        let count = |kind| beside.clone().filter(|other| other.kind == kind).count();
        let has_both = count(Kind::Permit) > 0 && count(Kind::Writer) + count(Kind::Reader) > 0;
        match hold.kind {
            _ if self.has_one_name && has_both => true,
            Kind::Writer => count(Kind::Writer) + count(Kind::Reader) > 1,
            Kind::Reader => count(Kind::Writer) > 0,
            Kind::Permit => count(Kind::Permit) > LIMIT as usize,
        }
    }

    /// The latest end of the delays that began by `now`. A failover that nobody has noted counts from the next event's note.
    fn delay_ends(&self, now: u64, ttl: u64) -> Option<u64> {
        let mut start = None;
        for (index, incident) in self.incidents.iter().enumerate().filter(|(_, it)| it.at <= now) {
            let noticed = self.noticed[index..].iter().flatten().next().copied().unwrap_or(now);
            // A restarted server can also have lost the note of the failover before.
            let follows_failover = self.incidents[..index].iter().any(|earlier| !earlier.tells_time);
            let is_exact = incident.tells_time && !follows_failover;
            if incident.kept_until < incident.at {
                start = start.max(Some(if is_exact { incident.at } else { noticed }));
            }
        }
        start.map(|start| start.saturating_add(ttl + ttl / 50 + SLACK))
    }

    /// Whether a caller waited from before `end` for two more TTLs, while nobody held anything. A process can be cut off for one,
    /// and a grant that its caller has not heard of lasts for one.
    fn is_idle_after(&self, end: u64, ttl: u64) -> bool {
        let idle_until = end.saturating_add(ttl * 2);
        self.calls.iter().any(|call| call.began < end && call.ended > idle_until)
            && !self.holds.iter().any(|hold| hold.from <= idle_until && hold.until >= end)
    }

    fn count(&self, ttl: u64) {
        if self.losses().count() < self.incidents.len() {
            Counts::add("event that lost nothing");
        }
        for incident in self.losses() {
            if self.losses().any(|earlier| (earlier.at + 1..earlier.at + ttl).contains(&incident.at)) {
                Counts::add("event during a delay");
            }
            for hold in self.holds.iter().filter(|hold| hold.from < incident.at && hold.until > incident.at) {
                if hold.from > incident.kept_until && hold.was_lost {
                    let kind = match hold.kind {
                        Kind::Writer => "Writer",
                        Kind::Reader => "Reader",
                        Kind::Permit => "Permit",
                    };
                    Counts::add_for("forgotten holder went on working", kind);
                } else if hold.until > incident.at + ttl {
                    Counts::add("surviving lease outlasted the delay");
                }
            }
            if self
                .calls
                .iter()
                .any(|it| !it.is_try && it.began < incident.at + ttl && it.ended > incident.at + ttl)
            {
                Counts::add("wait served after the delay");
            }
        }
        for call in self.calls.iter().filter(|call| matches!(call.answer, Answer::Recovering { .. })) {
            Counts::add(if call.is_new {
                "new client refused by the delay"
            } else {
                "try refused by the delay"
            });
        }
    }
}

impl Call {
    /// Whether the store answered it within a `ttl` after `at`. An earlier response may still have been on its way.
    fn is_within(&self, at: u64, ttl: u64) -> bool {
        (self.began > at || (self.answer == Answer::Granted && self.ended > at + SLACK))
            && self.ended < at + ttl
    }
}
