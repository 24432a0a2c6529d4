//! What features bring: a crypto provider for rustls, and the conformance suite.
//!
//! Nothing is compiled here; `dev/providers` opens real connections.

use std::process::Command;

use crate::support::{Package, backends, read, root};

/// The dependencies of `package`, one per line with its features.
fn tree(package: &str, args: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .args([
            "tree",
            "--locked",
            "--no-default-features",
            "--edges=normal",
            "--prefix=none",
            "--format={p} {f}",
        ])
        .args(["-p", package])
        .args(args)
        .current_dir(root())
        .output()
        .expect("cargo");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

fn providers(package: &str, features: &str) -> Vec<String> {
    let tree = tree(package, &["--features", features]);
    let rustls = tree.lines().find(|line| line.starts_with("rustls v")).expect("it depends on rustls");
    rustls.split([' ', ',']).filter(|word| ["ring", "aws_lc_rs"].contains(word)).map(str::to_owned).collect()
}

/// The stores that are reached over a network, each with its feature in the facade.
fn network_stores() -> Vec<(String, Package)> {
    let stores = backends().into_iter().filter(|package| package.folder.join("src/descriptor.rs").exists());
    let stores = stores.map(|package| (package.name.trim_start_matches("leasehold-").to_owned(), package));
    stores.filter(|(feature, _)| feature != "sqlite").collect()
}

fn is_ring_optional(package: &Package) -> bool {
    package.features.iter().any(|feature| feature == "ring")
}

#[test]
fn the_no_provider_features_bring_none() {
    let stores = network_stores().into_iter().filter(|(_, package)| is_ring_optional(package));
    let features = Vec::from_iter(stores.map(|(feature, _)| format!("{feature}-no-provider")));
    assert_eq!(features.len(), 6, "{features:?}");
    assert_eq!(providers("leasehold", &features.join(",")), [""; 0]);
}

#[test]
fn each_store_brings_one_provider_unless_its_feature_ring_is_off() {
    for (feature, package) in network_stores() {
        let provider = if feature == "mongodb" { "aws_lc_rs" } else { "ring" };
        assert_eq!(providers("leasehold", &feature), [provider], "{feature}");
        if is_ring_optional(&package) {
            assert_eq!(providers(&package.name, "default"), [provider], "{feature}");
            assert_eq!(providers(&package.name, ""), [""; 0], "{feature}");
        } else {
            assert_eq!(providers(&package.name, ""), [provider], "{feature}");
        }
    }
    assert_eq!(providers("leasehold-backend-common", "net"), [""; 0]);
    assert_eq!(providers("leasehold-backend-common", "net,ring"), ["ring"]);
    assert_eq!(providers("leasehold-cli", "otel"), ["ring"]);
}

#[test]
fn the_first_command_of_the_readme_does_not_build_the_suite() {
    assert!(
        read("README.md").contains("cargo run -p leasehold-cli --no-default-features --features sqlite --")
    );
    let has_suite =
        |features| tree("leasehold-cli", &["--features", features]).contains("leasehold-conformance");
    assert!(!has_suite("sqlite") && has_suite("default"));
}
