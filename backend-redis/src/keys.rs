//! How names become keys.
//!
//! `lh:<namespace>:{<name>}:<what>`, with namespace and name percent-encoded: between the braces stands nothing but
//! letters, digits, `-`, `_` and `%`, so that every key of one name is in one cluster slot, no key is a prefix of
//! another, and no pattern of ours matches a stranger.
//!
//! What holds for the whole namespace has one key. In a cluster, where a script may only read one slot, each slot has a
//! copy of it: `lh:<namespace>:{<number>}:m`, with the smallest number that is in the slot.

use std::ops::Range;

use leasehold_core::fork::Lazy;
use leasehold_core::{LeaseName, Permits, Semaphore};

/// How many slots a cluster has.
pub(crate) const SLOTS: u16 = 16_384;

/// Half of the least that `client-query-buffer-limit` and `proto-max-bulk-len` can be set to.
const REQUEST_BYTES_MAX: usize = 512 * 1024;

/// Of each slot the smallest number whose digits are in it.
static NUMBERS: Lazy<Vec<u32>> = Lazy::new(|| {
    let mut numbers = vec![u32::MAX; usize::from(SLOTS)];
    // Backwards, so that the smallest one stays. The last slot is met at 109,757.
    for number in (0..110_000_u32).rev() {
        numbers[usize::from(slot(number.to_string().as_bytes()))] = number;
    }
    numbers
});

/// The cluster's slot of what stands between the braces of a key
/// (<https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/>).
fn slot(tag: &[u8]) -> u16 {
    let crc =
        tag.iter().fold(0_u16, |crc, &byte| {
            (0..8).fold(crc ^ u16::from(byte) << 8, |crc, _| {
                if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 }
            })
        });
    crc % SLOTS
}

/// What a key of a name holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum What {
    /// The lease itself; expires.
    Lease,
    /// The highest token that was granted or promised; outlives the lease.
    Floor,
    /// Who forced a release, and why; expires.
    Note,
    /// The waiters in order; expires.
    Queue,
    /// The readers that hold the lease together; expires with it.
    Readers,
    /// The channel of releases.
    Channel,
    /// The highest token that a resource has seen.
    Mark,
    /// Values that refuse a late writer.
    Values,
}

impl What {
    const fn letter(self) -> char {
        match self {
            What::Lease => 'l',
            What::Floor => 'f',
            What::Note => 'n',
            What::Queue => 'q',
            What::Readers => 'r',
            What::Channel => 'c',
            What::Mark => 'h',
            What::Values => 'v',
        }
    }
}

/// Makes the keys of one namespace.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    /// `lh:<namespace>:`
    prefix: String,
    in_cluster: bool,
}

/// The keys of one name: one text whose last letter changes.
#[derive(Clone, Debug)]
pub(crate) struct NameKeys(String);

impl Keys {
    pub(crate) fn new(namespace: &LeaseName) -> Self {
        Keys { prefix: format!("lh:{}:", namespace.percent_encoded()), in_cluster: false }
    }

    /// The same on a cluster, or on a single server.
    #[must_use]
    pub(crate) fn with_slots(self, in_cluster: bool) -> Self {
        Keys { in_cluster, ..self }
    }

    /// The slot of a name; 0 where there are none.
    pub(crate) fn slot_of(&self, name: &LeaseName) -> u16 {
        if self.in_cluster { slot(name.percent_encoded().as_bytes()) } else { 0 }
    }

    /// The slots that there are; 0 alone where there are none.
    pub(crate) fn slots(&self) -> Range<u16> {
        let count = if self.in_cluster { SLOTS } else { 1 };
        0..count
    }

    /// Where the namespace keeps the floor of those names of a slot that have none of their own.
    pub(crate) fn namespace_in(&self, slot: u16) -> String {
        if self.in_cluster {
            return format!("{}{{{}}}:m", self.prefix, NUMBERS[usize::from(slot)]);
        }
        format!("{}m", self.prefix)
    }

    /// Where clients keep their note about the server that has `slot`.
    pub(crate) fn server_note(&self, slot: u16) -> String {
        format!("{}:server", self.namespace_in(slot))
    }

    /// Where the server that has `slot` names an epoch that could not be made durable.
    pub(crate) fn volatile_epoch(&self, slot: u16) -> String {
        format!("{}:volatile", self.namespace_in(slot))
    }

    /// A key of this slot and a channel that no name has, since no encoded name has a question mark.
    pub(crate) fn probe(&self, slot: u16) -> (String, String) {
        let tag =
            if self.in_cluster { format!("{{{}}}?", NUMBERS[usize::from(slot)]) } else { "{?}".to_owned() };
        (format!("{}{tag}:l", self.prefix), format!("{}{tag}:c", self.prefix))
    }

    /// The channel on which one client hears of its waiters' turns. `notify.lua` builds the same.
    pub(crate) fn inbox(&self, client: &str) -> String {
        format!("{}{{?{client}}}:c", self.prefix)
    }

    /// How many of these names fit into one request of [`REQUEST_BYTES_MAX`], with five keys and some arguments each.
    pub(crate) fn names_per_request<'a>(&self, names: impl Iterator<Item = &'a LeaseName>) -> usize {
        let longest = names.map(|name| name.percent_encoded().len()).max().unwrap_or(0);
        REQUEST_BYTES_MAX / (5 * (self.prefix.len() + longest + 16) + 160)
    }

    pub(crate) fn of(&self, name: &LeaseName) -> NameKeys {
        let encoded = name.percent_encoded();
        let mut text = String::with_capacity(self.prefix.len() + encoded.len() + 4);
        text.push_str(&self.prefix);
        text.push('{');
        text.push_str(&encoded);
        text.push_str("}:");
        NameKeys(text)
    }

    /// A request for permits as `permits.lua` reads it: its numbers, and what precedes the index in the permits' keys.
    pub(crate) fn terms(&self, semaphore: &Semaphore, permits: Permits) -> String {
        let Permits { count, capacity, usable, span, spared, .. } = permits;
        let first = self.of(&semaphore.permit(0));
        let prefix = first.prefix().strip_suffix("0}:").unwrap_or_default();
        format!("{count} {capacity} {usable} {span} {spared} {prefix}")
    }

    /// A glob pattern of all keys of one kind whose names start with `prefix`.
    pub(crate) fn pattern(&self, prefix: &str, what: What) -> String {
        // What is no start of a legal name matches everything here, and nothing by the look at the names.
        let encoded = LeaseName::new(prefix).map_or_else(|_| String::new(), |name| name.percent_encoded());
        format!("{}{{{encoded}*}}:{}", self.prefix, what.letter())
    }

    /// The name of a key that [`Keys::of`] made.
    pub(crate) fn name_of(&self, key: &str, what: What) -> Option<LeaseName> {
        let encoded = key.strip_prefix(&self.prefix)?.strip_prefix('{')?;
        let encoded = encoded.strip_suffix(what.letter())?.strip_suffix("}:")?;
        LeaseName::from_percent_encoded(encoded).ok()
    }
}

/// Whether [`Keys::inbox`] made this channel.
pub(crate) fn is_inbox(channel: &str) -> bool {
    channel.contains("{?")
}

impl NameKeys {
    /// What all keys of the name begin with. Its waiters are registered under this, and its watchers under its channel.
    pub(crate) fn prefix(&self) -> &str {
        &self.0
    }

    pub(crate) fn key(&self, what: What) -> String {
        let mut text = String::with_capacity(self.0.len() + 1);
        text.push_str(&self.0);
        text.push(what.letter());
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The slot in which a cluster looks for a key.
    fn slot_of_key(key: &str) -> u16 {
        let bytes = key.as_bytes();
        slot(match bytes.iter().position(|&b| b == b'{') {
            Some(open) => match bytes[open + 1..].iter().position(|&b| b == b'}') {
                Some(length) if length > 0 => &bytes[open + 1..open + 1 + length],
                _ => bytes,
            },
            None => bytes,
        })
    }

    const EVERY: [What; 8] = [
        What::Lease,
        What::Floor,
        What::Note,
        What::Queue,
        What::Readers,
        What::Channel,
        What::Mark,
        What::Values,
    ];

    /// B80: whatever the name, its keys are in one slot.
    #[test]
    fn all_keys_of_a_name_are_in_one_slot() {
        assert_eq!(slot(b"123456789"), 12739, "the checksum of the specification");
        let keys = Keys::new(&"{a}:*".parse().expect("legal")).with_slots(true);
        for text in ["n", "{a}b", "a{b}c", "{}x", "}{", "{", "}", "a:b", "%7B", "\u{1F402}", "*?[a]\\"] {
            let name: LeaseName = text.parse().expect("legal");
            let of = keys.of(&name);
            let mut slots: Vec<u16> = EVERY.iter().map(|what| slot_of_key(&of.key(*what))).collect();
            slots.push(slot_of_key(&keys.namespace_in(keys.slot_of(&name))));
            assert!(slots.iter().all(|slot| *slot == keys.slot_of(&name)), "{text:?}: {slots:?}");
            for what in EVERY {
                assert_eq!(keys.name_of(&of.key(what), what), Some(name.clone()));
                assert_eq!(keys.name_of(&of.key(what), What::Lease).is_some(), what == What::Lease);
            }
        }
    }

    /// Other versions find them by the same rule.
    #[test]
    fn each_slot_has_a_copy_of_the_namespaces_floor() {
        let keys = Keys::new(&"app".parse().expect("legal"));
        assert_eq!((keys.slots(), keys.namespace_in(0).as_str()), (0..1, "lh:app:m"));
        let keys = keys.with_slots(true);
        for slot in keys.slots() {
            assert_eq!(slot_of_key(&keys.namespace_in(slot)), slot);
        }
        assert_eq!(keys.slots().len(), 16_384);
        assert_eq!([keys.namespace_in(0), keys.namespace_in(12739)], ["lh:app:{3560}:m", "lh:app:{26349}:m"]);
        assert_eq!(slot_of_key(&keys.probe(12739).0), 12739);
    }

    #[test]
    fn foreign_keys_have_no_name() {
        let keys = Keys::new(&"app".parse().expect("legal"));
        for key in
            ["", "lh:app:m", "lh:other:{n}:l", "lh:app:{}:l", "lh:app:{a b}:l", "lh:app:{n}:ll", "lh:app:n:l"]
        {
            assert_eq!(keys.name_of(key, What::Lease), None, "{key}");
        }
    }
}
