//! Removes tools from an MCP server's response to `tools/list`. The remaining JSON is preserved
//! byte for byte, because the order of a schema's fields matters to a language model.

use crate::{
    event_filter::{EventError, EventFilter},
    json_parts::{member, parts},
};
use bytes::Bytes;

/// Applies [`filtered`] to each message of a stream of server-sent events.
pub struct ToolFilter<F> {
    is_shown: F,
    event_max: usize,
    /// The start of an event that has not ended, with LF as the end of each line.
    held: Vec<u8>,
    /// Whether the last line has ended with CR, to which a LF may belong.
    is_after_cr: bool,
}

impl<F: Fn(&str) -> bool> ToolFilter<F> {
    pub fn new(is_shown: F, event_max: usize) -> Self {
        Self {
            is_shown,
            event_max,
            held: Vec::new(),
            is_after_cr: false,
        }
    }

    /// Appends the held event to `passed`, with only the tools that are shown.
    fn end_event(&mut self, passed: &mut String) -> Result<(), EventError> {
        let held = std::mem::take(&mut self.held);
        let Ok(event) = str::from_utf8(&held) else {
            return Err(EventError::Unreadable);
        };

        let mut data = Vec::new();
        for line in config::strip_bom(event).lines() {
            match line.strip_prefix("data:") {
                Some(piece) => data.push(piece),
                None => passed.extend([line, "\n"]),
            }
        }

        // Pings, and the first event of a stream that can be resumed, have no message.
        if !data.is_empty() {
            let mut message = data.join("\n");
            if message.trim_start().starts_with(['{', '[']) {
                message = filtered(&message, &self.is_shown).ok_or(EventError::Unreadable)?;
            }
            passed.extend(["data:", &message.replace('\n', "\ndata:"), "\n"]);
        }

        passed.push('\n');
        Ok(())
    }
}

impl<F: Fn(&str) -> bool + Send + Sync> EventFilter for ToolFilter<F> {
    fn pass(&mut self, data: &[u8], is_last: bool) -> Result<Bytes, EventError> {
        let mut passed = String::new();
        for &byte in data {
            let is_after_cr = std::mem::replace(&mut self.is_after_cr, byte == b'\r');
            match (byte, self.held.last()) {
                (b'\n', _) if is_after_cr => {}
                (b'\r' | b'\n', None) => {}
                (b'\r' | b'\n', Some(b'\n')) => self.end_event(&mut passed)?,
                _ if self.held.len() >= self.event_max => return Err(EventError::TooLarge),
                (b'\r', _) => self.held.push(b'\n'),
                _ => self.held.push(byte),
            }
        }

        if is_last && !self.held.is_empty() {
            self.end_event(&mut passed)?;
        }
        Ok(passed.into())
    }
}

/// Removes the tools that `is_shown` refuses from an MCP response, and makes its `cacheScope`
/// private. `None` if it cannot be parsed.
pub fn filtered(json: &str, is_shown: impl Fn(&str) -> bool) -> Option<String> {
    let Some(result) = member(&parts(json, '{')?, "result").and_then(|result| parts(result, '{'))
    else {
        return Some(json.into());
    };

    let mut replacements = Vec::new();
    if let Some(list) = member(&result, "tools") {
        let name =
            |tool: &str| serde_json::from_str::<String>(member(&parts(tool, '{')?, "name")?).ok();
        let mut tools = parts(list, '[')?;
        tools.retain(|tool| name(tool).is_some_and(|name| is_shown(&name)));
        replacements.push((list, format!("[{}]", tools.join(","))));
    }

    if let Some(scope) = member(&result, "cacheScope") {
        replacements.push((scope, "\"private\"".into()));
    }

    // The later part is replaced first, so that the earlier one keeps its position.
    if replacements
        .first()
        .zip(replacements.last())
        .is_some_and(|(first, last)| first.0.as_ptr() < last.0.as_ptr())
    {
        replacements.reverse();
    }

    let mut message = json.to_owned();
    for (part, replacement) in replacements {
        let start = part.as_ptr().addr() - json.as_ptr().addr();
        message.replace_range(start..start + part.len(), &replacement);
    }

    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_filtered_wherever_it_is_cut_and_however_its_lines_end() {
        let stream = ": ping\n\nid: 2\ndata: {\"result\":{\"tools\":\ndata: [{\"name\":\"a\"},\
                      {\"name\":\"b\"}]}}\n\n";
        for (end, size) in [("\n", 1), ("\r\n", 1), ("\r", 5), ("\r\n", usize::MAX)] {
            let mut filter = ToolFilter::new(|name: &str| name == "a", 100);
            let mut passed = Vec::new();
            for piece in stream.replace('\n', end).as_bytes().chunks(size) {
                passed.extend(filter.pass(piece, false).expect("it is readable"));
            }

            let expected = stream.replace(r#",{"name":"b"}"#, "");
            assert_eq!(String::from_utf8_lossy(&passed), expected, "{end:?}");
        }

        let mut filter = ToolFilter::new(|_: &str| true, 20);
        let passed = filter.pass(stream.as_bytes(), false);
        assert_eq!(passed, Err(EventError::TooLarge));
    }

    #[test]
    fn the_tools_that_stay_keep_their_bytes() {
        let open = r#"{"name":"open","z":123456789012345678901234567890,"a":"\ud83d"}"#;
        let listed = format!(
            r#"{{"result":{{"tools":[{{"name":"closed"}}, {open}],"cacheScope":"public"}},"id":1}}"#
        );
        let expected =
            format!(r#"{{"result":{{"tools":[{open}],"cacheScope":"private"}},"id":1}}"#);
        assert_eq!(filtered(&listed, |name| name == "open"), Some(expected));
    }
}
