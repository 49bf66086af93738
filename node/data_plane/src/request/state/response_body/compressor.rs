//! Compresses the body of a response on its way to the caller.
//!
//! Whenever the endpoint pauses, the compressor is flushed, so that the caller gets all data
//! received so far. While more data is ready, the task compresses a limited amount at a time and
//! then yields, so that the thread can serve other requests.

pub(crate) mod encoder;

use self::encoder::Encoder;
use super::{PolledFrame, ResponseError};
use bodies::memory::ReservedMemory;
use bytes::Bytes;
use http_body::{Body, Frame};
use protocol::content_coding::ContentCoding;
use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};
use telemetry::metrics::CompressionCounters;

/// The number of bytes that are compressed before the task yields, which takes about 0.2 ms.
const TURN: usize = 16 * 1024;

/// The bytes that each frame counts against [`TURN`] in addition to its data, so that the task also
/// yields if an endpoint sends many tiny frames.
const FRAME_COST: usize = 64;

/// The least compressed output, in bytes, that is sent to the caller at once. Less is held back
/// until more follows or the endpoint pauses.
const OUTPUT_MIN: usize = 8 * 1024;

pub(crate) struct Compressor {
    /// The encoder and its memory. `None` when the body has ended.
    encoder: Option<(Encoder, ReservedMemory)>,
    /// Data that was received and has yet to be compressed.
    input: Bytes,
    /// Whether the encoder holds data that the caller has not got.
    is_holding: bool,
    /// The trailers or the error to send after the last compressed data.
    last: Option<Result<Frame<Bytes>, ResponseError>>,
    /// The bytes that may still be compressed before the task yields.
    turn_left: usize,
    counters: CompressionCounters,
}

impl Compressor {
    pub(crate) fn new(
        coding: ContentCoding,
        length: Option<u64>,
        counters: &CompressionCounters,
        memory: ReservedMemory,
    ) -> Self {
        let encoder = Some((Encoder::new(coding, length), memory));
        let counters = counters.clone();
        Self {
            encoder,
            input: Bytes::new(),
            is_holding: false,
            last: None,
            turn_left: TURN,
            counters,
        }
    }

    pub(crate) fn is_ended(&self) -> bool {
        self.encoder.is_none() && self.last.is_none()
    }

    /// Compresses a fixed response, which is in memory.
    pub(crate) fn compress_whole(mut self, body: &[u8]) -> Bytes {
        let (mut encoder, _memory) = self.encoder.take().expect("nothing was compressed before");
        let output = encoder
            .write(body)
            .and_then(|()| encoder.finish())
            .expect("memory can be written, and the length is right");
        self.counters.bytes_in.add(body.len() as u64);
        self.counters.bytes_out.add(output.len() as u64);
        output
    }

    /// Reads from `source` and compresses until there is a frame for the caller.
    pub(crate) fn poll_frame<B>(
        &mut self,
        source: &mut B,
        cx: &mut Context<'_>,
    ) -> Poll<PolledFrame>
    where
        B: Body<Data = Bytes, Error = ResponseError> + Unpin,
    {
        loop {
            // Yield to other tasks, and ask to be polled again at once.
            if self.turn_left == 0 {
                self.turn_left = TURN;
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }

            let has_body_ended = self.encoder.is_none();
            if has_body_ended {
                return Poll::Ready(self.last.take());
            }

            let output = if self.input.is_empty() {
                ready!(self.poll_source(source, cx))
            } else {
                self.compress(source.is_end_stream())
            };

            let output =
                output.unwrap_or_else(|error| self.fail(ResponseError::Broken(error.to_string())));
            if !output.is_empty() {
                self.counters.bytes_out.add(output.len() as u64);
                return Poll::Ready(Some(Ok(Frame::data(output))));
            }
        }
    }

    /// Takes the next frame of `source` as input. Returns the output that is due because the source
    /// has paused, ended or failed, which is empty after a frame of data.
    #[inline(always)]
    fn poll_source<B>(&mut self, source: &mut B, cx: &mut Context<'_>) -> Poll<io::Result<Bytes>>
    where
        B: Body<Data = Bytes, Error = ResponseError> + Unpin,
    {
        let Poll::Ready(polled) = Pin::new(source).poll_frame(cx) else {
            self.turn_left = TURN;
            if !self.is_holding {
                return Poll::Pending;
            }
            return Poll::Ready(self.flush());
        };

        let frame = match polled {
            Some(Ok(frame)) => frame,
            Some(Err(error)) => return Poll::Ready(Ok(self.fail(error))),
            None => return Poll::Ready(self.finish(None)),
        };

        self.turn_left = self.turn_left.saturating_sub(FRAME_COST);
        match frame.into_data() {
            Ok(data) => {
                self.input = data;
                Poll::Ready(Ok(Bytes::new()))
            }
            Err(trailers) => Poll::Ready(self.finish(Some(trailers))),
        }
    }

    /// Compresses as much of the input as is allowed before the task has to yield. `is_last` says
    /// that no input follows. Returns the output to send, which is empty while there is too little.
    fn compress(&mut self, is_last: bool) -> io::Result<Bytes> {
        let Some((encoder, _)) = &mut self.encoder else {
            return Ok(Bytes::new());
        };

        let slice = self.input.split_to(self.input.len().min(self.turn_left));
        self.turn_left -= slice.len();
        self.counters.bytes_in.add(slice.len() as u64);
        encoder.write(&slice)?;
        self.is_holding = true;
        if is_last && self.input.is_empty() {
            return self.finish(None);
        }

        Ok(if encoder.output().len() >= OUTPUT_MIN {
            encoder.take_output()
        } else {
            Bytes::new()
        })
    }

    fn flush(&mut self) -> io::Result<Bytes> {
        let Some((encoder, _)) = &mut self.encoder else {
            return Ok(Bytes::new());
        };
        self.is_holding = false;
        encoder.flush()?;
        Ok(encoder.take_output())
    }

    fn finish(&mut self, trailers: Option<Frame<Bytes>>) -> io::Result<Bytes> {
        self.last = trailers.map(Ok);
        self.encoder
            .take()
            .map_or(Ok(Bytes::new()), |(encoder, _)| encoder.finish())
    }

    /// Ends the body with an error, after the data that came before it. The compressed stream is
    /// left unterminated, which decoders detect.
    fn fail(&mut self, error: ResponseError) -> Bytes {
        let rest = if self.is_holding {
            self.flush().unwrap_or_default()
        } else {
            Bytes::new()
        };

        self.encoder = None;
        self.last = Some(Err(error));
        rest
    }
}

#[cfg(test)]
mod tests;
