//! Reads the arguments of a lock. The library checks their meaning.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold::{CalendarUnit, LeaseName, Lock, OncePer, PeriodOffset, Settings, Token, Zone};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict, PyString};

use crate::failure::{Failure, Fallible, failure};

const KEYWORDS: [&str; 19] = [
    "ttl",
    "wait",
    "max_hold",
    "progress_every",
    "lock_delay",
    "label",
    "shared",
    "limit",
    "permits",
    "meta",
    "min_hold",
    "deadline",
    "stop_margin",
    "outage_limit",
    "renew_every",
    "attempt_timeout",
    "retry_budget",
    "fixed",
    "on_overrun",
];

/// Errors never quote the value, which may be a secret or very long.
fn wrong(what: &str, expected: &str) -> Failure {
    Failure::Config(format!("{what} must be {expected}"))
}

pub(crate) fn text(value: &Bound<'_, PyAny>, what: &str) -> Fallible<String> {
    value.extract().map_err(|_| match value.get_type().name() {
        Ok(kind) if !value.is_instance_of::<PyString>() => wrong(what, &format!("a str, not {kind}")),
        _ => wrong(what, "a str without surrogates"),
    })
}

/// Text is accepted too, because JSON and the CLI carry a token as text.
pub(crate) fn token(value: &Bound<'_, PyAny>) -> Fallible<Token> {
    let read = match value.extract::<String>() {
        Ok(text) => text.parse().ok(),
        Err(_) if value.is_instance_of::<PyBool>() => None,
        Err(_) => value.extract().ok().and_then(|number| Token::new(number).ok()),
    };
    read.ok_or_else(|| wrong("a token", "the positive int that `acquire_detached` returned, or its digits"))
}

fn count(value: &Bound<'_, PyAny>, what: &str) -> Fallible<u32> {
    let read = value.extract().ok().filter(|_| !value.is_instance_of::<PyBool>());
    read.ok_or_else(|| wrong(what, &format!("an int from 1 to {}", Lock::LIMIT_MAX)))
}

fn offset(value: &Bound<'_, PyAny>) -> Fallible<PeriodOffset> {
    let later = duration(value, "offset").ok().map(PeriodOffset::later);
    let earlier = || duration(&value.neg().ok()?, "offset").ok().map(PeriodOffset::earlier);
    later.or_else(earlier).ok_or_else(|| wrong("offset", "a finite number of seconds or a timedelta"))
}

pub(crate) fn name(value: &Bound<'_, PyAny>) -> Fallible<LeaseName> {
    LeaseName::new(text(value, "a name")?).map_err(failure)
}

pub(crate) fn duration(value: &Bound<'_, PyAny>, what: &str) -> Fallible<Duration> {
    let read = match value.extract::<f64>() {
        Ok(_) if value.is_instance_of::<PyBool>() => None,
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => value.extract().ok(),
    };
    read.ok_or_else(|| wrong(what, "a finite number of seconds or a timedelta, and not negative"))
}

/// The name and keywords of a lock or an election.
#[pyclass(frozen, module = "leasehold_lock._native")]
#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) name: LeaseName,
    pub(crate) settings: Settings,
    pub(crate) wait: Duration,
    pub(crate) outage_limit: Option<Duration>,
    pub(crate) label: Option<String>,
    pub(crate) is_election: bool,
    pub(crate) is_fixed: bool,
    is_shared: bool,
    limit: Option<u32>,
    permits: Option<u32>,
    meta: BTreeMap<String, String>,
}

#[pymethods]
impl Options {
    #[new]
    fn new(name: &Bound<'_, PyAny>, keywords: &Bound<'_, PyDict>, is_election: bool) -> Fallible<Self> {
        let (mut settings, mut wait) = (Settings::new(), Duration::MAX);
        let (mut label, mut is_fixed, mut is_shared, mut limit) = (None, false, false, None);
        let (mut permits, mut meta, mut outage_limit) = (None, BTreeMap::new(), None);
        for (keyword, value) in keywords {
            match text(&keyword, "an option's name")?.as_str() {
                known if value.is_none() && KEYWORDS.contains(&known) => {}
                what @ "ttl" => settings = settings.ttl(duration(&value, what)?),
                what @ "wait" => wait = duration(&value, what)?,
                what @ "max_hold" => settings = settings.max_hold(duration(&value, what)?),
                what @ "progress_every" => settings = settings.progress_every(duration(&value, what)?),
                what @ "lock_delay" => settings = settings.lock_delay(duration(&value, what)?),
                what @ "label" => label = Some(text(&value, what)?),
                what @ "shared" => is_shared = value.extract().map_err(|_| wrong(what, "True or False"))?,
                what @ "limit" => limit = Some(count(&value, what)?),
                what @ "permits" => permits = Some(count(&value, what)?),
                what @ "meta" => meta = value.extract().map_err(|_| wrong(what, "a dict of str to str"))?,
                what @ "min_hold" => settings = settings.min_hold(duration(&value, what)?),
                what @ "stop_margin" => settings = settings.stop_margin(duration(&value, what)?),
                what @ "renew_every" => settings = settings.renew_every(duration(&value, what)?),
                what @ "attempt_timeout" => settings = settings.attempt_timeout(duration(&value, what)?),
                what @ "retry_budget" => settings = settings.retry_budget(duration(&value, what)?),
                what @ "fixed" => {
                    is_fixed = value.extract().map_err(|_| wrong(what, "True or False"))?;
                    if is_fixed {
                        settings = settings.fixed();
                    }
                }
                // A Python thread calls it.
                "on_overrun" => {}
                what @ "outage_limit" => {
                    settings = settings.outage_limit(*outage_limit.insert(duration(&value, what)?))
                }
                what @ "deadline" => {
                    settings = settings
                        .deadline(value.extract().map_err(|_| wrong(what, "a datetime with a time zone"))?)
                }
                other => {
                    return Err(wrong(
                        &format!("the option '{other:.40}'"),
                        &format!("one of {}", KEYWORDS.join(", ")),
                    ));
                }
            }
        }
        if is_election && (is_shared || limit.or(permits).is_some()) {
            return Err(Failure::Config(
                "an election has one leader: remove `shared`, `limit` and `permits`".into(),
            ));
        }
        Ok(Options {
            name: self::name(name)?,
            settings,
            wait,
            outage_limit,
            label,
            is_election,
            is_fixed,
            is_shared,
            limit,
            permits,
            meta,
        })
    }
}

impl Options {
    pub(crate) fn is_exclusive(&self) -> bool {
        !self.is_shared && self.limit.is_none()
    }

    pub(crate) fn lock(&self, client: &leasehold::LeaseClient) -> Lock {
        let lock = client.lock(self.name.as_str()).settings(self.settings.clone()).wait(self.wait);
        let lock = self.limit.into_iter().fold(self.label.iter().fold(lock, Lock::label), Lock::limit);
        let lock = self.permits.into_iter().fold(lock, Lock::permits);
        let lock = self.meta.iter().fold(lock, |lock, (key, value)| lock.meta(key, value));
        if self.is_shared { lock.shared() } else { lock }
    }

    pub(crate) fn election(&self, client: &leasehold::LeaseClient) -> leasehold::Election {
        let election = client.election(self.name.as_str()).settings(self.settings.clone()).wait(self.wait);
        let election = self.meta.iter().fold(election, |election, (key, value)| election.meta(key, value));
        self.label.iter().fold(election, leasehold::Election::label)
    }
}

/// What a job runs once for.
#[pyclass(frozen, module = "leasehold_lock._native")]
#[derive(Clone)]
pub(crate) struct Job(pub(crate) Arc<dyn Fn(Lock) -> OncePer + Send + Sync>);

#[pymethods]
impl Job {
    #[staticmethod]
    fn per(
        period: &Bound<'_, PyAny>,
        tz: Option<&Bound<'_, PyAny>>,
        offset: Option<&Bound<'_, PyAny>>,
    ) -> Fallible<Self> {
        let offset = offset.map(self::offset).transpose()?;
        let shifted = move |job| offset.into_iter().fold(job, OncePer::offset);
        if tz.is_none() && !period.is_instance_of::<PyString>() {
            // `datetime` could not express a longer period's end.
            let length =
                Some(duration(period, "a period")?).filter(|length| length.as_secs() <= 1_000 * 365 * 86_400);
            let length = length.ok_or_else(|| wrong("a period", "at most 1,000 years"))?;
            return Ok(Job(Arc::new(move |lock| shifted(lock.once_per(length)))));
        }
        let unit = match period.extract::<String>().unwrap_or_default().as_str() {
            "hour" => CalendarUnit::Hour,
            "day" => CalendarUnit::Day,
            "week" => CalendarUnit::Week,
            "month" => CalendarUnit::Month,
            _ => return Err(wrong("a period", "'hour', 'day', 'week', 'month', or a duration without `tz`")),
        };
        let named = tz.map(|tz| text(tz, "tz")).transpose()?;
        let zone = named.map_or_else(Zone::local, |tz| Zone::named(&tz)).map_err(failure)?;
        Ok(Job(Arc::new(move |lock| shifted(lock.once_per_calendar(unit, zone.clone())))))
    }

    /// The same job, for the period that contains `time`.
    fn at(&self, time: &Bound<'_, PyAny>) -> Fallible<Self> {
        let time = time
            .extract()
            .map_err(|_| wrong("the result of `at`", "a datetime with a time zone, after 1970"))?;
        let job = self.clone();
        Ok(Job(Arc::new(move |lock| job.0(lock).at(time))))
    }

    #[staticmethod]
    fn keyed(key: &Bound<'_, PyAny>, forget_after: Option<&Bound<'_, PyAny>>) -> Fallible<Self> {
        let age = forget_after.map(|age| duration(age, "forget_after")).transpose()?;
        let key = text(key, "a job's key")?;
        Ok(Job(Arc::new(move |lock| age.into_iter().fold(lock.once_for(&key), OncePer::forget_after))))
    }
}
