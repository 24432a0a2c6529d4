//! The text records of stores that number their transactions: etcd and ZooKeeper.
//!
//! A record has one field per line. Its first line names the store's scheme, the kind of record and the format version.

use leasehold_core::{LostCause, Token, TokenError};

/// The numbers that must remain above any base derived from a clock: ten years of microseconds.
pub const HEADROOM: u64 = 10 * 366 * 24 * 3_600 * 1_000_000;

/// Where tokens come from: a token is `epoch << 52 | base + transaction`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    /// The epoch of new tokens.
    pub epoch: u64,
    /// Added to the number of the granting transaction.
    pub base: u64,
}

impl Meta {
    /// Whether the store grants nothing any more, because no transaction yields a token.
    pub fn is_sealed(self) -> bool {
        self.base == Token::NATIVE_MAX
    }

    /// The token that `transaction` grants.
    ///
    /// # Errors
    /// If the sum does not fit into a token.
    pub fn token(self, transaction: i64) -> Result<Token, TokenError> {
        Token::from_parts(self.epoch, self.base.saturating_add(u64::try_from(transaction).unwrap_or(0)))
    }

    /// The least change after which every transaction later than `transaction` grants a token above `floor`. None if
    /// no such token exists.
    pub fn raised(self, transaction: u64, floor: Token) -> Option<Self> {
        if floor.epoch() < self.epoch || self.is_sealed() {
            return Some(self);
        }
        let base = floor.native().saturating_sub(transaction).max(self.base);
        (base.saturating_add(transaction) < Token::NATIVE_MAX).then_some(Meta { epoch: floor.epoch(), base })
    }

    /// The stored form.
    pub fn to_text(self, scheme: &str) -> String {
        format!("leasehold-{scheme} meta 1\n{}\n{}\n", self.epoch, self.base)
    }

    /// None for anything that [`Meta::to_text`] does not write.
    pub fn from_text(scheme: &str, text: &[u8]) -> Option<Self> {
        let [format, epoch, base] = fields(text)?;
        let [epoch, base] = numbers([epoch, base])?;
        let is_legal = epoch <= Token::EPOCH_MAX && base <= Token::NATIVE_MAX;
        (is_legal && format == format!("leasehold-{scheme} meta 1")).then_some(Meta { epoch, base })
    }
}

/// The record of a forced release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The grant that was ended.
    pub token: Token,
    /// The operator.
    pub by: String,
    /// The operator's reason.
    pub reason: String,
}

impl Note {
    /// The stored form.
    pub fn to_text(&self, scheme: &str) -> String {
        let words = serde_json::json!([self.by, self.reason]);
        format!("leasehold-{scheme} note 1\n{}\n{words}\n", self.token)
    }

    /// None for anything that [`Note::to_text`] does not write.
    pub fn from_text(scheme: &str, text: &[u8]) -> Option<Self> {
        let [format, token, words] = fields(text)?;
        let (by, reason) = serde_json::from_str(words).ok()?;
        (format == format!("leasehold-{scheme} note 1")).then_some(Note {
            token: token.parse().ok()?,
            by,
            reason,
        })
    }

    /// What the former holder is told.
    pub fn cause(self) -> LostCause {
        LostCause::Revoked { by: self.by, reason: self.reason }
    }
}

/// A token as text that sorts like the tokens.
pub fn digits(token: u64) -> String {
    format!("{token:020}")
}

/// Reverses [`digits`].
pub fn undigits(text: &[u8]) -> Option<Token> {
    std::str::from_utf8(text).ok().filter(|text| text.len() == 20)?.parse().ok()
}

/// The lines of a record that has exactly `N`.
pub fn fields<const N: usize>(text: &[u8]) -> Option<[&str; N]> {
    let text = std::str::from_utf8(text).ok()?.strip_suffix('\n')?;
    text.split('\n').collect::<Vec<_>>().try_into().ok()
}

/// Parses fields that consist of digits only.
pub fn numbers<const N: usize>(texts: [&str; N]) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for (number, text) in numbers.iter_mut().zip(texts) {
        if !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        *number = text.parse().ok()?;
    }
    Some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_round_trip_and_anything_else_is_refused() {
        let meta = Meta { epoch: 1, base: 1 << 50 };
        assert_eq!(Meta::from_text("zk", meta.to_text("zk").as_bytes()), Some(meta));
        assert_eq!(Meta::from_text("etcd", meta.to_text("zk").as_bytes()), None);
        assert_eq!(Meta::from_text("zk", b"leasehold-zk meta 1\n-1\n+2\n"), None);
        let token = Token::new(5).expect("legal");
        let note = Note { token, by: "a\nb".to_owned(), reason: "(\"rack 7\")".to_owned() };
        assert_eq!(Note::from_text("zk", note.to_text("zk").as_bytes()), Some(note));
        assert_eq!(undigits(digits(77).as_bytes()), Token::new(77).ok());
    }

    #[test]
    fn the_native_part_is_refused_rather_than_truncated() {
        let meta = Meta { epoch: 0, base: Token::NATIVE_MAX - 3 };
        assert!(meta.token(3).is_ok());
        assert!(meta.token(4).is_err());
    }

    #[test]
    fn a_floor_lifts_the_base_and_never_sinks_it() {
        let meta = Meta { epoch: 1, base: 1_000 };
        let floor = |epoch, native| Token::from_parts(epoch, native).expect("legal");
        assert_eq!(meta.raised(10, floor(0, 1 << 40)), Some(meta));
        assert_eq!(meta.raised(10, floor(1, 500)), Some(meta));
        assert_eq!(meta.raised(10, floor(1, 5_000)), Some(Meta { epoch: 1, base: 4_990 }));
        assert_eq!(meta.raised(10, floor(3, 5)), Some(Meta { epoch: 3, base: 1_000 }));
        assert_eq!(meta.raised(10, floor(1, Token::NATIVE_MAX)), None);
        let lifted = meta.raised(10, floor(1, 5_000)).expect("room");
        assert!(lifted.token(11).expect("legal") > floor(1, 5_000));
    }
}
