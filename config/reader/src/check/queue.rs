//! Checks `[queue.NAME]` and `enqueue`, and makes the routes by which messages are delivered.

mod status_route;
mod store;

pub(super) use status_route::add_status_routes;

use super::{ConfigDefinitions, header_name, limit, oauth, place, route::span_of, service};
use crate::file::{
    ConfigReader, RouteTable,
    queue::{DeliverTable, EnqueueTable, MessageIdSource, QueueTable},
};
use config::{
    AuthProvider, AuthRule, Enqueue, ForwardAction, HeaderEditValue, HostPattern, KeyPart, Limit,
    LimitName, LimitScope, PathPattern, QueueConfig, QueueDelivery, QueueStore, QueueWithRoute,
    Rate, RequestRewrite, Route, RouteAction, RouteId, RouteMatcher, ServiceConfig, SourceLocation,
    problem::codes,
    source_text::{Span, Spanned},
};
use http::{HeaderName, uri::PathAndQuery};
use std::{sync::Arc, time::Duration};

const BACKOFF_MAX: Duration = Duration::from_secs(3_600);
const WAIT_MAX: Duration = Duration::from_secs(60);
const SECRET_LENGTH_MIN: usize = 16;

pub(super) struct QueueDefinition {
    pub(super) config: Arc<QueueConfig>,
    service: QueueService,
    at: Span,
}

enum QueueService {
    Named(Spanned<Arc<str>>),
    /// The placeholder service of a queue that has no `deliver`, and so no real service: see
    /// [`QueueWithRoute::unserved`].
    Unserved(Arc<ServiceConfig>),
}

impl QueueDefinition {
    pub(super) fn service_name(&self) -> Option<&Arc<str>> {
        if let QueueService::Named(name) = &self.service {
            Some(&name.value)
        } else {
            None
        }
    }
}

pub(super) fn queue(
    name: &Arc<str>,
    table: Spanned<QueueTable>,
    r: &mut ConfigReader<'_>,
) -> Option<QueueDefinition> {
    let errors = r.problems.errors();
    if !table.meta.is_valid() || table.deliver.iter().any(|deliver| !deliver.meta.is_valid()) {
        return None;
    }

    check_wait(&table, r);
    check_secrets(&table, r);
    let store = store::store(name, &table, r);
    let (deliver, service) = match &table.deliver {
        Some(deliver) => (
            Some(delivery(deliver, r)?),
            QueueService::Named(deliver.service.clone()?),
        ),
        None => (None, QueueService::Unserved(unserved(name, table.at, r)?)),
    };

    let secrets = table
        .secret
        .0
        .iter()
        .map(|secret| secret.value.clone())
        .collect();
    let config = QueueConfig {
        name: Arc::clone(name),
        store: store?,
        wait: table.wait.value,
        secrets,
        deliver,
        place: place(table.at, r),
    };

    (r.problems.errors() == errors).then(|| QueueDefinition {
        config: Arc::new(config),
        service,
        at: table.at,
    })
}

fn check_wait(table: &QueueTable, r: &mut ConfigReader<'_>) {
    if table.wait.value > WAIT_MAX {
        r.problems
            .error(
                codes::OUT_OF_RANGE,
                table.wait.at,
                "a queue's `wait` must be at most 1m",
            )
            .help("use \"1m\" or less");
    }
}

fn check_secrets(table: &QueueTable, r: &mut ConfigReader<'_>) {
    for secret in &table.secret.0 {
        if secret.reveal().len() < SECRET_LENGTH_MIN {
            let message = format!("`secret` must be at least {SECRET_LENGTH_MIN} characters long");
            r.problems
                .error(codes::BAD_TEXT, secret.at, message)
                .help("generate a secret with `openssl rand -hex 32`");
        }
    }
}

fn delivery(table: &DeliverTable, r: &mut ConfigReader<'_>) -> Option<QueueDelivery> {
    if table.backoff.value > BACKOFF_MAX {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            table.backoff.at,
            "`backoff` must be at most 1h",
        );
        problem.help("use \"1h\" or less");
    }

    if !table.path.starts_with('/') || table.path.parse::<PathAndQuery>().is_err() {
        r.problems
            .error(
                codes::BAD_TEXT,
                table.path.at,
                format!("invalid delivery path `{}`", table.path.value),
            )
            .help("use an absolute path, for example `path = \"/messages\"`");
    }

    Some(QueueDelivery {
        service: Arc::clone(&table.service.as_ref()?.value),
        at_once: table.at_once.get(),
        rate: table.rate.map(|rate| rate.value),
        attempts: table.attempts.get(),
        statuses: table
            .statuses
            .as_ref()
            .map(|statuses| statuses.iter().map(|status| status.get()).collect()),
        backoff: table.backoff.value,
        expires: table.expires.value,
        path: Arc::clone(&table.path.value),
    })
}

/// Builds the placeholder service of a queue without `deliver`, with all defaults. A request is
/// prepared for a queue in the same way as for forwarding, and that needs a service.
fn unserved(queue: &str, at: Span, r: &mut ConfigReader<'_>) -> Option<Arc<ServiceConfig>> {
    // A service without an endpoint would not pass its check, so it gets one that is dropped again.
    let table = Spanned {
        value: r.read_default("{ endpoints = ['http://queue.invalid'] }", at)?,
        at,
    };
    Some(Arc::new(ServiceConfig {
        endpoints: Vec::new(),
        ..service::service(&format!("queue:{queue}").into(), table, r)?
    }))
}

/// Returns the service to which the queue with this name delivers, or a placeholder service if the
/// queue has no `deliver`.
pub(super) fn service(
    name: &Spanned<Arc<str>>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<ServiceConfig>> {
    let queue = known.queues.resolve(name, codes::UNKNOWN_QUEUE, r)??;
    match &queue.service {
        QueueService::Unserved(service) => Some(Arc::clone(service)),
        QueueService::Named(name) => {
            // An unknown service is reported once by `with_routes`, and not for each route.
            if !known.services.contains(name) {
                return None;
            }
            known.services.resolve(name, codes::UNKNOWN_SERVICE, r)?
        }
    }
}

/// Reports queues of type `redis` if there is no `[redis]`, or if the response cache uses it, too.
/// Returns whether there are any such queues.
pub(super) fn use_redis(
    known: &ConfigDefinitions,
    has_redis: bool,
    holds_cached_responses: bool,
    r: &mut ConfigReader<'_>,
) -> bool {
    let queues = known
        .queues
        .all
        .iter()
        .filter_map(|definition| definition.value.as_ref());
    let in_redis: Vec<_> = queues
        .filter(|queue| matches!(queue.config.store, QueueStore::Redis { .. }))
        .collect();

    if !has_redis {
        for queue in &in_redis {
            let problem = r.problems.error(
                codes::MISSING_KEY,
                queue.at,
                "a queue of type `redis` requires a [redis] section",
            );
            problem.help("add [redis] with `address = \"redis.internal:6379\"`");
        }
    }

    if let Some(queue) = in_redis.first()
        && holds_cached_responses
    {
        let message = "this queue shares Redis with the response cache, so cached responses can \
                       exhaust the memory that the queue needs";
        r.problems
            .warning(codes::SHARED_REDIS, queue.at, message)
            .help(
                "to resolve this warning, set `region = \"peers\"` in [cache], or move the queue \
                 out of Redis",
            );
    }

    !in_redis.is_empty()
}

/// Checks `enqueue` of a route. Returns `None` if the route has none, or its queue has errors.
pub(super) fn enqueue(
    id: &RouteId,
    route: &RouteTable,
    providers: &[Arc<AuthProvider>],
    request: Option<&RequestRewrite>,
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<Enqueue>> {
    let choice = route.enqueue.as_ref()?;
    let queue = &known.queues.get(&choice.queue)?.value.as_ref()?.config;
    let path = route.r#match.as_ref().map(|written| &written.parsed.path);

    // A route with a service of its own queues only the requests that ask for it, with
    // `Prefer: respond-async`.
    let is_on_request = route.service.is_some();

    if !providers.is_empty() {
        check_signing_key(queue, choice.at, r);
    }
    if !is_on_request {
        warn_of_keys_for_service(route, queue, r);
    }
    if let Some(request) = request {
        check_added_headers(request, providers, queue, route.request.at, r);
    }

    let status_path = match path {
        Some(path) if is_on_request && queue.deliver.is_some() => {
            Some(status_route::status_path(id, path))
        }
        _ => None,
    };
    let defaults = Enqueue {
        queue: Arc::clone(queue),
        group: None,
        id: None,
        id_in_body: None,
        status: 202,
        headers: Vec::new(),
        ignore_headers: Vec::new(),
        is_on_request,
        status_path,
    };

    // `enqueue = "orders"` has no options; `enqueue = { queue = "orders", … }` may have some.
    let enqueue = match &choice.table {
        Some(table) => with_options(defaults, table, providers, path, r),
        None => defaults,
    };
    Some(Arc::new(enqueue))
}

/// Checks `headers`, `group`, `id` and `status` of `enqueue`, and puts them over the `defaults`.
fn with_options(
    defaults: Enqueue,
    table: &EnqueueTable,
    providers: &[Arc<AuthProvider>],
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Enqueue {
    let headers = stored_headers(table, providers, r);
    if let Some(group) = &table.group {
        limit::check_key_capture(group, group.at, path, r);
    }
    let (id, id_in_body) = match message_id(table, path, r) {
        Some(MessageIdSource::Key(part)) => (Some(part.clone()), None),
        Some(MessageIdSource::Body(field)) => (None, Some(field.clone())),
        None => (None, None),
    };
    let status = status(table, r);
    let ignored = table.ignore_headers.0.iter();

    Enqueue {
        headers,
        ignore_headers: ignored.filter_map(|name| header_name(name, r)).collect(),
        group: table.group.as_ref().map(|group| group.value.clone()),
        id,
        id_in_body,
        status,
        ..defaults
    }
}

/// Reports a queue whose deliveries would not name their callers, because the node has no lasting
/// key with which to sign the messages in the broker.
fn check_signing_key(queue: &QueueConfig, at: Span, r: &mut ConfigReader<'_>) {
    let has_key = !queue.secrets.is_empty() || r.has_cluster || r.has_state_dir;
    if queue.store.is_broker() && queue.deliver.is_some() && !has_key {
        let message = "`state_dir` is not set, so the node has no key to sign messages with, and the \
                       service would not receive the caller's identity";
        let help = format!(
            "add `secret = {{ env = \"QUEUE_SECRET\" }}` to [queue.{}], or `state_dir = \
             \"/var/lib/shoal\"` to [node]",
            queue.name
        );
        r.problems
            .error(codes::NO_STATE_DIR, at, message)
            .help(help);
    }
}

/// Warns of keys of the route that deliveries take from the queue's service instead.
fn warn_of_keys_for_service(route: &RouteTable, queue: &QueueConfig, r: &mut ConfigReader<'_>) {
    let keys = [
        ("deadlines", span_of(&route.deadlines)),
        ("retry", span_of(&route.retry)),
    ];

    for (key, at) in keys {
        if let Some(at) = at
            && route.meta.is_written(key)
        {
            let message = format!("route-level `{key}` does not apply to queue deliveries");
            r.problems
                .error(codes::NO_EFFECT, at, message)
                .help(format!("move this key to {}", service_section(queue)));
        }
    }
}

/// Returns the TOML header of the service to which the queue delivers, for use in a hint.
fn service_section(queue: &QueueConfig) -> String {
    let name = queue
        .deliver
        .as_ref()
        .map_or("NAME", |deliver| &deliver.service);
    format!("[service.{name}]")
}

/// Reports credentials among the headers that the route adds, because they would be stored.
fn check_added_headers(
    request: &RequestRewrite,
    providers: &[Arc<AuthProvider>],
    queue: &QueueConfig,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    for (name, value) in request.headers.set.iter().chain(&request.headers.add) {
        let is_secret = match value {
            HeaderEditValue::Fixed(value) => value.is_sensitive(),
            HeaderEditValue::Template { sensitive, .. } => *sensitive,
        };

        if is_secret || is_credential(name, providers) {
            let message =
                format!("header `{name}` contains a credential and cannot be stored in a queue");
            let help = format!(
                "set `credentials` in {} to authenticate each delivery",
                service_section(queue)
            );
            r.problems
                .error(codes::FORBIDDEN_HEADER, at, message)
                .help(help);
        }
    }
}

fn is_credential(name: &HeaderName, providers: &[Arc<AuthProvider>]) -> bool {
    Enqueue::is_credential(name)
        || providers
            .iter()
            .any(|provider| !provider.is_webhook() && provider.header == name)
}

/// Checks and returns `enqueue.headers`.
fn stored_headers(
    table: &EnqueueTable,
    providers: &[Arc<AuthProvider>],
    r: &mut ConfigReader<'_>,
) -> Vec<HeaderName> {
    let mut headers = Vec::new();
    for written in &table.headers.0 {
        match r.header_names.parse(written) {
            Ok(name) if is_credential(&name, providers) => {
                let message = "credential headers cannot be stored in a queue";
                let help = "remove this header; deliveries identify the caller in `x-shoal-client` \
                            and use the service's own `credentials`";
                r.problems
                    .error(codes::FORBIDDEN_HEADER, written.at, message)
                    .help(help);
            }
            Ok(name) => headers.push(name),
            Err(error) => {
                r.report::<()>(error, written.at, written);
            }
        }
    }

    headers
}

/// Checks and returns `enqueue.id`, which says where a request has its idempotency key.
fn message_id<'t>(
    table: &'t EnqueueTable,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<&'t MessageIdSource> {
    let id = table.id.as_ref()?;
    match &id.value {
        MessageIdSource::Key(part) => limit::check_key_capture(part, id.at, path, r),
        MessageIdSource::Body(field) => {
            if !names_one_field(field) {
                let message = format!("`{field}` does not select a single field");
                r.problems
                    .error(codes::BAD_JSON_PATH, id.at, message)
                    .help("use dot-separated field names, for example \"body:event.id\"");
                return None;
            }
        }
    }

    Some(&id.value)
}

/// Checks and returns `enqueue.status`.
fn status(table: &EnqueueTable, r: &mut ConfigReader<'_>) -> u16 {
    let status = table.status.get();
    if status == 201 {
        let message =
            "`status` must not be 201: queuing a request does not create the resource yet";
        r.problems
            .error(codes::OUT_OF_RANGE, table.status.at, message)
            .help("use 200 or 202");
    }

    status
}

fn names_one_field(path: &str) -> bool {
    path.split('.')
        .all(|name| !name.is_empty() && !name.contains(['[', '*', '$']))
}

/// Returns each queue that has no errors, with the route by which it delivers. A queue that no
/// route names still delivers its messages.
pub(super) fn with_routes(
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Vec<QueueWithRoute> {
    let mut queues = Vec::new();
    for definition in &known.queues.all {
        let Some(queue) = &definition.value else {
            continue;
        };

        let (service, unserved) = match &queue.service {
            QueueService::Named(name) => {
                let Some(service) = known
                    .services
                    .resolve(name, codes::UNKNOWN_SERVICE, r)
                    .flatten()
                else {
                    continue;
                };
                oauth::check_without_caller(&service, "a queue delivery", name.at, r);
                (service, None)
            }
            QueueService::Unserved(service) => (Arc::clone(service), Some(Arc::clone(service))),
        };

        queues.push(QueueWithRoute {
            config: Arc::clone(&queue.config),
            route: Arc::new(delivery_route(&queue.config, service, r)),
            unserved,
        });
    }

    queues
}

/// Builds the route by which a queue delivers, with limits for its `at_once` and `rate`.
fn delivery_route(
    queue: &QueueConfig,
    service: Arc<ServiceConfig>,
    r: &mut ConfigReader<'_>,
) -> Route {
    let scope = limit::scope(None, r);
    let mut limits = Vec::new();

    if let Some(deliver) = &queue.deliver {
        // Every `Limit` has a rate, also one that counts concurrent requests.
        let rate = Rate {
            count: deliver.at_once,
            per: Duration::from_secs(1),
        };
        limits.push(Arc::new(Limit {
            concurrent: Some(deliver.at_once),
            is_exact: true,
            ..delivery_limit(queue, "at_once", rate, deliver.at_once, scope)
        }));

        if let Some(rate) = deliver.rate {
            let burst = limit::one_second_of(rate);
            limits.push(Arc::new(delivery_limit(queue, "rate", rate, burst, scope)));
        }
    }

    let id = format!("queue:{}", queue.name);
    Route {
        limits: limits.into(),
        ..own_route(id, service, queue.place.clone())
    }
}

fn delivery_limit(
    queue: &QueueConfig,
    key: &str,
    rate: Rate,
    burst: u64,
    scope: LimitScope,
) -> Limit {
    let name = LimitName::new(format!("queue:{}#{key}", queue.name));
    Limit {
        key: vec![KeyPart::Route],
        scope,
        place: queue.place.clone(),
        ..Limit::new(name, rate, burst)
    }
}

/// Builds a route to `service` for requests that the node itself originates, such as the deliveries
/// of a queue.
pub(super) fn own_route(id: String, service: Arc<ServiceConfig>, place: SourceLocation) -> Route {
    let matcher = RouteMatcher {
        match_text: "".into(),
        list: None,
        ignores_case: false,
        keeps_spellings: false,
        methods: Vec::new(),
        host: HostPattern::Any,
        path: PathPattern {
            segments: Vec::new(),
            catch_all: None,
            rest_begins: None,
            groups: None,
        },
        headers: Box::default(),
        query: Box::default(),
        path_regex: None,
        priority: None,
        listeners: Vec::new(),
        http_only_hosts: None,
        is_of_ingress: false,
        tunnel: None,
        handshake: None,
    };

    let action = RouteAction::Forward(ForwardAction {
        split: vec![(service, 1)],
        sticky: None,
    });

    plain_route(id, matcher, action, place)
}

/// Builds a route without any policy.
pub(super) fn plain_route(
    id: String,
    matcher: RouteMatcher,
    action: RouteAction,
    place: SourceLocation,
) -> Route {
    Route {
        limits: Box::default(),
        id: RouteId::new(id),
        index: config::routing_table::NO_SLOT,
        build: Default::default(),
        matcher: Arc::new(matcher),
        action,
        files: None,
        errors: None,
        versions: None,
        operations: None,
        operation: None,
        validate: None,
        enqueue: None,
        announcements: Box::default(),
        cost: 1,
        reported_cost: None,
        limit_headers: Box::default(),
        importance: Default::default(),
        networks: Default::default(),
        providers: Box::default(),
        auth_rule: AuthRule::Any,
        access: Default::default(),
        rules: None,
        cors: None,
        request: Default::default(),
        response: Default::default(),
        compress: false,
        cache: None,
        purge: Box::default(),
        read_only_post: false,
        transparent: false,
        max_body: None,
        is_max_body_written: false,
        written: Default::default(),
        deadlines: None,
        retry: None,
        encoded_slash: true,
        semicolon: true,
        double_slash: true,
        double_escape: true,
        refuses_above_root: false,
        buffers_uploads: false,
        websocket: false,
        named_headers: Default::default(),
        place,
    }
}
