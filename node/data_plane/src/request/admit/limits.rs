//! Checks a request against its route's IP address rules, rate limits and quotas.

mod remote_decision;

pub(super) use remote_decision::LimitDeciders;

use super::{
    hooks::LimitHooks,
    identify::{Identification, MatchedRequest},
};
use crate::request::{
    features::conditions,
    rejection::Rejection,
    state::{
        facts::RequestFacts,
        head::{CheckedRequest, KeyInputs},
        limit_result::LimitResult,
    },
};
use actors::{
    credentials::identity::Identity,
    limiter::{Decision, LimitCheck},
};
use config::{MissingKeyPolicy, NetworkRules};
use http::request::Parts;
use live::snapshot::LiveRoute;
use smallvec::SmallVec;
use std::net::IpAddr;

/// Checks a caller's address against network rules. `deny` takes precedence; an empty `allow`
/// allows all addresses.
#[inline(always)]
pub(crate) fn check_network(networks: &NetworkRules, client: IpAddr) -> Result<(), Rejection> {
    if networks.admit(client) {
        Ok(())
    } else {
        Err(Rejection::NetworkDenied)
    }
}

/// Charges the request to the limits of its route, unless another node or Redis has to decide one
/// of them. A request without a valid credential is still charged to the limits that do not count
/// by client or key, so guessing keys is limited, too.
#[inline(always)]
pub(crate) fn take<'a>(
    live: &'a LiveRoute,
    checked: &CheckedRequest<'_>,
    caller: &Identification,
    parts: &Parts,
    hooks: &mut impl LimitHooks,
) -> Result<LimitResult<'a>, Rejection> {
    if live.limits.is_empty() {
        return Ok(LimitResult::none(live));
    }

    let keys = checked.key_inputs(&parts.headers, &live.route, caller.identity());
    let is_identified = !caller.is_refused();
    check_limits(live, &keys, is_identified, |checks| {
        hooks.take_from_limits(checks)
    })
    .inspect_err(|why| hooks.limit_refused(why, &keys))
}

/// Refuses a request whose caller is not known yet, if it is beyond a limit already. Charges no
/// limit.
pub(crate) fn peek(
    request: MatchedRequest<'_>,
    parts: &Parts,
    hooks: &mut (impl RequestFacts + LimitHooks),
) -> Result<(), Rejection> {
    let live = request.live_route;
    let exempt = conditions::maybe_exempt(live, request.checked, parts, hooks);
    let keys = KeyInputs {
        exempt: &exempt,
        ..request
            .checked
            .key_inputs(&parts.headers, &live.route, None)
    };

    let is_identified = false;
    let peeked = check_limits(live, &keys, is_identified, |checks| {
        peek_limits(live, checks, hooks)
    });
    if let Err(why) = peeked {
        hooks.limit_refused(&why, &keys);
        return Err(why);
    }

    Ok(())
}

fn peek_limits(
    live: &LiveRoute,
    checks: &[LimitCheck<'_>],
    hooks: &impl LimitHooks,
) -> Option<Decision> {
    if !live.has_body_operations {
        return hooks.peek_limits(checks);
    }

    // The body names the operation and has not been read yet. The operation may cost less than its
    // route, so the lowest cost is assumed.
    let cheapest: SmallVec<_, 4> = checks
        .iter()
        .map(|check| LimitCheck { cost: 1, ..*check })
        .collect();
    hooks.peek_limits(&cheapest)
}

/// Waits for other nodes and Redis to decide the rate limits that [`take`] could not decide
/// locally.
pub(crate) async fn take_remotely(
    limits: &mut LimitResult<'_>,
    checked: &CheckedRequest<'_>,
    identity: Option<&Identity>,
    parts: &Parts,
    hooks: &mut impl LimitHooks,
) -> Result<(), Rejection> {
    let taken = hooks.take_remotely(limits).await;
    if let Err(why) = &taken {
        let keys = checked.key_inputs(&parts.headers, &limits.live.route, identity);
        hooks.limit_refused(why, &keys);
    }

    taken
}

/// Calls `take` to check a request against all applicable limits of its route. Either all limits
/// admit the request, or it is refused and none counts it. Limits by client or API key do not apply
/// to a caller that is not identified. `take` returns `None` if another node or Redis has to
/// decide, and the result then holds the keys for [`take_remotely`].
fn check_limits<'a>(
    live: &'a LiveRoute,
    keys: &KeyInputs<'_>,
    is_identified: bool,
    take: impl FnOnce(&[LimitCheck<'_>]) -> Option<Decision>,
) -> Result<LimitResult<'a>, Rejection> {
    let mut result = LimitResult::none(live);
    let mut checks = SmallVec::<LimitCheck<'_>, 4>::new();
    for (index, limited) in live.limits.iter().enumerate() {
        let mut hasher = limited.policy.key_hasher();
        let has_whole_key = keys.hash(&limited.limit.key, &mut hasher);
        if !keys.is_subject_to(&limited.limit, is_identified) {
            // This limit gets no check, so from here on the index of each check's limit has to be
            // written down.
            start_limit_indexes(&mut result, index);
            continue;
        }

        let check = |key| LimitCheck {
            policy: &limited.policy,
            key,
            cost: live.cost_in_advance(index),
        };

        // The key is incomplete if the request has no single value for one of its parts, as when a
        // header is missing or repeated.
        if !has_whole_key {
            match limited.limit.missing {
                MissingKeyPolicy::Skip => {
                    // Repeating a header must not evade the limit, so each of its values is
                    // charged. A missing header gives no keys.
                    let several = keys
                        .keys_of_repeated_values(limited)
                        .ok_or(Rejection::LimitKey)?;
                    start_limit_indexes(&mut result, index).extend(several.iter().map(|_| index));
                    checks.extend(several.into_iter().map(check));
                    continue;
                }
                MissingKeyPolicy::Refuse => return Err(Rejection::LimitKey),
                MissingKeyPolicy::Share => {}
            }
        }

        if let Some(indexes) = &mut result.checked_limits {
            indexes.push(index);
        }
        checks.push(check(hasher.finish()));
    }

    if checks.is_empty() {
        return Ok(result);
    }

    let Some(decision) = take(&checks) else {
        result.undecided_keys = checks.iter().map(|check| check.key).collect();
        return Ok(result);
    };
    let granted = decision.is_granted();
    result.decision = Some(Box::new(decision));

    if granted {
        Ok(result)
    } else {
        Err(Rejection::Limited(result.refusal()))
    }
}

/// Returns the list that has, for each check, the index of its limit. While every limit has exactly
/// one check, the list would be `0, 1, 2, …`, and is not allocated. So the first call, made for the
/// limit at `index`, fills in all limits before it. If the second of three limits does not apply,
/// the list ends up as `0, 2`; if it is charged for two values of a header, as `0, 1, 1, 2`.
#[inline(always)]
fn start_limit_indexes<'r>(result: &'r mut LimitResult<'_>, index: usize) -> &'r mut Vec<usize> {
    result
        .checked_limits
        .get_or_insert_with(|| (0..index).collect())
}
