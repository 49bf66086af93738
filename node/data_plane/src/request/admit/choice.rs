//! Chooses the service for a request, when it is admitted and after each failure.
//! `actors::service::choice` decides; this module gives it the facts, and applies the checks that
//! depend on the service.
//!
//! The route's own services, among which it splits its traffic, are its sides. Its fallbacks get a
//! request when the side that it belongs to is unusable or has failed.

use super::{
    identify::{self, Identification},
    sent_path,
};
use crate::request::{
    features::{cache, conditions, mcp},
    rejection::Rejection,
    send::endpoint_cookie,
    state::{
        context::is_grpc,
        facts::{ChoiceHooks, RequestFacts},
        head::{Arrival, CheckedRequest},
    },
};
use actors::{
    credentials::identity::Identity,
    service::choice::{Destinations, Obstacle, Start, choose},
};
use config::Fallback;
use http::request::Parts;
use live::snapshot::{LiveAction, LiveDestination, LiveFallback, LiveRoute, LiveService};
use smallvec::SmallVec;
use std::{sync::Arc, time::Instant};

/// A request extension with the services that were passed over. They are counted when the request
/// is sent.
#[derive(Clone, Default)]
pub struct SkippedServices(pub Vec<(Arc<LiveService>, Obstacle)>);

/// A destination, and the route whose settings apply there. Each fallback has its own variant of
/// the route.
#[derive(Clone, Copy)]
pub(crate) struct Chosen<'a> {
    pub(crate) route: &'a LiveRoute,
    pub(crate) destination: &'a LiveDestination,
}

impl<'a> Chosen<'a> {
    /// Lists the route's own services, which are the sides of its traffic split.
    fn sides_of(route: &'a LiveRoute) -> impl Iterator<Item = Self> {
        route
            .sides()
            .iter()
            .map(move |destination| Self { route, destination })
    }

    fn from_fallback(fallback: &'a LiveFallback) -> Self {
        Self {
            route: &fallback.route,
            destination: &fallback.route.sides()[0],
        }
    }
}

/// How a request has failed at a service.
#[derive(Clone, Copy)]
pub(crate) enum Failed {
    Status(u16),
    /// A request that is not idempotent has ended with this status, and may have been carried out.
    Write(u16),
    Timeout,
    WithoutResponse,
}

impl Failed {
    /// Whether `fallback` is configured to take over after this kind of failure.
    pub(crate) fn leads_to(self, fallback: &Fallback) -> bool {
        match self {
            Self::Status(status) => fallback.follows(status),
            Self::Write(status) => fallback.follows_write(status),
            Self::Timeout => fallback.after_timeout,
            Self::WithoutResponse => true,
        }
    }
}

/// Returns the destination that gets the request first. `None` if the route does not forward. If
/// the destination is a fallback, `live` is replaced by the fallback's variant of the route, and
/// `caller` becomes a refusal if the request fails the checks of that variant.
#[inline(always)]
pub(crate) fn first<'a>(
    live: &mut &'a LiveRoute,
    checked: &mut CheckedRequest<'_>,
    caller: &mut Identification,
    parts: &mut Parts,
    arrival: &Arrival<'_, '_>,
    hooks: &mut impl ChoiceHooks,
) -> Option<&'a LiveDestination> {
    if !live.has_choice {
        return live.sides().first();
    }

    let chosen = among_several(live, checked, caller, parts, arrival, hooks)?;
    *live = chosen.route;
    Some(chosen.destination)
}

#[inline(never)]
fn among_several<'a>(
    live: &'a LiveRoute,
    checked: &mut CheckedRequest<'_>,
    caller: &mut Identification,
    parts: &mut Parts,
    arrival: &Arrival<'_, '_>,
    hooks: &mut impl ChoiceHooks,
) -> Option<Chosen<'a>> {
    let LiveAction::Forward(forward) = &live.action else {
        return None;
    };

    // A request that the cache takes starts at no fallback, because the cache stores only what the
    // route's own service answers.
    let may_use_fallbacks =
        may_fail_over(checked, parts) && !cache::takes(live, &parts.method) && !caller.is_refused();
    let candidates = Candidates::new(live, |_| may_use_fallbacks, hooks);

    // An MCP session, or a connection that the caller has authenticated, as with NTLM, ties the
    // request to one service.
    let held = match mcp::session(live, &parts.headers, hooks) {
        Ok(Some(session)) => Some(session.side),
        Ok(None) | Err(_) => candidates.with_own_connection(hooks),
    };

    let start = if let Some(held) = held {
        Start::Held(held)
    } else if candidates.sides == 1 {
        Start::Side(0)
    } else if let Some(side) = endpoint_cookie::side(forward, &parts.headers) {
        Start::Side(side)
    } else {
        let keys = checked.key_inputs(&parts.headers, &live.route, caller.identity());
        Start::Number(keys.split_number(forward.sticky.as_deref(), || hooks.random_u64()))
    };

    let chosen = candidates.choose(start, parts);
    if chosen.route.is_fallback
        && let Err(why) = recheck_for_fallback(
            chosen.route,
            checked,
            caller.identity(),
            parts,
            arrival,
            hooks,
        )
    {
        *caller = Identification::Decided(Err(why));
    }

    Some(chosen)
}

/// Chooses again for a request that was to go to `present`, or that has failed there. With
/// `has_to_leave`, the request counts as failed at `present` even if that service looks healthy.
/// `None` if the request stays at `present`.
pub(crate) fn next<'a>(
    present: Chosen<'a>,
    failed: Failed,
    has_to_leave: bool,
    parts: &mut Parts,
    hooks: &impl ChoiceHooks,
) -> Option<Chosen<'a>> {
    let Chosen { route, destination } = present;
    // Without a fallback there is nowhere else to go.
    route.fallback.as_ref()?;

    let side = route
        .sides()
        .iter()
        .position(|side| std::ptr::eq(side, destination))?;
    let start = if has_to_leave {
        Start::Failed
    } else if hooks.has_own_connection_to(&destination.service) {
        Start::Held(side)
    } else {
        Start::Side(side)
    };

    let candidates = Candidates::new(route, |fallback| failed.leads_to(fallback), hooks);
    let chosen = candidates.choose(start, parts);
    let stays = std::ptr::eq(chosen.destination, destination);
    (!stays).then_some(chosen)
}

/// Finds a service among those of a route and its fallbacks.
pub(crate) fn destination_of<'a>(
    live: &'a LiveRoute,
    service: &Arc<LiveService>,
) -> Option<Chosen<'a>> {
    Chosen::sides_of(live)
        .chain(live.fallbacks().map(Chosen::from_fallback))
        .find(|chosen| Arc::ptr_eq(&chosen.destination.service, service))
}

/// Whether load shedding and the checks of the body wait until the request is sent. They do at a
/// fallback that has a further fallback, because a refusal at that point can still lead to the next
/// one.
pub(crate) fn defers_checks(live: &LiveRoute) -> bool {
    live.is_fallback && live.fallback.is_some()
}

/// gRPC calls and upgrades get no fallback, because their body may never end.
pub(crate) fn may_fail_over(checked: &CheckedRequest<'_>, parts: &Parts) -> bool {
    checked.head.upgrade.is_none() && !is_grpc(parts.version, &parts.method, &parts.headers)
}

/// Repeats the checks whose result depends on the method and the path that the service gets.
pub(crate) fn recheck_for_fallback(
    live: &LiveRoute,
    checked: &mut CheckedRequest<'_>,
    identity: Option<&Identity>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
    hooks: &impl RequestFacts,
) -> Result<(), Rejection> {
    identify::check_served_method(live, identity, parts, checked, hooks)?;

    let readings_before = path_readings(checked).cloned();
    sent_path::check(live, checked, parts, arrival)?;

    // The route's conditions have been evaluated only for the earlier readings of the path.
    let has_other_readings = path_readings(checked) != readings_before.as_ref();
    if has_other_readings && !conditions::hold(live, checked, parts, identity, hooks) {
        return Err(Rejection::Condition);
    }

    Ok(())
}

/// Returns the ways in which an endpoint may interpret a path that is passed on as it was sent.
fn path_readings<'c>(checked: &'c CheckedRequest<'_>) -> Option<&'c Vec<String>> {
    checked.sent_path.as_ref().map(|sent| &sent.readings)
}

/// The destinations that may get a request: the route's own services, and then its fallbacks.
struct Candidates<'a> {
    all: SmallVec<Chosen<'a>, 8>,
    /// How many of `all` are the route's own.
    sides: usize,
    /// The time at which the health of the services is read. `None` if all count as usable.
    now: Option<Instant>,
}

impl<'a> Candidates<'a> {
    fn new(
        live: &'a LiveRoute,
        takes_request: impl Fn(&Fallback) -> bool,
        hooks: &impl ChoiceHooks,
    ) -> Self {
        let mut all: SmallVec<_, _> = Chosen::sides_of(live).collect();
        let sides = all.len();
        let fallbacks = live
            .fallbacks()
            .filter(|fallback| takes_request(&fallback.config));
        all.extend(fallbacks.map(Chosen::from_fallback));

        let now = if all.len() > sides {
            hooks.time_for_health()
        } else {
            None
        };
        Self { all, sides, now }
    }

    /// Returns the index of the first candidate to which the caller has a connection of its own.
    fn with_own_connection(&self, hooks: &impl ChoiceHooks) -> Option<usize> {
        self.all
            .iter()
            .position(|candidate| hooks.has_own_connection_to(&candidate.destination.service))
    }

    /// Chooses a candidate, and notes in `parts` those that are passed over.
    fn choose(&self, start: Start, parts: &mut Parts) -> Chosen<'a> {
        let choice = choose(self, start);
        for (index, obstacle) in choice.skipped {
            let service = self.all[index].destination.service.clone();
            let SkippedServices(skipped) = parts.extensions.get_or_insert_default();
            skipped.push((service, obstacle));
        }

        self.all[choice.destination]
    }
}

impl Destinations for Candidates<'_> {
    fn sides(&self) -> usize {
        self.sides
    }

    fn count(&self) -> usize {
        self.all.len()
    }

    fn weight_up_to(&self, side: usize) -> u64 {
        self.all[side].destination.upto
    }

    fn obstacle(&self, destination: usize) -> Option<Obstacle> {
        self.all[destination].destination.obstacle(self.now?)
    }
}
