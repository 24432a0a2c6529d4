//! The regression alarm: no grant is accepted whose token is not larger than one seen before.
//!
//! The highest token of each name is remembered, of a bounded number of names. What is forgotten leaves
//! its token in one mark for the whole namespace: a name that is not remembered must exceed the mark. The
//! tokens of a store follow its clock, or one counter for all names, so that a healthy store is below the
//! mark only after its clock stepped back; then it is asked once more with the mark as the floor.
//!
//! Answers to many acquires at once come in another order than their grants. So what was granted longest ago is
//! forgotten, half of all names at a time: the mark lies thousands of grants behind whatever is under way.

use std::collections::HashMap;

use crate::types::sync::{Mutex, lock};
use crate::{LeaseName, Token};

/// Names whose highest token is remembered.
const NAMES_MAX: usize = 4096;

/// The tokens that one client has seen.
#[derive(Default)]
pub(crate) struct TokenMarks(Mutex<Marks>);

#[derive(Default)]
struct Marks {
    /// The names that were granted last.
    young: HashMap<LeaseName, Token>,
    /// Those that were not granted since `young` was begun.
    old: HashMap<LeaseName, Token>,
    /// The highest token of all names that were forgotten.
    forgotten: Option<Token>,
}

impl TokenMarks {
    /// Whether the client was granted `name` recently.
    pub(crate) fn knows(&self, name: &LeaseName) -> bool {
        let marks = lock(&self.0);
        marks.young.contains_key(name) || marks.old.contains_key(name)
    }

    /// Remembers `token`, or returns the larger or equal one that was seen before.
    pub(crate) fn accept(&self, name: &LeaseName, token: Token) -> Result<(), Token> {
        let mut marks = lock(&self.0);
        let highest = marks.young.get(name).or_else(|| marks.old.get(name)).copied().or(marks.forgotten);
        if let Some(highest) = highest.filter(|highest| *highest >= token)
            && !crate::mutant!(RegressionUnnoticed)
        {
            return Err(highest);
        }
        if let Some(highest) = marks.young.get_mut(name) {
            *highest = token;
            return Ok(());
        }
        marks.old.remove(name);
        if marks.young.len() >= NAMES_MAX / 2 {
            let young = std::mem::take(&mut marks.young);
            let forgotten = std::mem::replace(&mut marks.old, young);
            marks.forgotten = marks.forgotten.max(forgotten.into_values().max());
        }
        marks.young.insert(name.clone(), token);
        Ok(())
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    fn name(n: usize) -> LeaseName {
        LeaseName::new(format!("n{n}")).expect("legal")
    }

    fn token(n: usize) -> Token {
        Token::new(n as u64).expect("legal")
    }

    #[test]
    fn a_forgotten_name_is_not_granted_its_token_again_and_memory_is_bounded() {
        const NAMES: usize = NAMES_MAX + 1_000;
        let seen = TokenMarks::default();
        for n in 0..NAMES {
            seen.accept(&name(n), token(1_000 + n)).expect("larger than all before");
        }
        let marks = lock(&seen.0);
        assert!(marks.young.len() + marks.old.len() <= NAMES_MAX);
        drop(marks);
        for n in 0..NAMES {
            let before = seen.accept(&name(n), token(1_000 + n)).expect_err("granted before");
            assert!(before >= token(1_000 + n));
        }
        // Also one that was never seen: nobody can tell it from a forgotten one.
        assert!(seen.accept(&name(NAMES), token(1_000)).is_err());
        seen.accept(&name(NAMES), token(1_000 + NAMES)).expect("larger than every token before");
    }

    /// Twenty callers at once, on more names than are remembered.
    #[test]
    fn answers_in_another_order_than_their_grants_are_no_regression() {
        const AT_ONCE: usize = 20;
        let seen = TokenMarks::default();
        for first in (0..4 * NAMES_MAX).step_by(AT_ONCE) {
            for n in (first..first + AT_ONCE).rev() {
                seen.accept(&name(n), token(1 + n)).expect("a name of its own");
            }
        }
        assert!(lock(&seen.0).forgotten.is_some(), "the danger: some were forgotten");
    }
}
