//! Decides which requests are traced, and propagates the span of each upstream attempt to the
//! endpoint in trace headers.
//!
//! The headers keep the form in which the caller has sent them: `traceparent`, `b3` in one header,
//! or `x-b3-*`. A trace that begins here has a `traceparent`.

use super::{
    B3, SpanId, TRACEPARENT, Trace, X_B3_SPANID, X_B3_TRACEID, only_value, read_hex, traceparent,
};
use config::Ratio;
use http::{HeaderMap, HeaderName, HeaderValue};

static TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
static X_B3_PARENTSPANID: HeaderName = HeaderName::from_static("x-b3-parentspanid");
static X_B3_SAMPLED: HeaderName = HeaderName::from_static("x-b3-sampled");
static X_B3_FLAGS: HeaderName = HeaderName::from_static("x-b3-flags");

/// The `traceparent` flag that says that the caller records the trace. `RANDOM_ID`, the only other
/// known flag, says that the trace id is random.
const SAMPLED: u8 = 1;
const RANDOM_ID: u8 = 2;

/// Returns the sampling decision in the caller's trace headers, or `None` if they have none.
pub fn caller_decision(headers: &HeaderMap) -> Option<bool> {
    if let Some(value) =
        only_value(headers, &TRACEPARENT).filter(|value| traceparent(value).is_some())
    {
        return Some(flags(value) & SAMPLED != 0);
    }

    if let Some(value) = only_value(headers, &B3) {
        let mut parts = value.split(|byte| *byte == b'-');

        // The decision comes third, or alone.
        let first = parts.next();
        return b3_decision(parts.nth(1).or(first)?);
    }

    if only_value(headers, &X_B3_FLAGS) == Some(b"1") {
        return Some(true);
    }

    b3_decision(only_value(headers, &X_B3_SAMPLED)?)
}

fn b3_decision(value: &[u8]) -> Option<bool> {
    match value {
        b"1" | b"d" | b"true" => Some(true),
        b"0" | b"false" => Some(false),
        _ => None,
    }
}

/// The flags of a valid `traceparent`.
fn flags(value: &[u8]) -> u8 {
    let mut flags = [0; 1];
    value
        .get(53..55)
        .and_then(|digits| read_hex(&mut flags, digits))
        .map_or(0, |()| flags[0])
}

/// Whether a request is traced. `asked` is the caller's sampling decision, and `random_bits` is a random
/// number.
///
/// An untrusted caller cannot raise the sampling rate above `share`, because each traced request
/// adds cost to all services behind shoal. It cannot choose which requests are sampled either, so
/// the decision does not depend on the trace id.
pub fn is_sampled(asked: Option<bool>, is_trusted: bool, share: Ratio, random_bits: u64) -> bool {
    match asked {
        Some(asked) if is_trusted || !asked => asked,
        _ => ((random_bits >> 11) as f64 / (1u64 << 53) as f64) < share.0,
    }
}

pub fn trace_headers(headers: &HeaderMap) -> HeaderMap {
    let names = [
        &TRACEPARENT,
        &TRACESTATE,
        &B3,
        &X_B3_TRACEID,
        &X_B3_SPANID,
        &X_B3_PARENTSPANID,
        &X_B3_SAMPLED,
        &X_B3_FLAGS,
    ];
    headers
        .iter()
        .filter(|(name, _)| names.contains(name))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Writes the trace headers that make the span of this attempt the parent of the endpoint's spans.
pub fn write_parent(headers: &mut HeaderMap, trace: &Trace, attempt: SpanId, is_sampled: bool) {
    let (trace_id, span_id, own_id) = (trace.trace_id.text(), attempt.text(), trace.span_id.text());
    let (trace_id, span_id, own_id): (&str, &str, &str) = (&trace_id, &span_id, &own_id);
    let has_b3 = headers.contains_key(&B3);
    let has_b3_parts = [&X_B3_TRACEID, &X_B3_SPANID, &X_B3_SAMPLED, &X_B3_FLAGS]
        .into_iter()
        .any(|name| headers.contains_key(name));
    if headers.contains_key(&TRACEPARENT) || !(has_b3 || has_b3_parts) {
        let kept = if trace.parent_id.is_some() {
            only_value(headers, &TRACEPARENT).map_or(0, flags) & RANDOM_ID
        } else {
            0
        };

        set(
            headers,
            &TRACEPARENT,
            format!(
                "00-{trace_id}-{span_id}-{:02x}",
                kept | u8::from(is_sampled)
            ),
        );
    }

    if trace.parent_id.is_none() {
        // It is about another trace, or about none.
        headers.remove(&TRACESTATE);
    }

    // B3 also has ids of half the length, and a service may know no others.
    let b3_trace_id = trace_id
        .strip_prefix("0000000000000000")
        .unwrap_or(trace_id);
    if has_b3 {
        let is_debug = only_value(headers, &B3)
            .and_then(|value| value.split(|byte| *byte == b'-').nth(2))
            == Some(b"d");
        let state = if !is_sampled {
            "0"
        } else if is_debug {
            "d"
        } else {
            "1"
        };

        set(
            headers,
            &B3,
            format!("{b3_trace_id}-{span_id}-{state}-{own_id}"),
        );
    }

    if has_b3_parts {
        set(headers, &X_B3_TRACEID, b3_trace_id.to_string());
        set(headers, &X_B3_SPANID, span_id.to_string());
        set(headers, &X_B3_PARENTSPANID, own_id.to_string());
        if !is_sampled {
            headers.remove(&X_B3_FLAGS);
        }
        set(headers, &X_B3_SAMPLED, u8::from(is_sampled).to_string());
    }
}

/// Replaces the span id `before`, which [`write_parent`] wrote into the trace headers, with that of
/// another attempt. A header that the route has replaced stays as it is.
pub fn replace_parent(headers: &mut HeaderMap, before: SpanId, attempt: SpanId) {
    let (before, attempt) = (before.text(), attempt.text());
    for name in [&TRACEPARENT, &B3, &X_B3_SPANID] {
        if let Some(value) = headers.get_mut(name)
            && let Ok(text) = value.to_str()
            // The trace id comes first.
            && let Some(at) = text.rfind(&*before)
        {
            let text = format!("{}{}{}", &text[..at], &*attempt, &text[at + before.len()..]);
            *value = HeaderValue::try_from(text).expect("it differs in digits only");
        }
    }
}

fn set(headers: &mut HeaderMap, name: &HeaderName, text: String) {
    headers.insert(
        name,
        HeaderValue::try_from(text).expect("digits and dashes are a value"),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(fields: &[(&'static str, &str)]) -> HeaderMap {
        fields
            .iter()
            .map(|(name, value)| {
                (
                    HeaderName::from_static(name),
                    config::header_text(value).expect("a value"),
                )
            })
            .collect()
    }

    /// Returns the headers, by name, that an endpoint receives for a request with these trace
    /// headers.
    fn forwarded(fields: &[(&'static str, &str)], is_sampled: bool) -> Vec<String> {
        let mut headers = headers(fields);
        let trace = Trace::from_headers(&headers, 0xa1, [0xa2, 0xa3]);
        write_parent(&mut headers, &trace, trace.attempt_id(0), is_sampled);
        replace_parent(&mut headers, trace.attempt_id(0), trace.attempt_id(1));

        let mut found: Vec<_> = headers
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")))
            .collect();
        found.sort_unstable();
        found
    }

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    #[test]
    fn an_endpoint_gets_the_form_in_which_the_trace_came() {
        let parent = |flags: &str| format!("00-{TRACE}-00f067aa0ba902b7-{flags}");
        let told = |flags: &str| format!("traceparent: 00-{TRACE}-00000000000000a3-{flags}");
        assert_eq!(
            forwarded(
                &[("traceparent", &parent("01")), ("tracestate", "a=1")],
                true
            ),
            [told("01"), "tracestate: a=1".into()]
        );

        assert_eq!(
            forwarded(&[("traceparent", &parent("03"))], false),
            [told("02")]
        );
        assert_eq!(
            forwarded(&[("tracestate", "a=1")], true),
            ["traceparent: 00-00000000000000a200000000000000a3-00000000000000a3-01"],
            "a trace that begins here has no state yet"
        );
        assert_eq!(
            forwarded(&[("b3", &format!("{TRACE}-00f067aa0ba902b7-d"))], true),
            [format!("b3: {TRACE}-00000000000000a3-d-00000000000000a1")]
        );
        assert_eq!(
            forwarded(
                &[
                    ("x-b3-traceid", "a3ce929d0e0e4736"),
                    ("x-b3-spanid", "00f067aa0ba902b7"),
                    ("x-b3-flags", "1")
                ],
                false
            ),
            [
                "x-b3-parentspanid: 00000000000000a1",
                "x-b3-sampled: 0",
                "x-b3-spanid: 00000000000000a3",
                "x-b3-traceid: a3ce929d0e0e4736"
            ]
        );
    }

    #[test]
    fn a_header_that_a_route_has_set_stays() {
        let mut headers = headers(&[(
            "traceparent",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
        )]);
        let before = headers.clone();
        replace_parent(&mut headers, SpanId::new(1), SpanId::new(2));
        assert_eq!(headers, before);
    }

    #[test]
    fn a_caller_says_yes_or_no_or_leaves_it_open() {
        let parent = |flags: &str| format!("00-{TRACE}-00f067aa0ba902b7-{flags}");
        let b3 = |end: &str| format!("{TRACE}-00f067aa0ba902b7{end}");
        for (name, value, expected) in [
            ("traceparent", parent("01"), Some(true)),
            ("traceparent", parent("02"), Some(false)),
            ("traceparent", "nonsense".into(), None),
            ("b3", b3(""), None),
            ("b3", b3("-0"), Some(false)),
            ("b3", b3("-d-05e3ac9a4f6e3b90"), Some(true)),
            ("b3", "0".into(), Some(false)),
            ("x-b3-sampled", "1".into(), Some(true)),
            ("x-b3-flags", "1".into(), Some(true)),
            ("tracestate", "a=1".into(), None),
        ] {
            assert_eq!(
                caller_decision(&headers(&[(name, &value)])),
                expected,
                "{name}: {value}"
            );
        }
    }

    #[test]
    fn only_a_trusted_caller_has_more_requests_traced_than_the_share() {
        let (none, all) = (Ratio(0.0), Ratio(1.0));
        assert!(is_sampled(Some(true), true, none, 0) && !is_sampled(Some(true), false, none, 0));
        assert!(!is_sampled(Some(false), true, all, 0) && !is_sampled(Some(false), false, all, 0));
        assert!(is_sampled(None, true, all, u64::MAX) && !is_sampled(None, true, none, 0));
        assert!(
            is_sampled(None, false, Ratio(0.5), 0)
                && !is_sampled(None, false, Ratio(0.5), u64::MAX)
        );
    }
}
