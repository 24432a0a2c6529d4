//! The note by which a waiter makes itself known.

use std::time::Duration;

use crate::{AcquireRequest, BackendContext, HoldMode, HolderInfo, Mode, WaiterView};

const LABEL_BYTES_MAX: usize = 128;
const HOST_BYTES_MAX: usize = 64;

impl WaiterView {
    /// The longest [note](WaiterView::note).
    pub const NOTE_BYTES_MAX: usize = LABEL_BYTES_MAX + HOST_BYTES_MAX + 40;

    /// The text that a queue stores for the waiter of `request`. It has tabs, no other control character, and no owner ID.
    pub fn note(request: &AcquireRequest, context: &BackendContext) -> String {
        let waited_ms = context.now().since(request.sent_at).as_millis();
        let since_ms = u128::from(unix_ms(context)).saturating_sub(waited_ms);
        let (info, own_host) = (&request.holder_info, crate::types::sys::host_name());
        let pid = meta(info, "pid").and_then(|pid| pid.parse().ok()).unwrap_or_else(std::process::id);
        let host = cut(meta(info, "host").unwrap_or(&own_host), HOST_BYTES_MAX);
        format!("{since_ms}\t{pid}\t{host}\t{}", cut(info.label(), LABEL_BYTES_MAX))
    }

    /// The waiter whose entry has `mode` and `note`. Other text, such as an empty one, gives a waiter without a name.
    pub fn from_note(mode: Mode, note: &str, context: &BackendContext) -> Self {
        // A later release may add fields.
        let fields: Vec<&str> = note.splitn(5, '\t').collect();
        match (fields.first().and_then(|since_ms| since_ms.parse().ok()), fields.get(1..4)) {
            (Some(since_ms), Some(&[pid, host, label])) => {
                Self::new(mode, [label, host, pid], Some(since_ms), context)
            }
            _ => Self::new(mode, [""; 3], None, context),
        }
    }

    /// The waiter of a queue whose entries have the holder information that their grants will have.
    pub fn from_info(
        mode: Mode,
        info: &HolderInfo,
        since_unix_ms: Option<u64>,
        context: &BackendContext,
    ) -> Self {
        let [host, pid] = ["host", "pid"].map(|key| meta(info, key).unwrap_or_default());
        Self::new(mode, [info.label(), host, pid], since_unix_ms, context)
    }

    fn new(
        mode: Mode,
        [label, host, pid]: [&str; 3],
        since_ms: Option<u64>,
        context: &BackendContext,
    ) -> Self {
        let shown = |text, most| Some(cut(text, most)).filter(|text| !text.is_empty());
        WaiterView {
            mode: match mode {
                Mode::Exclusive => HoldMode::Exclusive,
                Mode::Shared => HoldMode::Shared,
                Mode::Permit { .. } | Mode::Permits(_) => HoldMode::Permit,
            },
            label: shown(label, LABEL_BYTES_MAX),
            host: shown(host, HOST_BYTES_MAX),
            pid: pid.parse().ok(),
            waited: since_ms.map(|since_ms| Duration::from_millis(unix_ms(context).saturating_sub(since_ms))),
        }
    }
}

fn unix_ms(context: &BackendContext) -> u64 {
    context.clock().unix_micros() / 1_000
}

fn meta<'a>(info: &'a HolderInfo, key: &str) -> Option<&'a str> {
    info.meta().find_map(|(known, value)| (known == key).then_some(value))
}

/// The start of `text` without control characters, because what a store holds is untrusted.
fn cut(text: &str, bytes_max: usize) -> String {
    let fitting = text.char_indices().take_while(|(at, c)| at + c.len_utf8() <= bytes_max);
    fitting.map(|(_, c)| c).filter(|c| !c.is_control()).collect()
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;
    use crate::OwnerId;
    use crate::testing::TestStore;

    #[test]
    fn a_note_is_bounded_and_other_text_names_nobody() {
        let context = TestStore::new().expect("a watchdog").watchdog().context();
        let mut request =
            AcquireRequest::new("n".parse().expect("legal"), OwnerId::random(), Duration::MAX, context.now());
        request.holder_info = HolderInfo::new("é".repeat(999), [("host", "h".repeat(999))]).expect("legal");
        let note = WaiterView::note(&request, &context);
        assert!(note.len() <= WaiterView::NOTE_BYTES_MAX, "{note}");
        let seen = WaiterView::from_note(Mode::Shared, &format!("{note}\tlater"), &context);
        assert_eq!((seen.label, seen.pid), (Some("é".repeat(64)), Some(std::process::id())));
        assert_eq!(
            WaiterView::from_note(Mode::Shared, "1\t2\th\ta\u{1b}b", &context).label.as_deref(),
            Some("ab")
        );
        for garbage in ["", "1", "x\t2\th\tlabel", "\t\t\t"] {
            let seen = WaiterView::from_note(Mode::Shared, garbage, &context);
            assert_eq!((seen.mode, seen.label, seen.waited), (HoldMode::Shared, None, None), "{garbage:?}");
        }
    }
}
