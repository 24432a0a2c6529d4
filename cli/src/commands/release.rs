//! `leasehold release`: ends a detached lease by its token.

use std::sync::Mutex;
use std::time::Duration;

use clap::Args;
use leasehold::history::Recorder;
use leasehold::{Error, InvalidLock, LeaseClient, LeaseName, LeaseState, LostCause, Token};
use serde_json::json;

use crate::context::admission::Admission;
use crate::context::connect::{CLEAN_UP_LIMIT, Patience, Target, block_on, client, finish};
use crate::context::history::{FLUSH_LIMIT, Recording};
use crate::context::values::{name, token};
use crate::output::duration::show;
use crate::output::exit::{Ending, Exit, Failure, stale};
use crate::output::report::Reporter;
use crate::output::show::who;

/// How long a connection is retried. A stock failover takes up to 40 s, and a lease that stays blocks its name for much longer.
const CONNECT_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(crate) struct ReleaseArgs {
    /// Lease name
    #[arg(value_name = "NAME", value_parser = name)]
    name: LeaseName,
    /// The token that `acquire` printed. To end a running job's lease, use `revoke --force`
    #[arg(long, value_name = "T", value_parser = token)]
    token: Token,
    #[command(flatten)]
    recording: Recording,
    /// Print no warnings, and nothing about a stale token
    #[arg(short = 'q', long)]
    quiet: bool,
}

pub(crate) fn run(target: Target<'_>, args: &ReleaseArgs) -> Result<Ending, Failure> {
    let (store, reporter) = (target.resolve()?, Reporter::new(args.quiet, false, false));
    let limit = target.is_timeout_given.then_some(target.op_timeout);
    let admission = Admission {
        name: &args.name,
        reporter,
        wait: limit.unwrap_or(CONNECT_LIMIT),
        waits_through_outages: true,
        target,
        reached_at: &Mutex::default(),
    };
    block_on(async |watchdog| {
        let connect = async |_| client(&store, watchdog, target, Patience::None).await;
        let client = admission.repeat(&mut Duration::default(), connect).await?;
        // A history that cannot be written must not keep the name taken.
        let recorder = |history| Recorder::new(history, who()).ending_for_others();
        let history = args.recording.start(&client, &store.url, recorder).await.unwrap_or_else(|failure| {
            let cause = failure.message.trim_end_matches("; nothing was acquired");
            reporter.warn("history", json!({}), cause);
            None
        });
        let ending = watchdog.context().timeout(limit.unwrap_or(Duration::MAX), release(&client, args)).await;
        if let Some(history) = history {
            history.flush(FLUSH_LIMIT).await;
        }
        finish(&client, watchdog, CLEAN_UP_LIMIT).await;
        ending.unwrap_or_else(|| {
            let (url, after) = (&store.url, show(target.op_timeout));
            let message = format!(
                "{url} did not confirm the release within {after}: the lease may still be held. Retry"
            );
            Err(Failure::new(Exit::Unavailable, message))
        })
    })
}

async fn release(client: &LeaseClient, args: &ReleaseArgs) -> Result<Ending, Failure> {
    let ReleaseArgs { name, token, .. } = args;
    match client.release_detached(name.as_str(), *token).await {
        Ok(()) => Ok(Exit::Ok.into()),
        Err(Error::Lost(over)) => {
            let cause = match over.state {
                LeaseState::Lost(cause) if cause != LostCause::ExpiredInStore => cause.to_string(),
                _ => "it has expired, or was already released".to_owned(),
            };
            stale(
                args.quiet,
                format_args!("{name:?} is not held with token {token}: {cause}. Nothing changed"),
            )
        }
        Err(Error::Invalid(InvalidLock::NotDetached)) => Err(Failure::usage(format_args!(
            "token {token} belongs to a running holder of {name:?}, which releases its own lease. Nothing changed. To end that lease, use `leasehold revoke --force`"
        ))),
        Err(Error::Backend(e)) => Err(e.into()),
        Err(e) => Err(Failure::new(Exit::Internal, e)),
    }
}
