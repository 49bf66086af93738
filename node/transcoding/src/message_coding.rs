//! Decompresses messages, with a limit on their decompressed size.

use crate::framing::FrameError;
use bytes::Bytes;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use std::io::Read;

/// The largest window of zstd, as a power of two: 8 MiB, as RFC 9659 has it for HTTP. The decoder
/// takes this much memory.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// The first byte of Brotli with a window of up to 1 GiB, which RFC 7932 does not allow.
const BROTLI_LARGE_WINDOW: u8 = 0x11;

const BROTLI_BUFFER: usize = 4096;

/// How the messages of a call are compressed, if their flag says that they are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageCoding {
    Identity,
    Gzip,
    Deflate,
    Zstd,
    Brotli,
}

impl MessageCoding {
    /// The names of the supported codings, for error messages.
    pub(super) const NAMES: &str = "gzip, br, zstd, deflate or identity";

    /// Returns the message coding with this name, or `None` if it is unknown.
    pub fn named(name: &[u8]) -> Option<Self> {
        Some(match &*name.trim_ascii().to_ascii_lowercase() {
            b"" | b"identity" => Self::Identity,
            b"gzip" => Self::Gzip,
            b"deflate" => Self::Deflate,
            b"zstd" => Self::Zstd,
            b"br" => Self::Brotli,
            _ => return None,
        })
    }

    /// Decompresses a message, and fails if it exceeds `max` bytes. No more than that is
    /// decompressed.
    pub fn unpack(self, packed: Bytes, max: usize) -> Result<Bytes, FrameError> {
        let source = &*packed;
        match self {
            _ if source.is_empty() => Ok(packed),
            Self::Identity if source.len() > max => Err(FrameError::TooLarge),
            Self::Identity => Ok(packed),
            Self::Gzip => read_within(MultiGzDecoder::new(source), max),
            Self::Deflate => read_within(ZlibDecoder::new(source), max),
            Self::Zstd => {
                let mut decoder =
                    zstd::Decoder::with_buffer(source).map_err(|_| FrameError::Damaged)?;
                decoder
                    .window_log_max(ZSTD_WINDOW_LOG_MAX)
                    .map_err(|_| FrameError::Damaged)?;
                read_within(decoder, max)
            }
            Self::Brotli if source[0] == BROTLI_LARGE_WINDOW => Err(FrameError::Damaged),
            Self::Brotli => read_within(brotli::Decompressor::new(source, BROTLI_BUFFER), max),
        }
    }
}

fn read_within(decoder: impl Read, max: usize) -> Result<Bytes, FrameError> {
    let mut message = Vec::new();
    decoder
        .take((max as u64).saturating_add(1))
        .read_to_end(&mut message)
        .map_err(|_| FrameError::Damaged)?;

    if message.len() > max {
        Err(FrameError::TooLarge)
    } else {
        Ok(message.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{
        Compression,
        bufread::{GzEncoder, ZlibEncoder},
    };

    fn packed(name: &str, message: &[u8]) -> Bytes {
        let mut encoder: Box<dyn Read> = match name {
            "gzip" => Box::new(GzEncoder::new(message, Compression::fast())),
            "deflate" => Box::new(ZlibEncoder::new(message, Compression::fast())),
            "zstd" => {
                Box::new(zstd::stream::read::Encoder::new(message, 1).expect("the level is one"))
            }
            _ => Box::new(brotli::CompressorReader::new(message, 4096, 1, 22)),
        };

        let mut packed = Vec::new();
        encoder
            .read_to_end(&mut packed)
            .expect("memory can be read");

        packed.into()
    }

    #[test]
    fn a_message_is_unpacked_up_to_its_bound_and_only_if_it_is_whole() {
        let message = b"order ".repeat(1000);
        for name in ["gzip", "deflate", "zstd", "br"] {
            let (coding, packed) = (
                MessageCoding::named(name.as_bytes()).expect("the coding is known"),
                packed(name, &message),
            );
            assert_eq!(
                coding.unpack(packed.clone(), 6000).as_deref(),
                Ok(&*message),
                "{name}"
            );
            assert_eq!(
                coding.unpack(packed.clone(), 5999),
                Err(FrameError::TooLarge),
                "{name}"
            );
            assert_eq!(
                coding.unpack(packed.slice(..packed.len() / 2), 6000),
                Err(FrameError::Damaged),
                "{name}"
            );
        }

        assert_eq!(MessageCoding::named(b"snappy"), None);
    }
}
