//! Builds the configuration from the tables that were read: resolves names and reports
//! contradictions.
//!
//! A part with errors still counts as defined, so that routes that name it are not reported too.
//! Functions here return `None` after reporting a problem, and go on with the rest.
//!
//! In all these modules, `r` is the reader that collects the problems, `at` is a location in a
//! file, and a value that is `written` is as the file has it, before any check. A document is a
//! named piece of configuration that comes from outside the node's own file.

mod access_log;
mod acme;
mod allowances;
mod api;
mod auth;
mod ban;
mod bodies;
mod cache;
mod ciphers;
mod closed;
mod cluster;
mod conditions;
mod config_settings;
mod console_route;
mod cors;
mod credentials;
mod defaults;
mod definitions;
mod discovery;
mod envoy;
mod grpc;
mod header_edits;
mod health;
mod implied_identity;
mod key_vault;
mod kubernetes;
mod limit;
mod links;
mod locks;
mod login;
mod lookup;
mod loops;
mod matcher;
mod node;
mod node_identity;
mod node_sections;
mod oauth;
mod object_part;
mod object_settings;
mod open_routes;
mod operations;
mod operators;
mod otlp;
mod overlap;
mod part;
mod path_regex;
mod processor;
mod provider;
mod queue;
mod redis;
mod route;
mod route_ids;
mod route_list;
mod route_reuse;
mod service;
mod token_receivers;
mod tokens;
mod transparency;
mod tunnel;
mod webhook;

pub use implied_identity::HOST_NAME_VARIABLE;
pub use key_vault::key_vault_access;
pub(crate) use links::Link;
pub use node_identity::{NodeIdentity, OwnCluster, node_identity};
pub(crate) use node_sections::NodeSections;
pub use object_part::{
    CheckedPart, ErrorServiceDraft, PartValues, RouteExtras, ShareDraft, check_object_part,
};
pub(crate) use part::{Part, SharedTables};

use crate::file::{ConfigReader, ConfigValue, Root, defaults::DefaultsTable, value::SpannedMap};
use config::{
    AccessLogConfig, AuthProvider, GatewayConfig, LimitBackend, ListenerConfig, RedisConfig,
    RegionTier, Revision, Route, RoutingTable, SourceLocation,
    problem::codes,
    source_text::{Span, Spanned},
    spelling::closest_match,
};
use definitions::{ConfigDefinitions, Definitions};
use http::{HeaderName, header};
use node_sections::Operators;
use std::{collections::HashMap, sync::Arc};

/// Builds the configuration from the node's own sections and the routes and definitions (`parts`)
/// of all files and documents. The result may be used only if no error was reported.
///
/// A new check that spans several parts needs its dependency in [`Link`], or incremental updates
/// will skip it.
pub(crate) fn build_gateway(
    own: NodeSections,
    parts: &mut [&mut Part],
    r: &mut ConfigReader<'_>,
) -> Option<GatewayConfig> {
    let NodeSections {
        at: main_file_at,
        node,
        config,
        cluster,
        listeners,
        acme,
        mut admin,
        operators,
        telemetry,
        drills,
        cache,
        kubernetes,
        objects,
        key_vault,
        allowed: _,
    } = own;
    // Operators have providers of their own exactly when the routes come from documents.
    let has_documents = matches!(operators, Operators::Own(_));

    let defaults = shared_section(parts, "[defaults]", |part| &part.defaults, r);
    let tokens = shared_section(parts, "[tokens]", |part| &part.tokens, r);
    let tokens = tokens::tokens(tokens, r);
    let redis = redis_section(parts, r);
    let cache = cache::node_cache(&cache, redis.is_some(), r);
    let is_cache_in_redis = cache.region == RegionTier::Redis;

    let mut known = join_definitions(listeners, parts, r);
    known.admin = admin.as_ref().and_then(|admin| admin.bind);
    let kubernetes = kubernetes::kubernetes(kubernetes, &known.services, has_documents, r);

    let operator_providers = match operators {
        Operators::Own(providers) => providers,
        Operators::Shared(written) => {
            if let Some(admin) = &mut admin {
                admin.operators =
                    operators::rules(&written, admin.bind.is_some(), &mut known.providers, r);
            }
            Vec::new()
        }
    };

    let (mut routes, drafts) = route_list::routes(parts, defaults.as_deref(), &mut known, r);
    if let Some(defaults) = &defaults {
        locks::check_queues(&known, defaults, r);
    }

    queue::add_status_routes(&mut routes);
    let has_queues_in_redis = queue::use_redis(&known, redis.is_some(), is_cache_in_redis, r);
    let queues = queue::with_routes(&mut known, r);
    let processors = processor::with_routes(&mut known, r);
    let lookups = lookup::with_routes(&mut known, r);

    // Kubernetes objects add routes later, and a route with errors is missing from `routes`.
    let are_all_routes_known = objects.is_none() && r.problems.errors() == 0;
    let bans = parts.iter().flat_map(|part| &part.bans);
    let bans = Definitions::joined("ban", "[ban.NAME]", bans, r);
    let bans = ban::rules(bans, are_all_routes_known.then_some(&routes[..]), r);

    envoy::check_limits(&mut known, r);
    let objects = objects.map(|settings| {
        object_settings::objects(settings, defaults.as_ref(), &routes, &mut known, r)
    });

    let operators = admin.as_ref().map_or(&[][..], |admin| &admin.operators);
    oauth::check_shared_names(&routes, operators, &known, r);

    // After an error, a part may only seem to be unused.
    r.drop_closed_problems();
    if r.problems.errors() == 0 {
        warn_of_ineffective_definitions(&known, &routes, r);
        if let Some(redis) = &redis
            && !is_cache_in_redis
            && !has_queues_in_redis
        {
            warn_if_redis_is_unused(redis.at, &known, &routes, r);
        }

        // Kubernetes objects bring listeners and routes of their own.
        if objects.is_none() {
            warn_if_nothing_is_served(main_file_at, &known, &routes, has_documents, r);
        }
    }

    let routes = RoutingTable::new(routes, route::unrouted_answers(defaults.as_deref(), r));
    tokens::check_use(&tokens, &known.listeners, &known.providers, &node, r);
    tokens::check_routes(&tokens, &known.listeners, &routes, r);
    if routes.has_tunnels() {
        tunnel::check_listeners(&drafts, &routes, &known, &node, r);
    }
    open_routes::check(&routes, &drafts, defaults.as_deref(), &known, &node, r);
    loops::report(&routes, &known.listeners, &known.services, r);
    if let Some(bind) = known.admin {
        console_route::check(&routes, bind, &known, r);
    }

    token_receivers::check(&known, r);
    node::check_https_reachable(&known.listeners, &routes, &node, r);

    let providers = [known.providers.into_values(), operator_providers].concat();
    let mut telemetry = telemetry?;
    redact_credentials(&mut telemetry.access_log, &providers);

    // Errors in `[redis]` fail the whole build, unless its document is already known to be
    // unservable. Then only the routes that need Redis fail.
    let redis = match redis {
        Some(redis) if !r.closing.lacks_redis => Some(redis.config?),
        _ => None,
    };
    let apis = known.apis.values().map(|api| api.config.clone()).collect();

    Some(GatewayConfig {
        revision: Revision("".into()),
        node,
        config,
        cluster: cluster?,
        listeners: known.listeners.into_values(),
        acme: acme.map(Arc::new),
        services: known.services.into_values(),
        limits: known.limits.into_values(),
        default_limits: default_limit_names(defaults.as_deref()),
        providers,
        apis,
        queues,
        processors,
        lookups,
        bans,
        tokens,
        routes: Arc::new(routes),
        cache,
        redis,
        kubernetes,
        objects,
        key_vault,
        admin: admin?,
        telemetry,
        drills,
        files: Vec::new(),
        sources: Vec::new(),
        body_files: std::mem::take(&mut r.compiled.texts).into_iter().collect(),
        carried: r.carried.clone(),
        held: Default::default(),
        inputs: Default::default(),
    })
}

/// Returns a section that only one of the files and documents may have. Reports duplicates.
fn shared_section<T: Clone>(
    parts: &[&mut Part],
    name: &str,
    tables_of: fn(&Part) -> &[Spanned<T>],
    r: &mut ConfigReader<'_>,
) -> Option<Spanned<T>> {
    let tables = parts.iter().flat_map(|part| tables_of(part)).cloned();
    first(tables.collect(), name, r)
}

struct RedisSection {
    at: Span,
    /// `None` if the section has errors.
    config: Option<RedisConfig>,
}

/// Checks `[redis]`, if there is one. If it has errors and its document cannot be served, notes
/// that in `r`, so that only the routes that need Redis fail.
fn redis_section(parts: &[&mut Part], r: &mut ConfigReader<'_>) -> Option<RedisSection> {
    let Some(table) = shared_section(parts, "[redis]", |part| &part.redis, r) else {
        r.closing.lacks_redis = false;
        return None;
    };

    let at = table.at;
    let has_valid_keys = table.meta.is_valid();
    let config = redis::redis(table, r);
    let is_usable = has_valid_keys && config.is_some();
    r.closing.lacks_redis = r.closed_at(at).is_some() && !is_usable;

    Some(RedisSection { at, config })
}

/// Collects the definitions of all files and documents. Reports duplicate names.
fn join_definitions(
    listeners: Definitions<ListenerConfig>,
    parts: &[&mut Part],
    r: &mut ConfigReader<'_>,
) -> ConfigDefinitions {
    let services = parts.iter().flat_map(|part| &part.services);
    let limits = parts.iter().flat_map(|part| &part.limits);
    let providers = parts.iter().flat_map(|part| &part.providers);
    let apis = parts.iter().flat_map(|part| &part.apis);
    let queues = parts.iter().flat_map(|part| &part.queues);
    let processors = parts.iter().flat_map(|part| &part.processors);
    let lookups = parts.iter().flat_map(|part| &part.lookups);

    ConfigDefinitions {
        admin: None,
        listeners,
        services: Definitions::joined("service", "[service.NAME]", services, r),
        limits: Definitions::joined("limit", "[limit.NAME]", limits, r),
        providers: Definitions::joined("provider", "[auth.NAME]", providers, r),
        apis: Definitions::joined("api", "[api.NAME]", apis, r),
        queues: Definitions::joined("queue", "[queue.NAME]", queues, r),
        processors: Definitions::joined("processor", "[processor.NAME]", processors, r),
        lookups: Definitions::joined("lookup", "[lookup.NAME]", lookups, r),
    }
}

/// Warns of definitions that no route uses, or that cannot work as the routes use them.
fn warn_of_ineffective_definitions(
    known: &ConfigDefinitions,
    routes: &[Arc<Route>],
    r: &mut ConfigReader<'_>,
) {
    known.services.report_unused(r);
    known.limits.report_unused(r);
    limit::check_yielding(&known.limits, r);
    known.providers.report_unused(r);
    known.apis.report_unused(r);
    known.queues.report_unused(r);
    known.processors.report_unused(r);
    known.lookups.report_unused(r);

    auth::check_plans(routes, known, r);
    oauth::report_unknown_sources(known, r);
    auth::check_certificate_listeners(routes, known, r);
}

fn warn_if_redis_is_unused(
    redis_at: Span,
    known: &ConfigDefinitions,
    routes: &[Arc<Route>],
    r: &mut ConfigReader<'_>,
) {
    // A document that is checked alone does not know the `[cache]` of the nodes.
    let may_hold_responses = r.is_for_any_node && routes.iter().any(|route| route.has_cache());
    let counts_limits = known
        .limits
        .values()
        .any(|limit| limit.backend == LimitBackend::Redis);

    if !may_hold_responses && !counts_limits {
        r.problems
            .warning(codes::UNUSED, redis_at, "[redis] is not used by any limit")
            .help("set `backend = \"redis\"` in a [limit.NAME] section");
    }
}

fn warn_if_nothing_is_served(
    at: Span,
    known: &ConfigDefinitions,
    routes: &[Arc<Route>],
    has_documents: bool,
    r: &mut ConfigReader<'_>,
) {
    if known.listeners.all.is_empty() && !r.is_for_any_node {
        let message = "no listeners are configured, so no traffic is served";
        r.problems
            .warning(codes::NOTHING_SERVED, at, message)
            .help("add [listen.main] with `bind = \"127.0.0.1:8080\"`");
        return;
    }

    let has_envoy_limits = known.limits.values().any(|limit| limit.envoy.is_some());
    if routes.is_empty() && !has_documents && !has_envoy_limits {
        let message = "no routes are configured, so every request returns 404";
        r.problems
            .warning(codes::NOTHING_SERVED, at, message)
            .help("add a [[route]] with `match = \"/**\"` and a service");
    }
}

/// Tells the access log in which headers and query parameters callers send their credentials.
fn redact_credentials(log: &mut AccessLogConfig, providers: &[Arc<AuthProvider>]) {
    let may_log_queries = log.format.is_some() || log.headers.contains(&header::REFERER);
    if may_log_queries {
        log.credential_parameters = providers
            .iter()
            .filter_map(|provider| provider.query.clone())
            .collect();
    }

    for name in providers.iter().flat_map(|provider| provider.headers()) {
        if !log.redact.contains(name) {
            log.redact.push(name.clone());
        }
    }
}

fn default_limit_names(defaults: Option<&DefaultsTable>) -> Vec<Arc<str>> {
    match defaults.and_then(|defaults| defaults.limit.as_ref()) {
        Some(names) => values_of(&names.0),
        None => Vec::new(),
    }
}

/// Returns a configuration section that only one file may have, or an empty one with all defaults
/// if no file has it. Reports duplicates.
fn single<T: ConfigValue>(
    tables: Vec<Spanned<T>>,
    name: &str,
    main: Span,
    r: &mut ConfigReader<'_>,
) -> Spanned<T> {
    first(tables, name, r).unwrap_or_else(|| Spanned {
        value: r.read_empty_table(main),
        at: main,
    })
}

/// Removes one section from each parsed configuration file that has it, and returns these sections.
fn take_sections<T>(roots: &mut [Root], section: impl FnMut(&mut Root) -> Option<T>) -> Vec<T> {
    roots.iter_mut().filter_map(section).collect()
}

/// Returns the first occurrence of a configuration section that only one file may have, such as
/// `[defaults]`. Reports the others as errors.
fn first<T>(
    mut tables: Vec<Spanned<T>>,
    name: &str,
    r: &mut ConfigReader<'_>,
) -> Option<Spanned<T>> {
    for again in tables.iter().skip(1) {
        let problem = r.problems.error(
            codes::DUPLICATE_NAME,
            again.at,
            format!("{name} is defined in more than one file"),
        );
        problem.help("keep only one definition").also(tables[0].at);
    }

    (!tables.is_empty()).then(|| tables.swap_remove(0))
}

type NamedTables<W> = Vec<(Spanned<Arc<str>>, Spanned<W>)>;

/// Reports header names that differ only in case.
fn report_case_duplicates<T>(named: &SpannedMap<T>, r: &mut ConfigReader<'_>) {
    let mut seen: HashMap<String, Span> = HashMap::new();
    for (name, _) in &named.0 {
        if let Some(earlier) = seen.insert(name.to_ascii_lowercase(), name.at) {
            let message = format!(
                "duplicate header `{}` (header names are case-insensitive)",
                name.value
            );
            r.problems
                .error(codes::DUPLICATE_KEY, name.at, message)
                .also(earlier);
        }
    }
}

fn place(at: Span, r: &ConfigReader<'_>) -> SourceLocation {
    r.texts.place(at)
}

/// Returns where an optional key is written, if it is.
fn span_of<T>(written: &Option<Spanned<T>>) -> Option<Span> {
    written.as_ref().map(|written| written.at)
}

/// Returns the entries of a list without their locations.
fn values_of<T: Clone>(written: &[Spanned<T>]) -> Vec<T> {
    written.iter().map(|entry| entry.value.clone()).collect()
}

/// Parses a header name, or reports why it is not one.
fn header_name(name: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<HeaderName> {
    match r.header_names.parse(name) {
        Ok(header) => Some(header),
        Err(error) => r.report(error, name.at, name),
    }
}

/// Parses a list of header names. Reports and skips the invalid ones.
fn header_names(names: &[Spanned<Arc<str>>], r: &mut ConfigReader<'_>) -> Vec<HeaderName> {
    names
        .iter()
        .filter_map(|name| header_name(name, r))
        .collect()
}

/// Returns the end of a message that suggests the word most similar to `written`. It is empty if
/// none is similar.
fn did_you_mean<'w>(written: &str, words: impl IntoIterator<Item = &'w str>) -> String {
    match closest_match(written, words) {
        Some(word) => format!("; did you mean `{word}`?"),
        None => String::new(),
    }
}
