//! Builds requests for services, and sends them.

pub(crate) mod caller_tokens;
pub mod delivery;
pub mod endpoint_cookie;
pub(super) mod fallback;
pub(super) mod forward;
mod later_span;
pub(super) mod mirror;
pub(super) mod outgoing;
pub(super) mod prepare;
pub(super) mod stream_usage;
pub(super) mod tunnel;
pub(super) mod upstream_head;
