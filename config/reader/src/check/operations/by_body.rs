//! Checks `operations_by` and `mcp`, which select an operation by the request's body or caller, and
//! builds a route for each operation.

use super::with_settings;
use crate::{
    check::{
        ConfigDefinitions,
        route::{self, passed_secrets, span_of},
    },
    file::{ConfigReader, RouteTable, bodies::OperationTable},
};
use config::{
    BalancePolicy, BodyOperation, BodyOperations, JsonPath, JsonStep, OperationSelector,
    RequestRewrite, RequestVariable, Route, RouteAction, RouteId, ValueTemplatePart,
    header_names::ClaimRead,
    pattern::is_claim_name,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::sync::Arc;

const OPERATIONS_MAX: usize = 1_000;
/// The maximum length of an operation's name, in bytes.
const NAME_MAX: usize = 256;

/// Gives a route with `operations_by` or `mcp` an inner route for each entry of its `operations`.
pub(crate) fn add(
    route: &mut Route,
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    let (key, at) = match &table.operations_by {
        Some(written) => ("operations_by", written.at),
        None if table.mcp.value => ("mcp", table.mcp.at),
        None => return,
    };

    let selector = match &table.operations_by {
        Some(written) => parse_selector(written, r),
        None => OperationSelector::Tool,
    };

    if let Some((message, help)) = obstacle(key, route, table) {
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help(help);
        return;
    }

    // shoal does not read WebSocket messages, so they could name any operation unchecked.
    let is_chosen_by_body = selector.identity().is_none();
    if is_chosen_by_body {
        route.websocket = false;
    }

    // Each MCP response belongs to one session, so a `cache` of `[defaults]` does not apply.
    if table.mcp.value {
        route.cache = None;
    }

    let mut routes = Vec::new();
    for (index, (name, settings)) in table.operations.0.iter().enumerate() {
        check_name(name, index, &selector, table, r);
        if let Some(inner) = operation_route(route, &selector, name, settings, table, known, r) {
            routes.push(Arc::new(inner));
        }
    }

    check_selecting_fields(&selector, &routes, key, at, r);

    let mut rules = route.rules.as_deref().cloned().unwrap_or_default();
    rules.body_operations = Some(Box::new(BodyOperations {
        by: selector,
        routes,
    }));
    route.rules = rules.unless_empty();
}

/// Reports an edit that moves a value into a field which selects the operation. It would let a
/// caller be checked for one operation while the endpoint runs another. `key` is `operations_by` or
/// `mcp`.
fn check_selecting_fields(
    selector: &OperationSelector,
    routes: &[Arc<Route>],
    key: &str,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    let fields = match selector {
        OperationSelector::Field(field) => vec![&**field],
        // MCP names its tool in these two.
        OperationSelector::Tool => vec!["method", "params"],
        OperationSelector::Identity(_) => return,
    };

    if routes.iter().any(|route| moves_into(route, &fields)) {
        let message = format!(
            "`{key}` selects the operation by `{}`, but `rename` or `unwrap` lets callers \
             overwrite that value",
            fields.join("` and `")
        );
        r.problems.error(codes::CONTRADICTION, at, message).help(
            "remove the `rename` or `unwrap`; to use a fixed value, set the field with \
             `request.json.set`",
        );
    }
}

/// Whether the route's JSON edits may move a value from the caller's request body into one of these
/// top-level fields.
fn moves_into(route: &Route, fields: &[&str]) -> bool {
    let requests = route
        .fallbacks()
        .iter()
        .map(|fallback| &fallback.request)
        .chain([&*route.request]);

    requests.flat_map(RequestRewrite::json_edits).any(|edits| {
        edits.unwrap.is_some()
            || edits
                .rename
                .iter()
                .any(|(_, to)| selects_operation(to, fields))
    })
}

/// Whether a value at `path` can select the operation. Among the members of these top-level fields,
/// only `name` can, as in MCP's `params.name`.
fn selects_operation(path: &JsonPath, fields: &[&str]) -> bool {
    let [JsonStep::Name(top), rest @ ..] = &path.0[..] else {
        return false;
    };

    // `params.arguments` selects nothing, while `params` and `params.name` do.
    let is_other_member = match rest.first() {
        Some(JsonStep::Name(member)) => !member.eq_ignore_ascii_case("name"),
        _ => false,
    };

    !is_other_member && fields.iter().any(|field| top.eq_ignore_ascii_case(field))
}

/// Returns the route's request changes for an operation with another service. Reports a secret
/// among them that this service would get.
fn request_for_other_service(
    base: &Route,
    settings: &OperationTable,
    service: &Spanned<Arc<str>>,
    r: &mut ConfigReader<'_>,
) -> RequestRewrite {
    // `with_settings` reads these edits again and reports their mistakes, so the problems that are
    // found here are dropped.
    let reported = r.problems.count();
    let own = settings
        .request
        .as_ref()
        .and_then(|request| route::request(request, Some(&base.matcher.path), r))
        .unwrap_or_default();
    r.problems.truncate(reported);

    if let Some(secret) = passed_secrets::passed_secret(&base.request, &own) {
        let message = format!(
            "service `{}` would receive the secret `{secret}` that route `{}` sets for its own \
             service",
            service.value, base.id
        );
        let problem = r.problems.error(codes::CONTRADICTION, service.at, message);
        problem.help(
            "move the secret to `credentials` of the route's service, or override or remove it in \
             the operation's `request`",
        );
    }

    base.request.kept_by(&own)
}

fn parse_selector(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> OperationSelector {
    match written.split_once(':') {
        Some(("body", name)) if !name.is_empty() && !name.contains(['.', '[', '*']) => {
            OperationSelector::Field(name.into())
        }
        Some(("claim", name)) if is_claim_name(name) => {
            r.header_names.read_claim(ClaimRead::Named(name.into()));
            OperationSelector::Identity(ValueTemplatePart::Claim(name.into()))
        }
        None if &*written.value == "client" => {
            OperationSelector::Identity(ValueTemplatePart::Variable(RequestVariable::Client))
        }
        None if &*written.value == "plan" => {
            OperationSelector::Identity(ValueTemplatePart::Variable(RequestVariable::Plan))
        }
        _ => {
            let message = format!(
                "invalid `operations_by` value `{}`: expected a top-level body field or a caller \
                 attribute",
                written.value
            );
            let problem = r.problems.error(codes::BAD_TEXT, written.at, message);
            problem
                .help("use a value such as \"body:model\", \"claim:NAME\", \"client\" or \"plan\"");
            // A stand-in, so that the operations are still checked.
            OperationSelector::Field("".into())
        }
    }
}

/// Returns why `operations_by` or `mcp` cannot be used on this route, as a message and a hint;
/// `None` if it can.
fn obstacle(key: &str, route: &Route, table: &RouteTable) -> Option<(String, &'static str)> {
    let obstacle = if table.operations_by.is_some() && table.mcp.value {
        (
            "`operations_by` cannot be used with `mcp`, which selects the operation by tool name"
                .to_string(),
            "remove either `operations_by` or `mcp`",
        )
    } else if !matches!(route.action, RouteAction::Forward(_))
        || route.enqueue.is_some()
        || route.versions.is_some()
    {
        (
            format!("`{key}` requires a route with `service` or `split`"),
            "remove `api`, `enqueue`, `redirect` and `respond`, and set `service`",
        )
    } else if route.operations.is_some() {
        (
            format!(
                "`{key}` cannot be used with an OpenAPI document, which defines its own operations"
            ),
            "set `openapi = \"none\"` on the route",
        )
    } else if table.operations_by.is_some() && table.operations.0.is_empty() {
        (
            "`operations_by` would reject all requests, because no operations are defined"
                .to_string(),
            "add `operations.NAME = {}`, or `operations.\"*\" = {}` to match all values",
        )
    } else if table.mcp.value && route.cache.is_some() && table.meta.is_written("cache") {
        (
            "`mcp` cannot be used with `cache`, because each response belongs to one session"
                .to_string(),
            "remove `cache`",
        )
    } else if table.mcp.value && balances_by_hash(route) {
        (
            "`mcp` pins each session to one endpoint, which conflicts with the service's \
             `balance.hash`"
                .to_string(),
            "remove `balance` from the service",
        )
    } else {
        return None;
    };

    Some(obstacle)
}

fn balances_by_hash(route: &Route) -> bool {
    route
        .services()
        .iter()
        .any(|service| matches!(service.balance, BalancePolicy::Hash { .. }))
}

fn check_name(
    name: &Spanned<Arc<str>>,
    index: usize,
    selector: &OperationSelector,
    table: &RouteTable,
    r: &mut ConfigReader<'_>,
) {
    if index == OPERATIONS_MAX {
        r.problems
            .error(
                codes::OUT_OF_RANGE,
                name.at,
                format!("too many operations (maximum {OPERATIONS_MAX} per route)"),
            )
            .help("use \"*\" to match the remaining values");
    }

    if name.is_empty()
        || name.len() > NAME_MAX
        || name.contains(char::is_control)
        || name.trim() != &*name.value
    {
        let problem = r
            .problems
            .error(codes::BAD_TEXT, name.at, "invalid operation name");
        problem.help(format!(
            "use the exact value that callers send, up to {NAME_MAX} bytes"
        ));
    } else if name.contains('*') && name.len() > 1 {
        r.problems
            .error(
                codes::BAD_TEXT,
                name.at,
                "partial wildcards are not supported in operation names",
            )
            .help("list each name in full, or use \"*\" alone to match all other values");
    }

    // Names that differ only in case are duplicates if the body selects the operation.
    let earlier = table.operations.0[..index.min(OPERATIONS_MAX)]
        .iter()
        .find(|(earlier, _)| earlier.eq_ignore_ascii_case(name));
    if let Some((earlier, _)) = earlier
        && selector.identity().is_none()
    {
        r.problems
            .error(
                codes::DUPLICATE_KEY,
                name.at,
                "duplicate operation name (names are case-insensitive)",
            )
            .help("merge the two entries")
            .also(earlier.at);
    }
}

/// Builds the route for one entry of `operations`, as a copy of `base` with that entry's settings.
fn operation_route(
    base: &Route,
    selector: &OperationSelector,
    name: &Spanned<Arc<str>>,
    settings: &OperationTable,
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Route> {
    check_early_keys(settings, selector, r);

    let mut route = match &settings.service {
        Some(service) => with_own_service(base, service, settings, table, known, r)?,
        None => base.clone(),
    };
    route.id = RouteId::new(format!("{}:{}", base.id, name.value));

    let mut rules = base.rules.as_deref().cloned().unwrap_or_default();
    rules.body_operation = Some(Box::new(BodyOperation {
        name: Arc::clone(&name.value),
        by: selector.clone(),
        route: base.id.clone(),
        access: Arc::clone(&base.access),
        networks: Arc::clone(&base.networks),
    }));
    if settings.service.is_some() {
        // The route's fallbacks stand in for its own service, not for that of the operation.
        rules.fallbacks.clear();
    }
    route.rules = rules.unless_empty();

    let mut route = with_settings(route, settings, table, known, r)?;

    // The service's OpenAPI document comes last, because it depends on the rewritten path. It does
    // not apply if the route writes `openapi` itself.
    let document = match table.openapi {
        Some(_) => None,
        None => super::service_document(&route),
    };
    Arc::make_mut(route.rules.as_mut()?).service_document = document;

    Some(route)
}

/// Returns a copy of `base` that forwards to the service which an operation names.
fn with_own_service(
    base: &Route,
    name: &Spanned<Arc<str>>,
    settings: &OperationTable,
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Route> {
    if table.mcp.value {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            name.at,
            "an MCP tool cannot override `service`, because the route's service holds the session",
        );
        problem.help("use a separate route for each MCP server");
    }

    let service = known.services.resolve(name, codes::UNKNOWN_SERVICE, r)??;
    let terms = route::Overrides::new(table, Some(settings)).at(&service);
    let mut route = base.with_service(&service, terms);

    let is_other_service = base.sides().all(|side| side.name != service.name);
    if is_other_service {
        route.request = Arc::new(request_for_other_service(base, settings, name, r));
    }

    Some(route)
}

/// Reports keys of an operation that take effect before the operation is known, such as `auth`.
/// Only the route can have those.
fn check_early_keys(
    settings: &OperationTable,
    selector: &OperationSelector,
    r: &mut ConfigReader<'_>,
) {
    let mut early_keys = vec![("auth", span_of(&settings.auth))];
    let source = if selector.identity().is_some() {
        "credential"
    } else {
        early_keys.push(("max_body", span_of(&settings.max_body)));
        early_keys.push(("websocket", span_of(&settings.websocket)));
        "body"
    };

    for (key, at) in early_keys {
        let Some(at) = at else { continue };
        let message = format!(
            "`{key}` cannot be set per operation, because it applies before the operation is read \
             from the {source}"
        );
        r.problems
            .error(codes::CONTRADICTION, at, message)
            .help("move this key to the route");
    }
}
