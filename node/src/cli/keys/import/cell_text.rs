//! Undoes what databases and spreadsheets do to a value when they export it.

/// Characters without width, which come with text that is copied from a web page.
const INVISIBLE: [char; 7] = [
    '\u{200b}', '\u{200c}', '\u{200d}', '\u{200e}', '\u{200f}', '\u{2060}', '\u{feff}',
];

/// Returns the value of a cell without the spaces around it, and without the `="…"` that keeps a
/// spreadsheet from reading it as a number.
pub(super) fn plain(text: &str) -> &str {
    let is_space = |letter: char| letter.is_whitespace() || INVISIBLE.contains(&letter);
    let text = text.trim_matches(is_space);
    match enclosed(text, "=\"", "\"") {
        Some(inner) => inner.trim_matches(is_space),
        None => text,
    }
}

/// Splits a list, which may be written as an array of PostgreSQL, JSON or Python. Returns `None` if
/// it has only separators, which is what remains when missing values are joined.
pub(super) fn entries(text: &str) -> Option<Vec<String>> {
    let array = enclosed(text, "{", "}").or_else(|| enclosed(text, "[", "]"));
    let list = array.unwrap_or(text).trim();

    let mut entries = Vec::new();
    for word in list.split(|letter: char| letter.is_whitespace() || ",;|".contains(letter)) {
        let word = if array.is_some() {
            word.trim_matches(['"', '\''])
        } else {
            word
        };
        let word = plain(word);
        if !word.is_empty() && !config::null_words::is_null(word) {
            entries.push(word.to_string());
        }
    }

    (list.is_empty() || !entries.is_empty()).then_some(entries)
}

fn enclosed<'t>(text: &'t str, open: &str, close: &str) -> Option<&'t str> {
    text.strip_prefix(open)?.strip_suffix(close)
}
