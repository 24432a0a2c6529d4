//! What a person at a terminal sees while a migration goes on: a bar, and where the clients are. It is drawn over itself.
//! Elsewhere each new thing is one line.

use std::io::IsTerminal;

use leasehold::migrate::{MigrationStatus, Phase, Stage, Waiting};

use super::report::{count, stage_word, waiting_text};
use crate::output::report::{write_line, write_raw};

/// Cells of the bar: ten for each of the steps both, draining or sealed, target, final.
const CELLS: usize = 40;
/// Clients that are named in a row.
const NAMED_MAX: usize = 3;

pub(super) struct View {
    is_live: bool,
    /// Lines that are drawn over next.
    drawn: usize,
    said: String,
}

impl View {
    pub(super) fn new() -> Self {
        // A terminal that cannot move its cursor gets lines.
        let is_dumb = std::env::var_os("TERM").is_none_or(|term| term.is_empty() || term == "dumb");
        View { is_live: std::io::stderr().is_terminal() && !is_dumb, drawn: 0, said: String::new() }
    }

    /// Whether it is drawn over itself.
    pub(super) fn is_live(&self) -> bool {
        self.is_live
    }

    /// A line, unless it was the last one.
    pub(super) fn say(&mut self, line: &str) {
        if self.said != line {
            write_line(&format!("leasehold: {line}"));
            line.clone_into(&mut self.said);
            self.drawn = 0;
        }
    }

    pub(super) fn draw(&mut self, status: &MigrationStatus, waiting: Option<&Waiting>) {
        let lines = picture(status, waiting);
        // Up to the first line of the last picture, and everything below it away.
        if self.drawn > 0 {
            write_raw(&format!("\x1b[{}A\x1b[J", self.drawn));
        }
        write_line(&lines.join("\n"));
        self.drawn = lines.len();
    }
}

/// The lines of the picture, each short enough for a narrow terminal.
fn picture(status: &MigrationStatus, waiting: Option<&Waiting>) -> Vec<String> {
    let clients = status.clients.len();
    let followed = clients - count(status, Phase::Source);
    let quarter = CELLS / 4;
    let full = match (status.stage, status.is_final) {
        (_, true) => CELLS,
        (Stage::Target, _) => quarter * 3,
        (Stage::Sealed | Stage::Draining, _) => quarter * 2,
        // Filled by those who follow.
        (Stage::Both | Stage::Opening, _) => quarter + quarter * followed / clients.max(1) * 9 / 10,
        (Stage::Source, _) => 0,
    };
    let bar = format!("{}{}", "#".repeat(full), "-".repeat(CELLS - full));
    let mut lines = vec![format!("old [{bar}] new  {}", stage_word(status))];
    lines.push("PHASE   CLIENTS".to_owned());
    for phase in [Phase::Source, Phase::Both] {
        let here = status.clients.iter().filter(|client| client.phase == phase);
        let mut names: Vec<&str> = here.map(|client| &*client.label).filter(|l| !l.is_empty()).collect();
        names.truncate(NAMED_MAX);
        let row = format!("{:<7} {:>7}  {}", phase.word(), count(status, phase), names.join(", "));
        lines.push(row.trim_end().chars().take(79).collect());
    }
    if let Some(waiting) = waiting {
        let text = waiting_text(waiting);
        let first = text.split([';', ':']).next().unwrap_or_default();
        lines.push(first.chars().take(79).collect());
    }
    lines
}
