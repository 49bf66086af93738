//! Finds secrets that are meant for a route's own service, and that another of its destinations
//! would get.

use crate::{
    Fallback, HeaderEditValue, JsonSetValue, KEY_HEADERS, LimitMode, RequestRewrite, Route,
    ServiceConfig,
    file::{ConfigReader, RequestTable, RouteTable},
    problem::codes,
    source_text::Span,
};

/// Warns of each kind of secret that may reach another service, once for a route with its versions
/// and operations.
pub(super) fn warn(route: &Route, table: &RouteTable, at: Span, r: &mut ConfigReader<'_>) {
    let all = || {
        [route]
            .into_iter()
            .chain(route.inner_routes().map(|inner| &**inner))
    };

    let has_secret_path = |request: &RequestTable| {
        request
            .path
            .as_ref()
            .is_some_and(|path| r.texts.is_external(path.at))
    };

    let of_route = has_secret_path(&table.request)
        .then(|| all().find_map(|inner| passed_path(route, inner)))
        .flatten();
    let of_operations = || {
        let mut operations = table
            .operations
            .0
            .iter()
            .zip(&route.body_operations()?.routes);
        operations.find_map(|((_, own), inner)| {
            own.request
                .as_ref()
                .filter(|it| has_secret_path(it))
                .and_then(|_| passed_path(inner, inner))
        })
    };

    let found = [
        (
            all().find_map(mirrored_secret),
            "move it into `credentials` of the route's service",
        ),
        (
            of_route.or_else(of_operations),
            "move the secret into `credentials`, or give the other service a `request.path` of its \
             own",
        ),
        (
            all().find_map(|route| {
                route
                    .fallbacks()
                    .iter()
                    .find_map(|fallback| callers_key(route, fallback))
            }),
            "write the header into `request.remove` of the fallback, or into its `request.keep` if \
             the service needs it",
        ),
    ];

    for (message, help) in found
        .into_iter()
        .filter_map(|(message, help)| Some((message?, help)))
    {
        r.problems
            .warning(codes::PASSED_SECRET, at, message)
            .help(help);
    }
}

fn mirrored_secret(route: &Route) -> Option<String> {
    let mirror = &route.mirrors().first()?.service;
    let secret = passed_secret(&route.request, &RequestRewrite::default())?;
    Some(format!(
        "the mirror `{mirror}` gets the `{secret}` that `{}` sets",
        route.id
    ))
}

/// Describes a destination of `inner` that gets the path which `owner` has made for its own
/// service.
fn passed_path(owner: &Route, inner: &Route) -> Option<String> {
    let has_own_path = |name| {
        inner
            .fallbacks()
            .iter()
            .any(|it| it.service.name == name && it.request.path.is_some())
    };

    let mut names = inner
        .own_destinations()
        .filter(|to| to.gets_request())
        .map(|to| to.name());
    let other = names.find(|name| {
        owner.sides().all(|own| own.name != **name) && !has_own_path((*name).clone())
    })?;

    (inner.request.path == owner.request.path).then(|| {
        format!(
            "service `{other}` gets the `request.path` of `{}`, which has a value from the \
             environment or a file",
            owner.id
        )
    })
}

/// Describes a header in which callers send their key for the route's service, and that passes to a
/// fallback with a key of its own.
fn callers_key(route: &Route, fallback: &Fallback) -> Option<String> {
    fn key_header(service: &ServiceConfig) -> &str {
        service
            .credentials
            .as_ref()
            .map_or("authorization", |credentials| credentials.header())
    }

    let own = fallback.service.credentials.as_ref()?.header();
    let is_edited = |name: &str| {
        [&*route.request, &fallback.request]
            .iter()
            .any(|it| it.keep.is_some() || it.headers.removes_original(name))
    };

    let is_checked = |name: &str| {
        route
            .providers
            .iter()
            .any(|provider| provider.mode == LimitMode::Enforce && provider.header == name)
    };

    let name = route
        .sides()
        .map(|service| key_header(service))
        .find(|name| *name == "authorization" && *name != own)?;

    (!is_edited(name) && !is_checked(name)).then(|| {
        format!(
            "service `{}` has its key in `{own}`, and also gets the `{name}` that a caller sends",
            fallback.service.name
        )
    })
}

/// Returns the name of a header, query parameter or JSON field that the rewrite `earlier` sets to a
/// secret, and that the later rewrite `own` neither replaces nor removes.
pub(in crate::check) fn passed_secret(
    earlier: &RequestRewrite,
    own: &RequestRewrite,
) -> Option<String> {
    let is_secret = |(name, value): &&(http::HeaderName, HeaderEditValue)| match value {
        HeaderEditValue::Fixed(value) => {
            value.is_sensitive() || KEY_HEADERS.contains(&name.as_str())
        }
        // Such a value is made of the caller's own request.
        HeaderEditValue::Template { .. } => false,
    };

    let mut headers = earlier
        .headers
        .set
        .iter()
        .chain(&earlier.headers.add)
        .filter(is_secret)
        .map(|(name, _)| name.as_str());
    let header = headers.find(|name| !own.headers.removes_original(name));

    let parameter = || {
        earlier
            .query_masked
            .iter()
            .map(|name| &**name)
            .find(|name| !own.removes_parameter(name.as_bytes()))
    };

    let field = || {
        let set = earlier.json_edits().flat_map(|edits| &edits.set);
        let mut secrets = set.filter(|(_, value)| has_secret(value));
        let is_replaced = |path| {
            own.json_edits().any(|edits| {
                edits.remove.contains(path) || edits.set.iter().any(|(own, _)| own == path)
            })
        };

        secrets
            .find(|(path, _)| !is_replaced(path))
            .map(|(path, _)| path.to_string())
    };

    header.or_else(parameter).map(String::from).or_else(field)
}

fn has_secret(value: &JsonSetValue) -> bool {
    match value {
        JsonSetValue::External(_) => true,
        JsonSetValue::List(items) => items.iter().any(has_secret),
        JsonSetValue::Object(members) => members.iter().any(|(_, value)| has_secret(value)),
        JsonSetValue::Fixed(_) | JsonSetValue::Template(_) => false,
    }
}
