//! Parses HTTP/2 frame headers independently of the codec, to observe frames that the codec does
//! not report. The input may be split at any byte.

pub const HEADER: usize = 9;

pub const END_STREAM: u8 = 0x1;
pub const END_HEADERS: u8 = 0x4;
/// The bits of a stream's number. The highest bit is reserved.
pub const STREAM: u32 = 0x7fff_ffff;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameType(pub u8);

impl FrameType {
    pub const DATA: Self = Self(0x0);
    pub const HEADERS: Self = Self(0x1);
    pub const RST_STREAM: Self = Self(0x3);
    pub const PUSH_PROMISE: Self = Self(0x5);
    pub const PING: Self = Self(0x6);
    pub const GOAWAY: Self = Self(0x7);
    pub const WINDOW_UPDATE: Self = Self(0x8);
    pub const CONTINUATION: Self = Self(0x9);
}

/// The header of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHeader {
    pub length: u32,
    pub kind: FrameType,
    pub flags: u8,
    pub stream: u32,
}

impl FrameHeader {
    #[inline]
    pub fn read(header: &[u8; HEADER]) -> Self {
        let [high, middle, low, kind, flags, stream @ ..] = *header;
        let length = u32::from_be_bytes([0, high, middle, low]);
        Self {
            length,
            kind: FrameType(kind),
            flags,
            stream: u32::from_be_bytes(stream) & STREAM,
        }
    }
}

/// Finds the frame headers in a stream of bytes.
#[derive(Debug, Default)]
pub struct FrameReader {
    /// The beginning of an incomplete frame header.
    header: [u8; HEADER],
    known: usize,
    /// The number of payload bytes of the current HTTP/2 frame that are left before the next frame
    /// header.
    skip: u32,
}

impl FrameReader {
    /// Creates a frame reader that first skips a connection preface of `preface` bytes.
    pub fn after(preface: u32) -> Self {
        Self {
            skip: preface,
            ..Self::default()
        }
    }

    /// Returns the number of payload bytes that are left before the next HTTP/2 frame header.
    pub fn payload_left(&self) -> usize {
        self.skip as usize
    }

    /// Whether the bytes so far end with a whole frame.
    pub fn at_boundary(&self) -> bool {
        self.known == 0 && self.skip == 0
    }

    /// Returns the next complete HTTP/2 frame header and the bytes after it, or `None` once all of
    /// `bytes` is processed.
    #[inline]
    pub fn next<'a>(&mut self, bytes: &'a [u8]) -> Option<(FrameHeader, &'a [u8])> {
        let skipped = (self.skip as usize).min(bytes.len());
        self.skip -= skipped as u32;
        let bytes = &bytes[skipped..];
        let frame = match bytes.split_first_chunk::<HEADER>() {
            Some((header, behind)) if self.known == 0 => (FrameHeader::read(header), behind),
            _ => {
                let taken = (HEADER - self.known).min(bytes.len());
                self.header[self.known..][..taken].copy_from_slice(&bytes[..taken]);
                self.known += taken;
                if self.known < HEADER {
                    return None;
                }

                self.known = 0;
                (FrameHeader::read(&self.header), &bytes[taken..])
            }
        };

        self.skip = frame.0.length;
        Some(frame)
    }
}
