//! Errors that mean the same on every store, in the same words.

use std::time::Duration;

use leasehold_core::{BackendError, Effect, ErrorKind, TokenError};

/// Whether a call may change the store: only then can its outcome be unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Does {
    /// It reads.
    Read,
    /// It may write.
    Write,
}

impl Does {
    /// The effect of a call that got no response.
    pub const fn unanswered(self) -> Effect {
        match self {
            // why: nothing is written by it.
            Does::Read => Effect::None,
            Does::Write => Effect::Unknown,
        }
    }
}

/// Error constructors for one store. Declare it as a constant in the backend's crate:
/// `const ERRORS: Errors = Errors::new(SCHEME)`.
#[derive(Clone, Copy, Debug)]
pub struct Errors {
    store: &'static str,
}

impl Errors {
    /// Error constructors for the store whose profile name is `store`.
    pub const fn new(store: &'static str) -> Self {
        Errors { store }
    }

    /// Refused before anything was written: [`Effect::None`].
    pub fn refused(self, op: &'static str, kind: ErrorKind, message: impl Into<String>) -> BackendError {
        // why: refused before anything was written.
        BackendError::new(kind, Effect::None, self.store, op, message)
    }

    /// The server gave an error that says nothing of its effect, or the connection broke: [`Does::unanswered`].
    pub fn unanswered(
        self,
        op: &'static str,
        does: Does,
        kind: ErrorKind,
        message: impl Into<String>,
    ) -> BackendError {
        BackendError::new(kind, does.unanswered(), self.store, op, message)
    }

    /// The call timed out after waiting for `after`: [`ErrorKind::Timeout`].
    pub fn timed_out(self, op: &'static str, does: Does, after: Duration) -> BackendError {
        let message = match after.as_millis() {
            0 => "the server did not answer in time: less than a millisecond was left to wait".to_owned(),
            ms if ms < 10_000 => format!("the server did not answer within {ms}ms"),
            ms => format!("the server did not answer within {}s", ms / 1_000),
        };
        self.unanswered(op, does, ErrorKind::Timeout, message)
    }

    /// The watchdog stopped while the call waited for a response: [`ErrorKind::Closed`].
    pub fn stopped(self, op: &'static str, does: Does) -> BackendError {
        let message = "the backend's watchdog has stopped, so the timeout of the call cannot be enforced";
        self.unanswered(op, does, ErrorKind::Closed, message)
    }

    /// The backend was closed while the call waited for a response: [`ErrorKind::Closed`].
    pub fn cut_off(self, op: &'static str, does: Does) -> BackendError {
        let message = "the store was closed while the call was under way";
        self.unanswered(op, does, ErrorKind::Closed, message)
    }

    /// The backend was closed before the call: [`ErrorKind::Closed`].
    pub fn closed(self, op: &'static str) -> BackendError {
        self.refused(op, ErrorKind::Closed, "the store was closed")
    }

    /// Others kept changing what the call had read, so each of its writes did nothing: [`ErrorKind::Unavailable`].
    pub fn busy(self, op: &'static str) -> BackendError {
        let message = "the transaction kept conflicting with concurrent updates; nothing was changed";
        self.refused(op, ErrorKind::Unavailable, message)
    }

    /// No larger token exists, so nothing was granted: [`ErrorKind::TokenRegression`].
    pub fn exhausted(self, op: &'static str) -> BackendError {
        self.refused(op, ErrorKind::TokenRegression, TokenError::NativeExhausted.to_string())
    }

    /// `what` was read, and leasehold did not write it: [`ErrorKind::Corrupt`]. `item` is the store's word for it.
    pub fn corrupt(self, op: &'static str, what: &str, item: &str) -> BackendError {
        let message = format!(
            "the {what} holds something that leasehold did not write, or a newer version did; it was left as \
             it is. Inspect it, and delete the {item} if it is not needed"
        );
        self.refused(op, ErrorKind::Corrupt, message)
    }
}

/// Makes a server's text fit for a one-line message: no control characters, at most `chars_max` characters.
///
/// Never use it on the response to a login, which may contain the password (I12).
pub fn one_line(text: &str, chars_max: usize) -> String {
    let printable = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    printable.take(chars_max).collect::<String>().trim().trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ERRORS: Errors = Errors::new("test");

    #[test]
    fn only_a_writer_without_an_answer_is_unknown() {
        let after = Duration::from_secs(1);
        assert_eq!(ERRORS.timed_out("acquire", Does::Write, after).effect(), Effect::Unknown);
        assert_eq!(ERRORS.timed_out("inspect", Does::Read, after).effect(), Effect::None);
        assert_eq!(ERRORS.stopped("acquire", Does::Write).effect(), Effect::Unknown);
        assert_eq!(ERRORS.closed("acquire").effect(), Effect::None);
    }

    #[test]
    fn a_time_limit_is_told_in_numbers_that_a_person_can_use() {
        for (after, words) in [
            (Duration::ZERO, "less than a millisecond"),
            (Duration::from_nanos(999_999), "less than a millisecond"),
            (Duration::from_micros(1_499_900), "within 1499ms"),
            (Duration::from_millis(60_000), "within 60s"),
        ] {
            let error = ERRORS.timed_out("acquire", Does::Write, after);
            assert!(error.message().contains(words), "{after:?}: {error}");
        }
    }

    #[test]
    fn a_servers_words_fit_on_one_line() {
        assert_eq!(one_line(" a\r\nb.\u{1b} ", 10), "a  b");
        assert_eq!(one_line("abcdef", 3), "abc");
    }
}
