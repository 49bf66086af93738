//! The messages of Envoy's external processing (`envoy.service.ext_proc.v3`), and their encoding in
//! a gRPC stream.

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

#[allow(
    unused_qualifications,
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "written by prost"
)]
mod messages {
    tonic::include_proto!("envoy.service.ext_proc.v3");
}

pub use messages::*;

/// The gRPC path of `Process`, the only method of Envoy's external processing service.
pub const PROCESS: &str = "/envoy.service.ext_proc.v3.ExternalProcessor/Process";

/// Encodes the bytes to send before an HTTP body of `length` bytes, so that both together are one
/// gRPC message for an external processor. `is_last` says that no trailers follow.
pub fn before_body(is_of_response: bool, length: usize, is_last: bool) -> Bytes {
    let inner = 2 + 1 + encoded_len_varint(length as u64) + length;
    let mut start = BytesMut::new();
    start.put_u8(0);
    start.put_u32(
        u32::try_from(1 + encoded_len_varint(inner as u64) + inner).expect("bodies are bounded"),
    );
    encode_key(
        if is_of_response { 5 } else { 4 },
        WireType::LengthDelimited,
        &mut start,
    );

    encode_varint(inner as u64, &mut start);
    prost::encoding::bool::encode(2, &is_last, &mut start);
    encode_key(1, WireType::LengthDelimited, &mut start);
    encode_varint(length as u64, &mut start);

    start.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_ends_its_stream_and_follows_its_lengths() {
        assert_eq!(
            before_body(false, 3, true)[..],
            [0, 0, 0, 0, 9, 0x22, 7, 0x10, 1, 0x0a, 3]
        );
        assert_eq!(
            before_body(true, 200, true)[..],
            [0, 0, 0, 0, 208, 0x2a, 205, 1, 0x10, 1, 0x0a, 200, 1]
        );
    }
}
