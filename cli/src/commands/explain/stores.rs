//! `leasehold explain stores`: the matrix of what stores promise, from their profiles.

use std::time::Duration;

use leasehold::backend::{Declared, Expiry, Order, TokenSource, TtlChange, WaitMode};
use leasehold::{Durability, Profile, StoreFacts};

use crate::context::registry::registry;

/// A row: what is compared, and how a profile says it.
type Row = (&'static str, fn(&Profile) -> String);

const ROWS: [Row; 9] = [
    ("a grant survives", |profile| {
        match profile.durability {
            Durability::Process => "nothing guaranteed",
            Durability::Disk => "a crash, a loss of power",
            Durability::Replicated => "the loss of a minority of machines",
            _ => "?",
        }
        .to_owned()
    }),
    ("waiters are served", |profile| {
        match profile.order {
            Order::Unordered => "in any order",
            Order::Fifo => "first come, first served",
            _ => "?",
        }
        .to_owned()
    }),
    ("waiters", |profile| {
        match profile.wait {
            WaitMode::Notify => "are notified",
            WaitMode::Poll => "poll",
            _ => "?",
        }
        .to_owned()
    }),
    ("a grant ends with", |profile| {
        match profile.expiry {
            Expiry::Ttl => "its own ttl",
            Expiry::Session => "a shared session",
            Expiry::Connection => "its connection",
            _ => "?",
        }
        .to_owned()
    }),
    ("tokens come from", |profile| {
        match profile.token {
            TokenSource::Value => "the record and the store's clock",
            TokenSource::Native => "the store's own numbering",
            _ => "?",
        }
        .to_owned()
    }),
    ("shortest ttl", |profile| span(profile.ttl_min)),
    ("longest ttl", |profile| span(profile.ttl_max)),
    ("ttl of a held lease", |profile| {
        match profile.ttl_change {
            TtlChange::InPlace | TtlChange::Move => "can be changed",
            TtlChange::Refused => "is fixed",
            _ => "?",
        }
        .to_owned()
    }),
    ("a name can be kept after its release", |profile| {
        match profile.keep_for {
            Declared::Yes => "yes",
            Declared::No => "no",
        }
        .to_owned()
    }),
];

fn span(time: Duration) -> String {
    const DAY: u64 = 24 * 3600;
    match time.as_secs() {
        seconds if seconds >= DAY => format!("{} days", seconds / DAY),
        0 => format!("{} ms", time.as_millis()),
        seconds => format!("{seconds} s"),
    }
}

pub(super) fn markdown() -> String {
    let stores = registry().stores();
    let line = |head: &str, cell: &dyn Fn(&StoreFacts) -> String| {
        let cells: Vec<String> = stores.iter().map(cell).collect();
        format!("| {head} | {} |\n", cells.join(" | "))
    };
    let mut table = line("", &|store| store.title.to_owned());
    table.push_str(&format!("|{}\n", "---|".repeat(stores.len() + 1)));
    for (head, cell) in ROWS {
        table.push_str(&line(head, &|store| cell(&store.profile)));
    }
    table
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_store_has_a_column_and_every_cell_a_word() {
        let table = super::markdown();
        let columns = leasehold::stores().len() + 1;
        for line in table.lines() {
            assert_eq!(line.matches('|').count(), columns + 1, "{line}");
            assert!(!line.contains('?'), "a promise without a word: {line}");
        }
    }
}
