//! Decides whether a response is compressed, and changes its head accordingly.
//!
//! This applies only to routes with `compress`. A strong `ETag` identifies the bytes of one content
//! coding, so the tag of a compressed response gets a suffix (`"v1~gzip"`). The endpoint does not
//! know the suffix, so it is removed from the conditional headers of later requests, and added
//! again to a 304. Weak tags may cover several codings (RFC 9110 section 8.8.1) and stay unchanged.
//! `If-Range` keeps its suffix and so never matches, which prevents a caller from joining
//! uncompressed bytes to part of a compressed response.

pub(crate) mod accepted_codings;

use self::accepted_codings::AcceptedCodings;
use super::cache::StoredBodyId;
use crate::request::{
    environment::RequestEnvironment,
    state::response_body::{
        ResponseBody,
        compressor::{Compressor, encoder},
    },
};
use bodies::content_head::OF_ORIGINAL_BYTES;
use bytes::Bytes;
use cache::store::{Item, compressed_key};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header, request::Parts,
};
use http_body::Body as _;
use live::snapshot::LiveRoute;
use protocol::content_coding::ContentCoding;
use std::str;
use strum::VariantArray;

/// The smallest response that is compressed, in bytes. Smaller ones gain less than compression
/// costs, and many fit into one packet.
const SIZE_MIN: u64 = 1024;

/// Media types that are compressible, besides `text/*` and those that end in `+json`, `+xml` and
/// the like.
const COMPRESSIBLE: &[&str] = &[
    "application/ecmascript",
    "application/graphql",
    "application/javascript",
    "application/json",
    "application/json-seq",
    "application/jsonl",
    "application/ndjson",
    "application/rtf",
    "application/sql",
    "application/toml",
    "application/vnd.ms-fontobject",
    "application/wasm",
    "application/x-javascript",
    "application/x-ndjson",
    "application/x-yaml",
    "application/xml",
    "application/yaml",
    "font/otf",
    "font/ttf",
    "image/bmp",
    "image/vnd.microsoft.icon",
    "image/x-icon",
];
const COMPRESSIBLE_SUFFIXES: &[&str] = &["+json", "+json-seq", "+text", "+xml", "+yaml"];

/// The parts of a request that decide how its response is compressed, such as `Accept-Encoding`.
#[derive(Debug)]
pub(crate) struct ResponseCompression {
    accepted: AcceptedCodings,
    /// `If-None-Match` as the caller sent it, if it has ETags with one of shoal's compression
    /// suffixes, such as `~gzip`.
    held_tags: Vec<HeaderValue>,
    is_head: bool,
}

impl ResponseCompression {
    /// Reads a request's preferences for compression. Returns `None` if the route does not
    /// compress.
    #[inline]
    pub(crate) fn for_route(live: &LiveRoute, parts: &mut Parts) -> Option<Box<Self>> {
        live.route
            .compress
            .then(|| Box::new(Self::for_request(&parts.method, &mut parts.headers)))
    }

    /// Reads `Accept-Encoding`, and removes shoal's compression suffixes from the ETags in
    /// `If-None-Match` and `If-Match`, because the endpoint does not know them.
    fn for_request(method: &Method, headers: &mut HeaderMap) -> Self {
        let accepted = AcceptedCodings::from_headers(headers);

        // A 304 tells the caller to use its own copy, so that copy must be in a coding which this
        // request accepts. Other tags keep their suffix, and so never match.
        let held_tags = remove_suffixes(headers, header::IF_NONE_MATCH, |coding| {
            accepted.accepts(coding)
        });
        remove_suffixes(headers, header::IF_MATCH, |_| true);

        Self {
            accepted,
            held_tags,
            is_head: *method == Method::HEAD,
        }
    }

    /// Compresses a response if it qualifies, and adjusts its headers.
    pub(crate) fn apply(
        &self,
        mut response: Response<ResponseBody>,
        environment: &RequestEnvironment,
    ) -> Response<ResponseBody> {
        let length = self.original_length(&response);
        let status = response.status();
        let Some(coding) = self.choose_coding(status, length, response.headers_mut()) else {
            return response;
        };

        if self.is_head {
            describe_coding(coding, response.headers_mut());
            return response;
        }

        // The compressed forms of a stored body are stored beside it.
        let store = &environment.cache.store;
        let stored = response.extensions().get::<StoredBodyId>().copied();
        let key = stored.map(|body| compressed_key(body.id, coding));
        if let Some(Item::Compressed(body, _)) = key.and_then(|key| store.get(key)) {
            describe_coding(coding, response.headers_mut());
            return response.map(|_| ResponseBody::whole(Bytes::clone(&body)));
        }

        // Without memory for a compressor, the response is sent uncompressed.
        let Some(memory) = environment
            .compression_memory
            .reserve(encoder::memory_max(coding))
        else {
            return response;
        };

        describe_coding(coding, response.headers_mut());
        let stats = environment.telemetry.stats.node.compression(coding);
        let compressor = Compressor::new(coding, length, stats, memory);

        let response = response.map(|body| body.compressed(compressor));
        if let (Some(key), Some(stored), Some(body)) = (key, stored, response.body().as_whole())
            && store.may_keep(body.len())
        {
            // Copied, because the encoder's buffer has spare room.
            let copy = store.lent.keep(body[..].into());
            store.insert(key, Item::Compressed(copy, stored.route));
        }

        response
    }

    /// The length of the uncompressed body, if it is known in advance. A response to `HEAD` has it
    /// only in its head.
    #[inline(always)]
    fn original_length(&self, response: &Response<ResponseBody>) -> Option<u64> {
        if !self.is_head {
            return response.body().size_hint().exact();
        }

        let declared = response.headers().get(header::CONTENT_LENGTH)?;
        declared.to_str().ok()?.parse().ok()
    }

    /// Returns the content coding that the response should get, if any. `length` is that of the
    /// original body, if it is known in advance. Adds `Vary: Accept-Encoding` to a compressible
    /// response even if it stays uncompressed.
    fn choose_coding(
        &self,
        status: StatusCode,
        length: Option<u64>,
        headers: &mut HeaderMap,
    ) -> Option<ContentCoding> {
        match status.as_u16() {
            304 => {
                add_vary(headers);
                self.restore_suffix(headers);
                return None;
            }
            // These have no body.
            100..200 | 204 | 205 => return None,
            _ => {}
        }

        if !has_compressible_type(headers) || forbids_changes(headers) {
            return None;
        }

        // `Vary` is also needed if this response stays uncompressed. Otherwise a cache would give
        // it to callers that should get a compressed one.
        add_vary(headers);
        let is_original = !headers.contains_key(header::CONTENT_ENCODING);
        let is_whole = status.as_u16() != 206 && !headers.contains_key(header::CONTENT_RANGE);

        // A caller that sends `identity;q=0` gets even the smallest body compressed.
        let size_min = if self.accepted.refuses_original() {
            1
        } else {
            SIZE_MIN
        };

        let is_worthwhile = length.is_none_or(|length| length >= size_min);
        if is_original && is_whole && is_worthwhile {
            self.accepted.preferred()
        } else {
            None
        }
    }

    /// Adds the coding's suffix to the `ETag` of a 304, so that it names the compressed response
    /// that the caller holds.
    fn restore_suffix(&self, headers: &mut HeaderMap) {
        if self.held_tags.is_empty() {
            return;
        }
        let Some(tag) = headers.get(header::ETAG) else {
            return;
        };

        let held = ContentCoding::VARIANTS
            .iter()
            .filter(|coding| self.accepted.accepts(**coding))
            .filter_map(|coding| with_suffix(tag, *coding))
            .find(|tag| self.is_held(tag));

        if let Some(held) = held {
            headers.insert(header::ETAG, held);
            add_vary(headers);
        }
    }

    /// Whether the caller's `If-None-Match` names this tag.
    fn is_held(&self, tag: &HeaderValue) -> bool {
        let tag = tag.to_str().unwrap_or_default();
        self.held_tags
            .iter()
            .any(|line| line.to_str().is_ok_and(|line| line.contains(tag)))
    }
}

/// The codings that a caller accepts, the best first.
pub(crate) fn accepted_codings(headers: &HeaderMap) -> Vec<ContentCoding> {
    AcceptedCodings::from_headers(headers).in_order()
}

/// Changes the head to that of the compressed response.
fn describe_coding(coding: ContentCoding, headers: &mut HeaderMap) {
    for name in OF_ORIGINAL_BYTES.iter() {
        headers.remove(name);
    }

    headers.insert(
        header::CONTENT_ENCODING,
        HeaderValue::from_static(coding.name()),
    );

    if let Some(original) = headers.get(header::ETAG)
        && let Some(tag) = with_suffix(original, coding)
    {
        headers.insert(header::ETAG, tag);
    }
}

/// Returns the `ETag` of a response compressed in this coding, such as `"v1~gzip"`. `None` for weak
/// and malformed ETags.
fn with_suffix(tag: &HeaderValue, coding: ContentCoding) -> Option<HeaderValue> {
    let opaque = tag.to_str().ok()?.strip_prefix('"')?.strip_suffix('"')?;
    config::header_text(format!("\"{opaque}~{}\"", coding.name())).ok()
}

/// Removes the chosen compression suffixes, such as `~gzip`, from the ETags in a header. Returns
/// the original values of the lines that had one.
fn remove_suffixes(
    headers: &mut HeaderMap,
    name: HeaderName,
    is_removed: impl Fn(ContentCoding) -> bool,
) -> Vec<HeaderValue> {
    let header::Entry::Occupied(mut lines) = headers.entry(name) else {
        return Vec::new();
    };

    let mut changed = Vec::new();
    for line in lines.iter_mut() {
        let Ok(sent) = line.to_str() else { continue };

        // A tag contains no quotation mark, so a suffix before one can only be at a tag's end.
        let mut stripped = sent.to_string();
        for &coding in ContentCoding::VARIANTS {
            if is_removed(coding) {
                stripped = stripped.replace(&format!("~{}\"", coding.name()), "\"");
            }
        }

        if stripped != sent
            && let Ok(stripped) = HeaderValue::try_from(stripped)
        {
            changed.push(std::mem::replace(line, stripped));
        }
    }

    changed
}

/// Whether the media type compresses well and may be compressed.
///
/// Event streams are not compressed, because each open one would hold the memory of a compressor.
/// gRPC compresses its messages itself.
fn has_compressible_type(headers: &HeaderMap) -> bool {
    let Some(content_type) = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
    else {
        return false;
    };

    let media_type = content_type
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();
    if media_type == "text/event-stream" || media_type.starts_with("application/grpc") {
        return false;
    }

    media_type.starts_with("text/")
        || COMPRESSIBLE.contains(&&*media_type)
        || COMPRESSIBLE_SUFFIXES
            .iter()
            .any(|suffix| media_type.ends_with(suffix))
}

fn forbids_changes(headers: &HeaderMap) -> bool {
    has_token(headers, header::CACHE_CONTROL, |token| {
        token.eq_ignore_ascii_case("no-transform")
    })
}

pub(crate) fn add_vary(headers: &mut HeaderMap) {
    let varies_already = has_token(headers, header::VARY, |token| {
        token == "*" || token.eq_ignore_ascii_case("accept-encoding")
    });
    if !varies_already {
        headers.append(header::VARY, HeaderValue::from_static("accept-encoding"));
    }
}

/// Whether a header with comma-separated values has an entry that `is_wanted` accepts.
fn has_token(headers: &HeaderMap, name: HeaderName, is_wanted: impl Fn(&str) -> bool) -> bool {
    let lines = headers
        .get_all(name)
        .into_iter()
        .filter_map(|line| str::from_utf8(line.as_bytes()).ok());
    lines
        .flat_map(|line| line.split(','))
        .any(|token| is_wanted(token.trim()))
}

#[cfg(test)]
mod tests;
