//! Builds the configuration from the tables that were read: resolves names and reports contradictions.
//!
//! A part with errors still counts as defined, so that routes that name it are not reported too. Functions here return `None` after
//! reporting a problem, and go on with the rest.

mod allowances;
mod api;
mod auth;
mod cluster;
mod config_settings;
mod cors;
mod credentials;
mod defaults;
mod discovery;
mod grpc;
mod header_edits;
mod health;
mod kubernetes;
mod limit;
mod loops;
mod matcher;
mod node;
mod node_sections;
mod operators;
mod otlp;
mod overlap;
mod path_regex;
mod provider;
mod redis;
mod route;
mod service;
mod tokens;

pub(crate) use node_sections::NodeSections;

use crate::{
    AuthProvider, GatewayConfig, Limit, LimitBackend, ListenerConfig, NamedHeaders, Revision, RoutingTable, ServiceConfig, SourceLocation,
    document::{Span, Spanned},
    file::{
        ConfigReader, ConfigValue, Root, RouteTable, ServiceTable,
        api::ApiTable,
        auth::ProviderTable,
        closest_match,
        defaults::DefaultsTable,
        limit::{LimitTable, RedisTable},
        reader::Section,
        tokens::TokensTable,
        value::{ConfigName, SpannedMap},
    },
    problem::codes,
};
use api::ApiDefinition;
use node_sections::Operators;
use std::{collections::HashMap, sync::Arc};

/// The sections that all nodes share, from any number of files.
#[derive(Default)]
pub(crate) struct SharedTables {
    service: NamedTables<ServiceTable>,
    limit: NamedTables<LimitTable>,
    auth: NamedTables<ProviderTable>,
    api: NamedTables<ApiTable>,
    route: Vec<Spanned<RouteTable>>,
    defaults: Vec<Spanned<DefaultsTable>>,
    tokens: Vec<Spanned<TokensTable>>,
    redis: Vec<Spanned<RedisTable>>,
}

impl SharedTables {
    pub(crate) fn take_from(&mut self, root: &mut Root) {
        // Reading it has checked it.
        let _ = root.version;
        self.service.append(&mut root.service.value.0);
        self.limit.append(&mut root.limit.value.0);
        self.auth.append(&mut root.auth.value.0);
        self.api.append(&mut root.api.value.0);
        self.route.append(&mut root.route.value);
        self.defaults.extend(root.defaults.take());
        self.tokens.extend(root.tokens.take());
        self.redis.extend(root.redis.take());
    }
}

/// Builds the configuration. It may be used only if no error was reported.
pub(crate) fn build_gateway(own: NodeSections, shared: SharedTables, r: &mut ConfigReader<'_>) -> Option<GatewayConfig> {
    let NodeSections { at: main, node, config, cluster, listeners, mut admin, operators, telemetry, drills, kubernetes, allowed: _ } = own;
    let has_documents = matches!(operators, Operators::Own(_));
    let defaults = first(shared.defaults, "[defaults]", r);
    let tokens = tokens::tokens(first(shared.tokens, "[tokens]", r), r);
    r.has_redis = !shared.redis.is_empty();
    let redis = first(shared.redis, "[redis]", r).map(|redis| (redis.at, redis::redis(redis, r)));

    let mut known = ConfigDefinitions {
        listeners,
        services: Definitions::new("service", "[service.NAME]", shared.service, r, service::service),
        limits: Definitions::new("limit", "[limit.NAME]", shared.limit, r, limit::named_limit),
        providers: Definitions::new("provider", "[auth.NAME]", shared.auth, r, provider::provider),
        apis: Definitions::new("api", "[api.NAME]", shared.api, r, api::api),
    };
    let kubernetes = kubernetes::kubernetes(kubernetes, &known.services, has_documents, r);
    let operator_providers = match operators {
        Operators::Own(providers) => providers,
        Operators::Shared(written) => {
            if let Some(admin) = &mut admin {
                admin.operators = operators::rules(&written, admin.bind.is_some(), &mut known.providers, r);
            }
            Vec::new()
        }
    };
    let routes = route::routes(shared.route, defaults.as_deref(), &mut known, r);

    // After an error, a part may only seem to be unused.
    if r.problems.errors() == 0 {
        known.services.report_unused(r);
        known.limits.report_unused(r);
        known.providers.report_unused(r);
        known.apis.report_unused(r);
        auth::check_plans(&routes, &known.providers, r);
        let mut limits = known.limits.all.iter().filter_map(|limit| limit.value.as_ref());
        if let Some((at, _)) = redis.as_ref().filter(|_| !limits.any(|limit| limit.backend == LimitBackend::Redis)) {
            r.problems
                .warning(codes::UNUSED, *at, "no limit is counted by this Redis")
                .help("write `backend = \"redis\"` into a [limit.NAME]");
        }
        if known.listeners.all.is_empty() && !r.is_for_any_node {
            let problem = r.problems.warning(codes::NOTHING_SERVED, main, "there is no listener, so nothing is served");
            problem.help("add [listen.main] with bind = \"127.0.0.1:8080\"");
        } else if routes.is_empty() && !has_documents {
            let problem = r.problems.warning(codes::NOTHING_SERVED, main, "there is no route, so every request is answered 404");
            problem.help("add [[route]] with match = \"/**\" and a service");
        }
    }
    let routes = RoutingTable::new(routes);
    tokens::check_use(&tokens, &known.listeners, &known.providers, &node, r);
    tokens::check_routes(&tokens, &known.listeners, &routes, r);
    loops::report(&routes, &known.listeners, &known.services, r);
    node::check_https_reachable(&known.listeners, &routes, &node, r);
    let providers = [known.providers.into_values(), operator_providers].concat();
    let mut telemetry = telemetry?;
    for provider in &providers {
        let redact = &mut telemetry.access_log.redact;
        if !redact.contains(&provider.header) {
            redact.push(provider.header.clone());
        }
    }
    Some(GatewayConfig {
        revision: Revision("".into()),
        node,
        config,
        cluster: cluster?,
        listeners: known.listeners.into_values(),
        services: known.services.into_values(),
        limits: known.limits.into_values(),
        default_limits: defaults.iter().flat_map(|table| &table.limit).flat_map(|names| &names.0).map(|name| Arc::clone(name)).collect(),
        providers,
        apis: known.apis.into_values().iter().map(|api| api.config.clone()).collect(),
        tokens,
        routes,
        redis: match redis {
            Some((_, redis)) => Some(redis?),
            None => None,
        },
        kubernetes,
        admin: admin?,
        telemetry,
        drills,
        files: Vec::new(),
        sources: Vec::new(),
        carried: r.carried.clone(),
    })
}

/// Returns the only table of its kind, or an empty one with all defaults.
fn single<T: ConfigValue>(tables: Vec<Spanned<T>>, name: &str, main: Span, r: &mut ConfigReader<'_>) -> Spanned<T> {
    first(tables, name, r).unwrap_or_else(|| Spanned { value: r.read_empty_table(main), at: main })
}

/// Returns the only table of its kind, if there is one. Reports duplicates in other files.
fn first<T>(mut tables: Vec<Spanned<T>>, name: &str, r: &mut ConfigReader<'_>) -> Option<Spanned<T>> {
    for again in tables.iter().skip(1) {
        let problem = r.problems.error(codes::DUPLICATE_NAME, again.at, format!("{name} is written in two files"));
        problem.help("keep one of them").also(tables[0].at);
    }
    (!tables.is_empty()).then(|| tables.swap_remove(0))
}

/// The parts that routes can refer to.
struct ConfigDefinitions {
    listeners: Definitions<ListenerConfig>,
    services: Definitions<ServiceConfig>,
    limits: Definitions<Limit>,
    providers: Definitions<AuthProvider>,
    apis: Definitions<ApiDefinition>,
}

/// The parts of one kind, such as all services, by name.
struct Definitions<T> {
    kind: &'static str,
    header: &'static str,
    all: Vec<Definition<T>>,
    index: HashMap<Arc<str>, usize>,
}

struct Definition<T> {
    name: Arc<str>,
    at: Span,
    /// `None` if the part has errors.
    value: Option<Arc<T>>,
    header_names: NamedHeaders,
    used: bool,
}

impl<T> Definition<T> {
    /// What refers to a part names its headers, too.
    fn mark_used(&mut self, r: &mut ConfigReader<'_>) {
        self.used = true;
        r.header_names.include(&self.header_names);
    }
}

impl<T> Definitions<T> {
    fn new<W: Section>(
        kind: &'static str,
        header: &'static str,
        written: NamedTables<W>,
        r: &mut ConfigReader<'_>,
        make: fn(&Arc<str>, Spanned<W>, &mut ConfigReader<'_>) -> Option<T>,
    ) -> Self {
        let mut definitions = Self { kind, header, all: Vec::new(), index: HashMap::new() };
        for (name, table) in written {
            if let Some(earlier) = definitions.index.get(&name.value) {
                let message = format!("{kind} `{}` is defined twice", name.value);
                let problem = r.problems.error(codes::DUPLICATE_NAME, name.at, message);
                problem.help("rename one of them, or take it away").also(definitions.all[*earlier].at);
                continue;
            }
            if !ConfigName::is_valid(&name) {
                ConfigName::report_invalid(&name, name.at, r);
            }
            let begun = r.header_names.mark();
            r.header_names.include(&table.value.meta().header_names);
            let value = make(&name.value, table, r).map(Arc::new);
            definitions.index.insert(Arc::clone(&name.value), definitions.all.len());
            definitions.all.push(Definition {
                name: name.value,
                at: name.at,
                value,
                header_names: r.header_names.since(begun),
                used: false,
            });
        }
        definitions
    }

    fn contains(&self, name: &str) -> bool {
        self.index.contains_key(name)
    }

    /// Returns the part with this name and marks it as used. The inner option is `None` if the part has errors.
    fn resolve(&mut self, name: &Spanned<Arc<str>>, unknown: &'static str, r: &mut ConfigReader<'_>) -> Option<Option<Arc<T>>> {
        if let Some(index) = self.index.get(&name.value) {
            let definition = &mut self.all[*index];
            definition.mark_used(r);
            return Some(definition.value.clone());
        }
        if !r.lost_header {
            let near = closest_match(&name.value, self.all.iter().map(|definition| &*definition.name));
            let (suggestion, or) = near.map(|near| (format!("; did you mean `{near}`?"), "or ")).unwrap_or_default();
            let message = format!("there is no {} `{}`{suggestion}", self.kind, name.value);
            r.problems.error(unknown, name.at, message).help(format!("{or}define it: {}", self.header.replace("NAME", &name.value)));
        }
        None
    }

    /// Returns all parts and marks them as used.
    fn use_all(&mut self, r: &mut ConfigReader<'_>) -> Vec<Arc<T>> {
        self.all.iter_mut().for_each(|definition| definition.mark_used(r));
        self.all.iter().filter_map(|definition| definition.value.clone()).collect()
    }

    fn report_unused(&self, r: &mut ConfigReader<'_>) {
        for unused in self.all.iter().filter(|definition| !definition.used) {
            let message = format!("{} `{}` is used by no route", self.kind, unused.name);
            r.problems.warning(codes::UNUSED, unused.at, message).help("name it in a route, or take it away");
        }
    }

    fn into_values(self) -> Vec<Arc<T>> {
        self.all.into_iter().filter_map(|definition| definition.value).collect()
    }
}

type NamedTables<W> = Vec<(Spanned<Arc<str>>, Spanned<W>)>;

/// Reports header names that differ only in case.
fn report_case_duplicates<T>(named: &SpannedMap<T>, r: &mut ConfigReader<'_>) {
    let mut seen: HashMap<String, Span> = HashMap::new();
    for (name, _) in &named.0 {
        if let Some(earlier) = seen.insert(name.to_ascii_lowercase(), name.at) {
            let message = format!("`{}` is written twice; headers do not tell capitals apart", name.value);
            r.problems.error(codes::DUPLICATE_KEY, name.at, message).also(earlier);
        }
    }
}

fn place(at: Span, r: &ConfigReader<'_>) -> SourceLocation {
    r.documents.place(at)
}
