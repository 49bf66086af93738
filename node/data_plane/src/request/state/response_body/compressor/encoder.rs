//! A common interface to the gzip, Brotli and zstd compressors. Each writes into a buffer that is
//! emptied between writes.
//!
//! The compression levels and window sizes are chosen to limit memory use. Higher levels take
//! several times the CPU time to save a few percent of the size.

use brotli::{CompressorWriter, enc::BrotliEncoderParams};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use protocol::content_coding::ContentCoding;
use std::io::{self, Write};

const GZIP_LEVEL: u32 = 4;
const ZSTD_LEVEL: i32 = 2;
/// The Brotli quality. From level 5 on, the library takes 32 MiB for a window this small.
const BROTLI_LEVEL: i32 = 4;
/// The size of the Brotli writer's internal buffer, in bytes.
const BROTLI_BUFFER_SIZE: usize = 4096;
/// The size of the compression window, as a power of 2. For gzip it is always 15.
const WINDOW: u8 = 16;

/// The most memory that an encoder takes, as measured, with its output.
pub(crate) const fn memory_max(coding: ContentCoding) -> usize {
    match coding {
        ContentCoding::Zstd => 1 << 20,
        ContentCoding::Brotli => 2 << 20,
        ContentCoding::Gzip => 1 << 19,
    }
}

pub(super) enum Encoder {
    Zstd(zstd::Encoder<'static, Vec<u8>>),
    Brotli(Box<CompressorWriter<Vec<u8>>>),
    Gzip(GzEncoder<Vec<u8>>),
}

impl Encoder {
    /// Creates the encoder for a coding. With a known `length`, zstd takes no more memory than it
    /// needs.
    pub(super) fn new(coding: ContentCoding, length: Option<u64>) -> Self {
        match coding {
            ContentCoding::Zstd => {
                let encoder = zstd::Encoder::new(Vec::new(), ZSTD_LEVEL).and_then(|mut encoder| {
                    encoder.window_log(WINDOW.into())?;
                    encoder.set_pledged_src_size(length)?;
                    Ok(encoder)
                });
                Self::Zstd(encoder.expect("the parameters are within their ranges"))
            }
            ContentCoding::Brotli => {
                let params = BrotliEncoderParams {
                    quality: BROTLI_LEVEL,
                    lgwin: WINDOW.into(),
                    ..Default::default()
                };
                Self::Brotli(Box::new(CompressorWriter::with_params(
                    Vec::new(),
                    BROTLI_BUFFER_SIZE,
                    &params,
                )))
            }
            ContentCoding::Gzip => {
                Self::Gzip(GzEncoder::new(Vec::new(), Compression::new(GZIP_LEVEL)))
            }
        }
    }

    pub(super) fn write(&mut self, data: &[u8]) -> io::Result<()> {
        self.writer().write_all(data)
    }

    /// Flushes the compressor, so that its output decodes to everything that was written so far.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.writer().flush()
    }

    fn writer(&mut self) -> &mut dyn Write {
        match self {
            Self::Zstd(encoder) => encoder,
            Self::Brotli(encoder) => encoder,
            Self::Gzip(encoder) => encoder,
        }
    }

    /// Returns the buffer of compressed bytes that have not been taken yet.
    pub(super) fn output(&mut self) -> &mut Vec<u8> {
        match self {
            Self::Zstd(encoder) => encoder.get_mut(),
            Self::Brotli(encoder) => encoder.get_mut(),
            Self::Gzip(encoder) => encoder.get_mut(),
        }
    }

    pub(super) fn take_output(&mut self) -> Bytes {
        std::mem::take(self.output()).into()
    }

    /// Ends the compressed stream, and returns the output that has not been taken yet.
    pub(super) fn finish(self) -> io::Result<Bytes> {
        let rest = match self {
            Self::Zstd(encoder) => encoder.finish()?,
            Self::Brotli(encoder) => encoder.into_inner(),
            Self::Gzip(encoder) => encoder.finish()?,
        };
        Ok(rest.into())
    }
}
