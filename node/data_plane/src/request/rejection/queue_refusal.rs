//! Rejections for requests that a queue has not confirmed as stored, and for requests to the status
//! URL of a queued request.

use super::{
    Rejection,
    kinds::{GrpcCode, RejectionKind},
};
use config::ErrorCode;
use http::StatusCode;
use queues::QueueRefusal;
use std::time::Duration;

pub(super) const RETRY_AFTER: Duration = Duration::from_secs(5);

pub(super) fn kind(why: QueueRefusal) -> RejectionKind {
    match why {
        QueueRefusal::TooLarge => Rejection::BodyTooLarge.shape(),
        QueueRefusal::IdTaken => RejectionKind::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            ErrorCode::IdempotencyKeyReused,
            "idempotency key already used for a different request",
            GrpcCode::AlreadyExists,
        ),
        QueueRefusal::Full => RejectionKind::new(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::QueueFull,
            "queue is full",
            GrpcCode::ResourceExhausted,
        ),
        QueueRefusal::Unavailable => RejectionKind::new(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::QueueUnavailable,
            "cannot write to queue",
            GrpcCode::Unavailable,
        ),
        QueueRefusal::Unconfirmed => RejectionKind::new(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::QueueUnconfirmed,
            "request not confirmed by the queue",
            GrpcCode::Unavailable,
        ),
        QueueRefusal::UnknownTicket => RejectionKind::new(
            StatusCode::NOT_FOUND,
            ErrorCode::UnknownStatusUrl,
            "queued request not found",
            GrpcCode::NotFound,
        ),
        QueueRefusal::StateUnavailable => RejectionKind::new(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::QueueStatusUnavailable,
            "request status unavailable",
            GrpcCode::Unavailable,
        ),
    }
}

pub(super) fn detail(why: QueueRefusal) -> &'static str {
    match why {
        QueueRefusal::TooLarge => "the request exceeds the queue's maximum message size",
        QueueRefusal::IdTaken => {
            "this idempotency key was already used for a request with a different method, path, \
             query or body; retry with a new key"
        }
        QueueRefusal::Full | QueueRefusal::Unavailable => {
            "the request was not queued; retry after the delay in Retry-After"
        }
        QueueRefusal::Unconfirmed => {
            "the request may have been queued; retry with the same Idempotency-Key after the \
             delay in Retry-After"
        }
        QueueRefusal::UnknownTicket => {
            "this status URL does not exist, has expired, or belongs to another caller"
        }
        QueueRefusal::StateUnavailable => "retry after the delay in the Retry-After header",
    }
}
