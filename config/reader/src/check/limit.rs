//! Checks named and inline limits.

use super::{ConfigDefinitions, Definitions, did_you_mean, place, span_of, values_of};
use crate::file::{
    ConfigReader,
    limit::LimitTable,
    value::{LimitBackendKeyword, LimitScopeKeyword},
};
use config::{
    AuthRule, KeyPart, Limit, LimitBackend, LimitMode, LimitName, LimitScope, PartitionPolicy,
    PathPattern, Rate, Route, RouteId, StrictMode, StrictScope, TimeZone, is_identity_header,
    pattern::{is_inline_limit, parse_inline_limit},
    problem::codes,
    source_text::{Span, Spanned},
};
use std::{sync::Arc, time::Duration};

/// How long a request waits by default for the decision on a strict limit. One node of the region
/// decides for each key, and this is several times the usual round trip to it.
const WAIT_REGION: Duration = Duration::from_millis(5);
/// The same where one node of the whole cluster decides, which may be in another region.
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

    check_key(&table, r);

    let envoy = match &table.envoy {
        Some(envoy) => Some(Arc::new(super::envoy::envoy_match(envoy, &table, r)?)),
        // Checking the rest would report that the limit lacks a rate, which it may not need.
        None if is_envoy_unreadable(&table) => return None,
        None => None,
    };
    check_when(&table, r);

    if let Some(concurrent) = &table.concurrent {
        let has_conflicts = report_concurrent_conflicts(concurrent.at, &table, r);
        if has_conflicts {
            return None;
        }
    }

    let has_verdict = envoy.as_ref().is_some_and(|envoy| envoy.verdict.is_some());
    let rate = rate(&table, has_verdict, at, r)?;
    check_quota(&table, r);

    let scope = scope(table.scope, r);
    let backend = backend(table.backend, r);
    let is_shared = scope == LimitScope::Cluster && backend == LimitBackend::Memory;
    let strict = strict(table.strict, table.wait, is_shared, r);
    let partitioned = partitioned(table.partitioned, table.strict.is_some(), r);

    let burst = burst(&table, rate);
    let key = match envoy {
        // Such a limit counts by the values of its descriptor.
        Some(_) => Vec::new(),
        None => values_of(&table.key.0),
    };

    let limit = Limit {
        is_exact: false,
        name: LimitName::new(Arc::clone(name)),
        rate,
        burst,
        quota: table.quota.map(|quota| quota.value),
        concurrent: table.concurrent.map(|slots| slots.get()),
        time_zone: table.time_zone.map_or(TimeZone::UTC, |zone| zone.value),
        key,
        plan: table.plan.map(|plan| plan.value),
        when: table.when.map(|when| when.value.expression),
        yields_to: table.yields_to.map(|name| name.value),
        mode: table.mode.value,
        missing: table.missing.value,
        scope,
        backend,
        strict,
        partitioned,
        envoy,
        place: place(at, r),
    };

    (r.problems.errors() == errors).then_some(limit)
}

/// Whether the table has an `envoy` that could not be read.
fn is_envoy_unreadable(table: &LimitTable) -> bool {
    // An unknown key makes every key count as invalid, even one that is not written.
    let has_unknown_key = !table.meta.has_valid(&[]);
    !has_unknown_key && !table.meta.has_valid(&["envoy"])
}

fn check_when(table: &LimitTable, r: &mut ConfigReader<'_>) {
    if let (Some(when), Some(envoy)) = (&table.when, &table.envoy) {
        let problem = r.problems.error(
            codes::EXCLUSIVE_KEYS,
            when.at,
            "`when` cannot be used with `envoy`: Envoy sends only descriptors, not requests",
        );
        problem
            .help("remove `when`, and select requests with `descriptor`")
            .also(envoy.at);
    }
}

/// Returns how many requests may pass at once. All of a quota may be used at once.
fn burst(table: &LimitTable, rate: Rate) -> u64 {
    match (&table.quota, table.burst) {
        (Some(quota), _) => quota.count,
        (None, Some(burst)) => burst.get(),
        (None, None) => default_burst(rate),
    }
}

fn check_key(table: &LimitTable, r: &mut ConfigReader<'_>) {
    if table.key.0.is_empty() && table.meta.has_valid(&["key"]) {
        r.problems
            .error(
                codes::EMPTY,
                table.key.at,
                "a limit's `key` must not be empty",
            )
            .help("add a key, for example `key = \"client_ip\"`");
    }

    for (index, part) in table.key.0.iter().enumerate() {
        check_header_key(part, part.at, r);
        if let Some(earlier) = table.key.0[..index]
            .iter()
            .find(|earlier| earlier.value == part.value)
        {
            r.problems
                .error(codes::BAD_KEY, part.at, "duplicate entry in `key`")
                .help("remove the duplicate")
                .also(earlier.at);
        }
    }
}

/// Returns the `rate` of a limit, or the rate that stands for its `quota` or `concurrent`. A limit
/// with a fixed verdict for Envoy needs none of them.
fn rate(table: &LimitTable, has_verdict: bool, at: Span, r: &mut ConfigReader<'_>) -> Option<Rate> {
    match (&table.rate, &table.quota) {
        (Some(rate), None) => Some(rate.value),
        (None, Some(quota)) => Some(Rate {
            count: quota.count,
            per: quota.window.max_duration(),
        }),
        (Some(rate), Some(quota)) => {
            let message = "`rate` and `quota` are mutually exclusive";
            r.problems
                .error(codes::EXCLUSIVE_KEYS, quota.at, message)
                .help("define two limits, and apply both to the route")
                .also(rate.at);
            None
        }
        (None, None) if table.concurrent.is_some() || has_verdict => Some(Rate {
            count: table.concurrent.map_or(1, |slots| slots.get()),
            per: Duration::from_secs(1),
        }),
        (None, None) => {
            let is_envoy_valid = table
                .envoy
                .as_ref()
                .is_none_or(|envoy| envoy.meta.is_valid());
            if is_envoy_valid && table.meta.has_valid(&["rate", "quota", "concurrent"]) {
                let message = "a limit requires one of `rate`, `quota` or `concurrent`";
                r.problems.error(codes::MISSING_KEY, at, message).help(
                    "set `rate = \"100/s\"`, `quota = \"100000/month\"` or `concurrent = 10`, for \
                     example",
                );
            }

            None
        }
    }
}

/// Checks a limit's `quota`, and its `time_zone`, which only a quota uses.
fn check_quota(table: &LimitTable, r: &mut ConfigReader<'_>) {
    let Some(quota) = &table.quota else {
        if let Some(zone) = &table.time_zone {
            let message = "`time_zone` has no effect on a `rate`";
            r.problems
                .error(codes::NO_EFFECT, zone.at, message)
                .help("remove `time_zone`, or use a `quota`");
        }
        return;
    };

    check_quota_conflicts(quota.at, table, r);

    // In a cluster, the other nodes keep the usage.
    let is_usage_kept = r.has_state_dir || r.has_cluster;
    let lasts_over_an_hour = quota.window.max_duration() > Duration::from_secs(3_600);
    if !is_usage_kept && lasts_over_an_hour {
        let message = "`state_dir` is not set, so quota usage would be lost on restart";
        r.problems
            .error(codes::NO_STATE_DIR, quota.at, message)
            .help("add `state_dir = \"/var/lib/shoal\"` to [node]");
    }
}

/// Reports keys that cannot be combined with `concurrent`. Returns whether there are any.
fn report_concurrent_conflicts(
    concurrent: Span,
    table: &LimitTable,
    r: &mut ConfigReader<'_>,
) -> bool {
    const TWO_LIMITS: &str = "define two limits, and apply both to the route";
    const NO_WAITING: &str = "`strict` and `wait` do not apply to `concurrent`: each node grants \
                              or denies a slot immediately";

    let conflicts = [
        (
            span_of(&table.rate),
            "`rate` and `concurrent` are mutually exclusive",
            TWO_LIMITS,
        ),
        (
            span_of(&table.quota),
            "`quota` and `concurrent` are mutually exclusive",
            TWO_LIMITS,
        ),
        (
            span_of(&table.burst),
            "`burst` does not apply to `concurrent`: all slots can be used at once",
            "remove `burst`",
        ),
        (
            span_of(&table.time_zone),
            "`time_zone` does not apply to `concurrent`, which counts in-flight requests",
            "remove `time_zone`",
        ),
        (
            span_of(&table.strict),
            NO_WAITING,
            "remove `strict`; run `shoal check` to see how accurately the limit is enforced",
        ),
        (
            span_of(&table.wait),
            NO_WAITING,
            "remove `wait`; rejected callers receive a `Retry-After` header",
        ),
        (
            redis_backend_at(table),
            "the Redis backend does not support `concurrent`: only the `memory` backend counts \
             in-flight requests",
            "remove `backend`",
        ),
        (
            partition_policy_at(table),
            "`partitioned` does not apply to `concurrent`: during a partition, nodes count their \
             own requests",
            "remove `partitioned`",
        ),
    ];

    report_conflicts(&conflicts, concurrent, r);
    conflicts.iter().any(|(at, ..)| at.is_some())
}

/// Reports keys that cannot be combined with a quota.
fn check_quota_conflicts(quota: Span, table: &LimitTable, r: &mut ConfigReader<'_>) {
    let conflicts = [
        (
            span_of(&table.burst),
            "`burst` does not apply to a quota: the whole quota can be used at once",
            "remove `burst`, and add a second limit with a `rate` to the route",
        ),
        (
            span_of(&table.strict),
            "`strict` does not apply to a quota: each node decides locally, without waiting for \
             other nodes",
            "remove `strict`",
        ),
        (
            redis_backend_at(table),
            "the Redis backend does not support `quota`: only the `memory` backend tracks quotas",
            "remove `backend`",
        ),
        (
            partition_policy_at(table),
            "`partitioned` does not apply to a quota: a partitioned node keeps using the remaining \
             quota",
            "remove `partitioned`",
        ),
    ];

    report_conflicts(&conflicts, quota, r);
}

/// Reports keys that cannot be combined with the one at `other`. Each entry has the location of a
/// key, if it is written, a message and a hint.
fn report_conflicts(
    conflicts: &[(Option<Span>, &str, &str)],
    other: Span,
    r: &mut ConfigReader<'_>,
) {
    for &(at, message, help) in conflicts {
        if let Some(at) = at {
            r.problems
                .error(codes::EXCLUSIVE_KEYS, at, message)
                .help(help)
                .also(other);
        }
    }
}

/// Returns the location of `backend`, if it is Redis.
fn redis_backend_at(table: &LimitTable) -> Option<Span> {
    (table.backend.value == LimitBackendKeyword::Redis).then_some(table.backend.at)
}

/// Returns the location of `partitioned`, unless it is the default.
fn partition_policy_at(table: &LimitTable) -> Option<Span> {
    (table.partitioned.value != PartitionPolicy::Share).then_some(table.partitioned.at)
}

fn backend(written: Spanned<LimitBackendKeyword>, r: &mut ConfigReader<'_>) -> LimitBackend {
    if written.value == LimitBackendKeyword::Memory {
        return LimitBackend::Memory;
    }

    if !r.has_redis {
        r.problems
            .error(
                codes::MISSING_KEY,
                written.at,
                "`backend = \"redis\"` requires a [redis] section",
            )
            .help("add [redis] with `address = \"HOST:6379\"`");
    }

    LimitBackend::Redis
}

/// Checks `strict` and `wait` of a limit, and returns its strict mode, if any. `is_shared` says
/// whether other nodes count the limit too.
fn strict(
    within: Option<Spanned<StrictScope>>,
    wait: Option<Spanned<Duration>>,
    is_shared: bool,
    r: &mut ConfigReader<'_>,
) -> Option<StrictMode> {
    let Some(within) = within else {
        if let Some(wait) = wait {
            let problem = r.problems.error(
                codes::NO_EFFECT,
                wait.at,
                "`wait` has no effect without `strict`",
            );
            problem.help(
                "add `strict = \"region\"`, or remove `wait`; for a Redis limit, set `wait` in \
                 [redis]",
            );
        }

        return None;
    };

    let wait = wait.filter(|wait| is_wait_allowed(wait, r));
    if !is_shared {
        let problem = r.problems.ineffective(
            r.has_cluster,
            codes::NO_EFFECT,
            within.at,
            "`strict` has no effect on a limit that is counted per node or in Redis",
        );
        problem.help("remove `strict`, or set `scope = \"cluster\"` and `backend = \"memory\"`");
        return None;
    }

    let default_wait = match within.value {
        StrictScope::Region => WAIT_REGION,
        StrictScope::Cluster => WAIT_CLUSTER,
    };

    Some(StrictMode {
        within: within.value,
        wait: wait.map_or(default_wait, |wait| wait.value),
    })
}

/// Checks how long a request may wait for a limit. Reports a time above `WAIT_MAX`, and returns
/// whether the time is allowed.
pub(super) fn is_wait_allowed(wait: &Spanned<Duration>, r: &mut ConfigReader<'_>) -> bool {
    let allowed = wait.value <= WAIT_MAX;
    if !allowed {
        r.problems
            .error(codes::OUT_OF_RANGE, wait.at, "`wait` must be at most 10s")
            .help("use \"10s\" or less");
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
        let message = "`partitioned = \"deny\"` requires `strict = \"region\"` or \
                       `strict = \"cluster\"`";
        r.problems
            .error(codes::BAD_KEY, written.at, message)
            .help("add `strict`, or set `partitioned` to \"share\", \"keep\" or \"local\"");
    }

    written.value
}

/// Returns whether a limit is counted by each node or by the cluster. The default is the cluster,
/// if there is one.
pub(super) fn scope(
    written: Option<Spanned<LimitScopeKeyword>>,
    r: &mut ConfigReader<'_>,
) -> LimitScope {
    let Some(written) = written else {
        return if r.has_cluster {
            LimitScope::Cluster
        } else {
            LimitScope::Node
        };
    };

    match written.value {
        LimitScopeKeyword::Node => LimitScope::Node,
        LimitScopeKeyword::Cluster if r.has_cluster => LimitScope::Cluster,
        LimitScopeKeyword::Cluster => {
            let message = "`scope = \"cluster\"` has no effect without [cluster]: the limit is \
                           counted per node";
            r.problems
                .warning(codes::INACTIVE_SETTING, written.at, message)
                .help("add [cluster], or remove `scope`");
            LimitScope::Node
        }
    }
}

/// For rates over at least this span, the default burst is the whole count: most people expect
/// `100/min` to allow 100 requests at once. Shorter ones, such as `1000/10s`, allow one second of
/// the rate.
const FULL_BURST_SPAN_MIN: Duration = Duration::from_secs(60);

/// Returns the default burst, which is at least 1.
fn default_burst(rate: Rate) -> u64 {
    if rate.per >= FULL_BURST_SPAN_MIN {
        rate.count.clamp(1, config::pattern::BURST_MAX)
    } else {
        one_second_of(rate)
    }
}

/// Returns the number of requests that a rate allows in one second, for use as a burst. It is at
/// least 1.
pub(super) fn one_second_of(rate: Rate) -> u64 {
    let per_second =
        u128::from(rate.count) * Duration::from_secs(1).as_nanos() / rate.per.as_nanos();
    u64::try_from(per_second)
        .unwrap_or(u64::MAX)
        .clamp(1, config::pattern::BURST_MAX)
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
            let message = format!("limit `{}` is listed twice", text.value);
            r.problems
                .error(codes::DUPLICATE_KEY, text.at, message)
                .help("remove the duplicate")
                .also(earlier.at);
            continue;
        }

        // `limit = "none"` means no limits, unless a limit has that name.
        if *text.value == *NONE && written.len() == 1 && !known.limits.contains(text) {
            continue;
        }

        if is_inline_limit(text) {
            // Names in files cannot contain `#`, so this name is unique.
            let name = LimitName::new(format!("{id}#{}", index + 1));
            limits.extend(inline_limit(name, text, path, r).map(Arc::new));
            continue;
        }

        let named = known.limits.resolve_pattern(text, codes::UNKNOWN_LIMIT, r);
        for limit in named.into_iter().flatten() {
            // A pattern may match a limit that is also written by its name.
            if written.len() > 1 && limits.iter().any(|earlier| Arc::ptr_eq(earlier, &limit)) {
                continue;
            }

            check_fits_route(&limit, text.at, path, r);
            limits.push(limit);
        }
    }

    (r.problems.errors() == errors).then_some(limits)
}

/// Parses a limit that is written in a route, such as `100/s per client_ip`.
fn inline_limit(
    name: LimitName,
    text: &Spanned<Arc<str>>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<Limit> {
    let parsed = match parse_inline_limit(text, &mut r.header_names) {
        Ok(parsed) => parsed,
        Err(error) => return r.report(error, text.at, text),
    };

    for (part, range) in &parsed.key {
        let at = r.texts.subspan(text.at, text, range.clone());
        check_key_capture(part, at, path, r);
        check_header_key(part, at, r);
    }

    let burst = parsed.burst.unwrap_or_else(|| default_burst(parsed.rate));
    Some(Limit {
        key: parsed.key.into_iter().map(|(part, _)| part).collect(),
        scope: scope(None, r),
        place: place(text.at, r),
        ..Limit::new(name, parsed.rate, burst)
    })
}

/// Reports a named limit that cannot count the requests of a route with this path.
fn check_fits_route(limit: &Limit, at: Span, path: Option<&PathPattern>, r: &mut ConfigReader<'_>) {
    if limit.envoy.is_some() {
        let message = format!(
            "limit `{}` applies to Envoy descriptors and cannot be used on a route",
            limit.name
        );
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help("use a limit without `envoy` on this route");
    }

    for part in &limit.key {
        check_key_capture(part, at, path, r);
    }
}

/// Warns of a limit whose `yields_to` names no limit that could replace it: one in the same file
/// that has a `when` condition.
pub(super) fn check_yielding(limits: &Definitions<Limit>, r: &mut ConfigReader<'_>) {
    for (at, limit) in limits.valid() {
        if limit.yields_to.is_none() {
            continue;
        }

        let can_be_replaced = limits
            .values()
            .any(|other| other.when.is_some() && limit.is_replaced_by(other));
        if !can_be_replaced {
            let message = format!(
                "`yields_to` has no effect on limit `{}`: no matching limit in this file has a \
                 `when` condition",
                limit.name
            );
            r.problems
                .warning(codes::INACTIVE_SETTING, at, message)
                .help("use the name of a limit that has `when`, or a name prefix followed by `*`");
        }
    }
}

/// Reports a route whose limits all have plans, if a caller could have none of them.
pub(super) fn check_plans(
    route: &Route,
    at: Span,
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    let enforced = || {
        route
            .limits
            .iter()
            .filter(|limit| limit.mode == LimitMode::Enforce)
    };
    let (Some(provider), Some(example)) = (
        route.providers.first(),
        enforced().find_map(|limit| limit.plan.as_ref()),
    ) else {
        return;
    };
    if enforced().any(|limit| limit.plan.is_none()) {
        return;
    }

    let (callers, help) = match route.default_plan() {
        _ if route.auth_rule == AuthRule::Optional => (
            "anonymous callers".to_string(),
            "add a limit without `plan`".to_string(),
        ),
        Some(plan) if route.has_limit_for(plan) => return,
        Some(plan) => (
            format!("clients with the default plan `{plan}`"),
            format!("add a limit with `plan = \"{plan}\"`, or one without `plan`"),
        ),
        None => (
            "clients without a plan".to_string(),
            format!(
                "set `plan = \"{example}\"` in [auth.{}], or add a limit without `plan`",
                provider.name
            ),
        ),
    };

    // A limit with errors is missing from the route, and may be the one for these callers.
    if known.limits.all.iter().any(|limit| limit.value.is_none()) {
        return;
    }

    let message = format!("{callers} bypass all limits on route `{}`", route.id);
    r.problems.error(codes::NO_PLAN, at, message).help(help);
}

/// Reports a `cost` that exceeds a limit, so that no request could pass, or that has no effect.
pub(super) fn check_cost(cost: u64, at: Span, limits: &[Arc<Limit>], r: &mut ConfigReader<'_>) {
    if cost > 1 && !limits.is_empty() && limits.iter().all(|limit| limit.concurrent.is_some()) {
        let problem = r.problems.warning(
            codes::INACTIVE_SETTING,
            at,
            "`cost` has no effect on `concurrent` limits: each request uses one slot",
        );
        problem.help("add a limit with a `rate` or a `quota`, or remove `cost`");
    }

    for limit in limits
        .iter()
        .filter(|limit| limit.concurrent.is_none() && limit.burst < cost)
    {
        let message = format!(
            "every request would be rejected: cost {cost} exceeds the capacity of limit `{}` ({})",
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
                "raise the limit's `{wanted}` to {cost}, or reduce the cost"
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
            "callers can bypass a limit keyed by `{name}`, because its value changes with the \
             proxies that a request passes through"
        );
        r.problems
            .warning(codes::EVADABLE_LIMIT, at, message)
            .help("key the limit by `client_ip` instead");
    } else if is_identity_header(name.as_str()) {
        let message =
            format!("header `{name}` is never present: shoal strips it from incoming requests");
        r.problems
            .error(codes::NO_EFFECT, at, message)
            .help("key the limit by `client` or `api_key` instead");
    }
}

pub(super) fn check_capture(name: &str, at: Span, path: &PathPattern, r: &mut ConfigReader<'_>) {
    if path.capture_names().any(|known| known == name) {
        return;
    }

    let suggestion = did_you_mean(name, path.capture_names());
    let message = format!("`match` has no capture named `{name}`{suggestion}");
    r.problems
        .error(codes::UNKNOWN_CAPTURE, at, message)
        .help(format!("add a `{{{name}}}` segment to `match`"));
}
