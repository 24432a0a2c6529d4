//! `top` and `list` on a pseudo-terminal.

#![cfg(feature = "sqlite")]

use std::os::unix::process::ExitStatusExt;

use leasehold_testkit::{Proc, eventually};
use rustix::process::Signal;
use unicode_width::UnicodeWidthStr;

use crate::common::suggested;
use crate::common::terminal::Terminal;
use crate::common::top::{Frame, LEASEHOLD, frame, showing, top};
use crate::common::{Bench, SOON, finish_started};

const SMALL: (u16, u16) = (80, 24);
const LARGE: (u16, u16) = (132, 50);
const ENTERED: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEFT: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

fn acquire(bench: &Bench, name: &str, flags: &[&str]) {
    let ran = bench.ran(&[&["acquire", "--for", "72h"], flags, &["--", name]].concat());
    assert_eq!(ran.code, 0, "{ran:?}");
}

fn hold(bench: &Bench, name: &str, flags: &[&str]) -> Proc {
    let job = format!("echo up >{name}.up; exec sleep 600");
    let holder = bench.start(&[flags, &[name, "--", "sh", "-c", &job]].concat());
    bench.written(&format!("{name}.up"));
    holder
}

fn names(frame: &Frame) -> Vec<&str> {
    frame.rows().iter().map(|row| row[1]).collect()
}

#[test]
fn names_are_whole_and_every_row_is_within_reach_at_both_sizes() {
    let bench = Bench::new();
    let all: Vec<_> = (1001..=1025).map(|nth| format!("tenant/{nth}/nightly-sync")).collect();
    for name in &all {
        acquire(&bench, name, &["--owner", "a-worker-with-a-long-label@web-1.eu-west.example.com"]);
    }
    let terminal = top(bench, SMALL);
    let fits = |frame: &Frame, (columns, rows): (u16, u16)| {
        frame.lines.len() == usize::from(rows)
            && frame.lines.iter().all(|(_, it)| it.width() <= columns.into())
    };
    let small = showing(&terminal, "── 15 more below ─");
    assert!(fits(&small, SMALL) && names(&small) == all[..10], "{}", small.text());

    for (keys, at) in [("\x1b[B", 1), ("\x1b[6~", 11), ("\x1b[A", 10), ("\x1b[F", 24)] {
        terminal.type_in(keys);
        let moved = frame(&terminal, "the selection moves", |it| it.selected() == Some(&all[at]));
        assert!(moved.has(&format!("name      {}\n", all[at])), "{}", moved.text());
    }
    showing(&terminal, "── 15 more above ─");
    terminal.type_in("/T/102\n");
    assert_eq!(names(&showing(&terminal, "/T/102 (Esc clear)")), all[19..]);
    showing(&terminal, "19 hidden by the filter");
    terminal.type_in("\x1b");
    showing(&terminal, "15 more below");

    terminal.resize(LARGE);
    let large = frame(&terminal, "all rows are shown", |it| names(it) == all);
    assert!(fits(&large, LARGE) && !large.has("more") && large.has("HOLDER"), "{}", large.text());
    terminal.type_in("sss");
    showing(&terminal, "sort: waiting");
}

#[test]
fn the_longest_wait_comes_first_with_its_waiters_and_a_command_that_frees_it() {
    let bench = Bench::new();
    acquire(&bench, "a-freeze", &[]);
    let (hung, _busy) = (hold(&bench, "hung", &["--owner", "etl\u{202e}"]), hold(&bench, "busy", &[]));
    let mut waiters = Vec::new();
    for (name, label, nth) in
        [("hung", "first", 1), ("hung", "second", 2), ("busy", "x", 1), ("busy", "y", 2)]
    {
        waiters.push(bench.start(&["--owner", label, name, "true"]));
        bench.wait_for_waiters(&bench.url(), name, nth);
    }
    let mut terminal = top(bench, SMALL);
    let seen = frame(&terminal, "a renewal is seen, and the waiters have names", |it| {
        let parts = [
            "1. first, pid ",
            "2. second, pid ",
            "renewed   hung",
            "renewal   seen ",
            "progress  none published",
        ];
        names(it) == ["hung", "busy", "a-freeze"] && parts.iter().all(|part| it.has(part))
    });
    assert_eq!(seen.rows()[2][0], "detached");
    assert!(seen.has(r"holder    etl\u202e, pid "), "{}", seen.text());

    terminal.type_in("\n");
    assert!(terminal.shell.wait(SOON, "Enter ends it").success());
    let printed = eventually(SOON, "the row is printed", || {
        terminal.shown().split_once(LEFT).map(|it| it.1.to_owned()).filter(|it| it.ends_with("leases.db\r\n"))
    });
    let ran = suggested::paste(&terminal.bench, suggested::first(&printed));
    assert!(ran.stdout.contains("stays taken"), "{ran:?}");
    assert_eq!(finish_started(hung).code, 76);
}

#[test]
fn the_command_on_the_screen_releases_a_detached_lease_with_an_awkward_name() {
    let (bench, name) = (Bench::new(), "-it's the $YEAR-end freeze #1 of all deployments");
    acquire(&bench, name, &[]);
    // Wide enough for the store's path, wherever temporary files are.
    let columns = u16::try_from(bench.url().len() + 24).expect("a path").max(80);
    let terminal = top(bench, (columns, 24));
    let text = showing(&terminal, "to free   leasehold").text();
    let command = text.split_once("to free").and_then(|it| it.1.split("\n\n").next()).expect("shown");
    assert!(command.contains(" \\\n") && text.contains(r"detached  '-it'\''s the $YEAR"), "{text}");
    suggested::paste(&terminal.bench, command);
    assert!(showing(&terminal, "0 held").rows().is_empty());
}

#[test]
fn progress_is_shown_only_for_the_holder_that_published_it() {
    let bench = Bench::new();
    let job = "echo >&9; until [ -e go ]; do sleep 0.1; done; echo >&9; until [ -e end ]; do sleep 0.1; done";
    let first = bench.start(&["--progress-every", "100s", "--progress-fd", "9", "j", "--", "sh", "-c", job]);
    let terminal = top(bench, LARGE);
    showing(&terminal, "last published: 1");
    std::fs::write(terminal.bench.path("go"), "").expect("written");
    assert!(showing(&terminal, "last published: 2").has("progress  seen to change "));
    std::fs::write(terminal.bench.path("end"), "").expect("written");
    assert_eq!(finish_started(first).code, 0);
    let _second = hold(&terminal.bench, "j", &[]);
    showing(&terminal, "progress  none published");
}

#[test]
fn every_exit_restores_the_terminal() {
    let exits = [
        ("q", None),
        ("\n", None),
        ("\x03", Some(Signal::INT)),
        ("", Some(Signal::TERM)),
        ("", Some(Signal::HUP)),
    ];
    for (keys, signal) in exits {
        let mut terminal = top(Bench::new(), SMALL);
        showing(&terminal, "0 held");
        eventually(SOON, "it reads single keys", || (!terminal.is_cooked()).then_some(()));
        match signal.filter(|_| keys.is_empty()) {
            Some(signal) => assert!(terminal.shell.signal(signal)),
            None => terminal.type_in(keys),
        }
        let status = terminal.shell.wait(SOON, "it ends");
        assert_eq!((status.success(), status.signal()), (signal.is_none(), signal.map(Signal::as_raw)));
        terminal.until("the screen is left", |shown| shown.ends_with(LEFT));
        assert!(terminal.is_cooked(), "after {keys:?} {signal:?}");
    }
}

#[test]
fn an_incomplete_escape_sequence_does_not_freeze_the_screen() {
    let terminal = top(Bench::new(), SMALL);
    eventually(SOON, "it reads single keys", || (!terminal.is_cooked()).then_some(()));
    terminal.type_in("\x1b[");
    acquire(&terminal.bench, "later", &[]);
    showing(&terminal, "1 held");
}

#[test]
fn closing_the_window_ends_it() {
    let mut terminal = top(Bench::new(), SMALL);
    eventually(SOON, "it reads single keys", || (!terminal.is_cooked()).then_some(()));
    terminal.hang_up();
    assert_eq!(terminal.shell.wait(SOON, "it ends").signal(), Some(Signal::HUP.as_raw()));
}

#[test]
fn a_suspended_top_gives_the_screen_back_and_continues() {
    let terminal = Terminal::new();
    terminal.type_in("$L top\n");
    showing(&terminal, "0 held");
    terminal.type_in("\x1a");
    terminal.prompts(2);
    assert!(terminal.shown().contains(LEFT));
    terminal.type_in("fg\n");
    terminal.until("it draws again", |shown| shown.matches(ENTERED).count() == 2);
    terminal.type_in("q");
    terminal.prompts(3);
    terminal.assert_code(0);
}

#[test]
fn list_fits_a_terminal_and_keeps_names_whole() {
    let (bench, long) = (Bench::new(), format!("{}end", "long/".repeat(12)));
    for name in ["tenant/1001/sync", &long] {
        acquire(&bench, name, &["--owner", &"owner".repeat(9), "--reason", "the freeze at the year's end"]);
    }
    let piped = bench.ran(&["list"]).stdout;
    assert!(piped.lines().count() == 3 && piped.contains(&"owner".repeat(9)), "{piped}");
    let terminal = Terminal::on(bench, &[LEASEHOLD, "list"], SMALL);
    terminal.wait_for("NOTE.\r\n");
    let shown = terminal.shown();
    assert!(shown.lines().all(|line| line.width() <= 80), "{shown}");
    assert!(
        ["tenant/1001/sync ", &long, "WAITING", "-o wide"].iter().all(|it| shown.contains(it)),
        "{shown}"
    );
}
