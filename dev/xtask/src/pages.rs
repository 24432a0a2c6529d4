//! The pages of the project: where they are, and the program they speak of.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::cargo::{Cargo, metadata, root, target_dir};
use crate::leftovers::Marked;
use crate::targets::Targets;

/// Every Markdown file of the top folder, of `docs`, and at the top of each package.
pub(crate) fn all() -> Result<Vec<PathBuf>, String> {
    let mut pages = Vec::new();
    let mut folders = vec![root().to_path_buf()];
    let targets = Targets::parse(&metadata()?);
    folders.extend(BTreeSet::from_iter(targets.iter().map(|target| root().join(&target.dir))));
    let mut docs = vec![root().join("docs")];
    while let Some(folder) = docs.pop() {
        docs.extend(entries(&folder).into_iter().filter(|path| path.is_dir()));
        folders.push(folder);
    }
    for folder in folders {
        pages.extend(entries(&folder).into_iter().filter(|p| p.extension().is_some_and(|e| e == "md")));
    }
    pages.sort();
    Ok(pages)
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(folder).map_or_else(|_| Vec::new(), |dir| dir.flatten().map(|e| e.path()).collect())
}

/// Builds the program with every store, of which the pages speak, and returns the folder it lies in.
///
/// # Errors
/// When it does not build.
pub(crate) fn program(mark: &Marked, until: Instant) -> Result<PathBuf, String> {
    // With one of its tests, so that features resolve as for the workspace's tests and their build is reused.
    let targets = ["--quiet", "--bin", "leasehold", "--test", "cli_it"];
    Cargo::new("build").args(crate::targets::shared_features()).args(targets).run(mark, until)?;
    Ok(target_dir().join("debug"))
}
