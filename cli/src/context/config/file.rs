//! The content of the configuration files.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use leasehold::did_you_mean;
use rustix::fs::{Mode, OFlags};

use super::Surroundings;
use super::paths::ConfigFile;
use super::trust::refuse_foreign;
use crate::context::toml_file;
use crate::output::excerpt::excerpt;
use crate::output::exit::Failure;
use crate::output::usage::redacted;

#[derive(Debug, Default)]
pub(super) struct Config {
    pub(super) default: Option<(String, PathBuf)>,
    pub(super) stores: BTreeMap<String, (String, PathBuf)>,
    /// The last file that was read.
    pub(super) last_file: Option<PathBuf>,
}

impl Surroundings {
    pub(super) fn config(&self) -> Result<Config, Failure> {
        let mut config = Config::default();
        for ConfigFile { path, is_trusted } in self.files()? {
            let wrong = |e: &dyn std::fmt::Display| Failure::config(format_args!("{}: {e}", path.display()));
            // Opening a pipe would otherwise block.
            let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
            let file = File::from(rustix::fs::open(&path, flags, Mode::empty()).map_err(|e| wrong(&e))?);
            if !file.metadata().is_ok_and(|meta| meta.is_file()) {
                return Err(wrong(&"it is not a regular file"));
            }
            if !is_trusted {
                refuse_foreign(&path, &file).map_err(|e| wrong(&e))?;
            }
            let text = toml_file::read_open(file).map_err(|e| wrong(&e))?;
            config.take(&text, &path).map_err(|e| wrong(&e))?;
        }
        Ok(config)
    }

    /// Replaces every `${env:NAME}`. Errors name variables, never values.
    pub(super) fn expand(&self, text: &str) -> Result<String, String> {
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(start) = rest.find("${") {
            out.push_str(&rest[..start]);
            let end = rest[start..].find('}').ok_or("a ${ is not closed")? + start;
            let name = rest[start + 2..end].strip_prefix("env:").ok_or("only ${env:NAME} is known")?;
            out.push_str(&self.text(name)?.ok_or_else(|| format!("the variable {name} is not set"))?);
            rest = &rest[end + 1..];
        }
        out.push_str(rest);
        Ok(out)
    }
}

impl Config {
    /// Takes one file over what came before.
    pub(super) fn take(&mut self, text: &str, file: &Path) -> Result<(), String> {
        let table: toml::Table =
            text.parse().map_err(|e| format!("invalid TOML at {}", toml_file::describe(&e, text)))?;
        self.last_file = Some(file.to_owned());
        for (key, value) in table {
            match (key.as_str(), value) {
                ("default", toml::Value::String(name)) => self.default = Some((name, file.to_owned())),
                ("stores", toml::Value::Table(stores)) => {
                    for (name, store) in stores {
                        let url = store_url(&name, store)?;
                        self.stores.insert(name, (url, file.to_owned()));
                    }
                }
                ("default", _) => return Err("`default` must be the name of a store, in quotes".to_owned()),
                ("stores", _) => return Err("`stores` must be tables: [stores.NAME]".to_owned()),
                (other, _) => return Err(unknown_key(other, &["default", "stores"])),
            }
        }
        Ok(())
    }
}

fn store_url(name: &str, store: toml::Value) -> Result<String, String> {
    let toml::Value::Table(store) = store else {
        return Err(format!("[stores.{name}] must be a table with a url"));
    };
    let mut url = None;
    for (key, value) in store {
        match (key.as_str(), value) {
            ("url", toml::Value::String(text)) => url = Some(text),
            ("url", _) => return Err(format!("stores.{name}.url must be a string")),
            (other, _) => return Err(format!("[stores.{name}]: {}", unknown_key(other, &["url"]))),
        }
    }
    url.ok_or_else(|| format!("[stores.{name}] has no url"))
}

fn unknown_key(key: &str, known: &[&str]) -> String {
    format!(
        "unknown key {:?}{}: known are {}",
        excerpt(redacted(key)),
        suggestion(key, known),
        known.join(", ")
    )
}

pub(super) fn suggestion(word: &str, known: &[&str]) -> String {
    did_you_mean(word, known.iter().copied())
        .map_or_else(String::new, |word| format!(" (did you mean {word:?}?)"))
}
