//! Handles the `ETag` of a response whose body shoal has edited. The tag gets a suffix that
//! identifies the edits. The endpoint does not know that suffix, so it is removed from conditional
//! requests.

use config::BodyStep;
use fnv::FnvHasher;
use http::{HeaderMap, HeaderName, header};
use std::hash::Hasher;

const START: &str = "~e";
const DIGITS: usize = 8;

/// Returns the `ETag` suffix that stands for these body changes. It is the same on every node.
pub fn suffix(steps: &[BodyStep]) -> String {
    suffix_of(&serde_json::json!(steps).to_string())
}

/// Returns the suffix that is appended to the `ETag` of an edited response: a hash of `changes`,
/// which may be any string that describes the edits.
pub fn suffix_of(changes: &str) -> String {
    let mut hash = FnvHasher::default();
    hash.write(changes.as_bytes());
    format!(
        "{START}{:0DIGITS$x}",
        (hash.finish() ^ hash.finish() >> 32) as u32
    )
}

/// Appends a suffix to the `ETag` header. A malformed tag is removed.
pub fn add_suffix(headers: &mut HeaderMap, suffix: &str) {
    let Some(tag) = headers.remove(header::ETAG) else {
        return;
    };

    let start = tag
        .to_str()
        .ok()
        .and_then(|tag| tag.strip_suffix('"'))
        .filter(|start| start.contains('"'));
    headers.extend(
        start
            .and_then(|start| config::header_text(format!("{start}{suffix}\"")).ok())
            .map(|tag| (header::ETAG, tag)),
    );
}

/// Keeps only the tags of `If-None-Match` that have this suffix, and strips it. Other tags stand
/// for a body that was changed in another way than this route's.
pub fn keep_own_tags(headers: &mut HeaderMap, suffix: &str) {
    let own = |tag: &str| {
        if tag == "*" {
            Some(tag.to_string())
        } else {
            Some(format!(
                "{}\"",
                tag.strip_suffix('"')?.strip_suffix(suffix)?
            ))
        }
    };

    if rewrite(headers, header::IF_NONE_MATCH, own) {
        // It counts only where there is no `If-None-Match`.
        headers.remove(header::IF_MODIFIED_SINCE);
    }
}

/// Removes the suffix that any route's response edits have added from the entity tags in
/// `If-Match`. A write seldom uses the same route as the read that returned the tag.
pub fn remove_any_suffix(headers: &mut HeaderMap) {
    let original = |tag: &str| {
        let (start, digits) = tag.strip_suffix('"')?.rsplit_once(START)?;
        (digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .then(|| format!("{start}\""))
    };

    if headers
        .get_all(header::IF_MATCH)
        .iter()
        .any(|line| line.to_str().is_ok_and(|line| line.contains(START)))
    {
        rewrite(headers, header::IF_MATCH, |tag| {
            original(tag).or_else(|| Some(tag.to_string()))
        });
    }
}

/// Rewrites each entity tag in the header `name`. Returns whether there was such a header.
fn rewrite(
    headers: &mut HeaderMap,
    name: HeaderName,
    rewritten: impl Fn(&str) -> Option<String>,
) -> bool {
    let mut tags = Vec::new();
    for line in headers
        .get_all(&name)
        .iter()
        .filter_map(|line| line.to_str().ok())
    {
        let mut is_quoted = false;
        let is_separator = |c: char| {
            is_quoted ^= c == '"';
            c == ',' && !is_quoted
        };

        tags.extend(
            line.split(is_separator)
                .filter_map(|tag| rewritten(tag.trim())),
        );
    }

    let was_there = headers.remove(&name).is_some();
    headers.extend(
        config::header_text(tags.join(", "))
            .ok()
            .filter(|tags| !tags.is_empty())
            .map(|tags| (name, tags)),
    );

    was_there
}
