//! What is told of a migration, in words and in JSON.

use leasehold::migrate::{DryRun, MigrationStatus, Phase, PresentClient, Stage, Waiting};
use serde_json::{Value, json};

use crate::admin::print_line;
use crate::args::Output;
use crate::duration::show;
use crate::exit::{Ending, Failure};
use crate::show::millis;

pub(super) fn told<T>(
    output: Output,
    text: &dyn Fn(&T) -> String,
    json: &dyn Fn(&T) -> Value,
    what: &T,
) -> Result<Ending, Failure> {
    Ok(print_line(&match output {
        Output::Json => crate::show::to_json_text(&json(what)),
        Output::Table | Output::Wide => text(what),
    }))
}

pub(super) fn waiting_text(waiting: &Waiting) -> String {
    match waiting {
        Waiting::Clients { count } => format!(
            "clients that have not followed yet: {count}. Each follows with its next renewal, or is gone when its presence runs out"
        ),
        Waiting::Strangers { count, names } => {
            let names: Vec<&str> = names.iter().map(leasehold::LeaseName::as_str).collect();
            format!(
                "names held in the old store by clients that do not know of the migration: {count} ({}). Give those clients the migrate: URL, or wait until they end. After --over-strangers nobody gets a new lease meanwhile",
                names.join(", ")
            )
        }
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

pub(super) fn status_text(status: &MigrationStatus) -> String {
    let what = match (status.stage, status.is_final) {
        _ if status.is_seal_lost => {
            "the fleet uses the new store, but the old one is NOT SEALED and grants the same names to clients of its plain URL; repeat `finish`"
        }
        (_, true) => "the fleet is on the new store; give its clients the new URL when it suits you",
        (Stage::Source, _) => "clients use the old store alone",
        (Stage::Both, _) => "clients lock both stores",
        (Stage::Sealed, _) => "the old store grants nothing more; `finish` or `abort` goes on",
        (Stage::Opening, _) => "the old store is being opened again; `abort` or `finish` goes on",
        (Stage::Draining, _) => {
            "clients use the new store alone for each name that has left the old one; `finish` goes on, and it is too late to abort"
        }
        (Stage::Target, _) => "clients use the new store; `finish` ends the migration",
    };
    let there = status.target_names.map_or_else(|| "?".to_owned(), |count| count.to_string());
    let mut text = format!(
        "STAGE    {}: {what}\nNAMES    {} taken in the old store, {there} in the new one\nCLIENTS  {} present",
        stage_word(status),
        status.source_names,
        status.clients.len(),
    );
    for client in &status.clients {
        let label = if client.label.is_empty() { "-" } else { &client.label };
        let remaining = client.remaining.map_or_else(String::new, |d| format!(", for {} at least", show(d)));
        text.push_str(&format!("\n         {label} in {}{remaining}", client.phase.word()));
    }
    text
}

pub(super) fn status_json(status: &MigrationStatus) -> Value {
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
        "both stores can take part; {} names are taken in the old one, {waiting} wait for one, {} have fenced values",
        plan.names, plan.fenced_names
    );
    for lost in &plan.lost {
        text.push_str(&format!("\nlost: {lost}"));
    }
    if !plan.lost.is_empty() {
        let words: Vec<&str> = plan.lost.iter().map(|lost| lost.property.word()).collect();
        text.push_str(&format!("\nif your jobs do not need that: --accept {}", words.join(",")));
    }
    text
}

pub(super) fn plan_json(plan: &DryRun) -> Value {
    let lost =
        |lost: &leasehold::migrate::Loss| json!({ "property": lost.property.word(), "what": lost.what });
    json!({
        "names": plan.names,
        "waiting": plan.waiting,
        "fenced_names": plan.fenced_names,
        "lost": plan.lost.iter().map(lost).collect::<Vec<_>>(),
    })
}
