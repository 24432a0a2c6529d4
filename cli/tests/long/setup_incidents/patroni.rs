//! Patroni behind HAProxy. They decide how long an incident lasts.

use std::process::Command;
use std::time::Duration;

use leasehold_testkit::eventually;
use leasehold_testkit::postgres::Patroni;

use crate::common::SOON;
use crate::common::program::leasehold;
use crate::incident::expected::{BOTH_TTLS, Length};
use crate::incident::{Incident, meet};

/// The longest incident that the judge expects a TTL of two minutes to survive.
const LONGEST: Duration = Duration::from_secs(48);

struct NewPrimary<'a, F> {
    cluster: &'a Patroni,
    depose: F,
}

impl<F: Fn()> Incident for NewPrimary<'_, F> {
    fn program(&self) -> Command {
        let mut program = leasehold();
        program.env("LEASEHOLD_STORE", format!("postgres://postgres@{}/postgres", self.cluster.addr()));
        program
    }

    fn begin(&self) {
        (self.depose)();
    }

    fn end(&self) {}

    fn is_over(&self) -> bool {
        self.cluster.is_second_serving()
    }
}

#[test]
#[ignore = "needs Patroni and HAProxy: `cargo xtask test setups`"]
fn a_switchover_costs_no_job() {
    let cluster = &Patroni::start().expect("a cluster");
    // HAProxy needs two checks, 3 s apart, to accept the new primary.
    let length = Length { lasts: Duration::from_secs(2)..=LONGEST, ttls: BOTH_TTLS };
    std::thread::scope(|scope| {
        let depose = || {
            scope.spawn(|| cluster.switch_over());
            eventually(SOON, "Patroni stops the primary", || cluster.is_first_down().then_some(()));
        };
        meet(&NewPrimary { cluster, depose }, &length, &[]).assert_clean();
    });
}

#[test]
#[ignore = "needs Patroni and HAProxy: `cargo xtask test setups`"]
fn a_silent_primary_costs_no_job_with_a_ttl_of_two_minutes() {
    let cluster = &Patroni::start().expect("a cluster");
    // The leader's key lasts 30 s, and is renewed every 10 s.
    let length = Length { lasts: Duration::from_secs(20)..=LONGEST, ttls: BOTH_TTLS };
    meet(&NewPrimary { cluster, depose: || cluster.freeze_first() }, &length, &[]).assert_clean();
}
