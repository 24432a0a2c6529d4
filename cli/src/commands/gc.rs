//! `leasehold gc`: removes unused records, or the fenced values of given names.

use clap::Args;
use leasehold::{BackendContext, Error, LeaseClient, LeaseName};

use crate::context::admin::admin;
use crate::context::connect::Target;
use crate::context::recovery::outwait;
use crate::context::timing::scan;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::progress::with_progress;
use crate::output::stdout::print;

#[derive(Debug, Args)]
pub(crate) struct GcArgs {
    /// Remove only this free name's fenced values, steps and high-water mark. Its fence then accepts any token again
    #[arg(long, value_name = "NAME", value_parser = crate::context::values::fenced_name)]
    forget: Vec<LeaseName>,
}

pub(crate) fn run(target: Target<'_>, args: &GcArgs) -> Result<Ending, Failure> {
    scan(target, async |client, context| gc(client, context, args).await)
}

async fn gc(client: &LeaseClient, context: &BackendContext, args: &GcArgs) -> Result<Ending, Failure> {
    if args.forget.is_empty() {
        return collect(client, context).await;
    }
    for name in &args.forget {
        print(match outwait(async || client.forget_values(name).await.map_err(failed)).await? {
            true => format!("{name:?} has no fenced values and no high-water mark now.\n"),
            false => {
                format!("{name:?} has no fenced values now. This store cannot remove its high-water mark.\n")
            }
        })?;
    }
    Ok(Exit::Ok.into())
}

async fn collect(client: &LeaseClient, context: &BackendContext) -> Result<Ending, Failure> {
    if !admin(client)?.can_delete() {
        let store = client.profile().name;
        return print(format!("Nothing was removed: {store} stores cannot delete records safely.\n"));
    }
    let report = with_progress(context, "collecting garbage", client.collect_permitted()).await?;
    if let Some(denied) = report.denied {
        let denied = denied.to_string();
        let why = crate::output::text::plain(&denied);
        print(format!("The records of shared locks, semaphores and periodic jobs were kept: {why}\n"))?;
    }
    if report.keeps_keys {
        print(
            "Expired keys were kept, because nothing confirms this host's clock yet. Check the clock, and run gc again in an hour.\n",
        )?;
    }
    print(match report.removed {
        0 => "Nothing to remove.\n".to_owned(),
        removed => {
            format!("Records of free names removed: {removed}. Later tokens are larger than theirs.\n")
        }
    })
}

fn failed(error: Error) -> Failure {
    match error {
        Error::Held { .. } => Failure::new(Exit::Busy, format_args!("{error}. Retry when it is free")),
        Error::Backend(e) => Failure::of_store(&e, &e),
        _ => Failure::new(Exit::Internal, error),
    }
}
