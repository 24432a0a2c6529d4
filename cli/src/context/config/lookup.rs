//! Chooses the store from the flag, the variable and the configuration.

use std::sync::Once;

use leasehold::StoreUrl;

use super::file::{Config, suggestion};
use super::paths::{could_make_dir, make_private_dir};
use super::store::{canonical, migration_text, relative_to, sqlite_url};
use super::{IMPLICIT_VAR, LOCAL, STORE_PLACEHOLDER, STORE_VAR, Store, Surroundings, only_reads};
use crate::output::exit::Failure;
use crate::output::report::write_line;

impl Surroundings {
    /// Chooses the store. `flag` is what `--store` said.
    pub(crate) fn store(&self, flag: Option<&str>) -> Result<Store, Failure> {
        if let Some(text) = flag {
            return self.with_names_resolved(self.url_or_name(text.to_owned(), "--store")?);
        }
        let variable = self.text(STORE_VAR).map_err(|why| {
            Failure::config(format_args!("{why}: set it to the store's URL or name, or unset it"))
        })?;
        if let Some(text) = variable {
            let is_implicit = (self.var)(IMPLICIT_VAR).is_some_and(|implicit| implicit == *text);
            return self.with_names_resolved(Store { is_implicit, ..self.url_or_name(text, STORE_VAR)? });
        }
        // A default would be another store: its fence accepts any token, and it grants the name a second time.
        let is_set = |name| (self.var)(name).is_some_and(|value| !value.is_empty());
        if is_set("LEASEHOLD_HELD") || is_set("LEASEHOLD_OVERRUN") {
            return Err(Failure::config(
                "`leasehold run` started this command, but LEASEHOLD_STORE is not set, so its store is unknown. `leasehold run` does not pass on a --store URL that contains a password: put the URL into LEASEHOLD_STORE or a configuration file, or use password_file",
            ));
        }
        let config = self.config()?;
        match (&config.default, &config.last_file) {
            (Some((name, file)), _) => self.with_names_resolved(self.named(
                &config,
                name,
                &format!("default in {}", file.display()),
            )?),
            (None, Some(file)) => Err(Failure::config(format_args!(
                "{} sets no default store: put `default = \"NAME\"` at its top, or give --store or {STORE_VAR}. The name {LOCAL:?} selects this user's own SQLite file",
                file.display()
            ))),
            (None, None) => {
                let store = self.own_file()?;
                if only_reads() {
                    name_default(&store.url);
                }
                Ok(Store { is_implicit: true, ..store })
            }
        }
    }

    /// The store that `text` names. `origin` says where the text came from, for errors.
    pub(crate) fn url_or_name(&self, text: String, origin: &str) -> Result<Store, Failure> {
        if text.contains(':') {
            return self.parse(text, None, origin);
        }
        let config = self.config()?;
        if text.contains('=') && !config.stores.contains_key(&text) {
            return self.parse(text, None, origin);
        }
        self.named(&config, &text, origin)
    }

    /// The names of the stores that the configuration files define.
    pub(crate) fn store_names(&self) -> Vec<String> {
        self.config().map(|config| config.stores.into_keys().collect()).unwrap_or_default()
    }

    /// Replaces the store names in a migration URL by their URLs.
    fn with_names_resolved(&self, store: Store) -> Result<Store, Failure> {
        let is_name = |key| store.url.param(key).is_some_and(|value| !value.contains([':', '=']));
        if store.url.scheme() != "migrate" || !(is_name("from") || is_name("to")) {
            return Ok(store);
        }
        let [from, to] = ["from", "to"].map(|key| {
            let text = store.url.param(key).unwrap_or_default().to_owned();
            self.url_or_name(text, &format!("`{key}` in the migration URL"))
        });
        let (from, to) = (from?, to?);
        let with_names =
            from.for_others().zip(to.for_others()).map(|(from, to)| migration_text(&store.url, &from, &to));
        let resolved =
            self.parse(migration_text(&store.url, &from.text, &to.text), None, "the migration URL")?;
        Ok(Store { name: store.name.or(with_names), from_variable: store.from_variable, ..resolved })
    }

    fn parse(&self, text: String, name: Option<String>, origin: &str) -> Result<Store, Failure> {
        let invalid = |e| Failure::config(format_args!("{origin}: {e}"));
        let (text, url) = canonical(&text).map_err(invalid)?;
        Ok(Store { url, text, name, from_variable: origin == STORE_VAR, is_implicit: false })
    }

    fn named(&self, config: &Config, name: &str, origin: &str) -> Result<Store, Failure> {
        let from_variable = origin == STORE_VAR;
        let Some((url, file)) = config.stores.get(name) else {
            if name == LOCAL {
                return Ok(Store { from_variable, ..self.own_file()? });
            }
            if ["SOURCE_URL", "TARGET_URL", STORE_PLACEHOLDER].contains(&name) {
                return Err(Failure::config(format_args!(
                    "{origin}: replace the placeholder {name} with the store's URL or name"
                )));
            }
            let known: Vec<&str> = config.stores.keys().map(String::as_str).collect();
            let meant = suggestion(name, &[&known[..], &[LOCAL]].concat());
            let there = match known.as_slice() {
                [] => "no configuration file defines any".to_owned(),
                known => format!("there are {}", known.join(", ")),
            };
            // The value is not repeated: it may be a secret that was put into the wrong variable.
            return Err(Failure::config(format_args!(
                "{origin}: no store has this name{meant}: {there}. A URL has a scheme and a colon, as sqlite:///var/lib/leases.db"
            )));
        };
        let origin = format!("stores.{name}.url in {}", file.display());
        let text = self.expand(url).map_err(|e| Failure::config(format_args!("{origin}: {e}")))?;
        // Otherwise each link to the file would have a database of its own.
        let target = file.canonicalize().ok().filter(|_| file.is_symlink());
        let text = relative_to(text, target.as_ref().unwrap_or(file).parent().unwrap_or(file));
        let store = self.parse(text, Some(name.to_owned()), &origin)?;
        Ok(Store { from_variable, ..store })
    }

    /// The user's own store: a file under the state directory.
    fn own_file(&self) -> Result<Store, Failure> {
        if !cfg!(feature = "sqlite") {
            return Err(Failure::config(
                "this build has no SQLite for a local store: put a URL into --store or LEASEHOLD_STORE",
            ));
        }
        let state = self.dir("XDG_STATE_HOME", ".local/state").ok_or_else(|| {
            Failure::config("there is no home directory to keep a local store in (HOME is not set, and the user has no entry in passwd): put a URL into --store or LEASEHOLD_STORE")
        })?;
        let dir = state.join("leasehold");
        let made = if only_reads() { could_make_dir(&dir) } else { make_private_dir(&dir) };
        made.map_err(|e| {
            Failure::config(format_args!("cannot create {} for the default store: {e}", dir.display()))
        })?;
        self.parse(sqlite_url(&dir.join("leases.db")), None, "the default store")
    }
}

/// Under sudo or cron, "nobody holds it" could otherwise pass for an answer about the fleet's store.
fn name_default(url: &StoreUrl) {
    static NAMED: Once = Once::new();
    NAMED.call_once(|| {
        write_line(&format!(
            "leasehold: reading this user's default store, {url}. Choose another with --store or {STORE_VAR}"
        ));
    });
}
