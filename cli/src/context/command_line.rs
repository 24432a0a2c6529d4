//! Keeps the secrets of store URLs out of the process list (I12).

use std::ffi::OsString;
use std::sync::LazyLock;

use crate::context::registry::registry;
use crate::output::report::write_line;

/// The options that take a store's URL.
const URL_OPTIONS: [&str; 3] = ["--store", "--from", "--to"];

/// The command line as it was given. After [`hide_secrets`], `std::env::args_os` returns what the process list shows.
pub(crate) static WORDS: LazyLock<Vec<OsString>> = LazyLock::new(|| std::env::args_os().collect());

/// Overwrites each URL that may have a secret. That includes the words of a job, which may call leasehold again.
pub(crate) fn hide_secrets() {
    let words: Vec<&str> = WORDS.iter().map(|word| word.to_str().unwrap_or("")).collect();
    let apart = words.array_windows().map(|[option, value]| (*option, *value));
    let joined = words.iter().filter_map(|word| word.split_once('='));
    for (option, value) in apart.chain(joined) {
        if URL_OPTIONS.contains(&option)
            && registry().parse(value).is_ok_and(|url| !url.is_public())
            && let Err(e) = crate::sys::overwrite_in_arguments(value.as_bytes())
        {
            write_line(&format!(
                "leasehold: warning: the URL of {option} stays visible in the process list ({e}): put it into LEASEHOLD_STORE or a configuration file"
            ));
        }
    }
}
