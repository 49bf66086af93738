//! Appends gRPC messages to a buffer, and finds them in a stream of bytes.

use crate::message_coding::MessageCoding;
use bytes::{Buf, Bytes, BytesMut};
use protocol::grpc_prefix::GrpcPrefix;

/// Once this many bytes of a gRPC stream are translated, they are sent before the next message is
/// looked at.
pub(super) const BATCH: usize = 64 * 1024;

/// Appends room for the prefix of a message. Returns the position at which the message begins,
/// which [`end`] needs.
pub(super) fn begin(to: &mut Vec<u8>) -> usize {
    to.extend_from_slice(&[0; GrpcPrefix::SIZE]);
    to.len()
}

/// Fills in the length prefix of the gRPC message that was appended since [`begin`]. Returns
/// `false` if it has more than `max` bytes.
pub(super) fn end(begin: usize, max: usize, to: &mut [u8]) -> bool {
    let length = to.len() - begin;
    if length > max {
        return false;
    }
    let Some(prefix) = GrpcPrefix::plain(length).encode() else {
        return false;
    };
    to[begin - GrpcPrefix::SIZE..begin].copy_from_slice(&prefix);
    true
}

/// Takes messages out of a stream of bytes.
pub(super) struct MessageReader {
    received: BytesMut,
    /// The size limit of a message, in bytes.
    message_max: usize,
    /// The compression of the messages. `None` if it is not a known one.
    coding: Option<MessageCoding>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrameError {
    TooLarge,
    /// The message is compressed, and its sender has named no coding that is known.
    Compressed,
    /// The compressed message cannot be decompressed.
    Damaged,
    /// The flags byte before a gRPC message is neither 0 nor 1.
    Flags,
}

impl MessageReader {
    pub(super) fn new(message_max: usize) -> Self {
        Self {
            received: BytesMut::new(),
            message_max,
            coding: None,
        }
    }

    /// Makes the reader decompress gRPC messages with `coding`. `message_max` limits both their
    /// compressed and their decompressed size.
    pub(super) fn unpacking(self, coding: Option<MessageCoding>) -> Self {
        Self { coding, ..self }
    }

    pub(super) fn push(&mut self, data: &[u8]) {
        self.received.extend_from_slice(data);
    }

    /// Takes the next message, without its prefix and unpacked. `None` until all of it has arrived.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(GrpcPrefix { flags, length }) = GrpcPrefix::decode(&self.received) else {
            return Ok(None);
        };

        let coding = match flags {
            0 => MessageCoding::Identity,
            1 => self
                .coding
                .filter(|coding| *coding != MessageCoding::Identity)
                .ok_or(FrameError::Compressed)?,
            _ => return Err(FrameError::Flags),
        };

        if length > self.message_max {
            return Err(FrameError::TooLarge);
        }
        if self.received.len() < GrpcPrefix::SIZE + length {
            return Ok(None);
        }

        self.received.advance(GrpcPrefix::SIZE);
        coding
            .unpack(self.received.split_to(length).freeze(), self.message_max)
            .map(Some)
    }

    /// Whether all bytes that have arrived were taken as messages.
    pub(super) fn is_empty(&self) -> bool {
        self.received.is_empty()
    }
}

/// Checks the lengths of streamed gRPC messages without buffering their content.
pub(super) struct MessageLengths {
    /// The size limit of a message, in bytes.
    message_max: usize,
    /// The bytes of the next message's length prefix that have arrived so far.
    prefix: Vec<u8>,
    /// How many bytes of the current message are still to come.
    left: usize,
}

impl MessageLengths {
    pub(super) fn new(message_max: usize) -> Self {
        Self {
            message_max,
            prefix: Vec::with_capacity(GrpcPrefix::SIZE),
            left: 0,
        }
    }

    /// Scans the next bytes of a gRPC stream, and returns `false` if a length prefix in them
    /// exceeds `message_max`.
    pub(super) fn are_within_bound(&mut self, mut data: &[u8]) -> bool {
        loop {
            let passed = self.left.min(data.len());
            self.left -= passed;
            let Some((byte, rest)) = data[passed..].split_first() else {
                return true;
            };

            data = rest;
            self.prefix.push(*byte);
            if let Some(prefix) = GrpcPrefix::decode(&self.prefix) {
                self.left = prefix.length;
                self.prefix.clear();
                if self.left > self.message_max {
                    return false;
                }
            }
        }
    }
}
