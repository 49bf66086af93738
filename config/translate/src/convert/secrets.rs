//! Detects header and parameter values that may be secrets. The converted configuration has
//! environment variables in their place.

/// Substrings that mark the name of a header or parameter as that of a secret.
const SECRET_NAMES: [&str; 10] = [
    "auth",
    "token",
    "key",
    "secret",
    "pass",
    "pwd",
    "cookie",
    "sign",
    "credential",
    "session",
];

/// Whether a value may be a secret, judging by its name or by a long word of letters and digits in
/// it. Placeholders and variables are ignored.
pub(super) fn may_be_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_lowercase();

    // The name of a cookie before a placeholder is no secret either.
    let parts = value
        .split(['{', '}'])
        .step_by(2)
        .map(|part| match part.strip_suffix('=') {
            Some(before) if !value.ends_with(part) => {
                before.trim_end_matches(|it: char| it.is_ascii_alphanumeric() || it == '_')
            }
            _ => part,
        });

    let literal = parts.collect::<Vec<_>>().join(" ");
    let words = || {
        literal
            .split(|it: char| !it.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty())
    };

    let is_public = name.starts_with("access-control-")
        || name.starts_with("content-security-")
        || name == "www-authenticate";
    let is_named = SECRET_NAMES.iter().any(|part| name.contains(part))
        && words().any(|word| !["Bearer", "Basic", "true", "false"].contains(&word));
    let is_random = |word: &str| {
        word.len() >= 12
            && word.contains(|it: char| it.is_ascii_digit())
            && word.contains(char::is_alphabetic)
    };

    !is_public && (is_named || words().any(is_random))
}

pub(super) fn variable_name(name: &str) -> String {
    name.to_ascii_uppercase()
        .replace(|it: char| !it.is_ascii_alphanumeric(), "_")
}
