//! Reads and writes the five bytes before each message of gRPC, gRPC-Web and Connect: one of flags,
//! and four with the message's length.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GrpcPrefix {
    /// 0 for a plain message, 1 for a compressed one. gRPC-Web and Connect use other bits to mark
    /// the end of a stream.
    pub flags: u8,
    /// The length of the message without the prefix, in bytes.
    pub length: usize,
}

impl GrpcPrefix {
    /// The size of an encoded prefix, in bytes.
    pub const SIZE: usize = 5;

    /// Returns the prefix of an uncompressed message of `length` bytes.
    pub fn plain(length: usize) -> Self {
        Self { flags: 0, length }
    }

    /// Decodes the prefix at the start of `bytes`. `None` if there are fewer than five.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let [flags, length @ ..] = *bytes.first_chunk::<{ Self::SIZE }>()?;
        Some(Self {
            flags,
            length: u32::from_be_bytes(length) as usize,
        })
    }

    /// Encodes the prefix. `None` if the length does not fit into four bytes.
    pub fn encode(self) -> Option<[u8; Self::SIZE]> {
        let [a, b, c, d] = u32::try_from(self.length).ok()?.to_be_bytes();
        Some([self.flags, a, b, c, d])
    }
}
