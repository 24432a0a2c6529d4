//! `leasehold epoch`: raises the epoch of a store's fencing tokens.

use leasehold::Token;

use crate::context::connect::Target;
use crate::context::timing::scan_store;
use crate::context::values::token;
use crate::output::exit::{Ending, Failure};
use crate::output::progress::with_progress;
use crate::output::stdout::print;

/// What can be done with the epoch.
#[derive(Clone, Copy, Debug, clap::Subcommand)]
pub(crate) enum EpochCommand {
    /// Make all future tokens larger than any that the store remembers. Use it after a restore or data loss
    Raise {
        /// Also exceed the epoch of this token: a recent one that a resource has seen
        #[arg(long, value_name = "TOKEN", value_parser = token)]
        above: Option<Token>,
    },
}

pub(crate) fn run(target: Target<'_>, command: EpochCommand) -> Result<Ending, Failure> {
    let EpochCommand::Raise { above } = command;
    let store = target.resolve()?;
    scan_store(&store, target, async |client, context| {
        // Clients of this URL have been granted tokens in that epoch, whatever the store remembers.
        let min_epoch = Token::from_parts(store.url.min_epoch().map_err(Failure::config)?, 0).ok();
        let raising = leasehold::raise_epoch(&**client.backend(), above.max(min_epoch));
        let epoch = with_progress(context, "raising the epoch", raising).await?;
        let exceeded = match above {
            Some(token) => format!("{token} and every token that the store remembers"),
            None => "every token that the store remembers; after a restore, use --above".to_owned(),
        };
        let why = match client.backend().facets().admin.is_some_and(|admin| admin.volatile_epoch() > 0) {
            true => {
                "The server could not make the epoch durable, so new clients without min_epoch are refused:"
            }
            false => "So that tokens keep rising after a data loss,",
        };
        print(format!(
            "Epoch {epoch}: later tokens exceed {exceeded}. Held leases keep their tokens.\n{why} {}\n",
            store.min_epoch_advice(epoch)
        ))
    })
}
