//! Encodes and decodes `grpc.health.v1.Health/Check`: a request with one string, a response with
//! one number. Generated code would be a hundred times as long.

use super::{ProbeError, ProbeReply, USER_AGENT};
use crate::http_client::HttpResponse;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Uri, header};
use http_body_util::Full;
use prost::encoding::{decode_varint, encode_varint};
use protocol::grpc_prefix::GrpcPrefix;

pub(super) fn health_request(service: &str) -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::new(Bytes::from(encode_request(service))));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static("/grpc.health.v1.Health/Check");
    request.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );

    request
        .headers_mut()
        .insert(header::TE, HeaderValue::from_static("trailers"));
    request.headers_mut().insert(header::USER_AGENT, USER_AGENT);
    request
}

/// Encodes `HealthCheckRequest { string service = 1 }`. An empty name is omitted.
fn encode_request(service: &str) -> Vec<u8> {
    let mut message = Vec::new();
    if !service.is_empty() {
        message.push(1 << 3 | 2);
        encode_varint(service.len() as u64, &mut message);
        message.extend_from_slice(service.as_bytes());
    }

    let prefix = GrpcPrefix::plain(message.len())
        .encode()
        .expect("a configuration is bounded");
    [&prefix[..], &message].concat()
}

pub(super) fn read(response: &HttpResponse) -> Result<ProbeReply<'static>, ProbeError> {
    if response.status != 200 {
        return Err(ProbeError::Status(response.status.as_u16()));
    }
    let Some(status) = response.grpc_status() else {
        return Err(ProbeError::Broken(
            "the response is missing a gRPC status".to_string(),
        ));
    };
    if status != 0 {
        return Ok(ProbeReply::Grpc { status, serving: 0 });
    }

    let serving = decode_response(&response.body).ok_or_else(|| {
        ProbeError::Broken("the response is not a valid `grpc.health.v1` message".to_string())
    })?;
    Ok(ProbeReply::Grpc { status, serving })
}

/// Decodes `HealthCheckResponse { ServingStatus status = 1 }`. A missing field is 0; other fields
/// are skipped.
fn decode_response(body: &[u8]) -> Option<u32> {
    let prefix = GrpcPrefix::decode(body)?;
    let mut rest = body[GrpcPrefix::SIZE..].get(..prefix.length)?;
    if prefix.flags != 0 {
        return None;
    }

    let mut serving = 0;
    while !rest.is_empty() {
        let tag = varint(&mut rest)?;
        match (tag >> 3, tag & 7) {
            (1, 0) => serving = u32::try_from(varint(&mut rest)?).ok()?,
            (_, 0) => drop(varint(&mut rest)?),
            (_, 1) => rest = rest.get(8..)?,
            (_, 2) => {
                let length = usize::try_from(varint(&mut rest)?).ok()?;
                rest = rest.get(length..)?;
            }
            (_, 5) => rest = rest.get(4..)?,
            _ => return None,
        }
    }

    Some(serving)
}

/// Reads a protobuf varint. Bits beyond the 64th are ignored, where prost would refuse them.
fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut digits = [0; 10];
    let length = bytes
        .iter()
        .take(digits.len())
        .position(|byte| byte & 0x80 == 0)?
        + 1;

    digits[..length].copy_from_slice(bytes.split_off(..length)?);
    digits[9] &= 1;
    decode_varint(&mut &digits[..]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderMap, StatusCode};

    #[test]
    fn the_request_is_a_message_with_one_string() {
        assert_eq!(encode_request(""), [0, 0, 0, 0, 0]);
        assert_eq!(encode_request("ab"), [0, 0, 0, 0, 4, 10, 2, b'a', b'b']);

        let long = encode_request(&"x".repeat(300));
        assert_eq!(
            (&long[..8], long.len()),
            (&[0, 0, 0, 1, 47, 10, 0xac, 2][..], GrpcPrefix::SIZE + 303)
        );
    }

    #[track_caller]
    fn check(message: &[u8], expected: Option<u32>) {
        let mut body = vec![0, 0, 0, 0, message.len() as u8];
        body.extend_from_slice(message);
        assert_eq!(decode_response(&body), expected, "{message:?}");
    }

    #[test]
    fn other_fields_of_a_response_are_skipped() {
        check(&[], Some(0));
        check(&[8, 1], Some(1));
        check(&[8, 2], Some(2));
        check(&[8, 3, 8, 1], Some(1));
        check(&[18, 2, 7, 7, 8, 1, 24, 0x80, 1], Some(1));
        check(
            &[
                16, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f, 8, 1,
            ],
            Some(1),
        );
        check(&[9, 0, 0, 0, 0, 0, 0, 0, 0, 21, 0, 0, 0, 0, 8, 1], Some(1));
    }

    #[test]
    fn a_malformed_response_is_refused() {
        check(&[8], None);
        check(&[18, 9, 1], None);
        check(
            &[
                8, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff,
            ],
            None,
        );
        check(&[11], None);

        for body in [
            &[][..],
            &[0, 0, 0, 0],
            &[0, 0, 0, 0, 2, 8],
            &[1, 0, 0, 0, 2, 8, 1],
            &[0, 0xff, 0xff, 0xff, 0xff],
        ] {
            assert_eq!(decode_response(body), None, "{body:?}");
        }
    }

    #[test]
    fn a_call_may_fail_by_its_head_or_its_trailers() {
        let response = |status: u16, head: Option<&'static str>, tail: Option<&'static str>| {
            let fields = |status: &'static str| {
                HeaderMap::from_iter([(
                    "grpc-status".parse().expect("a name"),
                    HeaderValue::from_static(status),
                )])
            };

            let body = vec![0, 0, 0, 0, 2, 8, 1];
            HttpResponse {
                status: StatusCode::from_u16(status).expect("a status"),
                headers: head.map(fields).unwrap_or_default(),
                body,
                trailers: tail.map(fields),
            }
        };

        let check = |response: HttpResponse, expected: Result<ProbeReply<'static>, ProbeError>| {
            assert_eq!(read(&response), expected)
        };

        check(
            response(200, None, Some("0")),
            Ok(ProbeReply::Grpc {
                status: 0,
                serving: 1,
            }),
        );
        check(
            response(200, Some("12"), None),
            Ok(ProbeReply::Grpc {
                status: 12,
                serving: 0,
            }),
        );

        check(
            response(200, None, Some("5")),
            Ok(ProbeReply::Grpc {
                status: 5,
                serving: 0,
            }),
        );
        check(response(503, None, Some("0")), Err(ProbeError::Status(503)));
        check(
            response(200, None, None),
            Err(ProbeError::Broken(
                "the response is missing a gRPC status".to_string(),
            )),
        );
    }
}
