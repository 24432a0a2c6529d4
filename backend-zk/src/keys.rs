//! The nodes of a store.
//!
//! | node | what | lives |
//! |---|---|---|
//! | `ROOT/lease/NAME` | the directory of a name (a container) | until it was empty for a minute |
//! | `ROOT/lease/NAME/TAG.SESSION-SEQUENCE` | who holds the name, and who waits for it | with its session |
//! | `ROOT/lease/NAME/kept` | the name stays taken without an owner | with a session of its own, that nobody keeps alive |
//! | `ROOT/lease/NAME/note` | who forced a release, and why | the same |
//! | `ROOT/fence/NAME`, `…/MARK`, `…/MARK/KEY` | fencing mark and fenced values | for ever |
//! | `ROOT/meta` | epoch and base of the tokens | for ever |
//!
//! Names are percent-encoded: a node's name knows no `/`, no `.` or `..`. Owner ids stay out of ZooKeeper, whose nodes
//! and logs people read: a tag of 64 bits tells owners apart, and its first half is the fingerprint that is shown.

use leasehold_core::{LeaseName, OwnerId};

/// Stands for an owner in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Tag(u64);

impl Tag {
    /// The tag of an owner: its fingerprint, and that of the same bits in another order.
    pub(crate) fn of(owner: &OwnerId) -> Self {
        let mut turned = *owner.as_bytes();
        turned.reverse();
        turned.iter_mut().for_each(|byte| *byte ^= 0x5a);
        let half = |id: &OwnerId| u64::from_str_radix(&id.fingerprint(), 16).unwrap_or(0);
        Tag(half(owner) << 32 | half(&OwnerId::from_bytes(turned)))
    }

    /// What people are shown of its owner.
    pub(crate) fn fingerprint(self) -> String {
        format!("{:08x}", self.0 >> 32)
    }
}

/// A node in the line of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Place {
    pub(crate) tag: Tag,
    /// The session that made it.
    pub(crate) session: i64,
    /// Its position in the queue. The counter ends at 2³¹ - 1 ([`crate::lease::wear`]). Never a token.
    pub(crate) sequence: i32,
}

impl Place {
    /// The longest name of a node: tag, session, two separators and a signed sequence.
    pub(crate) const BYTES_MAX: usize = 16 + 16 + 2 + 11;

    /// What comes before the sequence in its name.
    pub(crate) fn prefix(tag: Tag, session: i64) -> String {
        format!("{:016x}.{session:016x}-", tag.0)
    }

    /// The node's name, as the servers write it.
    pub(crate) fn to_text(self) -> String {
        format!("{}{:010}", Self::prefix(self.tag, self.session), self.sequence)
    }

    pub(crate) fn from_text(text: &str) -> Option<Self> {
        let (tag, rest) = text.split_once('.')?;
        let (session, sequence) = rest.split_once('-')?;
        let number = |text: &str| {
            let is_hex = text.len() == 16 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
            is_hex.then(|| u64::from_str_radix(text, 16).ok()).flatten()
        };
        let place = Place {
            tag: Tag(number(tag)?),
            session: number(session)?.cast_signed(),
            sequence: sequence.parse().ok()?,
        };
        (place.to_text() == text).then_some(place)
    }
}

/// The node that keeps a name taken without an owner.
pub(crate) const KEPT: &str = "kept";
/// The node that tells of a forced release.
pub(crate) const NOTE: &str = "note";

/// Makes the paths below one root.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    root: String,
}

impl Keys {
    /// `root` begins with a slash, and has none at its end.
    pub(crate) fn new(root: &str) -> Self {
        Keys { root: root.to_owned() }
    }

    pub(crate) fn meta(&self) -> String {
        format!("{}/meta", self.root)
    }

    /// Where the directories of all names are.
    pub(crate) fn leases(&self) -> String {
        format!("{}/lease", self.root)
    }

    /// The directory of one name.
    pub(crate) fn dir(&self, name: &LeaseName) -> String {
        format!("{}/lease/{}", self.root, name.percent_encoded())
    }

    /// Where the marks of all names are.
    pub(crate) fn fences(&self) -> String {
        format!("{}/fence", self.root)
    }

    /// Where the mark of one name is.
    pub(crate) fn fence(&self, name: &LeaseName) -> String {
        format!("{}/fence/{}", self.root, name.percent_encoded())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_round_trip_and_anything_else_is_foreign() {
        let tag = Tag::of(&OwnerId::random());
        for (session, sequence) in [(1, 0), (-5, 7), (i64::MAX, i32::MAX), (i64::MIN, i32::MIN), (3, -1)] {
            let place = Place { tag, session, sequence };
            assert_eq!(Place::from_text(&place.to_text()), Some(place), "{place:?}");
        }
        let text = Place { tag, session: 9, sequence: 12 }.to_text();
        assert!(text.ends_with("-0000000012"), "{text}");
        for foreign in
            ["", KEPT, NOTE, "lock-0000000001", &text[1..], &format!("{text}0"), &text.to_uppercase()]
        {
            assert_eq!(Place::from_text(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn a_tag_shows_the_fingerprint_and_hides_the_owner() {
        let owner = OwnerId::random();
        let tag = Tag::of(&owner);
        assert_eq!(tag.fingerprint(), owner.fingerprint());
        assert_ne!(tag, Tag::of(&OwnerId::random()));
        let text = Place { tag, session: 1, sequence: 1 }.to_text();
        assert!(!text.contains(&owner.to_hex()[..9]) && !text.contains(&owner.to_hex()[16..25]));
    }

    #[test]
    fn no_name_leaves_its_directory() {
        let keys = Keys::new("/app");
        for text in [".", "..", "zookeeper", "a/../b", "/", "\u{1F402}", "kept", "a b%20"] {
            let name = LeaseName::new(text).expect("legal");
            let dir = keys.dir(&name);
            let segment = dir.strip_prefix("/app/lease/").expect("below the root");
            assert!(!segment.contains('/') && !segment.contains('.'), "{dir}");
            assert_eq!(LeaseName::from_percent_encoded(segment), Ok(name));
        }
    }
}
