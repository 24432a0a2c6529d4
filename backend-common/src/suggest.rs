//! "Did you mean": the nearest of the words that would have been right.

/// The candidate nearest to `word`, if it is a likely typo: at most a third of its letters differ, and at
/// most three. A transposition counts as one.
///
/// ```
/// use leasehold_backend_common::did_you_mean;
///
/// assert_eq!(did_you_mean("bsuy_timeout", ["busy_timeout", "mode"]), Some("busy_timeout"));
/// assert_eq!(did_you_mean("colour", ["busy_timeout", "mode"]), None);
/// ```
pub fn did_you_mean<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_lowercase();
    candidates
        .into_iter()
        .map(|candidate| (strsim::osa_distance(&word, &candidate.to_lowercase()), candidate))
        .filter(|&(distance, candidate)| {
            let letters = word.chars().count().max(candidate.chars().count());
            distance <= letters.div_ceil(3).min(3) && distance < letters
        })
        .min()
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::did_you_mean;

    #[test]
    fn far_words_are_not_offered() {
        assert_eq!(did_you_mean("SQLITE3", ["memory", "sqlite"]), Some("sqlite"));
        assert_eq!(did_you_mean("sqliet", ["memory", "sqlite"]), Some("sqlite"));
        assert_eq!(did_you_mean("x", ["y"]), None);
        assert_eq!(did_you_mean("", ["a"]), None);
    }
}
