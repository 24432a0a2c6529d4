//! Diagnostics that apply to every store.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leasehold_core::{Diagnosis, Finding, Severity};

/// The store's clock and this machine's differ.
pub const CLOCK_OFFSET: Diagnosis = Diagnosis::new(
    "LH030",
    Severity::Warning,
    "The store's clock and this machine's differ. Holders' deadlines do not depend on either, but a store \
     that lost its data derives tokens from its clock, and the times that `list` and `inspect` show are \
     off.",
    "Synchronize both machines with a time server (chronyc tracking, timedatectl).",
);

/// What time servers keep everywhere; a round trip that is longer hides an offset.
const OFFSET_MAX: Duration = Duration::from_secs(1);

/// Compares the store's wall clock (time since 1970) with this machine's, read before and after the store's.
pub fn clock_offset(store: Duration, asked: SystemTime, answered: SystemTime) -> Option<Finding> {
    let unix = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let (asked, answered) = (unix(asked), unix(answered));
    let (by, word) = if store < asked {
        (asked - store, "behind")
    } else if store > answered {
        (store - answered, "ahead of")
    } else {
        return None;
    };
    (by > OFFSET_MAX).then(|| {
        CLOCK_OFFSET.found(format!("the store's clock is {:.1} s {word} this machine's", by.as_secs_f64()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_round_trip_does_not_explain_is_an_offset() {
        let at = |s: u64| UNIX_EPOCH + Duration::from_secs(s);
        let found = |store: u64| {
            clock_offset(Duration::from_secs(store), at(1000), at(1005)).map(|finding| finding.detail)
        };
        for store in [999, 1000, 1003, 1005, 1006] {
            assert_eq!(found(store), None, "{store}");
        }
        assert_eq!(found(990).as_deref(), Some("the store's clock is 10.0 s behind this machine's"));
        assert_eq!(found(1008).as_deref(), Some("the store's clock is 3.0 s ahead of this machine's"));
    }
}
