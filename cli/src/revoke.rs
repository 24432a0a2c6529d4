//! `leasehold revoke`: requests the release of a lease and waits for it. `--force` ends the lease after the grace period.

use std::time::Duration;

use leasehold::{
    BackendContext, LeaseClient, PendingRevoke, Released, RevokeError, RevokeRequest, RevokeStanding,
};

use crate::admin::print;
use crate::args::RevokeArgs;
use crate::duration::show;
use crate::exit::{Ending, Exit, Failure};
use crate::run::report::write_line;
use crate::show::who;

pub(crate) async fn run(
    client: &LeaseClient,
    context: &BackendContext,
    args: &RevokeArgs,
) -> Result<Ending, Failure> {
    let name = &args.name;
    let holder = client.inspect(name).await?.holder().map(|holder| holder.token);
    let Some(token) = args.token.or(holder) else {
        return print(format!("Nobody holds {name:?}: nothing to do.\n"));
    };
    let by = args.by.clone().unwrap_or_else(who);
    let request = RevokeRequest::new(name.clone(), token, args.within, by, args.reason.clone());
    let within = show(args.within);
    let pending = match client.request_revoke(&request).await {
        Ok(pending) => {
            write_line(&format!("leasehold: the holder of {name:?} must release it within {within}"));
            pending
        }
        Err(e) if args.force && e.is_untold() && holder == Some(token) => {
            write_line(&format!(
                "leasehold: the holder of {name:?} cannot be notified: waiting {within} anyway"
            ));
            client.untold_revoke(request)
        }
        Err(RevokeError::Backend(e)) => return Err(e.into()),
        Err(e @ RevokeError::BadText) => return Err(Failure::usage(e)),
        Err(e) => return Err(Failure::new(Exit::Lost, e)),
    };
    let mut standing = pending.wait().await?;
    if let RevokeStanding::Refused { why } = &standing {
        write_line(&format!("leasehold: the holder refuses: {why}"));
        if args.force {
            // It may change its mind: the time is its own.
            context.sleep_until(pending.until()).await;
            standing = pending.look().await?;
        }
    }
    match standing {
        RevokeStanding::Ended => print(format!("The holder of {name:?} has released it.\n")),
        _ if args.force => force(&pending, args).await,
        standing => {
            let silent = match standing {
                RevokeStanding::Refused { .. } => "",
                _ => " (a command receives the request only under `run --on-revoke`)",
            };
            Err(Failure::new(
                Exit::Busy,
                format_args!(
                    "{name:?} is still held with token {token}{silent}: `leasehold force-release` ends that grant, and --force does so after the grace period"
                ),
            ))
        }
    }
}

async fn force(pending: &PendingRevoke, args: &RevokeArgs) -> Result<Ending, Failure> {
    let name = &args.name;
    let forced = match args.keep_for {
        Some(keep_for) => pending.force(keep_for).await.map(|released| (released, keep_for)),
        None => pending.force_until_deadline().await,
    };
    let kept = match forced? {
        (Released::Released, Duration::ZERO) => {
            "The name is free now, so the next holder can overlap with it unless the resource checks tokens"
                .to_owned()
        }
        (Released::Released, keep_for) => format!("The name stays taken for {}", show(keep_for)),
        _ => return print(format!("The holder of {name:?} has released it.\n")),
    };
    print(format!("Forced the holder of {name:?} out; it learns that at its next renewal. {kept}.\n"))
}
