//! The body of every error response that a node makes itself (RFC 9457).

use crate::json;
use bytes::Bytes;
use http::StatusCode;

/// The `Content-Type` of a response with a [`ProblemDocument`].
pub const CONTENT_TYPE: &str = "application/problem+json";

/// The length in bytes at which strings in a problem document are truncated, because they may quote
/// the caller.
const TEXT_MAX: usize = 1024;

/// What went wrong with one request, for the caller.
#[derive(Clone, Copy, Debug)]
pub struct ProblemDocument<'a> {
    pub status: StatusCode,
    /// The error code, which `shoal error CODE` explains.
    pub code: &'a str,
    /// The problem's `type` URI (RFC 9457): IANA's where one is registered, `/errors/CODE`
    /// otherwise.
    pub kind: &'a str,
    /// A summary of the error, the same for every problem with this code.
    pub title: &'a str,
    /// What is wrong with this request, and what would be right.
    pub detail: Option<&'a str>,
    pub request_id: &'a str,
    pub trace_id: Option<&'a str>,
    /// The extension members (RFC 9457) that this kind of error adds to the JSON object, such as
    /// `retry_after_s`.
    pub extra: &'a [(&'a str, ProblemValue<'a>)],
}

/// The value of an extension member of a JSON error response (RFC 9457).
#[derive(Clone, Copy, Debug)]
pub enum ProblemValue<'a> {
    Text(&'a str),
    Number(u64),
    Flag(bool),
    Texts(&'a [&'a str]),
    Json(&'a serde_json::Value),
}

impl ProblemDocument<'_> {
    pub fn to_json(&self) -> Bytes {
        let mut out = Vec::with_capacity(512);
        text(&mut out, b"{\"type\":", Some(self.kind));
        text(&mut out, b",\"title\":", Some(self.title));
        out.extend_from_slice(b",\"status\":");
        out.extend_from_slice(self.status.as_str().as_bytes());
        text(&mut out, b",\"code\":", Some(self.code));
        text(&mut out, b",\"detail\":", self.detail);
        text(&mut out, b",\"request_id\":", Some(self.request_id));
        text(&mut out, b",\"trace_id\":", self.trace_id);

        for (name, value) in self.extra {
            member(&mut out, name, *value);
        }
        out.extend_from_slice(b"}\n");

        Bytes::from(out)
    }
}

/// Writes a member whose name is already JSON, if it has a value.
#[inline(always)]
fn text(out: &mut Vec<u8>, name: &[u8], value: Option<&str>) {
    if let Some(value) = value {
        out.extend_from_slice(name);
        json::write_string(out, value.as_bytes(), TEXT_MAX);
    }
}

fn member(out: &mut Vec<u8>, name: &str, value: ProblemValue<'_>) {
    out.push(b',');
    json::write_string(out, name.as_bytes(), TEXT_MAX);
    out.push(b':');

    match value {
        ProblemValue::Text(text) => json::write_string(out, text.as_bytes(), TEXT_MAX),
        ProblemValue::Number(number) => json::write_number(out, number),
        ProblemValue::Flag(flag) => out.extend_from_slice(if flag { b"true" } else { b"false" }),
        ProblemValue::Json(value) => out.extend_from_slice(value.to_string().as_bytes()),
        ProblemValue::Texts(texts) => {
            out.push(b'[');
            for (index, text) in texts.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                json::write_string(out, text.as_bytes(), TEXT_MAX);
            }

            out.push(b']');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_problem_is_written_as_json() {
        let problem = ProblemDocument {
            status: StatusCode::TOO_MANY_REQUESTS,
            code: "E4290",
            kind: "/errors/E4290",
            title: "too many requests",
            detail: Some("limit `partner` allows 100/s"),
            request_id: "0198c0de",
            trace_id: Some("4bf92f3577b34da6a3ce929d0e0e4736"),
            extra: &[
                ("retry_after_s", ProblemValue::Number(1)),
                ("limits", ProblemValue::Texts(&["a", "b"])),
                ("shadow", ProblemValue::Flag(false)),
            ],
        };
        assert_eq!(
            problem.to_json(),
            "{\"type\":\"/errors/E4290\",\"title\":\"too many \
             requests\",\"status\":429,\"code\":\"E4290\",\
             \"detail\":\"limit `partner` allows 100/s\",\"request_id\":\"0198c0de\",\
             \"trace_id\":\"4bf92f3577b34da6a3ce929d0e0e4736\",\"retry_after_s\":1,\"limits\":[\"a\",\"b\"],\"shadow\":false}\n"
        );
    }

    proptest! {
        #[test]
        fn text_of_a_caller_stays_inside_its_member(detail in ".*", request_id in ".*") {
            let problem = ProblemDocument {
                status: StatusCode::BAD_REQUEST,
                code: "E4000",
                kind: "about:blank",
                title: "bad request",
                detail: Some(&detail),
                request_id: &request_id,
                trace_id: None,
                extra: &[],
            };
            let read: serde_json::Value = serde_json::from_slice(&problem.to_json()).expect("JSON");
            prop_assert_eq!(read.as_object().expect("an object").len(), 6);

            if detail.len() <= TEXT_MAX {
                prop_assert_eq!(&read["detail"], &detail);
            }
        }
    }
}
