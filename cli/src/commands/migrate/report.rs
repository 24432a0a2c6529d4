//! What is told of a migration, in words and in JSON.

use leasehold::migrate::{DryRun, MigrationStatus, Phase, PresentClient, Stage, Waiting};
use serde_json::{Value, json};

use crate::context::config::Store;
use crate::output::duration::show;
use crate::output::exit::Ending;
use crate::output::format::Output;
use crate::output::show::millis;
use crate::output::stdout::print_line;

pub(super) fn told(output: Output, text: &str, json: &Value) -> Ending {
    match output {
        Output::Json => print_line(&crate::output::show::to_json_text(json)),
        Output::Table | Output::Wide => print_line(text),
    }
}

pub(super) fn waiting_text(waiting: &Waiting) -> String {
    match waiting {
        Waiting::Clients { count } => format!(
            "clients that have not followed yet: {count}. Each follows with its next renewal, or its registration expires"
        ),
        Waiting::Strangers { count, names } => {
            let names: Vec<&str> = names.iter().map(leasehold::LeaseName::as_str).collect();
            format!(
                "names held in the source by unmigrated clients: {count} ({}). Give those clients the migration URL, or wait until they end. Such a pipeline's detached lease has to end, and so has one that the target cannot keep. With --over-unmigrated, no lease is granted meanwhile",
                names.join(", ")
            )
        }
        Waiting::InterruptedCopy { name } => format!(
            "an interrupted coordinator was copying fenced values of the holder of {name:?}: its write may still arrive. Wait for that lease to end, or restart its holder"
        ),
        _ => "something has to end first".to_owned(),
    }
}

/// Where the fleet is, in a word.
pub(super) fn stage_word(status: &MigrationStatus) -> &'static str {
    if status.is_final { "final" } else { status.stage.word() }
}

/// How many clients are present in a phase.
pub(super) fn count(status: &MigrationStatus, phase: Phase) -> usize {
    status.clients.iter().filter(|client| client.phase == phase).count()
}

/// `plain` is the store that clients use alone, if they do.
pub(super) fn status_text(status: &MigrationStatus, plain: &Store) -> String {
    let what = match (status.stage, status.is_final) {
        _ if status.is_seal_lost => {
            "clients use the target, but the source is NOT SEALED and grants the same names to unmigrated clients. Shut it down, or repeat `finish`; add --old-store-is-destroyed if it is empty"
        }
        (_, true) => "clients use the target; give them the target's URL at any time",
        (Stage::Source, _) => "clients use the source alone",
        (Stage::Both, _) => "clients lock both stores",
        (Stage::Sealed, _) => "the source grants nothing; continue with `finish` or `abort`",
        (Stage::Opening, _) => "the source is being reopened; continue with `abort` or `finish`",
        (Stage::Draining, _) => {
            "clients use the target alone for each name that has left the source; continue with `finish`. It is too late to abort"
        }
        (Stage::Target, _) => "clients use the target; `finish` ends the migration",
    };
    let there = status.target_names.map_or_else(|| "?".to_owned(), |count| count.to_string());
    let mut text = format!(
        "STAGE    {}: {what}\nNAMES    {} held in the source, {there} in the target\nCLIENTS  {} registered",
        stage_word(status),
        status.source_names,
        status.clients.len(),
    );
    for client in &status.clients {
        let label = if client.label.is_empty() { "-" } else { &client.label };
        let remaining =
            client.remaining.map_or_else(String::new, |d| format!(", registered for another {}", show(d)));
        text.push_str(&format!("\n         {label} in {}{remaining}", client.phase.word()));
    }
    if status.is_final && !status.clients.is_empty() {
        text.push_str("\n         these clients switch to the target with their next acquire or renewal");
    }
    if let Some(epoch) = status.min_epoch {
        text.push_str(&format!("\nEPOCH    {epoch}: {}", plain.min_epoch_advice(epoch)));
    }
    if status.needs_min_epoch {
        text.push_str(
            "\n         the target could not make it durable, so new clients without min_epoch are refused",
        );
    }
    text
}

pub(super) fn status_json(status: &MigrationStatus, plain: &Store) -> Value {
    let client = |client: &PresentClient| {
        json!({
            "label": client.label,
            "phase": client.phase.word(),
            "remaining_ms": client.remaining.map(millis),
        })
    };
    json!({
        "stage": stage_word(status),
        "seal_lost": status.is_seal_lost,
        "min_epoch": status.min_epoch,
        "needs_min_epoch": status.needs_min_epoch,
        "plain_url": status.min_epoch.and_then(|epoch| plain.with_min_epoch(epoch)),
        "source_names": status.source_names,
        "target_names": status.target_names,
        "clients_in_source": count(status, Phase::Source),
        "clients_in_both": count(status, Phase::Both),
        "clients": status.clients.iter().map(client).collect::<Vec<_>>(),
    })
}

pub(super) fn plan_text(plan: &DryRun) -> String {
    let waiting = plan.waiting.map_or_else(|| "an unknown number".to_owned(), |count| count.to_string());
    let mut text = format!(
        "ok: both stores can take part; names held in the source: {}, waiting clients: {waiting}, names with fenced values: {}",
        plan.names, plan.fenced_names
    );
    if let Some((free, jobs)) = plan.free_connections.zip(plan.jobs_that_fit()) {
        text.push_str(&format!(
            "\nconnections: the target has {free} free, enough for {jobs} jobs at a time. Clients keep none until `start`"
        ));
        let running = plan.names - plan.detached;
        if jobs < running as u64 {
            text.push_str(&format!(
                "\nwarning: running clients hold {running} names. If each is a job of its own, raise the target's limit before `start`"
            ));
        }
    }
    if plan.moves_detached {
        text.push_str(&format!(
            "\ndetached leases: they move with their token and their end ({} held now). Upgrade pipelines first: version 0.1.5 refuses `acquire` on the migration URL, and releases a moved lease only through that URL",
            plan.detached - plan.detached_staying
        ));
    }
    if plan.detached_staying > 0 {
        text.push_str(&format!(
            "\nwarning: detached leases that the target cannot keep: {}. `finish` waits until they have ended",
            plan.detached_staying
        ));
    }
    if !plan.is_source_used {
        text.push_str(
            "\nthe source shows no sign of use: check its URL. If it is only idle: --allow-unused-source",
        );
    }
    for primitive in &plan.unavailable {
        text.push_str(&format!("\nnote, if you use {primitive}"));
    }
    for lost in &plan.lost {
        text.push_str(&format!("\nlost: {lost}"));
    }
    if !plan.lost.is_empty() {
        let words: Vec<&str> = plan.lost.iter().map(|lost| lost.property.word()).collect();
        text.push_str(&format!("\nto accept these losses: --accept {}", words.join(",")));
    }
    text.push_str("\nnext: `leasehold migrate prepare`, with the same --from and --to");
    text
}

pub(super) fn plan_json(plan: &DryRun) -> Value {
    let lost =
        |lost: &leasehold::migrate::Loss| json!({ "property": lost.property.word(), "what": lost.what });
    let unavailable =
        |one: &leasehold::migrate::Unavailable| json!({ "primitive": one.primitive, "what": one.what });
    json!({
        "names": plan.names,
        "waiting": plan.waiting,
        "fenced_names": plan.fenced_names,
        "detached": plan.detached,
        "detached_staying": plan.detached_staying,
        "moves_detached": plan.moves_detached,
        "free_connections": plan.free_connections,
        "jobs_that_fit": plan.jobs_that_fit(),
        "source_used": plan.is_source_used,
        "lost": plan.lost.iter().map(lost).collect::<Vec<_>>(),
        "unavailable": plan.unavailable.iter().map(unavailable).collect::<Vec<_>>(),
    })
}
