//! Checks one `[[route]]` and builds its route.

mod answers;
pub(super) mod cost;
pub(super) mod fallbacks;
mod identity;
mod matches;
mod mirrors;
pub(super) mod passed_secrets;
mod service_terms;
mod unset;

pub(super) use answers::unrouted_answers;
pub(super) use service_terms::Overrides;

use self::unset::{UNSET, shared_if_equal};
use super::{
    ConfigDefinitions, api, auth, bodies, cache,
    closed::{self, RouteRemains},
    conditions::{self, RouteInputs},
    cors,
    header_edits::{computed_value, header_edits, kept_headers, value_template},
    limit,
    matcher::matcher,
    oauth, operations,
    overlap::RouteDraft,
    place, processor, queue, service, transparency,
};
use crate::{
    Deadlines, ForwardAction, KeyPart, MatchList, NetworkRules, PathPattern, PathRewrite,
    PathSegment, RedirectAction, RequestRewrite, ResponseRewrite, RetryPolicy, Route, RouteAction,
    RouteBuild, RouteId, RouteMatcher, RouteRules, ServiceConfig,
    file::{
        ConfigReader, DeadlinesOverride, RedirectTable, RequestTable, ResponseTable, RetryOverride,
        RouteTable, SplitTable,
        choice::CorsChoice,
        defaults::DefaultsTable,
        expression::OrExpression,
        text::{CaptureUses, PathPrefix},
        value::{DoubleSlashRule, KeepOrReject, RedirectQueryRule},
    },
    problem::codes,
    source_text::{Span, Spanned},
};
use std::{collections::HashMap, sync::Arc};

pub(super) struct CheckedRoute {
    pub(super) route: Option<Arc<Route>>,
    /// The route's id, matcher and location, for finding overlaps with other routes. They are set
    /// even if the route has errors elsewhere, so that ambiguous routes are reported at once.
    pub(super) draft: Option<RouteDraft>,
}

/// Checks a `[[route]]` table, and adds one route to `all` for each entry of its `match`.
pub(super) fn add_routes(
    all: &mut Vec<CheckedRoute>,
    table: Spanned<RouteTable>,
    id: &RouteId,
    defaults: Option<&DefaultsTable>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    let first = all.len();
    let errors = r.problems.errors();
    let tables = matches::by_match(table, r);
    all.extend(
        tables
            .iter()
            .map(|(table, list)| route(table, list.clone(), id.clone(), defaults, known, r)),
    );

    let routes: Vec<&Route> = all[first..]
        .iter()
        .filter_map(|checked| checked.route.as_deref())
        .collect();
    if r.problems.errors() == errors
        && routes.len() == tables.len()
        && !r.closing.routes.contains(id)
    {
        operations::check_names(&routes, &tables[0].0, r);
    }
}

fn route(
    table: &Spanned<RouteTable>,
    list: Option<MatchList>,
    id: RouteId,
    defaults: Option<&DefaultsTable>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> CheckedRoute {
    let at = table.at;
    let table = &table.value;
    let errors = r.problems.errors();
    let problems = r.problems.count();
    let begun = r.header_names.mark();
    r.header_names.include(&table.meta.header_names);
    if let Some(defaults) = defaults {
        r.header_names.include(&defaults.meta.header_names);
    }

    let matched = matcher(table, known, r);
    let path = table.r#match.as_ref().map(|written| &written.parsed.path);

    let api = match &table.api {
        Some(name) => known
            .apis
            .resolve(name, codes::UNKNOWN_API, r)
            .map(|found| (name.clone(), found)),
        None => None,
    };

    let action = action(table, at, path, known, r);
    answers::check(table, r);
    let limits = limit::route_limits(&table.limit.0, &id, path, known, r);
    let providers = auth::route_providers(table, known, r);
    let access = auth::access_rules(table, providers.as_deref().unwrap_or_default(), r);
    if let (Some(limits), Some(providers)) = (&limits, &providers) {
        auth::check_anonymous_limits(limits, providers, table.limit.at, r);
    }

    // A route without `auth` lacks the providers that have errors.
    let are_all_known = table.auth.is_some()
        || known
            .providers
            .all
            .iter()
            .all(|provider| provider.value.is_some());
    let inputs = RouteInputs {
        path,
        providers: if are_all_known {
            providers.as_deref()
        } else {
            None
        },
        at: table.r#match.as_ref().map_or(at, |written| written.at),
    };
    let inputs_at = inputs.at;
    let rules = conditions::rules(table, defaults, inputs, r);
    inputs.check_limits(limits.as_deref().unwrap_or_default(), inputs.at, r);

    if table.meta.is_written("importance")
        && !table.importance.0.plans.is_empty()
        && providers.as_ref().is_some_and(Vec::is_empty)
    {
        let message = "`importance` is given by plan, and this route has no authentication";
        r.problems
            .warning(codes::NO_EFFECT, table.importance.at, message)
            .help("add [auth.NAME], or write one importance for all callers");
    }

    let (cost, reported_cost) = cost::of_route(table, limits.as_deref(), r);
    let services: Vec<&Arc<ServiceConfig>> = match &action {
        Some(RouteAction::Forward(forward)) => {
            forward.split.iter().map(|(service, _)| service).collect()
        }
        _ => Vec::new(),
    };

    let processors = processor::of_route(table, &services, known, r);
    let rules = RouteRules {
        processors,
        mirrors: mirrors::of_route(table, &services, known, r),
        is_unlogged: !table.access_log.value,
        ..rules
    };

    let rules = RouteRules {
        fallbacks: fallbacks::read(&table.fallback, path, known, r),
        is_mcp: table.mcp.value,
        ..rules
    };
    let deadlines = table
        .deadlines
        .as_ref()
        .and_then(|written| deadlines(written, &services, r));

    let retry = table
        .retry
        .as_ref()
        .and_then(|written| retry(written, &services, r));

    if matches!(
        action,
        Some(
            RouteAction::Redirect(_)
                | RouteAction::Respond(_)
                | RouteAction::Files
                | RouteAction::Account(_)
        )
    ) {
        for (key, at) in [
            ("deadlines", table.deadlines.as_ref().map(|it| it.at)),
            ("retry", table.retry.as_ref().map(|it| it.at)),
        ] {
            if let Some(at) = at {
                let problem = r.problems.warning(
                    codes::NO_EFFECT,
                    at,
                    format!("`{key}` has no effect on a route without a service"),
                );
                problem.help("remove it");
            }
        }
    }

    let cors = match table.cors.as_ref().map(|choice| &choice.value) {
        Some(CorsChoice::Pages(table)) => cors::cors(table, r),
        Some(CorsChoice::None) | None => None,
    };

    let request = request(&table.request, path, r);
    let response = response(&table.response, path, r);
    let cache = providers
        .as_ref()
        .and_then(|providers| cache::policy(table, providers, request.as_ref(), r));

    let enqueue = queue::enqueue(
        &id,
        table,
        providers.as_deref().unwrap_or_default(),
        request.as_ref(),
        known,
        r,
    );

    let networks = NetworkRules {
        allow: table.allow.iter().map(|network| network.value).collect(),
        deny: table.deny.iter().map(|network| network.value).collect(),
    };
    let purge = cache::purged_tags(table, r);

    let matched = matched.map(|(matcher, at)| {
        let http_only = match &action {
            Some(RouteAction::Redirect(redirect)) => redirect.https_upgrade_hosts(),
            _ => None,
        };

        (
            Arc::new(RouteMatcher {
                http_only_hosts: http_only.map(Box::new),
                list: list.map(Box::new),
                ..matcher
            }),
            at,
        )
    });

    let redirects = matches!(action, Some(RouteAction::Redirect(_)));
    let draft = matched.as_ref().map(|(matcher, at)| RouteDraft {
        id: id.clone(),
        matcher: matcher.clone(),
        at: *at,
        redirects,
    });

    let remains = (!r.closing.documents.is_empty()).then(|| RouteRemains {
        id: id.clone(),
        matcher: draft.as_ref().map(|draft| Arc::clone(&draft.matcher)),
        limits: limits.clone().unwrap_or_default(),
        is_open: providers.as_ref().is_some_and(Vec::is_empty)
            && networks.allow.is_empty()
            && table.meta.has_valid(&["allow", "require"])
            && table.require.0.is_empty()
            && table.operations.0.is_empty(),
    });

    let valid = table.meta.is_valid() && r.problems.errors() == errors;
    let parts = if valid {
        matched.zip(action).zip(limits).zip(providers).zip(request)
    } else {
        None
    };

    let mut route = parts.map(
        |(((((matcher, _), action), limits), providers), request)| Route {
            index: crate::routing_table::NO_SLOT,
            build: RouteBuild::default(),
            id,
            matcher,
            action,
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
            limits: limits.into(),
            cost,
            reported_cost,
            limit_headers: table
                .limit_headers
                .iter()
                .map(|headers| headers.value)
                .collect(),
            importance: shared_if_equal(table.importance.0.clone(), &UNSET.importance),
            networks: shared_if_equal(networks, &UNSET.networks),
            providers: providers.into(),
            auth_rule: auth::rule(table),
            cors: cors.map(Box::new),
            access: shared_if_equal(access, &UNSET.access),
            rules: rules.unless_empty(),
            request: shared_if_equal(request, &UNSET.request),
            response: shared_if_equal(response, &UNSET.response),
            compress: table.compress.value,
            cache,
            purge: purge.into(),
            read_only_post: table.read_only_post.value,
            transparent: false,
            max_body: table.max_body.0,
            is_max_body_written: table.meta.is_written("max_body"),
            deadlines: deadlines.map(Box::new),
            retry: retry.map(Box::new),
            encoded_slash: table.encoded_slash.value == KeepOrReject::Keep,
            semicolon: table.semicolon.value == KeepOrReject::Keep,
            double_slash: table.double_slash.value == DoubleSlashRule::Keep,
            double_escape: table.double_escape.value == KeepOrReject::Keep,
            buffers_uploads: table.buffer_uploads.value,
            refuses_above_root: table.above_root.value == KeepOrReject::Reject,
            websocket: table.websocket.value
                && enqueue.as_ref().is_none_or(|enqueue| enqueue.is_on_request),
            enqueue,
            named_headers: r.header_names.since(begun),
            place: place(at, r),
        },
    );

    if let Some(base) = &mut route {
        transparency::apply(base, table, defaults, r);
        Overrides::of(table, None).complete_fallbacks(base, r);
        match api {
            Some((name, Some(definition))) => {
                base.versions =
                    api::versions(base, table, &definition, &name, known, r).map(Box::new)
            }
            _ => {
                base.operations =
                    operations::operations(base, table, table.openapi.as_ref(), known, r)
            }
        }

        operations::by_body::add(base, table, known, r);
        fallbacks::check(base, inputs_at, r);
        if are_all_known {
            identity::check_providers(base, inputs_at, r);
        }

        oauth::check_route(base, inputs_at, known, r);
        passed_secrets::warn(base, table, inputs_at, r);
        operations::warn_of_unreached_documents(base, inputs_at, r);
        if base.inner_routes().next().is_some() {
            base.named_headers = r.header_names.since(begun);
        }

        bodies::check_without_service(base, table, r);
        super::locks::check_protection(base, table, defaults, r);
    }

    if let Some(mut remains) = remains {
        remains.limits.extend(
            route
                .iter()
                .flat_map(Route::inner_routes)
                .flat_map(|inner| inner.limits.iter().cloned()),
        );

        if let Some(document) = closed::cause(table, at, &remains.limits, known, r) {
            r.problems.truncate(problems);
            return CheckedRoute {
                route: closed::placeholder(remains, document, at, r),
                draft,
            };
        }
    }

    CheckedRoute {
        route: route.map(Arc::new),
        draft,
    }
}

fn action(
    table: &RouteTable,
    at: Span,
    path: Option<&PathPattern>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<RouteAction> {
    const KEYS: [&str; 8] = [
        "service", "split", "api", "enqueue", "files", "redirect", "respond", "account",
    ];

    let places = [
        table.service.as_ref().map(|it| it.at),
        table.split.as_ref().map(|it| it.at),
        table.api.as_ref().map(|it| it.at),
        if table.service.is_none() {
            table.enqueue.as_ref().map(|it| it.at)
        } else {
            None
        },
        if table.service.is_none() && table.split.is_none() && table.api.is_none() {
            table.files.as_ref().map(|it| it.at)
        } else {
            None
        },
        table.redirect.as_ref().map(|it| it.at),
        table.respond.as_ref().map(|it| it.at),
        table.account.as_ref().map(|it| it.at),
    ];

    let mut present = places
        .iter()
        .zip(KEYS)
        .filter_map(|(at, key)| at.map(|at| (key, at)));
    let first = present.next();
    if let (Some((first, first_at)), Some((second, second_at))) = (first, present.next()) {
        let message = format!("a route has either `{first}` or `{second}`");
        r.problems
            .error(codes::EXCLUSIVE_KEYS, second_at, message)
            .help("remove one of them")
            .also(first_at);
        return None;
    }

    if first.is_none() {
        if table.meta.has_valid(&KEYS) && !r.texts.is_damaged(at) {
            let message = "this route has no action";
            r.problems.error(codes::EXCLUSIVE_KEYS, at, message).help(
                "add one of `service`, `split`, `api`, `enqueue`, `files`, `redirect` and \
                 `respond`",
            );
        }

        return None;
    }

    if let Some(sticky) = &table.sticky {
        limit::check_key_capture(sticky, sticky.at, path, r);
        if table.split.is_none() && table.meta.has_valid(&["split"]) {
            let message = "`sticky` chooses between the services of a `split`, and there is none";
            r.problems
                .error(codes::EXCLUSIVE_KEYS, sticky.at, message)
                .help("remove it, or write `split` instead of `service`");
        }
    }

    if let Some(name) = &table.service {
        if let Some(enqueue) = &table.enqueue {
            known
                .queues
                .resolve(&enqueue.queue, codes::UNKNOWN_QUEUE, r);
        }

        let service = known.services.resolve(name, codes::UNKNOWN_SERVICE, r)??;
        check_balance_capture(&service, name.at, path, r);
        return Some(RouteAction::Forward(ForwardAction {
            split: vec![(service, 1)],
            sticky: None,
        }));
    }

    if let Some(name) = &table.api {
        let api = known.apis.resolve(name, codes::UNKNOWN_API, r)??;
        let service =
            known
                .services
                .resolve(&api::default_service(&api)?, codes::UNKNOWN_SERVICE, r)??;
        return Some(RouteAction::Forward(ForwardAction {
            split: vec![(service, 1)],
            sticky: None,
        }));
    }

    if let Some(enqueue) = &table.enqueue {
        return Some(RouteAction::Forward(ForwardAction {
            split: vec![(queue::service(&enqueue.queue, known, r)?, 1)],
            sticky: None,
        }));
    }

    if let Some(split) = &table.split {
        let sticky = table
            .sticky
            .as_ref()
            .map(|sticky| Arc::new(sticky.value.clone()));
        let split = self::split(split, table.meta.has_valid(&["split"]), path, known, r)?;
        return Some(RouteAction::Forward(ForwardAction { split, sticky }));
    }

    if let Some(table) = &table.redirect {
        return redirect(table, path, r)
            .map(Box::new)
            .map(RouteAction::Redirect);
    }

    if let Some(table) = &table.account {
        return oauth::account(table, path?, r)
            .map(Arc::new)
            .map(RouteAction::Account);
    }

    if table.files.is_some() {
        return Some(RouteAction::Files);
    }

    table
        .respond
        .as_ref()
        .and_then(|table| answers::respond(table, path, r))
        .map(Arc::new)
        .map(RouteAction::Respond)
}

/// Warns of a service that hashes a capture which the route does not have: all requests would go to
/// one endpoint.
fn check_balance_capture(
    service: &ServiceConfig,
    at: Span,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) {
    if let (
        crate::BalancePolicy::Hash {
            key: KeyPart::Path(name),
            ..
        },
        Some(path),
    ) = (&service.balance, path)
        && !path.capture_names().any(|known| known == &**name)
    {
        let message = format!(
            "service `{}` is balanced by the capture `{name}`, which this match does not have",
            service.name
        );
        r.problems
            .warning(codes::NO_EFFECT, at, message)
            .help(format!("write {{{name}}} as a segment of the match"));
    }
}

fn split(
    written: &Spanned<Vec<Spanned<SplitTable>>>,
    valid: bool,
    path: Option<&PathPattern>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Vec<(Arc<ServiceConfig>, u32)>> {
    if written.is_empty() && valid {
        r.problems
            .error(codes::EMPTY, written.at, "a split needs a service")
            .help("write split = [{ service = \"…\", weight = 1 }]");
    } else if valid && written.iter().all(|part| part.weight.0 == 0) {
        r.problems
            .error(
                codes::NO_WEIGHT,
                written.at,
                "all weights of this split are 0",
            )
            .help("give one of them a weight");
    }

    let mut split = Vec::with_capacity(written.len());
    let mut complete = valid;
    let mut seen: HashMap<&str, Span> = HashMap::new();
    for part in written.iter() {
        let Some(name) = &part.service else {
            complete = false;
            continue;
        };

        if let Some(earlier) = seen.insert(&name.value, name.at) {
            let problem = r.problems.error(
                codes::DUPLICATE_NAME,
                name.at,
                format!("service `{}` is in this split twice", name.value),
            );
            problem.help("add the weights up").also(earlier);
        }

        match known.services.resolve(name, codes::UNKNOWN_SERVICE, r) {
            Some(Some(service)) => {
                check_balance_capture(&service, name.at, path, r);
                split.push((service, part.weight.get()));
            }
            _ => complete = false,
        }
    }

    complete.then_some(split)
}

fn redirect(
    table: &Spanned<RedirectTable>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<RedirectAction> {
    let keep_query = table.query.value == RedirectQueryRule::Keep;
    let parts = [
        table.scheme.as_ref().map(|it| it.at),
        table.host.as_ref().map(|it| it.at),
        table.port.as_ref().map(|it| it.at),
        table.path.as_ref().map(|it| it.at),
    ];
    let part = parts.into_iter().flatten().next();
    if let Some(to) = &table.to {
        if let Some(part) = part {
            let problem = r.problems.error(
                codes::EXCLUSIVE_KEYS,
                part,
                "`to` is the whole location and excludes its parts",
            );
            problem
                .help("write either `to`, or some of `scheme`, `host`, `port` and `path`")
                .also(to.at);
            return None;
        }

        if to.has_query && keep_query {
            let message = "the location has a query of its own, and the caller's is kept too";
            r.problems
                .error(codes::CONTRADICTION, to.at, message)
                .help("add query = \"drop\"");
        }

        check_captures(&to.uses, path, r);
        let to = &to.value;
        return Some(RedirectAction {
            status: table.status.0,
            scheme: to.scheme.clone(),
            host: to.host.clone(),
            port: to.port,
            path: to.path.clone(),
            keep_query,
        });
    }

    if part.is_none() {
        if table
            .meta
            .has_valid(&["to", "scheme", "host", "port", "path"])
            && !r.texts.is_damaged(table.at)
        {
            let problem = r.problems.error(
                codes::EXCLUSIVE_KEYS,
                table.at,
                "this redirect leads to the same URL",
            );
            problem.help("add `to`, or some of `scheme`, `host`, `port` and `path`");
        }

        return None;
    }

    if let Some(written) = &table.path {
        check_captures(&written.uses, path, r);
    }

    Some(RedirectAction {
        status: table.status.0,
        scheme: table
            .scheme
            .as_ref()
            .map(|scheme| Arc::clone(&scheme.value.0)),
        host: table.host.as_ref().map(|host| Arc::clone(&host.value.0)),
        port: table.port.map(|port| port.get()),
        path: table.path.as_ref().map(|written| written.template.clone()),
        keep_query,
    })
}

fn check_captures(uses: &CaptureUses, path: Option<&PathPattern>, r: &mut ConfigReader<'_>) {
    let Some(path) = path else { return };
    for (name, at) in uses {
        identity::check_capture(name, *at, path, r);
    }
}

pub(super) fn request(
    table: &RequestTable,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<RequestRewrite> {
    let headers = header_edits(&table.set, &table.add, &table.remove, path, r);
    if let (Some(to), Some(strip)) = (&table.path, &table.strip_prefix) {
        let problem = r.problems.error(
            codes::EXCLUSIVE_KEYS,
            strip.at,
            "`path` makes the whole path and excludes `strip_prefix`",
        );
        problem.help("remove one of them").also(to.at);
        return None;
    }

    if let (Some(strip), Some(path)) = (&table.strip_prefix, path) {
        check_strip_prefix(strip, path, r);
    }

    let rewrite = match (&table.path, &table.strip_prefix) {
        (Some(to), _) => Some(PathRewrite::To(identity::path_template(to, path, r))),
        (None, Some(strip)) => Some(PathRewrite::StripPrefix(
            strip
                .0
                .iter()
                .flat_map(|segment| ["/", segment])
                .collect::<String>()
                .into(),
        )),
        (None, None) => None,
    };

    let mut query_set = Vec::new();
    let mut query_templates = Vec::new();
    for (name, value) in &table.query.set.0 {
        let name = Arc::clone(&name.value);
        match &value.value {
            OrExpression::Computed(written) => {
                query_templates.push((name, computed_value(written, path, r)))
            }
            OrExpression::Written(text) => match value_template(text, value.at, false, path, r) {
                Some(template) => query_templates.push((name, template)),
                None => query_set.push((name, Arc::clone(text))),
            },
        }
    }

    let listed = table
        .query
        .remove
        .iter()
        .chain(table.query.keep.iter().flat_map(|kept| kept.iter()));

    for name in listed.filter(|name| name.strip_suffix('*').unwrap_or(&name.value).contains('*')) {
        let message = format!(
            "`*` is a wildcard only at the end of a name, so `{}` needs a parameter with a `*` in \
             its name",
            name.value
        );
        r.problems
            .warning(codes::NO_EFFECT, name.at, message)
            .help("write the start of the names and `*`, as in \"utm_*\"");
    }

    let keep = table.keep.as_ref().map(|names| kept_headers(names, r));
    let method = table.method.as_ref().and_then(|written| method(written, r));
    let masked = table
        .query
        .set
        .0
        .iter()
        .filter(|(_, value)| r.texts.is_external(value.text_at()));

    Some(RequestRewrite {
        headers,
        keep,
        method,
        path: rewrite,
        query_set,
        query_templates,
        query_masked: masked.map(|(name, _)| Arc::clone(&name.value)).collect(),
        query_remove: table
            .query
            .remove
            .iter()
            .map(|name| Arc::clone(&name.value))
            .collect(),
        query_keep: table
            .query
            .keep
            .as_ref()
            .map(|kept| kept.iter().map(|name| Arc::clone(&name.value)).collect()),
        body: bodies::steps(&table.json, &table.body, false, path, r),
    })
}

/// Checks `request.method`. HEAD and CONNECT are refused because their responses have another form
/// than the caller expects, and TRACE because it would show the caller the headers that were added.
fn method(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<http::Method> {
    let is_method = written.bytes().all(|byte| byte.is_ascii_uppercase())
        && !matches!(&*written.value, "HEAD" | "CONNECT" | "TRACE");
    let method = if is_method {
        written.parse().ok()
    } else {
        None
    };

    if method.is_none() {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            written.at,
            format!("a request cannot be given the method `{}`", written.value),
        );
        problem.help(
            "write a method in capitals, such as \"POST\", other than HEAD, CONNECT and TRACE",
        );
    }

    method
}

pub(super) fn response(
    table: &ResponseTable,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> ResponseRewrite {
    ResponseRewrite {
        headers: header_edits(&table.set, &table.add, &table.remove, path, r),
        always: table.always.map(|always| always.value),
        body: bodies::steps(&table.json, &table.body, true, path, r),
        max_body: table.max_body.map(|size| size.value.0),
        on_success: table
            .on_success
            .as_ref()
            .map(|it| Box::new(header_edits(&it.set, &it.add, &Vec::new(), path, r))),
        links: table.links.map(|links| links.0),
        cookies: table.cookies.as_ref().map(|cookies| Arc::clone(&cookies.0)),
    }
}

/// Reports a prefix that is not at the start of every path of the match: some requests would keep
/// it.
fn check_strip_prefix(strip: &Spanned<PathPrefix>, path: &PathPattern, r: &mut ConfigReader<'_>) {
    let begins = strip.0.len() <= path.segments.len()
        && strip.0.iter().zip(&path.segments).all(|(wanted, segment)| {
            matches!(
                segment,
                PathSegment::Literal(literal) if literal == wanted
            )
        });

    if !begins {
        let message = "the paths of this match do not all begin with the prefix";
        r.problems
            .error(codes::STRIP_PREFIX, strip.at, message)
            .help("write the prefix at the beginning of the match's path");
    }
}

/// Returns the deadlines of the route; missing keys come from its service. For a split they come
/// from the first service, with a warning if the others differ.
pub(super) fn deadlines(
    written: &Spanned<DeadlinesOverride>,
    services: &[&Arc<ServiceConfig>],
    r: &mut ConfigReader<'_>,
) -> Option<Deadlines> {
    let over = |base: Deadlines| Deadlines {
        total: written.total.map_or(base.total, |total| total.0),
        connect: written.connect.map_or(base.connect, |it| it.value),
        first_byte: written
            .first_byte
            .map_or(base.first_byte, |it| it.timeout()),
        is_first_byte_written: written.first_byte.is_some() || base.is_first_byte_written,
        idle: written.idle.map_or(base.idle, |it| it.timeout()),
        is_idle_written: written.idle.is_some() || base.is_idle_written,
    };

    let first = over(services.first()?.deadlines);
    let differs = |own: Deadlines| {
        Deadlines {
            is_idle_written: first.is_idle_written,
            ..own
        } != first
    };

    if let Some(other) = services
        .iter()
        .find(|service| differs(over(service.deadlines)))
    {
        warn_mixed_split("deadlines", written.at, services[0], other, r);
    }

    Some(first)
}

pub(super) fn retry(
    written: &Spanned<RetryOverride>,
    services: &[&Arc<ServiceConfig>],
    r: &mut ConfigReader<'_>,
) -> Option<RetryPolicy> {
    let over = |base: &RetryPolicy| RetryPolicy {
        max: written.max.map_or(base.max, |max| max.get()),
        statuses: match &written.statuses {
            Some(statuses) => statuses.iter().map(|status| status.get()).collect(),
            None => base.statuses.clone(),
        },
        // All routes of a service share its budget.
        budget: base.budget,
        budget_min: base.budget_min,
        backoff_min: written.backoff_min.map_or(base.backoff_min, |it| it.0),
        backoff_max: written.backoff_max.map_or(base.backoff_max, |it| it.0),
    };

    let first = over(&services.first()?.retry);
    if let Some(other) = services
        .iter()
        .find(|service| over(&service.retry) != first)
    {
        warn_mixed_split("retry", written.at, services[0], other, r);
    }

    service::check_backoff(&first, written.at, written.meta.is_valid(), r);
    Some(first)
}

fn warn_mixed_split(
    key: &str,
    at: Span,
    first: &ServiceConfig,
    other: &ServiceConfig,
    r: &mut ConfigReader<'_>,
) {
    let message = format!(
        "what this `{key}` leaves out is taken from service `{}` for the whole split, \
         and `{}` differs",
        first.name, other.name
    );
    r.problems
        .warning(codes::MIXED_SPLIT, at, message)
        .help("write all keys, or make the services agree");
}
