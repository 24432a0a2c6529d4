//! The manifest in the guide to writing a store, as a project of its own. `cli/tests/servers/record_cli.rs` runs its program.

use std::process::Command;

use leasehold_testkit::Scratch;

use crate::support::{backends, read, root};

#[test]
fn it_has_the_crates_of_its_program_and_builds_no_other_store() {
    let (guide, program) = (read("docs/extending/writing-a-backend.md"), read("cli/examples/record_cli.rs"));
    let (_, rest) = guide.split_once("```toml\n").expect("a manifest");
    let mut dependencies = rest.split_once("```").expect("its end").0.to_owned();
    for (name, folder) in
        [("leasehold", "leasehold"), ("leasehold-cli", "cli"), ("leasehold-record", "backend-record")]
    {
        let local = format!("{name} = {{ path = {:?}", root().join(folder));
        dependencies = dependencies.replace(&format!("{name} = {{ git = \"<REPOSITORY_URL>\""), &local);
    }
    let imported = program.lines().filter_map(|line| line.strip_prefix("use ")?.split("::").next());
    for name in imported.filter(|name| *name != "std") {
        assert!(dependencies.contains(&format!("\n{} = ", name.replace('_', "-"))), "{name} is missing");
    }

    let project = Scratch::new();
    let package = "[package]\nname = \"table\"\nedition = \"2024\"\n[[bin]]\nname = \"table\"\npath = \"main.rs\"\n[workspace]\n";
    let files = [
        ("Cargo.toml", package.to_owned() + &dependencies),
        ("Cargo.lock", read("Cargo.lock")),
        ("main.rs", program),
    ];
    for (name, text) in files {
        std::fs::write(project.path().join(name), text).expect(name);
    }
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--prefix=none", "--manifest-path"]).arg(project.path().join("Cargo.toml"));
    let tree = tree.current_dir(root()).output().expect("cargo");
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let tree = String::from_utf8(tree.stdout).expect("text");
    let is_built = |name: &str| tree.contains(&format!("\n{name} v"));
    let stores = backends().into_iter().filter(|package| package.folder.join("src/descriptor.rs").exists());
    let stores = Vec::from_iter(stores.map(|package| package.name));
    assert!(!stores.is_empty() && !stores.iter().any(|name| is_built(name)), "{tree}");
    assert!(is_built("leasehold-record") && !is_built("leasehold-object"), "{tree}");
    assert!(is_built("leasehold-conformance"), "the guide runs `conformance`");
}
