//! Reads the messages of a processor from its stream.

use crate::request::{
    features::process::{Stop, error::ProcessorError},
    state::response_body::{ResponseBody, ResponseError},
};
use bodies::{fault::BodyFault, memory::MemoryBudget};
use bytes::{Buf as _, Bytes};
use config::WHOLE_BODY_MAX;
use http::HeaderMap;
use http_body::Frame;
use http_body_util::BodyExt as _;
use proto::external_processor::ProcessingResponse;
use protocol::grpc_prefix::GrpcPrefix;
use tokio::sync::mpsc;

/// The longest message of a processor, in bytes: a whole body, and 1 MiB for changes of headers.
const MESSAGE_MAX: usize = WHOLE_BODY_MAX as usize + (1 << 20);

pub(super) const GRPC_STATUS: &str = "grpc-status";

/// The processor's side of the stream.
pub(super) enum Incoming {
    /// The gRPC call has not begun. Holds the channel of messages that becomes its request body.
    Unsent(mpsc::UnboundedReceiver<Bytes>),
    /// The open stream from the processor, and the received bytes that belong to later messages.
    Open(ResponseBody, Bytes),
    /// The processor has ended the stream with status 0, and is sent nothing more.
    Ended,
}

impl Incoming {
    /// Reads and decodes the processor's next message. `None` if it has ended the stream without an
    /// error.
    pub(super) async fn next_answer(
        &mut self,
        memory: &MemoryBudget,
    ) -> Result<Option<ProcessingResponse>, Stop> {
        let Some(message) = self.next_message(memory).await? else {
            return Ok(None);
        };
        proto::unary::decode(message)
            .map(Some)
            .ok_or(Stop::Failed(ProcessorError::Unreadable))
    }

    /// Reads the processor's next gRPC message, including its prefix.
    async fn next_message(&mut self, memory: &MemoryBudget) -> Result<Option<Bytes>, Stop> {
        let Self::Open(body, unread) = self else {
            return Ok(None);
        };

        let mut reserved = memory.reserve(0).ok_or_else(no_memory)?;

        // Trailers end the stream properly only here, between two messages.
        while unread.is_empty() {
            match next_frame(body).await?.into_data() {
                Ok(data) => *unread = data,
                Err(last_frame) => {
                    check_status(last_frame.trailers_ref().unwrap_or(&HeaderMap::new()))?;
                    *self = Self::Ended;
                    return Ok(None);
                }
            }
        }

        let mut message = Vec::new();
        fill(&mut message, GrpcPrefix::SIZE, body, unread).await?;

        if let Some(prefix) = GrpcPrefix::decode(&message) {
            let length = GrpcPrefix::SIZE + prefix.length;
            if length > MESSAGE_MAX {
                return Err(Stop::Failed(ProcessorError::LargeAnswer {
                    max_mib: MESSAGE_MAX >> 20,
                }));
            }
            if !reserved.grow_to(length, length) {
                return Err(no_memory());
            }

            message.reserve_exact(prefix.length);
            fill(&mut message, length, body, unread).await?;
        }

        Ok(Some(reserved.hold(message)))
    }
}

/// Extends `message` to `length` bytes, first from `unread` and then from `body`. What is left of
/// the last frame stays in `unread`.
async fn fill(
    message: &mut Vec<u8>,
    length: usize,
    body: &mut ResponseBody,
    unread: &mut Bytes,
) -> Result<(), Stop> {
    while message.len() < length {
        if unread.is_empty() {
            let frame = next_frame(body).await?;
            *unread = frame.into_data().map_err(|_trailers| ended_early())?;
        }

        let taken = unread.len().min(length - message.len());
        message.extend_from_slice(&unread[..taken]);
        unread.advance(taken);
    }

    Ok(())
}

/// Reads data or trailers. A gRPC stream that ends without trailers is incomplete.
async fn next_frame(body: &mut ResponseBody) -> Result<Frame<Bytes>, Stop> {
    match body.frame().await {
        Some(frame) => frame.map_err(broken_off),
        None => Err(ended_early()),
    }
}

pub(super) fn check_status(trailers: &HeaderMap) -> Result<(), Stop> {
    match grpc_status(trailers) {
        Some(0) => Ok(()),
        Some(status) => Err(Stop::Failed(ProcessorError::GrpcStatus { status })),
        None => Err(Stop::Failed(ProcessorError::NoGrpcStatus)),
    }
}

fn grpc_status(trailers: &HeaderMap) -> Option<u32> {
    trailers.get(GRPC_STATUS)?.to_str().ok()?.parse().ok()
}

fn broken_off(error: ResponseError) -> Stop {
    Stop::Failed(ProcessorError::BrokenStream(error))
}

fn ended_early() -> Stop {
    Stop::Failed(ProcessorError::ShortStream)
}

fn no_memory() -> Stop {
    Stop::Unread(BodyFault::NoMemory.into())
}
