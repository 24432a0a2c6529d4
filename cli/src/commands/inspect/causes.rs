//! What keeps a job from running under the inspected name, and the commands that remove it. A cause says only what is known.

use std::time::Duration;

use leasehold::{FinishedPeriod, HoldMode, Holder, Holders, LeaseName, Schedule, Settings};

use crate::context::config::{STORE_VAR, Store, Surroundings};
use crate::context::marks::Marks;
use crate::context::suggest::{SHORT_WAIT, Suggest};
use crate::output::duration::show;
use crate::output::next::Next;
use crate::output::show::{millis, unix_now};
use crate::output::text::plain;

/// More configured stores than this are not suggested one by one.
const OTHER_STORES_MAX: usize = 5;

/// Hardly any job has a longer TTL, so an earlier restart is not worth a mention.
const LONG_TTL: Duration = Duration::from_secs(24 * 3600);

/// What was read about a name.
pub(super) struct Findings<'a> {
    pub(super) name: &'a LeaseName,
    pub(super) seen: &'a Holders,
    pub(super) waiting: Option<u64>,
    /// The limit that an operator has set.
    pub(super) set_limit: Option<u32>,
    pub(super) finished: Result<Vec<FinishedPeriod>, String>,
    /// The time since the server may have lost grants.
    pub(super) since_loss: Option<Duration>,
    pub(super) store: &'a Store,
    pub(super) is_store_from_flag: bool,
}

struct Cause(String, Vec<Next>);

impl Findings<'_> {
    pub(super) fn text(&self) -> String {
        let suggest = Suggest::new(self.store);
        let found = [self.limited(&suggest), self.held(&suggest), self.kept(&suggest)];
        let mut causes: Vec<_> = found.into_iter().flatten().chain(self.done(&suggest)).collect();
        causes.extend(self.recovering(Settings::TTL));
        if causes.is_empty() {
            causes.extend(self.recovering(LONG_TTL));
            causes.push(self.in_use().unwrap_or_else(|| self.nothing(&suggest)));
        }
        let mut text = format!("store     {} ({})\n", self.store.url, self.origin());
        for Cause(cause, steps) in causes {
            text.push_str(&format!("cause     {}.\n", plain(&cause)));
            for Next { purpose, command } in steps {
                text.push_str(&format!("next      {purpose}:\n            {command}\n"));
            }
        }
        text
    }

    fn origin(&self) -> String {
        match self.store {
            _ if self.is_store_from_flag => "from --store".to_owned(),
            Store { from_variable: true, .. } => format!("from {STORE_VAR}"),
            Store { is_implicit: true, .. } => "this user's own file, because no store was chosen".to_owned(),
            _ => "the default of the configuration".to_owned(),
        }
    }

    /// The recovery delay, if it stops a job with this `ttl`.
    fn recovering(&self, ttl: Duration) -> Option<Cause> {
        let since = show(Duration::from_secs(self.since_loss.filter(|since| *since < ttl)?.as_secs()));
        let cause = format!(
            "The server started or failed over about {since} ago, and may have forgotten leases. A job starts only when its --ttl has passed since then"
        );
        Some(Cause(cause, Vec::new()))
    }

    fn limited(&self, suggest: &Suggest) -> Option<Cause> {
        let cause = match self.set_limit? {
            0 => "The semaphore is paused, so no job gets a permit".to_owned(),
            limit => {
                format!("`leasehold limit` has set the limit to {limit}, whatever the jobs' --limit says")
            }
        };
        let reset = suggest.command("limit", self.seen.name.as_str(), "--reset");
        Some(Cause(cause, vec![Next::new("To let the jobs' --limit decide again", reset)]))
    }

    /// Of several holders, the one that is most likely stuck: one that misses renewals, or else the oldest.
    fn held(&self, suggest: &Suggest) -> Option<Cause> {
        let holders = &self.seen.holders;
        let holder =
            holders.iter().min_by_key(|holder| (silence(holder).is_none(), holder.view.acquired_unix_ms))?;
        let permits: usize = holders.iter().map(Holder::permits).sum();
        let has_only_permits = holders.iter().all(|holder| holder.mode == HoldMode::Permit);
        let has_room = self.seen.limit.is_some_and(|limit| permits < limit) && self.waiting.unwrap_or(0) == 0;
        let is_paused = self.set_limit == Some(0);
        if has_only_permits
            && (has_room || is_paused)
            && self.seen.name == *self.name
            && silence(holder).is_none()
        {
            return None;
        }
        let view = &holder.view;
        let mut who = match view.info.label() {
            "" => format!("Holder {}", view.fingerprint),
            label => format!("{label} ({})", view.fingerprint),
        };
        if holders.len() > 1 {
            who.push_str(&format!(", one of {} holders,", holders.len()));
        }
        let age = view.acquired_unix_ms.map(|ms| unix_now().saturating_sub(Duration::from_millis(ms)));
        let age = age.map(|age| format!(" for {}", show(age))).unwrap_or_default();
        let free_in = self.seen.lease(&holder.lease).and_then(|lease| lease.free_in);
        let left = free_in.filter(|_| holder.mode != HoldMode::Shared).or(view.remaining);
        let end_dead = left.is_none_or(|left| left > SHORT_WAIT).then(|| suggest.end_dead(holder));
        let left = left.map_or_else(|| "after its TTL".to_owned(), |left| format!("in {}", show(left)));
        let end = suggest.end(holder, "stuck");
        let marks = Marks::of(&view.info);
        // Only a limit keeps `run` from noting its TTL.
        let hung = match marks.stops.is_some() && marks.ttl.is_none() {
            true => "its --max-hold or --progress-every ends the lease",
            false => "the lease is renewed without end",
        };
        let expiry = match marks.stops {
            Some(false) => {
                "but a job that is only cut off works on after that (--on-lost warn), so stop its process"
            }
            _ => "and waiting for that is safe",
        };
        Some(match silence(holder) {
            _ if view.info.is_detached() => Cause(
                format!(
                    "{who} has held a detached lease{age}. No process renews or releases it, and it expires {left}"
                ),
                vec![end],
            ),
            Some(silence) => {
                Cause(
                    format!(
                        "{who} has not renewed its lease for about {}, so its host may be down, frozen or cut off. The lease expires by itself {left}, {expiry}",
                        show(silence)
                    ),
                    vec![end_dead.unwrap_or_else(|| {
                        Next::new("To check afterwards", suggest.inspect(self.name).command)
                    })],
                )
            }
            None => Cause(
                format!(
                    "{who} has held it{age}. If its job hangs, {hung}. If its host is down, the lease expires by itself {left}"
                ),
                [end].into_iter().chain(end_dead).collect(),
            ),
        })
    }

    fn kept(&self, suggest: &Suggest) -> Option<Cause> {
        let left = self.seen.kept().filter_map(|lease| lease.free_in).max()?;
        let mut cause = format!(
            "A lease has ended, but is kept for {}: by a forced release, --lock-delay or --min-hold. Wait for that, because its last holder may still be working",
            show(left)
        );
        if left > SHORT_WAIT {
            cause.push_str(". Once you know that it has stopped, `leasehold force-release` with its --token frees the name sooner. `revoke` has printed that token, and `history` shows it");
        }
        Some(Cause(cause, vec![Next::new("To check afterwards", suggest.inspect(self.name).command)]))
    }

    /// The current periods that are done, and the latest key.
    fn done(&self, suggest: &Suggest) -> Vec<Cause> {
        let all = Next::new("To see what is recorded", suggest.command("periods", self.name.as_str(), ""));
        let finished = match &self.finished {
            Ok(finished) => finished,
            Err(cause) => {
                return vec![Cause(format!("Its finished periods could not be read: {cause}"), vec![all])];
            }
        };
        let (mut causes, mut keys) = (Vec::new(), Vec::new());
        for run in finished {
            let Some(period) = &run.period else {
                let cause =
                    "An earlier release has recorded a run, so --once-per skips the job in that run's period";
                causes.push(Cause(cause.to_owned(), vec![all.clone()]));
                continue;
            };
            let now = millis(unix_now()).saturating_add_signed(run.offset.as_millis().saturating_neg());
            if matches!(period.schedule, Schedule::Key(_)) {
                keys.push((run.requested_unix_ms, period));
            } else if let Some(span) = period.unix_ms.as_ref().filter(|span| now < span.end) {
                let cause = format!(
                    "The job has already succeeded in the period {}, so it is skipped for another {}",
                    period.label,
                    show(Duration::from_millis(span.end - now))
                );
                causes.push(Cause(cause, vec![suggest.run_again(self.name, &period.schedule)]));
            }
        }
        if let Some((_, latest)) = keys.iter().max_by_key(|(at, _)| *at) {
            let mut cause = format!(
                "The job has already succeeded for the key {:?}, so it is skipped for that key",
                latest.label
            );
            let mut steps = vec![suggest.run_again(self.name, &latest.schedule)];
            if keys.len() > 1 {
                cause.push_str(&format!(", and for {} more", keys.len() - 1));
                steps.push(all);
            }
            causes.push(Cause(cause, steps));
        }
        causes
    }

    /// What can refuse a job although the name or some of its permits are free.
    fn in_use(&self) -> Option<Cause> {
        let taken: usize = self.seen.holders.iter().map(Holder::permits).sum();
        let cause = match self.seen.limit {
            _ if self.waiting > Some(0) => {
                "It is the first waiter's turn. If that waiter is frozen or dead, its place expires by itself"
                    .to_owned()
            }
            Some(limit) if taken > 0 => {
                format!(
                    "{taken} of {limit} permits are taken, so only a job without --limit, or one that needs more than the rest, has to wait"
                )
            }
            _ => return None,
        };
        Some(Cause(cause, Vec::new()))
    }

    /// The job may use another store, or another name. Or it cannot write, which no read shows.
    fn nothing(&self, suggest: &Suggest) -> Cause {
        let surroundings = Surroundings::of_process();
        let is_other =
            |text: &String| surroundings.store(Some(text)).is_ok_and(|other| other.url != self.store.url);
        let inspect = |suggest: Suggest| suggest.inspect(self.name).command;
        let mut steps = Vec::new();
        if surroundings.text(STORE_VAR).ok().flatten().is_some_and(|text| is_other(&text)) {
            steps.push(Next::new(
                format!("To look in the store of {STORE_VAR}"),
                inspect(Suggest::from_variable()),
            ));
        }
        for name in surroundings.store_names().into_iter().filter(is_other).take(OTHER_STORES_MAX) {
            steps.push(Next::new(
                format!("To look in the configured store {name:?}"),
                inspect(Suggest::named(&name)),
            ));
        }
        steps.push(Next::new("To see the names that are held here", suggest.command("list", "", "")));
        steps.push(Next::new(
            "To test whether this login can take a lease here",
            suggest.command("doctor", "", ""),
        ));
        let cause = format!(
            "None was found, but `inspect` only reads. If a job fails with an error, it may be unable to write to this store or to create it. If a job is refused, or runs without showing here, it uses another name or store: compare the store above with the job's --store, {STORE_VAR} and configuration. Jobs in different stores do not exclude each other, so let a running job finish, and then give all of them the same --store"
        );
        Cause(cause, steps)
    }
}

/// The time since the last renewal, if one is missing. A holder renews after a third of its TTL at the latest.
fn silence(holder: &Holder) -> Option<Duration> {
    let ttl = Marks::of(&holder.view.info).ttl?;
    Some(ttl.saturating_sub(holder.view.remaining?)).filter(|silence| *silence > ttl / 2)
}

#[cfg(test)]
mod tests {
    use leasehold::backend::OwnerId;
    use leasehold::{HolderInfo, HolderView, Inspection, Token};

    use super::*;

    /// What `inspect` says of a holder with these marks and this many seconds left.
    fn text(marks: Marks, left: u64) -> String {
        let store = Surroundings::of_process().store(Some("memory://x")).expect("a store");
        let left = Duration::from_secs(left);
        let mut view = HolderView::new(&OwnerId::random(), Token::FIRST);
        view.info = marks.added_to(HolderInfo::default());
        let mut own = Inspection::free("j".parse().expect("legal"));
        (view.remaining, own.free_in) = (Some(left), Some(left));
        own.holders.push(view);
        let seen = &Holders::from(own);
        let (name, finished) = (&seen.name, Ok(Vec::new()));
        Findings {
            since_loss: None,
            name,
            seen,
            waiting: None,
            set_limit: None,
            finished,
            store: &store,
            is_store_from_flag: true,
        }
        .text()
    }

    #[test]
    fn a_cause_follows_the_options_of_the_run() {
        let run = |ttl: Option<u64>, stops| Marks {
            ttl: ttl.map(Duration::from_secs),
            stops: Some(stops),
            ..Marks::default()
        };
        assert!(text(run(Some(30), true), 10).contains("is safe"));
        assert!(!text(run(Some(30), false), 10).contains("is safe"));
        assert!(text(run(Some(30), true), 25).contains("without end"));
        assert!(!text(run(None, true), 25).contains("without end"));
    }

    #[test]
    fn a_missed_renewal_is_named_and_only_a_long_wait_may_be_cut_short() {
        for (ttl, left, is_silent, frees_at_once) in [
            (30, 20, false, false),
            (30, 10, true, false),
            (3_600, 3_000, false, true),
            (3_600, 600, true, true),
        ] {
            let text = text(Marks { ttl: Some(Duration::from_secs(ttl)), ..Marks::default() }, left);
            assert_eq!(
                (text.contains("has not renewed"), text.contains("--keep-for 0")),
                (is_silent, frees_at_once),
                "{text}"
            );
        }
    }
}
