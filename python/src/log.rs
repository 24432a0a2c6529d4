//! Queues the library's warnings until a Python thread passes them to `logging`.

use std::fmt::{Debug, Write};

use leasehold::fork::Static;
use pyo3::prelude::*;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

const QUEUED_MAX: usize = 1_000;
/// The levels of `logging`.
const WARNING: u8 = 30;
const ERROR: u8 = 40;

static QUEUE: Static<Queue> = Static::new(Queue { forks: 0, lines: Vec::new(), dropped: 0 });

struct Queue {
    forks: u64,
    lines: Vec<(u8, String)>,
    dropped: u64,
}

fn with_queue<T>(change: impl FnOnce(&mut Queue) -> T) -> T {
    let (forks, mut queue) = (leasehold::fork_count(), QUEUE.locked());
    // The parent logs its own warnings.
    if queue.forks != forks {
        *queue = Queue { forks, lines: Vec::new(), dropped: 0 };
    }
    change(&mut queue)
}

/// The queued levels and messages.
#[pyfunction]
pub(crate) fn take_warnings() -> Vec<(u8, String)> {
    let (mut lines, dropped) =
        with_queue(|queue| (std::mem::take(&mut queue.lines), std::mem::take(&mut queue.dropped)));
    if dropped > 0 {
        lines.push((WARNING, format!("{dropped} further warnings were dropped")));
    }
    lines
}

pub(crate) fn start() {
    // The module links its own copy of `tracing`, so nothing else has set a subscriber.
    let _ = tracing::subscriber::set_global_default(Queueing);
}

struct Queueing;

impl Subscriber for Queueing {
    /// The events of the stores' client libraries are left out, because they may hold secrets.
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::WARN && metadata.target().starts_with("leasehold")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => line.insert_str(0, &format!("{value:?}")),
            name => _ = write!(line, " {name}={value:?}"),
        });
        let level = if *event.metadata().level() == Level::ERROR { ERROR } else { WARNING };
        with_queue(|queue| match queue.lines.len() {
            QUEUED_MAX.. => queue.dropped += 1,
            _ => queue.lines.push((level, line)),
        });
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
