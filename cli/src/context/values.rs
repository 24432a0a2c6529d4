//! Parsers for the option values that several commands take.

use leasehold::{CalendarUnit, LeaseName, Schedule, Token};

pub(crate) fn name(text: &str) -> Result<LeaseName, String> {
    text.parse::<LeaseName>().map_err(|e| e.to_string())
}

pub(crate) fn name_to_acquire(text: &str) -> Result<LeaseName, String> {
    let name = name(text)?;
    name.refuse_for_acquire().map_err(|e| e.to_string())?;
    Ok(name)
}

/// A name whose mark the command raises. Raising one of leasehold's own would stop a migration, or revocations.
pub(crate) fn fenced_name(text: &str) -> Result<LeaseName, String> {
    if text.starts_with(LeaseName::RESERVED) {
        return Err(format!("names that begin with {:?} are reserved: choose another", LeaseName::RESERVED));
    }
    name(text)
}

pub(crate) fn token(text: &str) -> Result<Token, String> {
    text.parse::<Token>().map_err(|e| e.to_string())
}

pub(crate) fn fingerprint(text: &str) -> Result<String, String> {
    let digits = text.strip_prefix('#').unwrap_or(text).to_ascii_lowercase();
    if digits.len() == 8 && digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        Ok(digits)
    } else {
        Err("a fingerprint has eight hexadecimal digits: `leasehold inspect NAME` shows it".to_owned())
    }
}

/// A text of one line: what is written into records and logs must not forge lines of them.
pub(crate) fn line(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err("it must not be empty".to_owned());
    }
    if text.len() > 512 {
        return Err("it must not be longer than 512 bytes".to_owned());
    }
    if text.chars().any(char::is_control) {
        return Err("it must not contain control characters".to_owned());
    }
    Ok(text.to_owned())
}

/// Reads the value of `--once-per`.
pub(crate) fn per(text: &str) -> Result<Schedule, String> {
    let units = [CalendarUnit::Hour, CalendarUnit::Day, CalendarUnit::Week, CalendarUnit::Month];
    if let Some(unit) = units.into_iter().find(|unit| unit.to_string().eq_ignore_ascii_case(text)) {
        return Ok(Schedule::Calendar(unit));
    }
    let length = crate::output::duration::parse_positive(text)
        .map_err(|why| format!("{why}; calendar periods are hour, day, week and month"))?;
    Schedule::Every(length).checked().map_err(|e| e.to_string())
}

/// Reads the value of `--once-for`.
pub(crate) fn key(text: &str) -> Result<Schedule, String> {
    Schedule::Key(text.to_owned()).checked().map_err(|e| e.to_string())
}
