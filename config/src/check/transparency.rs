//! Applies the relaxed defaults of `transparent` routes. They affect only keys that are neither set
//! explicitly nor locked by `[defaults]`.

use crate::{
    ByteSize, ListenerBounds, Route, RouteAction, TRANSPARENT_TIMEOUT, TransparentListener,
    UnderscoreRule,
    file::{
        ConfigReader, RouteTable,
        defaults::DefaultsTable,
        listener::{BoundsTable, ListenTable},
        value::{DoubleSlashRule, KeepOrReject},
    },
    problem::codes,
};

/// The longest request target accepted over HTTP/1 and HTTP/2, and a size of the request head that
/// has room for it.
const URI_SIZE: ByteSize = ByteSize(64 << 10);
const HEAD_SIZE: ByteSize = ByteSize(128 << 10);

/// Applies the defaults of `transparent` to a route that sets it. `table` already includes the
/// values of `[defaults]`.
pub(super) fn apply(
    route: &mut Route,
    table: &RouteTable,
    defaults: Option<&DefaultsTable>,
    r: &mut ConfigReader<'_>,
) {
    if !table.transparent.value {
        return;
    }

    if !matches!(route.action, RouteAction::Forward(_)) || route.enqueue.is_some() {
        if table.meta.is_written("transparent") {
            let what = if route.enqueue.is_some() {
                "with `enqueue`"
            } else {
                "without a service"
            };

            let message = format!("`transparent` has no effect on a route {what}");
            r.problems
                .warning(codes::NO_EFFECT, table.transparent.at, message)
                .help("remove it");
        }

        return;
    }

    let is_default = |key: &str, is_in_defaults: fn(&DefaultsTable) -> bool| {
        !table.meta.is_written(key)
            && !defaults.is_some_and(|defaults| is_in_defaults(defaults) || defaults.locks(key))
    };

    route.transparent = true;
    if is_default("max_body", |it| it.max_body.is_some()) {
        route.max_body = None;
    }

    route.encoded_slash |= is_default("encoded_slash", |it| it.encoded_slash.is_some());
    route.semicolon |= is_default("semicolon", |it| it.semicolon.is_some());
    route.double_slash |= is_default("double_slash", |it| it.double_slash.is_some());
    route.double_escape |= is_default("double_escape", |it| it.double_escape.is_some());
    restrict_paths(route, table);
}

/// Restores the configured rules for encoded slashes, semicolons, double slashes and double escapes
/// on a `transparent` route whose path an external service judges. shoal cannot test other readings
/// of a path against that service's rules.
pub(super) fn restrict_paths(route: &mut Route, table: &RouteTable) {
    if route.transparent && route.has_path_judged() {
        route.encoded_slash = table.encoded_slash.value == KeepOrReject::Keep;
        route.semicolon = table.semicolon.value == KeepOrReject::Keep;
        route.double_slash = table.double_slash.value == DoubleSlashRule::Keep;
        route.double_escape = table.double_escape.value == KeepOrReject::Keep;
    }
}

pub(super) fn of_listener(table: &ListenTable) -> TransparentListener {
    let is_written = table.meta.is_written("underscores_in_headers");
    let underscores = if is_written {
        table.underscores_in_headers.value
    } else {
        UnderscoreRule::Keep
    };

    TransparentListener {
        bounds: bounds(&table.bounds),
        underscores,
    }
}

pub(super) fn bounds(table: &BoundsTable) -> ListenerBounds {
    let mut bounds = super::node::bounds(table);
    let is_default = |key| !table.meta.is_written(key);
    if is_default("uri_size") {
        bounds.uri_size = URI_SIZE;
    }
    if is_default("head_size") {
        bounds.head_size = HEAD_SIZE;
    }

    if is_default("body_idle") {
        bounds.body_idle = TRANSPARENT_TIMEOUT;
    }
    if is_default("body_rate_min") {
        bounds.body_rate_min = ByteSize(0);
    }
    if is_default("write_stall") {
        bounds.write_stall = TRANSPARENT_TIMEOUT;
    }

    bounds
}
