//! Which features give rustls a crypto provider. Nothing is compiled here; `dev/providers` opens real connections.

use std::process::Command;

use crate::support::{packages_in, root};

/// The stores that have a twin without a provider.
fn twins() -> Vec<String> {
    packages_in("no-provider", "")
}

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

#[test]
fn the_no_provider_features_bring_none() {
    let features = twins().iter().map(|store| format!("{store}-no-provider")).collect::<Vec<_>>().join(",");
    assert_eq!(providers("leasehold", &features), [""; 0]);
}

#[test]
fn backends_bring_one_provider_even_without_default_features() {
    // The other crates are shared by stores, and leave the provider to them.
    let is_store = |name: &String| root().join(format!("backend-{name}/src/descriptor.rs")).exists();
    for store in packages_in("", "backend-").into_iter().filter(|name| is_store(name) && name != "sqlite") {
        let provider = if store == "mongodb" { "aws_lc_rs" } else { "ring" };
        assert_eq!(providers(&format!("leasehold-{store}"), ""), [provider], "{store}");
    }
    assert_eq!(providers("leasehold", "mongodb"), ["aws_lc_rs"]);
    assert_eq!(providers("leasehold-backend-common", "net"), ["ring"]);
    assert_eq!(providers("leasehold-cli", "otel"), ["ring"]);
}

#[test]
fn both_manifests_of_a_backend_have_the_same_dependencies() {
    let dependencies = |folder: String| {
        let text = std::fs::read_to_string(root().join(folder).join("Cargo.toml")).expect("a manifest");
        let lines = text.lines().skip_while(|line| *line != "[dependencies]");
        let names = lines
            .take_while(|line| *line != "[dev-dependencies]")
            .filter_map(|line| line.split_once([' ', '.']));
        names.map(|(name, _)| name.to_owned()).filter(|name| name != "#").collect::<Vec<_>>()
    };
    for store in twins() {
        let ordinary = dependencies(format!("backend-{store}"));
        assert!(!ordinary.is_empty(), "{store}");
        assert_eq!(dependencies(format!("no-provider/{store}")), ordinary, "{store}");
    }
}
