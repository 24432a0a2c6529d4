//! Layout and examples of the help text.

use clap::Command;

use crate::output::exit;

/// Headings of the subcommands. clap has headings only for options.
const GROUPS: &[(&str, &[&str])] = &[
    ("Run jobs", &["run", "elect", "acquire", "release", "check", "fence", "step"]),
    ("Observe leases", &["list", "inspect", "watch", "top", "history", "timeline", "periods"]),
    ("Manage holders", &["revoke", "force-release", "supervise", "limit", "reset-periods"]),
    ("Manage stores", &["init", "doctor", "conformance", "migrate", "epoch", "gc"]),
    ("Reference", &["explain", "completions", "man", "version"]),
];

/// Arguments of example command lines. The first word is the subcommand whose help shows them.
const EXAMPLES: &[&str] = &[
    "run nightly -- ./report.sh",
    "run --store redis://cache -n deploy -- ./deploy.sh",
    "run --wait 2m --ttl 10s --max-hold 1h backup -- ./backup.sh",
    "run --limit 3 encode -- ./encode.sh",
    "run --once-per day --tz Europe/Athens report -- ./report.sh",
    "run --once-for v1.4.2 migrate -- ./migrate.sh",
    "elect scheduler -- ./scheduler",
    "acquire deploy --for 45m --wait 10m --owner build-812",
    "release deploy --token 1796075596524000",
    "fence reports --replace report.csv -- ./export.sh",
    "step import download -- ./download.sh",
    "list jobs/ --json",
    "inspect nightly",
    "history nightly -f web-1.jsonl -f web-2.jsonl",
    "history --prefix jobs/",
    "limit encode 8",
    "limit encode --reset",
    "periods report",
    "reset-periods --once-per day report",
    "revoke backup --within 5m --reason maintenance",
    "revoke backup --force --within 0 --reason stuck",
    "force-release backup --token 1796075596524000 --reason stuck",
    "init --store postgres://admin@db/app --print --role app",
    "doctor --store postgres://app@db/app",
    "conformance --store redis://cache --filter mutex/",
    "migrate plan --from redis://cache --to postgres://app@db/app",
    "migrate prepare --from redis://cache --to postgres://app@db/app",
    "migrate start --store \"$MIGRATION_URL\"",
    "migrate finish --store \"$MIGRATION_URL\"",
    "epoch raise --above 6301963148265900",
    "explain 75",
    "completions bash",
    "man --dir /usr/local/share/man/man1",
];

/// Groups the subcommands, and adds examples. Exit codes are in `--help`, but not in `-h`.
pub(crate) fn laid_out(command: Command) -> Command {
    let mut groups = String::new();
    for (heading, names) in GROUPS {
        groups.push_str(&format!("{heading}:\n"));
        for subcommand in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
            groups.push_str(&format!("  {:<15}{about}\n", subcommand.get_name()));
        }
        groups.push('\n');
    }
    let template =
        format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}Options:\n{{options}}{{after-help}}");
    let footer = format!(
        "{}\n\nIf a job did not run, `leasehold inspect NAME` shows why, and the command that helps.\nSee `leasehold help COMMAND` for a command's options.",
        examples(&["run", "doctor"])
    );
    with_exit_codes(command.help_template(template), footer).mut_subcommands(|subcommand| {
        let mut footer = examples(&[subcommand.get_name()]);
        if let Some(own) = subcommand.get_after_help() {
            footer = format!("{footer}\n\n{own}").trim_start().to_owned();
        }
        match subcommand.get_name() {
            "run" | "elect" | "migrate" | "conformance" => with_exit_codes(subcommand, footer),
            _ if footer.is_empty() => subcommand,
            _ => subcommand.after_help(footer),
        }
    })
}

fn with_exit_codes(command: Command, footer: String) -> Command {
    command.after_long_help(format!("{footer}\n\n{}", exit::help_section())).after_help(footer)
}

fn examples(subcommands: &[&str]) -> String {
    let is_shown = |line: &&&str| line.split(' ').next().is_some_and(|name| subcommands.contains(&name));
    let lines: String =
        EXAMPLES.iter().filter(is_shown).map(|line| format!("\n  leasehold {line}")).collect();
    if lines.is_empty() { lines } else { format!("Examples:{lines}") }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_subcommand_is_in_one_group() {
        let command = crate::command();
        let mut defined: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined);
    }

    #[test]
    fn every_example_parses() {
        for line in EXAMPLES {
            let words = ["leasehold"].into_iter().chain(line.split(' ')).map(Into::into).collect();
            crate::parse(words).expect(line);
        }
    }

    /// The flags that the first column of the tables lists, under the heading that names `path`.
    fn documented_flags<'a>(page: &'a str, path: &str) -> Option<BTreeSet<&'a str>> {
        let name = format!("`{path}`");
        let is_named = |section: &&str| section.lines().next().is_some_and(|title| title.contains(&name));
        let section = page.split("\n## ").skip(1).find(is_named)?;
        let cells = section.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
        Some(cells.flat_map(|cell| cell.split(['`', ' '])).filter(|word| word.starts_with('-')).collect())
    }

    /// Where `page` differs from the flags of `command`, which is called `path`, and of its subcommands.
    fn differences(page: &str, path: &str, command: &Command) -> Vec<String> {
        let mut spellings = Vec::new();
        for arg in command.get_arguments() {
            let longs = arg.get_long_and_visible_aliases().unwrap_or_default();
            let shorts = arg.get_short_and_visible_aliases().unwrap_or_default();
            spellings.extend(longs.iter().map(|long| format!("--{long}")));
            spellings.extend(shorts.iter().map(|short| format!("-{short}")));
        }
        let flags: BTreeSet<&str> = spellings.iter().map(String::as_str).collect();
        let mut found = Vec::new();
        match documented_flags(page, path) {
            Some(listed) => {
                found.extend(flags.difference(&listed).map(|flag| format!("{path}: {flag} is not listed")));
                found.extend(listed.difference(&flags).map(|flag| format!("{path}: {flag} does not exist")));
            }
            None if flags.is_empty() && command.has_subcommands() => {}
            None => found.push(format!("{path}: no heading names it")),
        }
        for subcommand in command.get_subcommands() {
            let path = format!("{path} {}", subcommand.get_name());
            found.extend(differences(page, path.trim_start_matches("leasehold "), subcommand));
        }
        found
    }

    #[test]
    fn the_reference_has_exactly_the_flags_of_every_command() {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md"));
        let page = page.expect("docs/reference/commands.md");
        let faults = |page: &str| differences(page, "leasehold", &crate::command());
        assert_eq!(faults(&page), Vec::<String>::new(), "update docs/reference/commands.md");

        assert_eq!(
            faults(&page.replace("| `--above ", "| `--below ")),
            ["epoch raise: --above is not listed", "epoch raise: --below does not exist"]
        );
        assert_eq!(faults(&page.replace("## `gc`", "## gc")), ["gc: no heading names it"]);
    }
}
