//! What the Sentinels' answers mean together.

use leasehold_core::BootTime;

use crate::conn::server::Watched;

/// One Sentinel's answer.
#[derive(Clone, Debug, Default)]
pub(super) struct Report {
    pub(super) primary: Watched,
    /// It leads a failover, and has not seen the promotion yet.
    pub(super) is_replacing: bool,
    /// The highest epoch that it ever reported. Tells a Sentinel that was set up anew from one that lags.
    pub(super) highest_epoch: u64,
    /// The replicas that it has selected for promotion or does not see down, if it was asked.
    pub(super) candidates: Option<Vec<String>>,
    pub(super) asked_at: BootTime,
}

/// The answers of some of the listed Sentinels.
#[derive(Debug)]
pub(crate) struct Reports {
    pub(super) reports: Vec<Report>,
    pub(super) listed: usize,
}

impl Reports {
    fn majority(&self) -> usize {
        self.listed / 2 + 1
    }

    /// The primary of the latest failover; within one epoch the one that most Sentinels name.
    pub(super) fn primary(&self) -> Option<&Watched> {
        let all = || self.reports.iter().map(|report| &report.primary);
        all().max_by_key(|one| (one.epoch, all().filter(|other| other.address == one.address).count()))
    }

    /// Those that have known the epoch of `used`. The others lag.
    fn informed(&self, used: &Watched) -> impl Iterator<Item = &Report> {
        self.reports.iter().filter(|report| report.highest_epoch >= used.epoch)
    }

    /// Whether connections that were opened under `used` are to be closed.
    pub(crate) fn replace(&self, used: &Watched) -> bool {
        let differs = |named: &Watched| (named.epoch, &named.address) != (used.epoch, &used.address);
        let Some(named) = self.primary().filter(|named| differs(named)) else { return false };
        named.epoch > used.epoch
            || self.informed(used).filter(|report| differs(&report.primary)).count() >= self.majority()
    }

    /// The most replicas that one of them knows.
    pub(crate) fn replicas(&self) -> u32 {
        self.reports.iter().map(|report| report.primary.replicas).max().unwrap_or(0)
    }

    /// Whether one of them may be about to promote a replica in place of `used`, or may have done so.
    pub(crate) fn is_replacing(&self, used: &Watched) -> bool {
        self.informed(used).any(|report| report.is_replacing)
    }

    /// Whether every listed Sentinel has answered, and none is replacing `used`.
    pub(crate) fn all_agree(&self, used: &Watched) -> bool {
        self.reports.len() == self.listed && !self.replace(used) && !self.is_replacing(used)
    }

    /// Whether so many were asked at `time` or later that the others are no majority.
    pub(crate) fn has_witnesses(&self, used: &Watched, time: BootTime) -> bool {
        self.listed - self.informed(used).filter(|report| report.asked_at >= time).count() < self.majority()
    }

    /// Whether each of them sees all replicas down but `these`.
    pub(crate) fn can_promote_only(&self, these: &[&str]) -> bool {
        let is_covered = |names: &Vec<String>| names.iter().all(|name| these.contains(&name.as_str()));
        self.reports.iter().all(|report| report.candidates.as_ref().is_some_and(is_covered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16, epoch: u64) -> Watched {
        Watched { address: ("h".to_owned(), port), epoch, replicas: 1 }
    }

    /// Of three Sentinels: port, epoch and highest epoch of those that answer.
    fn reports(answers: &[(u16, u64, u64)]) -> Reports {
        let report = |&(port, epoch, highest_epoch): &(u16, u64, u64)| Report {
            primary: at(port, epoch),
            highest_epoch,
            ..Report::default()
        };
        Reports { reports: answers.iter().map(report).collect(), listed: 3 }
    }

    #[test]
    fn a_primary_is_left_for_a_newer_epoch_or_an_informed_majority() {
        for (what, answers, is_left) in [
            ("no change", &[(1, 5, 5), (1, 5, 5), (1, 5, 5)][..], false),
            ("no answer", &[], false),
            ("one knows of a failover", &[(1, 5, 5), (1, 5, 5), (2, 6, 6)], true),
            ("two lag, and the leader is away", &[(2, 4, 4), (2, 4, 4)], false),
            ("one was set up anew", &[(2, 0, 5)], false),
            ("two were set up anew", &[(2, 0, 5), (2, 0, 5)], true),
            ("two were set up anew, and the third is newer", &[(2, 0, 5), (2, 0, 5), (1, 5, 5)], false),
            ("one names another address", &[(1, 5, 5), (1, 5, 5), (2, 5, 5)], false),
            ("two name another address", &[(2, 5, 5), (2, 5, 5), (1, 5, 5)], true),
        ] {
            assert_eq!(reports(answers).replace(&at(1, 5)), is_left, "{what}");
        }
    }

    #[test]
    fn only_a_failover_of_the_present_epoch_puts_a_write_in_doubt() {
        let mut told = reports(&[(1, 5, 5), (2, 4, 4), (1, 5, 5)]);
        told.reports[1].is_replacing = true;
        assert!(told.all_agree(&at(1, 5)), "it lost the election for epoch 5");
        told.reports[0].is_replacing = true;
        assert!(!told.all_agree(&at(1, 5)));
    }

    #[test]
    fn silence_is_no_agreement() {
        let (used, two) = (at(1, 5), reports(&[(1, 5, 5), (1, 5, 5)]));
        assert!(!two.all_agree(&used) && !two.can_promote_only(&[]));
        assert!(two.has_witnesses(&used, BootTime::ZERO));
        assert!(!two.has_witnesses(&used, BootTime::from_nanos(1)), "asked too early");
        assert!(!reports(&[(1, 5, 5), (2, 4, 4)]).has_witnesses(&used, BootTime::ZERO), "one lags");
    }
}
