//! Many runs of the program contend for a few names in one SQLite file, and are killed and frozen.

#![cfg(feature = "sqlite")]

use leasehold_testkit::Scratch;

use crate::campaign::{Campaign, Outcome, Store};

struct Sqlite(Scratch);

impl Store for Sqlite {
    fn url(&self) -> String {
        format!("sqlite://{}", self.0.join("leases.db").display())
    }

    /// None beyond those of every campaign: whoever is frozen in the middle of a commit would hold up all.
    fn assert_dangers(&self, outcome: &Outcome) {
        assert_eq!(outcome.refused, 0, "there is no fence");
    }
}

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_two_jobs_of_one_name_overlap_whatever_is_killed_or_frozen() {
    Campaign::new(&Sqlite(Scratch::new())).run();
}
