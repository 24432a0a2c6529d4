//! Where the configuration files and the user's own state are.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::{CONFIG_VAR, Surroundings};
use crate::output::exit::Failure;
use crate::output::usage::redacted;

const PROJECT_FILE: &str = "leasehold.toml";

/// A configuration file that exists.
pub(super) struct ConfigFile {
    pub(super) path: PathBuf,
    /// Whether the user has named it, or it is the system's. Anybody may have put the others where they were found.
    pub(super) is_trusted: bool,
}

impl Surroundings {
    pub(super) fn dir(&self, var: &str, fallback: &str) -> Option<PathBuf> {
        let absolute = |path: PathBuf| path.is_absolute().then_some(path);
        let own = (self.var)(var).map(PathBuf::from).and_then(absolute);
        own.or_else(|| self.home.as_ref().map(|home| home.join(fallback)).and_then(absolute))
    }

    /// The file that the user has named, or else the nearest `leasehold.toml`.
    fn project_file(&self) -> Result<Option<ConfigFile>, Failure> {
        let named = self.text(CONFIG_VAR).map_err(|why| {
            Failure::config(format_args!("--config or {why}: name a configuration file, or unset it"))
        })?;
        if let Some(file) = named {
            let path = std::path::absolute(&file).ok().filter(|path| path.exists()).ok_or_else(|| {
                let file = redacted(&file);
                Failure::config(format_args!(
                    "the configuration file {file} (--config or {CONFIG_VAR}) does not exist"
                ))
            })?;
            return Ok(Some(ConfigFile { path, is_trusted: true }));
        }
        let directory = self.directory.as_ref().map_err(|e| {
            Failure::config(format_args!(
                "cannot look for {PROJECT_FILE}, because the working directory is unknown ({e}): change to another one, or give --store a URL"
            ))
        })?;
        // Where the user may not search, a file could not be read either.
        let mut paths = directory.ancestors().map(|dir| dir.join(PROJECT_FILE));
        let path = paths.find(|path| path.symlink_metadata().is_ok());
        // The working directory itself stays accessible below one that is not.
        let path = path.or_else(|| Path::new(PROJECT_FILE).exists().then(|| directory.join(PROJECT_FILE)));
        Ok(path.map(|path| ConfigFile { path, is_trusted: false }))
    }

    /// The configuration files that exist, in the order in which they are read.
    pub(super) fn files(&self) -> Result<Vec<ConfigFile>, Failure> {
        let is_absent = |path: &Path| {
            path.metadata().is_err_and(|e| matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
        };
        let project = self.project_file()?;
        let system = ConfigFile { path: self.system_file.clone(), is_trusted: true };
        let user = self.dir("XDG_CONFIG_HOME", ".config").map(|dir| dir.join("leasehold/config.toml"));
        let user = user.filter(|path| project.as_ref().is_none_or(|project| project.path != *path));
        let user = user.map(|path| ConfigFile { path, is_trusted: false });
        let fixed = [Some(system), user].into_iter().flatten().filter(|file| !is_absent(&file.path));
        Ok(fixed.chain(project).collect())
    }

    /// The directory for the history of stores that have no table for it.
    pub(crate) fn history_dir(&self) -> Result<PathBuf, Failure> {
        let state = self.dir("XDG_STATE_HOME", ".local/state");
        let state = state
            .ok_or_else(|| Failure::config("there is no home directory for the history: name a file"))?;
        Ok(state.join("leasehold"))
    }

    /// Creates [`Surroundings::history_dir`] if it is missing.
    pub(crate) fn make_history_dir(&self) -> Result<(), Failure> {
        let dir = self.history_dir()?;
        make_private_dir(&dir).map_err(|e| {
            Failure::config(format_args!("cannot create {} for the history: {e}", dir.display()))
        })
    }
}

/// The project's configuration file, if there is one, for a command in another directory.
pub(crate) fn project_file_for_job() -> Option<String> {
    Surroundings::of_process().project_file().ok()??.path.into_os_string().into_string().ok()
}

/// The last configuration file. A job that names it reads the same files in every directory.
pub(super) fn last_file_for_job() -> Option<String> {
    Surroundings::of_process().files().ok()?.pop()?.path.into_os_string().into_string().ok()
}

/// Fails if [`make_private_dir`] would lack the permission.
pub(super) fn could_make_dir(dir: &Path) -> std::io::Result<()> {
    let parent = dir.ancestors().find(|path| path.exists()).filter(|path| *path != dir);
    parent.map_or(Ok(()), |parent| Ok(rustix::fs::access(parent, rustix::fs::Access::WRITE_OK)?))
}

pub(super) fn make_private_dir(dir: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    if dir.is_dir() {
        return Ok(());
    }
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}
