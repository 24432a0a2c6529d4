//! Extracts each case's rule, the first sentence of its function's doc comment, for failure reports.
//!
//! Writes `rules.rs`: a slice of case names and rules. A case without a doc comment is left out, and a test fails.

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

const TABLES: [&str; 2] = ["src/table.rs", "src/endurance/table.rs"];
const CASES: &str = "src/cases";

/// A documented `async fn`.
struct Function {
    file: PathBuf,
    name: String,
    doc: String,
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut tables = String::new();
    for table in TABLES {
        println!("cargo::rerun-if-changed={table}");
        tables += &fs::read_to_string(table)?;
    }
    println!("cargo::rerun-if-changed={CASES}");
    let mut functions = Vec::new();
    collect(Path::new(CASES), &mut functions)?;
    let mut out = String::from("&[\n");
    for (case, path) in rows(&tables) {
        if let Some(function) = resolve(path, &functions) {
            writeln!(out, "    ({case:?}, {:?}),", rule(&function.doc))?;
        }
    }
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("rules.rs"), out + "]\n")?)
}

/// The name and function path of each row `"area/name" needs […] proven_by […] => module::function;`.
fn rows(table: &str) -> Vec<(&str, &str)> {
    let row = |(at, _)| {
        let (before, after) = table.split_at(at);
        let name = before.strip_suffix('"')?.rsplit_once('"')?.1;
        let path = after.split_once("=>")?.1.split_once(';')?.0;
        Some((name, path.trim()))
    };
    table.match_indices(" needs [").filter_map(row).collect()
}

fn collect(path: &Path, functions: &mut Vec<Function>) -> io::Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| collect(&entry?.path(), functions));
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return Ok(());
    }
    let text = fs::read_to_string(path)?;
    let mut doc = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with("#[")) {
        if let Some(comment) = line.strip_prefix("///") {
            doc.push(comment.trim());
            continue;
        }
        let name = line.split_once("async fn ").and_then(|(_, rest)| rest.split(['(', '<']).next());
        if let Some(name) = name.filter(|_| !doc.is_empty()) {
            functions.push(Function { file: path.to_owned(), name: name.to_owned(), doc: doc.join(" ") });
        }
        doc.clear();
    }
    Ok(())
}

/// The function that `path` names. The module decides between functions of the same name.
fn resolve<'a>(path: &str, functions: &'a [Function]) -> Option<&'a Function> {
    let mut segments = path.split("::<").next()?.rsplit("::");
    let (name, module) = (segments.next()?, segments.next()?);
    let in_module = |function: &&Function| function.file.with_extension("").iter().any(|part| part == module);
    functions.iter().filter(|function| function.name == name).max_by_key(in_module)
}

/// The first sentence, without leading references to invariants such as `I1, B03: `.
fn rule(doc: &str) -> String {
    let has_references = matches!(doc.as_bytes(), [b'A'..=b'Z', b'0'..=b'9', ..]);
    let doc = doc.split_once(": ").filter(|_| has_references).map_or(doc, |(_, rest)| rest);
    let mut sentence = doc.find(". ").map_or(doc, |end| &doc[..=end]).to_owned();
    if let Some(first) = sentence.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    sentence
}
