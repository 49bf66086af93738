//! Takes a slot in each concurrency limit of a route. The request holds the slots until its response or its tunnel has ended.

use super::identify::Identification;
use crate::{
    live::snapshot::{LiveLimit, LiveRoute},
    request::{
        AdmitHooks, CheckedRequest, KeyInputs,
        rejection::{LimitRejection, Rejection},
    },
};
use actors::limiter::{KeyHash, LimitCheck, Place};
use http::request::Parts;
use smallvec::SmallVec;
use std::time::Duration;

/// The `Retry-After` of a concurrency limit. It is not known when a request will end, so callers are told the shortest time that
/// `Retry-After` can express.
pub const PLACE_RETRY_AFTER: Duration = Duration::from_secs(1);

/// The slots that one request holds in concurrency limits. Dropping them gives them back.
#[derive(Default)]
pub(crate) struct HeldPlaces(Option<Box<SmallVec<[HeldPlace; 2]>>>);

struct HeldPlace {
    /// The index of the limit among the route's concurrency limits.
    limit_index: usize,
    key: KeyHash,
    _place: Place,
}

/// The decision of a concurrency limit about a request.
pub enum PlaceVerdict {
    Taken(Place),
    /// A slot of the concurrency limit is free, but is not taken because the request is only simulated, as by `shoal explain`.
    Free,
    Full,
}

/// Takes a slot in each concurrency limit of the route. This runs before the route's other limits, so that a request refused here is not
/// charged to them. A caller that is refused anyway takes no slot.
#[inline]
pub(in crate::request) fn take(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    caller: &Identification,
    parts: &Parts,
    hooks: &mut impl AdmitHooks,
) -> Result<HeldPlaces, Rejection> {
    if live.concurrent_limits.is_empty() || caller.is_refused() {
        return Ok(HeldPlaces(None));
    }
    let keys = checked.key_inputs(&parts.headers, &live.route, caller.identity());
    take_all(&live.concurrent_limits, &keys, hooks).inspect_err(|why| hooks.limit_refused(why, &keys))
}

fn take_all(limits: &[LiveLimit], keys: &KeyInputs<'_>, hooks: &mut impl AdmitHooks) -> Result<HeldPlaces, Rejection> {
    let mut held = SmallVec::new();
    for (limit_index, limited) in limits.iter().enumerate() {
        for key in keys.counted_keys(limited)? {
            match hooks.take_place(&LimitCheck { policy: &limited.policy, key, cost: 1 }) {
                PlaceVerdict::Taken(place) => held.push(HeldPlace { limit_index, key, _place: place }),
                PlaceVerdict::Full if !limited.policy.is_shadow() => {
                    let policy = limited.limit.name.clone();
                    return Err(Rejection::Limited(LimitRejection {
                        policy,
                        retry_after: PLACE_RETRY_AFTER,
                        fields: None,
                        is_concurrent: true,
                    }));
                }
                PlaceVerdict::Full | PlaceVerdict::Free => {}
            }
        }
    }
    Ok(HeldPlaces(Some(Box::new(held))))
}

impl HeldPlaces {
    /// Counts the request as granted by its concurrency limits, now that no later step has refused it, and moves the held slots out of
    /// `self`.
    #[inline]
    pub(in crate::request) fn confirm(&mut self, live: &LiveRoute) -> Self {
        if let Some(places) = &self.0 {
            for held in places.iter() {
                live.concurrent_limits[held.limit_index].policy.count_decision(held.key, true);
            }
        }
        std::mem::take(self)
    }
}
