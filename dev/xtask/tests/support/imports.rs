//! The import graph between the source files of one crate.
//!
//! A file imports another if a `use` declaration or an inline path names something that the other defines. Re-exports are
//! followed to the defining file. `mod` declarations, `pub use` itself, comments and test code are no imports. The sources
//! are read as tokens, so paths in macro calls and in code for other systems count too.

use std::collections::{BTreeMap, BTreeSet};

/// Each file, by its path below `src`, with the files that it imports.
pub(crate) type Graph = BTreeMap<String, BTreeSet<String>>;

type ItemPath = Vec<String>;

#[derive(Default)]
struct Module {
    file: String,
    /// The names of its items.
    defined: BTreeSet<String>,
    /// What its `use` declarations bind, with `*` for a glob.
    bound: Vec<(String, ItemPath)>,
    used: Vec<ItemPath>,
}

struct Crate<'a> {
    read: &'a dyn Fn(&str) -> Option<String>,
    modules: BTreeMap<ItemPath, Module>,
}

/// The graph of the crate whose files `read` returns, by their paths below `src`.
pub(crate) fn graph(read: &dyn Fn(&str) -> Option<String>) -> Graph {
    let mut krate = Crate { read, modules: BTreeMap::new() };
    krate.load(&[], &["lib.rs".to_owned()]);
    let mut graph = Graph::new();
    for (at, module) in &krate.modules {
        let files = module.used.iter().flat_map(|path| krate.resolve(at, path, 0));
        graph.entry(module.file.clone()).or_default().extend(files.filter(|file| *file != module.file));
    }
    graph
}

/// A shortest cycle through each file that is on one. Each starts and ends with the first of its files in name order.
pub(crate) fn cycles(graph: &Graph) -> BTreeSet<String> {
    let through = |start: &String| {
        let (mut paths, mut seen) = (std::collections::VecDeque::from([vec![start]]), BTreeSet::new());
        while let Some(mut path) = paths.pop_front() {
            let imports = &graph[*path.last()?];
            if imports.contains(start) {
                let first = (0..path.len()).min_by_key(|at| path[*at])?;
                path.rotate_left(first);
                path.push(path[0]);
                return Some(path.iter().map(|file| file.as_str()).collect::<Vec<_>>().join(" -> "));
            }
            let unseen = imports.iter().filter(|next| seen.insert(*next));
            paths.extend(unseen.map(|next| [&path[..], &[next]].concat()));
        }
        None
    };
    graph.keys().filter_map(through).collect()
}

impl Crate<'_> {
    /// Reads the module `at` from the first of `files` that exists.
    fn load(&mut self, at: &[String], files: &[String]) {
        let found = files.iter().find_map(|file| Some((file, (self.read)(file)?)));
        let (file, source) = found.unwrap_or_else(|| panic!("none of {files:?} exists"));
        self.scan(at, file, &tokens(&source));
    }

    fn scan(&mut self, at: &[String], file: &str, mut rest: &[&str]) {
        let mut module = Module { file: file.to_owned(), ..Module::default() };
        let child = |name: &str| [at, &[name.to_owned()]].concat();
        let mut is_public = false;
        while !rest.is_empty() {
            let length = match rest {
                ["#", "[", "cfg", "(", "test", ..] | ["#", "[", "cfg", "(", "all", "(", "test", ..] => {
                    item_length(rest)
                }
                ["pub", "(", ..] => 1 + group_length(&rest[1..]),
                ["mod", name, ";", ..] => {
                    let stem = child(name).join("/");
                    self.load(&child(name), &[format!("{stem}.rs"), format!("{stem}/mod.rs")]);
                    3
                }
                ["mod", name, "{", ..] => {
                    let length = item_length(rest);
                    self.scan(&child(name), file, &rest[3..length - 1]);
                    length
                }
                ["use", tree @ ..] if tree[0] != "<" => {
                    let length = tree.iter().position(|token| *token == ";").expect("the end of a `use`");
                    let bound = use_tree(&tree[..length]);
                    module.used.extend(bound.iter().filter(|_| !is_public).map(|(_, path)| path.clone()));
                    module.bound.extend(bound);
                    1 + length
                }
                ["const", "fn", ..] => 1,
                ["fn" | "struct" | "enum" | "trait" | "type" | "const" | "static", name, ..]
                    if is_word(name) =>
                {
                    module.defined.insert((*name).to_owned());
                    2
                }
                // A field, a method, or the name of an argument.
                [".", ".", ..] => 2,
                ["." | "::", name, ..] | [name, ":", ..] if is_word(name) => 2,
                [first, ..] if is_word(first) => {
                    let more =
                        rest[1..].chunks(2).take_while(|pair| matches!(pair, ["::", word] if is_word(word)));
                    let length = 1 + 2 * more.count();
                    module
                        .used
                        .push(rest[..length].iter().step_by(2).map(|word| (*word).to_owned()).collect());
                    length
                }
                _ => 1,
            };
            is_public = rest[0] == "pub";
            rest = &rest[length..];
        }
        // A lone word may be a variable that is called like a module.
        let is_bound = |word: &String| module.bound.iter().any(|(name, _)| name == word);
        module
            .used
            .retain(|path| path.len() > 1 || (is_bound(&path[0]) && path[0].starts_with(char::is_uppercase)));
        self.modules.insert(at.to_vec(), module);
    }

    /// The files that define what `path` names in the module `at`: several if `cfg` chooses, none for other crates.
    fn resolve(&self, at: &[String], path: &[String], depth: usize) -> Vec<String> {
        let module = &self.modules[at];
        // The limit ends `use name::name`, which seems to be bound by itself.
        let (Some((first, rest)), 0..16) = (path.split_first(), depth) else {
            return if path.is_empty() { vec![module.file.clone()] } else { Vec::new() };
        };
        let child = [at, std::slice::from_ref(first)].concat();
        let through = |name: &str, rest: &[String]| -> Vec<String> {
            let targets = module.bound.iter().filter(|(bound, _)| bound == name);
            targets.flat_map(|(_, target)| self.resolve(at, &[target, rest].concat(), depth + 1)).collect()
        };
        match first.as_str() {
            "crate" => self.resolve(&[], rest, depth),
            "super" => self.resolve(&at[..at.len() - 1], rest, depth),
            "self" => self.resolve(at, rest, depth),
            // The members of an imported module are resolved where they are used.
            _ if self.modules.contains_key(&child) && rest.is_empty() => through(first, rest),
            _ if self.modules.contains_key(&child) => self.resolve(&child, rest, depth),
            _ if module.bound.iter().any(|(name, _)| name == first) => through(first, rest),
            _ if module.defined.contains(first) => vec![module.file.clone()],
            _ if depth < 4 => through("*", path),
            _ => Vec::new(),
        }
    }
}

/// The names that the tokens between `use` and `;` bind, with their paths.
fn use_tree(tree: &[&str]) -> Vec<(String, ItemPath)> {
    let (mut bound, mut path, mut prefixes) = (Vec::new(), ItemPath::new(), vec![0]);
    for (at, token) in tree.iter().enumerate() {
        match *token {
            "::" | "as" => {}
            "{" => prefixes.push(path.len()),
            "}" => drop(prefixes.pop()),
            "," => path.truncate(prefixes[prefixes.len() - 1]),
            word => {
                let is_alias = at > 0 && tree[at - 1] == "as";
                if !is_alias && word != "*" && (word != "self" || path.is_empty()) {
                    path.push(word.to_owned());
                }
                if !matches!(tree.get(at + 1), Some(&("::" | "as"))) {
                    let name = if word == "self" { &path[path.len() - 1] } else { word };
                    bound.push((name.to_owned(), path.clone()));
                }
            }
        }
    }
    bound
}

/// The number of tokens up to the bracket that closes the first one.
fn group_length(tokens: &[&str]) -> usize {
    let mut depth = 0;
    let closes = |token: &&str| {
        depth += i32::from(matches!(*token, "(" | "[" | "{")) - i32::from(matches!(*token, ")" | "]" | "}"));
        depth == 0
    };
    1 + tokens.iter().position(closes).expect("balanced brackets")
}

/// The number of tokens of the item, field or statement that `tokens` start with.
fn item_length(tokens: &[&str]) -> usize {
    let mut length = 0;
    loop {
        match tokens.get(length).copied() {
            None | Some(")" | "]" | "}") => return length,
            Some(";" | ",") => return length + 1,
            Some("{") => return length + group_length(&tokens[length..]),
            Some(_) => length += group_length(&tokens[length..]),
        }
    }
}

fn is_word(token: &str) -> bool {
    token.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

/// Words, `::` and single punctuation marks, without comments, strings, characters and lifetimes.
fn tokens(mut source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = source.chars().next() {
        let after = |from: usize, end: &str| {
            source[from..].find(end).map_or(source.len(), |at| from + at + end.len())
        };
        let word = |from: usize| {
            let end = source[from..].find(|c: char| !c.is_alphanumeric() && c != '_');
            end.map_or(source.len(), |at| from + at)
        };
        let hashes = source[word(0)..].bytes().take_while(|byte| *byte == b'#').count();
        let is_raw = matches!(&source[..word(0)], "r" | "br") && source[word(0) + hashes..].starts_with('"');
        let (length, is_token) = match first {
            '/' if source.starts_with("//") => (after(2, "\n"), false),
            '/' if source.starts_with("/*") => (after(2, "*/"), false),
            _ if is_raw => (after(word(0) + hashes + 1, &format!("\"{}", "#".repeat(hashes))), false),
            '"' => {
                let mut end = 1;
                while source.as_bytes()[end] != b'"' {
                    end += 1 + usize::from(source.as_bytes()[end] == b'\\');
                }
                (end + 1, false)
            }
            '\'' if source.starts_with("'\\") => (after(3, "'"), false),
            '\'' if source.chars().nth(2) == Some('\'') => (after(1, "'"), false),
            '\'' => (word(1), false),
            ':' if source.starts_with("::") => (2, true),
            _ => (word(0).max(first.len_utf8()), !first.is_whitespace()),
        };
        tokens.extend(is_token.then_some(&source[..length]));
        source = &source[length..];
    }
    tokens
}
