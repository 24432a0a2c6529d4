//! The command line of `leasehold migrate`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use leasehold::migrate::{Goal, Property, Stage};

use crate::args::Output;
use crate::duration::{parse, parse_positive};
use crate::exit::Failure;

/// What is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Action {
    /// Try both stores, and tell what the fleet would lose; nothing is moved
    Plan,
    /// Clients lock both stores from now on
    Start,
    /// Where the fleet is, and who follows
    Status,
    /// The next step, as soon as it is safe; sealing the old store and switching are one
    Advance,
    /// Back to the old store; possible until the last step
    Abort,
    /// All steps that are left
    Finish,
}

#[derive(Debug, Args)]
#[command(after_help = crate::exit::help_section())]
pub(crate) struct MigrateArgs {
    /// What is to be done
    #[arg(value_enum)]
    pub(super) action: Action,
    /// The store that the fleet is on: a URL, or a name from a configuration file
    #[arg(long, value_name = "URL-OR-NAME")]
    pub(super) from: String,
    /// The store that it goes to
    #[arg(long, value_name = "URL-OR-NAME")]
    pub(super) to: String,
    /// The fleet may lose these promises of the old store: the words that `plan` tells, with commas between
    #[arg(long, value_name = "WORD", value_delimiter = ',', value_parser = property)]
    pub(super) accept: Vec<Property>,
    /// With `advance`: go on to the end, each step as soon as it is safe, however long that takes
    #[arg(long)]
    pub(super) auto: bool,
    /// Seal the old store although clients that do not know of the migration hold names there: nobody gets a new
    /// lease until those have ended, and all names were compared
    #[arg(long)]
    pub(super) over_strangers: bool,
    /// With `finish`: the old store is lost and does not come back. You say so. A store that still has the migration's
    /// record is refused, and so is one where names are taken; any other store that answers at --from is taken for the
    /// emptied one, and sealed
    #[arg(long, requires = "longest_ttl")]
    old_store_is_destroyed: bool,
    /// The longest ttl in the fleet: leases that were held in the lost store alone are over after it
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, requires = "old_store_is_destroyed")]
    longest_ttl: Option<Duration>,
    /// Wait so long for clients that have to follow
    #[arg(short = 'w', long, value_name = "DURATION", value_parser = parse, default_value = "2m", allow_hyphen_values = true)]
    pub(super) wait: Duration,
    /// Output
    #[arg(short = 'o', long, value_enum, default_value = "table")]
    pub(super) output: Output,
}

/// What the arguments come to.
#[derive(Clone, Copy, Debug)]
pub(super) enum Job {
    Plan,
    Status,
    /// Steps towards the goal, until the record says one of these; to the end if there is none.
    Step {
        goal: Goal,
        until: &'static [Stage],
    },
    /// The target goes on alone.
    GiveUpSource(Duration),
}

impl MigrateArgs {
    pub(super) fn job(&self) -> Result<Job, Failure> {
        let goal = Goal::Finish { over_strangers: self.over_strangers };
        for (is_given, flag, action) in [
            (self.auto, "--auto", Action::Advance),
            (self.old_store_is_destroyed, "--old-store-is-destroyed", Action::Finish),
        ] {
            if is_given && self.action != action {
                let action = format!("{action:?}").to_lowercase();
                return Err(Failure::usage(format_args!("{flag} belongs to `leasehold migrate {action}`")));
            }
        }
        if let Some(longest_ttl) = self.longest_ttl {
            return Ok(Job::GiveUpSource(longest_ttl));
        }
        Ok(match self.action {
            Action::Plan => Job::Plan,
            Action::Status => Job::Status,
            Action::Start => Job::Step { goal: Goal::Start, until: &[Stage::Both] },
            Action::Advance if !self.auto => {
                // Not at `sealed`: nobody is granted a name until somebody goes on.
                Job::Step { goal, until: &[Stage::Source, Stage::Both, Stage::Opening, Stage::Target] }
            }
            Action::Advance | Action::Finish => Job::Step { goal, until: &[] },
            Action::Abort => Job::Step { goal: Goal::Abort, until: &[] },
        })
    }
}

fn property(text: &str) -> Result<Property, String> {
    Property::ALL.into_iter().find(|property| property.word() == text).ok_or_else(|| {
        let words: Vec<&str> = Property::ALL.iter().map(|property| property.word()).collect();
        format!("there are {}", words.join(", "))
    })
}
