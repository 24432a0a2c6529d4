//! The example of a leader, as two real processes.
#![cfg(feature = "sqlite")]

use std::process::{Command, Output, Stdio};
use std::thread;

use crate::example::example;

const TERMS: usize = 3;

/// The tokens of the terms that one process led, each led to its end.
fn tokens(output: &Output) -> Vec<u64> {
    let text = String::from_utf8_lossy(&output.stdout);
    let of = |word| -> Vec<u64> {
        text.lines().filter_map(|line| line.strip_prefix(word)?.parse().ok()).collect()
    };
    let led = of("leading with token ");
    assert_eq!(led, of("resigned with token "), "{text}");
    led
}

/// Two processes stand for leader again and again: both come to lead in turns, and each term has a token larger than
/// the term before it.
#[test]
fn two_processes_lead_in_turns() {
    let dir = tempfile::tempdir().expect("a directory");
    let url = format!("sqlite://{}/leases.db", dir.path().display());
    let terms = TERMS.to_string();
    let run = || {
        let child = Command::new(example("leader")).args([&url, &terms]).stdout(Stdio::piped()).spawn();
        let child = child.expect("the example runs");
        thread::spawn(move || child.wait_with_output().expect("an end"))
    };
    let (a, b) = (run(), run());
    let (a, b) = (a.join().expect("an end"), b.join().expect("an end"));
    assert!(a.status.success() && b.status.success(), "{a:?} {b:?}");
    let mut led: Vec<(u64, char)> = tokens(&a).into_iter().map(|token| (token, 'a')).collect();
    led.extend(tokens(&b).into_iter().map(|token| (token, 'b')));
    led.sort_unstable();
    assert!(led.windows(2).all(|terms| terms[0].0 < terms[1].0), "{led:?}");
    assert_eq!(led.len(), 2 * TERMS, "{led:?}");
    // One after the other would be one change; who resigns lets the other lead.
    let changes = led.windows(2).filter(|terms| terms[0].1 != terms[1].1).count();
    println!("{led:?}: {changes} changes");
    assert!(changes >= 2, "one of them led again and again while the other waited: {led:?}");
}
