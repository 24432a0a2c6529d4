//! The suite finds the defects planted in the record layer.

#[cfg(leasehold_mutants)]
#[path = "conformance/harness.rs"]
mod harness;
#[cfg(leasehold_mutants)]
#[allow(dead_code, reason = "one of its stores is enough here")]
mod support;

leasehold_conformance::mutants_main!("leasehold-record", prove);

#[cfg(leasehold_mutants)]
fn prove() -> std::process::ExitCode {
    use leasehold_conformance::Proof;
    use leasehold_core::mutant::Mutant;

    let mut proof = Proof::new(|| Box::new(support::Memory::exact()));
    proof.found_by(Mutant::RecordLayerReaderPassesWriter, &["model/readers_agree_with_the_model"]);
    proof.conclude("RecordLayer")
}
