//! Sends a prepared request to the endpoints of a service. No caller has to be waiting for it, so
//! cache fetches, copies for mirrors and deliveries from queues use this module too.

pub mod endpoint_cookie;
pub(super) mod forward;
pub(super) mod later_span;
pub(super) mod outgoing;
pub(crate) mod relay;
pub mod token_exchange;
pub(super) mod tunnel;
pub(super) mod upload;
