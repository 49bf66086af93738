//! Builds a route for each OpenAPI operation whose requests a configured route can match, and
//! checks that route's `operations` table.
//!
//! It also decides under which base path the document's paths are served: with the base `/api`, the
//! operation `/orders` is at `/api/orders`. A route reaches an operation if some request matches
//! both. In this module, a document is always an OpenAPI document.

pub(super) mod by_body;
mod settings;
mod taken_requests;

pub(super) use taken_requests::report_taken_requests;

use self::settings::{has_policies, with_settings};
use super::{ConfigDefinitions, route::span_of};
use crate::file::{ConfigReader, RouteTable, bodies::OpenApiChoice};
use config::{
    ApiOperation, ApiSegment, OpenApiUse, PathPattern, PathRewrite, PathSegment, PathTemplate,
    PathTemplatePart, Route, RouteDocument, RouteId, RouteOperation, RouteOperations,
    ServiceConfig,
    problem::codes,
    source_text::{Span, Spanned},
    spelling::closest_match,
};
use http::Method;
use std::sync::Arc;

/// The segments of a path. `None` stands for any segment.
type Segments = Vec<Option<Arc<str>>>;

/// The request paths that a route can match, as callers send them or as its endpoints get them.
struct Reach {
    segments: Segments,
    /// Whether any further path segments may follow `segments`.
    has_catch_all: bool,
}

/// Which requests a document describes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Describes {
    /// A route's document describes requests as callers send them.
    CallerRequests,
    /// A service's document describes requests as its endpoints get them, after any rewrite.
    EndpointRequests,
}

/// The document that applies to a route, with what is needed to find its base path.
struct ChosenDocument<'a> {
    used: &'a OpenApiUse,
    describes: Describes,
    /// The paths of the route, in the form that the document describes.
    reach: Reach,
    /// The service's `base_path`, which is prepended when a request is forwarded. Empty for a
    /// route's own document.
    service_base: Segments,
}

impl<'a> ChosenDocument<'a> {
    fn for_route(route: &Route, used: &'a OpenApiUse) -> Self {
        Self {
            used,
            describes: Describes::CallerRequests,
            reach: Reach::for_callers(route),
            service_base: Segments::new(),
        }
    }

    /// Returns `None` if the service has no document.
    fn for_service(route: &Route, service: &'a ServiceConfig) -> Option<Self> {
        Some(Self {
            used: service.openapi.as_ref()?,
            describes: Describes::EndpointRequests,
            reach: Reach::for_endpoints(route),
            service_base: base_of_service(service),
        })
    }
}

/// Builds a route for each OpenAPI operation that `route` can reach. `own` is the `openapi` of the
/// route or of its version; without one, the document of its service is used. Returns `None` if
/// there is no OpenAPI document, and after an error.
pub(super) fn operations(
    route: &Route,
    table: &RouteTable,
    own: Option<&Spanned<OpenApiChoice>>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Box<RouteOperations>> {
    let at = match own {
        Some(own) => own.at,
        None => span_of(&table.r#match).unwrap_or(table.meta.at),
    };

    // The sides of a route are its service, or the services of its split.
    let service = route.sides().next()?;
    let chosen = match own {
        // The choice is empty for `openapi = "none"`.
        Some(choice) => ChosenDocument::for_route(route, choice.0.as_ref()?),
        None => {
            check_split_agrees(route, service, at, r)?;
            ChosenDocument::for_service(route, service)?
        }
    };
    let used = chosen.used;
    let reach = &chosen.reach;

    let bases = candidate_bases(route, &chosen);
    let Some(base) = bases
        .iter()
        .find(|base| reaches_any(route, reach, used, base))
    else {
        report_unreached(used, &bases[0], at, r);
        return None;
    };
    if !chosen.service_base.is_empty() && base.is_empty() {
        warn_of_doubled_base(used, service, at, r);
    }

    let document = Arc::new(RouteDocument {
        used: used.clone(),
        is_of_service: chosen.describes == Describes::EndpointRequests,
        base: base.clone(),
        route: route.id.clone(),
    });

    // Every operation is built before giving up, so that the errors of each are reported.
    let mut routes = Vec::new();
    for (index, operation) in used.document.operations.iter().enumerate() {
        if reaches(route, reach, base, operation) {
            routes.push(operation_route(route, &document, index, table, known, r));
        }
    }
    let routes = routes.into_iter().collect::<Option<_>>()?;

    Some(Box::new(RouteOperations { document, routes }))
}

/// Reports a split in which a service has another document than the `first`, and then returns
/// `None`.
fn check_split_agrees(
    route: &Route,
    first: &ServiceConfig,
    at: Span,
    r: &mut ConfigReader<'_>,
) -> Option<()> {
    let Some(other) = route.sides().find(|other| other.openapi != first.openapi) else {
        return Some(());
    };

    let message = format!(
        "services `{}` and `{}` in this split have different `openapi` settings",
        first.name, other.name
    );
    r.problems
        .error(codes::CONTRADICTION, at, message)
        .help("use the same `openapi` for both services, or set `openapi` on the route");
    None
}

/// Builds the route for the operation at `index` in the document.
fn operation_route(
    route: &Route,
    document: &Arc<RouteDocument>,
    index: usize,
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<Route>> {
    let operation = &document.used.document.operations[index];
    let settings = table
        .operations
        .0
        .iter()
        .find(|(key, _)| operation.is_named(key))
        .map(|(_, settings)| &settings.value);

    let plain = Route {
        id: RouteId::new(format!("{}:{}", route.id, operation.name)),
        operation: Some(Box::new(RouteOperation {
            document: Arc::clone(document),
            index,
            has_settings: settings.is_some(),
            has_policies: settings.is_some_and(has_policies),
        })),
        ..route.clone()
    };

    match settings {
        Some(settings) => with_settings(plain, settings, table, known, r).map(Arc::new),
        None => Some(Arc::new(plain)),
    }
}

/// Warns if all paths of the document begin with the service's `base_path`, so that endpoints get
/// it twice.
fn warn_of_doubled_base(
    used: &OpenApiUse,
    service: &ServiceConfig,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    let service_base = base_of_service(service);
    let operations = &used.document.operations;
    let is_doubled = operations
        .iter()
        .all(|operation| segments(&operation.path.text).starts_with(&service_base));

    if is_doubled {
        let path = &operations[0].path.text;
        let message = format!(
            "the OpenAPI paths already include the service's `base_path`, so the prefix is \
             duplicated: {path} is forwarded as {}",
            service.path_below_base(path)
        );
        r.problems.warning(codes::INACTIVE_SETTING, at, message).help(
            "remove `base_path` from the service, or move the prefix to `servers` in the OpenAPI \
             document",
        );
    }
}

fn base_of_service(service: &ServiceConfig) -> Segments {
    service
        .base_path
        .as_deref()
        .map(segments)
        .unwrap_or_default()
}

/// Returns the OpenAPI document of a route's service, with its base path. `route` is the copy that
/// was made for a fallback or an operation, whose service may differ from the original's.
pub(super) fn service_document(route: &Route) -> Option<Arc<RouteDocument>> {
    let service = route.sides().next()?;
    let chosen = ChosenDocument::for_service(route, service)?;

    let bases = candidate_bases(route, &chosen);
    let base = bases
        .iter()
        .find(|base| reaches_any(route, &chosen.reach, chosen.used, base))
        .unwrap_or(&bases[0])
        .clone();

    Some(Arc::new(RouteDocument {
        used: chosen.used.clone(),
        is_of_service: true,
        base,
        route: route.id.clone(),
    }))
}

fn reaches(route: &Route, reach: &Reach, base: &Segments, operation: &ApiOperation) -> bool {
    takes_method(route, &operation.method) && reach.includes(base, operation)
}

fn reaches_any(route: &Route, reach: &Reach, used: &OpenApiUse, base: &Segments) -> bool {
    used.document
        .operations
        .iter()
        .any(|operation| reaches(route, reach, base, operation))
}

/// Reports if the OpenAPI document of a fallback's or an operation's service has none of the requests
/// that the service would get.
pub(super) fn report_unreached_documents(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    let found = unreached_by_fallbacks(route).or_else(|| unreached_by_inner_routes(route));

    if let Some(message) = found {
        let help = "use `request.path` to rewrite requests to a path that the OpenAPI document \
                    defines, or set `openapi = \"none\"` on the route";
        r.problems.error(codes::NO_EFFECT, at, message).help(help);
    }
}

/// Returns a warning if the route reaches no operation in the document of its service.
fn unreached_document(route: &Route) -> Option<String> {
    let document = route.service_document()?;
    let reach = Reach::for_endpoints(route);
    if reaches_any(route, &reach, &document.used, &document.base) {
        return None;
    }

    let service = route.sides().next()?;
    Some(format!(
        "route `{}` matches no operation in `{}`, the OpenAPI document of service `{}`",
        route.id, document.used.document.file, service.name
    ))
}

fn unreached_by_inner_routes(route: &Route) -> Option<String> {
    route
        .inner_routes()
        .find_map(|inner| unreached_document(inner).or_else(|| unreached_by_fallbacks(inner)))
}

fn unreached_by_fallbacks(route: &Route) -> Option<String> {
    route
        .fallbacks()
        .iter()
        .filter(|fallback| fallback.terms.document.is_some())
        .find_map(|fallback| unreached_document(&route.for_fallback(fallback)))
}

/// Reports keys of `operations` that name no operation of the route, or one that another key has
/// named.
pub(super) fn check_names(routes: &[&Route], table: &RouteTable, r: &mut ConfigReader<'_>) {
    if table.operations_by.is_some() || table.mcp.value {
        return;
    }

    for (index, (key, _)) in table.operations.0.iter().enumerate() {
        let Some(operation) = reached_operations(routes).find(|operation| operation.is_named(key))
        else {
            report_unknown_operation(key, routes, r);
            continue;
        };

        // The versions of a route may have the same operation under different paths.
        for route in routes {
            check_unique(route, key, r);
        }

        let mut earlier_keys = table.operations.0[..index].iter().map(|(key, _)| key);
        if let Some(earlier) = earlier_keys.find(|earlier| operation.is_named(earlier)) {
            let message = "duplicate entry for the same operation";
            r.problems
                .error(codes::DUPLICATE_KEY, key.at, message)
                .help("merge the two entries")
                .also(earlier.at);
        }
    }
}

fn reached_operations<'a>(routes: &'a [&Route]) -> impl Iterator<Item = &'a ApiOperation> {
    routes
        .iter()
        .flat_map(|route| route.inner_routes())
        .filter_map(|route| route.operation.as_deref())
        .map(RouteOperation::described)
}

fn report_unknown_operation(key: &Spanned<Arc<str>>, routes: &[&Route], r: &mut ConfigReader<'_>) {
    if reached_operations(routes).next().is_some() {
        let names = reached_operations(routes).map(|operation| &*operation.name);
        let suggestion = closest_match(key, names)
            .map(|near| format!("; did you mean `{near}`?"))
            .unwrap_or_default();
        let message = format!(
            "unknown operation `{}` for this route{suggestion}",
            key.value
        );
        let help = "use the `operationId`, or a method and path such as \"POST /orders\"; run \
                    `shoal routes` to list operations";
        r.problems
            .error(codes::UNKNOWN_OPERATION, key.at, message)
            .help(help);
    } else if r.has_external_values() {
        let message = "`operations` requires an OpenAPI document, but this route has none";
        let help = "set `openapi = \"FILE\"` on the route or its service, or use `operations_by = \
                    \"body:FIELD\"` or `mcp = true`";
        r.problems
            .error(codes::UNKNOWN_OPERATION, key.at, message)
            .help(help);
    }
}

/// Reports a key that is the `operationId` of several operations.
fn check_unique(route: &Route, key: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) {
    let routes = route
        .operations
        .iter()
        .flat_map(|operations| &operations.routes);
    let mut named = routes
        .filter_map(|route| route.operation.as_deref())
        .map(RouteOperation::described)
        .filter(|operation| operation.is_named(key));
    let (Some(first), Some(second)) = (named.next(), named.next()) else {
        return;
    };

    let message = format!(
        "ambiguous `operationId` `{}`: used by both {} {} and {} {}",
        key.value, first.method, first.path.text, second.method, second.path.text
    );
    let problem = r.problems.error(codes::DUPLICATE_KEY, key.at, message);
    problem.help("identify each operation by method and path, for example \"POST /orders\"");
}

fn takes_method(route: &Route, method: &Method) -> bool {
    let methods = &route.matcher.methods;

    // If the route rewrites the method, the document of its service has the rewritten one.
    methods.is_empty()
        || route.request.method.as_ref() == Some(method)
        || methods.contains(method)
        || (is_get_or_head(method) && methods.iter().any(is_get_or_head))
}

fn is_get_or_head(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

fn segments(path: &str) -> Segments {
    path.split('/')
        .filter(|text| !text.is_empty() && *text != ".")
        .map(decoded_literal)
        .collect()
}

/// Decodes a path segment. Returns `None` if it has a parameter, as in `{id}`.
fn decoded_literal(text: &str) -> Option<Arc<str>> {
    if text.contains('{') {
        return None;
    }
    let bytes = config::percent::decode(text.as_bytes());
    Some(String::from_utf8_lossy(&bytes).into())
}

/// Returns the segments of `path`, without `prefix` if it begins with that.
fn segments_after(prefix: &Segments, path: &str) -> Segments {
    let all = segments(path);
    match all.strip_prefix(&prefix[..]) {
        Some(rest) => rest.to_vec(),
        None => all,
    }
}

/// Returns the candidates for the base path in front of an OpenAPI document's paths, the most
/// likely first. They omit the service's own base path.
fn candidate_bases(route: &Route, chosen: &ChosenDocument<'_>) -> Vec<Segments> {
    let ChosenDocument {
        used,
        describes,
        reach,
        service_base,
    } = chosen;
    if let Some(written) = &used.base_path {
        return vec![segments_after(service_base, written)];
    }

    // The path of the URL in the document's `servers`, such as `/v1`.
    let server_path = segments_after(service_base, &used.document.server_path);
    let stripped_prefix = match &route.request.path {
        Some(PathRewrite::StripPrefix(prefix)) => Some(segments(prefix)),
        _ => None,
    };
    let root = Segments::new();

    let mut bases = match (describes, stripped_prefix) {
        // Callers send the stripped prefix, which the document may leave out. For the prefix
        // `/shop`, the candidates are `/v1`, `/shop/v1`, `/` and `/shop`.
        (Describes::CallerRequests, Some(prefix)) => {
            let prefixed_server_path = [&prefix[..], &server_path].concat();
            vec![server_path, prefixed_server_path, root, prefix]
        }
        // `servers` names the gateway's URL, whose path is stripped before endpoints see it, as
        // with the prefix `/shop/v1`.
        (Describes::EndpointRequests, Some(prefix)) if prefix.ends_with(&server_path) => vec![root],
        _ => vec![server_path, root],
    };

    // For a match such as `/api/**`, the last choice is `/api`.
    if reach.has_catch_all {
        bases.push(reach.segments.clone());
    }

    // For a match such as `/api/{version}/**`, the second choice is that the document's paths begin
    // right after the version.
    if *describes == Describes::CallerRequests
        && let Some(position) = route.matcher.path.segments.iter().position(is_version)
    {
        bases.insert(1, reach.segments[..=position].to_vec());
    }

    bases
}

fn is_version(segment: &PathSegment) -> bool {
    matches!(segment, PathSegment::Capture(name) if &**name == "version")
}

fn report_unreached(used: &OpenApiUse, base: &Segments, at: Span, r: &mut ConfigReader<'_>) {
    let first = &used.document.operations[0];
    let base: String = base
        .iter()
        .flat_map(|segment| ["/", segment.as_deref().unwrap_or("*")])
        .collect();
    let message = format!(
        "this route does not match any operation in `{}` (the first operation is {} {base}{})",
        used.document.file, first.method, first.path.text
    );

    let help = "widen `match`, set `base_path` in `openapi` to the prefix of the document's paths, \
                or set `openapi = \"none\"` on the route";
    r.problems
        .error(codes::UNKNOWN_OPERATION, at, message)
        .help(help);
}

impl Reach {
    fn for_callers(route: &Route) -> Self {
        let path = &route.matcher.path;
        let segments = path.segments.iter().map(|segment| match segment {
            PathSegment::Literal(literal) => Some(Arc::clone(literal)),
            PathSegment::Capture(_) => None,
        });

        Self {
            segments: segments.collect(),
            has_catch_all: path.catch_all.is_some(),
        }
    }

    fn for_endpoints(route: &Route) -> Self {
        match &route.request.path {
            None => Self::for_callers(route),
            Some(PathRewrite::StripPrefix(prefix)) => {
                let mut reach = Self::for_callers(route);
                let stripped = segments(prefix).len().min(reach.segments.len());
                reach.segments.drain(..stripped);
                reach
            }
            Some(PathRewrite::To(template)) => Self::from_template(template, &route.matcher.path),
        }
    }

    /// Returns the paths that `template` can make from requests that match `pattern`.
    fn from_template(template: &PathTemplate, pattern: &PathPattern) -> Self {
        let catch_all = pattern.catch_all.as_ref().map(|rest| &*rest.0);
        let mut text = String::new();
        let mut has_catch_all = false;

        for part in &template.0 {
            match part {
                PathTemplatePart::Literal(literal) => text.push_str(literal),
                PathTemplatePart::Capture(name) if catch_all == Some(&**name) => {
                    // The segment in which the catch-all begins can be anything, so it is dropped.
                    text.truncate(text.rfind('/').unwrap_or_default());
                    has_catch_all = true;
                    break;
                }
                // `segments` reads a segment with a brace as a parameter, which can be anything.
                PathTemplatePart::Capture(_) | PathTemplatePart::Value(_) => text.push('{'),
            }
        }

        Self {
            segments: segments(&text),
            has_catch_all,
        }
    }

    /// Whether some request path can match both the route and the operation below `base`. A
    /// trailing slash is ignored here, and decided for each request.
    fn includes(&self, base: &Segments, operation: &ApiOperation) -> bool {
        // Each item is a literal, or `None` where the route takes any segment.
        let mut route_segments = self
            .segments
            .iter()
            .map(Option::as_deref)
            .filter(|segment| *segment != Some(""));

        for wanted in base {
            let Some(segment) = route_segments.next() else {
                return self.has_catch_all;
            };
            if let Some(literal) = segment
                && let Some(wanted) = wanted
                && *config::percent::decode(literal.as_bytes()) != *wanted.as_bytes()
            {
                return false;
            }
        }

        let operation_segments = operation
            .path
            .segments
            .iter()
            .filter(|segment| !matches!(segment, ApiSegment::Literal(text) if text.is_empty()));
        for wanted in operation_segments {
            let Some(segment) = route_segments.next() else {
                return self.has_catch_all;
            };
            if matches!(wanted, ApiSegment::Rest(_)) {
                return true;
            }
            if let Some(literal) = segment
                && !wanted.fits(literal)
            {
                return false;
            }
        }

        route_segments.next().is_none()
    }
}
