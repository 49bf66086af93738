use super::*;
use bodies::memory::MemoryBudget;
use futures_util::task::noop_waker_ref;
use std::{collections::VecDeque, io::Read as _};
use strum::VariantArray;
use telemetry::metrics::Counter;

/// A test body that yields the listed frames in order. A `None` entry makes one poll return
/// `Pending`.
struct Scripted(VecDeque<Option<Result<Frame<Bytes>, ResponseError>>>);

impl Body for Scripted {
    type Data = Bytes;
    type Error = ResponseError;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<PolledFrame> {
        match self.get_mut().0.pop_front() {
            Some(None) => Poll::Pending,
            Some(frame) => Poll::Ready(frame),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }
}

fn data(text: impl Into<Bytes>) -> Option<Result<Frame<Bytes>, ResponseError>> {
    Some(Ok(Frame::data(text.into())))
}

fn compressor(coding: ContentCoding) -> Compressor {
    let counters = CompressionCounters {
        bytes_in: Counter::default(),
        bytes_out: Counter::default(),
    };
    Compressor::new(
        coding,
        None,
        &counters,
        MemoryBudget::default().reserve(1).expect("there is enough"),
    )
}

/// Decodes as much as there is of a body that need not be complete.
fn decoded(coding: ContentCoding, body: &[u8]) -> String {
    let mut decoder: Box<dyn io::Read + '_> = match coding {
        ContentCoding::Zstd => Box::new(zstd::Decoder::new(body).expect("a decoder")),
        ContentCoding::Brotli => Box::new(brotli::Decompressor::new(body, 4096)),
        ContentCoding::Gzip => Box::new(flate2::read::GzDecoder::new(body)),
    };

    let (mut text, mut piece) = (Vec::new(), [0; 4096]);
    while let Ok(read @ 1..) = decoder.read(&mut piece) {
        text.extend_from_slice(&piece[..read]);
    }

    String::from_utf8(text).expect("text")
}

#[test]
fn a_pause_of_the_endpoint_sends_all_that_came_before() {
    for &coding in ContentCoding::VARIANTS {
        let mut source = Scripted(
            [
                None,
                data("one "),
                data("two "),
                None,
                None,
                data("three"),
                None,
            ]
            .into(),
        );

        let (mut compressor, mut cx) = (compressor(coding), Context::from_waker(noop_waker_ref()));
        let mut sent = Vec::new();
        let mut seen = Vec::new();
        for _ in 0..7 {
            match compressor.poll_frame(&mut source, &mut cx) {
                Poll::Ready(Some(frame)) => {
                    sent.extend_from_slice(&frame.expect("a frame").into_data().expect("data"));
                    seen.push(decoded(coding, &sent));
                }
                Poll::Ready(None) => seen.push("end".into()),
                Poll::Pending => seen.push("-".into()),
            }
        }

        assert_eq!(
            seen,
            [
                "-",
                "one two ",
                "-",
                "one two three",
                "one two three",
                "end",
                "end"
            ],
            "{coding:?}"
        );
        assert!(compressor.is_ended());
    }
}

#[test]
fn a_large_body_is_compressed_in_turns() {
    for &coding in ContentCoding::VARIANTS {
        let text: String = (0..40_000).map(|number| format!("{number} ")).collect();
        let mut source = Scripted([data(text.clone())].into());
        let (mut compressor, mut cx) = (compressor(coding), Context::from_waker(noop_waker_ref()));
        let (mut sent, mut turns) = (Vec::new(), 0);
        while !compressor.is_ended() {
            match compressor.poll_frame(&mut source, &mut cx) {
                Poll::Ready(frame) => sent.extend_from_slice(
                    &frame
                        .expect("data")
                        .expect("data")
                        .into_data()
                        .expect("data"),
                ),
                Poll::Pending => turns += 1,
            }

            assert!(compressor.counters.bytes_in.get() <= (turns + 1) * TURN as u64);
        }

        assert!(
            decoded(coding, &sent) == text && sent.len() < text.len() / 2,
            "{coding:?}: {} bytes",
            sent.len()
        );
        assert_eq!(turns, text.len().div_ceil(TURN) as u64 - 1);
        assert_eq!(compressor.counters.bytes_out.get(), sent.len() as u64);
    }
}

#[test]
fn trailers_and_errors_follow_the_data() {
    let trailers = || Some(Ok(Frame::trailers(http::HeaderMap::new())));
    for (last, expected) in [
        (trailers(), "data trailers end"),
        (Some(Err(ResponseError::Idle)), "data error end"),
    ] {
        let mut source = Scripted([data("text"), last].into());
        let (mut compressor, mut cx) = (
            compressor(ContentCoding::Gzip),
            Context::from_waker(noop_waker_ref()),
        );

        let mut seen = Vec::new();
        while seen.last() != Some(&"end") {
            seen.push(match compressor.poll_frame(&mut source, &mut cx) {
                Poll::Ready(Some(Ok(frame))) if frame.is_data() => "data",
                Poll::Ready(Some(Ok(_))) => "trailers",
                Poll::Ready(Some(Err(_))) => "error",
                Poll::Ready(None) => "end",
                Poll::Pending => "pause",
            });
        }

        assert_eq!(seen.join(" "), expected);
    }
}

#[test]
fn a_fixed_response_is_compressed_at_once() {
    for &coding in ContentCoding::VARIANTS {
        let body = compressor(coding).compress_whole(&b"yes ".repeat(1000));
        assert!(
            decoded(coding, &body) == "yes ".repeat(1000) && body.len() < 100,
            "{coding:?}: {} bytes",
            body.len()
        );
    }
}
