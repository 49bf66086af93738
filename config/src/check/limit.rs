//! Checks named and inline limits.

use super::{ConfigDefinitions, place};
use crate::{
    KeyPart, Limit, LimitBackend, LimitName, LimitScope, PartitionPolicy, PathPattern, Rate,
    RouteId, StrictMode, StrictScope, TimeZone,
    file::{
        self, ConfigReader,
        limit::{Burst, LimitTable},
    },
    is_identity_header,
    pattern::{is_inline_limit, parse_inline_limit},
    problem::codes,
    source_text::{Span, Spanned},
    spelling::closest_match,
};
use std::{sync::Arc, time::Duration};

/// How long a request waits by default for a strict limit's decision, which the node that owns the
/// key in the region makes: several times the usual round trip.
const WAIT_REGION: Duration = Duration::from_millis(5);
const WAIT_CLUSTER: Duration = Duration::from_millis(300);
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The value of `limit` for a route without limits; the same as an empty list.
pub(super) const NONE: &str = "none";

pub(super) fn named_limit(
    name: &Arc<str>,
    table: Spanned<LimitTable>,
    r: &mut ConfigReader<'_>,
) -> Option<Limit> {
    let at = table.at;
    let table = table.value;
    let errors = r.problems.errors();

    if table.key.0.is_empty() && table.meta.has_valid(&["key"]) {
        r.problems
            .error(
                codes::EMPTY,
                table.key.at,
                "a limit needs a key to count by",
            )
            .help("write key = \"client_ip\"");
    }

    for (index, part) in table.key.0.iter().enumerate() {
        check_header_key(part, part.at, r);
        if let Some(earlier) = table.key.0[..index]
            .iter()
            .find(|earlier| earlier.value == part.value)
        {
            r.problems
                .error(codes::BAD_KEY, part.at, "this key is named twice")
                .help("once is enough")
                .also(earlier.at);
        }
    }

    let envoy = match &table.envoy {
        Some(envoy) => Some(Arc::new(super::envoy::envoy_match(envoy, &table, r)?)),
        // A limit whose `envoy` cannot be read may only seem to lack a rate.
        None if !table.meta.has_valid(&["envoy"]) && table.meta.has_valid(&[]) => return None,
        None => None,
    };

    if let (Some(when), Some(envoy)) = (&table.when, &table.envoy) {
        let problem = r.problems.error(
            codes::EXCLUSIVE_KEYS,
            when.at,
            "`when` reads a request, and Envoy sends only descriptors",
        );
        problem
            .help("remove it, and choose by `descriptor`")
            .also(envoy.at);
    }

    let is_fixed = envoy.as_ref().is_some_and(|envoy| envoy.verdict.is_some());
    let quota = table.quota.as_ref().map(|quota| quota.value);
    let concurrent = table.concurrent.as_ref().map(|places| places.get());
    if let Some(places) = &table.concurrent
        && !check_concurrent_conflicts(places.at, &table, r)
    {
        return None;
    }

    let rate = match (table.rate, &table.quota) {
        (None, None) if concurrent.is_some() || is_fixed => Rate {
            count: concurrent.unwrap_or(1),
            per: Duration::from_secs(1),
        },
        (Some(rate), None) => rate.value,
        (None, Some(quota)) => Rate {
            count: quota.value.count,
            per: quota.value.window.max_duration(),
        },
        (Some(rate), Some(quota)) => {
            let message = "a limit has a `rate` or a `quota`";
            r.problems
                .error(codes::EXCLUSIVE_KEYS, quota.at, message)
                .help("make two limits, and have routes name both")
                .also(rate.at);
            return None;
        }
        (None, None) => {
            if table.meta.has_valid(&["rate", "quota", "concurrent"])
                && table.envoy.is_none_or(|envoy| envoy.meta.is_valid())
            {
                let problem = r.problems.error(
                    codes::MISSING_KEY,
                    at,
                    "a limit needs a `rate`, a `quota` or `concurrent`",
                );
                problem
                    .help("write rate = \"100/s\", quota = \"100000/month\", or concurrent = 10");
            }

            return None;
        }
    };

    if let Some(quota) = &table.quota {
        check_quota_conflicts(
            quota.at,
            &table.burst,
            &table.strict,
            &table.backend,
            &table.partitioned,
            r,
        );

        // In a cluster, the other nodes keep the usage.
        if !r.has_state_dir
            && !r.has_cluster
            && quota.window.max_duration() > Duration::from_secs(3_600)
        {
            let problem = r.problems.warning(
                codes::NO_STATE_DIR,
                quota.at,
                "quota usage is lost when the node stops",
            );
            problem.help("add `state_dir = \"/var/lib/shoal\"` to [node]");
        }
    } else if let Some(zone) = &table.time_zone {
        r.problems
            .warning(
                codes::NO_EFFECT,
                zone.at,
                "`time_zone` has no effect on a `rate`",
            )
            .help("remove this, or write a `quota`");
    }

    let scope = scope(table.scope, r);
    let backend = backend(table.backend, r);
    let is_strict = table.strict.is_some();
    let strict = strict(
        table.strict,
        table.wait,
        scope == LimitScope::Cluster && backend == LimitBackend::Memory,
        r,
    );

    let limit = Limit {
        is_exact: false,
        name: LimitName::new(Arc::clone(name)),
        rate,
        burst: quota
            .map(|quota| quota.count)
            .or(table.burst.map(|burst| burst.get()))
            .unwrap_or_else(|| burst(rate)),
        quota,
        concurrent,
        time_zone: table.time_zone.map_or(TimeZone::UTC, |zone| zone.value),
        key: if envoy.is_none() {
            table
                .key
                .value
                .0
                .into_iter()
                .map(|part| part.value)
                .collect()
        } else {
            Vec::new()
        },
        plan: table.plan.map(|plan| plan.value),
        when: table.when.map(|when| when.value.expression),
        yields_to: table.yields_to.map(|name| name.value),
        mode: table.mode.value,
        missing: table.missing.value,
        scope,
        backend,
        strict,
        partitioned: partitioned(table.partitioned, is_strict, r),
        envoy,
        place: place(at, r),
    };

    (r.problems.errors() == errors).then_some(limit)
}

/// Reports keys that cannot be combined with `concurrent`. Returns whether there are none.
fn check_concurrent_conflicts(
    concurrent: Span,
    table: &LimitTable,
    r: &mut ConfigReader<'_>,
) -> bool {
    const TWO_LIMITS: &str = "make two limits, and have routes name both";
    const NO_WAITING: &str = "no request waits for a slot: each node decides at once";

    let is_redis = table.backend.value == file::value::LimitBackendKeyword::Redis;
    let conflicts = [
        (
            table.rate.as_ref().map(|it| it.at),
            "a limit has a `rate` or `concurrent`",
            TWO_LIMITS,
        ),
        (
            table.quota.as_ref().map(|it| it.at),
            "a limit has a `quota` or `concurrent`",
            TWO_LIMITS,
        ),
        (
            table.burst.as_ref().map(|it| it.at),
            "`concurrent` has no burst: all slots may be taken at once",
            "remove `burst`",
        ),
        (
            table.time_zone.as_ref().map(|it| it.at),
            "`concurrent` has no days: it counts requests in flight",
            "remove `time_zone`",
        ),
        (
            table.strict.as_ref().map(|it| it.at),
            NO_WAITING,
            "remove `strict`; `shoal check` prints how exact the limit is",
        ),
        (
            table.wait.as_ref().map(|it| it.at),
            NO_WAITING,
            "remove `wait`; a refused caller gets `Retry-After`",
        ),
        (
            is_redis.then_some(table.backend.at),
            "concurrent requests are counted by the nodes, not in Redis",
            "remove `backend`",
        ),
        (
            (table.partitioned.value != PartitionPolicy::Share).then_some(table.partitioned.at),
            "`partitioned` does not apply to `concurrent`: nodes that are cut off count their own \
             requests",
            "remove `partitioned`",
        ),
    ];

    for (at, message, help) in conflicts {
        if let Some(at) = at {
            r.problems
                .error(codes::EXCLUSIVE_KEYS, at, message)
                .help(help)
                .also(concurrent);
        }
    }

    conflicts.iter().all(|(at, ..)| at.is_none())
}

/// Reports keys that cannot be combined with a quota.
fn check_quota_conflicts(
    quota: Span,
    burst: &Option<Spanned<Burst>>,
    strict: &Option<Spanned<StrictScope>>,
    backend: &Spanned<file::value::LimitBackendKeyword>,
    partitioned: &Spanned<PartitionPolicy>,
    r: &mut ConfigReader<'_>,
) {
    let mut wrong = |at: Span, message: &str, help: &str| {
        _ = r
            .problems
            .error(codes::EXCLUSIVE_KEYS, at, message)
            .help(help)
            .also(quota)
    };

    if let Some(burst) = burst {
        wrong(
            burst.at,
            "a quota has no burst: all of it may be used at once",
            "remove `burst`, and add a second limit with a `rate` to the route",
        );
    }

    if let Some(strict) = strict {
        wrong(
            strict.at,
            "a quota cannot be strict: all nodes count it",
            "remove `strict`",
        );
    }

    if backend.value == file::value::LimitBackendKeyword::Redis {
        wrong(
            backend.at,
            "a quota is counted by the nodes and not in Redis",
            "remove `backend`",
        );
    }

    if partitioned.value != PartitionPolicy::Share {
        wrong(
            partitioned.at,
            "`partitioned` does not apply to a quota: a node that is cut off uses what is left of \
             it",
            "remove `partitioned`",
        );
    }
}

fn backend(
    written: Spanned<file::value::LimitBackendKeyword>,
    r: &mut ConfigReader<'_>,
) -> LimitBackend {
    if written.value == file::value::LimitBackendKeyword::Memory {
        return LimitBackend::Memory;
    }

    if !r.has_redis {
        r.problems
            .error(codes::MISSING_KEY, written.at, "there is no [redis]")
            .help("add [redis] with address = \"HOST:6379\"");
    }

    LimitBackend::Redis
}

/// Checks `strict` and `wait` of a limit, and returns its strict mode, if any. `shared` says
/// whether other nodes count the limit too.
fn strict(
    within: Option<Spanned<StrictScope>>,
    wait: Option<Spanned<Duration>>,
    shared: bool,
    r: &mut ConfigReader<'_>,
) -> Option<StrictMode> {
    let Some(within) = within else {
        if let Some(wait) = wait {
            let problem = r.problems.warning(
                codes::NO_EFFECT,
                wait.at,
                "`wait` has no effect: the limit is not strict",
            );
            problem.help(
                "add `strict = \"region\"`, or remove this; for Redis, set `wait` in [redis]",
            );
        }

        return None;
    };

    let wait = wait.filter(|wait| is_wait_allowed(wait, r));
    if !shared {
        let problem = r.problems.warning(
            codes::NO_EFFECT,
            within.at,
            "`strict` has no effect: this limit is not counted by the cluster",
        );
        problem.help("remove it, or write scope = \"cluster\" and backend = \"memory\"");
        return None;
    }

    let usual = match within.value {
        StrictScope::Region => WAIT_REGION,
        StrictScope::Cluster => WAIT_CLUSTER,
    };

    Some(StrictMode {
        within: within.value,
        wait: wait.map_or(usual, |wait| wait.value),
    })
}

/// Checks how long a request may wait for a limit. Reports a time above `WAIT_MAX`, and returns
/// whether the time is allowed.
pub(super) fn is_wait_allowed(wait: &Spanned<Duration>, r: &mut ConfigReader<'_>) -> bool {
    let allowed = wait.value <= WAIT_MAX;
    if !allowed {
        r.problems
            .error(
                codes::OUT_OF_RANGE,
                wait.at,
                "a request waits for a limit at most ten seconds",
            )
            .help("write `\"10s\"` or less");
    }

    allowed
}

/// Checks a limit's `partitioned`, its policy during a network partition: `deny` needs `strict`.
/// `is_strict` says whether the limit sets `strict`, even where that has no effect.
fn partitioned(
    written: Spanned<PartitionPolicy>,
    is_strict: bool,
    r: &mut ConfigReader<'_>,
) -> PartitionPolicy {
    if written.value == PartitionPolicy::Deny && !is_strict {
        let message = "`deny` is for strict limits only";
        r.problems
            .error(codes::BAD_KEY, written.at, message)
            .help("add `strict = \"region\"`, or choose another value");
    }

    written.value
}

/// Returns whether a limit is counted by each node or by the cluster. The default is the cluster,
/// if there is one.
pub(super) fn scope(
    written: Option<Spanned<file::value::LimitScopeKeyword>>,
    r: &mut ConfigReader<'_>,
) -> LimitScope {
    match written.map(|scope| (scope.value, scope.at)) {
        Some((file::value::LimitScopeKeyword::Node, _)) => LimitScope::Node,
        Some((file::value::LimitScopeKeyword::Cluster, at)) if !r.has_cluster => {
            let problem = r.problems.warning(
                codes::NO_EFFECT,
                at,
                "there is no [cluster], so this node counts by itself",
            );
            problem.help("add [cluster], or remove this");
            LimitScope::Node
        }
        None if !r.has_cluster => LimitScope::Node,
        Some(_) | None => LimitScope::Cluster,
    }
}

/// For rates over at least this span, the default burst is the whole count: most people expect
/// `100/min` to allow 100 requests at once. Shorter ones, such as `1000/10s`, allow one second of
/// the rate.
const WHOLE_FROM: Duration = Duration::from_secs(60);

/// Returns the default burst, which is at least 1.
fn burst(rate: Rate) -> u64 {
    if rate.per >= WHOLE_FROM {
        rate.count.clamp(1, crate::pattern::BURST_MAX)
    } else {
        one_second_of(rate)
    }
}

/// Returns the number of requests that a rate allows in one second, for use as a burst. It is at
/// least 1.
pub(super) fn one_second_of(rate: Rate) -> u64 {
    let second = u128::from(rate.count) * 1_000_000_000 / rate.per.as_nanos();
    u64::try_from(second)
        .unwrap_or(u64::MAX)
        .clamp(1, crate::pattern::BURST_MAX)
}

/// Returns the limits of a route in the order of the file.
pub(super) fn route_limits(
    written: &[Spanned<Arc<str>>],
    id: &RouteId,
    path: Option<&PathPattern>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Vec<Arc<Limit>>> {
    let mut limits = Vec::new();
    let errors = r.problems.errors();
    for (index, text) in written.iter().enumerate() {
        if let Some(earlier) = written[..index]
            .iter()
            .find(|earlier| earlier.value == text.value)
        {
            let message = format!("limit `{}` is written twice", text.value);
            r.problems
                .error(codes::DUPLICATE_KEY, text.at, message)
                .help("once is enough")
                .also(earlier.at);
            continue;
        }

        if *text.value == *NONE && written.len() == 1 && !known.limits.contains(text) {
            continue;
        }

        if is_inline_limit(text) {
            match parse_inline_limit(text, &mut r.header_names) {
                Ok(limit) => {
                    for (part, range) in &limit.key {
                        let at = r.texts.subspan(text.at, text, range.clone());
                        check_key_capture(part, at, path, r);
                        check_header_key(part, at, r);
                    }

                    // Names in files cannot contain `#`, so this name is unique.
                    let name = LimitName::new(format!("{id}#{}", index + 1));
                    limits.push(Arc::new(Limit {
                        key: limit.key.into_iter().map(|(part, _)| part).collect(),
                        scope: scope(None, r),
                        place: place(text.at, r),
                        ..Limit::new(
                            name,
                            limit.rate,
                            limit.burst.unwrap_or_else(|| burst(limit.rate)),
                        )
                    }));
                }
                Err(error) => {
                    error.report::<()>(text.at, text, r);
                }
            }

            continue;
        }

        for limit in known
            .limits
            .resolve_pattern(text, codes::UNKNOWN_LIMIT, r)
            .into_iter()
            .flatten()
        {
            // A pattern may have a limit that is also written by its name.
            if written.len() > 1 && limits.iter().any(|earlier| Arc::ptr_eq(earlier, &limit)) {
                continue;
            }

            if limit.envoy.is_some() {
                let message = format!(
                    "limit `{}` counts Envoy descriptors, which the requests of a route do not \
                     have",
                    limit.name
                );
                r.problems
                    .error(codes::CONTRADICTION, text.at, message)
                    .help("give the route a limit without `envoy`");
            }

            for part in &limit.key {
                check_key_capture(part, text.at, path, r);
            }
            limits.push(limit);
        }
    }

    (r.problems.errors() == errors).then_some(limits)
}

/// Warns of a limit whose `yields_to` names no limit that could replace it: one in the same file
/// that has a `when` condition.
pub(super) fn check_yielding(limits: &super::Definitions<Limit>, r: &mut ConfigReader<'_>) {
    let all = || {
        limits
            .all
            .iter()
            .filter_map(|definition| Some((definition.at, definition.value.as_deref()?)))
    };

    for (at, limit) in all().filter(|(_, limit)| limit.yields_to.is_some()) {
        if !all().any(|(_, other)| other.when.is_some() && limit.is_replaced_by(other)) {
            let message = format!(
                "`yields_to` of limit `{}` names no limit of this file that has `when`",
                limit.name
            );
            r.problems
                .warning(codes::NO_EFFECT, at, message)
                .help("write the name of such a limit, or its beginning and `*`");
        }
    }
}

/// Reports a `cost` that exceeds a limit, so that no request could pass, or that has no effect.
pub(super) fn check_cost(cost: u64, at: Span, limits: &[Arc<Limit>], r: &mut ConfigReader<'_>) {
    if cost > 1 && !limits.is_empty() && limits.iter().all(|limit| limit.concurrent.is_some()) {
        let problem = r.problems.warning(
            codes::NO_EFFECT,
            at,
            "`cost` has no effect on `concurrent`: each request takes one slot",
        );
        problem.help("add a limit with a `rate` or a `quota`, or remove this");
    }

    for limit in limits
        .iter()
        .filter(|limit| limit.concurrent.is_none() && limit.burst < cost)
    {
        let message = format!(
            "no request could ever pass: it takes {cost} tokens, and limit `{}` never has more \
             than {}",
            limit.name, limit.burst
        );

        let wanted = if limit.quota.is_some() {
            "quota"
        } else {
            "burst"
        };

        r.problems
            .error(codes::OUT_OF_RANGE, at, message)
            .help(format!(
                "give the limit a {wanted} of {cost}, or lower the cost"
            ));
    }
}

/// Reports a limit key that uses a path capture which the route's match does not define.
pub(super) fn check_key_capture(
    part: &KeyPart,
    at: Span,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) {
    if let (KeyPart::Path(name), Some(path)) = (part, path) {
        check_capture(name, at, path, r);
    }
}

/// Warns of a limit whose key is a header that cannot identify the caller, such as
/// `X-Forwarded-For`.
fn check_header_key(part: &KeyPart, at: Span, r: &mut ConfigReader<'_>) {
    let KeyPart::Header(name) = part else { return };
    if matches!(name.as_str(), "x-forwarded-for" | "forwarded") {
        let message = format!(
            "callers can evade a limit by `{name}`, whose value depends on their way to the gateway"
        );
        r.problems
            .warning(codes::EVADABLE_LIMIT, at, message)
            .help("count by client_ip");
    } else if is_identity_header(name.as_str()) {
        let message =
            format!("no request has the header `{name}`: shoal removes it from what callers send");
        r.problems
            .warning(codes::NO_EFFECT, at, message)
            .help("count by client or api_key");
    }
}

pub(super) fn check_capture(name: &str, at: Span, path: &PathPattern, r: &mut ConfigReader<'_>) {
    if path.capture_names().any(|known| known == name) {
        return;
    }

    let near = closest_match(name, path.capture_names())
        .map(|near| format!("; did you mean `{near}`?"))
        .unwrap_or_default();
    let message = format!("the match has no capture `{name}`{near}");
    r.problems
        .error(codes::UNKNOWN_CAPTURE, at, message)
        .help(format!("write {{{name}}} as a segment of the match"));
}
