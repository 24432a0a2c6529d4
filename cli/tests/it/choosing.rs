//! The program never guesses a store, and reads no configuration that another user may have written.

#![cfg(feature = "sqlite")]

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, chown, lchown, symlink};

use leasehold_testkit::needs;

use crate::common::{Bench, Ran, finish};

const LEASEHOLD: &str = env!("CARGO_BIN_EXE_leasehold");
const TEAM: &str = "default = \"team\"\n[stores.team]\nurl = \"sqlite:leases.db\"";
const JOB: &str = "run -q j -- touch ran";
const NOBODY: u32 = 65_534;

fn ran(bench: &Bench, line: &str) -> Ran {
    finish(bench.program_without_store().args(line.split(' ')))
}

fn write(bench: &Bench, name: &str, text: &str) {
    let path = bench.scratch.join(name);
    std::fs::create_dir_all(path.parent().expect("a directory")).expect("made");
    std::fs::write(path, text).expect("written");
    set_mode(bench, name, 0o644);
}

fn set_mode(bench: &Bench, name: &str, mode: u32) {
    std::fs::set_permissions(bench.path(name), PermissionsExt::from_mode(mode)).expect("own file");
}

#[track_caller]
fn assert_refused(bench: &Bench, ran: &Ran, cause: &str) {
    assert!(ran.code == 78 && ran.stderr.contains(cause), "{ran:?}");
    assert!(!bench.exists("ran") && !bench.exists("home/.local/state/leasehold/leases.db"), "{ran:?}");
}

#[test]
fn a_variable_without_a_usable_value_is_refused() {
    let bench = Bench::new();
    for has_default in [false, true] {
        if has_default {
            write(&bench, "leasehold.toml", TEAM);
        }
        for name in ["LEASEHOLD_STORE", "LEASEHOLD_CONFIG"] {
            for (value, cause) in [(&b""[..], "is empty"), (b"sqlite:caf\xe9", "is not valid UTF-8")] {
                for line in [JOB, "list"] {
                    let mut command = bench.program_without_store();
                    let ran = finish(command.env(name, OsStr::from_bytes(value)).args(line.split(' ')));
                    assert_refused(&bench, &ran, &format!("{name} {cause}"));
                }
            }
        }
    }
    let flag = finish(bench.program().env("LEASEHOLD_STORE", "").args(["--store", "team", "list"]));
    assert_eq!(flag.code, 0, "{flag:?}");
}

#[test]
fn a_configuration_without_a_default_is_refused() {
    let bench = Bench::new();
    for text in ["", "[stores.team]\nurl = \"sqlite:leases.db\""] {
        write(&bench, "leasehold.toml", text);
        assert_refused(&bench, &ran(&bench, JOB), "leasehold.toml sets no default store");
    }
    assert_eq!(ran(&bench, &format!("--store team {JOB}")).code, 0);
}

#[test]
fn nothing_is_acquired_in_memory() {
    let bench = Bench::new();
    for store in ["memory://x", "quorum:?node=memory://a&node=memory://b&node=memory://c"] {
        for line in [JOB, "elect j -- touch ran", "acquire j --for 1m"] {
            assert_refused(&bench, &ran(&bench, &format!("--store {store} {line}")), "excludes nobody");
        }
    }
}

#[test]
fn only_run_acquires_in_a_store_that_nobody_chose() {
    let bench = Bench::new();
    for line in ["elect j -- touch ran", "acquire j --for 1m -q"] {
        assert_refused(&bench, &ran(&bench, line), "--store local");
    }
    let plain = finish(bench.program_without_store().env("CI", "true").args(JOB.split(' ')));
    assert_eq!((plain.code, plain.stderr.as_str()), (0, ""));
    assert_eq!(ran(&bench, "--store local elect j -- true").code, 0);
    assert_eq!(ran(&bench, "--store local acquire j --for 1h").code, 0);
    assert_eq!(ran(&bench, "run -n j -- true").code, 75, "`local` is the file of a plain run");
    write(&bench, "leasehold.toml", "default = \"local\"");
    assert_eq!(ran(&bench, "acquire -n j --for 1h").code, 75);
    write(&bench, "leasehold.toml", "[stores.local]\nurl = \"sqlite:leases.db\"");
    assert_eq!(ran(&bench, "--store local acquire -n j --for 1h").code, 0, "a configured name wins");
}

#[test]
fn a_run_does_not_choose_a_store_for_its_job() {
    let bench = Bench::new();
    for (script, code) in [
        ("$0 run o -- $0 acquire j --for 1s", 78),
        ("$0 run o -- $0 run p -- $0 elect j -- true", 78),
        ("$0 run o -- $0 --store local run p -- $0 elect j -- true", 0),
        ("$0 run o -- env LEASEHOLD_STORE=local $0 elect j -- true", 0),
    ] {
        let ran =
            finish(bench.program_around(&["sh", "-c", script, LEASEHOLD]).env_remove("LEASEHOLD_STORE"));
        assert!(
            ran.code == code && ran.stderr.contains("none was chosen") == (code == 78),
            "{script}: {ran:?}"
        );
    }
}

#[test]
fn a_project_has_one_store_in_every_directory() {
    let bench = Bench::new();
    write(&bench, "leasehold.toml", TEAM);
    write(&bench, "other/leasehold.toml", TEAM);
    std::fs::create_dir_all(bench.path("src/deep")).expect("made");
    assert_eq!(bench.ran(&["acquire", "j", "--for", "1h"]).code, 0);
    let code = |dir: &str, line: &str| {
        finish(bench.program_without_store().current_dir(bench.path(dir)).args(line.split(' '))).code
    };
    assert_eq!(code("src/deep", "run -n j -- true"), 75);
    std::fs::create_dir(bench.path("linked")).expect("made");
    symlink("../leasehold.toml", bench.path("linked/leasehold.toml")).expect("linked");
    assert_eq!(code("linked", "run -n j -- true"), 75);
    assert_eq!(code("other", "--config ../leasehold.toml run -n j -- true"), 75);
    assert_eq!(code("other", "run -n j -- true"), 0, "the nearest file wins");
    let job =
        r#"cd ../other && "$0" check && "$0" fence k && "$0" step k s -- true && "$0" run -n j -- true"#;
    let mut command = bench.program_without_store();
    command.current_dir(bench.path("src")).args(["run", "--steps=v1", "k", "--", "sh", "-c", job, LEASEHOLD]);
    let nested = finish(&mut command);
    assert!(nested.code == 75 && nested.stderr.contains("\"j\" is held"), "{nested:?}");
}

#[test]
fn a_found_file_that_others_can_write_is_refused() {
    for name in ["leasehold.toml", "home/.config/leasehold/config.toml"] {
        let bench = Bench::new();
        write(&bench, name, TEAM);
        set_mode(&bench, name, 0o646);
        assert_refused(&bench, &ran(&bench, JOB), "other users can write to it");
        assert_eq!(ran(&bench, &format!("--config {name} {JOB}")).code, 0, "{name}");
    }
}

#[test]
fn a_found_file_of_another_user_or_a_shared_group_is_refused() {
    needs!(Root);
    let bench = Bench::new();
    let path = bench.path("leasehold.toml");
    write(&bench, "leasehold.toml", TEAM);
    set_mode(&bench, "leasehold.toml", 0o664);
    assert_eq!(ran(&bench, "list").code, 0, "the user's private group");
    chown(&path, None, Some(NOBODY)).expect("root");
    assert_refused(&bench, &ran(&bench, JOB), "other users can write to it");
    set_mode(&bench, "leasehold.toml", 0o644);
    assert_eq!(ran(&bench, "list").code, 0, "a group that only reads");
    chown(&path, Some(NOBODY), None).expect("root");
    assert_refused(&bench, &ran(&bench, JOB), "belongs to another user");
    assert_eq!(ran(&bench, "--config leasehold.toml list").code, 0);
    std::fs::remove_file(&path).expect("removed");
    write(&bench, "own.toml", TEAM);
    symlink("own.toml", &path).expect("linked");
    assert_eq!(ran(&bench, "list").code, 0, "the user's own link");
    lchown(&path, Some(NOBODY), None).expect("root");
    assert_refused(&bench, &ran(&bench, JOB), "belongs to another user");
}
