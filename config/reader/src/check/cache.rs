//! Checks `[cache]`, `cache` and `purge` of a route, and `cache` of a lookup.

use super::{
    header_edits::{ValueKind, value_template},
    header_name, span_of,
};
use crate::file::{
    ConfigReader, RouteTable,
    cache::{CacheChoice, NodeCacheTable, RouteCacheTable},
    expression::OrExpression,
};
use config::{
    AuthProvider, CacheConfig, CachePolicy, CacheSharing, HeaderEditValue, LimitMode, PathPattern,
    RegionTier, RequestRewrite, ValueTemplate, ValueTemplatePart,
    problem::codes,
    source_text::{Span, Spanned},
};
use http::{HeaderName, Method};
use std::{sync::Arc, time::Duration};

/// The longest time that a request may wait for the cache that the nodes of its region share.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The cache stores no body so large that fewer than this many would fit into its memory.
const BODIES_IN_MEMORY_MIN: u64 = 16;

/// The maximum number of cache tags in a route's `cache.tags`, and in its `purge`.
const TAGS_MAX: usize = 16;

pub(super) fn node_cache(
    table: &NodeCacheTable,
    has_redis: bool,
    r: &mut ConfigReader<'_>,
) -> CacheConfig {
    if table.wait.value > WAIT_MAX {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            table.wait.at,
            "`wait` for the regional cache must be at most 1s",
        );
        problem.help("use a shorter duration, such as \"100ms\"");
    }

    if table.region.value == RegionTier::Redis && !r.has_cluster {
        let message = "`region = \"redis\"` requires [cluster], which is used to encrypt cache \
                       entries and propagate purges";
        r.problems
            .error(codes::MISSING_KEY, table.region.at, message)
            .help("add [cluster], or remove `region`");
    } else if table.region.value == RegionTier::Redis && !has_redis {
        let problem = r.problems.warning(
            codes::INACTIVE_SETTING,
            table.region.at,
            "[redis] is not configured, so nodes do not share cached responses",
        );
        problem.help("add [redis] with `address = \"redis.internal:6379\"`");
    }

    let memory = table.memory.map(|size| size.value.0);
    let body_max = table.body_max.0;
    if memory.is_some_and(|memory| body_max.0 > memory.0 / BODIES_IN_MEMORY_MIN)
        && table.meta.is_written("body_max")
    {
        let problem = r.problems.warning(
            codes::INACTIVE_SETTING,
            table.body_max.at,
            "`body_max` is too large: bodies over 1/16 of `memory` are never cached",
        );
        problem.help("increase `memory`, or reduce `body_max`");
    }

    CacheConfig {
        memory,
        body_max,
        region: table.region.value,
        wait: table.wait.value,
        stale_ok: table.stale_ok.map(|duration| duration.value),
    }
}

/// Checks a route's `cache` and returns its cache policy; `None` if the route stores nothing.
pub(super) fn policy(
    route: &RouteTable,
    providers: &[Arc<AuthProvider>],
    request: Option<&RequestRewrite>,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<CachePolicy>> {
    let table = route.cache.0.as_ref()?;
    let at = route.cache.at;
    let matched = &route.r#match.as_ref()?.parsed;

    if let Some((message, help)) = why_nothing_is_stored(route, &matched.methods) {
        // A `cache` that comes from `[defaults]` gets no warning: it is meant for other routes.
        if route.meta.is_written("cache") {
            r.problems.error(codes::NO_EFFECT, at, message).help(help);
        }
        return None;
    }

    // `per` says which callers share a stored response.
    let per = match &table.per {
        Some(written) => written.value.clone(),
        None if providers.is_empty() => CacheSharing::Anonymous,
        None => CacheSharing::Caller,
    };

    let per_at = span_of(&table.per).unwrap_or(at);
    check_sharing(&per, per_at, providers, r);
    if per == CacheSharing::All
        && let Some(request) = request
    {
        warn_of_personal_values(request, per_at, r);
    }
    warn_of_no_store(route, r);

    let vary = table
        .vary
        .0
        .iter()
        .filter_map(|name| varied_header(name, providers, r))
        .collect();

    Some(policy_of(table, per, vary, &matched.path, r))
}

/// Checks `cache` of a lookup. All that a lookup sends is in the key, so no setting is needed to
/// keep callers apart.
pub(super) fn lookup_policy(
    written: &CacheChoice,
    path: &PathPattern,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<CachePolicy>> {
    let table = written.0.as_ref()?;
    let header = table.vary.0.first().or(table.ignore_headers.0.first());
    if let Some(at) = span_of(&table.per).or(header.map(|name| name.at)) {
        let message = "the cache of a lookup has no `per`, `vary` or `ignore_headers`: callers \
                       share a response if the lookup sends the same request for them";
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help("remove this key");
    }

    Some(policy_of(table, CacheSharing::All, Vec::new(), path, r))
}

fn policy_of(
    table: &RouteCacheTable,
    per: CacheSharing,
    vary: Vec<HeaderName>,
    path: &PathPattern,
    r: &mut ConfigReader<'_>,
) -> Arc<CachePolicy> {
    let ttl_by_status = table
        .ttl_by_status
        .0
        .iter()
        .filter_map(|(name, ttl)| Some((status(name, r)?, ttl.0)))
        .collect();
    let ignored = table.ignore_headers.0.iter();

    Arc::new(CachePolicy {
        ttl: table.ttl.map(|ttl| ttl.value),
        ttl_by_status,
        per,
        vary,
        ignore_headers: ignored.filter_map(|name| header_name(name, r)).collect(),
        tags: tags(&table.tags.0, Some(path), r),
        stale_while_revalidate: table.stale_while_revalidate.0,
        stale_if_error: table.stale_if_error.0,
    })
}

/// Returns a message and a hint if `cache` has no effect on this route.
fn why_nothing_is_stored(
    route: &RouteTable,
    methods: &[Method],
) -> Option<(&'static str, &'static str)> {
    let answers_itself =
        route.redirect.is_some() || route.respond.is_some() || route.account.is_some();
    let has_only_files = route.files.is_some()
        && route.service.is_none()
        && route.split.is_none()
        && route.api.is_none();
    let only_enqueues = route.enqueue.is_some() && route.service.is_none();

    if answers_itself || has_only_files || only_enqueues {
        Some((
            "`cache` has no effect on a route without a service",
            "remove `cache`",
        ))
    } else if !methods.is_empty() && !methods.contains(&Method::GET) {
        Some((
            "`cache` has no effect: only GET responses are cached, and this route does not match \
             GET",
            "remove `cache`; write requests still purge the cached responses for their path",
        ))
    } else {
        None
    }
}

/// Warns of a route that adds `Cache-Control: no-store` to responses, which its own cache ignores.
fn warn_of_no_store(route: &RouteTable, r: &mut ConfigReader<'_>) {
    for (name, value) in route.response.set.0.iter().chain(&route.response.add.0) {
        if name.eq_ignore_ascii_case("cache-control")
            && let OrExpression::Written(written) = &value.value
            && written.text.contains("no-store")
        {
            let message = "this `no-store` header only affects callers: shoal still caches the \
                           response according to the endpoint's own headers";
            let help = "set `cache = false` to stop shoal from storing the response, or use \
                        \"no-cache\" to keep caching it and make callers revalidate";
            r.problems
                .warning(codes::INACTIVE_SETTING, value.at, message)
                .help(help);
            return;
        }
    }
}

fn status(name: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<u16> {
    let status = name
        .parse()
        .ok()
        .filter(|status| (200..=599).contains(status));

    if status.is_none() {
        r.problems
            .error(
                codes::OUT_OF_RANGE,
                name.at,
                format!("invalid status code `{}`", name.value),
            )
            .help("use a status code from 200 to 599");
    }

    status
}

fn varied_header(
    name: &Spanned<Arc<str>>,
    providers: &[Arc<AuthProvider>],
    r: &mut ConfigReader<'_>,
) -> Option<HeaderName> {
    let header = header_name(name, r)?;
    if let Some(provider) = providers.iter().find(|provider| provider.header == header) {
        let message = format!(
            "cannot vary on `{header}`: provider `{}` may remove that header before the cache \
             lookup",
            provider.name
        );
        r.problems
            .error(codes::CONTRADICTION, name.at, message)
            .help("remove the header from `vary`, and set `per = \"caller\"`");
    }

    Some(header)
}

/// Checks that the route's providers can tell callers apart in the way that `per` asks for.
fn check_sharing(
    per: &CacheSharing,
    at: Span,
    providers: &[Arc<AuthProvider>],
    r: &mut ConfigReader<'_>,
) {
    let needs_identity = !matches!(per, CacheSharing::Anonymous | CacheSharing::All);
    let has_tokens = providers
        .iter()
        .any(|provider| provider.method.has_claims());
    if needs_identity && providers.is_empty() {
        let message = format!("`per = \"{per}\"` requires authentication on this route");
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help("add `auth`, or remove `per`");
    } else if matches!(per, CacheSharing::Claim(_)) && !has_tokens {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            at,
            "caching per claim requires a token or login provider on this route",
        );
        problem.help("set `per` to \"client\" or \"caller\"");
    } else if *per == CacheSharing::Caller
        && let Some(shadow) = providers
            .iter()
            .find(|provider| provider.mode == LimitMode::Shadow)
    {
        let message = format!(
            "per-caller caching is disabled while provider `{}` is in shadow mode",
            shadow.name
        );
        r.problems
            .warning(codes::INACTIVE_SETTING, at, message)
            .help("set `per = \"all\"` if the response is the same for all callers");
    }
}

/// Warns if a request carries a value that differs between callers, who then share no response.
fn warn_of_personal_values(request: &RequestRewrite, at: Span, r: &mut ConfigReader<'_>) {
    let header_edits = request.headers.set.iter().chain(&request.headers.add);
    let in_headers = header_edits.filter_map(|(_, value)| match value {
        HeaderEditValue::Template { template, .. } => Some(template),
        _ => None,
    });
    let in_query = request.query_templates.iter().map(|(_, template)| template);

    let mut parts = in_headers.chain(in_query).flat_map(|template| &template.0);
    if let Some(part) = parts.find(|part| part.is_personal()) {
        let message = format!(
            "the upstream request includes `{}`, so cached responses are shared only between \
             callers with the same value",
            ValueTemplate(vec![part.clone()])
        );
        r.problems
            .warning(codes::INACTIVE_SETTING, at, message)
            .help("remove the placeholder from `request` if the response does not depend on it");
    }
}

/// Returns the cache tags that a write request through this route purges.
pub(super) fn purged_tags(route: &RouteTable, r: &mut ConfigReader<'_>) -> Vec<ValueTemplate> {
    let Some(matched) = route.r#match.as_ref().map(|written| &written.parsed) else {
        return Vec::new();
    };

    let takes_only_reads =
        !matched.methods.is_empty() && matched.methods.iter().all(Method::is_safe);
    if !route.purge.0.is_empty() && takes_only_reads {
        let problem = r.problems.error(
            codes::NO_EFFECT,
            route.purge.at,
            "`purge` has no effect: this route matches no write methods",
        );
        problem.help("move `purge` to the route that handles POST, PUT, PATCH or DELETE");
    }

    tags(&route.purge.0, Some(&matched.path), r)
}

fn tags(
    written: &[Spanned<Arc<str>>],
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Vec<ValueTemplate> {
    if let Some(excess) = written.get(TAGS_MAX) {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            excess.at,
            format!("too many cache tags (maximum {TAGS_MAX} per route)"),
        );
        problem.help("send additional tags from the endpoint in the `Cache-Tag` header");
    }

    written.iter().map(|text| tag(text, path, r)).collect()
}

fn tag(
    text: &Spanned<Arc<str>>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> ValueTemplate {
    if text.is_empty() || text.contains(|c: char| c.is_whitespace() || c == ',') {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            text.at,
            "cache tag must not be empty or contain whitespace or commas",
        );
        problem.help("list each tag separately, for example [\"products\", \"product:{id}\"]");
    }

    value_template(text, text.at, ValueKind::Other, path, r)
        .unwrap_or_else(|| ValueTemplate(vec![ValueTemplatePart::Literal(text.value.clone())]))
}
