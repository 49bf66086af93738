//! Reads the query parameters of an admin request that changes a configuration document.

use crate::exchange::{
    error::AdminError,
    query::{AdminQuery, refused, unknown},
};
use config::percent::decode_form;
use documents::ChangeRequest;

pub(super) const ALL: &[&str] = &[
    "message",
    "dry_run",
    "impact",
    "now",
    "allow_open",
    "accept_refusals",
    "skip",
];

/// The most characters in the message that describes a configuration change. Every node keeps the
/// message, and shows it on one line.
const MESSAGE_MAX: usize = 200;

pub(super) fn read(query: AdminQuery<'_>, known: &[&str]) -> Result<ChangeRequest, AdminError> {
    let mut request = ChangeRequest::default();
    for (name, value) in query.pairs() {
        let text = || {
            String::from_utf8(decode_form(value).collect())
                .map_err(|_| refused(format!("`{name}` must be valid UTF-8")))
        };

        let flag = || match value {
            "" | "1" | "true" => Ok(true),
            "0" | "false" => Ok(false),
            _ => Err(refused(format!("`{name}` must be `true` or `false`"))),
        };

        match Some(name).filter(|name| known.contains(name)) {
            Some("message") => request.message = one_line(&text()?),
            Some("skip") => request.skip.push(text()?),
            Some("dry_run") => request.dry_run = flag()?,
            Some("impact") => request.impact = flag()?,
            Some("now") => request.without_trial = flag()?,
            Some("allow_open") => request.allow_open = flag()?,
            Some("accept_refusals") => request.accepts_refusals = flag()?,
            _ => {
                return Err(unknown(name, &format!("one of `{}`", known.join("`, `"))));
            }
        }
    }

    Ok(request)
}

/// Shortens the message that describes a configuration change to one line. Commit messages, which
/// pipelines pass on, may have several lines and any length.
fn one_line(text: &str) -> String {
    let words = text
        .split(|c: char| c.is_whitespace() || c.is_control())
        .filter(|word| !word.is_empty());
    let mut line = words.collect::<Vec<_>>().join(" ");
    if let Some((end, _)) = line.char_indices().nth(MESSAGE_MAX) {
        line.replace_range(end.., "…");
    }
    line
}
