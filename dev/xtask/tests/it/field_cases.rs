//! Goal: the page of faults met in the field names only what exists, and misses nothing that applies.

use crate::support::{exists, has_test, quoted, read, root};

/// Faults that were collected.
const COLLECTED: usize = 74;

/// The ids of the page's rows.
fn rows(page: &str) -> Vec<&str> {
    page.lines().filter_map(|line| line.strip_prefix("| B").and(line.split(' ').nth(1))).collect()
}

/// Every id that was collected, with what it waits for, or `applies`.
fn collected(list: &str) -> Vec<(&str, &str)> {
    let line = |line| str::split_once(line, ' ').expect("an id, and `applies` or what it waits for");
    list.lines().filter(|line| !line.starts_with('#')).map(line).collect()
}

/// Why a list and a page do not fit.
fn misfits(list: &str, page: &str, has: impl Fn(&str) -> Option<bool>) -> Vec<String> {
    let (collected, rows) = (collected(list), rows(page));
    let mut found = Vec::new();
    for (id, state) in &collected {
        let row = rows.iter().filter(|row| *row == id).count();
        match (*state, row) {
            ("applies", 1) => {}
            ("applies", n) => found.push(format!("{id} applies and has {n} rows")),
            (_, 1..) => found.push(format!("{id} has a row and does not apply")),
            (waits, 0) => match has(waits) {
                Some(false) => {}
                Some(true) => found.push(format!("{id} waits for {waits}, which is here: it applies")),
                None => found.push(format!("{id} waits for {waits}, which nobody knows")),
            },
        }
    }
    let is_collected = |id: &&&str| collected.iter().any(|(known, _)| known == *id);
    found.extend(rows.iter().filter(|id| !is_collected(id)).map(|id| format!("{id} was never collected")));
    found
}

/// Whether what an id waits for is here: a store that the facade knows, or a store that wraps others.
fn is_here(what: &str) -> Option<bool> {
    let facade = read("leasehold/Cargo.toml");
    let feature = |name: &str| facade.lines().any(|line| line.starts_with(&format!("{name} = [")));
    let wrapper = |name: &str| root().join("wrappers").join(name).exists();
    match what {
        "zookeeper" => Some(feature("zk")),
        "postgres" => Some(feature("postgres")),
        // Places that each waiter renews, in a store without sessions.
        "leased-queue" => Some(root().join("backend-redis/src/queue.rs").exists()),
        "quorum" => Some(wrapper("quorum")),
        "migration" => Some(wrapper("migrate")),
        _ => None,
    }
}

#[test]
fn every_fault_that_applies_has_its_row() {
    let (list, page) = (read("dev/evidence/field-cases.txt"), read("dev/evidence/field-cases.md"));
    let collected = collected(&list);
    println!("{} faults collected, {} rows", collected.len(), rows(&page).len());
    // As many as were collected: none may be dropped from the list to make the page fit.
    assert_eq!(collected.len(), COLLECTED);
    assert_eq!(misfits(&list, &page, is_here), Vec::<String>::new());
}

#[test]
fn a_missing_row_is_found() {
    let here = |what: &str| match what {
        "store" => Some(true),
        "dream" => Some(false),
        _ => None,
    };
    let page = "| B1 | x |\n| B2 | x |\n| B2 | x |\n| B9 | x |\n";
    let fits = |list: &str| misfits(list, "| B1 | x |\n", here);
    assert_eq!(fits("# why\nB1 applies\nB3 dream\n"), Vec::<String>::new());
    assert_eq!(fits("B1 applies\nB2 applies\n"), ["B2 applies and has 0 rows"]);
    assert_eq!(fits("B1 applies\nB3 store\n"), ["B3 waits for store, which is here: it applies"]);
    assert_eq!(fits("B1 applies\nB3 nonsense\n"), ["B3 waits for nonsense, which nobody knows"]);
    assert_eq!(fits("B1 dream\n"), ["B1 has a row and does not apply"]);
    let found = misfits("B1 applies\nB2 applies\n", page, here);
    assert_eq!(found, ["B2 applies and has 2 rows", "B9 was never collected"]);
}

#[test]
fn every_name_on_the_page_exists() {
    let page = read("dev/evidence/field-cases.md");
    let (mut rows, mut names, mut missing) = (0, 0, Vec::new());
    for row in page.lines().filter(|line| line.starts_with("| B")) {
        rows += 1;
        let shown = row.trim_end_matches(['|', ' ']).rsplit('|').next().expect("a last column");
        let found = quoted(shown);
        assert!(!found.is_empty(), "nothing shows {row}");
        for name in found {
            names += 1;
            if !exists(name) {
                missing.push(name.to_owned());
            }
        }
    }
    println!("{rows} faults, shown by {names} names");
    assert!(missing.is_empty(), "no such case or test: {missing:#?}");
}

#[test]
fn every_test_that_may_be_skipped_exists() {
    let list = read("dev/testkit/skips.txt");
    for line in list.lines().filter(|line| !line.starts_with('#')) {
        let (_, test) = line.split_once(' ').expect("a need and a test");
        let (file, function) = test.split_once("::").expect("a file and a function");
        let source = read(file);
        assert!((function == "*" || has_test(&source, function)) && source.contains("needs!("), "{line}");
    }
}
