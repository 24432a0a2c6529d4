//! Tests that this machine cannot run.
//!
//! A test that returns when something is missing passes, and nobody sees that it looked at nothing. So it says what
//! it needs ([`needs!`](crate::needs)): where that is missing, the test is skipped in a line of its own, which the test
//! command counts, if it stands in the checked-in list `dev/testkit/skips.txt`; if it does not, it fails.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

/// Each line names a need and a test, `root cli/tests/it/reach.rs::name`; `#` begins a comment.
const LIST: &str = include_str!("../skips.txt");

/// What a machine may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The test's process is root and may make namespaces and mounts, which root in a container often may not.
    Root,
    /// A process that is killed by a signal leaves a core file in its folder.
    CoreFiles,
    /// Prometheus and its tools are installed. Only what watches leases needs them.
    Prometheus,
}

impl Need {
    /// As the list and the message have it.
    pub const fn word(self) -> &'static str {
        match self {
            Need::Root => "root",
            Need::CoreFiles => "core-files",
            Need::Prometheus => "prometheus",
        }
    }

    fn is_met(self) -> bool {
        match self {
            Need::Root => {
                rustix::process::geteuid().is_root() && succeeds(&["unshare", "--mount", "--net", "true"])
            }
            Need::CoreFiles => leaves_core_files(),
            Need::Prometheus => {
                ["prometheus", "promtool"].into_iter().all(|tool| succeeds(&[tool, "--version"]))
            }
        }
    }
}

fn succeeds(words: &[&str]) -> bool {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

fn leaves_core_files() -> bool {
    let scratch = crate::Scratch::new();
    let mut command = Command::new("prlimit");
    command.args(["--core=unlimited", "sh", "-c", "kill -ABRT $$"]).current_dir(scratch.path());
    let status = command.stdin(Stdio::null()).stderr(Stdio::null()).status();
    assert!(status.is_ok(), "prlimit (util-linux) is installed");
    let files = std::fs::read_dir(scratch.path()).expect("own folder");
    files.flatten().any(|file| file.file_name().to_string_lossy().starts_with("core"))
}

/// Whether the test may go on; see [`needs!`](crate::needs), which calls it.
///
/// # Panics
/// When the need is not met and the test is not listed with it.
#[track_caller]
pub fn may_run(need: Need, file: &str, function: &str) -> bool {
    if need.is_met() {
        return true;
    }
    let test = name(file, function);
    let word = need.word();
    assert!(
        is_listed(LIST, word, &test),
        "this test needs {word}, which is missing here; whoever may do without it adds the line \
         \"{word} {test}\" to dev/testkit/skips.txt"
    );
    // Past the test's captured output: a skip is always seen, and on a line of its own.
    let _ = std::io::stderr().write_all(format!("\nSKIPPED {test}: needs {word}\n").as_bytes());
    false
}

/// `cli/tests/it/reach.rs::name`: the source file as the compiler names it, and the last part of the function's path.
fn name(file: &str, function: &str) -> String {
    let function = function.trim_end_matches("::here").trim_end_matches("::{{closure}}");
    let function = function.rsplit("::").next().unwrap_or(function);
    format!("{}::{function}", Path::new(file).display())
}

fn is_listed(list: &str, word: &str, test: &str) -> bool {
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    let matches =
        |listed: &str| listed.strip_suffix('*').map_or(listed == test, |file| test.starts_with(file));
    lines.filter_map(|line| line.split_once(' ')).any(|(need, listed)| need == word && matches(listed))
}

/// Ends a test early, and says so, where the machine lacks what it needs: `needs!(Root)`.
#[macro_export]
macro_rules! needs {
    ($need:ident) => {
        fn here() {}
        if !$crate::may_run($crate::Need::$need, file!(), ::std::any::type_name_of_val(&here)) {
            return;
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_listed_with_its_need_may_be_skipped() {
        let list = "# why\nroot cli/tests/a.rs::one\n";
        assert!(is_listed(list, "root", "cli/tests/a.rs::one"));
        assert!(!is_listed(list, "core-files", "cli/tests/a.rs::one"));
        assert!(!is_listed(list, "root", "cli/tests/a.rs::on"));
        assert!(!is_listed(list, "#", "why"));
        assert!(
            is_listed("root a.rs::*", "root", "a.rs::one") && !is_listed("root a.rs::*", "root", "b.rs::one")
        );
    }

    #[test]
    fn a_test_is_named_by_file_and_function() {
        assert_eq!(name("cli/tests/a.rs", "a::one::here"), "cli/tests/a.rs::one");
        assert_eq!(name("cli/tests/a.rs", "a::inner::one::{{closure}}::here"), "cli/tests/a.rs::one");
    }

    #[test]
    fn whoever_is_not_listed_fails_where_something_is_missing() {
        let need = if Need::Root.is_met() { Need::CoreFiles } else { Need::Root };
        if need.is_met() {
            // Root, with core files: nothing is missing, and everything goes on.
            assert!(may_run(need, "nowhere.rs", "nothing::here"));
            return;
        }
        let refused = std::panic::catch_unwind(|| may_run(need, "nowhere.rs", "nothing::here"));
        let message = refused.expect_err("it is not listed");
        assert!(message.downcast_ref::<String>().is_some_and(|m| m.contains("dev/testkit/skips.txt")));
    }
}
