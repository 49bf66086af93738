//! Decodes the body of a response, which ends after a length, after its last chunk, or with the
//! connection (RFC 9112, sections 6 and 7).

use bytes::{Buf as _, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::{Frame, SizeHint};
use std::{error::Error, fmt, io};

/// The maximum size of all chunk extensions in a body, in bytes. They are hardly ever used.
const EXTENSIONS_MAX: usize = 16 * 1024;

/// The maximum size of the trailers in bytes, and their maximum number.
const TRAILERS_MAX: usize = 16 * 1024;
const TRAILER_FIELDS_MAX: usize = 64;

/// The decoder of an HTTP/1.1 response body: how the body is delimited, and how much of it is still
/// to come.
#[derive(Debug)]
pub(super) enum BodyDecoder {
    Done,
    Length(u64),
    Chunked(ChunkedDecoder),
    UntilClose,
}

#[derive(Debug)]
pub enum BodyError {
    Lost(io::Error),
    /// The connection ended before the body did.
    Incomplete,
    Chunk(&'static str),
    /// The response cannot be read further because the request's body was not completed.
    Request,
}

impl fmt::Display for BodyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(error) => write!(f, "{error}"),
            Self::Incomplete => f.write_str("connection closed before the body was complete"),
            Self::Request => f.write_str("the request body was interrupted"),
            Self::Chunk(what) => write!(f, "invalid chunked encoding: {what}"),
        }
    }
}

impl Error for BodyError {}

impl BodyDecoder {
    #[inline]
    pub(super) fn length(length: u64) -> Self {
        if length == 0 {
            Self::Done
        } else {
            Self::Length(length)
        }
    }

    pub(super) fn chunked() -> Self {
        Self::Chunked(ChunkedDecoder {
            state: ChunkedState::Size {
                value: 0,
                digits: 0,
            },
            extensions: 0,
            trailers: Vec::new(),
        })
    }

    #[inline]
    pub(super) fn is_done(&self) -> bool {
        matches!(self, Self::Done)
    }

    #[inline]
    pub(super) fn size_hint(&self) -> SizeHint {
        match self {
            Self::Done => SizeHint::with_exact(0),
            Self::Length(length) => SizeHint::with_exact(*length),
            Self::Chunked(_) | Self::UntilClose => SizeHint::default(),
        }
    }

    /// Decodes the next frame from `bytes`. `None` means that the body is complete or that more
    /// bytes are needed. Bytes that are left when the body is complete do not belong to it.
    pub(super) fn decode(&mut self, bytes: &mut Bytes) -> Result<Option<Frame<Bytes>>, BodyError> {
        match self {
            Self::Done => Ok(None),
            _ if bytes.is_empty() => Ok(None),
            Self::UntilClose => Ok(Some(Frame::data(std::mem::take(bytes)))),
            Self::Length(left) => {
                let count = usize::try_from(*left)
                    .unwrap_or(usize::MAX)
                    .min(bytes.len());
                *left -= count as u64;
                if *left == 0 {
                    *self = Self::Done;
                }

                let data = if count == bytes.len() {
                    std::mem::take(bytes)
                } else {
                    bytes.split_to(count)
                };

                Ok(Some(Frame::data(data)))
            }
            Self::Chunked(chunked) => {
                let frame = chunked.take(bytes)?;
                if chunked.state == ChunkedState::Done {
                    *self = Self::Done;
                }
                Ok(frame)
            }
        }
    }

    /// Called when the endpoint has closed the connection. Fails if the body is incomplete.
    pub(super) fn connection_closed(&mut self) -> Result<(), BodyError> {
        match self {
            Self::Done | Self::UntilClose => {
                *self = Self::Done;
                Ok(())
            }
            Self::Length(_) | Self::Chunked(_) => Err(BodyError::Incomplete),
        }
    }
}

/// Decodes chunks. It keeps its state between calls, so the bytes may be split anywhere.
#[derive(Debug)]
pub(super) struct ChunkedDecoder {
    state: ChunkedState,
    extensions: usize,
    /// The lines after the last chunk.
    trailers: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ChunkedState {
    Size {
        value: u64,
        digits: u32,
    },
    /// After the digits of a chunk size, where only white space may come before the rest of the
    /// line.
    Space {
        value: u64,
    },
    Extension {
        value: u64,
    },
    SizeEnd {
        value: u64,
    },
    Data {
        left: u64,
    },
    DataEnd,
    DataEndLine,
    Trailers,
    Done,
}

impl ChunkedDecoder {
    fn take(&mut self, bytes: &mut Bytes) -> Result<Option<Frame<Bytes>>, BodyError> {
        loop {
            if let ChunkedState::Data { left } = self.state {
                if bytes.is_empty() {
                    return Ok(None);
                }

                let count = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
                let data = bytes.split_to(count);
                self.state = if count as u64 == left {
                    ChunkedState::DataEnd
                } else {
                    ChunkedState::Data {
                        left: left - count as u64,
                    }
                };

                self.read_last_chunk(bytes)?;
                return Ok(Some(Frame::data(data)));
            }

            if self.state == ChunkedState::Done {
                return self
                    .parse_trailers()
                    .map(|fields| fields.map(Frame::trailers));
            }

            let Some(byte) = bytes.first().copied() else {
                return Ok(None);
            };

            bytes.advance(1);
            self.state = self.next(byte)?;
        }
    }

    /// Reads the end of the body if it arrived together with the last data, so that this frame is
    /// known to be the last.
    fn read_last_chunk(&mut self, bytes: &mut Bytes) -> Result<(), BodyError> {
        if self.state == ChunkedState::DataEnd && **bytes == *b"\r\n0\r\n\r\n" {
            for byte in std::mem::take(bytes) {
                self.state = self.next(byte)?;
            }
        }
        Ok(())
    }

    fn next(&mut self, byte: u8) -> Result<ChunkedState, BodyError> {
        Ok(match (self.state, byte) {
            (ChunkedState::Size { digits: 0, .. }, b'\r' | b';' | b' ' | b'\t') => {
                return Err(BodyError::Chunk("missing chunk size"));
            }
            (
                ChunkedState::Size { value, .. }
                | ChunkedState::Space { value }
                | ChunkedState::Extension { value },
                b'\r',
            ) => ChunkedState::SizeEnd { value },
            (ChunkedState::Size { value, .. } | ChunkedState::Space { value }, b';') => {
                ChunkedState::Extension { value }
            }
            (ChunkedState::Size { value, .. } | ChunkedState::Space { value }, b' ' | b'\t') => {
                self.extensions += 1;
                if self.extensions > EXTENSIONS_MAX {
                    return Err(BodyError::Chunk("too much whitespace after the chunk size"));
                }

                ChunkedState::Space { value }
            }
            (ChunkedState::Space { .. }, _) => {
                return Err(BodyError::Chunk("chunk size is not a hexadecimal number"));
            }
            (ChunkedState::Size { value, digits }, _) => {
                let digit = char::from(byte)
                    .to_digit(16)
                    .ok_or(BodyError::Chunk("chunk size is not a hexadecimal number"))?;
                if digits == 16 {
                    return Err(BodyError::Chunk("chunk size has too many digits"));
                }

                ChunkedState::Size {
                    value: value << 4 | u64::from(digit),
                    digits: digits + 1,
                }
            }
            (ChunkedState::Extension { value }, byte) => {
                self.extensions += 1;
                if self.extensions > EXTENSIONS_MAX {
                    return Err(BodyError::Chunk("chunk extensions are too long"));
                }

                if byte.is_ascii_control() && byte != b'\t' {
                    return Err(BodyError::Chunk("control character in a chunk extension"));
                }

                ChunkedState::Extension { value }
            }
            (ChunkedState::SizeEnd { value: 0 }, b'\n') => ChunkedState::Trailers,
            (ChunkedState::SizeEnd { value }, b'\n') => ChunkedState::Data { left: value },
            (ChunkedState::DataEnd, b'\r') => ChunkedState::DataEndLine,
            (ChunkedState::DataEndLine, b'\n') => ChunkedState::Size {
                value: 0,
                digits: 0,
            },
            (ChunkedState::Trailers, b'\n') if self.trailers.last() != Some(&b'\r') => {
                return Err(BodyError::Chunk("malformed trailers"));
            }
            (ChunkedState::Trailers, byte) => {
                self.trailers.push(byte);
                if self.trailers.len() > TRAILERS_MAX {
                    return Err(BodyError::Chunk("trailers are too large"));
                }

                if self.trailers == b"\r\n" || self.trailers.ends_with(b"\r\n\r\n") {
                    ChunkedState::Done
                } else {
                    ChunkedState::Trailers
                }
            }
            (
                ChunkedState::SizeEnd { .. } | ChunkedState::DataEnd | ChunkedState::DataEndLine,
                _,
            ) => {
                return Err(BodyError::Chunk(
                    "missing CRLF after the chunk size or data",
                ));
            }
            (ChunkedState::Data { .. } | ChunkedState::Done, _) => {
                unreachable!("data is taken whole, and nothing is taken after the end")
            }
        })
    }

    /// Parses the trailers, if there are any. Fields that must not be trailers are skipped (RFC
    /// 9110, section 6.5.1).
    fn parse_trailers(&mut self) -> Result<Option<HeaderMap>, BodyError> {
        let lines = std::mem::take(&mut self.trailers);
        let mut fields = [httparse::EMPTY_HEADER; TRAILER_FIELDS_MAX];
        let bad = |_| BodyError::Chunk("malformed trailers");
        let (_, fields) = match httparse::parse_headers(&lines, &mut fields).map_err(bad)? {
            httparse::Status::Complete(read) => read,
            httparse::Status::Partial => return Err(BodyError::Chunk("malformed trailers")),
        };

        let mut trailers = HeaderMap::new();
        for field in fields {
            let name = HeaderName::from_bytes(field.name.as_bytes())
                .map_err(|_| BodyError::Chunk("malformed trailers"))?;
            let value = HeaderValue::from_bytes(field.value)
                .map_err(|_| BodyError::Chunk("malformed trailers"))?;
            if may_trail(&name) {
                trailers.append(name, value);
            }
        }

        Ok((!trailers.is_empty()).then_some(trailers))
    }
}

/// Whether a field may be a trailer: not if it concerns framing, routing or the connection.
pub(super) fn may_trail(name: &HeaderName) -> bool {
    !matches!(
        name.as_str(),
        "connection"
            | "content-length"
            | "host"
            | "keep-alive"
            | "proxy-connection"
            | "te"
            | "trailer"
            | "transfer-encoding"
            | "upgrade"
    )
}

#[cfg(test)]
mod tests;
