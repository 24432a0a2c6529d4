//! What users type, paste and save: flags, connection strings and files.

#![cfg(feature = "sqlite")]

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::common::{Bench, SOON, finish};

#[test]
fn two_spellings_of_a_store_exclude_each_other() {
    let bench = Bench::new();
    let file = bench.path("leases.db");
    for pasted in [format!(" 'jdbc:sqlite:{file}'\n"), format!("sqlite+pysqlite:///{file}")] {
        let inner = [env!("CARGO_BIN_EXE_leasehold"), "--store", &pasted, "run", "-n", "j", "--", "true"];
        let ran = bench.ran(&[&["run", "j", "--"], &inner[..]].concat());
        assert_eq!(ran.code, 75, "{pasted}: {ran:?}");
    }
}

#[test]
fn usage_errors_do_not_repeat_a_connection_string() {
    let bench = Bench::new();
    let url = "redis://u:hunter2@h";
    for args in [
        &[url, "list"][..],
        &["--store", "host=h", "password=hunter2", "list"],
        &["inspect", "j", url],
        &["list", "-o", url],
        &["run", "--ttl", url, "j", "true"],
        &["run", "-E", url, "j", "true"],
        &["check", "j", "--token", url],
        &["run", "--stor=redis://u:hunter2@h", "j", "true"],
        &["explain", url],
        &["--store", "hunter2", "list"],
    ] {
        let ran = bench.ran(args);
        assert!(matches!(ran.code, 64 | 78) && !ran.stderr.contains("hunter2"), "{args:?}: {ran:?}");
    }
}

#[test]
fn doctor_leads_with_its_verdict() {
    let bench = Bench::new();
    let ran = bench.ran(&["doctor"]);
    // A busy machine causes a warning about latency.
    let verdict = if ran.code == 0 { "No problems found" } else { "The store is usable, with warnings." };
    assert!(ran.stdout.starts_with(verdict) && ran.stdout.contains("round trips: "), "{ran:?}");
    let ran = bench.ran(&["doctor", "--store", "sqlite:leases.db?bsuy_timeout=1s"]);
    let start = "The store is not usable as configured.\n\nLH001 error: ";
    assert!(ran.code == 2 && ran.stdout.starts_with(start), "{ran:?}");
}

#[test]
fn migrate_names_its_flag_as_the_manual_does_and_keeps_the_other_name() {
    let bench = Bench::new();
    let help = bench.ran(&["migrate", "-h"]).stdout;
    assert!(help.lines().any(|line| line.trim_start().starts_with("--over-unmigrated")), "{help}");
    for flag in ["--over-unmigrated", "--over-strangers"] {
        // An unknown flag is refused before -h is read.
        assert_eq!(bench.ran(&["migrate", "finish", flag, "-h"]).code, 0, "{flag}");
    }
}

#[test]
fn usage_errors_quote_only_the_start_of_a_long_value() {
    let bench = Bench::new();
    let text = "é".repeat(5_000);
    let long = text.as_str();
    for args in [
        &[long][..],
        &["run", long, "true"],
        &["run", "--ttl", long, "j", "true"],
        &["run", "--once-for", long, "j", "true"],
        &["revoke", "j", "--reason", long],
        &["inspect", "j", long],
        &["list", "-o", long],
        &["explain", long],
        &["conformance", "--filter", long],
    ] {
        let ran = bench.ran(args);
        assert!(ran.code == 64 && ran.stderr.contains("é…") && ran.stderr.len() < 2_000, "{ran:?}");
    }
}

#[test]
fn failures_shorten_only_oversized_words() {
    let bench = Bench::new();
    let text = "é".repeat(5_000);
    let long = text.as_str();
    for args in [&["run", "j", "--", long][..], &["run", "--history", long, "j", "--", "true"]] {
        let ran = bench.ran(args);
        assert!(ran.code != 0 && ran.stderr.contains("é…") && ran.stderr.len() < 2_000, "{ran:?}");
    }
    let ran = bench.ran(&["doctor", "--store", &format!("sqlite:{}", "x".repeat(3_000))]);
    assert!(ran.code == 2 && ran.stdout.contains("x…") && ran.stdout.len() < 2_000, "{ran:?}");
    let path = "/missing".repeat(60);
    let ran = bench.ran(&["run", "j", "--", path.as_str()]);
    assert!(ran.code == 127 && ran.stderr.contains(path.as_str()), "{ran:?}");
}

#[test]
fn json_has_two_spellings() {
    let bench = Bench::new();
    assert_eq!(bench.ran(&["run", "--history", "auto", "j", "--", "true"]).code, 0);
    for flag in [&["--json"][..], &["-o", "json"]] {
        for command in [&["list"][..], &["inspect", "j"], &["history", "j"], &["doctor"]] {
            let ran = bench.ran(&[command, flag].concat());
            assert!(serde_json::from_str::<serde_json::Value>(&ran.stdout).is_ok(), "{command:?}: {ran:?}");
        }
        let ran = bench.ran(&[&["run"], flag, &["j", "--", "true"]].concat());
        assert!(ran.stderr.contains("\"event\":\"granted\""), "{ran:?}");
    }
    assert!(bench.ran(&["history", "j", "-o", "text"]).stdout.starts_with("SINCE"));
    for command in ["watch", "supervise", "migrate", "conformance"] {
        let help = bench.ran(&[command, "-h"]).stdout;
        assert!(help.contains("--json") && help.contains("-o, --output"), "{help}");
    }
}

#[test]
fn common_mistakes_get_a_hint() {
    let bench = Bench::new();
    for (args, code, hint) in [
        (&["unlock", "j"][..], 64, "revoke --force"),
        (&["lock", "j"], 64, "leasehold run NAME"),
        (&["explain", "nothing"], 64, "unknown topic \"nothing\". Give an exit code"),
        (&["run", "j", "echo hi"], 127, "use -c"),
        (&["run", "–n", "true"], 0, "typographic dash"),
        (&["run", "-x", "j ", "true"], 64, "remove the white space"),
        (&["run", "--min-hold", "5M", "j", "true"], 64, "ambiguous"),
        (&["supervise", "/dev/zero"], 78, "the limit is 1 MiB"),
    ] {
        let ran = bench.ran(args);
        assert!(ran.code == code && ran.stderr.contains(hint), "{args:?}: {ran:?}");
    }
}

#[test]
fn the_config_flag_names_a_file_that_may_have_a_byte_order_mark() {
    let bench = Bench::new();
    let text = "\u{feff}default = \"a\"\r\n[stores.a]\r\nurl = \"sqlite:chosen.db\"\r\n";
    std::fs::write(bench.path("other.toml"), text).expect("written");
    let job = ["--config", "other.toml", "run", "j", "--", "printenv", "LEASEHOLD_STORE"];
    let ran = finish(bench.program_without_store().args(job));
    assert_eq!(
        (ran.code, ran.stdout.trim()),
        (0, &*format!("sqlite://{}", bench.path("chosen.db"))),
        "{ran:?}"
    );
}

#[test]
fn a_pasted_file_is_refused_with_its_cause() {
    let bench = Bench::new();
    for (text, command, cause) in [
        ("default =\u{a0}\"a\"", "list --config pasted", "special space (U+00A0)"),
        ("```toml\ndefault = \"a\"\n```", "list --config pasted", "Markdown code fence"),
        ("[[rule]]\nprefix = \"\"\ngrants_at_most = \"10\"", "supervise pasted", "number without quotes"),
    ] {
        std::fs::write(bench.path("pasted"), text).expect("written");
        let ran = finish(bench.program_without_store().args(command.split(' ')));
        assert!(ran.code == 78 && ran.stderr.contains(cause), "{text}: {ran:?}");
    }
}

#[test]
fn idle_connections_do_not_block_a_scrape() {
    let bench = Bench::new();
    let port = leasehold_testkit::Port::pick().expect("a port");
    let listen = port.number().to_string();
    let mut run = bench.start(&["--metrics-listen", &listen, "j", "--", "sh", "-c", "echo up >up; sleep 60"]);
    bench.written("up");
    let connect = || TcpStream::connect(("127.0.0.1", port.number())).expect("it listens");
    // More than the server keeps open. Served in turn, they would take minutes to time out.
    let idle: Vec<TcpStream> = (0..50).map(|_| connect()).collect();
    let (mut scrape, mut page) = (connect(), String::new());
    scrape.set_read_timeout(Some(SOON)).expect("a socket");
    scrape.write_all(b"GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n").expect("sent");
    scrape.read_to_string(&mut page).expect("a response");
    assert!(page.starts_with("HTTP/1.1 200") && page.contains("leasehold_held"), "{page}");
    drop(idle);
    run.kill_all();
}

#[test]
fn short_help_has_headings_and_examples_but_no_exit_codes() {
    let bench = Bench::new();
    for (args, heading) in [(&["-h"][..], "Observe leases:"), (&["run", "-h"], "Stopping the command:")] {
        let help = bench.ran(args).stdout;
        assert!(
            help.contains(heading) && help.contains("Examples:") && !help.contains("Exit codes"),
            "{help}"
        );
    }
}

#[test]
fn completions_and_man_pages_are_generated() {
    let bench = Bench::new();
    for shell in ["bash", "zsh", "fish"] {
        let ran = bench.ran(&["completions", shell]);
        assert!(ran.code == 0 && ran.stdout.contains("max-hold"), "{shell}: {}", ran.stderr);
    }
    assert!(bench.ran(&["man"]).stdout.contains(".TH leasehold 1"));
    assert_eq!(bench.ran(&["man", "--dir", "man1"]).code, 0);
    let page = std::fs::read_to_string(bench.path("man1/leasehold-run.1")).expect("a page");
    assert!(page.contains("max\\-hold"), "{page}");
}
