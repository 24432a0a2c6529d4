//! The scripts: each operation is one of them, sent by its hash, and by its text when the server does not know it
//! (a restart, SCRIPT FLUSH, a failover).

use std::time::Duration;

use leasehold_core::fork::{Lazy, Static};
use leasehold_core::{AcquireRequest, QueueEntry, ReaderList, WaiterView};

/// The start of a record that nobody owns: format, kind, owner.
pub(crate) const KEPT: &str = "1K--------------------------------";

/// What several scripts share, put at the place where they name it: behind what an ordinary call runs, since
/// functions cost the server time where they are made. Each precedes those that it includes.
const INCLUDES: [(&str, &str); 9] = [
    ("--include grant.lua\n", include_str!("lua/grant.lua")),
    ("--include release.lua\n", include_str!("lua/release.lua")),
    ("--include readers.lua\n", include_str!("lua/readers.lua")),
    ("--include permits.lua\n", include_str!("lua/permits.lua")),
    ("--include common.lua\n", include_str!("lua/common.lua")),
    ("--include queue.lua\n", include_str!("lua/queue.lua")),
    ("--include notify.lua\n", include_str!("lua/notify.lua")),
    ("--include rival.lua\n", include_str!("lua/rival.lua")),
    ("--include shown.lua\n", include_str!("lua/shown.lua")),
];

/// How long a floor outlives its lease, unless it is collected. While it is there, tokens rise even if the server's clock
/// steps back by as much; when it is gone, the clock has passed it.
pub(crate) const FLOOR_TTL: Duration = Duration::from_secs(30 * 24 * 3600);

/// Stands before a script on a node that imports the slot, which refuses a request that declares several keys unless all exist. One key
/// is declared; `ARGV` has the number of keys, the keys, and the arguments. No line break, so that errors keep their lines.
const KEYS_FROM_ARGV: &str =
    "local KEYS, ARGV = {unpack(ARGV, 2, ARGV[1] + 1)}, {unpack(ARGV, ARGV[1] + 2)} ";

/// A script and its hash.
#[derive(Debug)]
pub(crate) struct Script {
    pub(crate) text: String,
    pub(crate) hash: String,
    importing: Static<Option<&'static Script>>,
}

impl Script {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        let text = INCLUDES.iter().fold(text.into(), |text: String, (line, part)| text.replace(line, part));
        let text = text.replace("${READERS_INFO}", &ReaderList::group_info().to_json());
        let text = text.replace("${KEPT}", KEPT);
        let text = text.replace("${ENTRY_TTL_MS}", &QueueEntry::TTL_MAX.as_millis().to_string());
        let text = text.replace("${LISTED_MAX}", &WaiterView::LISTED_MAX.to_string());
        let text = text.replace("${FLOOR_TTL_MS}", &FLOOR_TTL.as_millis().to_string());
        let ahead = AcquireRequest::TOKEN_TIME_AHEAD_US.to_string();
        let text = text.replace("${TOKEN_TIME_AHEAD_US}", &ahead);
        let hash = redis::Script::new(&text).get_hash().to_owned();
        Script { text, hash, importing: Static::new(None) }
    }

    /// The same for a node that imports the slot.
    pub(crate) fn for_importing(&self) -> &Script {
        // Scripts are statics, so each leaks at most one.
        let make = || &*Box::leak(Box::new(Script::new(format!("{KEYS_FROM_ARGV}{}", self.text))));
        self.importing.locked().get_or_insert_with(make)
    }
}

macro_rules! scripts {
    ($($(#[$doc:meta])* $name:ident = $file:literal;)+) => {
        $($(#[$doc])* pub(crate) static $name: Lazy<Script> =
            Lazy::new(|| Script::new(include_str!(concat!("lua/", $file))));)+

        /// All of them, to load them at once.
        pub(crate) fn all() -> impl Iterator<Item = &'static Script> {
            [$(&$name),+].into_iter().map(|script| &**script)
        }
    };
}

scripts! {
    ACQUIRE = "acquire.lua";
    ACQUIRE_READER = "acquire_reader.lua";
    ACQUIRE_PERMITS = "acquire_permits.lua";
    RENEW = "renew.lua";
    RENEW_READER = "renew_reader.lua";
    RENEW_ONE = "renew_one.lua";
    RELEASE = "release.lua";
    RELEASE_KEEPING = "release_keeping.lua";
    RELEASE_READER = "release_reader.lua";
    RELEASE_PERMIT = "release_permit.lua";
    CONVERT = "convert.lua";
    JOIN = "join.lua";
    LEAVE = "leave.lua";
    LOOK = "look.lua";
    WAITERS = "waiters.lua";
    FORCE_RELEASE = "force_release.lua";
    RAISE = "raise.lua";
    RAISE_NAMESPACE = "raise_namespace.lua";
    COLLECT = "collect.lua";
    FENCE = "fence.lua";
    GET_OR_PUT = "get_or_put.lua";
    FORGET = "forget.lua";
    RIGHTS = "rights.lua";
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a Lua number prints by itself loses digits from 10^14 on; and a call on anything but KEYS is refused
    /// by some providers (B80).
    #[test]
    fn scripts_print_no_numbers_and_name_their_keys() {
        for script in all() {
            assert!(!script.text.contains("tostring"), "{}", script.text);
            for line in script.text.lines().filter(|line| line.contains("redis.call('SET'")) {
                let key = line.split(['(', ',']).nth(2).unwrap_or_default();
                assert!(key.contains("KEYS[") || !key.contains('\''), "{line}");
            }
            assert_eq!(script.hash.len(), 40);
        }
    }
}
