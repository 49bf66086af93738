//! Decides whether a failed request may be sent again, so that it never takes effect twice.
//!
//! The service's retry budget (`actors/src/service/retry_budget.rs`) also limits retries.

use crate::request::state::{
    attempts::failure::AttemptFailure,
    upstream_request::{AttemptBody, UpstreamRequest},
};
use http::Method;
use outbound::{request_body::UploadBody, upstream::ExchangeError};

impl UpstreamRequest {
    /// Whether the request can be sent again after this failure: no endpoint can have acted on it,
    /// or acting twice is the same as once. Takes back a body that was never sent.
    pub(super) fn can_resend_after(&mut self, failure: &mut AttemptFailure) -> bool {
        match failure {
            AttemptFailure::Connect(_) => true,
            // Nothing was sent, and the failure carries the unread body.
            AttemptFailure::Exchange(ExchangeError::Unsent(upload)) => match &mut self.body {
                AttemptBody::Empty => true,
                AttemptBody::Once(slot) => {
                    *slot = Some(std::mem::replace(upload, UploadBody::Empty));
                    true
                }
                AttemptBody::Replayable(kept) => kept.is_complete(),
            },
            AttemptFailure::Exchange(ExchangeError::Unprocessed) => self.has_whole_body(),
            AttemptFailure::Exchange(_) | AttemptFailure::Ambiguous | AttemptFailure::FirstByte => {
                self.is_repeatable()
            }
            AttemptFailure::Deadline { .. }
            | AttemptFailure::CallerDeadline
            | AttemptFailure::UpgradeOverH2 => false,
        }
    }

    /// Whether acting twice on the request is the same as once (RFC 9110, section 9.2.2).
    pub(crate) fn tolerates_repeats(&self) -> bool {
        self.is_idempotent
            || matches!(
                self.method,
                Method::GET | Method::HEAD | Method::OPTIONS | Method::PUT | Method::DELETE
            )
    }

    /// Whether the request is idempotent and all of its body is still kept.
    pub(super) fn is_repeatable(&self) -> bool {
        self.tolerates_repeats() && self.has_whole_body()
    }

    fn has_whole_body(&self) -> bool {
        match &self.body {
            AttemptBody::Empty => true,
            AttemptBody::Once(_) => false,
            AttemptBody::Replayable(kept) => kept.is_complete(),
        }
    }
}
