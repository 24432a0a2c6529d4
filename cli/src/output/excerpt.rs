//! Oversized values in messages.

use std::borrow::Cow;

/// An error quotes this many characters of a value, so that its cause stays on the screen.
const QUOTED_CHARS_MAX: usize = 64;
/// A longer word of a failure is shortened. Lease names, and ordinary paths and URLs, are shorter.
const WORD_CHARS_MAX: usize = 1_000;

/// `word`, or its start if it is too long to quote in an error.
pub(crate) fn excerpt(word: &str) -> Cow<'_, str> {
    match word.char_indices().nth(QUOTED_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &word[..end]).into(),
        None => word.into(),
    }
}

/// `message`, with only the start and the end of each oversized word.
pub(crate) fn shortened(message: &str) -> String {
    let mut text = String::new();
    for word in message.split_inclusive(char::is_whitespace) {
        let count = word.chars().count();
        if count > WORD_CHARS_MAX {
            text.push_str(&excerpt(word));
            text.extend(word.chars().skip(count - QUOTED_CHARS_MAX));
        } else {
            text.push_str(word);
        }
    }
    text
}
