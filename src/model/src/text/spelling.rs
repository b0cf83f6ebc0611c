//! Spelling suggestions for "did you mean" messages.

/// Returns the known word with the smallest edit distance to `word`, if it is close enough.
pub fn closest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_lowercase();
    // Allow one edit, plus one for every four letters.
    let most = 1 + word.chars().count() / 4;
    let distances = known.into_iter().map(|known| (strsim::levenshtein(&word, &known.to_lowercase()), known));
    let nearest = distances.min_by_key(|(distance, _)| *distance);
    nearest.filter(|(distance, _)| *distance <= most).map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_word_is_recognised_and_another_one_is_not() {
        let known = ["down-after-milliseconds", "quorum", "hash", "hash-tag"];
        assert_eq!(closest("down-after-miliseconds", known), Some(known[0]));
        assert_eq!(closest("qourum", known), Some("quorum"));
        assert_eq!(closest("Hash_tag", known), Some("hash-tag"));
        assert_eq!(closest("timeout", known), None);
        assert_eq!(closest("x", []), None);
    }
}
