//! Checks the keys of a `[[route]]` one by one, and assembles the route from the results.

use super::{
    action::action,
    answers, are_providers_known, cost, deadlines, fallbacks, mirrors, path_pattern, request,
    response, retry, span_of, span_of_match,
    unset::{UNSET, shared_if_equal},
};
use crate::{
    check::{
        ConfigDefinitions, auth, cache,
        closed::RouteRemains,
        conditions::{self, RouteInputs},
        cors, limit, lookup,
        overlap::RouteDraft,
        place, processor, queue,
    },
    file::{
        ConfigReader, RouteTable,
        choice::CorsChoice,
        defaults::DefaultsTable,
        value::{DoubleSlashRule, KeepOrReject},
    },
};
use config::{
    AccessKey, AccessKeys, AccessRules, AuthProvider, CachePolicy, CorsPolicy, Deadlines, Enqueue,
    Limit, NetworkRules, ReportedCost, RequestRewrite, ResponseRewrite, RetryPolicy, Route,
    RouteAction, RouteBuild, RouteId, RouteRules, ServiceConfig, ValueTemplate, WrittenKeys,
    header_names::HeaderNameMark, problem::codes, source_text::Spanned,
};
use std::sync::Arc;

/// The checked keys of a route, apart from its match.
pub(super) struct RouteSettings {
    /// `None` after an error.
    action: Option<RouteAction>,
    callers: CallerSettings,
    rules: RouteRules,
    cost: u64,
    reported_cost: Option<Arc<ReportedCost>>,
    deadlines: Option<Deadlines>,
    retry: Option<RetryPolicy>,
    cors: Option<CorsPolicy>,
    /// `None` after an error.
    request: Option<RequestRewrite>,
    response: ResponseRewrite,
    cache: Option<Arc<CachePolicy>>,
    enqueue: Option<Arc<Enqueue>>,
    purge: Vec<ValueTemplate>,
    written: WrittenKeys,
}

/// Who may call a route, and how often. Each list is `None` after an error.
struct CallerSettings {
    limits: Option<Vec<Arc<Limit>>>,
    providers: Option<Vec<Arc<AuthProvider>>>,
    access: AccessRules,
}

impl RouteSettings {
    pub(super) fn check(
        table: &Spanned<RouteTable>,
        id: &RouteId,
        defaults: Option<&DefaultsTable>,
        known: &mut ConfigDefinitions,
        r: &mut ConfigReader<'_>,
    ) -> Self {
        let path = path_pattern(table);
        let action = action(table, path, known, r);
        answers::check(table, r);

        let callers = CallerSettings::check(table, id, known, r);
        let mut rules = callers.conditions(table, defaults, known, r);
        if callers.has_no_authentication() {
            report_importance_by_plan(table, r);
        }
        let (cost, reported_cost) = cost::for_route(table, callers.limits.as_deref(), r);

        let services = services_of(action.as_ref());
        rules.processors = processor::for_route(table, known, r);
        rules.lookups = lookup::for_route(table, known, r);
        rules.mirrors = mirrors::for_route(table, &services, known, r);
        rules.fallbacks = fallbacks::read(&table.fallback, path, known, r);
        rules.is_unlogged = !table.access_log.value;
        rules.is_mcp = table.mcp.value;

        let deadlines = table
            .deadlines
            .as_ref()
            .and_then(|written| Some(deadlines(written, services.first()?)));
        let retry = table
            .retry
            .as_ref()
            .and_then(|written| retry(written, &services, r));
        let may_have_service = matches!(action, None | Some(RouteAction::Forward(_)));
        if !may_have_service {
            report_keys_for_services(table, r);
        }

        let cors = match table.cors.as_deref() {
            Some(CorsChoice::Pages(table)) => cors::cors(table, r),
            Some(CorsChoice::None) | None => None,
        };
        let request = request(&table.request, path, r);
        let response = response(&table.response, path, r);

        let providers = callers.providers.as_deref();
        let cache =
            providers.and_then(|providers| cache::policy(table, providers, request.as_ref(), r));
        let providers = providers.unwrap_or_default();
        let enqueue = queue::enqueue(id, table, providers, request.as_ref(), known, r);
        let purge = cache::purged_tags(table, r);

        Self {
            action,
            callers,
            rules,
            cost,
            reported_cost,
            deadlines,
            retry,
            cors,
            request,
            response,
            cache,
            enqueue,
            purge,
            written: written_keys(table, defaults),
        }
    }

    pub(super) fn action(&self) -> Option<&RouteAction> {
        self.action.as_ref()
    }

    /// Returns the parts of the route that stay in effect if it needs a document that cannot be
    /// served, and a placeholder route takes its requests.
    pub(super) fn remains(
        &self,
        table: &RouteTable,
        id: &RouteId,
        draft: Option<&RouteDraft>,
    ) -> RouteRemains {
        // The route counts as open to every caller only if nothing could restrict it, not even a
        // key with an error or one of its operations.
        let is_open = self.callers.has_no_authentication()
            && table.allow.is_empty()
            && table.meta.has_valid(&["allow", "require"])
            && table.require.0.is_empty()
            && table.lookup.0.is_empty()
            && table.operations.0.is_empty();

        RouteRemains {
            id: id.clone(),
            matcher: draft.map(|draft| Arc::clone(&draft.matcher)),
            limits: self.callers.limits.clone().unwrap_or_default(),
            is_open,
        }
    }

    /// Builds the route, without versions and operations. Returns `None` if a part that it needs
    /// has errors. The route records the names of the headers that its settings have mentioned
    /// since `header_mark`.
    pub(super) fn into_route(
        self,
        table: &Spanned<RouteTable>,
        draft: &RouteDraft,
        header_mark: HeaderNameMark,
        r: &ConfigReader<'_>,
    ) -> Option<Route> {
        let always_enqueues = self
            .enqueue
            .as_ref()
            .is_some_and(|enqueue| !enqueue.is_on_request);

        Some(Route {
            index: config::routing_table::NO_SLOT,
            build: RouteBuild::default(),
            id: draft.id.clone(),
            matcher: Arc::clone(&draft.matcher),
            action: self.action?,
            files: table.files.as_ref().map(|files| Arc::clone(&files.0)),
            errors: table.errors.as_ref().and_then(|errors| errors.0.clone()),
            versions: None,
            operations: None,
            operation: None,
            validate: table
                .validate
                .as_ref()
                .map(|validate| Arc::new(validate.value.clone())),
            announcements: Box::default(),
            limits: self.callers.limits?.into(),
            cost: self.cost,
            reported_cost: self.reported_cost,
            limit_headers: table
                .limit_headers
                .iter()
                .map(|headers| headers.value)
                .collect(),
            importance: shared_if_equal(table.importance.0.clone(), &UNSET.importance),
            networks: shared_if_equal(networks(table), &UNSET.networks),
            providers: self.callers.providers?.into(),
            auth_rule: auth::rule(table),
            cors: self.cors.map(Box::new),
            access: shared_if_equal(self.callers.access, &UNSET.access),
            rules: self.rules.unless_empty(),
            request: shared_if_equal(self.request?, &UNSET.request),
            response: shared_if_equal(self.response, &UNSET.response),
            compress: table.compress.value,
            cache: self.cache,
            purge: self.purge.into(),
            read_only_post: table.read_only_post.value,
            transparent: false,
            max_body: table.max_body.0,
            is_max_body_written: table.meta.is_written("max_body"),
            deadlines: self.deadlines.map(Box::new),
            retry: self.retry.map(Box::new),
            encoded_slash: table.encoded_slash.value == KeepOrReject::Keep,
            semicolon: table.semicolon.value == KeepOrReject::Keep,
            double_slash: table.double_slash.value == DoubleSlashRule::Keep,
            double_escape: table.double_escape.value == KeepOrReject::Keep,
            buffers_uploads: table.buffer_uploads.value,
            refuses_above_root: table.above_root.value == KeepOrReject::Reject,
            websocket: table.websocket.value && !always_enqueues,
            enqueue: self.enqueue,
            named_headers: r.header_names.since(header_mark),
            written: self.written,
            place: place(table.at, r),
        })
    }
}

impl CallerSettings {
    fn check(
        table: &RouteTable,
        id: &RouteId,
        known: &mut ConfigDefinitions,
        r: &mut ConfigReader<'_>,
    ) -> Self {
        let limits = limit::route_limits(&table.limit.0, id, path_pattern(table), known, r);
        let providers = auth::route_providers(table, known, r);
        let access = auth::access_rules(table, providers.as_deref().unwrap_or_default(), r);
        if let (Some(limits), Some(providers)) = (&limits, &providers) {
            // Operations inherit the limits, and may have providers of their own.
            let is_own = table.meta.is_written("limit") && !table.meta.is_written("operations");
            auth::check_anonymous_limits(limits, providers, (table.limit.at, is_own), r);
        }

        Self {
            limits,
            providers,
            access,
        }
    }

    /// Checks the conditions of the route and of its limits against the values that its path and
    /// providers give. Returns rules that have only the route's conditions.
    fn conditions(
        &self,
        table: &Spanned<RouteTable>,
        defaults: Option<&DefaultsTable>,
        known: &ConfigDefinitions,
        r: &mut ConfigReader<'_>,
    ) -> RouteRules {
        let providers = if are_providers_known(table, known) {
            self.providers.as_deref()
        } else {
            None
        };
        let inputs = RouteInputs {
            path: path_pattern(table),
            providers,
            at: span_of_match(table),
        };

        let rules = conditions::rules(table, defaults, inputs, r);
        inputs.check_limits(self.limits.as_deref().unwrap_or_default(), inputs.at, r);
        rules
    }

    fn has_no_authentication(&self) -> bool {
        self.providers.as_ref().is_some_and(Vec::is_empty)
    }
}

fn services_of(action: Option<&RouteAction>) -> Vec<&Arc<ServiceConfig>> {
    match action {
        Some(RouteAction::Forward(forward)) => {
            forward.split.iter().map(|(service, _)| service).collect()
        }
        _ => Vec::new(),
    }
}

fn written_keys(table: &RouteTable, defaults: Option<&DefaultsTable>) -> WrittenKeys {
    let default_auth_at = defaults.and_then(|defaults| span_of(&defaults.auth));
    let has_auth = table.auth.is_some() && span_of(&table.auth) != default_auth_at;

    let own = AccessKeys::matching(|key| match key {
        AccessKey::Auth => has_auth,
        // A tunnel has neither of the two keys.
        AccessKey::Roles | AccessKey::Claims if table.is_tunnel() => has_auth,
        _ => table.meta.is_written(key.into()),
    });
    let in_defaults = defaults.map_or_default(|defaults| {
        AccessKeys::matching(|key| match key {
            AccessKey::Auth => defaults.auth.is_some(),
            AccessKey::Scopes => defaults.scopes.is_some(),
            AccessKey::Roles => defaults.roles.is_some(),
            AccessKey::Claims => defaults.claims.is_some(),
            AccessKey::Require => defaults.meta.is_written("require"),
            AccessKey::Allow => defaults.allow.is_some(),
        })
    });

    let has_default_listen = defaults.is_some_and(|defaults| defaults.listen.is_some());
    WrittenKeys {
        own,
        in_defaults,
        any_listen: table.meta.is_written("listen") || has_default_listen,
    }
}

fn networks(table: &RouteTable) -> NetworkRules {
    NetworkRules {
        allow: table.allow.iter().map(|network| network.value).collect(),
        deny: table.deny.iter().map(|network| network.value).collect(),
    }
}

fn report_importance_by_plan(table: &RouteTable, r: &mut ConfigReader<'_>) {
    if table.meta.is_written("importance") && !table.importance.0.plans.is_empty() {
        let message = "`importance` is set per plan, but this route has no authentication";
        r.problems
            .error(codes::NO_EFFECT, table.importance.at, message)
            .help("add an [auth.NAME] provider, or set a single importance for all callers");
    }
}

fn report_keys_for_services(table: &RouteTable, r: &mut ConfigReader<'_>) {
    let keys = [
        ("deadlines", span_of(&table.deadlines)),
        ("retry", span_of(&table.retry)),
    ];

    for (key, at) in keys {
        let Some(at) = at else { continue };
        let message = format!("`{key}` has no effect on a route without a service");
        r.problems
            .error(codes::NO_EFFECT, at, message)
            .help("remove this key");
    }
}
