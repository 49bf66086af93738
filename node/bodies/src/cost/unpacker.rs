//! Decompresses a response body chunk by chunk, so that it can be scanned for the request's cost.
//! The caller gets the original bytes.

use super::{Reported, events::EventReader};
use flate2::write::{MultiGzDecoder, ZlibDecoder};
use std::io::{self, Write};
use transcoding::MessageCoding;

/// How many bytes a response body may decompress to while it is scanned for the request's cost,
/// plus [`RATIO_MAX`] for each compressed byte. The rest is not scanned, so that a few bytes cannot
/// keep a worker busy.
const UNPACKED_FREE: u64 = 16 << 20;
const RATIO_MAX: u64 = 200;

/// The largest zstd window as a power of two: 8 MiB, as RFC 9659 sets it for HTTP.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// The first byte of Brotli with a window of up to 1 GiB, which RFC 7932 does not allow.
const BROTLI_LARGE_WINDOW: u8 = 0x11;
const BROTLI_BUFFER: usize = 4096;

pub(super) struct Unpacker {
    decoder: Decoder,
    has_begun: bool,
    has_failed: bool,
}

enum Decoder {
    Identity(Box<BoundedReader>),
    Gzip(Box<MultiGzDecoder<BoundedReader>>),
    Deflate(Box<ZlibDecoder<BoundedReader>>),
    Zstd(Box<zstd::stream::write::Decoder<'static, BoundedReader>>),
    Brotli(Box<brotli::DecompressorWriter<BoundedReader>>),
}

struct BoundedReader {
    events: EventReader,
    /// How many more decompressed bytes of the response body may be scanned for the request's cost.
    room: u64,
}

impl Unpacker {
    /// Creates a reader that decompresses a response body and passes it to `events`, which looks
    /// for the request's cost. `None` if there is no memory for a decoder.
    pub(super) fn new(coding: MessageCoding, events: EventReader) -> Option<Self> {
        let reader = BoundedReader {
            events,
            room: UNPACKED_FREE,
        };
        let decoder = match coding {
            MessageCoding::Identity => Decoder::Identity(Box::new(reader)),
            MessageCoding::Gzip => Decoder::Gzip(Box::new(MultiGzDecoder::new(reader))),
            MessageCoding::Deflate => Decoder::Deflate(Box::new(ZlibDecoder::new(reader))),
            MessageCoding::Brotli => Decoder::Brotli(Box::new(brotli::DecompressorWriter::new(
                reader,
                BROTLI_BUFFER,
            ))),
            MessageCoding::Zstd => {
                let mut decoder = zstd::stream::write::Decoder::new(reader).ok()?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX).ok()?;
                Decoder::Zstd(Box::new(decoder))
            }
        };

        Some(Self {
            decoder,
            has_begun: false,
            has_failed: false,
        })
    }

    pub(super) fn read(&mut self, packed: &[u8]) {
        if self.has_failed {
            return;
        }
        let Some(first) = packed.first() else { return };
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let reader = self.reader_mut();
        reader.room = reader.room.saturating_add(RATIO_MAX * packed.len() as u64);

        let decoder: &mut dyn Write = match &mut self.decoder {
            Decoder::Identity(reader) => reader,
            Decoder::Gzip(decoder) => decoder,
            Decoder::Deflate(decoder) => decoder,
            Decoder::Zstd(decoder) => decoder,
            Decoder::Brotli(_) if is_first && *first == BROTLI_LARGE_WINDOW => {
                return self.has_failed = true;
            }
            Decoder::Brotli(decoder) => decoder,
        };

        self.has_failed = decoder
            .write_all(packed)
            .and_then(|()| decoder.flush())
            .is_err();

        if self.has_failed {
            // Decoders write what they still have when they are dropped.
            self.reader_mut().room = 0;
        }
    }

    pub(super) fn reported(&self) -> Reported {
        let reader = match &self.decoder {
            Decoder::Identity(reader) => reader,
            Decoder::Gzip(decoder) => decoder.get_ref(),
            Decoder::Deflate(decoder) => decoder.get_ref(),
            Decoder::Zstd(decoder) => decoder.get_ref(),
            Decoder::Brotli(decoder) => decoder.get_ref(),
        };

        let reported = reader.events.reported();
        Reported {
            has_invalid: reported.has_invalid || self.has_failed,
            ..reported
        }
    }

    fn reader_mut(&mut self) -> &mut BoundedReader {
        match &mut self.decoder {
            Decoder::Identity(reader) => reader,
            Decoder::Gzip(decoder) => decoder.get_mut(),
            Decoder::Deflate(decoder) => decoder.get_mut(),
            Decoder::Zstd(decoder) => decoder.get_mut(),
            Decoder::Brotli(decoder) => decoder.get_mut(),
        }
    }
}

impl Write for BoundedReader {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.room = self
            .room
            .checked_sub(bytes.len() as u64)
            .ok_or(io::ErrorKind::FileTooLarge)?;
        self.events.read(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
