//! `leasehold watch`: who reads it sees each change, and a reader who leaves ends it.

#![cfg(feature = "sqlite")]

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use leasehold_testkit::Proc;

use crate::common::{self, Bench, SOON, field};

#[test]
fn changes_are_told_as_they_happen() {
    let bench = Bench::new();
    let holder = bench.start(&["old", "--", "sh", "-c", "echo up >up; sleep 60"]);
    bench.written("up");
    let mut watch =
        Proc::spawn(bench.program().args(["watch", "--every", "20ms", "-o", "json"]).stdout(Stdio::piped()))
            .expect("it starts");
    let mut lines = BufReader::new(watch.child_mut().stdout.take().expect("piped")).lines();
    let mut next = |event: &str, name: &str| {
        let line = lines.next().expect("it goes on").expect("text");
        assert_eq!(field(&line, "event").as_deref(), Some(event), "{line}");
        assert_eq!(field(&line, "name").as_deref(), Some(name), "{line}");
        field(&line, "token")
    };
    let token = next("held", "old");
    assert_eq!(token, Some(bench.token("old")));
    let job = bench.start(&["new", "--", "sh", "-c", "until [ -e go ]; do sleep 0.02; done"]);
    let token = next("granted", "new");
    assert_eq!(token, Some(bench.token("new")));
    std::fs::write(bench.scratch.join("go"), "").expect("written");
    assert_eq!(common::finish_started(job).code, 0);
    assert_eq!(next("ended", "new"), token);
    // Nobody reads any more, as behind `grep -m1`: that ends it, without another change.
    drop(lines);
    watch.wait(SOON, "nobody reads");
    drop(holder);
}
