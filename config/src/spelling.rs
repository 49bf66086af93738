//! Suggests the closest known word for a misspelt one.

/// Returns the word that is most similar to `written`, if it is similar enough to be a misspelling.
pub fn closest_match<'w>(
    written: &str,
    words: impl IntoIterator<Item = &'w str>,
) -> Option<&'w str> {
    let length = written.chars().count();
    let distance_max = 1 + length / 3;
    let similar = words
        .into_iter()
        .map(|word| (distance(written, word), word));

    // Without a common letter, even short words are not similar.
    similar
        .filter(|(distance, word)| {
            *distance <= distance_max && *distance < length.max(word.chars().count())
        })
        .min()
        .map(|(_, word)| word)
}

/// Levenshtein distance, in which swapping two adjacent letters counts as one change.
fn distance(a: &str, b: &str) -> usize {
    strsim::osa_distance(&a.to_lowercase(), &b.to_lowercase())
}
