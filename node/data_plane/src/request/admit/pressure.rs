//! Sheds requests when the node itself is overloaded. `node/live/src/pressure.rs` decides how many
//! are refused.

use super::identify::Identification;
use crate::request::{
    features::overload::{OverloadHooks, importance},
    rejection::Rejection,
    state::head::CheckedRequest,
};
use http::request::Parts;
use live::snapshot::LiveRoute;

/// Refuses a request if the node is overloaded. This comes after the authentication that needs no
/// waiting, because the caller's plan may decide, and before anything waits or is charged to a
/// limit.
#[inline]
pub(crate) fn check(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    caller: &Identification,
    parts: &Parts,
    hooks: &impl OverloadHooks,
) -> Result<(), Rejection> {
    hooks.check_pressure(|| {
        importance::importance(&checked.key_inputs(&parts.headers, &live.route, caller.identity()))
    })
}
