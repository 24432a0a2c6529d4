//! `leasehold migrate`: moves running clients from one store to another, one safe step at a time.

mod args;
mod report;
mod stores;
mod view;

use std::sync::Arc;
use std::time::Duration;

use leasehold::migrate::{Goal, Migration, MigrationError, Moved, Stage};
use leasehold::{BackendContext, LeaseClient};
use serde_json::json;

use args::Job;
pub(crate) use args::MigrateArgs;

use crate::context::connect::{Target, block_on};
use crate::context::outage::briefly;
use crate::context::recovery::outwait;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::format::Output;
use crate::output::progress::with_progress;
use crate::output::report::write_line;
use report::{plan_json, plan_text, status_json, status_text, told, waiting_text};
use stores::Stores;
use view::View;

/// Pause before a step that has to wait is tried again.
const PAUSE: Duration = Duration::from_millis(200);
/// What a terminal shows while the stores are scanned.
const READING: &str = "reading the stores";

pub(crate) fn only_reads(args: &MigrateArgs) -> bool {
    matches!(args.job(), Ok(Job::Plan | Job::Status))
}

pub(crate) fn run(target: Target<'_>, args: &MigrateArgs) -> Result<Ending, Failure> {
    let job = args.job()?;
    let stores = Stores::chosen(target.store, args)?;
    if stores.id.is_none() && !matches!(job, Job::Plan | Job::Prepare { .. } | Job::Status) {
        write_line(
            "leasehold: warning: without a migration id, a mistyped store can go unnoticed. Use the URL that `leasehold migrate prepare` prints",
        );
    }
    block_on(async |watchdog| {
        let clients = stores.connect(job, watchdog, target).await?;
        let answer = act(args, job, &stores, &clients, watchdog.context()).await;
        for client in clients.iter().flatten() {
            crate::context::connect::finish(client, watchdog, crate::context::connect::CLEAN_UP_LIMIT).await;
        }
        answer
    })
}

fn migration_of(
    [source, target]: &[Option<LeaseClient>; 2],
    id: Option<&str>,
    context: BackendContext,
) -> Result<Migration, Failure> {
    let store = |client: &LeaseClient| Arc::clone(client.backend());
    let migration = match (source, target) {
        (Some(source), Some(target)) => Migration::new(store(source), store(target), context),
        (Some(source), None) => Migration::without_target(store(source), context),
        (None, Some(target)) => Migration::without_source(store(target), context),
        (None, None) => return Err(Failure::config(MigrationError::StoreMissing)),
    };
    let migration = migration.map_err(|e| failed(e.into()))?;
    Ok(id.into_iter().fold(migration, Migration::with_id))
}

async fn act(
    args: &MigrateArgs,
    job: Job,
    stores: &Stores,
    clients: &[Option<LeaseClient>; 2],
    context: BackendContext,
) -> Result<Ending, Failure> {
    let migration =
        migration_of(clients, stores.id.as_deref(), context.clone())?.accepting(args.accept.iter().copied());
    let (goal, until) = match job {
        Job::Plan => {
            let read = async || with_progress(&context, READING, migration.plan()).await.map_err(failed);
            let plan = briefly(LeaseClient::OPERATION_TIMEOUT, read).await?;
            return Ok(told(args.output, &plan_text(&plan), &plan_json(&plan)));
        }
        Job::Prepare { allow_unused_source } => {
            let id = with_progress(&context, READING, migration.prepare(allow_unused_source))
                .await
                .map_err(failed)?;
            let url = stores.client_url(&id);
            write_line(
                "leasehold: the stores are paired. Give this URL to all clients, then run `leasehold migrate start --store URL`",
            );
            return Ok(told(args.output, &url, &json!({ "id": id, "url": url })));
        }
        Job::Status => return status(args, stores, &migration, &context).await,
        Job::GiveUpSource(longest_ttl) => {
            migration.finish_without_source(longest_ttl, args.over_strangers).await.map_err(failed)?;
            write_line(match clients[0] {
                Some(_) => "leasehold: the source had no record of this migration, and is sealed now",
                None => {
                    "leasehold: the source did not respond and is not sealed: keep clients away from it if it comes back"
                }
            });
            write_line(
                "leasehold: fenced values and marks that were last written before the start, or by unmigrated clients, are lost with the source. So are detached leases",
            );
            return status(args, stores, &migration, &context).await;
        }
        Job::Step { goal, until } => (goal, until),
    };
    if goal == Goal::Start && migration.status().await.map_err(failed)?.stage != Stage::Source {
        // Begun already. A step would shut out a coordinator that is at work.
        return status(args, stores, &migration, &context).await;
    }
    let before = if goal == Goal::Abort { Some(migration.status().await) } else { None };
    if let Err(mut failure) = go(args, &migration, goal, until, &context).await {
        if failure.ending == Exit::Config.into()
            && matches!(before, Some(Err(MigrationError::AnotherMigration)))
        {
            failure.message.push_str(
                ". If the target lost its data after the switch, its tokens may be too low now: stop its clients",
            );
        }
        if failure.ending == Exit::Busy.into() && args.output == Output::Json {
            // Where the fleet waits. The failure is what counts.
            let _ = status(args, stores, &migration, &context).await;
        }
        return Err(failure);
    }
    if stores.id.is_none() && matches!(&before, Some(Ok(before)) if before.stage == Stage::Source) {
        write_line(
            "leasehold: no migration was under way from the source, so no client was moved back. If you expected one, check both URLs",
        );
    }
    let source_alone = || migration_of(&[clients[0].clone(), None], None, context.clone());
    if matches!(before, Some(Err(MigrationError::AnotherMigration | MigrationError::WrongId { .. }))) {
        write_line(
            "leasehold: these two stores had no migration in common, and clients of the source use it alone now. That is right if a store has lost its data. If a URL is mistyped, repeat the abort with the right ones",
        );
        return status(args, stores, &source_alone()?, &context).await;
    }
    let shown = match (status(args, stores, &migration, &context).await, goal) {
        // An abort needs the source alone.
        (Err(failure), Goal::Abort) => {
            write_line(&format!("leasehold: {}; an abort needs only the source", failure.message));
            status(args, stores, &source_alone()?, &context).await
        }
        (shown, _) => shown,
    };
    shown.map_err(|failure| {
        Failure::new(
            failure.ending,
            format_args!("the step was taken, but the status cannot be read: {}", failure.message),
        )
    })
}

/// Steps until the record says one of `until`, or nothing is left to do.
async fn go(
    args: &MigrateArgs,
    migration: &Migration,
    goal: Goal,
    until: &[Stage],
    context: &BackendContext,
) -> Result<(), Failure> {
    // Whoever goes on by himself has no reason to give up.
    let give_up = (!args.auto).then(|| context.now() + args.wait);
    let mut view = View::new();
    loop {
        let step = async || match with_progress(context, "taking the next step", migration.step(goal)).await {
            Err(MigrationError::Store(e)) if e.recovers_in().is_some() => Err(e),
            moved => Ok(moved),
        };
        let waiting = match outwait(step).await? {
            Ok(Moved::Done) => break,
            Ok(Moved::To(stage)) if until.contains(&stage) => break,
            // Nobody is granted a name before the next step. A picture would take time: all names are counted for it.
            Ok(Moved::To(Stage::Sealed)) => continue,
            Ok(Moved::Waiting(waiting)) => Some(waiting),
            Ok(_) => None,
            // It was away for a moment, or somebody else goes on too.
            Err(MigrationError::Store(e)) if args.auto && e.is_retryable() => {
                view.say(&format!("{e}; retrying"));
                context.sleep(PAUSE).await;
                continue;
            }
            Err(e) => return Err(failed(e)),
        };
        if view.is_live() {
            view.draw(&migration.status().await.map_err(failed)?, waiting.as_ref());
        }
        if let Some(waiting) = waiting {
            if give_up.is_some_and(|give_up| context.now() + PAUSE >= give_up) {
                return Err(Failure::new(
                    Exit::Busy,
                    format_args!("--wait has expired; {}", waiting_text(&waiting)),
                ));
            }
            if !view.is_live() {
                view.say(&waiting_text(&waiting));
            }
            context.sleep(PAUSE).await;
        }
    }
    Ok(())
}

fn failed(error: MigrationError) -> Failure {
    let exit = match &error {
        MigrationError::Store(e) => return Failure::of_store(e, &error),
        MigrationError::TargetInUse { .. } | MigrationError::SourceInUse { .. } => Exit::Busy,
        MigrationError::StoreMissing => Exit::Unavailable,
        MigrationError::SourceUnused => {
            return Failure::config(format_args!("{error}. If it is only idle, add --allow-unused-source"));
        }
        _ => Exit::Config,
    };
    Failure::new(exit, error)
}

async fn status(
    args: &MigrateArgs,
    stores: &Stores,
    migration: &Migration,
    context: &BackendContext,
) -> Result<Ending, Failure> {
    let read = async || with_progress(context, READING, migration.status()).await.map_err(failed);
    let status = briefly(LeaseClient::OPERATION_TIMEOUT, read).await?;
    let plain = if status.is_final { &stores.to } else { &stores.from };
    Ok(told(args.output, &status_text(&status, plain), &status_json(&status, plain)))
}
