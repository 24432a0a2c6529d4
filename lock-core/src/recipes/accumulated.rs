//! Counts the records that have accumulated in a store, with bounded effort.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join;

use crate::LeaseClient;
use crate::kit::kinds::{RecordKind, Removal};

impl LeaseClient {
    /// Lower bounds for the numbers of lease records, of leasehold's own fenced records, and of users' fenced names. Counting
    /// stops at `enough`, after `within`, or at an error.
    pub async fn count_records(&self, enough: u64, within: Duration) -> [u64; 3] {
        let facets = self.backend().facets();
        let (mut names, mut own, mut users) = (0, 0, 0);
        let count_names = async {
            if let Some(admin) = facets.admin {
                names = admin.count_names(enough).await.ok().flatten().unwrap_or(0);
            }
        };
        let count_values = async {
            let Some(movable) = facets.movable else { return };
            let mut records = movable.fenced_names();
            while own + users < enough
                && let Some(Ok(record)) = records.next().await
            {
                match RecordKind::of(&record).map(RecordKind::removal) {
                    Some(Removal::Never) => {}
                    Some(_) => own += 1,
                    None => users += 1,
                }
            }
        };
        let _ = self.by(self.now() + within, join(count_names, count_values)).await;
        [names, own, users]
    }
}
