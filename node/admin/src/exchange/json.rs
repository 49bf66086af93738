//! Writes the JSON bodies of responses.

use bytes::Bytes;
use http::{HeaderValue, Response, header};
use serde::Serialize;

/// Serializes a response body. The fields of objects are sorted, so that equal content has the same
/// bytes and the same `ETag`.
pub(crate) fn json_body(content: &impl Serialize) -> Bytes {
    let mut body = serde_json::to_value(content)
        .expect("a reply has only texts as keys")
        .to_string()
        .into_bytes();
    body.push(b'\n');
    Bytes::from(body)
}

pub(crate) fn json_response_of(content: &impl Serialize) -> Response<Bytes> {
    json_response(json_body(content))
}

pub(crate) fn json_response(body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    response
}
