//! Splits the bytes of an HTTP/1 caller into messages, so that hyper never holds bytes of two of
//! them.
//!
//! A head ends with its first empty line. hyper gets it without any byte that follows, and then
//! reports how long the body is, so that no field is parsed here. Only the framing of a chunked
//! body is parsed, and more strictly than by hyper: hyper accepts a bare line feed in the trailer
//! section, and could then take the next request for a part of it (RFC 9112, section 7.1.2).

use memchr::memmem::Finder;
use std::{error::Error, fmt, io, sync::LazyLock};

/// The length of a request's body, as hyper has parsed it from the head.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BodyLength {
    Known(u64),
    Chunked,
    /// The connection has become a tunnel, so no further HTTP requests follow on it.
    Tunnel,
}

/// Splits the bytes of an HTTP/1 connection into requests. The variant says which part of a request
/// the next byte belongs to.
#[derive(Debug, Default)]
pub enum MessageSplitter {
    /// Before a request line. Empty lines may come first.
    #[default]
    Between,
    Head(LineEnd),
    /// hyper has received a complete request head, and has not reported the body's length yet.
    Complete,
    Body(u64),
    Chunks(ChunkScanner),
    Tunnel,
}

/// The line-ending bytes at the end of an incomplete request head. They are remembered to detect
/// the empty line that ends the head, even if it is split between two reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LineEnd {
    None,
    Lf,
    LfCr,
}

/// Why a message is malformed. The bytes after it cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MalformedMessage {
    /// hyper has asked for more bytes although the request head is complete, so it disagrees about
    /// where the head ends.
    Head,
    /// The target has a `#` in it.
    Fragment,
    ChunkSize,
    ChunkEnd,
    /// A line of the trailer section does not end with CR LF.
    Trailers,
}

impl MalformedMessage {
    /// Returns the reason if reading failed because of a malformed message.
    pub fn from_error(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }

    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Head => "malformed end of the request headers",
            Self::Fragment => {
                "the request target must not contain `#`; remove the fragment, or encode `#` as \
                 %23 if it is part of a value"
            }
            Self::ChunkSize => "invalid chunk header: expected a hexadecimal size followed by CRLF",
            Self::ChunkEnd => "missing CRLF after chunk data",
            Self::Trailers => "missing CRLF in the trailer section after the last chunk",
        }
    }
}

impl fmt::Display for MalformedMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Error for MalformedMessage {}

impl From<MalformedMessage> for io::Error {
    fn from(why: MalformedMessage) -> Self {
        Self::new(io::ErrorKind::InvalidData, why)
    }
}

impl MessageSplitter {
    /// Called when hyper has parsed a head.
    #[inline]
    pub fn set_body_length(&mut self, length: BodyLength) {
        *self = match length {
            BodyLength::Known(0) => Self::Between,
            BodyLength::Known(length) => Self::Body(length),
            BodyLength::Chunked => Self::Chunks(ChunkScanner::default()),
            BodyLength::Tunnel => Self::Tunnel,
        };
    }

    /// Whether the connection is between two requests, so that the next byte may be the first of a
    /// request line.
    #[inline]
    pub fn is_between(&self) -> bool {
        matches!(self, Self::Between)
    }

    /// Whether bytes of a request head have arrived, and hyper has not parsed that head yet.
    #[inline]
    pub fn is_in_head(&self) -> bool {
        matches!(self, Self::Head(_) | Self::Complete)
    }

    /// Returns how many of these bytes belong to the current message, so that hyper may read them.
    #[inline]
    pub fn take_message_bytes(&mut self, bytes: &[u8]) -> Result<usize, MalformedMessage> {
        match self {
            Self::Between => {
                let blank = bytes
                    .iter()
                    .take_while(|byte| matches!(byte, b'\r' | b'\n'))
                    .count();
                if blank == bytes.len() {
                    return Ok(blank);
                }
                Ok(blank + self.take_head_bytes(LineEnd::None, &bytes[blank..]))
            }
            &mut Self::Head(before) => Ok(self.take_head_bytes(before, bytes)),
            Self::Complete => Err(MalformedMessage::Head),
            Self::Body(left) => {
                let taken = usize::try_from(*left)
                    .unwrap_or(usize::MAX)
                    .min(bytes.len());
                *left -= taken as u64;
                if *left == 0 {
                    *self = Self::Between;
                }
                Ok(taken)
            }
            Self::Chunks(chunks) => {
                let end = chunks.end(bytes)?;
                if end.is_some() {
                    *self = Self::Between;
                }
                Ok(end.unwrap_or(bytes.len()))
            }
            Self::Tunnel => Ok(bytes.len()),
        }
    }

    #[inline]
    fn take_head_bytes(&mut self, before: LineEnd, bytes: &[u8]) -> usize {
        let end = head_end(before, bytes);
        *self = if end.is_some() {
            Self::Complete
        } else {
            Self::Head(line_end(before, bytes))
        };

        end.unwrap_or(bytes.len())
    }
}

fn line_end(before: LineEnd, bytes: &[u8]) -> LineEnd {
    match bytes {
        [.., b'\n'] => LineEnd::Lf,
        [.., b'\n', b'\r'] => LineEnd::LfCr,
        [b'\r'] if before == LineEnd::Lf => LineEnd::LfCr,
        _ => LineEnd::None,
    }
}

/// Returns the end of the first empty line. As in hyper, a line may end with a bare line feed.
#[inline]
fn head_end(before: LineEnd, bytes: &[u8]) -> Option<usize> {
    match (before, bytes) {
        (LineEnd::Lf | LineEnd::LfCr, [b'\n', ..]) => return Some(1),
        (LineEnd::Lf, [b'\r', b'\n', ..]) => return Some(2),
        _ => {}
    }

    // Two searches through the whole head cost less than one for each of its lines.
    static ENDS: LazyLock<[Finder<'static>; 2]> =
        LazyLock::new(|| [Finder::new(b"\n\r\n"), Finder::new(b"\n\n")]);

    let [crlf, lf] = &*ENDS;
    let end = crlf.find(bytes).map(|at| at + 3);
    lf.find(&bytes[..end.unwrap_or(bytes.len())])
        .map(|at| at + 2)
        .or(end)
}

/// The framing of a chunked body.
#[derive(Debug, Default)]
pub struct ChunkScanner {
    at: ChunkPart,
    /// The size of the current chunk, and later the number of bytes that are left of it.
    left: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ChunkPart {
    /// Before the first digit of a chunk size.
    #[default]
    Begin,
    Size,
    /// In the white space after a chunk size.
    Space,
    Extension,
    SizeLf,
    Data,
    DataCr,
    DataLf,
    /// At the beginning of a line after the last chunk.
    Trailer,
    Field,
    FieldLf,
    LastLf,
}

impl ChunkScanner {
    /// Scans the next bytes of a chunked body. Returns the offset just after the body's end, if
    /// that is in `bytes`.
    fn end(&mut self, bytes: &[u8]) -> Result<Option<usize>, MalformedMessage> {
        let mut at = 0;
        while at < bytes.len() {
            if self.at == ChunkPart::Data {
                let taken = usize::try_from(self.left)
                    .unwrap_or(usize::MAX)
                    .min(bytes.len() - at);
                at += taken;
                self.left -= taken as u64;
                if self.left == 0 {
                    self.at = ChunkPart::DataCr;
                }
                continue;
            }

            let byte = bytes[at];
            at += 1;
            if self.at == ChunkPart::LastLf && byte == b'\n' {
                return Ok(Some(at));
            }
            self.at = self.framing(byte)?;
        }

        Ok(None)
    }

    fn framing(&mut self, byte: u8) -> Result<ChunkPart, MalformedMessage> {
        Ok(match (self.at, byte) {
            (ChunkPart::Begin | ChunkPart::Size, b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F') => {
                let digit = char::from(byte).to_digit(16).map_or(0, u64::from);
                self.left = self
                    .left
                    .checked_mul(16)
                    .ok_or(MalformedMessage::ChunkSize)?
                    + digit;
                ChunkPart::Size
            }
            (ChunkPart::Size | ChunkPart::Space, b' ' | b'\t') => ChunkPart::Space,
            (ChunkPart::Size | ChunkPart::Space, b';') => ChunkPart::Extension,
            (ChunkPart::Size | ChunkPart::Space | ChunkPart::Extension, b'\r') => ChunkPart::SizeLf,
            (ChunkPart::Extension, byte) if byte != b'\n' => ChunkPart::Extension,
            (ChunkPart::SizeLf, b'\n') if self.left == 0 => ChunkPart::Trailer,
            (ChunkPart::SizeLf, b'\n') => ChunkPart::Data,
            (
                ChunkPart::Begin
                | ChunkPart::Size
                | ChunkPart::Space
                | ChunkPart::Extension
                | ChunkPart::SizeLf,
                _,
            ) => {
                return Err(MalformedMessage::ChunkSize);
            }
            (ChunkPart::DataCr, b'\r') => ChunkPart::DataLf,
            (ChunkPart::DataLf, b'\n') => ChunkPart::Begin,
            (ChunkPart::Data | ChunkPart::DataCr | ChunkPart::DataLf, _) => {
                return Err(MalformedMessage::ChunkEnd);
            }
            (ChunkPart::Trailer, b'\r') => ChunkPart::LastLf,
            (ChunkPart::Field, b'\r') => ChunkPart::FieldLf,
            (ChunkPart::FieldLf, b'\n') => ChunkPart::Trailer,
            (ChunkPart::Trailer | ChunkPart::Field, byte) if byte != b'\n' => ChunkPart::Field,
            (ChunkPart::Trailer | ChunkPart::Field | ChunkPart::FieldLf | ChunkPart::LastLf, _) => {
                return Err(MalformedMessage::Trailers);
            }
        })
    }
}

#[cfg(test)]
mod tests;
