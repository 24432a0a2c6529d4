//! The `leasehold` program, with the stores that the Cargo features select.

fn main() -> std::process::ExitCode {
    leasehold_cli::main(leasehold::Registry::default())
}
