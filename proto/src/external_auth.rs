//! The messages of Envoy's external authorisation (`envoy.service.auth.v3`), and their encoding in
//! a gRPC call.

use bytes::Bytes;

#[allow(
    unused_qualifications,
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "written by prost"
)]
mod messages {
    tonic::include_proto!("envoy.service.auth.v3");
}

pub use messages::*;

/// The gRPC path of `Check`, the only method of Envoy's external authorisation service.
pub const CHECK: &str = "/envoy.service.auth.v3.Authorization/Check";

/// Encodes a `CheckRequest` as the body of a gRPC call.
pub fn encode(request: &CheckRequest) -> Bytes {
    crate::unary::encode(request)
}

/// Decodes the `CheckResponse` in a gRPC response body. `None` unless the body is exactly one such
/// message.
pub fn decode(body: Bytes) -> Option<CheckResponse> {
    crate::unary::decode(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_whole_message_is_an_answer() {
        // `status { code: 7 }`
        let check = |body: &'static [u8], code: Option<i32>| {
            let read = decode(Bytes::from_static(body))
                .map(|response| response.status.map_or(0, |status| status.code));
            assert_eq!(read, code, "{body:?}");
        };

        check(&[0, 0, 0, 0, 4, 10, 2, 8, 7], Some(7));
        check(&[0, 0, 0, 0, 0], Some(0));
        check(&[], None);
        check(&[0, 0, 0, 0, 5, 10, 2, 8, 7], None);
        check(&[0, 0, 0, 0, 4, 10, 2, 8, 7, 0, 0, 0, 0, 0], None);
        check(&[1, 0, 0, 0, 4, 10, 2, 8, 7], None);
        check(&[0, 0, 0, 0, 4, 10, 9, 8, 7], None);
    }
}
