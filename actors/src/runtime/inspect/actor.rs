//! Requests the internal state of an actor, and waits only briefly.

use super::{ActorInspection, ActorSlot};
use std::{future::poll_fn, task::Poll, time::Duration};

/// How long an actor may take to respond before its last response is used.
pub const INSPECTION_TIMEOUT: Duration = Duration::from_millis(100);

/// The internal state of an actor, if it responds within [`INSPECTION_TIMEOUT`]. Many actors can be
/// asked at the same time.
pub async fn inspect_actor(slot: &ActorSlot) -> ActorInspection {
    if !slot.record().is_waking && !slot.is_occupied() {
        return ActorInspection::Stale(slot.last_response());
    }

    let responses = slot.request_inspection();
    let response = poll_fn(|cx| match slot.response_after(responses, cx.waker()) {
        Some(state) => Poll::Ready(state),
        None => Poll::Pending,
    });

    match tokio::time::timeout(INSPECTION_TIMEOUT, response).await {
        Ok(state) => ActorInspection::Fresh(state),
        Err(_) => ActorInspection::Stale(slot.last_response()),
    }
}
