//! The lines of the screen: totals, the table, the selected row and the keys.

use std::ops::Range;
use std::time::Duration;

use leasehold::BootTime;

use super::detail::Detail;
use super::known::Known;
use super::rows::{Row, State};
use super::view::View;
use crate::context::suggest::Suggest;
use crate::output::duration::brief;
use crate::output::fit::{Fit, fitted};
use crate::output::show::{aligned, millis, mode, rfc3339};
use crate::output::text::{plain, quoted, shortened, width};

const TITLES: [&str; 9] = ["STATE", "NAME", "OWNER", "AGE", "LEFT", "WAITING", "LONGEST", "MODE", "HOLDER"];
/// The most important first. The selected row's detail has what is left out.
const COLUMNS: [(&str, Fit); 9] = [
    ("STATE", Fit::Whole),
    ("NAME", Fit::Whole),
    ("WAITING", Fit::Whole),
    ("LONGEST", Fit::Whole),
    ("OWNER", Fit::DownTo(14)),
    ("AGE", Fit::Whole),
    ("LEFT", Fit::Whole),
    ("MODE", Fit::Whole),
    ("HOLDER", Fit::Whole),
];
/// The widest state, and the gap after it.
const BEFORE_NAME: usize = "detached  ".len();
/// A lower screen shows no detail.
const ROWS_FOR_DETAIL: usize = 14;
/// A table that is overdue by so much is called old.
const OVERDUE: Duration = Duration::from_secs(3);

/// What stays the same while `top` runs.
pub(super) struct Setting {
    pub(super) store: &'static str,
    pub(super) suggest: Suggest,
    pub(super) every: Duration,
}

/// Exactly `rows` lines, of at most `columns`.
pub(super) fn draw(
    view: &mut View,
    setting: &Setting,
    (rows, columns): (usize, usize),
    now: BootTime,
) -> Vec<String> {
    let fit = |text: &str| shortened(&plain(text), columns).into_owned();
    let mut lines = vec![fit(&heading(&view.known, setting.store))];
    lines.extend(outage(&view.known, setting.every, now).map(|text| styled(&fit(&text), "1", Some("31"))));
    // The titles, the rule and the keys take a line each.
    let room = rows.saturating_sub(lines.len() + 3);
    let for_detail = if rows < ROWS_FOR_DETAIL { 0 } else { (rows / 3 + 2).min(14) };
    let visible = view.scroll(room.saturating_sub(for_detail));
    lines.extend(table(view, visible.clone(), columns));
    let note = fit(&out_of_view(view, &visible));
    lines.push(format!("{note}{}", "─".repeat(columns.saturating_sub(width(&note)))));
    if let Some(row) = view.selected() {
        let detail = Detail::of(row, &view.known, &setting.suggest);
        lines.extend(detail.lines(room.saturating_sub(visible.len()), columns).iter().map(|line| fit(line)));
    }
    lines.resize(rows.saturating_sub(1), String::new());
    lines.push(fit(&keys(view)));
    lines
}

fn heading(known: &Known, store: &str) -> String {
    let (table, time) = (&known.table, rfc3339(millis(known.table.unix_time)));
    let (late, at_risk) = (table.count(State::Late), table.count(State::AtRisk));
    format!("{}Z  {store}: {}, {late} late, {at_risk} at risk", &time[11..19], table.totals())
}

fn outage(known: &Known, every: Duration, now: BootTime) -> Option<String> {
    let age = now.since(known.table.at);
    let cause = match &known.outage {
        Some(error) => format!("the store does not respond: {error}"),
        None if age > every + OVERDUE => "waiting for the store".to_owned(),
        None => return None,
    };
    Some(format!("{} old; {cause}", brief(age)))
}

fn table(view: &View, visible: Range<usize>, columns: usize) -> Vec<String> {
    let cells = view.rows(visible.clone()).map(|row| cells(row, &view.known, columns));
    let cells: Vec<_> = [TITLES.map(str::to_owned).into()].into_iter().chain(cells).collect();
    let text = aligned(&fitted(&cells, &COLUMNS, columns));
    let mut lines = text.lines();
    let titles = lines.next().map(|titles| styled(titles, "1", None));
    let rows = lines.zip(view.rows(visible)).map(|(line, row)| {
        let colour = match row.state {
            State::AtRisk => Some("31"),
            State::Late => Some("33"),
            _ => None,
        };
        match view.selected().is_some_and(|selected| std::ptr::eq(selected, row)) {
            true => {
                styled(&format!("{line}{}", " ".repeat(columns.saturating_sub(width(line)))), "7", colour)
            }
            false => styled(line, "0", colour),
        }
    });
    titles.into_iter().chain(rows).collect()
}

fn cells(row: &Row, known: &Known, columns: usize) -> Vec<String> {
    let (word, holder) = (quoted(row.name.as_str()), row.holder.as_ref());
    let name = plain(&word);
    // A name that no line can hold must not also displace the other columns.
    let name = if BEFORE_NAME + width(&name) > columns { shortened(&name, columns / 3) } else { name };
    let cells = [
        Some(row.state.word().to_owned()),
        Some(name.into_owned()),
        row.label().map(str::to_owned),
        row.age.map(brief),
        row.left.map(brief),
        row.waiting.map(|waiting| waiting.to_string()),
        known.longest_wait(&row.name).map(brief),
        holder.map(mode),
        holder.map(|holder| holder.view.fingerprint.clone()),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).into()
}

/// The start of the rule below the table.
fn out_of_view(view: &View, visible: &Range<usize>) -> String {
    let counts = [
        (visible.start, "more above"),
        (view.len() - visible.end, "more below"),
        (view.known.table.rows.len() - view.len(), "hidden by the filter"),
    ];
    let notes: Vec<_> =
        counts.iter().filter(|(count, _)| *count > 0).map(|(n, what)| format!("{n} {what}")).collect();
    if notes.is_empty() { String::new() } else { format!("── {} ", notes.join(", ")) }
}

fn keys(view: &View) -> String {
    let filter = match (view.is_typing, view.filter.as_str()) {
        (true, typed) => return format!("/{typed}_  Enter keep  Esc clear"),
        (false, "") => "/ filter".to_owned(),
        (false, kept) => format!("/{kept} (Esc clear)"),
    };
    format!("↑↓ select  {filter}  s sort: {}  Enter print and quit  q quit", view.order())
}

/// `line` with a terminal's attribute and colour, both as SGR parameters.
fn styled(line: &str, attribute: &str, colour: Option<&str>) -> String {
    match colour.filter(|_| std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())) {
        Some(colour) => format!("\x1b[{attribute};{colour}m{line}\x1b[0m"),
        None => format!("\x1b[{attribute}m{line}\x1b[0m"),
    }
}

#[cfg(test)]
mod tests {
    use crossterm::event::KeyCode;

    use super::super::rows::Sights;
    use super::super::rows::tests::{S, at, taken};
    use super::*;

    fn screen(view: &mut View, size: (usize, usize)) -> Vec<String> {
        let setting = Setting { store: "test", suggest: Suggest::from_variable(), every: S };
        let unstyled =
            |line: String| ["0", "1", "7"].iter().fold(line, |it, n| it.replace(&format!("\x1b[{n}m"), ""));
        draw(view, &setting, size, at(0)).into_iter().map(unstyled).collect()
    }

    fn view_of(names: &[String]) -> View {
        let taken = names.iter().map(|name| taken(name, 1, 20, 0)).collect();
        View::new(Known::new(Sights::default().table(taken, true, [at(0); 2])))
    }

    #[test]
    fn every_size_is_filled_and_never_exceeded() {
        let names: Vec<_> = (1..30).map(|length| "日本/".repeat(length)).collect();
        for mut view in [view_of(&names), view_of(&[])] {
            for size in
                [1, 2, 5, 13, 14, 24, 60].into_iter().flat_map(|n| [1, 9, 20, 80, 200].map(|m| (n, m)))
            {
                view.press(KeyCode::Down);
                let lines = screen(&mut view, size);
                assert!(
                    lines.len() == size.0 && lines.iter().all(|it| width(it) <= size.1),
                    "{size:?}: {lines:#?}"
                );
            }
        }
    }

    #[test]
    fn a_name_is_whole_if_a_line_can_hold_it_and_a_command_is_never_cut() {
        let whole = "n".repeat(70);
        let text = screen(&mut view_of(std::slice::from_ref(&whole)), (24, 80)).join("\n");
        assert!(text.contains(&format!("held   {whole}")), "{text}");

        let names = ["eu", "us"].map(|end| format!("{}{end}", "jobs/".repeat(20)));
        let text = screen(&mut view_of(&names), (24, 80)).join("\n");
        for part in ["/eu ", "/us ", "LEFT", "20s", "WAITING", "Enter prints the command"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(text.replace([' ', '\n'], "").contains(&names[0]), "the detail wraps it: {text}");
    }
}
