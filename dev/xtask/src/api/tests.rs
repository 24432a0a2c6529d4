//! The comparison on small crates, documented by the installed rustdoc.

use std::process::Command;

use leasehold_testkit::Scratch;

use super::*;

/// An item as released, the same item later, and the path at which that breaks a program.
#[rustfmt::skip]
const BREAKS: &[(&str, &str, &str)] = &[
    ("pub fn removed() {}", "", "removed"),
    ("pub fn argument(_: u32) {}", "pub fn argument(_: u64) {}", "argument"),
    ("pub fn result() -> Option<u8> { None }", "pub fn result() -> Option<i8> { None }", "result"),
    ("pub fn bound<T: Clone>(_: T) {}", "pub fn bound<T: Clone + Send>(_: T) {}", "bound"),
    ("pub const fn constant() {}", "pub fn constant() {}", "constant"),
    ("pub fn awaited() {}", "pub async fn awaited() {}", "awaited"),
    ("pub const LIMIT: u8 = 1;", "pub const LIMIT: u16 = 1;", "LIMIT"),
    ("pub struct Literal { pub a: u8 }", "pub struct Literal { pub a: u8, b: u8 }", "Literal"),
    ("pub struct Field { pub a: u8 }", "pub struct Field { pub a: i8 }", "Field.a"),
    ("pub enum Grown { A }", "pub enum Grown { A, B }", "Grown"),
    ("pub enum Opened { A }", "#[non_exhaustive] pub enum Opened { A }", "Opened"),
    ("pub enum Shape { A }", "pub enum Shape { A { why: u8 } }", "Shape::A"),
    ("#[derive(Clone)] pub struct Derived;", "pub struct Derived;", "Derived"),
    ("pub struct Auto(u8);", "pub struct Auto(*const u8);", "Auto"),
    ("pub struct Own; impl Own { pub fn get(&self) {} }", "pub struct Own; impl Own { pub fn get(&mut self) {} }", "Own::get"),
    ("pub trait Required { fn a(&self) {} }", "pub trait Required { fn a(&self); }", "Required"),
    ("pub trait Super {}", "pub trait Super: Send {}", "Super"),
    ("pub trait Object {}", "pub trait Object { fn a<T>(&self) {} }", "Object"),
    ("pub trait Foreign {} impl Foreign for u8 {}", "pub trait Foreign {}", "Foreign"),
    ("pub struct One; pub use One as Two;", "pub struct One; pub struct Two;", "Two"),
    ("#[macro_export] macro_rules! gone { () => {} }", "", "gone"),
];

/// Changes that break no program.
#[rustfmt::skip]
const COMPATIBLE: &[(&str, &str)] = &[
    ("", "pub fn added() {}"),
    ("#[doc(hidden)] pub fn internal() {}", ""),
    ("pub fn old(a: u8) {}", "#[deprecated] #[doc(hidden)] pub const fn old(b: u8) {}"),
    ("#[non_exhaustive] pub enum Open { A }", "#[non_exhaustive] pub enum Open { A, B }"),
    ("pub struct Private { pub a: u8, b: u8 }", "#[derive(Clone)] pub struct Private { pub a: u8, c: u16 }"),
    ("pub trait Easier { fn a(&self); }", "pub trait Easier { fn a(&self) {} fn b(&self) {} }"),
    ("pub struct Moved; pub fn take(_: Moved) {}", "mod m { pub struct Moved; } pub use m::*; pub fn take(_: m::Moved) {}"),
    ("pub struct Before { pub a: u8 }", "pub struct After { pub a: u8 } pub type Before = After;"),
];

fn listed<'a>(items: impl Iterator<Item = &'a str>, side: Side) -> Listing {
    let scratch = Scratch::new();
    let source = scratch.join("demo.rs");
    write(&source, &items.collect::<Vec<_>>().join("\n")).expect("written");
    let mut rustdoc = Command::new(root().join("dev/xtask/rustdoc-to-json"));
    rustdoc.args(["--test", "--edition=2024"]).arg(&source).env("API_JSON_DIR", scratch.path());
    let output = rustdoc.output().expect("rustdoc starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    listing::of(&[json(&read(&scratch.join("demo.json")).expect("documented")).expect("JSON")], side)
}

#[test]
fn removed_and_changed_items_fail_and_compatible_changes_pass() {
    let released = BREAKS.iter().map(|case| case.0).chain(COMPATIBLE.iter().map(|case| case.0));
    let later = BREAKS.iter().map(|case| case.1).chain(COMPATIBLE.iter().map(|case| case.1));
    let problems = compare(&listed(released, Side::Promised), &Listing::new(), &listed(later, Side::Offered));
    let paths: BTreeSet<&str> =
        problems.iter().filter_map(|line| line.strip_prefix("demo::")?.split(SEPARATOR).next()).collect();
    assert_eq!(paths, BREAKS.iter().map(|case| case.2).collect(), "{problems:#?}");
}

#[test]
fn a_feature_must_stay_and_stay_a_default() {
    let package =
        |features: Value| super::features(&serde_json::json!({ "name": "p", "features": features }));
    let released = package(serde_json::json!({ "default": ["a"], "a": ["dep:x"], "b": [] }));
    let problems =
        compare(&released, &Listing::new(), &package(serde_json::json!({ "default": [], "a": [] })));
    assert_eq!(problems, ["package p/b | feature\n      now: removed", "package p/default | enables a"]);
}

#[test]
fn a_known_break_excuses_one_fact_and_only_while_it_differs() {
    let (promised, known) =
        (parse("c::T | impl Clone | impl Send | struct"), parse("# why\nc::T | impl Clone"));
    assert_eq!(compare(&promised, &known, &parse("c::T | impl Send | struct")), [""; 0]);
    assert_eq!(compare(&promised, &known, &parse("c::T | struct")), ["c::T | impl Send"]);
    assert_eq!(compare(&promised, &known, &promised), ["no longer differs: c::T | impl Clone"]);
}

#[test]
fn a_re_export_may_pass_through_another_but_not_change_its_item() {
    let promised = parse("core::T | use other::T\nfacade::T | use other::T");
    for (origin, differences) in [("other", 0), ("third", 2)] {
        let offered =
            format!("core::kit::T | use {origin}::T\ncore::T | use kit::T\nfacade::T | use core::kit::T");
        assert_eq!(
            compare(&promised, &Listing::new(), &following_imports(parse(&offered))).len(),
            differences
        );
    }
}
