//! Names the configuration changes whose effect replaying sampled requests cannot show, because a
//! replay ends before an endpoint is chosen and called.

use config::{GatewayConfig, Route, ServiceConfig};
use std::collections::{BTreeSet, HashMap};

pub(super) fn changes(served: &GatewayConfig, draft: &GatewayConfig) -> Vec<String> {
    let diff = config_reader::diff(served, draft);
    let mut changes = Vec::new();
    let [before, after] = [served, draft].map(|gateway| {
        gateway
            .services
            .iter()
            .map(|it| (it.name.as_str(), &**it))
            .collect::<HashMap<_, _>>()
    });

    for (was, is) in diff
        .services
        .changed
        .iter()
        .filter_map(|name| Some((*before.get(&**name)?, *after.get(&**name)?)))
    {
        let with_endpoints = ServiceConfig {
            endpoints: is.endpoints.clone(),
            pods: is.pods.clone(),
            ..was.clone()
        };
        let parts = [
            ("endpoints", with_endpoints != *was),
            ("settings", !with_endpoints.eq_ignoring_place(is)),
        ];

        changes.extend(
            parts
                .into_iter()
                .filter(|(_, differs)| *differs)
                .map(|(part, _)| format!("{part} of service `{}`", is.name)),
        );
    }

    for (was, is) in diff
        .routes
        .changed
        .iter()
        .filter_map(|id| Some((served.routes.get(id)?, draft.routes.get(id)?)))
    {
        changes.extend(route_parts(was, is).map(|part| format!("{part} of route `{}`", is.id)));
    }

    changes.extend(
        diff.processors
            .changed
            .iter()
            .map(|name| format!("processor `{name}`")),
    );
    changes.extend(
        diff.queues
            .changed
            .iter()
            .map(|name| format!("queue `{name}`")),
    );

    changes.extend(
        diff.bans
            .added
            .iter()
            .chain(&diff.bans.changed)
            .map(|name| format!("ban rule `{name}`")),
    );
    changes.extend(
        [("[tokens]", diff.tokens), ("[redis]", diff.redis)]
            .into_iter()
            .filter(|(_, differs)| *differs)
            .map(|(name, _)| name.into()),
    );

    changes
}

fn route_parts(was: &Route, is: &Route) -> impl Iterator<Item = &'static str> {
    let parts = [
        // Only requests are sampled.
        ("connections", was.is_tunnel() || is.is_tunnel()),
        (
            "headers",
            (&was.request.headers, &was.request.keep) != (&is.request.headers, &is.request.keep)
                || (&was.response.headers, &was.response.on_success)
                    != (&is.response.headers, &is.response.on_success),
        ),
        ("method", was.request.method != is.request.method),
        ("body transformations", bodies(was) != bodies(is)),
        ("account", was.account() != is.account()),
        (
            "queue",
            serde_json::json!(was.enqueue) != serde_json::json!(is.enqueue),
        ),
        ("processors", was.processors() != is.processors()),
        ("lookups", was.lookups() != is.lookups()),
        ("mirrors", was.mirrors() != is.mirrors()),
        ("fallback", was.fallbacks() != is.fallbacks()),
        (
            "template",
            was.response_template() != is.response_template(),
        ),
        (
            if was.is_selected_by_body() || is.is_selected_by_body() {
                "body-selected operations"
            } else {
                "caller-selected operations"
            },
            was.body_operations() != is.body_operations(),
        ),
        (
            "upload buffering",
            was.buffers_uploads != is.buffers_uploads,
        ),
        ("files", was.files != is.files),
        ("error bodies", was.errors != is.errors),
        (
            "links or cookies",
            (was.response.links, &was.response.cookies)
                != (is.response.links, &is.response.cookies),
        ),
        ("CORS", was.cors != is.cors),
        ("cache", was.cache != is.cache || was.purge != is.purge),
        (
            "deadlines or retries",
            was.deadlines != is.deadlines || was.retry != is.retry,
        ),
    ];

    parts
        .into_iter()
        .filter(|(_, differs)| *differs)
        .map(|(part, _)| part)
}

/// Returns the body transformations of a route, its API versions and its operations, as strings for
/// comparison.
fn bodies(route: &Route) -> BTreeSet<String> {
    let of = |route: &Route| {
        serde_json::json!([
            route.request.body,
            route.response.body,
            route.response.max_body
        ])
        .to_string()
    };

    let own = of(route);
    let inner = route
        .inner_routes()
        .map(|inner| (&inner.id, of(inner)))
        .filter(|(_, changes)| *changes != own);

    inner
        .map(|(id, changes)| format!("{id} {changes}"))
        .chain([own.clone()])
        .collect()
}
