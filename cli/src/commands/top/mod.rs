//! `leasehold top`: who holds what and who waits, those in trouble first.
//!
//! [`poll`] reads the store into a [`Known`], and [`screen`] shows that from a thread of its own, so that no key waits for a
//! listing.

mod detail;
mod draw;
mod known;
mod piped;
mod poll;
mod rows;
mod screen;
mod terminal;
mod view;

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use leasehold::{BackendContext, LeaseClient};
use tokio::sync::watch;

use crate::context::connect::{Target, with_client};
use crate::context::suggest::Suggest;
use crate::output::duration::parse_positive;
use crate::output::exit::{Ending, Failure};
use crate::output::progress::{LISTING, with_progress};
use crate::output::stdout::print;
use draw::Setting;
use known::Known;
use poll::Lister;
use screen::Screen;

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Filter by name prefix
    #[arg(value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Poll interval
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, default_value = "1s")]
    every: Duration,
}

pub(crate) fn run(target: Target<'_>, args: &TopArgs) -> Result<Ending, Failure> {
    let store = target.resolve()?;
    with_client(&store, target, async |client, context| {
        let mut lister = Lister::new(client, &args.prefix);
        let table = with_progress(context, LISTING, lister.list(context)).await?;
        if !std::io::stdout().is_terminal() {
            return print(piped::text(&table, client.profile().name));
        }
        let setting =
            Setting { store: client.profile().name, suggest: Suggest::new(&store), every: args.every };
        follow(client, context, lister, Known::new(table), setting).await
    })
}

/// Polls until the screen is closed.
async fn follow(
    client: &LeaseClient,
    context: &BackendContext,
    lister: Lister<'_>,
    first: Known,
    setting: Setting,
) -> Result<Ending, Failure> {
    let (every, known, selected) = (setting.every, watch::Sender::new(first), watch::Sender::new(None));
    let mut screen = Screen::open(setting, context.clone(), known.subscribe(), selected.clone())?;
    tokio::select! {
        ended = screen.closed() => ended,
        never = lister.repeat(context, every, &known) => match never {},
        never = poll::details(client, context, &known, selected.subscribe()) => match never {},
    }
}
