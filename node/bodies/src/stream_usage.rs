//! Adds the option by which a streamed completion reports its usage, and removes the event that has
//! it. All else keeps its bytes.

use crate::{
    event_filter::{EventError, EventFilter},
    json_parts::{member, parts, replaced},
};
use bytes::Bytes;
use memchr::memmem;

pub const OPTIONS: &str = "stream_options";
const INCLUDE: &str = "include_usage";

/// The longest line of a stream that is held back until its end. The event with the usage is far
/// shorter.
const LINE_MAX: usize = 16 << 10;

/// Returns the body with `stream_options.include_usage`. `None` if it does not ask for a stream,
/// has that option, or is not JSON.
pub fn asking_for_usage(body: &[u8]) -> Option<String> {
    let json = str::from_utf8(body).ok()?;
    let members = parts(config::strip_bom(json), '{')?;

    // Some servers take `1` or `"true"`, too.
    let stream =
        member(&members, "stream").filter(|value| !matches!(*value, "false" | "null" | "0"))?;
    let asking = format!("{{\"{INCLUDE}\":true");
    let Some(options) = member(&members, OPTIONS) else {
        return Some(replaced(
            json,
            stream,
            &format!("{stream},\"{OPTIONS}\":{asking}}}"),
        ));
    };

    let given = if options == "null" {
        Vec::new()
    } else {
        parts(options, '{')?
    };

    Some(match member(&given, INCLUDE) {
        Some("true") => return None,
        Some(other) => replaced(json, other, "true"),
        None if given.is_empty() => replaced(json, options, &format!("{asking}}}")),
        None => replaced(json, &options[..1], &format!("{asking},")),
    })
}

/// Removes the events that have usage and no choice from a stream of server-sent events.
#[derive(Default)]
pub struct UsageFilter {
    /// The start of a line that has not ended.
    held: Vec<u8>,
    is_in_long_line: bool,
    follows_usage: bool,
}

impl EventFilter for UsageFilter {
    fn pass(&mut self, data: &[u8], is_last: bool) -> Result<Bytes, EventError> {
        let mut passed = Vec::with_capacity(self.held.len() + data.len());
        for piece in data.split_inclusive(|byte| *byte == b'\n') {
            self.held.extend_from_slice(piece);
            let is_ended = piece.ends_with(b"\n");
            if self.is_in_long_line || self.held.len() > LINE_MAX {
                (self.is_in_long_line, self.follows_usage) = (!is_ended, false);
                passed.append(&mut std::mem::take(&mut self.held));
            } else if is_ended {
                self.end_line(&mut passed);
            }
        }

        if is_last {
            self.end_line(&mut passed);
        }

        Ok(passed.into())
    }
}

impl UsageFilter {
    fn end_line(&mut self, passed: &mut Vec<u8>) {
        let ends_usage = self.follows_usage && self.held.trim_ascii().is_empty();
        self.follows_usage = is_only_usage(&self.held).unwrap_or(false);
        if !(self.follows_usage || ends_usage) {
            passed.extend_from_slice(&self.held);
        }
        self.held.clear();
    }
}

fn is_only_usage(line: &[u8]) -> Option<bool> {
    memmem::find(line, b"_tokens")?;
    let event = parts(str::from_utf8(line.strip_prefix(b"data:")?).ok()?, '{')?;
    let has_choice = member(&event, "choices")
        .and_then(|choices| parts(choices, '['))
        .is_some_and(|choices| !choices.is_empty());
    Some(
        member(&event, "usage")?.starts_with('{')
            && !has_choice
            && member(&event, "error").is_none(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stream_that_does_not_ask_for_usage_is_changed() {
        let asking = |members: &str| asking_for_usage(format!("{{{members}}}").as_bytes());
        for members in [
            "",
            r#""stream":false"#,
            r#""a":{"stream":true}"#,
            r#""stream":true,"stream_options":{"include_usage":true}"#,
            "[",
        ] {
            assert_eq!(asking(members), None, "{members}");
        }

        for options in [
            "",
            r#","stream_options":null"#,
            r#","stream_options":{ }"#,
            r#","stream_options":{"include_usage":false}"#,
        ] {
            let changed = asking(&format!(r#""n": 1e400, "stream":true{options}"#));
            assert_eq!(
                changed.as_deref(),
                Some(r#"{"n": 1e400, "stream":true,"stream_options":{"include_usage":true}}"#)
            );
        }

        let with_other = asking(r#""stream_options":{"a":1},"stream":1"#);
        assert_eq!(
            with_other.as_deref(),
            Some(r#"{"stream_options":{"include_usage":true,"a":1},"stream":1}"#)
        );
    }

    #[test]
    fn only_the_event_with_the_usage_is_removed_wherever_the_stream_is_cut() {
        let long = format!(r#"{{"choices":["{}"]}}"#, "a".repeat(2 * LINE_MAX));
        let usage = r#"{"choices": [], "usage": {"total_tokens": 8}}"#;
        let events = [
            r#"{"choices":[],"usage":null}"#,
            &long,
            r#"{"choices":[{}],"usage":{"total_tokens":1}}"#,
            usage,
            "[DONE]",
        ];

        for (end, size) in [
            ("\n\n", 1),
            ("\r\n\r\n", 1),
            ("\n\n", 7),
            ("\r\n\r\n", usize::MAX),
        ] {
            let stream = events.map(|event| format!("data: {event}")).join(end);
            let mut filter = UsageFilter::default();
            let mut passed: Vec<u8> = stream
                .as_bytes()
                .chunks(size)
                .flat_map(|piece| filter.pass(piece, false).expect("it never fails"))
                .collect();
            passed.extend(filter.pass(&[], true).expect("it never fails"));

            assert!(
                passed
                    == stream
                        .replace(&format!("data: {usage}{end}"), "")
                        .as_bytes(),
                "{end:?} {size}"
            );
        }
    }
}
