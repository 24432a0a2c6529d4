//! Shows a group's readers in the place of its record.

use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::{BackendError, Inspection};

use crate::core::Store;
use crate::lease::look::shown;

const OP: &str = "inspect";
/// Readers whose remaining time is asked for at once.
const LOOKS_AT_ONCE: usize = 32;

impl Store {
    /// Reads the name again if a group holds it. Unless `is_exact`, the remaining times are whole TTLs, which saves a request
    /// per reader.
    pub(crate) async fn show_readers(
        &self,
        seen: &mut Inspection,
        is_exact: bool,
    ) -> Result<(), BackendError> {
        if !seen.holder().is_some_and(|holder| holder.is_shared) {
            return Ok(());
        }
        let (name, waiting, call) = (seen.name.clone(), seen.waiting, || self.link.begin(OP));
        let left = |lease, whole: Option<Duration>| async move {
            if is_exact { self.left(lease, call()).await } else { Ok(whole) }
        };
        let sight = self.readers(&name, call()).look().await?;
        *seen = match &sight.holder {
            Some(found) => shown(name, found, left(found.lease, sight.longest_ttl()).await?),
            None => Inspection::free(name),
        };
        seen.waiting = waiting;
        // A record that has outlasted its readers stays the holder, so that an operator can end it.
        let Some(group) = sight.group().filter(|_| !sight.readers.is_empty()) else { return Ok(()) };
        seen.holders.clear();
        let readers: Vec<_> = sight.readers.iter().filter(|it| !it.is_kept()).cloned().collect();
        for some in readers.chunks(LOOKS_AT_ONCE) {
            let looks: Vec<_> = some.iter().map(|it| left(it.lease, Some(it.ttl()))).collect();
            for (reader, left) in some.iter().zip(try_join_all(looks).await?) {
                let mut view = reader.view(group.token);
                view.remaining = left;
                if seen.holders.iter().all(|other| other.fingerprint != view.fingerprint) {
                    seen.holders.push(view);
                }
            }
        }
        Ok(())
    }
}
