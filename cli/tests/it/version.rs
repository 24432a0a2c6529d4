//! `--version` and `leasehold version`.

use crate::common::Bench;

#[test]
fn the_flag_prints_one_line_and_the_command_adds_commit_and_features() {
    let bench = Bench::new();
    let flag = bench.ran(&["--version"]).stdout;
    assert_eq!(flag, format!("leasehold {}\n", env!("CARGO_PKG_VERSION")));
    let ran = bench.ran(&["version"]);
    assert!(ran.code == 0 && ran.stdout.starts_with(&format!("{flag}commit: ")), "{ran:?}");
    let (_, features) = ran.stdout.split_once("\nfeatures:").expect("a line of features");
    let has = |name: &str| features.split_whitespace().any(|feature| feature == name);
    assert_eq!((has("sqlite"), has("s3")), (cfg!(feature = "sqlite"), cfg!(feature = "s3")), "{ran:?}");
    assert_eq!(has("conformance"), cfg!(feature = "conformance"), "{ran:?}");
}
