//! Which store: `--store`, `LEASEHOLD_STORE`, a configuration file, or a file of the user's own.
//!
//! ```toml
//! default = "prod"
//!
//! [stores.prod]
//! url = "sqlite:///var/lib/leases.db"
//! ```
//!
//! Files are read in this order, and a later one wins key by key: `/etc/leasehold/config.toml`,
//! `$XDG_CONFIG_HOME/leasehold/config.toml`, and the nearest `leasehold.toml` in or above the working
//! directory. `${env:NAME}` in a URL is replaced by that variable, so that a file needs no secret in it.
//!
//! Two stores grant the same name twice, so whatever looks like a failed attempt to choose one is an error: an empty
//! variable, an unknown key, a missing `default`.

mod file;
mod lookup;
mod paths;
mod store;
mod trust;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::OnceLock;

pub(crate) use paths::project_file_for_job;
pub(crate) use store::Store;

/// The variable that names the store.
pub(crate) const STORE_VAR: &str = "LEASEHOLD_STORE";
/// The value of [`STORE_VAR`] if a run has set that to a store that nobody chose.
const IMPLICIT_VAR: &str = "LEASEHOLD_IMPLICIT_STORE";
/// The variable that names a file to read instead of `leasehold.toml`.
pub(crate) const CONFIG_VAR: &str = "LEASEHOLD_CONFIG";
/// Stands for a URL with a secret in a suggested command.
pub(crate) const STORE_PLACEHOLDER: &str = "STORE_URL";
/// The name of the user's own SQLite file, unless a configuration file defines it.
const LOCAL: &str = "local";
const SYSTEM_FILE: &str = "/etc/leasehold/config.toml";

/// The value of `--config`, which overrides [`CONFIG_VAR`].
pub(crate) static CONFIG_FLAG: OnceLock<String> = OnceLock::new();

/// Whether this process's command only reads, and therefore creates nothing.
pub(crate) static ONLY_READS: OnceLock<bool> = OnceLock::new();

pub(crate) fn only_reads() -> bool {
    ONLY_READS.get() == Some(&true)
}

/// Where to look: everything from outside, so that tests need no environment.
pub(crate) struct Surroundings {
    var: fn(&str) -> Option<OsString>,
    system_file: PathBuf,
    /// The working directory.
    directory: std::io::Result<PathBuf>,
    /// The user's home.
    home: Option<PathBuf>,
}

impl Surroundings {
    pub(crate) fn of_process() -> Self {
        Surroundings {
            var: |name| match CONFIG_FLAG.get() {
                Some(file) if name == CONFIG_VAR => Some(file.into()),
                _ => std::env::var_os(name),
            },
            system_file: PathBuf::from(SYSTEM_FILE),
            directory: std::env::current_dir(),
            // HOME, or the user's entry in passwd where that is not set, as git and ssh do: system services have none.
            home: std::env::home_dir(),
        }
    }

    /// The value of a variable, if it is set. The error never contains the value.
    pub(crate) fn text(&self, name: &str) -> Result<Option<String>, String> {
        match (self.var)(name).map(OsString::into_string).transpose() {
            Ok(Some(text)) if text.trim().is_empty() => Err(format!("{name} is empty")),
            Ok(text) => Ok(text),
            Err(_) => Err(format!("{name} is not valid UTF-8")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use leasehold::{MigrationUrl, StoreUrl};

    use super::file::Config;
    use super::*;

    fn surroundings(dir: &Path, var: fn(&str) -> Option<OsString>) -> Surroundings {
        Surroundings { var, system_file: dir.join("system.toml"), directory: Ok(dir.to_owned()), home: None }
    }

    fn none(_: &str) -> Option<OsString> {
        None
    }

    fn refused(text: &str) -> String {
        Config::default().take(text, Path::new("x.toml")).expect_err(text)
    }

    #[test]
    fn unknown_keys_and_wrong_types_are_refused() {
        assert!(refused("defualt = \"a\"").contains("did you mean \"default\"?"));
        assert!(refused("[stores.a]\nurll = \"x\"").contains("did you mean \"url\"?"));
        assert!(refused("[stores.a]").contains("no url"));
        assert!(refused("default = 7").contains("name of a store"));
        assert!(refused("stores = 7").contains("[stores.NAME]"));
        let broken = refused("\n[stores.a]\nurl = \"redis://u:hunter2@h");
        assert!(broken.contains("line 3") && !broken.contains("hunter2"), "{broken}");
    }

    #[test]
    fn later_files_win_key_by_key_and_flags_win_over_all() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("written");
        write(
            "system.toml",
            "default = \"a\"\n[stores.a]\nurl = \"memory://sys\"\n[stores.b]\nurl = \"memory://b\"",
        );
        write("leasehold.toml", "[stores.a]\nurl = \"memory://proj\"");
        let here = surroundings(dir.path(), none);
        assert_eq!(here.store(None).expect("there").text, "memory://proj");
        assert_eq!(here.store(Some("b")).expect("there").text, "memory://b");
        assert_eq!(here.store(Some("memory://c")).expect("there").text, "memory://c");
        let missing = here.store(Some("prod")).expect_err("not there");
        assert!(missing.message.contains("there are a, b"), "{}", missing.message);
        let secret = here.store(Some("hunter2")).expect_err("no name");
        assert!(!secret.message.contains("hunter2"), "{}", secret.message);
        let libpq = here.store(Some("host=h user=u dbname=d")).expect("converted");
        assert_eq!(libpq.for_job().as_deref(), Some("postgres://u@h/d"));
        let from_env = surroundings(dir.path(), |var| (var == STORE_VAR).then(|| "b".into()));
        assert_eq!(from_env.store(None).expect("there").name.as_deref(), Some("b"));
    }

    #[cfg(feature = "redis")]
    #[test]
    fn relative_paths_start_at_the_file_that_has_them() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = "[stores.a]\nurl = \"redis://:p%2B@h?password_file=pw&tls_ca=system\"\n[stores.m]\nurl = \"migrate:?from=sqlite:x.db&to=a\"";
        std::fs::write(dir.path().join("leasehold.toml"), text).expect("written");
        let below = surroundings(&dir.path().join("src/deep"), none);
        let url = below.store(Some("a")).expect("found").url;
        assert_eq!(url.param("password_file").map(Path::new), Some(&*dir.path().join("pw")));
        assert_eq!(url.param("tls_ca"), Some("system"));
        let both = MigrationUrl::of(&below.store(Some("m")).expect("found").url).expect("resolved");
        assert_eq!((both.from.file_path().expect("a file"), both.to), (dir.path().join("x.db"), url));
    }

    #[test]
    fn variables_are_put_in_and_never_shown() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = "[stores.a]\nurl = \"redis://u:${env:PW}@h\"\n[stores.b]\nurl = \"redis://${env:NOT}\"\n[stores.c]\nurl = \"x:${file:y}\"";
        std::fs::write(dir.path().join("leasehold.toml"), text).expect("written");
        let here = surroundings(dir.path(), |var| (var == "PW").then(|| "hunter2".into()));
        let store = here.store(Some("a")).expect("there");
        assert_eq!(store.text, "redis://u:hunter2@h");
        assert_eq!(store.for_job().as_deref(), Some("a"));
        assert!(here.store(Some("b")).expect_err("unset").message.contains("NOT is not set"));
        assert!(here.store(Some("c")).expect_err("unknown").message.contains("only ${env:NAME}"));
    }

    #[test]
    fn names_in_a_migration_url_are_resolved_and_kept_for_jobs() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = "[stores.old]\nurl = \"redis://:${env:PW}@h?db=1&namespace=a\"\n[stores.own]\nurl = \"migrate:?from=own&to=old\"";
        std::fs::write(dir.path().join("leasehold.toml"), text).expect("written");
        let here = surroundings(dir.path(), |var| (var == "PW").then(|| "p%2541".into()));
        for text in ["migrate:?from=old&to=etcd://e", "migrate:?id=0123456789abcdef&from=old&to=etcd://e"] {
            let store = here.store(Some(text)).expect(text);
            assert_eq!(store.url.param("from"), Some("redis://:p%2541@h?db=1&namespace=a"));
            assert_eq!(store.for_job().as_deref(), Some(text));
        }
        let missing = here.store(Some("migrate:?from=old&to=neww")).expect_err("no such name");
        assert!(missing.message.starts_with("`to` in the migration URL"), "{}", missing.message);
        assert!(MigrationUrl::of(&here.store(Some("own")).expect("resolved once").url).is_err());
    }

    #[cfg(all(feature = "postgres", feature = "redis"))]
    #[test]
    fn one_try_is_never_shorter_than_the_default_of_its_store() {
        let within = |text: &str, seconds| {
            let store = surroundings(Path::new("/absent"), none).store(Some(text)).expect(text);
            store.url_within(Duration::from_secs(seconds)).to_string()
        };
        assert_eq!(within("redis://h", 5), "redis://h");
        assert_eq!(within("redis://h", 10), "redis://h?connect_timeout=4000ms&op_timeout=4000ms");
        assert_eq!(within("postgres://h", 10), "postgres://h?op_timeout=4000ms");
        assert_eq!(
            within("postgres://h?op_timeout=1s", 20),
            "postgres://h?op_timeout=1s&connect_timeout=8000ms"
        );
        assert_eq!(within("memory://x", 20), "memory://x");
    }

    #[test]
    fn a_job_gets_an_absolute_url_without_secrets() {
        let store = |text: &str| Store {
            url: text.parse().expect("legal"),
            text: text.to_owned(),
            name: None,
            from_variable: false,
            is_implicit: false,
        };
        let cwd = std::env::current_dir().expect("a directory");
        let job = store("sqlite:a%20b.db?mode=rwc").for_job().expect("public");
        let back: StoreUrl = job.parse().expect("legal");
        assert_eq!(back.file_path().expect("a file"), cwd.join("a b.db"));
        assert!(job.ends_with("?mode=rwc"), "{job}");
        let role = "postgres://role@h/db?mode=advisory";
        assert_eq!(store(role).for_job().as_deref(), Some(role));
        let job = store("migrate:?from=sqlite:a.db&to=redis://u@h%3Fpassword_file=Cargo.toml").for_job();
        let back: StoreUrl = job.expect("public").parse().expect("legal");
        let [from, to] = [0, 1].map(|i| back.params()[i].1.parse::<StoreUrl>().expect("legal"));
        assert_eq!(from.file_path().expect("a file"), cwd.join("a.db"));
        assert_eq!(Path::new(&to.params()[0].1), cwd.join("Cargo.toml"));
        assert_eq!(store("redis://u:pw@h").for_job(), None);
        let job: StoreUrl =
            store("k8s://jobs?kubeconfig=Cargo.toml").for_job().expect("public").parse().expect("legal");
        assert_eq!(job.param("kubeconfig").map(Path::new), Some(&*cwd.join("Cargo.toml")));
        assert_eq!(store("s3://id:pw@bucket").for_job(), None);
        assert_eq!(store("sqlite:a.db?key=pw").for_job(), None);
        assert_eq!(store("memory://x").for_job().as_deref(), Some("memory://x"));
    }
}
