//! Shows a caller its own limits, for `/ratelimit/status` and the page of an account.

use crate::request::{
    environment::RequestEnvironment,
    features::conditions::KnownCaller,
    state::{
        context::RequestContext,
        head::{CheckedRequest, KeyInputs},
        response_body::ResponseBody,
    },
    values::{caller::Caller, caller_values},
};
use actors::{
    credentials::identity::Identity,
    limiter::{KeyHash, LimitCheck},
};
use bytes::Bytes;
use cluster::stable_hash;
use config::{Expression, HostPattern, KeyPart, LimitMode, LimitScope};
use http::{HeaderValue, Method, Response, header, request::Parts};
use live::snapshot::{LiveLimit, LiveRoute, Snapshot};
use membership::limit_usage::KeyUsageReport;
use protocol::field_values::seconds_rounded_up;
use serde_json::{Value, json};
use std::{
    collections::HashSet,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

/// A limit that counts a caller, with what this node knows of the caller's use.
pub(crate) struct CallerLimit {
    name: String,
    /// The rate of the limit as text, such as `100/s`.
    allows: String,
    /// The key under which the limit counts this caller.
    key: KeyHash,
    /// The time until the caller has its full allowance again.
    reset: Duration,
    usage: KeyUsageReport,
}

impl CallerLimit {
    /// Returns the caller's use of one limit. `None` where the limit is for other plans, is in
    /// shadow mode, or counts by a part of a route's path.
    fn new(
        environment: &RequestEnvironment,
        limited: &LiveLimit,
        keys: &KeyInputs<'_>,
        now: Instant,
    ) -> Option<Self> {
        let limit = &limited.limit;
        let is_for_other_plan = limit.plan.is_some() && keys.limited_plan() != limit.plan;
        let counts_by_path = limit
            .key
            .iter()
            .any(|part| matches!(part, KeyPart::Path(_)));
        if is_for_other_plan || limit.mode == LimitMode::Shadow || counts_by_path {
            return None;
        }

        let key = keys.limit_key(limited)?;
        let (remaining, reset) = if limit.concurrent.is_some() {
            let held = environment.limiter.slot_usage(&limited.policy, key).held;
            (limit.burst.saturating_sub(held.into()), Duration::ZERO)
        } else {
            let check = LimitCheck {
                policy: &limited.policy,
                key,
                cost: 1,
            };
            let decision = environment.limiter.peek(&[check], now);
            let verdict = decision.verdicts().next()?;
            (verdict.remaining(), verdict.reset())
        };

        let owner = if limit.scope == LimitScope::Cluster {
            environment.pages.limit_usage.key_owner(limited, key, now)
        } else {
            None
        };
        let usage = KeyUsageReport {
            is_quota: limit.quota.is_some(),
            burst: limited.policy.burst(),
            remaining,
            owner,
        };

        Some(Self {
            name: limit.name.to_string(),
            allows: limit.rate_text(),
            key,
            reset,
            usage,
        })
    }

    /// Builds the limit's entry of the status page. For a cluster-wide limit, it asks the node that
    /// owns the key, which knows the caller's use on all nodes.
    async fn into_status(self, environment: &RequestEnvironment) -> Value {
        let burst = self.usage.burst;
        let usage = environment
            .pages
            .limit_usage
            .add_owner_usage(self.usage)
            .await;
        let left = usage.remaining.min(burst);
        let reset_s = if left == burst {
            0
        } else {
            seconds_rounded_up(self.reset)
        };

        json!({
            "name": self.name,
            "allows": self.allows,
            "limit": burst,
            "used": burst - left,
            "left": left,
            "reset_s": reset_s,
        })
    }
}

/// Returns the limits that count a caller on the routes that it may use. The names and rates of
/// other limits may be those of other tenants.
pub(crate) fn caller_limits(
    caller: &Caller<'_>,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    context: &RequestContext,
) -> Vec<CallerLimit> {
    let environment = context.environment();
    let now = environment.world.now();
    let mut seen = HashSet::new();
    let mut found = Vec::new();

    let client_ip = checked.origin.client_ip;
    let listener = &context.connection.settings.listener.name;
    for live in selected_routes(&context.snapshot, caller, client_ip) {
        let (route, identity) = (&*live.route, Some(caller.identity));
        let matcher = &route.matcher;
        let is_route_of_page = matcher.host.covers(checked.head.host())
            && (matcher.listeners.is_empty() || matcher.listeners.contains(listener));
        let keys = checked.key_inputs(&parts.headers, route, identity);

        for limited in live.all_limits() {
            // A count that callers share shows what others do. So there must be no doubt that this
            // caller is among them, at the host at which it asks.
            let is_shared = !limited.limit.key.iter().any(names_caller);
            let host = match &matcher.host {
                _ if is_shared => Some(checked.head.host()),
                HostPattern::Exact(host) => Some(&**host),
                _ => None,
            };
            let known = KnownCaller {
                route,
                identity,
                client_ip,
                host,
            };
            let is_met = |condition: &Arc<Expression>| {
                let is_doubtful = is_shared && condition.reads_identity();
                known.meets(condition).unwrap_or(!is_doubtful)
            };

            if (is_route_of_page || !is_shared)
                && route
                    .conditions()
                    .iter()
                    .chain(&limited.limit.when)
                    .all(is_met)
                && seen.insert(limited.limit.name.clone())
            {
                found.extend(CallerLimit::new(environment, limited, &keys, now));
            }
        }
    }

    found
}

/// Returns the routes and operations that a caller's credential and address can select.
fn selected_routes<'s>(
    snapshot: &'s Snapshot,
    caller: &Caller<'_>,
    client_ip: IpAddr,
) -> Vec<&'s Arc<LiveRoute>> {
    let is_reachable = |live: &&Arc<LiveRoute>| live.route.networks.admit(client_ip);
    let routes = snapshot.routes.iter();
    let with_versions = routes.flat_map(|live| [live].into_iter().chain(&live.versions));

    let mut selected = Vec::new();
    for live in with_versions.filter(is_reachable) {
        let route = &live.route;
        let operations = route.body_operations();

        // The operation of a body or an identity is chosen only for a caller that its route admits.
        if operations.is_some() && !caller.may_use(route) {
            continue;
        }

        if let Some(operations) = operations
            && let Some(value) = operations.by.identity()
        {
            let name = caller_values::single(value, Some(caller.identity), route).ok();
            let position = name.and_then(|name| operations.position(Some(&name)));
            selected.extend(position.map(|position| &live.operations[position]));
        } else {
            selected.extend([live].into_iter().chain(&live.operations));
        }
    }

    selected.retain(|live| is_reachable(live) && caller.may_use(&live.route));
    selected
}

fn names_caller(part: &KeyPart) -> bool {
    matches!(
        part,
        KeyPart::Client | KeyPart::ApiKey | KeyPart::Claim(_) | KeyPart::ClientIp
    )
}

/// Builds the page `/ratelimit/status`: what a caller has left of each limit that counts it.
pub(crate) async fn limits(
    environment: &RequestEnvironment,
    found: Vec<CallerLimit>,
    identity: &Identity,
) -> Bytes {
    let now = environment.world.now();
    let pages = &environment.pages.limit_status_cache;

    // Two applications may have a user in common.
    let client = stable_hash(&[identity.client.name.as_bytes()]);
    let of_limits = found.iter().map(|limit| limit.key.parts().0);
    let key_hashes = of_limits.chain([client]).collect();
    let cache_key = (identity.credential.clone(), key_hashes);
    if let Some(page) = pages.get(&cache_key, now) {
        return page;
    }

    let mut limits = Vec::with_capacity(found.len());
    for limit in found {
        limits.push(limit.into_status(environment).await);
    }

    let status = json!({ "client": identity.client.name, "limits": limits });
    let page = Bytes::from(format!("{status:#}\n"));
    pages.insert(cache_key, page.clone(), now);

    page
}

/// Builds a 200 response for a page that shoal serves itself.
pub(crate) fn page_response(
    body: Bytes,
    content_type: &'static str,
    method: &Method,
) -> Response<ResponseBody> {
    let length = body.len();

    // The HTTP/1 server drops the body of a response to `HEAD`, but the HTTP/2 server does not.
    let body = if method == Method::HEAD {
        Bytes::new()
    } else {
        body
    };
    let mut response = Response::new(ResponseBody::whole(body));

    let headers = response.headers_mut();
    headers.insert(header::CONTENT_LENGTH, length.into());
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));

    response
}
