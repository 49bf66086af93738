//! Checks `[lookup.NAME]` and `lookup` of a route, and builds the internal routes through which
//! lookups are sent.

use super::{
    ConfigDefinitions, bodies, cache, header_edits::header_edits, oauth, place, queue::own_route,
    route,
};
use crate::{
    file::{
        ConfigReader, RouteTable, expression::OrExpression, lookup::LookupTable, value::SpannedMap,
    },
    shared_definitions::LookupDefinition,
};
use config::{
    Deadlines, EndpointProtocol, Expression, Input, LookupConfig, LookupWithRoute, PathPattern,
    PathTemplate, PathTemplatePart, RequestRewrite, RequestVariable, Route, ServiceConfig,
    ServiceName, SourceLocation, pattern,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::{collections::BTreeSet, sync::Arc};

/// The maximum number of lookups of one route, with those that they need.
const LOOKUPS_MAX: usize = 8;

pub(super) fn lookup(
    name: &Arc<str>,
    table: Spanned<LookupTable>,
    r: &mut ConfigReader<'_>,
) -> Option<LookupDefinition> {
    r.knows_lookups = true;
    let errors = r.problems.errors();
    if !table.meta.is_valid() {
        return None;
    }
    if name.contains('.') {
        let message = format!("lookup name `{name}` contains a dot, which separates its fields");
        r.problems
            .error(codes::BAD_TEXT, table.at, message)
            .help("use `_` instead");
    }

    let mark = r.header_names.mark();
    r.header_names.include(&table.meta.header_names);

    // No route is known yet, so the lookup is read as if for one that has the captures it names.
    let (variables, captures): (Vec<_>, Vec<_>) = plain_names(&table)
        .into_iter()
        .partition(|name| RequestVariable::from_name(name).is_some());
    let captures = [captures, captures_of_expressions(&table)].concat();
    let pattern = pattern_with(&captures);

    let mut request = RequestRewrite {
        headers: header_edits(
            &table.headers,
            &SpannedMap(Vec::new()),
            &Vec::new(),
            Some(&pattern),
            r,
        ),
        ..RequestRewrite::default()
    };
    route::set_parameters(&mut request, &table.query, Some(&pattern), r);
    let path = path(&table, &pattern, r)?;
    let cache = cache::lookup_policy(&table.cache, &pattern, r);

    let mut reads = expressions(&table).flat_map(Expression::reads);
    let reads_path = !captures.is_empty()
        || variables
            .iter()
            .any(|name| matches!(&**name, "path" | "request_uri"))
        || reads.any(|read| read.input == Input::Variable(RequestVariable::Path));

    let service = table.service.clone()?;
    let config = LookupConfig {
        name: Arc::clone(name),
        service: ServiceName::new(&*service.value),
        path,
        request: Arc::new(request),
        needs: r.header_names.since(mark).lookups().to_vec(),
        reads_path,
        cache,
        timeout: table.timeout.value,
        max_body: table.max_body.0,
        failure: table.failure.value,
        pass_statuses: table.pass_statuses.iter().map(|it| it.get()).collect(),
        xml: Arc::new(bodies::xml_conversion(&table.xml, r)),
        captures,
        variables,
        place: place(table.at, r),
    };

    (r.problems.errors() == errors).then(|| LookupDefinition {
        config: Arc::new(config),
        service,
    })
}

/// Returns the placeholders without a prefix, such as `{id}`, in all values of the lookup.
fn plain_names(table: &LookupTable) -> BTreeSet<Arc<str>> {
    let mut texts: Vec<&str> = Vec::new();
    for (_, value) in &table.headers.0 {
        if let OrExpression::Written(written) = &value.value
            && !written.is_external
        {
            texts.push(&written.text);
        }
    }
    for (_, value) in &table.query.0 {
        if let OrExpression::Written(text) = &value.value {
            texts.push(text);
        }
    }
    let tags = table.cache.0.iter().flat_map(|cache| &cache.tags.0);
    texts.extend(tags.map(|tag| &*tag.value));

    let in_texts = texts
        .into_iter()
        .flat_map(|text| text.split('{').skip(1))
        .filter_map(|rest| Some(rest.split_once('}')?.0));
    let in_path = table.path.iter().flat_map(|path| &path.uses);

    in_texts
        .chain(in_path.map(|(name, _)| &**name))
        .filter(|name| pattern::is_capture_name(name))
        .map(Arc::from)
        .collect()
}

fn expressions(table: &LookupTable) -> impl Iterator<Item = &Expression> {
    let of_headers = table.headers.0.iter().map(|(_, it)| it.computed());
    let of_query = table.query.0.iter().map(|(_, it)| it.computed());
    of_headers.chain(of_query).flatten()
}

fn captures_of_expressions(table: &LookupTable) -> Vec<Arc<str>> {
    expressions(table)
        .flat_map(|expression| expression.reads())
        .filter_map(|read| match &read.input {
            Input::Capture(name) => Some(Arc::clone(name)),
            _ => None,
        })
        .collect()
}

fn pattern_with(captures: &[Arc<str>]) -> PathPattern {
    let segments = captures.iter().cloned().map(config::PathSegment::Capture);
    PathPattern {
        segments: segments.collect(),
        catch_all: None,
        rest_begins: None,
        groups: None,
    }
}

/// Returns the lookup's path, in which every placeholder is a value of one segment.
fn path(
    table: &LookupTable,
    pattern: &PathPattern,
    r: &mut ConfigReader<'_>,
) -> Option<PathTemplate> {
    let written = table.path.as_ref()?;
    let mut template = written.template.clone();
    for part in &mut template.0 {
        if let PathTemplatePart::Capture(name) = part {
            let value = pattern::placeholder(name, pattern)?;
            r.header_names.read_by_part(&value);
            *part = PathTemplatePart::Value(value);
        }
    }

    route::identity::check_shared_segments(&template, written.at, r);
    Some(template)
}

/// Returns the lookups that a route names, followed by those that they need.
pub(super) fn for_route(
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Vec<Arc<LookupConfig>> {
    let mut wanted = table.lookup.0.clone();
    let mut lookups: Vec<Arc<LookupConfig>> = Vec::new();

    let mut next = 0;
    while let Some(name) = wanted.get(next).cloned() {
        next += 1;
        if lookups.iter().any(|known| known.name == name.value) {
            continue;
        }

        let resolved = known.lookups.resolve(&name, codes::UNKNOWN_LOOKUP, r);
        let Some(definition) = resolved.flatten() else {
            continue;
        };
        if lookups.len() == LOOKUPS_MAX {
            let message = format!(
                "too many lookups (maximum {LOOKUPS_MAX} per route, including those that they read)"
            );
            r.problems
                .error(codes::OUT_OF_RANGE, name.at, message)
                .help("combine some of the responses in a service");
            break;
        }

        // If the document of the lookup's service cannot be served, the route cannot be either.
        if let Some(service) = known.services.get(&definition.service) {
            r.note_use(service.at);
        }

        wanted.extend(definition.config.needs.iter().map(|need| Spanned {
            value: Arc::clone(need),
            at: name.at,
        }));
        lookups.push(Arc::clone(&definition.config));
    }

    lookups
}

/// Checks that a route has the lookups that it reads, and the captures that its lookups read.
pub(super) fn check_route(route: &Route, table: &RouteTable, at: Span, r: &mut ConfigReader<'_>) {
    let lookups = route.lookups();
    let is_named = |name: &Arc<str>| {
        lookups.iter().any(|lookup| lookup.name == *name)
            || table.lookup.0.iter().any(|named| named.value == *name)
    };
    for name in route.named_headers.lookups() {
        if !is_named(name) {
            let message = format!("this route reads lookup `{name}`, but does not run it");
            r.problems
                .error(codes::UNKNOWN_LOOKUP, at, message)
                .help(format!("add `{name}` to the route's `lookup`"));
        }
    }

    if lookups.is_empty() {
        return;
    }
    for lookup in lookups {
        check_captures(lookup, &route.matcher.path, table.lookup.at, r);
        warn_of_missing_identity(lookup, route, table.lookup.at, r);
    }
    check_lookups_of_defaults(route, at, r);

    let mut limits = route.with_inner_routes().flat_map(|route| &route.limits);
    if let Some(limit) = limits.find(|it| it.when.as_ref().is_some_and(|it| it.reads_lookups())) {
        let message = format!(
            "`when` of limit `{}` reads a lookup, but lookups run after limits",
            limit.name
        );
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help("use a claim or the client's plan in `when`");
    }

    // The status of a message and the recognition of a retry would not know the looked-up values,
    // so one tenant could see or replace the message of another.
    if route.enqueue.is_some() {
        let message = "`lookup` cannot be combined with `enqueue`";
        r.problems
            .error(codes::CONTRADICTION, table.lookup.at, message)
            .help("let the queue's consumer look the value up");
    }
}

fn warn_of_missing_identity(
    lookup: &LookupConfig,
    route: &Route,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    let of_identity = lookup.path.0.iter().find_map(|part| match part {
        PathTemplatePart::Value(value) if value.is_of_identity() => Some(value),
        _ => None,
    });

    let mut routes = route.with_inner_routes();
    if let Some(value) = of_identity
        && routes.all(|route| route.providers.is_empty())
    {
        let message = format!(
            "lookup `{}` needs `{value}`, but this route has no authentication",
            lookup.name
        );
        r.problems
            .error(codes::NO_EFFECT, at, message)
            .help("set `auth` on the route");
    }
}

/// Reports a lookup that a condition of `[defaults]` depends on, and that another file or document
/// defines. Its author could make the condition true.
fn check_lookups_of_defaults(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    let count = route.rules.as_ref().map_or(0, |rules| rules.of_defaults);
    for condition in &route.conditions()[..count] {
        let mut read: Vec<&Arc<str>> = condition.lookups().collect();
        for _ in 0..LOOKUPS_MAX {
            let known = route.lookups().iter().filter(|it| read.contains(&&it.name));
            let needs = known
                .flat_map(|it| &it.needs)
                .filter(|it| !read.contains(it));
            read.extend(needs.collect::<Vec<_>>());
        }

        let own = &condition.place;
        let is_foreign = |place: &SourceLocation| match own.document() {
            Some(document) => place.document() != Some(document),
            None => place.file != own.file,
        };
        let mut lookups = route.lookups().iter();
        if let Some(lookup) = lookups.find(|it| read.contains(&&it.name) && is_foreign(&it.place)) {
            let message = format!(
                "`require` in [defaults] depends on lookup `{}`, which is defined elsewhere",
                lookup.name
            );
            r.problems
                .error(codes::CONTRADICTION, at, message)
                .help("define the lookup in the file or document that has [defaults]");
        }
    }
}

fn check_captures(lookup: &LookupConfig, path: &PathPattern, at: Span, r: &mut ConfigReader<'_>) {
    let has = |name: &&Arc<str>| path.capture_names().any(|own| own == &***name);

    if let Some(name) = lookup.captures.iter().find(|name| !has(name)) {
        let message = format!(
            "lookup `{}` reads `{{{name}}}`, but `match` has no capture with that name",
            lookup.name
        );
        r.problems
            .error(codes::BAD_CAPTURE, at, message)
            .help(format!("add a `{{{name}}}` segment to `match`"));
    }

    if let Some(name) = lookup.variables.iter().find(has) {
        let message = format!(
            "`{{{name}}}` in lookup `{}` is ambiguous: it is both a built-in placeholder and a \
             capture of this route",
            lookup.name
        );
        r.problems
            .error(codes::BAD_CAPTURE, at, message)
            .help("rename the capture");
    }
}

/// Returns each lookup that has no errors, with the route by which the node sends it.
pub(super) fn with_routes(
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Vec<LookupWithRoute> {
    let mut all = Vec::new();
    for definition in &known.lookups.all {
        let Some(LookupDefinition { config, service }) = definition.value.as_deref() else {
            continue;
        };
        if let Some(cycle) = cycle_from(config, known) {
            let message = format!("lookups read each other in a cycle: {}", cycle.join(" → "));
            r.problems
                .error(codes::LOOKUP_CYCLE, definition.at, message)
                .help("remove one of the references");
        }

        let at = service.at;
        let resolved = known.services.resolve(service, codes::UNKNOWN_SERVICE, r);
        let Some(service) = resolved.flatten() else {
            continue;
        };
        oauth::check_without_caller(&service, "a lookup", at, r);
        if service.protocol == EndpointProtocol::Tcp {
            let message = format!("service `{}` has TCP endpoints", service.name);
            r.problems
                .error(codes::NOT_FOR_TUNNELS, at, message)
                .help("use a service with http:// or https:// endpoints");
        }

        all.push(LookupWithRoute {
            config: Arc::clone(config),
            route: Arc::new(call_route(config, service)),
        });
    }

    all
}

/// Returns the names on a way from `start` back to itself. A longer cycle than a route can have is
/// reported as too many lookups.
fn cycle_from<'k>(start: &'k LookupConfig, known: &'k ConfigDefinitions) -> Option<Vec<&'k str>> {
    let mut seen = BTreeSet::new();
    let mut ways = vec![(start, vec![&*start.name])];

    while let Some((last, way)) = ways.pop() {
        for need in &last.needs {
            let longer = [&way[..], &[&**need]].concat();
            if *need == start.name {
                return Some(longer);
            }

            if way.len() < LOOKUPS_MAX
                && seen.insert(need)
                && let Some(next) = known.lookups.get(need).and_then(|it| it.value.as_ref())
            {
                ways.push((&next.config, longer));
            }
        }
    }

    None
}

fn call_route(config: &LookupConfig, service: Arc<ServiceConfig>) -> Route {
    let deadlines = Deadlines {
        total: Some(config.timeout),
        first_byte: config.timeout,
        ..service.deadlines
    };

    let id = format!("lookup:{}", config.name);
    Route {
        deadlines: Some(Box::new(deadlines)),
        cache: config.cache.clone(),
        // No value may be read as more than one segment.
        encoded_slash: false,
        semicolon: false,
        double_escape: false,
        ..own_route(id, service, config.place.clone())
    }
}
