//! Derives part of the cache key from the settings of a route with `cache`, so that a configuration
//! change invalidates only the cached responses that it affects.

use super::{LiveProvider, LiveRoute, LiveService};
use cache::{
    header_misses::HeaderMisses,
    key::{CacheKey, KeyWriter},
    tags::Tag,
};
use config::{
    CachePolicy, HeaderEditValue, HeaderEdits, RequestRewrite, Route, ServiceConfig, ServiceName,
};
use outbound::upstream_credentials::ServiceCredentials;
use serde_json::{Value, json};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};
use telemetry::metrics::{Metrics, RouteCacheMetrics};

pub struct LiveCache {
    pub policy: Arc<CachePolicy>,
    /// The cache tag of the route, and for an API version or operation also those of the routes
    /// that it belongs to.
    pub tags: Vec<Tag>,
    /// Responses cached before this time are not used. The route had other settings until then,
    /// under which write requests may not have purged them.
    pub since: Instant,
    pub metrics: RouteCacheMetrics,
    pub header_misses: HeaderMisses,
    /// A value that is mixed into the route's cache keys: random while the node tries out a draft
    /// configuration that changes the route, and otherwise 0.
    pub(super) trial: AtomicU64,
    route: CacheKey,
    services: Vec<(ServiceName, CacheKey)>,
}

impl LiveCache {
    /// Prepares a route's cache keys and tags, if it has `cache`. `before` is the route of this id
    /// in the previous revision.
    pub(super) fn prepare(
        live: &LiveRoute,
        base: &Route,
        before: Option<&LiveRoute>,
        metrics: &Arc<Metrics>,
        now: Instant,
    ) -> Option<Self> {
        let policy = if live.sides().is_empty() {
            None
        } else {
            live.route.cache.clone()
        }?;

        let route = route_hash(&live.route, &live.providers);
        let with_service = |service| {
            KeyWriter::without_secret()
                .add(route.to_le_bytes())
                .add(service_hash(service).to_le_bytes())
                .finish()
        };

        let mut tags = Vec::from(
            [&live.route.id, live.route.id_without_operation(), &base.id]
                .map(|id| Tag::route(id.as_str())),
        );
        tags.dedup();

        Some(Self {
            policy,
            tags,
            since: before
                .and_then(|live| live.cache.as_ref())
                .filter(|cache| cache.route == route)
                .map_or(now, |cache| cache.since),
            metrics: RouteCacheMetrics::new(metrics, live.route.id.as_str()),
            header_misses: HeaderMisses::default(),
            trial: AtomicU64::new(0),
            route,
            services: live
                .sides()
                .iter()
                .map(|to| (to.service.service.name.clone(), with_service(&to.service)))
                .collect(),
        })
    }

    /// Returns the part of the cache key that hashes all settings which affect the route's requests
    /// to this service. It may be exposed only through a keyed hash.
    #[inline]
    pub fn settings_for(&self, service: &LiveService) -> CacheKey {
        let settings = match &self.services[..] {
            [(_, only)] => *only,
            split => {
                split
                    .iter()
                    .find(|(name, _)| *name == service.service.name)
                    .expect("the route has chosen the service")
                    .1
            }
        };

        settings ^ CacheKey::from(service.trial.load(Relaxed) | self.trial.load(Relaxed))
    }
}

/// Returns a digest of the hosts and paths of the cached routes. It is equal on nodes that cache
/// the same ones, and 0 without a cache.
pub(super) fn digest_of_places(gateway: &config::GatewayConfig) -> u64 {
    let of_route = |matcher: &config::RouteMatcher| {
        let path = matcher.path_regex.as_ref().map(|regex| regex.as_str());
        KeyWriter::without_secret()
            .add(&*matcher.match_text)
            .add([u8::from(matcher.ignores_case)])
            .add_optional(path)
            .finish() as u64
    };

    gateway
        .routes
        .iter()
        .filter(|route| route.has_cache())
        .fold(0, |sum, route| sum.wrapping_add(of_route(&route.matcher)))
}

/// Hashes the route's settings that can change a response. The structs are destructured without
/// `..`, so that a new setting causes a compile error until it is either hashed or explicitly
/// ignored here.
fn route_hash(route: &Route, providers: &[Arc<LiveProvider>]) -> CacheKey {
    let Route {
        id,
        matcher,
        cache,
        auth_rule,
        request,
        transparent,
        // These are hashed on their own.
        action: _,
        providers: _,
        versions: _,
        // These decide whether a request is served, before the cache is asked.
        files: _,
        limits: _,
        cost: _,
        reported_cost: _,
        importance: _,
        operations: _,
        operation: _,
        validate: _,
        networks: _,
        access: _,
        rules: _,
        max_body: _,
        is_max_body_written: _,
        encoded_slash: _,
        semicolon: _,
        double_slash: _,
        double_escape: _,
        refuses_above_root: _,
        buffers_uploads: _,
        websocket: _,
        // These change a response after it has left the cache.
        announcements: _,
        limit_headers: _,
        cors: _,
        errors: _,
        response: _,
        compress: _,
        // These change no response.
        purge: _,
        read_only_post: _,
        deadlines: _,
        retry: _,
        index: _,
        build: _,
        named_headers: _,
        written: _,
        enqueue: _,
        place: _,
    } = route;

    let mut writer = KeyWriter::without_secret();
    writer
        .add(id.as_str())
        .add(&*matcher.match_text)
        .add(json!([cache, auth_rule]).to_string());

    // Without it, responses lack the tag by which a write purges all spellings.
    if matcher.ignores_case {
        writer.add("any case");
    }
    if *transparent {
        writer.add("transparent");
    }

    writer.add_list(
        providers
            .iter()
            .map(|live| without_place(json!(live.provider))),
    );

    let RequestRewrite {
        headers: HeaderEdits { remove, set, add },
        keep,
        // Only a GET without a body is stored.
        method: _,
        body: _,
        // The path and the query are in each key as the endpoint gets them.
        path: _,
        query_set: _,
        query_templates: _,
        query_masked: _,
        query_remove: _,
        query_keep: _,
    } = &**request;

    if let Some(keep) = keep {
        writer
            .add("keep")
            .add_list(keep.iter().map(|name| name.as_bytes()));
    }

    writer.add_list(remove);
    for edits in [set, add] {
        writer.add_list(edits.iter().map(|(name, _)| name));
        writer.add_list(edits.iter().map(|(_, value)| match value {
            HeaderEditValue::Fixed(value) => value.as_bytes().to_vec(),
            HeaderEditValue::Template { template, .. } => template.to_string().into_bytes(),
        }));
    }

    writer.finish()
}

fn service_hash(live: &LiveService) -> CacheKey {
    let ServiceConfig {
        name,
        host,
        query,
        via,
        credentials,
        grpc,
        base_path,
        // The query is in each key as the endpoint gets it.
        is_query_written: _,
        // These choose among endpoints that answer alike, or say how they are reached.
        endpoints: _,
        pods: _,
        discovery: _,
        balance: _,
        spread: _,
        protocol: _,
        tls: _,
        proxy_protocol: _,
        deadlines: _,
        retry: _,
        pool: _,
        health: _,
        outlier: _,
        breaker: _,
        overload: _,
        openapi: _,
        place: _,
    } = &*live.service;

    let secret = if let Some(ServiceCredentials::Fixed { value, .. }) = &live.credentials {
        Some(value)
    } else {
        None
    };

    let settings = [
        json!([name, host, query, via]),
        json!(credentials),
        json!(grpc),
    ]
    .map(without_place);

    let settings: Vec<_> = settings
        .into_iter()
        .chain(base_path.as_deref().map(str::to_string))
        .collect();

    KeyWriter::without_secret()
        .add_list(settings)
        .add_optional(secret)
        .finish()
}

/// Serializes settings as JSON without their members `place` and `from_environment`, which may
/// differ between nodes or change when a line is added to the configuration file.
fn without_place(mut settings: Value) -> String {
    if let Value::Object(members) = &mut settings {
        members.retain(|name, _| !matches!(name.as_str(), "place" | "from_environment"));
    }
    settings.to_string()
}
