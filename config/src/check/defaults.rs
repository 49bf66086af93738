//! Applies `[defaults]` to routes.

use crate::{
    file::{
        RouteTable,
        defaults::{DefaultHeadersTable, DefaultsTable},
        reader::TableMeta,
    },
    source_text::Spanned,
};

/// Copies each default that the route does not set. A key of the route replaces the whole default.
pub(super) fn apply_defaults(route: &mut RouteTable, defaults: &DefaultsTable) {
    optional(&mut route.auth, &defaults.auth);
    optional(&mut route.cors, &defaults.cors);
    if route.service.is_some() || route.split.is_some() {
        optional(&mut route.deadlines, &defaults.deadlines);
        optional(&mut route.retry, &defaults.retry);
    }
    with_default(&mut route.listen, "listen", &route.meta, &defaults.listen);
    with_default(&mut route.limit, "limit", &route.meta, &defaults.limit);
    with_default(&mut route.limit_headers, "limit_headers", &route.meta, &defaults.limit_headers);
    with_default(&mut route.importance, "importance", &route.meta, &defaults.importance);
    with_default(&mut route.compress, "compress", &route.meta, &defaults.compress);
    with_default(&mut route.cache, "cache", &route.meta, &defaults.cache);
    with_default(&mut route.max_body, "max_body", &route.meta, &defaults.max_body);
    if defaults.max_body.is_some() {
        route.meta.mark_written("max_body");
    }
    let DefaultHeadersTable { set, add, remove, .. } = &defaults.request.value;
    let request = &mut route.request.value;
    with_default(&mut request.set, "set", &request.meta, set);
    with_default(&mut request.add, "add", &request.meta, add);
    with_default(&mut request.remove, "remove", &request.meta, remove);
    let DefaultHeadersTable { set, add, remove, .. } = &defaults.response.value;
    let response = &mut route.response.value;
    with_default(&mut response.set, "set", &response.meta, set);
    with_default(&mut response.add, "add", &response.meta, add);
    with_default(&mut response.remove, "remove", &response.meta, remove);
}

fn optional<T: Clone>(own: &mut Option<Spanned<T>>, default: &Option<Spanned<T>>) {
    if own.is_none() {
        own.clone_from(default);
    }
}

fn with_default<T: Clone>(own: &mut Spanned<T>, key: &'static str, meta: &TableMeta, default: &Option<Spanned<T>>) {
    if let Some(default) = default.as_ref().filter(|_| !meta.is_written(key)) {
        own.clone_from(default);
    }
}
