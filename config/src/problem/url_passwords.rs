//! Masks the user and password of URLs in a problem. A URL may stand at any key by mistake, so no
//! check of a single key can do this.

/// Returns the text with each character between `://` and the last `@` of a URL masked, so that
/// columns stay where they are. A password may contain `/` and `?` that are not escaped.
pub(super) fn mask(text: &str) -> String {
    let mut masked = String::with_capacity(text.len());
    for word in text.split_inclusive([' ', '`', '"']) {
        if let Some((scheme, rest)) = word.split_once("://")
            && let Some((user, host)) = rest.rsplit_once('@')
        {
            masked.extend([scheme, "://", &"•".repeat(user.chars().count()), "@", host]);
        } else {
            masked.push_str(word);
        }
    }

    masked
}
