//! The trace that a request belongs to (W3C Trace Context, level 2, and B3).
//!
//! The access log always has the ids. Without `[telemetry.otlp]`, what a caller sends
//! (`traceparent`, `tracestate`, `b3`, `x-b3-*`) is forwarded unchanged, valid or not, and a
//! request without a trace gets none. With `[telemetry.otlp]`, `propagation` sends the node's own
//! span ids to the endpoint, but only for requests that are traced: a span that is not exported
//! would be a parent that no tracing system knows, with a sampling decision that the endpoint would
//! have to follow.

pub mod propagation;

use http::{HeaderMap, HeaderName};
use std::{fmt, ops::Deref};

static TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
static B3: HeaderName = HeaderName::from_static("b3");
static X_B3_TRACEID: HeaderName = HeaderName::from_static("x-b3-traceid");
static X_B3_SPANID: HeaderName = HeaderName::from_static("x-b3-spanid");

/// The trace and span of one request.
#[derive(Clone, Debug)]
pub struct Trace {
    /// The trace id from the caller, or a random one if it sends no valid one.
    pub trace_id: TraceId,
    /// The id of the request's span, which the node creates.
    pub span_id: SpanId,
    /// The caller's span. `None` if the trace id was created here, so that no endpoint knows it.
    pub parent_id: Option<SpanId>,
    /// Whether the caller has sent any header about traces, valid or not.
    pub has_headers: bool,
}

/// The id of a trace, which is never all zeros.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceId([u8; 16]);

/// The id of a span, which is never all zeros.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct SpanId([u8; 8]);

impl Trace {
    /// Continues the caller's trace, or begins one. The numbers are random: one for the span, and
    /// two for a trace that begins here.
    #[inline]
    pub fn from_headers(headers: &HeaderMap, span: u64, trace: [u64; 2]) -> Self {
        let (span_id, has_headers) = (SpanId::new(span), has_trace_headers(headers));
        match if has_headers {
            caller_ids(headers)
        } else {
            None
        } {
            Some((trace_id, parent_id)) => Self {
                trace_id,
                span_id,
                parent_id: Some(parent_id),
                has_headers,
            },
            None => Self {
                trace_id: TraceId::new(trace),
                span_id,
                parent_id: None,
                has_headers,
            },
        }
    }

    /// Returns a random number that is always the same for this request. All sampling decides by
    /// it, so that the requests that are traced are also those that are logged and remembered.
    #[inline]
    pub fn sampling_bits(&self) -> u64 {
        // Spreads the ids of the chosen requests over the whole range, too.
        u64::from_be_bytes(self.span_id.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    /// Returns 32 random bits for this request. They are taken from its span id, so they cost no
    /// computing.
    #[inline(always)]
    pub fn random_bits(&self) -> u32 {
        u64::from_le_bytes(self.span_id.0) as u32
    }

    /// Returns the span id of the upstream attempt with this number, counted from 0. The ids follow
    /// that of the request, so that none has to be kept.
    pub fn attempt_id(&self, number: usize) -> SpanId {
        SpanId::new(u64::from_be_bytes(self.span_id.0).wrapping_add(number as u64 + 1))
    }

    /// Returns the span id of the call with this number to an authoriser, a processor or the like.
    /// These ids precede that of the request.
    pub fn call_id(&self, number: usize) -> SpanId {
        SpanId::new(u64::from_be_bytes(self.span_id.0).wrapping_sub(number as u64 + 1))
    }
}

/// Whether a request has any trace header. Most have none, and one pass over the headers is quicker
/// than a lookup for each name.
#[inline]
fn has_trace_headers(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| {
        matches!(
            name.as_str().as_bytes(),
            b"traceparent" | b"b3" | [b'x', b'-', b'b', b'3', ..]
        )
    })
}

/// Returns the value of a header. `None` if the header is missing or repeated.
fn only_value<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a [u8]> {
    let mut given = headers.get_all(name).iter();
    let first = given.next()?;
    given.next().is_none().then_some(first.as_bytes())
}

/// Returns the trace and span that a caller sends.
fn caller_ids(headers: &HeaderMap) -> Option<(TraceId, SpanId)> {
    let only = |name| only_value(headers, name);
    if let Some(parent) = only(&TRACEPARENT).and_then(traceparent) {
        return Some(parent);
    }

    if let Some(value) = only(&B3) {
        // A sampling decision and the parent span may follow. A value can also be just a sampling
        // decision.
        let mut parts = value.split(|byte| *byte == b'-');
        return b3(parts.next()?, parts.next()?);
    }

    b3(only(&X_B3_TRACEID)?, only(&X_B3_SPANID)?)
}

impl TraceId {
    #[inline]
    pub fn new(random_bits: [u64; 2]) -> Self {
        let id = u128::from(random_bits[0]) << 64 | u128::from(random_bits[1]);
        Self(id.max(1).to_be_bytes())
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    #[inline]
    pub fn text(&self) -> HexText<32> {
        let mut text = [0; 32];
        write_hex(&mut text, &self.0);
        HexText(text)
    }
}

impl SpanId {
    #[inline]
    pub fn new(random_bits: u64) -> Self {
        Self(random_bits.max(1).to_be_bytes())
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    #[inline]
    pub fn text(&self) -> HexText<16> {
        let mut text = [0; 16];
        write_hex(&mut text, &self.0);
        HexText(text)
    }
}

/// Parses `00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01`. Unknown versions may have more
/// after another dash.
fn traceparent(value: &[u8]) -> Option<(TraceId, SpanId)> {
    let (known, rest) = value.split_at_checked(55)?;
    let mut version = [0; 1];
    read_hex(&mut version, &known[..2])?;
    match (version[0], rest.first()) {
        (0xff, _) | (0, Some(_)) => return None,
        (_, None | Some(b'-')) => {}
        (_, Some(_)) => return None,
    }

    if [known[2], known[35], known[52]] != *b"---" {
        return None;
    }
    read_hex(&mut [0; 1], &known[53..])?;

    ids(&known[3..35], &known[36..52])
}

/// Parses ids of B3, whose trace ids may have half the length.
fn b3(trace_id: &[u8], span_id: &[u8]) -> Option<(TraceId, SpanId)> {
    match trace_id.len() {
        32 => ids(trace_id, span_id),
        16 => {
            let mut whole = [b'0'; 32];
            whole[16..].copy_from_slice(trace_id);
            ids(&whole, span_id)
        }
        _ => None,
    }
}

fn ids(trace: &[u8], span: &[u8]) -> Option<(TraceId, SpanId)> {
    let (mut trace_id, mut span_id) = ([0; 16], [0; 8]);
    if trace.len() != 32 || span.len() != 16 {
        return None;
    }

    read_hex(&mut trace_id, trace)?;
    read_hex(&mut span_id, span)?;
    (trace_id != [0; 16] && span_id != [0; 8]).then_some((TraceId(trace_id), SpanId(span_id)))
}

/// Hexadecimal digits on the stack.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct HexText<const N: usize>([u8; N]);

impl<const N: usize> HexText<N> {
    pub fn digits(&self) -> &[u8; N] {
        &self.0
    }
}

impl<const N: usize> Deref for HexText<N> {
    type Target = str;

    fn deref(&self) -> &str {
        std::str::from_utf8(&self.0).expect("digits are ASCII")
    }
}

/// Writes two hexadecimal digits into `text` for each byte, eight digits at a time. The length of
/// `bytes` must be a multiple of four, and that of `text` twice as much. Each request id is written
/// with this, and `hex` writes only two digits at a time.
#[inline]
pub(super) fn write_hex(text: &mut [u8], bytes: &[u8]) {
    const EACH: u64 = u64::from_ne_bytes([1; 8]);

    for (digits, word) in text
        .as_chunks_mut::<8>()
        .0
        .iter_mut()
        .zip(bytes.as_chunks::<4>().0)
    {
        // Moves each group of four bits into a byte of its own.
        let mut values = u64::from(u32::from_be_bytes(*word));
        values = (values | values << 16) & 0x0000_ffff_0000_ffff;
        values = (values | values << 8) & 0x00ff_00ff_00ff_00ff;
        values = (values | values << 4) & (15 * EACH);
        let letters = (values + 6 * EACH) >> 4 & EACH;
        *digits =
            (values + u64::from(b'0') * EACH + u64::from(b'a' - b'0' - 10) * letters).to_be_bytes();
    }
}

/// Decodes hexadecimal digits into `bytes`. Accepts only lower case, as W3C Trace Context requires;
/// `hex` accepts both cases.
fn read_hex(bytes: &mut [u8], text: &[u8]) -> Option<()> {
    let digit = |digit: u8| match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    };

    for (byte, &[high, low]) in bytes.iter_mut().zip(text.as_chunks().0) {
        *byte = digit(high)? << 4 | digit(low)?;
    }
    Some(())
}

impl fmt::Debug for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl fmt::Debug for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl<const N: usize> fmt::Debug for HexText<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns the trace that is read from these headers, as `trace span`; `None` if the ids were
    /// created.
    fn trace_of(fields: &[(&'static str, &str)]) -> Option<String> {
        let header = |(name, value): &(&'static str, &str)| {
            (
                HeaderName::from_static(name),
                config::header_text(value).expect("a value"),
            )
        };

        let trace = Trace::from_headers(&fields.iter().map(header).collect(), 1, [2, 3]);
        assert_eq!(&*trace.span_id.text(), "0000000000000001");

        if trace.parent_id.is_none() {
            assert_eq!(
                &*trace.trace_id.text(),
                "00000000000000020000000000000003",
                "{fields:?}"
            );
        }

        trace
            .parent_id
            .map(|parent| format!("{} {}", &*trace.trace_id.text(), &*parent.text()))
    }

    const KNOWN: &str = "4bf92f3577b34da6a3ce929d0e0e4736 00f067aa0ba902b7";

    #[test]
    fn all_three_forms_of_trace_headers_are_read() {
        for valid in [
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-ff",
            "01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "cc-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-what-the-future-holds",
        ] {
            assert_eq!(
                trace_of(&[("traceparent", valid)]).as_deref(),
                Some(KNOWN),
                "{valid}"
            );
        }

        for valid in ["", "-1", "-d-05e3ac9a4f6e3b90"] {
            let value = format!("4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7{valid}");
            assert_eq!(
                trace_of(&[("b3", &value)]).as_deref(),
                Some(KNOWN),
                "{value}"
            );
            assert_eq!(
                trace_of(&[("traceparent", "nonsense"), ("b3", &value)]).as_deref(),
                Some(KNOWN),
                "{value}"
            );
        }

        let parts = [
            ("x-b3-traceid", "4bf92f3577b34da6a3ce929d0e0e4736"),
            ("x-b3-spanid", "00f067aa0ba902b7"),
        ];
        assert_eq!(trace_of(&parts).as_deref(), Some(KNOWN));
        assert_eq!(
            trace_of(&[("x-b3-traceid", "a3ce929d0e0e4736"), parts[1]]).as_deref(),
            Some("0000000000000000a3ce929d0e0e4736 00f067aa0ba902b7")
        );
    }

    #[test]
    fn invalid_trace_headers_are_ignored() {
        for invalid in [
            "",
            "00",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-0",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01x",
            "01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01x",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4bf92f3577b34da6a3ce929d0e0e473g-00f067aa0ba902b7-01",
            "00_4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            ".0-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
        ] {
            assert_eq!(trace_of(&[("traceparent", invalid)]), None, "{invalid}");
        }

        for invalid in [
            "",
            "0",
            "1",
            "4bf9-00f067aa0ba902b7",
            "4bf92f3577b34da6a3ce929d0e0e4736-",
            "4bf92f3577b34da6a3ce929d0e0e4736-00f0-1",
        ] {
            assert_eq!(trace_of(&[("b3", invalid)]), None, "{invalid}");
        }

        assert_eq!(trace_of(&[]), None);
        assert_eq!(trace_of(&[("x-b3-traceid", "a3ce929d0e0e4736")]), None);

        let twice = (
            "traceparent",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
        );
        assert_eq!(trace_of(&[twice, twice]), None);
    }

    #[test]
    fn ids_are_never_zero() {
        let trace = Trace::from_headers(&HeaderMap::new(), 0, [0, 0]);
        assert_eq!(
            (&*trace.trace_id.text(), &*trace.span_id.text()),
            ("00000000000000000000000000000001", "0000000000000001")
        );
    }

    #[test]
    fn a_share_of_all_requests_is_chosen_by_their_spans() {
        let chosen = |share: f64| {
            move |span: &u64| {
                let trace = Trace::from_headers(
                    &HeaderMap::new(),
                    span.wrapping_mul(0x2545_f491_4f6c_dd1d),
                    [0, 0],
                );
                (trace.sampling_bits() as f64 / u64::MAX as f64) < share
            }
        };

        let (few, many) = (
            (1..=10_000).filter(chosen(0.01)).count(),
            (1..=10_000).filter(chosen(0.5)).count(),
        );
        assert!(
            (60..140).contains(&few) && (4_700..5_300).contains(&many),
            "{few} {many}"
        );
    }

    proptest! {
        #[test]
        fn any_header_value_is_parsed_or_ignored(
            value in prop::collection::vec(any::<u8>(), 0..80),
        ) {
            if let Some((trace, span)) = traceparent(&value) {
                let text = format!("{}-{}", &*trace.text(), &*span.text());
                prop_assert_eq!(text.as_bytes(), &value[3..52]);
            }
        }

        #[test]
        fn a_header_with_a_wrong_character_is_ignored(at in 0usize..55, with in any::<u8>()) {
            let mut value = *b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
            value[at] = with;
            if traceparent(&value).is_some() {
                prop_assert!(
                    with.is_ascii_digit() || (b'a'..=b'f').contains(&with) || with == b'-'
                );
            }
        }
    }
}
