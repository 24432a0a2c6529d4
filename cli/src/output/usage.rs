//! Reports mistakes on the command line without repeating a secret, and gives JSON output both of its flags.

use std::io::Write;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command};
use leasehold::LeaseName;

use crate::output::excerpt::excerpt;
use crate::output::exit::{Ending, Exit};

/// A subcommand declares `--json` or `--output`. This adds the other spelling, which sets the declared one.
pub(crate) fn with_both_json_flags(command: Command) -> Command {
    let find = |id: &str| command.get_arguments().find(|arg| arg.get_id() == id).cloned();
    let (declared, value, set, added) = match (find("json"), find("output")) {
        (Some(json), None) => {
            let output = Arg::new("output").short('o').long("output").value_name("FORMAT");
            (json, "json", "true", output.value_parser(["text", "json"]).help("Output format"))
        }
        (None, Some(output)) => {
            let json = Arg::new("json").long("json").action(ArgAction::SetTrue);
            (output, "true", "json", json.help("Same as -o json"))
        }
        _ => return command,
    };
    let mut added = added.conflicts_with(declared.get_id()).display_order(declared.get_display_order());
    if declared.get_help_heading() == Some("Output") {
        added = added.help_heading("Output");
    }
    let added_id = added.get_id().clone();
    // `mut_args` keeps the order of the arguments, unlike `mut_arg`.
    let linked = |arg: Arg| match arg.get_id() == declared.get_id() {
        true => arg.default_value_if(added_id.clone(), value, set),
        false => arg,
    };
    command.mut_args(linked).arg(added)
}

/// `word`, unless it looks like a connection string or a part of one.
pub(crate) fn redacted(word: &str) -> &str {
    if word.contains([':', '=', '@']) { "***" } else { word }
}

/// Prints help, the version or a usage error.
pub(crate) fn report(error: &clap::Error) -> Ending {
    // A closed stream does not change the exit code.
    if !error.use_stderr() {
        let _ = error.print();
        return Exit::Ok.into();
    }
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(word)) => Some(word.as_str()),
        _ => None,
    };
    let subcommand = context(ContextKind::InvalidSubcommand);
    // For other kinds of error this is the name of one of our arguments.
    let argument = context(ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument);
    let mut text = error.render().to_string();
    for word in [subcommand, argument, context(ContextKind::InvalidValue)].into_iter().flatten() {
        let shown = excerpt(redacted(word));
        if shown != word {
            // clap ends every quotation with `'`; value parsers quote with `Debug`.
            text =
                text.replace(&format!("{word}'"), &format!("{shown}'")).replace(&format!("{word:?}"), &shown);
        }
    }
    if subcommand == Some("unlock") {
        text.push_str("\n`leasehold run` releases its lease when the command exits, and `release` ends a lease that `acquire` took. To end another holder's lease, use `revoke --force`. `leasehold inspect NAME` prints the whole command.\n");
    }
    if subcommand == Some("lock") {
        text.push_str("\nTo hold a lease while a command runs, use `leasehold run NAME -- COMMAND`. To hold one without a command, use `acquire`.\n");
    }
    let _ = std::io::stderr().write_all(text.as_bytes());
    Exit::Usage.into()
}

/// A warning for a legal lease name that is probably a pasting mistake.
pub(crate) fn name_warning(name: &LeaseName) -> Option<String> {
    let text = name.as_str();
    text.starts_with(['–', '—', '−']).then(|| {
        format!(
            "{text:?} starts with a typographic dash and is taken as the lease name; options start with '-'"
        )
    })
}
