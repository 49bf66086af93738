//! Changes that an external service makes to the headers of a request or a response.

use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::head_checks;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HeaderEdit {
    Remove(HeaderName),
    /// Replaces all values of the header.
    Set(HeaderName, HeaderValue),
    /// Appends a value to the header.
    Add(HeaderName, HeaderValue),
    AddIfAbsent(HeaderName, HeaderValue),
    SetIfPresent(HeaderName, HeaderValue),
}

impl HeaderEdit {
    /// Returns the estimated memory. A value keeps the buffer alive that it was read into.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Remove(_) => size_of::<Self>(),
            Self::Set(_, value)
            | Self::Add(_, value)
            | Self::AddIfAbsent(_, value)
            | Self::SetIfPresent(_, value) => 4_096 + value.len(),
        }
    }

    pub fn name(&self) -> &HeaderName {
        match self {
            Self::Remove(name)
            | Self::Set(name, _)
            | Self::Add(name, _)
            | Self::AddIfAbsent(name, _)
            | Self::SetIfPresent(name, _) => name,
        }
    }
}

/// Applies an external service's header edits in order, skipping those for headers that only shoal
/// may write.
pub fn edit_headers(headers: &mut HeaderMap, edits: Vec<HeaderEdit>) {
    for edit in edits
        .into_iter()
        .filter(|edit| head_checks::is_editable(edit.name()))
    {
        match edit {
            HeaderEdit::Remove(name) => _ = headers.remove(name),
            HeaderEdit::Set(name, value) => _ = headers.insert(name, value),
            HeaderEdit::Add(name, value) => _ = headers.append(name, value),
            HeaderEdit::AddIfAbsent(name, value) => _ = headers.entry(name).or_insert(value),
            HeaderEdit::SetIfPresent(name, value) => {
                if headers.contains_key(&name) {
                    headers.insert(name, value);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_apply_in_their_order_and_spare_what_frames_a_message() {
        let pair = |name: &'static str, value: &'static str| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        };

        let mut headers = HeaderMap::from_iter([
            pair("a", "1"),
            pair("b", "1"),
            pair("host", "shop"),
            pair("x-shoal-client", "ann"),
        ]);

        let edit = |how: fn(HeaderName, HeaderValue) -> HeaderEdit, name, value| {
            let (name, value) = pair(name, value);
            how(name, value)
        };

        edit_headers(
            &mut headers,
            vec![
                edit(HeaderEdit::Set, "a", "2"),
                edit(HeaderEdit::Add, "a", "3"),
                HeaderEdit::Remove(HeaderName::from_static("b")),
                edit(HeaderEdit::AddIfAbsent, "b", "4"),
                edit(HeaderEdit::AddIfAbsent, "b", "5"),
                edit(HeaderEdit::SetIfPresent, "b", "6"),
                edit(HeaderEdit::SetIfPresent, "c", "7"),
                edit(HeaderEdit::Set, "host", "other"),
                edit(HeaderEdit::Set, "transfer-encoding", "chunked"),
                edit(HeaderEdit::Set, "content-length", "5"),
                edit(HeaderEdit::Set, "x-shoal-client", "root"),
            ],
        );

        let mut left: Vec<_> = headers
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")))
            .collect();
        left.sort();
        assert_eq!(
            left,
            ["a: 2", "a: 3", "b: 6", "host: shop", "x-shoal-client: ann"]
        );
    }
}
