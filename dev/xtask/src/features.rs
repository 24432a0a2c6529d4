//! Each feature alone compiles, and none of them brings OpenSSL or the client of another store. A store that is reached over a
//! network is reached over TLS too in a build that has no other.

use std::time::Instant;

use crate::cargo::{Cargo, Counts, root, target_dir};
use crate::leftovers::Marked;
use crate::python;
use crate::stores::{self, Store};

/// Packages with features of their own.
const PACKAGES: &[(&str, &str)] =
    &[("leasehold-backend-common", "backend-common"), ("leasehold", "leasehold"), ("leasehold-cli", "cli")];
/// Crates that must be in no build: TLS is rustls.
const BANNED: &[&str] = &["openssl", "openssl-sys", "native-tls"];

/// Checks the bare package and each of its features alone.
///
/// # Errors
/// What does not compile, or who brings a banned crate.
pub(crate) fn run(mark: &Marked, until: Instant) -> Result<Counts, String> {
    let stores = stores::all()?;
    for (package, folder) in PACKAGES {
        let manifest = root().join(folder).join("Cargo.toml");
        let text = std::fs::read_to_string(&manifest).map_err(|e| format!("{}: {e}", manifest.display()))?;
        let mut features = vec![String::new()];
        features.extend(features_of(&text));
        for feature in &features {
            let one = ["-p", package, "--no-default-features", "--features", feature];
            let is_checked = match *package {
                // Without a feature it has no store to run on.
                "leasehold-cli" => !feature.is_empty(),
                // With a store it is compiled for the program, and by `examples`.
                "leasehold" => stores.iter().all(|store| store.feature != *feature),
                _ => true,
            };
            if is_checked {
                let check = Cargo::new("check");
                let check =
                    if feature == "kubernetes-no-provider" { check.with_kubernetes_version() } else { check };
                check.args(["--quiet"]).args(one).run(mark, until)?;
            }
            let tree = Cargo::new("tree").args(one).args(["-e", "normal,build", "--prefix", "none"]);
            refuse_banned(&tree.output()?, feature, &stores)?;
        }
    }
    refuses_conformance()?;
    // The Python package only passes its features on to the facade.
    for features in ["--no-default-features", "--all-features"] {
        let check = Cargo::new("check").args(["--quiet", "-p", python::PACKAGE, features]);
        check.env(python::NO_INTERPRETER, "1").run(mark, until)?;
    }
    // No other build of the tests leaves a store out.
    let bare = ["-p", "leasehold", "--no-default-features", "--test", "it", "whose_feature_is_off"];
    Cargo::new("test").args(bare).run(mark, until)
}

/// The program that the README builds first lacks the suite, and says so.
fn refuses_conformance() -> Result<(), String> {
    let build = ["--quiet", "-p", "leasehold-cli", "--no-default-features", "--features", "sqlite"];
    match Cargo::new("run").args(build).args(["--", "conformance", "--store", "memory://"]).output() {
        Err(said) if said.contains("needs a build with the feature conformance") => Ok(()),
        Ok(said) | Err(said) => Err(format!("`conformance` does not name its missing feature: {said}")),
    }
}

/// Checks the facade and its examples, which run on any store, with each store alone.
///
/// # Errors
/// What does not compile.
pub(crate) fn examples(mark: &Marked, until: Instant) -> Result<(), String> {
    let stores = stores::all()?;
    for feature in [""].into_iter().chain(stores.iter().map(|store| store.feature.as_str())) {
        let one = ["-p", "leasehold", "--no-default-features", "--features", feature];
        Cargo::new("check")
            .with_kubernetes_version()
            .args(["--quiet", "--lib", "--examples"])
            .args(one)
            .run(mark, until)?;
    }
    Ok(())
}

/// Takes a lease over TLS with each store in a build that has no other: it has to find a crypto provider by itself. Then
/// does so in an application that chooses the providers.
///
/// # Errors
/// Which store is not built, or not reached.
pub(crate) fn over_tls(mark: &Marked, until: Instant) -> Result<Counts, String> {
    let mut counts = Counts::default();
    let stores = stores::all()?;
    for feature in stores.iter().filter(|store| store.has_tls_test).map(|store| store.feature.as_str()) {
        let one =
            ["-p", "leasehold", "--no-default-features", "--features", feature, "--test", "servers", "tls::"];
        let ran = Cargo::new("test").args(one).run(mark, until)?;
        if ran.passed != 1 {
            return Err(format!("feature {feature:?}: {} stores were reached over TLS", ran.passed));
        }
        counts.add(ran);
    }
    counts.add(with_each_provider(&stores, mark, until)?);
    Ok(counts)
}

/// Runs `dev/providers` with no provider, with aws-lc-rs alone, with both, and with the features that bring ring themselves.
fn with_each_provider(stores: &[Store], mark: &Marked, until: Instant) -> Result<Counts, String> {
    let with_ring = stores.iter().filter(|store| store.is_ring_optional);
    let ordinary =
        with_ring.fold("aws-lc-rs".to_owned(), |list, store| format!("{list} leasehold/{}", store.feature));
    let lock = root().join("dev/providers/Cargo.lock");
    std::fs::copy(root().join("Cargo.lock"), &lock).map_err(|e| format!("{}: {e}", lock.display()))?;
    let mut counts = Counts::default();
    for features in ["", "aws-lc-rs", "aws-lc-rs ring", &ordinary] {
        let cargo = Cargo::new("test")
            .args(["--manifest-path", "dev/providers/Cargo.toml", "--features", features])
            .with_kubernetes_version()
            .env("CARGO_TARGET_DIR", target_dir().join("providers").to_string_lossy());
        counts.add(cargo.run(mark, until)?);
    }
    Ok(counts)
}

fn refuse_banned(tree: &str, feature: &str, stores: &[Store]) -> Result<(), String> {
    let store = feature.trim_end_matches("-no-provider");
    // Two stores may share a client.
    let is_foreign = |name: &str| {
        let users = || stores.iter().filter(|it| it.client.as_deref() == Some(name));
        users().next().is_some() && users().all(|it| it.feature != store)
    };
    let mut names = tree.lines().filter_map(|line| line.split_whitespace().next());
    // MongoDB's driver offers no other provider.
    if store != "mongodb" && names.clone().any(|name| name == "aws-lc-sys") {
        return Err(format!("feature {feature:?} brings aws-lc, a second crypto provider"));
    }
    match names.find(|name| BANNED.contains(name) || is_foreign(name)) {
        Some(name) if BANNED.contains(&name) => {
            Err(format!("feature {feature:?} brings {name}: {BANNED:?} are refused"))
        }
        Some(name) => Err(format!("feature {feature:?} brings {name}, the client of another store")),
        None => Ok(()),
    }
}

/// The names in the `[features]` table of a manifest, without `default`.
fn features_of(manifest: &str) -> Vec<String> {
    manifest
        .lines()
        .skip_while(|line| line.trim() != "[features]")
        .skip(1)
        .take_while(|line| !line.starts_with('['))
        .filter(|line| !line.starts_with([' ', '\t', '#', ']']))
        .filter_map(|line| line.split_once('='))
        .map(|(name, _)| name.trim().trim_matches('"').to_owned())
        .filter(|name| name != "default")
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refuse_banned(tree: &str, feature: &str) -> Result<(), String> {
        super::refuse_banned(tree, feature, &stores::all().expect("metadata"))
    }

    #[test]
    fn features_are_read_from_their_table_alone() {
        let text = "[package]\nname = \"x\"\n[features]\n# why = not\ndefault = [\"a\"]\na = [\n  \"dep:y\",\n]\nb-c = []\n\n[dependencies]\nz = \"1\"\n";
        assert_eq!(features_of(text), ["a", "b-c"]);
    }

    #[test]
    fn the_client_of_another_store_is_found() {
        let tree = "leasehold v0.1.0\nredis v1.8.1\nredis-protocol v6.0.0\n";
        assert_eq!(refuse_banned(tree, "redis"), Ok(()));
        assert!(refuse_banned(tree, "sqlite").is_err());
        assert!(refuse_banned(tree, "").is_err());
    }

    #[test]
    fn a_banned_crate_is_found_by_its_whole_name() {
        assert_eq!(refuse_banned("rustls v0.23.0\nopenssl-probe v0.1.0\n", "x"), Ok(()));
        assert!(refuse_banned("tokio v1.0.0\nnative-tls v0.2.0 (*)\n", "x").is_err());
    }
}
