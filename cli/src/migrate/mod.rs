//! `leasehold migrate`: moves a fleet from one store to another, one safe step at a time.

mod args;
mod report;
mod view;

use std::sync::Arc;
use std::time::Duration;

use leasehold::migrate::{Goal, Migration, MigrationError, Moved, Stage};
use leasehold::{BackendContext, LeaseClient, Watchdog};

use args::Job;
pub(crate) use args::MigrateArgs;

use crate::args::Output;
use crate::config::{Store, Surroundings};
use crate::connect::Patience;
use crate::exit::{Ending, Exit, Failure, of_kind};
use crate::run::report::write_line;
use report::{plan_json, plan_text, status_json, status_text, told, waiting_text};
use view::View;

/// Pause before a step that has to wait is tried again.
const PAUSE: Duration = Duration::from_millis(200);

pub(crate) fn run(op_timeout: Duration, args: &MigrateArgs) -> Ending {
    moved(op_timeout, args).unwrap_or_else(|failure| {
        write_line(&format!("leasehold: {}", failure.message));
        failure.ending
    })
}

fn moved(op_timeout: Duration, args: &MigrateArgs) -> Result<Ending, Failure> {
    let job = args.job()?;
    let around = Surroundings::of_process();
    let (from, to) = (around.store(Some(&args.from))?, around.store(Some(&args.to))?);
    if [&from, &to].iter().any(|store| store.url.scheme() == "memory") {
        return Err(Failure::config(
            "a memory:// store ends with this command, so no fleet can use it; nothing was changed. Name another store",
        ));
    }
    // A mistyped source would be created and moved, while the real one goes on granting. A destroyed one is created to
    // be sealed.
    let stores = [if matches!(job, Job::GiveUpSource(_)) { from } else { from.existing() }, to];
    let runtime = crate::connect::runtime()?;
    let result = runtime.block_on(async {
        let watchdog = Watchdog::start().map_err(|e| Failure::new(Exit::Internal, e))?;
        let clients = connect(&stores, job, &watchdog, op_timeout).await?;
        let answer = act(args, job, &clients, watchdog.context()).await;
        for client in clients.iter().flatten() {
            crate::connect::finish(client, &watchdog, Duration::from_millis(500)).await;
        }
        answer
    });
    runtime.shutdown_background();
    result
}

/// Connects to both stores; to one where the job is possible without the other.
async fn connect(
    [from, to]: &[Store; 2],
    job: Job,
    watchdog: &Watchdog,
    op_timeout: Duration,
) -> Result<[Option<LeaseClient>; 2], Failure> {
    let client = |store| crate::connect::client(store, watchdog, op_timeout, Patience::None);
    let is_silent = |failure: &Failure| failure.ending == Exit::Unavailable.into();
    let source = match (client(from).await, job) {
        // A file that is locked is there.
        (Err(failure), Job::GiveUpSource(_)) if is_silent(&failure) && from.url.scheme() != "sqlite" => None,
        (Err(failure), _) if failure.ending == Exit::Config.into() => {
            return Err(Failure::config(format_args!(
                "--from, the store that the fleet uses now, cannot be used; nothing was changed: {}",
                failure.message
            )));
        }
        (source, _) => Some(source?),
    };
    let target = match client(to).await {
        Err(failure) if matches!(job, Job::Step { goal: Goal::Abort, .. }) && is_silent(&failure) => {
            write_line(&format!("leasehold: {}; only the old store is asked", failure.message));
            None
        }
        target => Some(target?),
    };
    Ok([source, target])
}

fn migration_of(
    [source, target]: &[Option<LeaseClient>; 2],
    context: BackendContext,
) -> Result<Migration, Failure> {
    let store = |client: &LeaseClient| Arc::clone(client.backend());
    let migration = match (source, target) {
        (Some(source), Some(target)) => Migration::new(store(source), store(target), context),
        (Some(source), None) => Migration::without_target(store(source), context),
        (None, Some(target)) => Migration::without_source(store(target), context),
        (None, None) => return Err(Failure::config(MigrationError::StoreMissing)),
    };
    migration.map_err(|e| failed(e.into()))
}

async fn act(
    args: &MigrateArgs,
    job: Job,
    clients: &[Option<LeaseClient>; 2],
    context: BackendContext,
) -> Result<Ending, Failure> {
    let migration = migration_of(clients, context.clone())?.accepting(args.accept.iter().copied());
    let (goal, until) = match job {
        Job::Plan => {
            let plan = migration.plan().await.map_err(failed)?;
            return told(args.output, &plan_text, &plan_json, &plan);
        }
        Job::Status => return status(args, &migration).await,
        Job::GiveUpSource(longest_ttl) => {
            migration.finish_without_source(longest_ttl, args.over_strangers).await.map_err(failed)?;
            write_line(match clients[0] {
                Some(_) => {
                    "leasehold: the store at --from had no record of this migration, and is sealed now"
                }
                None => {
                    "leasehold: the store at --from did not answer and is not sealed: keep clients away from it if it comes back"
                }
            });
            return Ok(crate::admin::print_line(
                "the fleet goes on with the new store alone; give its clients the new URL. Fenced values and marks that were last written before the migration started, or by clients of the plain old URL, are lost with the old store",
            ));
        }
        Job::Step { goal, until } => (goal, until),
    };
    if goal == Goal::Start && migration.status().await.map_err(failed)?.stage != Stage::Source {
        // Begun already. A step would shut out a coordinator that is at work.
        return status(args, &migration).await;
    }
    let before = if goal == Goal::Abort { Some(migration.status().await) } else { None };
    if let Err(mut failure) = go(args, &migration, goal, until, &context).await {
        if failure.ending == Exit::Config.into()
            && matches!(before, Some(Err(MigrationError::AnotherMigration)))
        {
            failure.message.push_str(
                ". If the new store lost its data after the switch, its tokens are too low now: stop its clients, and see \"When a store fails\" on the page on migration",
            );
        }
        if failure.ending == Exit::Busy.into() && args.output == Output::Json {
            // Where the fleet waits. The failure is what counts.
            let _ = status(args, &migration).await;
        }
        return Err(failure);
    }
    if matches!(&before, Some(Ok(before)) if before.stage == Stage::Source) {
        write_line(
            "leasehold: no migration was under way from the store at --from, so no fleet was moved back. If you expected one, check both URLs",
        );
    }
    if matches!(before, Some(Err(MigrationError::AnotherMigration))) {
        write_line(
            "leasehold: these two stores had no migration in common, and the fleet of --from uses that store alone now. That is right if the new store has lost its data. If a URL is mistyped, repeat the abort with the right ones",
        );
        return status(args, &migration_of(&[clients[0].clone(), None], context)?).await;
    }
    let shown = match (status(args, &migration).await, goal) {
        // An abort needs the source alone.
        (Err(failure), Goal::Abort) => {
            write_line(&format!("leasehold: {}; the old store is enough to go back to it", failure.message));
            status(args, &migration_of(&[clients[0].clone(), None], context)?).await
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
        let moved = migration.step(goal).await;
        let waiting = match moved {
            Ok(Moved::Done) => break,
            Ok(Moved::To(stage)) if until.contains(&stage) => break,
            // Nobody is granted a name before the next step. A picture would take time: all names are counted for it.
            Ok(Moved::To(Stage::Sealed)) => continue,
            Ok(Moved::Waiting(waiting)) => Some(waiting),
            Ok(_) => None,
            // It was away for a moment, or somebody else goes on too.
            Err(MigrationError::Store(e)) if args.auto && e.is_retryable() => {
                view.say(&format!("{e}; it is asked again"));
                context.sleep_until(context.now() + PAUSE).await;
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
                    format_args!("--wait is over; {}", waiting_text(&waiting)),
                ));
            }
            if !view.is_live() {
                view.say(&waiting_text(&waiting));
            }
            context.sleep_until(context.now() + PAUSE).await;
        }
    }
    Ok(())
}

fn failed(error: MigrationError) -> Failure {
    let exit = match &error {
        MigrationError::Store(e) => of_kind(e.kind()),
        MigrationError::TargetInUse { .. } | MigrationError::SourceInUse { .. } => Exit::Busy,
        _ => Exit::Config,
    };
    Failure::new(exit, error)
}

async fn status(args: &MigrateArgs, migration: &Migration) -> Result<Ending, Failure> {
    let status = migration.status().await.map_err(failed)?;
    told(args.output, &status_text, &status_json, &status)
}
