//! Goal: links of all pages lead somewhere, the book's contents are complete, and its guarantees name what shows them.

use std::path::{Path, PathBuf};

use crate::support::{self, exists, first_cells, quoted, root, table_rows};

/// Every Markdown file that is under version control, or will be.
fn pages() -> Vec<PathBuf> {
    let mut open = vec![root()];
    let mut found = Vec::new();
    while let Some(folder) = open.pop() {
        for entry in std::fs::read_dir(&folder).expect("a folder").flatten() {
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if path.is_dir() && !name.starts_with('.') && name != "target" {
                open.push(path);
            } else if name.ends_with(".md") {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// The text without code.
fn prose(page: &str) -> String {
    let mut in_code = false;
    let lines = page.lines().filter(|line| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    });
    // What stands in backticks is no link.
    lines.map(|line| line.split('`').step_by(2).collect::<Vec<_>>().join("`") + "\n").collect()
}

/// The targets of `[text](target)`.
fn links(page: &str) -> Vec<String> {
    let prose = prose(page);
    let ends = prose.match_indices("](").map(|(at, _)| &prose[at + 2..]);
    ends.filter_map(|rest| rest.split(')').next().map(str::to_owned)).collect()
}

/// The anchors of a page's headings, as GitHub and mdBook make them.
fn anchors(page: &str) -> Vec<String> {
    let mut in_code = false;
    let headings = page.lines().filter(|line| {
        in_code ^= line.starts_with("```");
        !in_code && line.starts_with('#')
    });
    let anchor = |line: &str| {
        let text = line.trim_start_matches('#').trim().to_lowercase();
        let kept = text.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    headings.map(anchor).collect()
}

/// Why a link of `page` leads nowhere, if it does.
fn broken(page: &Path, link: &str) -> Option<String> {
    if link.contains("://") || link.starts_with("mailto:") {
        return None;
    }
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.parent()?.join(file) };
    if !target.exists() {
        return Some(format!("{}: {link}: no such file", page.display()));
    }
    let has_anchor = || {
        let text = std::fs::read_to_string(&target).unwrap_or_default();
        anchors(&text).iter().any(|known| known == anchor)
    };
    (!anchor.is_empty() && !has_anchor()).then(|| format!("{}: {link}: no such heading", page.display()))
}

#[test]
fn every_link_leads_somewhere() {
    let (mut count, mut found) = (0, Vec::new());
    for page in pages() {
        let text = std::fs::read_to_string(&page).expect("readable");
        for link in links(&text) {
            count += 1;
            found.extend(broken(&page, &link));
        }
    }
    println!("{count} links");
    assert!(count > 40, "they were found");
    assert_eq!(found, Vec::<String>::new());
}

#[test]
fn a_broken_link_is_found() {
    let page = root().join("README.md");
    let text = "see [a](README.md#stores), [b](nowhere.md) `[c](x)`\n```sh\n[d](y)\n```\n[e](#no-such)";
    assert_eq!(links(text), ["README.md#stores", "nowhere.md", "#no-such"]);
    let found: Vec<String> = links(text).iter().filter_map(|link| broken(&page, link)).collect();
    assert_eq!(found.len(), 2, "{found:?}");
}

#[test]
fn the_contents_have_every_page_of_the_book() {
    let book = root().join("docs");
    let contents = std::fs::read_to_string(book.join("SUMMARY.md")).expect("readable");
    let listed: Vec<PathBuf> = links(&contents).iter().map(|link| book.join(link)).collect();
    for page in pages().into_iter().filter(|page| page.starts_with(&book)) {
        assert!(page.ends_with("SUMMARY.md") || listed.contains(&page), "{}: not listed", page.display());
    }
}

/// Whether a link of a page that is `depth` folders below the book's top leads out of the book.
fn leaves_the_book(depth: usize, link: &str) -> bool {
    link.starts_with('/') || link.matches("../").count() > depth
}

/// mdBook renders only `docs`, so a link that works in the repository can still break in the book.
#[test]
fn links_work_in_the_rendered_book() {
    assert!(leaves_the_book(0, "../README.md") && !leaves_the_book(1, "../start.md"));
    let book = root().join("docs");
    let keeps_names = support::read("docs/book.toml").contains("\nuse-default-preprocessors = false");
    for page in pages().into_iter().filter(|page| page.starts_with(&book)) {
        let depth = page.strip_prefix(&book).expect("below").components().count() - 1;
        for link in links(&support::read(&page)).into_iter().filter(|link| !link.contains("://")) {
            let place = format!("{}: {link}", page.display());
            assert!(!leaves_the_book(depth, &link), "{place} leads out of the book");
            assert!(!link.contains("SUMMARY.md"), "{place} is not rendered");
            assert!(keeps_names || !link.contains("README.md"), "{place} is rendered as index.html");
        }
    }
}

/// The lines of Rust blocks that rustdoc and mdBook hide, and a repository browser shows.
fn hidden_lines(page: &str) -> Vec<&str> {
    let (mut in_rust, mut found) = (false, Vec::new());
    for line in page.lines().map(str::trim) {
        if let Some(language) = line.strip_prefix("```") {
            in_rust = language.starts_with("rust");
        } else if in_rust && (line == "#" || line.starts_with("# ")) {
            found.push(line);
        }
    }
    found
}

#[test]
fn no_page_has_hidden_doctest_lines() {
    let sample = "# Title\n```rust\n# use a;\n#[test]\n#\n```\n# Next\n```sh\n# comment\n```";
    assert_eq!(hidden_lines(sample), ["# use a;", "#"]);
    for page in pages() {
        let text = support::read(&page);
        assert_eq!(hidden_lines(&text), Vec::<&str>::new(), "{}", page.display());
    }
}

#[test]
fn only_the_table_of_versions_names_their_commits() {
    let compat = support::read("docs/operations/upgrading.md");
    let table = compat.split("\n\n").find(|table| table.starts_with("| Version | Commit |"));
    let table = table.expect("the table of versions");
    let commits = quoted(table);
    assert!(commits.len() >= 4, "{commits:?}");
    let top = ["README.md", "CHANGELOG.md", "SECURITY.md"].map(|name| root().join(name));
    for page in pages().into_iter().filter(|page| page.starts_with(root().join("docs"))).chain(top) {
        let text = support::read(&page).replace(table, "");
        for &commit in &commits {
            assert!(!text.contains(commit), "{}: write the version of {commit}", page.display());
        }
    }
}

#[test]
fn the_books_code_is_compiled() {
    let facade = support::read("leasehold/src/lib.rs");
    for page in pages().into_iter().filter(|page| page.starts_with(root().join("docs"))) {
        let text = std::fs::read_to_string(&page).expect("readable");
        let name = page.strip_prefix(root()).expect("below").display().to_string();
        // The facade reaches the pages through links in `manual/`, so that its package contains them.
        let link = name.trim_end_matches(".md").replacen("docs/", "manual/", 1);
        let is_compiled = facade.contains(&format!("include_str!(\"../{link}\")"));
        assert!(!text.contains("```rust") || is_compiled, "{name}: no documentation test compiles it");
    }
}

/// Why the guarantees of a page and their section of the evidence do not fit.
fn unproven(page: &str, evidence: &str) -> Vec<String> {
    let tables = page.split("\n\n").filter(|table| table.starts_with("| Fault |"));
    let rows: Vec<Vec<&str>> = tables.flat_map(table_rows).collect();
    let (faults, proven): (Vec<&str>, _) = (rows.iter().map(|row| row[0]).collect(), first_cells(evidence));
    let mut found = Vec::new();
    if faults.is_empty() || faults != proven {
        found.push(format!("the manual has {faults:?}, and the evidence {proven:?}"));
    }
    for row in &rows {
        if !["safe", "unsafe", "refused"].iter().any(|word| row[1].starts_with(word)) {
            found.push(format!("{}: what is {:?}?", row[0], row[1]));
        }
    }
    for row in table_rows(evidence) {
        let names = quoted(row[1]).into_iter().filter(|name| name.contains('/'));
        let missing: Vec<&str> = names.clone().filter(|name| !exists(name)).collect();
        if names.count() == 0 || !missing.is_empty() {
            found.push(format!("{}: nothing shows it, or no such name: {missing:?}", row[0]));
        }
    }
    found
}

#[test]
fn every_guarantee_has_a_verdict_and_something_that_shows_it() {
    let evidence = support::read("dev/evidence/guarantees.md");
    assert!(table_rows(&evidence).len() > 40, "they were found");
    let (page, mut titles) = (support::read("docs/faults/guarantees.md"), Vec::new());
    for section in page.split("\n## ").filter(|section| section.contains("\n| Fault |")) {
        let title = section.lines().next().expect("a heading");
        let tests = evidence.split("\n## ").find(|tests| tests.starts_with(&format!("[{title}](")));
        assert_eq!(unproven(section, tests.unwrap_or_default()), Vec::<String>::new(), "{title}");
        titles.push(title);
    }
    assert!(titles.starts_with(&["On every store", "Memory"]), "{titles:?}");
    let stores = pages().into_iter().filter(|page| page.starts_with(root().join("docs/stores")));
    for store in stores.filter(|page| !page.ends_with("quorum.md") && !page.ends_with("comparison.md")) {
        let text = support::read(&store);
        let title = text.lines().next().and_then(|line| line.strip_prefix("# ")).expect("a title");
        assert!(titles.contains(&title), "the guarantees have no table for {title}");
    }
}

#[test]
fn a_guarantee_without_a_verdict_or_a_test_is_found() {
    let table = |rows: &str| format!("| Fault | Outcome |\n|---|---|\n{rows}\n");
    let count = |page: &str, evidence: &str| unproven(&table(page), &table(evidence)).len();
    let shown = "| a | `expiry/grant_runs_out_on_time` |";
    assert_eq!(count("| a | safe |", shown), 0);
    assert_eq!(count("| a | fine |", shown), 1);
    assert_eq!(count("| a | safe |\n| b | safe |", shown), 1);
    assert_eq!(count("| a | safe |", "| a | `expiry/no_such_case` |"), 1);
    assert_eq!(count("| a | safe |", "| a | obvious |"), 1);
}

/// A task page is read from top to bottom by somebody who wants to get on. Other pages are for look-up.
const TASK_WORDS_MAX: usize = 900;

#[test]
fn task_pages_are_short() {
    let contents = links(&support::read("docs/SUMMARY.md"));
    let is_task = |page: &&String| {
        ["start/", "guides/", "operations/migration.md", "extending/writing-a-backend.md"]
            .iter()
            .any(|start| page.starts_with(start))
    };
    let pages: Vec<&String> = contents.iter().filter(is_task).collect();
    assert!(pages.len() >= 15, "they were found");
    for page in pages {
        let text = prose(&support::read(format!("docs/{page}")));
        let words = text.split_whitespace().filter(|word| word.contains(char::is_alphabetic)).count();
        println!("{page}: {words} words");
        assert!(
            words <= TASK_WORDS_MAX,
            "{page} has {words} words outside its code: move rare cases to a reference page, and keep whole sentences"
        );
    }
}
