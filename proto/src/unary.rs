//! The body of a unary gRPC request or response, which has exactly one message.

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message;

/// The length in bytes of the prefix of a gRPC message: a flag for compression, and the message's
/// length.
const PREFIX: usize = 5;

pub fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut body = BytesMut::with_capacity(PREFIX + length);
    body.put_u8(0);
    body.put_u32(u32::try_from(length).expect("messages are bounded"));
    message.encode(&mut body).expect("the buffer grows");
    body.freeze()
}

/// Decodes the body of a unary gRPC request or response. `None` for anything but one whole message
/// that is not compressed.
pub fn decode<M: Message + Default>(body: Bytes) -> Option<M> {
    let (prefix, message) = body.split_first_chunk::<PREFIX>()?;
    let [compressed, length @ ..] = *prefix;
    let is_whole =
        usize::try_from(u32::from_be_bytes(length)).is_ok_and(|length| length == message.len());
    if compressed != 0 || !is_whole {
        return None;
    }
    M::decode(body.slice(PREFIX..)).ok()
}
