//! The record of a recent request: its access log line, with some more fields.
//!
//! In a flood, nearly every record is evicted before anybody has read it. So a request only copies
//! its values, and they become JSON when an operator asks. Fields that few requests have are
//! encoded at once.

use super::{
    AccessLogLine, AccessLogPolicy, FIELD_MAX, LoggedDelivery,
    line::{
        count, encode_caller, encode_notes, encode_request, field, millis, optional, without_query,
    },
};
use crate::{
    rule_notes::short_place,
    traces::{SpanId, Trace, TraceId},
};
use config::{SourceLocation, unix_time};
use http::{HeaderMap, StatusCode};
use protocol::caller_address::Scheme;
use std::{
    ffi::OsStr,
    net::IpAddr,
    os::unix::ffi::OsStrExt as _,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

/// The most bytes of a text that are packed. With one character more than a field shows, the text
/// is truncated as the whole would be.
const TEXT_MAX: usize = FIELD_MAX + 4;

/// The fields that a record of a recent request has in addition to its access log line.
#[derive(Clone, Copy, Debug)]
pub struct RequestRecord<'a> {
    pub kind: &'a str,
    pub provider: Option<&'a str>,
    pub cause: Option<&'a str>,
    /// The time until the head of the response.
    pub waited: Duration,
    /// Where the route is in the configuration.
    pub route: Option<&'a SourceLocation>,
    /// The rate limit of which the caller has the least left: its name, what is left of it, and its
    /// burst.
    pub remaining: Option<(&'a str, u64, u64)>,
}

/// A record as `AccessLogPolicy::pack_record` has written it.
#[derive(Debug)]
pub struct PackedRecord(pub(crate) Box<[u8]>);

impl AccessLogPolicy {
    /// Returns the bytes of a [`PackedRecord`].
    pub fn pack_record(&self, line: &AccessLogLine<'_>, record: &RequestRecord<'_>) -> Vec<u8> {
        let mut out = Vec::with_capacity(1024);
        self.origin().pack(&mut out);
        pack_line(line, self.shown_host_of(line), &mut out);
        pack_additions(record, &mut out);

        // The rest is JSON.
        encode_notes(line, &mut out);
        self.encode_selected(line, &mut out);
        encode_rare_additions(line, record, &mut out);
        out
    }
}

impl PackedRecord {
    /// Whether the record may contain this name, which needs no escapes in JSON.
    pub fn may_contain(&self, name: &str) -> bool {
        memchr::memmem::find(&self.0, name.as_bytes()).is_some()
    }

    /// Encodes the record as one JSON object.
    pub fn to_json(&self) -> Vec<u8> {
        let mut packed = Reader(&self.0);
        let mut out = Vec::with_capacity(1024);
        let origin = packed.read();

        let no_headers = HeaderMap::new();
        let trace: Option<Trace> = packed.read();
        let delivery: Option<LoggedDelivery<'_>> = packed.read();
        let line = AccessLogLine {
            trace: trace.as_ref(),
            delivery: delivery.as_ref(),
            ..read_line(&mut packed, &no_headers)
        };
        encode_request(&line, line.host, origin, &mut out);
        encode_caller(&line, &mut out);

        let listener = Some(line.listener).filter(|name| !name.is_empty());
        optional(&mut out, b",\"listener\":", listener);
        encode_additions(&mut packed, &mut out);

        out.extend_from_slice(packed.0);
        out.push(b'}');
        out
    }
}

/// Packs the trace, the delivery, and then the fields of [`read_line`] in its order.
#[inline(always)]
fn pack_line(line: &AccessLogLine<'_>, host: Option<&str>, out: &mut Vec<u8>) {
    line.trace.cloned().pack(out);
    line.delivery.copied().pack(out);

    unix_time(line.wall).pack(out);
    line.request_id.pack(out);
    line.method.pack(out);
    host.pack(out);
    without_query(line.path).pack(out);
    line.route.pack(out);
    line.status.pack(out);
    line.error_code.pack(out);
    line.bytes_in.pack(out);
    line.bytes_out.pack(out);
    line.duration.pack(out);
    line.upstream_duration.pack(out);
    line.service.pack(out);
    line.upstream.pack(out);
    line.retries.pack(out);
    line.limit.pack(out);
    line.client.pack(out);
    line.key.pack(out);
    line.peer_ip.pack(out);
    line.client_ip.pack(out);
    line.tls.pack(out);
    line.proto.pack(out);
    line.listener.pack(out);
}

fn read_line<'a>(packed: &mut Reader<'a>, no_headers: &'a HeaderMap) -> AccessLogLine<'a> {
    AccessLogLine {
        wall: UNIX_EPOCH + packed.read::<Duration>(),
        request_id: packed.read(),
        method: packed.read(),
        host: packed.read(),
        path: packed.read(),
        route: packed.read(),
        status: packed.read(),
        error_code: packed.read(),
        bytes_in: packed.read(),
        bytes_out: packed.read(),
        duration: packed.read(),
        upstream_duration: packed.read(),
        service: packed.read(),
        upstream: packed.read(),
        retries: packed.read(),
        limit: packed.read(),
        client: packed.read(),
        key: packed.read(),
        peer_ip: packed.read(),
        client_ip: packed.read(),
        tls: packed.read(),
        proto: packed.read(),
        listener: packed.read(),

        // These are read before, because the line only borrows them.
        trace: None,
        delivery: None,

        // These are JSON already.
        attempts: &[],
        cache: None,
        body_problem: None,
        rules: None,
        cost: None,
        headers: no_headers,
        identity: None,

        // A record does not show these.
        query: None,
        scheme: Scheme::Http,
        sni: None,
    }
}

/// Packs what [`encode_additions`] reads.
#[inline(always)]
fn pack_additions(record: &RequestRecord<'_>, out: &mut Vec<u8>) {
    record.kind.pack(out);
    record.waited.pack(out);
    record
        .route
        .map(|place| (place.file.as_os_str().as_bytes(), place.line))
        .pack(out);
    record
        .remaining
        .map(|(name, left, burst)| (name, (left, burst)))
        .pack(out);
}

fn encode_additions(packed: &mut Reader<'_>, out: &mut Vec<u8>) {
    field(out, b",\"kind\":", packed.read());
    millis(out, b",\"head_ms\":", packed.read());

    if let Some((file, line)) = packed.read::<Option<(&[u8], u32)>>() {
        let place = SourceLocation {
            file: Arc::new(OsStr::from_bytes(file).into()),
            line,
            column: 0,
        };
        field(out, b",\"route_at\":", &short_place(&place));
    }

    if let Some((name, (left, burst))) = packed.read::<Option<(&str, (u64, u64))>>() {
        field(out, b",\"remaining\":{\"limit\":", name);
        count(out, b",\"left\":", left);
        count(out, b",\"of\":", burst);
        out.push(b'}');
    }
}

#[inline(always)]
fn encode_rare_additions(line: &AccessLogLine<'_>, record: &RequestRecord<'_>, out: &mut Vec<u8>) {
    optional(out, b",\"provider\":", record.provider);
    optional(out, b",\"cause\":", record.cause);

    let Some(rules) = line.rules else { return };
    if !rules.left_services.is_empty() {
        let names: Vec<_> = rules
            .left_services
            .iter()
            .map(|left| left.name.as_str())
            .collect();
        field(out, b",\"left_services\":", &names.join(","));
    }

    if let Some(condition) = &rules.condition {
        field(out, b",\"condition_text\":", &condition.to_string());
    }
}

/// The bytes of a packed record that are not read yet. They never leave the process, so reading
/// panics if they are not what was packed.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn read<T: Packed<'a>>(&mut self) -> T {
        T::unpack(self)
    }

    fn bytes(&mut self, length: usize) -> &'a [u8] {
        let (bytes, rest) = self.0.split_at(length);
        self.0 = rest;
        bytes
    }

    fn array<const N: usize>(&mut self) -> [u8; N] {
        self.bytes(N).try_into().expect("the length is N")
    }
}

/// A value in a packed record.
trait Packed<'a> {
    fn pack(self, out: &mut Vec<u8>);

    fn unpack(packed: &mut Reader<'a>) -> Self;
}

impl<'a> Packed<'a> for bool {
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        out.push(self.into());
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        packed.array() == [1]
    }
}

impl<'a> Packed<'a> for u32 {
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_ne_bytes());
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        Self::from_ne_bytes(packed.array())
    }
}

impl<'a> Packed<'a> for u64 {
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_ne_bytes());
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        Self::from_ne_bytes(packed.array())
    }
}

impl<'a> Packed<'a> for &'a [u8] {
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        (self.len() as u32).pack(out);
        out.extend_from_slice(self);
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        let length: u32 = packed.read();
        packed.bytes(length as usize)
    }
}

impl<'a> Packed<'a> for &'a str {
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        let mut end = self.len().min(TEXT_MAX);
        while !self.is_char_boundary(end) {
            end -= 1;
        }
        self.as_bytes()[..end].pack(out);
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        str::from_utf8(packed.read()).expect("whole characters were packed")
    }
}

impl<'a, T: Packed<'a>> Packed<'a> for Option<T> {
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        self.is_some().pack(out);
        if let Some(value) = self {
            value.pack(out);
        }
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        let is_some: bool = packed.read();
        is_some.then(|| packed.read())
    }
}

impl<'a, A: Packed<'a>, B: Packed<'a>> Packed<'a> for (A, B) {
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        self.0.pack(out);
        self.1.pack(out);
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        (packed.read(), packed.read())
    }
}

impl<'a> Packed<'a> for Duration {
    /// No field shows less than a microsecond.
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        u64::try_from(self.as_micros())
            .unwrap_or(u64::MAX)
            .pack(out);
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        Self::from_micros(packed.read())
    }
}

impl<'a> Packed<'a> for StatusCode {
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.as_u16().to_ne_bytes());
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        Self::from_u16(u16::from_ne_bytes(packed.array())).expect("a status was packed")
    }
}

impl<'a> Packed<'a> for IpAddr {
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        self.is_ipv4().pack(out);
        match self {
            Self::V4(address) => out.extend_from_slice(&address.octets()),
            Self::V6(address) => out.extend_from_slice(&address.octets()),
        }
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        let is_ipv4: bool = packed.read();
        if is_ipv4 {
            packed.array::<4>().into()
        } else {
            packed.array::<16>().into()
        }
    }
}

impl<'a> Packed<'a> for SpanId {
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.bytes());
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        Self::new(u64::from_be_bytes(packed.array()))
    }
}

impl<'a> Packed<'a> for Trace {
    #[inline(always)]
    fn pack(self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.trace_id.bytes());
        self.span_id.pack(out);
        self.parent_id.pack(out);
        self.has_headers.pack(out);
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        let halves = [packed.array::<8>(), packed.array::<8>()];
        Self {
            trace_id: TraceId::new(halves.map(u64::from_be_bytes)),
            span_id: packed.read(),
            parent_id: packed.read(),
            has_headers: packed.read(),
        }
    }
}

impl<'a> Packed<'a> for LoggedDelivery<'a> {
    fn pack(self, out: &mut Vec<u8>) {
        self.queue.pack(out);
        self.message_id.pack(out);
        self.attempt.pack(out);
        self.result.pack(out);
    }

    fn unpack(packed: &mut Reader<'a>) -> Self {
        Self {
            queue: packed.read(),
            message_id: packed.read(),
            attempt: packed.read(),
            result: packed.read(),
        }
    }
}
