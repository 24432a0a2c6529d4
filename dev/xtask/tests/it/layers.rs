//! The direction of imports: backends and the CLI have no cycles between files, and the core and the CLI are layered.

use crate::support::imports::{Graph, cycles, graph};
use crate::support::{Package, backends, root};

/// The folders of `lock-core/src`. Each imports only from itself and earlier ones.
const LAYERS: [&str; 6] = ["types", "contract", "kit", "stores", "engine", "recipes"];
/// Pairs of an importing and an imported layer that are forbidden too: the client works with any store.
const APART: [(&str, &str); 2] = [("engine", "stores"), ("recipes", "stores")];
/// Imports anything, and anything may import it.
const MUTANT: &str = "mutant";
/// Files that belong to no layer, and import anything.
const ROOT_FILES: [&str; 4] = ["backend", "lib", "open", "testing"];

/// The layers of `cli/src`, below `lib.rs`. Each imports only from itself and earlier ones.
const CLI_LAYERS: [&str; 5] = ["sys", "output", "context", "job", "commands"];

fn graph_of(folder: &str) -> Graph {
    let graph = graph(&|file| std::fs::read_to_string(root().join(folder).join("src").join(file)).ok());
    let has_imports = graph.values().any(|imports| !imports.is_empty());
    assert!(has_imports || graph.len() == 1, "no import was found in {folder}");
    graph
}

fn fixture(files: &[(&str, &str)]) -> Graph {
    graph(&|file| files.iter().find(|(name, _)| *name == file).map(|(_, source)| (*source).to_owned()))
}

fn top(file: &str) -> &str {
    file.split(['/', '.']).next().unwrap_or(file)
}

fn layer_violations(graph: &Graph) -> Vec<String> {
    let rank = |file: &str| LAYERS.iter().position(|layer| *layer == top(file));
    let mut violations = Vec::new();
    for (file, imports) in
        graph.iter().filter(|(file, _)| top(file) != MUTANT && !ROOT_FILES.contains(&top(file)))
    {
        let Some(own) = rank(file) else {
            violations.push(format!("{file} is in no layer"));
            continue;
        };
        for import in imports.iter().filter(|import| top(import) != MUTANT) {
            if rank(import).is_none_or(|other| other > own) || APART.contains(&(top(file), top(import))) {
                violations.push(format!("{file} imports {import}"));
            }
        }
    }
    violations
}

fn cli_violations(graph: &Graph) -> Vec<String> {
    fn command(file: &str) -> Option<&str> {
        file.strip_prefix("commands/").map(top)
    }
    let rank = |file: &str| CLI_LAYERS.iter().position(|layer| *layer == top(file));
    let mut violations = Vec::new();
    for (file, imports) in graph.iter().filter(|(file, _)| top(file) != "lib") {
        let Some(own) = rank(file) else {
            violations.push(format!("{file} is in no layer"));
            continue;
        };
        for import in imports {
            let is_other_command = command(import).is_some() && command(import) != command(file);
            if is_other_command || rank(import).is_none_or(|other| other > own) {
                violations.push(format!("{file} imports {import}"));
            }
        }
    }
    violations
}

#[test]
fn no_backend_has_an_import_cycle() {
    let of = |package: Package| {
        let found = cycles(&graph_of(package.folder.to_str().expect("a path")));
        found.into_iter().map(move |cycle| format!("{}: {cycle}", package.name))
    };
    // A wrapper spreads the methods of one type over its files, and has no layers.
    let stores = backends()
        .into_iter()
        .filter(|package| !package.folder.parent().is_some_and(|it| it.ends_with("wrappers")));
    let found: Vec<String> = stores.flat_map(of).collect();
    assert!(found.is_empty(), "move the items that close these cycles:\n{}", found.join("\n"));
}

#[test]
fn the_core_imports_only_from_earlier_layers() {
    let found = layer_violations(&graph_of("lock-core"));
    assert!(found.is_empty(), "the layers of lock-core/src are {LAYERS:?}:\n{}", found.join("\n"));
}

#[test]
fn the_cli_imports_only_downwards_and_has_no_cycle() {
    let graph = graph_of("cli");
    let found = [cli_violations(&graph), Vec::from_iter(cycles(&graph))].concat();
    assert!(
        found.is_empty(),
        "the layers of cli/src are {CLI_LAYERS:?}, and no command imports another:\n{}",
        found.join("\n")
    );
}

#[test]
fn a_command_that_imports_another_is_reported() {
    let graph = fixture(&[
        ("lib.rs", "mod commands; mod output; mod stray; pub struct Cli;"),
        ("commands/mod.rs", "pub mod a; pub mod b;"),
        ("commands/a/mod.rs", "mod own; use own::Own; use crate::output::O; pub struct A;"),
        ("commands/a/own.rs", "use crate::Cli; pub struct Own;"),
        ("commands/b.rs", "use super::a::A; pub struct B;"),
        ("output.rs", "use crate::commands::b::B; pub struct O;"),
        ("stray.rs", ""),
    ]);
    let expected = [
        "commands/a/own.rs imports lib.rs",
        "commands/b.rs imports commands/a/mod.rs",
        "output.rs imports commands/b.rs",
        "stray.rs is in no layer",
    ];
    assert_eq!(cli_violations(&graph), expected);
}

#[test]
fn imports_resolve_to_the_defining_file() {
    let graph = fixture(&[
        ("lib.rs", "mod a; mod b; mod c; mod d; #[cfg(test)] mod absent; pub use b::B as Renamed;"),
        ("a.rs", "use crate::{Renamed, c::{self}}; pub struct A; fn f() { c::deep(); }"),
        ("b.rs", "pub struct B; fn f(d: u8) -> char { m!(super::c::C); '\"' } mod inline { use super::B; }"),
        ("c/mod.rs", "mod inner; pub(crate) use inner::*; pub struct C(self::inner::Inner);"),
        ("c/inner.rs", "pub struct Inner(crate::a::A); pub const fn deep() {}"),
        (
            "d.rs",
            r##"use other::other; // crate::a::A
            const TEXTS: [&'static str; 2] = ["\" crate::a::A", r#"" crate::a::A"#]; /* crate::a::A */
            #[cfg(test)] mod tests { use crate::a::A; }"##,
        ),
    ]);
    let edges = graph.iter().flat_map(|(file, imports)| imports.iter().map(move |to| format!("{file} {to}")));
    let expected =
        ["a.rs b.rs", "a.rs c/inner.rs", "b.rs c/mod.rs", "c/inner.rs a.rs", "c/mod.rs c/inner.rs"];
    assert_eq!(edges.collect::<Vec<_>>(), expected);
    let expected = ["a.rs -> b.rs -> c/mod.rs -> c/inner.rs -> a.rs", "a.rs -> c/inner.rs -> a.rs"];
    assert_eq!(Vec::from_iter(cycles(&graph)), expected);
}

#[test]
fn an_upward_import_and_a_file_outside_the_layers_are_reported() {
    let graph = fixture(&[
        ("lib.rs", "mod engine; mod mutant; mod stores; mod stray; mod types; pub use engine::E;"),
        ("types.rs", "use crate::{E, mutant::M}; pub struct T;"),
        ("stores.rs", "use crate::types::T; pub struct S;"),
        ("engine.rs", "use crate::{stores::S, types::T}; pub struct E;"),
        ("mutant.rs", "use crate::E; pub struct M;"),
        ("stray.rs", ""),
    ]);
    let expected = ["engine.rs imports stores.rs", "stray.rs is in no layer", "types.rs imports engine.rs"];
    assert_eq!(layer_violations(&graph), expected);
}
