//! The rules of keys, sizes and lists. Each check returns whether it could be tried.

use leasehold_core::{ErrorKind, LeaseName};

use super::rules::{KEYS, LARGEST, LIST};
use super::trial::{Scratch, Stop, Trial, require};
use crate::format::{self, Data};
use crate::scan::Scan;

/// A store that declares more is tried with this, which a distant server still takes within a timeout.
const TRIED_BYTES_MAX: usize = 4 << 20;

/// In byte order: keys that collations, padding, paths, UTF-16 and short columns confuse or sort differently.
fn similar_keys(name: &str) -> Vec<String> {
    let long = |last| format!("{}{last}", "x".repeat(LeaseName::BYTES_MAX - name.len() - 1));
    let tails = ["", " ", "/", "A", "a", "e", &long('1'), &long('2'), "é", "～", "🐂"];
    tails.iter().map(|tail| format!("{}{name}{tail}", Scratch::PREFIX)).collect()
}

/// Leaves the keys that begin with `name` for [`list`].
pub(super) async fn keys(trial: &mut Trial<'_>, name: &str) -> Result<bool, Stop> {
    let mut written = Vec::new();
    for key in similar_keys(name) {
        let wrote = trial.put(&key, &Scratch::default()).await.map_err(|stop| blame(stop, KEYS))?;
        written.push((key, wrote));
    }
    for (key, wrote) in &written {
        let observed = format!("The write of a similar key replaced {key:?}");
        require(trial.read(key).await?.shows(wrote), KEYS, observed)?;
    }
    Ok(true)
}

pub(super) async fn list(trial: &Trial<'_>, name: &str) -> Result<bool, Stop> {
    if !trial.client.options.can_list {
        return Ok(false);
    }
    let (expected, mut listed) = (similar_keys(name), Vec::new());
    let mut scan = Scan::of::<Scratch>(name, None).in_pages_of(3);
    while listed.len() <= expected.len() {
        match trial.call().next_keys(&mut scan).await {
            Ok(keys) if keys.is_empty() => break,
            Ok(keys) => listed.extend(keys),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(false),
            Err(error) => return Err(blame(error.into(), LIST)),
        }
    }
    let observed = format!("Of {} keys, pages of 3 returned {}", expected.len(), listed.len());
    require(listed == expected, LIST, observed).map(|()| true)
}

pub(super) async fn largest(trial: &mut Trial<'_>, key: &str) -> Result<bool, Stop> {
    let bytes = trial.client.options.record_bytes_max.min(TRIED_BYTES_MAX);
    let room = bytes.saturating_sub(format::encode(key, &Scratch::default()).bytes.len());
    // Random, so that compression hides no limit.
    let mut random = fastrand::Rng::new();
    let large = Scratch { claimed_us: None, filler: (0..room).map(|_| random.alphanumeric()).collect() };
    trial.put(key, &large).await.map_err(|stop| blame(stop, LARGEST))?;
    let seen = trial.read(key).await.map_err(|error| blame(error.into(), LARGEST))?;
    let observed = format!("A record of {bytes} bytes came back changed");
    require(seen.record.is_some_and(|(_, data)| data == large), LARGEST, observed).map(|()| true)
}

/// A store that has just answered ordinary requests fails this one because of what `rule` demands, unless it is slow.
fn blame(stop: Stop, rule: &'static str) -> Stop {
    match stop {
        Stop::Failed(error) if matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Closed) => error.into(),
        Stop::Failed(error) => Stop::Broken(rule, format!("The request failed: {}", error.message())),
        Stop::Broken(_, observed) => Stop::Broken(rule, observed),
    }
}
