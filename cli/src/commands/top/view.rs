//! Which rows are shown in which order, and which one is selected.

use std::cmp::Reverse;
use std::ops::Range;
use std::time::Duration;

use crossterm::event::KeyCode;

use super::known::Known;
use super::rows::{Row, State};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    /// Leases at risk, then those with the longest wait behind them.
    Urgency,
    Name,
    /// The oldest first.
    Age,
    /// The most waiters first.
    Waiting,
}

pub(super) enum Exiting {
    Silently,
    /// The selected row is printed in full.
    WithDetail,
}

pub(super) struct View {
    pub(super) known: Known,
    pub(super) filter: String,
    /// Whether letters go to the filter.
    pub(super) is_typing: bool,
    order: Order,
    /// The indices of the rows that match the filter, in order.
    shown: Vec<usize>,
    /// A position in `shown`, as is `first`.
    cursor: usize,
    /// Whether the user has chosen a row. Until then, the first one is selected.
    is_chosen: bool,
    /// The first row on the screen, and how many fit.
    first: usize,
    page: usize,
}

impl View {
    pub(super) fn new(known: Known) -> Self {
        let mut view = View {
            known,
            filter: String::new(),
            is_typing: false,
            order: Order::Urgency,
            shown: Vec::new(),
            cursor: 0,
            is_chosen: false,
            first: 0,
            page: 1,
        };
        view.arrange();
        view
    }

    /// The selection stays with its holder, or else with its name.
    pub(super) fn update(&mut self, known: Known) {
        let chosen = self.selected().filter(|_| self.is_chosen).map(|row| (row.id.clone(), row.name.clone()));
        self.known = known;
        self.arrange();
        let found = chosen.and_then(|(id, name)| {
            let rows = || self.rows(0..self.len());
            rows().position(|row| row.id == id).or_else(|| rows().position(|row| row.name == name))
        });
        self.cursor = found.unwrap_or(self.cursor).min(self.len().saturating_sub(1));
    }

    fn arrange(&mut self) {
        let (known, filter) = (&self.known, self.filter.to_lowercase());
        let rows = &known.table.rows;
        self.shown = (0..rows.len()).filter(|at| rows[*at].searched.contains(&filter)).collect();
        // The table is sorted by name, and these sorts are stable.
        match self.order {
            Order::Urgency => self.shown.sort_by_cached_key(|at| Reverse(urgency(&rows[*at], known))),
            Order::Name => {}
            Order::Age => self.shown.sort_by_key(|at| Reverse(rows[*at].age)),
            Order::Waiting => self.shown.sort_by_key(|at| Reverse(rows[*at].waiting)),
        }
    }

    pub(super) fn press(&mut self, key: KeyCode) -> Option<Exiting> {
        match (key, self.is_typing) {
            (KeyCode::Char(letter), true) => self.start_over(|view| view.filter.push(letter)),
            (KeyCode::Backspace, true) => self.start_over(|view| _ = view.filter.pop()),
            (KeyCode::Enter, true) => self.is_typing = false,
            (KeyCode::Esc, _) => {
                self.start_over(|view| (view.filter, view.is_typing) = (String::new(), false))
            }
            (KeyCode::Char('/'), _) => self.is_typing = true,
            (KeyCode::Char('s'), _) => self.start_over(|view| view.order = view.order.next()),
            (KeyCode::Char('q'), _) => return Some(Exiting::Silently),
            (KeyCode::Enter, _) => return Some(Exiting::WithDetail),
            (KeyCode::Up | KeyCode::Char('k'), _) => self.choose(self.cursor.saturating_sub(1)),
            (KeyCode::Down | KeyCode::Char('j'), _) => self.choose(self.cursor + 1),
            (KeyCode::PageUp, _) => self.choose(self.cursor.saturating_sub(self.page)),
            (KeyCode::PageDown | KeyCode::Char(' '), _) => self.choose(self.cursor + self.page),
            (KeyCode::Home | KeyCode::Char('g'), _) => self.choose(0),
            (KeyCode::End | KeyCode::Char('G'), _) => self.choose(usize::MAX),
            _ => {}
        }
        None
    }

    fn start_over(&mut self, change: impl FnOnce(&mut Self)) {
        change(self);
        (self.cursor, self.is_chosen) = (0, false);
        self.arrange();
    }

    fn choose(&mut self, position: usize) {
        (self.cursor, self.is_chosen) = (position.min(self.len().saturating_sub(1)), true);
    }

    /// The positions that a screen with room for `page` rows shows. They include the selected one.
    pub(super) fn scroll(&mut self, page: usize) -> Range<usize> {
        self.page = page.max(1);
        let first = self.first.min(self.len().saturating_sub(self.page));
        self.first = first.clamp((self.cursor + 1).saturating_sub(self.page), self.cursor);
        self.first..self.len().min(self.first + self.page)
    }

    pub(super) fn len(&self) -> usize {
        self.shown.len()
    }

    pub(super) fn rows(&self, positions: Range<usize>) -> impl Iterator<Item = &Row> {
        self.shown[positions].iter().map(|at| &self.known.table.rows[*at])
    }

    pub(super) fn selected(&self) -> Option<&Row> {
        self.shown.get(self.cursor).map(|at| &self.known.table.rows[*at])
    }

    pub(super) fn order(&self) -> &'static str {
        match self.order {
            Order::Urgency => "urgency",
            Order::Name => "name",
            Order::Age => "age",
            Order::Waiting => "waiting",
        }
    }
}

impl Order {
    fn next(self) -> Self {
        match self {
            Order::Urgency => Order::Name,
            Order::Name => Order::Age,
            Order::Age => Order::Waiting,
            Order::Waiting => Order::Urgency,
        }
    }
}

fn urgency(row: &Row, known: &Known) -> (bool, bool, Option<Duration>, u64) {
    let waiting = row.waiting.unwrap_or(0);
    let longest = if waiting > 0 { known.longest_wait(&row.name) } else { None };
    (row.state == State::AtRisk, row.state == State::Late, longest, waiting)
}

#[cfg(test)]
mod tests {
    use super::super::known::tests::read;
    use super::super::rows::Sights;
    use super::super::rows::tests::{at, taken};
    use super::*;

    fn names(view: &View) -> String {
        view.rows(0..view.len()).map(|row| row.name.as_str()).collect()
    }

    #[test]
    fn risk_comes_first_then_the_longest_wait_and_the_selection_keeps_its_row() {
        let all = |e, f| {
            let rows = [("a", 30, 0), ("b", 30, 9), ("c", 30, 5), ("d", 30, 1), ("e", e, 0), ("f", f, 0)];
            rows.map(|(name, left, waiting)| taken(name, 1, left, waiting)).into()
        };
        let mut sights = Sights::default();
        let mut known = Known::new(sights.table(all(30, 30), true, [at(0); 2]));
        let mut view = View::new(known.clone());
        assert_eq!(names(&view), "bcdaef");
        view.press(KeyCode::Down);
        read(&mut known, "c", Some(5), 0);
        read(&mut known, "d", Some(600), 0);
        known.set_table(sights.table(all(14, 7), true, [at(20); 2]));
        view.update(known);
        assert_eq!(
            (names(&view).as_str(), view.selected().map(|row| row.name.as_str())),
            ("fedcba", Some("c"))
        );
        assert_eq!(view.scroll(2), 2..4);
        for (typed, expected) in [("s", "abcdef"), ("ss", "bcdaef"), ("/at r", "f"), ("q", "")] {
            assert!(typed.chars().all(|letter| view.press(KeyCode::Char(letter)).is_none()));
            assert_eq!(names(&view), expected, "after {typed}");
        }
        assert_eq!(view.scroll(2), 0..0);
    }
}
