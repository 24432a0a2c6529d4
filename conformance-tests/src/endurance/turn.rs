//! Runs that share a machine take turns with the phases that keep its processors busy.

use std::fs::File;
use std::path::{Path, PathBuf};

use crate::Failed;

/// The environment variable with the file whose lock is the turn.
const LOAD_LOCK: &str = "LEASEHOLD_TEST_LOAD_LOCK";

/// Waits for the turn, which lasts until the file is dropped. None if this run shares the machine with no other.
pub(crate) async fn take() -> Result<Option<File>, Failed> {
    let Some(path) = std::env::var_os(LOAD_LOCK).filter(|path| !path.is_empty()).map(PathBuf::from) else {
        return Ok(None);
    };
    tokio::task::spawn_blocking(move || lock(&path)).await?.map(Some).map_err(Failed::new)
}

fn lock(path: &Path) -> Result<File, String> {
    let locked = File::create(path).and_then(|file| file.lock().map(|()| file));
    locked.map_err(|error| format!("cannot lock {LOAD_LOCK}={path:?}: {error}. Name a writable file"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_excludes_others_until_it_is_dropped() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("turn");
        let turn = lock(&path).expect("the turn");
        assert!(File::open(&path).expect("the file").try_lock().is_err());
        drop(turn);
        lock(&path).expect("the next turn");
        assert!(lock(folder.path()).is_err_and(|why| why.contains(LOAD_LOCK)));
    }
}
