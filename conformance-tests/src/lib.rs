#![doc = include_str!("../README.md")]
// Cases run by `block_on` on a thread of their own: their futures need not be `Send`.
#![allow(clippy::future_not_send)]

mod bench;
mod budget;
mod bypass;
mod case;
mod cases;
pub mod checker;
mod declared;
mod emulating;
pub mod endurance;
mod failure;
mod faulty;
pub mod fixtures;
mod gate;
mod harness;
pub mod history;
mod host;
mod interceptor;
mod limited;
mod lossy_server;
mod model;
mod node;
mod presence;
#[cfg(leasehold_mutants)]
mod proof;
mod recorded;
mod replica_set;
mod report;
mod retry;
mod run;
mod seed;
mod shipped;
mod stall;
mod standstill;
mod store;
mod suite;
mod system_clock;
mod table;
mod trouble;
mod valve;

pub use bench::Bench;
pub use case::{Case, CaseFuture, Need, OtherNeed};
pub use failure::{Failed, FailureKind};
pub use faulty::{Fate, Faulty, LogEntry, Op};
pub use gate::Gate;
pub use harness::{Fault, FaultInjector, Gated, Harness, OverTcp};
pub use leasehold_fault_proxy as proxy;
pub use lossy_server::{LossyServer, StartLossyServer};
pub use node::Node;
#[cfg(leasehold_mutants)]
pub use proof::Proof;
pub use replica_set::{ReplicaSet, StartReplicaSet};
pub use report::{Capability, Coverage, junit};
pub use run::{Factory, Limits, main, run_case, setup_main};
pub use shipped::{LEAST, Least};
pub use store::Store;
pub use suite::{Cleaned, Outcome, Row, Suite};
pub use table::CASES;
pub use trouble::{StartTroubledServer, Trouble, TroubledServer};

/// Defines the `main` of a store's conformance test. Takes a function that creates the [`Harness`].
///
/// The test needs `harness = false` in its `[[test]]` section.
#[macro_export]
macro_rules! conformance_main {
    ($harness:expr) => {
        fn main() -> std::process::ExitCode {
            $crate::main(|| Box::new(($harness)()))
        }
    };
}

/// As [`conformance_main!`], for a deployment that is too expensive for every run, such as a cluster,
/// replicas or a secured server. The cases run only when ignored tests are requested
/// (`cargo test --test setup_cluster -- --ignored`). Otherwise the test prints one ignored line and creates
/// no harness.
///
/// The test needs `harness = false` in its `[[test]]` section.
#[macro_export]
macro_rules! setup_main {
    ($harness:expr) => {
        fn main() -> std::process::ExitCode {
            $crate::setup_main(env!("CARGO_CRATE_NAME"), || Box::new(($harness)()))
        }
    };
}

/// Defines the `main` of a test of one backend's mutants. Takes the test's package, and a function that runs
/// the mutants and returns the exit code. Mutants are compiled only with `--cfg leasehold_mutants`; without
/// it, the test prints how to run it.
///
/// The test needs `harness = false` in its `[[test]]` section.
#[macro_export]
macro_rules! mutants_main {
    ($package:literal, $prove:expr) => {
        #[cfg(not(leasehold_mutants))]
        fn main() {
            println!(
                "no mutants are compiled in; run:\n  RUSTFLAGS=\"--cfg leasehold_mutants\" \
                 CARGO_TARGET_DIR=target/mutants cargo test -p {} --test mutants",
                $package
            );
        }

        #[cfg(leasehold_mutants)]
        fn main() -> std::process::ExitCode {
            ($prove)()
        }
    };
}

#[cfg(test)]
mod readme {
    /// The example is run as it stands, under another name, by the test `real_time`.
    #[test]
    fn example_is_the_test_that_is_run() {
        let (readme, test) = (include_str!("../README.md"), include_str!("../tests/real_time.rs"));
        let code = &test[test.find("use std").expect("code after the module's docs")..];
        let code = code.replace("real_time", "my_store").replace("memory-real-time", "my-store");
        assert!(readme.contains(&format!("```rust,no_run\n{code}```\n")), "the README's example differs");
    }
}
