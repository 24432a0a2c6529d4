//! serde support for tokens, names and settings. Deserializing validates as the constructors do.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{HolderInfo, LeaseName, Settings, Token};

/// A decimal string in text formats, because a JSON reader may round a large number. A `u64` in binary formats.
impl Serialize for Token {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            serializer.serialize_u64(self.get())
        }
    }
}

/// From a decimal string or an integer.
impl<'de> Deserialize<'de> for Token {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match deserializer.is_human_readable() {
            true => deserializer.deserialize_any(TokenVisitor),
            false => deserializer.deserialize_u64(TokenVisitor),
        }
    }
}

struct TokenVisitor;

impl Visitor<'_> for TokenVisitor {
    type Value = Token;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a fencing token")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Token, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Token, E> {
        Token::try_from(number).map_err(E::custom)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Token, E> {
        Token::try_from(number).map_err(E::custom)
    }
}

impl Serialize for LeaseName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for LeaseName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        LeaseName::new(String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename = "Settings", default, deny_unknown_fields)]
struct Fields {
    ttl_ms: Option<u64>,
    fixed: bool,
    renew_every_ms: Option<u64>,
    attempt_timeout_ms: Option<u64>,
    retry_budget_ms: Option<u64>,
    max_hold_ms: Option<u64>,
    deadline_unix_ms: Option<u64>,
    min_hold_ms: u64,
    lock_delay_ms: u64,
    progress_every_ms: Option<u64>,
    stop_margin_ms: u64,
    outage_limit_ms: Option<u64>,
    label: String,
    meta: BTreeMap<String, String>,
}

/// Durations are whole milliseconds, rounded up, in fields such as `ttl_ms`. The `on_overrun` callback is left out.
impl Serialize for Settings {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ms = |time: Duration| u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        let fields = Fields {
            ttl_ms: Some(ms(self.ttl)),
            fixed: !self.auto_renew,
            renew_every_ms: self.renew_every.map(ms),
            attempt_timeout_ms: self.attempt_timeout.map(ms),
            retry_budget_ms: self.retry_budget.map(ms),
            max_hold_ms: self.max_hold.map(ms),
            deadline_unix_ms: self.deadline.map(|at| ms(at.duration_since(UNIX_EPOCH).unwrap_or_default())),
            min_hold_ms: ms(self.min_hold),
            lock_delay_ms: ms(self.lock_delay),
            progress_every_ms: self.progress_every.map(ms),
            stop_margin_ms: ms(self.stop_margin),
            outage_limit_ms: self.outage_limit.map(ms),
            label: self.holder.label().to_owned(),
            meta: self.holder.meta().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        };
        fields.serialize(serializer)
    }
}

/// Missing fields have their defaults. Unknown fields and contradictions are errors.
impl<'de> Deserialize<'de> for Settings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (fields, time) = (Fields::deserialize(deserializer)?, Duration::from_millis);
        let at = |ms| {
            UNIX_EPOCH.checked_add(time(ms)).ok_or_else(|| D::Error::custom("the deadline is out of range"))
        };
        let settings = Settings {
            is_joint: false,
            ttl: fields.ttl_ms.map_or(Settings::TTL, time),
            auto_renew: !fields.fixed,
            renew_every: fields.renew_every_ms.map(time),
            attempt_timeout: fields.attempt_timeout_ms.map(time),
            retry_budget: fields.retry_budget_ms.map(time),
            max_hold: fields.max_hold_ms.map(time),
            deadline: fields.deadline_unix_ms.map(at).transpose()?,
            min_hold: time(fields.min_hold_ms),
            lock_delay: time(fields.lock_delay_ms),
            progress_every: fields.progress_every_ms.map(time),
            stop_margin: time(fields.stop_margin_ms),
            on_overrun: None,
            outage_limit: fields.outage_limit_ms.map(time),
            outlasts_denials: false,
            reports_recovery: false,
            needs_ms: 0,
            holder: HolderInfo::new(fields.label, fields.meta).map_err(D::Error::custom)?,
        };
        settings.validate().map_err(D::Error::custom)?;
        Ok(settings)
    }
}
