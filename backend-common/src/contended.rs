//! Which names others had lately.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use leasehold_core::{BootTime, LeaseName};

/// How long a name counts as taken by others after they were met.
const CONTENDED_FOR: Duration = Duration::from_secs(2);
/// Names that are remembered; above it all are forgotten.
const CONTENDED_MAX: usize = 1024;

/// Recently contended names. Where an acquire is a write, an attempt on such a name reads first, so that a
/// refused attempt costs only a read.
#[derive(Debug, Default)]
pub struct Contended(Mutex<HashMap<LeaseName, BootTime>>);

impl Contended {
    /// Records that another client holds the name or waits for it.
    pub fn met(&self, name: &LeaseName, now: BootTime) {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() >= CONTENDED_MAX {
            names.clear();
        }
        names.insert(name.clone(), now);
    }

    /// Whether the name was contended within the last two seconds.
    pub fn is_met(&self, name: &LeaseName, now: BootTime) -> bool {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(at) = names.get(name) else { return false };
        let is_fresh = now < *at + CONTENDED_FOR;
        if !is_fresh {
            names.remove(name);
        }
        is_fresh
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_contended_for_a_while() {
        let (contended, start) = (Contended::default(), BootTime::from_nanos(5));
        let name = |text: &str| LeaseName::new(text).expect("legal");
        assert!(!contended.is_met(&name("n"), start));
        contended.met(&name("n"), start);
        assert!(contended.is_met(&name("n"), start + CONTENDED_FOR - Duration::from_millis(1)));
        assert!(!contended.is_met(&name("m"), start));
        assert!(!contended.is_met(&name("n"), start + CONTENDED_FOR));
        (0..=CONTENDED_MAX).for_each(|n| contended.met(&name(&format!("n{n}")), start));
        assert!(contended.0.lock().expect("no panic").len() <= CONTENDED_MAX, "memory is bounded");
    }
}
