//! Tests that start their own test binary again.
//!
//! libtest exits with 0 when `--exact` matches nothing, so names are derived from the module path and never written out.

use std::process::{Command, Stdio};

use crate::Scratch;

/// Set for the child of [`own_process!`](crate::own_process): the file that proves that the test began.
const BEGAN: &str = "LEASEHOLD_TEST_OWN_PROCESS";

/// The name under which libtest knows the item at `path`, which begins with the crate's name.
pub fn libtest_name(path: &str) -> &str {
    let path = path.trim_end_matches("::here").trim_end_matches("::{{closure}}");
    path.split_once("::").map_or(path, |(_, name)| name)
}

/// The libtest name of a test in the calling module: `test_name!("child")`.
#[macro_export]
macro_rules! test_name {
    ($function:literal) => {
        $crate::libtest_name(concat!(module_path!(), "::", $function))
    };
}

/// Runs the rest of the calling test in a process of its own: for tests that install a global subscriber or recorder,
/// or count threads and descriptors.
#[macro_export]
macro_rules! own_process {
    () => {{
        fn here() {}
        if !$crate::is_own_process(::std::any::type_name_of_val(&here)) {
            return;
        }
    }};
}

/// True in the child. The parent runs the child to its end and gets false.
///
/// # Panics
/// When the test fails in the child, or the child did not run it.
#[track_caller]
pub fn is_own_process(function: &str) -> bool {
    if let Some(began) = std::env::var_os(BEGAN) {
        std::fs::write(began, "").expect("the parent's directory");
        return true;
    }
    let (name, scratch) = (libtest_name(function), Scratch::new());
    let output = Command::new(std::env::current_exe().expect("this test binary"))
        .args(["--exact", name, "--include-ignored", "--nocapture"])
        .env(BEGAN, scratch.join("began"))
        .stdin(Stdio::null())
        .output()
        .expect("this test binary starts");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    // The child's summary line would count the test twice.
    stdout.lines().filter(|line| !line.starts_with("test ")).for_each(|line| println!("{line}"));
    assert!(output.status.success(), "{name} failed in its own process:\n{stderr}");
    assert!(scratch.join("began").exists(), "no test is named {name}");
    false
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_are_those_of_libtest() {
        assert_eq!(test_name!("child"), "reexec::tests::child");
        assert_eq!(super::libtest_name("it::events::one::{{closure}}::here"), "events::one");
    }

    #[test]
    #[should_panic(expected = "failed in its own process")]
    fn a_failure_in_the_child_fails_the_parent() {
        own_process!();
        std::process::exit(3);
    }

    #[test]
    #[should_panic(expected = "no test is named")]
    fn a_name_that_matches_no_test_fails() {
        super::is_own_process("it::no_such_test");
    }
}
