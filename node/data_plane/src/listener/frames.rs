//! Inspects the frames of an HTTP/2 connection outside the codec, and detects floods.
//!
//! The codec handles PING, SETTINGS, PRIORITY and similar frames without reporting them, so a
//! caller could keep a connection busy without sending a request. [`InboundFrames`] reads the
//! header of each frame and skips its payload. Too many control frames within ten seconds without a
//! completed stream, or too many reset streams, close the connection with ENHANCE_YOUR_CALM (RFC
//! 9113, section 7).
//!
//! A normal caller that reads a large response sends WINDOW_UPDATE frames for its data, and some
//! callers send PING to measure the round trip. So each DATA frame that we send permits several of
//! those. [`OutboundFrames`] counts the DATA frames. It also knows whether the bytes written so far
//! end at a frame boundary, where a GOAWAY can be inserted.
//!
//! Neither of them allocates, and the bytes may be split anywhere.

use crate::request::connection::open_streams::OpenStreams;
use protocol::http2::frame_reader::{
    END_HEADERS, END_STREAM, FrameHeader, FrameReader, FrameType, STREAM,
};
use std::{
    cell::LazyCell,
    time::{Duration, Instant},
};

/// The length of the HTTP/2 connection preface, which a caller sends before its first frame.
const PREFACE: u32 = 24;

/// The period in which control frames are counted.
const WINDOW: Duration = Duration::from_secs(10);
/// The number of control frames that each DATA frame of ours permits. Some callers send
/// WINDOW_UPDATE for every 4 KiB, for the stream and for the connection: eight frames for one DATA
/// frame of 16 KiB.
const PERMITTED_PER_DATA: u32 = 10;
/// The cap on the allowance of HTTP/2 control frames that a caller earns by receiving DATA frames,
/// and that do not count as a flood. It is as many as large flow-control windows can have in
/// flight.
const PERMITTED_MAX: u32 = 10_000;
/// The maximum number of reset streams in the life of a connection.
const RESETS_MAX: u32 = 5_000;
/// The maximum number of reset streams if more than half of a connection's streams are reset.
const RESETS_MAX_OF_MOST: u32 = 500;

/// Whether an HTTP/2 connection may continue, or has to be closed because its caller floods it with
/// frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrameVerdict {
    Pass,
    /// The connection has to be closed with [`goaway_enhance_your_calm`].
    Close(FloodKind),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FloodKind {
    ControlFrames,
    Resets,
}

/// Checks the frames that a caller sends, from the first byte of its preface.
#[derive(Debug)]
pub struct InboundFrames {
    frames: FrameReader,
    control_frames_max: u32,
    /// The number of HTTP/2 control frames that count towards the flood limit. It is reset at the
    /// start of each period (`since`), and whenever a stream is completed.
    control_frames: u32,
    since: Option<Instant>,
    /// The number of WINDOW_UPDATE and PING frames that are still permitted because of data that we
    /// sent.
    permitted: u32,
    opened: u32,
    resets: u32,
    last_stream: u32,
    /// The id of the HTTP/2 stream whose trailers are arriving, and the detector that checks
    /// whether their first field is a pseudo-header. `None` once that field has been read.
    trailers: Option<(u32, PseudoHeaderDetector)>,
}

impl InboundFrames {
    /// `control_frames_max` is the number of control frames that are allowed within ten seconds
    /// without a completed stream.
    pub fn new(control_frames_max: u32) -> Self {
        Self {
            frames: FrameReader::after(PREFACE),
            control_frames_max,
            control_frames: 0,
            since: None,
            permitted: 0,
            opened: 0,
            resets: 0,
            last_stream: 0,
            trailers: None,
        }
    }

    /// Processes bytes read from an HTTP/2 caller, records which streams they open and end, and
    /// detects floods. Calls `now` at most once, and only for a control frame that counts towards
    /// the flood limit.
    pub fn feed(
        &mut self,
        bytes: &[u8],
        streams: &mut OpenStreams,
        now: impl FnOnce() -> Instant,
    ) -> FrameVerdict {
        let now = LazyCell::new(now);
        let mut rest = bytes;
        self.read_trailers(rest, streams);

        while let Some((frame, behind)) = self.frames.next(rest) {
            rest = behind;
            match frame.kind {
                FrameType::HEADERS if frame.stream > self.last_stream => {
                    streams.stream_opened(frame.stream)
                }
                FrameType::HEADERS => {
                    self.trailers =
                        Some((frame.stream, PseudoHeaderDetector::from_flags(frame.flags)));
                    self.read_trailers(rest, streams);
                }
                FrameType::RST_STREAM => streams.stream_ended(frame.stream),
                _ => {}
            }

            if let Some(flood) = self.observe(frame, &now) {
                return FrameVerdict::Close(flood);
            }
        }

        FrameVerdict::Pass
    }

    /// Resets the count of HTTP/2 control frames that detects floods, because a stream was
    /// completed.
    pub fn stream_completed(&mut self) {
        self.control_frames = 0;
    }

    /// Permits control frames for this many DATA frames that we have sent, as counted by
    /// [`OutboundFrames::feed`].
    pub fn data_sent(&mut self, frames: u32) {
        self.permitted = self
            .permitted
            .saturating_add(frames.saturating_mul(PERMITTED_PER_DATA))
            .min(PERMITTED_MAX);
    }

    /// The last stream that the caller has opened, which a GOAWAY has to name.
    pub fn last_stream(&self) -> u32 {
        self.last_stream
    }

    /// Detects pseudo-header fields in trailers, which the codec drops although they make a request
    /// malformed (RFC 9113, section 8.1). Only the first field has to be checked: anywhere else the
    /// codec refuses them.
    fn read_trailers(&mut self, bytes: &[u8], streams: &mut OpenStreams) {
        let Some((stream, start)) = &mut self.trailers else {
            return;
        };

        let payload = &bytes[..bytes.len().min(self.frames.payload_left())];
        if let Some(pseudo) = payload.iter().find_map(|byte| start.take(*byte)) {
            if pseudo {
                streams.set_malformed(*stream);
            }
            self.trailers = None;
        } else if payload.len() == self.frames.payload_left() {
            self.trailers = None;
        }
    }

    fn observe(
        &mut self,
        frame: FrameHeader,
        now: &LazyCell<Instant, impl FnOnce() -> Instant>,
    ) -> Option<FloodKind> {
        match frame.kind {
            FrameType::HEADERS if frame.stream > self.last_stream => {
                self.last_stream = frame.stream;
                self.opened = self.opened.saturating_add(1);
                return None;
            }
            // These are the trailers of an open stream.
            FrameType::HEADERS => return None,
            FrameType::DATA | FrameType::CONTINUATION if frame.length > 0 => return None,
            // An empty frame that ends a body. Each stream can have only one.
            FrameType::DATA if frame.flags & END_STREAM != 0 => return None,
            FrameType::WINDOW_UPDATE | FrameType::PING if self.permitted > 0 => {
                self.permitted -= 1;
                return None;
            }
            FrameType::RST_STREAM => {
                self.resets = self.resets.saturating_add(1);
                let most = self.resets > self.opened / 2;
                if self.resets > RESETS_MAX || (most && self.resets > RESETS_MAX_OF_MOST) {
                    return Some(FloodKind::Resets);
                }
            }
            _ => {}
        }

        self.count(**now)
    }

    fn count(&mut self, now: Instant) -> Option<FloodKind> {
        let fresh = self
            .since
            .is_some_and(|since| now.saturating_duration_since(since) <= WINDOW);
        if !fresh || self.control_frames == 0 {
            self.since = Some(now);
            self.control_frames = 0;
        }

        self.control_frames += 1;
        (self.control_frames > self.control_frames_max).then_some(FloodKind::ControlFrames)
    }
}

/// Tracks the frames that we send, from the first byte.
#[derive(Debug, Default)]
pub struct OutboundFrames {
    frames: FrameReader,
    /// Whether a header block is incomplete. No other frame may come between its frames (RFC 9113,
    /// section 4.3).
    in_block: bool,
}

impl OutboundFrames {
    /// Processes bytes that were written, and records which streams progress and end. Returns the
    /// number of DATA frames that begin in them, for [`InboundFrames::data_sent`].
    pub fn feed(&mut self, bytes: &[u8], streams: &mut OpenStreams) -> u32 {
        let mut data = 0;
        let mut rest = bytes;
        while let Some((frame, behind)) = self.frames.next(rest) {
            rest = behind;
            match frame.kind {
                FrameType::DATA | FrameType::HEADERS if frame.flags & END_STREAM != 0 => {
                    streams.stream_ended(frame.stream)
                }
                FrameType::RST_STREAM => streams.stream_reset(frame.stream),
                FrameType::DATA | FrameType::HEADERS => streams.stream_progressed(frame.stream),
                _ => {}
            }

            match frame.kind {
                FrameType::DATA if frame.length > 0 => data += 1,
                FrameType::HEADERS | FrameType::PUSH_PROMISE | FrameType::CONTINUATION => {
                    self.in_block = frame.flags & END_HEADERS == 0
                }
                _ => {}
            }
        }

        data
    }

    /// Whether the bytes written so far end between two HTTP/2 frames and outside a header block,
    /// so that a frame of any type may be sent next.
    pub fn at_boundary(&self) -> bool {
        self.frames.at_boundary() && !self.in_block
    }
}

/// A GOAWAY frame with the error ENHANCE_YOUR_CALM. Streams after `last_stream` were not processed.
pub fn goaway_enhance_your_calm(last_stream: u32) -> [u8; 17] {
    const ENHANCE_YOUR_CALM: u8 = 0x0b;

    let [a, b, c, d] = (last_stream & STREAM).to_be_bytes();
    [
        0,
        0,
        8,
        FrameType::GOAWAY.0,
        0,
        0,
        0,
        0,
        0,
        a,
        b,
        c,
        d,
        0,
        0,
        0,
        ENHANCE_YOUR_CALM,
    ]
}

/// Detects whether a header block begins with a pseudo-header field, as far as that is possible
/// without the dynamic table (RFC 7541, section 6).
#[derive(Debug)]
struct PseudoHeaderDetector {
    /// The bytes still to skip before an HTTP/2 header block: the frame's padding length and
    /// priority fields.
    before: u8,
    /// The part of the HPACK header block that the next byte belongs to.
    name: HeaderBlockPart,
}

#[derive(Debug)]
enum HeaderBlockPart {
    Field,
    Length,
    Text { huffman: bool },
}

impl PseudoHeaderDetector {
    fn from_flags(flags: u8) -> Self {
        const PADDED: u8 = 0x8;
        const PRIORITY: u8 = 0x20;

        let before = u8::from(flags & PADDED != 0) + if flags & PRIORITY != 0 { 5 } else { 0 };
        Self {
            before,
            name: HeaderBlockPart::Field,
        }
    }

    /// Processes the next byte of an HTTP/2 header block. Returns whether the block begins with a
    /// pseudo-header field, or `None` until that is known.
    fn take(&mut self, byte: u8) -> Option<bool> {
        /// The index of the last pseudo-header field in HPACK's static table, which begins with
        /// those fields.
        const PSEUDO_LAST: u8 = 14;

        if self.before > 0 {
            self.before -= 1;
            return None;
        }

        let index = match self.name {
            HeaderBlockPart::Field if byte & 0x80 != 0 => byte & 0x7f,
            HeaderBlockPart::Field if byte & 0x40 != 0 => byte & 0x3f,
            // A change of the table's size.
            HeaderBlockPart::Field if byte & 0x20 != 0 => return None,
            HeaderBlockPart::Field => byte & 0x0f,
            HeaderBlockPart::Length => {
                self.name = HeaderBlockPart::Text {
                    huffman: byte & 0x80 != 0,
                };
                return None;
            }
            // The Huffman code of a colon is 1011100.
            HeaderBlockPart::Text { huffman: true } => return Some(byte >> 1 == 0b101_1100),
            HeaderBlockPart::Text { huffman: false } => return Some(byte == b':'),
        };

        if index == 0 {
            self.name = HeaderBlockPart::Length;
            return None;
        }

        Some(index <= PSEUDO_LAST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use protocol::http2::frame_reader::HEADER;

    const PRIORITY: u8 = 2;
    const SETTINGS: u8 = 4;
    const UNKNOWN: u8 = 0xfa;

    fn frame(kind: u8, flags: u8, stream: u32, payload: usize) -> Vec<u8> {
        let [_, high, middle, low] = u32::try_from(payload)
            .expect("a short payload")
            .to_be_bytes();
        [
            &[high, middle, low, kind, flags],
            &stream.to_be_bytes()[..],
            &vec![0xff; payload],
        ]
        .concat()
    }

    fn preface() -> Vec<u8> {
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec()
    }

    #[expect(clippy::disallowed_methods, reason = "the tests only count from it")]
    fn start() -> Instant {
        Instant::now()
    }

    /// Returns a flood detector that allows `max` control frames and has already read the HTTP/2
    /// preface.
    fn guard(max: u32) -> InboundFrames {
        let mut guard = InboundFrames::new(max);
        assert_eq!(
            guard.feed(&preface(), &mut OpenStreams::default(), || unreachable!(
                "the preface is no control frame"
            )),
            FrameVerdict::Pass
        );

        guard
    }

    /// How many of a thousand repetitions pass before the connection has to close, or `None` if all
    /// do.
    fn passed(
        guard: &mut InboundFrames,
        at: Instant,
        mut repeated: impl FnMut(u32) -> Vec<u8>,
    ) -> Option<u32> {
        (0..1_000).find(|n| {
            guard.feed(&repeated(*n), &mut OpenStreams::default(), || at) != FrameVerdict::Pass
        })
    }

    #[test]
    fn control_frames_without_a_completed_stream_end_the_connection() {
        for (kind, flags) in [
            (FrameType::PING.0, 0),
            (SETTINGS, 0),
            (SETTINGS, 1),
            (PRIORITY, 0),
            (FrameType::WINDOW_UPDATE.0, 0),
            (UNKNOWN, 0),
        ] {
            assert_eq!(
                passed(&mut guard(20), start(), |_| frame(kind, flags, 1, 8)),
                Some(20),
                "{kind}"
            );
        }

        for kind in [
            FrameType::DATA,
            FrameType::CONTINUATION,
            FrameType::RST_STREAM,
        ] {
            assert_eq!(
                passed(&mut guard(20), start(), |_| frame(kind.0, 0, 1, 0)),
                Some(20),
                "{kind:?}"
            );
        }
    }

    #[test]
    fn requests_do_not_count_as_control_frames() {
        let unread = || -> Instant { unreachable!("nothing counts, so no clock is read") };
        for n in 0..100 {
            let request = [
                frame(FrameType::HEADERS.0, 4, 2 * n + 1, 30),
                frame(FrameType::DATA.0, 0, 2 * n + 1, 9),
                frame(FrameType::DATA.0, END_STREAM, 2 * n + 1, 0),
            ];
            let mut guard = guard(0);
            assert_eq!(
                guard.feed(&request.concat(), &mut OpenStreams::default(), unread),
                FrameVerdict::Pass
            );
            assert_eq!(guard.last_stream(), 2 * n + 1);
        }
    }

    #[test]
    fn trailers_that_begin_with_a_pseudo_header_field_are_malformed() {
        for (flags, block, malformed) in [
            (END_STREAM, &[0x82][..], true),
            (END_STREAM, &[0x20, 0x41, 1, b'a'], true),
            (END_STREAM, &[0x40, 5, b':', b'p'], true),
            (END_STREAM, &[0x00, 0x84, 0xb8, 0], true),
            (END_STREAM | 0x28, &[0, 1, 1, 1, 1, 1, 0x84], true),
            (
                END_STREAM,
                &[0x40, 5, b'x', b'-', b's', b'u', b'm', 1, b'1'],
                false,
            ),
            (END_STREAM, &[0x90], false),
            (END_STREAM, &[], false),
        ] {
            for size in [1, 3, 100] {
                let mut trailers = frame(FrameType::HEADERS.0, flags | END_HEADERS, 1, block.len());
                trailers.splice(HEADER.., block.iter().copied());

                let bytes = [
                    frame(FrameType::HEADERS.0, END_HEADERS, 1, 3),
                    trailers,
                    frame(FrameType::DATA.0, 0, 3, 0x84),
                ]
                .concat();

                let mut guard = guard(5);
                let mut streams = OpenStreams::default();
                for piece in bytes.chunks(size) {
                    guard.feed(piece, &mut streams, start);
                }
                assert_eq!(streams.is_malformed(1), malformed, "{block:x?} by {size}");
            }
        }
    }

    #[test]
    fn a_completed_stream_or_ten_seconds_reset_the_count() {
        let now = start();
        let ping = |_| frame(FrameType::PING.0, 0, 0, 8);
        let mut guard = guard(20);
        let feed = |guard: &mut InboundFrames, times: usize, at| {
            guard.feed(&ping(0).repeat(times), &mut OpenStreams::default(), || at)
        };
        assert_eq!(feed(&mut guard, 20, now), FrameVerdict::Pass);

        guard.stream_completed();
        assert_eq!(feed(&mut guard, 20, now), FrameVerdict::Pass);

        let later = now + WINDOW + Duration::from_millis(1);
        assert_eq!(feed(&mut guard, 20, later), FrameVerdict::Pass);
        assert_eq!(
            feed(&mut guard, 1, later + WINDOW),
            FrameVerdict::Close(FloodKind::ControlFrames)
        );
    }

    #[test]
    fn a_caller_that_reads_large_responses_may_send_more_control_frames() {
        let mut guard = guard(20);
        for _ in 0..10_000 {
            guard.data_sent(1);
            assert_eq!(
                guard.feed(
                    &frame(FrameType::WINDOW_UPDATE.0, 0, 1, 4).repeat(8),
                    &mut OpenStreams::default(),
                    start
                ),
                FrameVerdict::Pass
            );
        }

        // Only frames that respond to data are permitted in addition.
        assert_eq!(
            passed(&mut guard, start(), |_| frame(SETTINGS, 0, 0, 0)),
            Some(20)
        );

        let mut idle = InboundFrames::new(20);
        idle.data_sent(u32::MAX);

        let verdict = idle.feed(
            &[
                preface(),
                frame(FrameType::PING.0, 0, 0, 8).repeat(PERMITTED_MAX as usize + 21),
            ]
            .concat(),
            &mut OpenStreams::default(),
            start,
        );
        assert_eq!(verdict, FrameVerdict::Close(FloodKind::ControlFrames));
    }

    /// Opens streams and resets every `nth`. Returns how many resets pass.
    fn resets_passed(nth: u32) -> u32 {
        let mut guard = guard(u32::MAX);
        let now = start();
        let mut resets = 0;
        for n in 0..100_000 {
            let stream = 2 * n + 1;
            assert_eq!(
                guard.feed(
                    &frame(FrameType::HEADERS.0, 5, stream, 10),
                    &mut OpenStreams::default(),
                    || now
                ),
                FrameVerdict::Pass
            );

            if n % nth == 0 {
                match guard.feed(
                    &frame(FrameType::RST_STREAM.0, 0, stream, 4),
                    &mut OpenStreams::default(),
                    || now,
                ) {
                    FrameVerdict::Pass => resets += 1,
                    verdict => {
                        assert_eq!(verdict, FrameVerdict::Close(FloodKind::Resets));
                        return resets;
                    }
                }
            }

            guard.stream_completed();
        }

        resets
    }

    #[test]
    fn resets_are_counted_over_the_life_of_a_connection() {
        assert_eq!(resets_passed(1), RESETS_MAX_OF_MOST);
        assert_eq!(resets_passed(3), RESETS_MAX);
        assert_eq!(resets_passed(50), 2_000);
    }

    #[test]
    fn a_goaway_is_a_frame() {
        let goaway = goaway_enhance_your_calm(7);
        let (front, payload) = goaway.split_first_chunk::<HEADER>().expect("a whole frame");
        assert_eq!(
            FrameHeader::read(front),
            FrameHeader {
                length: 8,
                kind: FrameType::GOAWAY,
                flags: 0,
                stream: 0
            }
        );
        assert_eq!(payload, [0, 0, 0, 7, 0, 0, 0, 0x0b]);

        let mut outbound = OutboundFrames::default();
        assert_eq!(outbound.feed(&goaway, &mut OpenStreams::default()), 0);
        assert!(outbound.at_boundary());
    }

    #[test]
    fn no_frame_is_inserted_into_a_header_block() {
        let mut outbound = OutboundFrames::default();
        for (bytes, expected) in [
            (frame(SETTINGS, 0, 0, 6), true),
            (frame(FrameType::HEADERS.0, 0, 1, 10), false),
            (frame(FrameType::CONTINUATION.0, 0, 1, 10), false),
            (frame(FrameType::CONTINUATION.0, END_HEADERS, 1, 10), true),
            (frame(FrameType::DATA.0, 0, 1, 10)[..5].to_vec(), false),
            (frame(FrameType::DATA.0, 0, 1, 10)[5..12].to_vec(), false),
            (frame(FrameType::DATA.0, 0, 1, 10)[12..].to_vec(), true),
            (frame(FrameType::DATA.0, END_STREAM, 1, 0), true),
        ] {
            outbound.feed(&bytes, &mut OpenStreams::default());
            assert_eq!(outbound.at_boundary(), expected, "{bytes:?}");
        }
    }

    fn any_frame() -> impl Strategy<Value = Vec<u8>> {
        (0..12u8, any::<u8>(), 0..9u32, 0..30usize)
            .prop_map(|(kind, flags, stream, payload)| frame(kind, flags, stream, payload))
    }

    proptest! {
        #[test]
        fn bytes_may_be_split_anywhere(
            frames in prop::collection::vec(any_frame(), 0..12),
            size in 1..40usize,
        ) {
            let bytes = [preface(), frames.concat()].concat();
            let now = start();
            let mut whole = InboundFrames::new(5);
            let mut cut = InboundFrames::new(5);
            let verdict = whole.feed(&bytes, &mut OpenStreams::default(), || now);
            let other = bytes
                .chunks(size)
                .map(|piece| cut.feed(piece, &mut OpenStreams::default(), || now))
                .find(|verdict| *verdict != FrameVerdict::Pass);
            prop_assert_eq!(other.unwrap_or(FrameVerdict::Pass), verdict);
            prop_assert_eq!(whole.last_stream(), cut.last_stream());

            let mut whole = OutboundFrames::default();
            let mut cut = OutboundFrames::default();
            let data = whole.feed(&frames.concat(), &mut OpenStreams::default());
            prop_assert_eq!(
                frames
                    .concat()
                    .chunks(size)
                    .map(|piece| cut.feed(piece, &mut OpenStreams::default()))
                    .sum::<u32>(),
                data
            );
            prop_assert_eq!(whole.at_boundary(), cut.at_boundary());
        }

        #[test]
        fn no_bytes_cause_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let now = start();
            let _ = InboundFrames::new(5).feed(&bytes, &mut OpenStreams::default(), || now);
            OutboundFrames::default().feed(&bytes, &mut OpenStreams::default());
        }
    }
}
