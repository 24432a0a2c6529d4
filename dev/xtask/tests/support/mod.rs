//! What the tests of the pages share: files of the workspace, and whether a case or a test exists.

#![allow(dead_code, reason = "each test file uses a part")]

pub(crate) mod imports;

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// The top folder.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the workspace").to_owned()
}

pub(crate) fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// A package of the workspace.
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) folder: PathBuf,
    pub(crate) features: Vec<String>,
}

/// The published packages that implement stores, wrap them, or serve those that do.
pub(crate) fn backends() -> Vec<Package> {
    const OTHERS: [&str; 6] = [
        "leasehold",
        "leasehold-cli",
        "leasehold-conformance",
        "leasehold-core",
        "leasehold-fault-proxy",
        "leasehold-http",
    ];
    let mut cargo = Command::new(env!("CARGO"));
    let output = cargo.args(["metadata", "--no-deps", "--format-version=1"]).current_dir(root()).output();
    let metadata: Value = serde_json::from_slice(&output.expect("cargo").stdout).expect("metadata");
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    let published =
        metadata["packages"].as_array().expect("a list").iter().filter(|it| it["publish"].is_null());
    let packages = published.map(|package| Package {
        name: text(&package["name"]),
        folder: Path::new(&text(&package["manifest_path"])).parent().expect("a folder").to_owned(),
        features: package["features"].as_object().expect("a table").keys().cloned().collect(),
    });
    let backends = Vec::from_iter(packages.filter(|package| !OTHERS.contains(&&*package.name)));
    assert!(backends.iter().any(|package| package.name == "leasehold-s3"), "nested packages are found");
    backends
}

/// Whether a source text has a test function of this name: an attribute with `test` stands before it.
pub(crate) fn has_test(source: &str, function: &str) -> bool {
    let head = format!("fn {function}(");
    source.split("\n\n").any(|item| item.contains(&head) && item.contains("test"))
}

/// Whether a name on a page exists: `path/file.rs::function` is a test, `area/sentence` a case of the suite.
pub(crate) fn exists(name: &str) -> bool {
    match name.split_once("::") {
        Some((file, function)) => root().join(file).is_file() && has_test(&read(file), function),
        None => read("conformance-tests/src/table.rs").contains(&format!("\"{name}\" needs")),
    }
}

/// The cells of a page's table rows, without heads and the lines below them.
pub(crate) fn table_rows(page: &str) -> Vec<Vec<&str>> {
    let lines: Vec<&str> = page.lines().collect();
    let is_rule = |line: &&str| line.starts_with("|--") || line.starts_with("| -");
    let mut rows = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let is_head = lines.get(at + 1).is_some_and(is_rule);
        if line.starts_with('|') && !is_rule(line) && !is_head {
            rows.push(line.trim_matches('|').split(" | ").map(str::trim).collect());
        }
    }
    rows
}

/// The first cell of each table row.
pub(crate) fn first_cells(page: &str) -> Vec<&str> {
    table_rows(page).into_iter().map(|row| row[0]).collect()
}

/// What stands in backticks.
pub(crate) fn quoted(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}
