//! Sheds requests for an overloaded service. The check runs before the route's limits, so that a
//! shed request is not charged to them. On a route with a cache it runs before each fetch instead,
//! because a cache hit puts no load on the service. A queue runs the check before each delivery.

use super::{choice, identify::Identification};
use crate::request::{
    features::{
        cache,
        overload::{OverloadHooks, decide},
        queueing,
    },
    rejection::Rejection,
    state::head::{CheckedRequest, KeyInputs},
};
use http::request::Parts;
use live::snapshot::{LiveDestination, LiveRoute};

/// Refuses a request if its service is overloaded. `chosen` is `None` if the route does not
/// forward.
#[inline(always)]
pub(crate) fn check(
    chosen: Option<&LiveDestination>,
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    caller: &Identification,
    parts: &Parts,
    hooks: &mut impl OverloadHooks,
) -> Result<(), Rejection> {
    let Some(chosen) = chosen else {
        return Ok(());
    };
    if chosen.service.service.overload.is_none() || caller.is_refused() {
        return Ok(());
    }

    let is_checked_later = choice::defers_checks(live)
        || cache::takes(live, &parts.method)
        || queueing::enqueue_settings(live, &parts.headers).is_some();
    if is_checked_later {
        return Ok(());
    }

    let keys = checked.key_inputs(&parts.headers, &live.route, caller.identity());
    decide(&chosen.service, &keys, hooks)
}

/// Sheds a request that has failed over to this service.
pub(crate) fn check_fallback(
    to: &LiveDestination,
    request: &KeyInputs<'_>,
    hooks: &mut impl OverloadHooks,
) -> Result<(), Rejection> {
    if to.service.service.overload.is_none() {
        return Ok(());
    }
    decide(&to.service, request, hooks)
}
