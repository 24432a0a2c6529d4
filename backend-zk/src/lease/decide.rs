//! Who holds a name, from the names of its nodes alone: no I/O.
//!
//! The place with the lowest sequence holds. At the end of its counter a directory also gives out negative sequences
//! ([`crate::lease::wear`]), which come last: so "lower" is told by distance.
//! A name that is kept without an owner comes before all places.

use crate::keys::{KEPT, NOTE, Place, Tag};

/// What stands in the directory of a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Line {
    /// In order: the first one holds.
    pub(crate) places: Vec<Place>,
    pub(crate) is_kept: bool,
    /// The name of a node that leasehold did not write.
    pub(crate) foreign: Option<String>,
}

/// What the line means for one of its places.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// It holds the name.
    Granted,
    /// Somebody comes first: to be watched is the node right before it, and no other, so that each end wakes one.
    Behind { before: String, ahead: u64 },
    /// It is not in the line any more.
    Gone,
}

impl Line {
    /// Sorts the children of a directory.
    pub(crate) fn new(children: impl IntoIterator<Item = String>) -> Self {
        let mut line = Line::default();
        for child in children {
            match &*child {
                KEPT => line.is_kept = true,
                NOTE => {}
                _ => match Place::from_text(&child) {
                    Some(place) => line.places.push(place),
                    None => line.foreign = Some(child),
                },
            }
        }
        // Distances from any one of them order all of them.
        let from = line.places.first().map_or(0, |place| place.sequence);
        line.places.sort_by_key(|place| place.sequence.wrapping_sub(from));
        line
    }

    /// Whether nobody is there.
    pub(crate) fn is_free(&self) -> bool {
        self.places.is_empty() && !self.is_kept && self.foreign.is_none()
    }

    /// Who holds the name, where it is not kept without an owner.
    pub(crate) fn holder(&self) -> Option<Place> {
        self.places.first().copied().filter(|_| !self.is_kept)
    }

    /// The places of one owner, of whichever session.
    pub(crate) fn of(&self, tag: Tag) -> impl Iterator<Item = Place> + '_ {
        self.places.iter().copied().filter(move |place| place.tag == tag)
    }

    /// What the line means for `mine`.
    pub(crate) fn decide(&self, mine: Place) -> Decision {
        let Some(at) = self.places.iter().position(|place| *place == mine) else { return Decision::Gone };
        let ahead = at as u64 + u64::from(self.is_kept);
        match at.checked_sub(1) {
            Some(before) => Decision::Behind { before: self.places[before].to_text(), ahead },
            None if self.is_kept => Decision::Behind { before: KEPT.to_owned(), ahead },
            None => Decision::Granted,
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::OwnerId;

    use super::*;

    fn place(sequence: i32) -> Place {
        Place {
            tag: Tag::of(&OwnerId::from_bytes(sequence.to_be_bytes().repeat(4).try_into().expect("16"))),
            session: 7,
            sequence,
        }
    }

    fn line(sequences: &[i32], others: &[&str]) -> Line {
        let places = sequences.iter().map(|&sequence| place(sequence).to_text());
        Line::new(places.chain(others.iter().map(|&other| other.to_owned())))
    }

    fn behind(sequence: i32, ahead: u64) -> Decision {
        Decision::Behind { before: place(sequence).to_text(), ahead }
    }

    #[test]
    fn the_lowest_holds_and_each_other_watches_the_one_before_it() {
        let kept = || Decision::Behind { before: KEPT.to_owned(), ahead: 1 };
        for (sequences, others, mine, decision) in [
            (&[3][..], &[][..], 3, Decision::Granted),
            (&[3, 5], &[], 3, Decision::Granted),
            (&[5, 3], &[], 5, behind(3, 1)),
            (&[9, 3, 5], &[], 9, behind(5, 2)),
            (&[3], &[NOTE], 3, Decision::Granted),
            (&[3], &[KEPT], 3, kept()),
            (&[4, 3], &[KEPT], 4, behind(3, 2)),
            (&[5], &[], 3, Decision::Gone),
            (&[], &[], 3, Decision::Gone),
            // The counter overflows: the last of them comes before the first.
            (&[i32::MIN, i32::MAX], &[], i32::MAX, Decision::Granted),
            (&[i32::MIN, i32::MAX], &[], i32::MIN, behind(i32::MAX, 1)),
            (&[-1, 0, -2], &[], 0, behind(-1, 2)),
        ] {
            assert_eq!(
                line(sequences, others).decide(place(mine)),
                decision,
                "{sequences:?} {others:?} {mine}"
            );
        }
    }

    #[test]
    fn another_session_is_another_place() {
        let mine = place(3);
        let old = Place { session: 6, ..mine };
        assert_eq!(Line::new([old.to_text()]).decide(mine), Decision::Gone);
        assert_eq!(Line::new([old.to_text()]).of(mine.tag).count(), 1);
    }

    #[test]
    fn a_line_tells_what_stands_in_it() {
        assert!(line(&[], &[NOTE]).is_free());
        for taken in [line(&[1], &[]), line(&[], &[KEPT]), line(&[], &["lock-1"])] {
            assert!(!taken.is_free(), "{taken:?}");
        }
        assert_eq!(line(&[2, 1], &[]).holder(), Some(place(1)));
        assert_eq!(line(&[2, 1], &[KEPT]).holder(), None);
        assert_eq!(line(&[2], &["lock-1"]).foreign.as_deref(), Some("lock-1"));
    }
}
