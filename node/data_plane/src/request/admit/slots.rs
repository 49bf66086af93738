//! Takes a slot in each concurrency limit of a route. The request holds the slots until its
//! response or its tunnel has ended.

use super::{hooks::LimitHooks, identify::Identification};
use crate::request::{
    rejection::{LimitRejection, Rejection},
    state::{
        attempts::held_slots::{HeldSlot, HeldSlots},
        head::{CheckedRequest, KeyInputs},
    },
};
use actors::limiter::{LimitCheck, Slot};
use http::request::Parts;
use live::snapshot::{LiveLimit, LiveRoute};
use smallvec::SmallVec;
use std::time::Duration;

/// The `Retry-After` of a concurrency limit. It is not known when a request will end, so callers
/// are told the shortest time that `Retry-After` can express.
pub const SLOT_RETRY_AFTER: Duration = Duration::from_secs(1);

pub enum SlotVerdict {
    Taken(Slot),
    /// A slot of the concurrency limit is free, but is not taken because the request is only
    /// simulated, as by `shoal explain`.
    Free,
    Full,
}

/// Takes a slot in each concurrency limit of the route. This runs before the route's other limits,
/// so that a request refused here is not charged to them. A caller that is refused anyway takes no
/// slot.
#[inline]
pub(crate) fn take(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    caller: &Identification,
    parts: &Parts,
    hooks: &mut impl LimitHooks,
) -> Result<HeldSlots, Rejection> {
    if live.concurrent_limits.is_empty() || caller.is_refused() {
        return Ok(HeldSlots(None));
    }

    let keys = checked.key_inputs(&parts.headers, &live.route, caller.identity());
    take_all(&live.concurrent_limits, &keys, hooks)
        .inspect_err(|why| hooks.limit_refused(why, &keys))
}

fn take_all(
    limits: &[LiveLimit],
    keys: &KeyInputs<'_>,
    hooks: &mut impl LimitHooks,
) -> Result<HeldSlots, Rejection> {
    let mut held = SmallVec::new();
    for (limit_index, limited) in limits.iter().enumerate() {
        for key in keys.counted_keys(limited)? {
            let check = LimitCheck {
                policy: &limited.policy,
                key,
                cost: 1,
            };
            match hooks.take_slot(&check) {
                SlotVerdict::Taken(slot) => held.push(HeldSlot {
                    limit_index,
                    key,
                    _place: slot,
                }),
                SlotVerdict::Full if !limited.policy.is_shadow() => {
                    let policy = limited.limit.name.clone();
                    return Err(Rejection::Limited(LimitRejection {
                        policy,
                        retry_after: SLOT_RETRY_AFTER,
                        fields: None,
                        is_concurrent: true,
                    }));
                }
                SlotVerdict::Full | SlotVerdict::Free => {}
            }
        }
    }

    Ok(HeldSlots(Some(Box::new(held))))
}
