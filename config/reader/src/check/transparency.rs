//! Applies the relaxed defaults of `transparent` routes. They affect only keys that are neither set
//! explicitly nor locked by `[defaults]`.

use crate::file::{
    ConfigReader, RouteTable,
    defaults::DefaultsTable,
    listener::{BoundsTable, ListenTable},
    value::{DoubleSlashRule, KeepOrReject},
};
use config::{
    ByteSize, ListenerBounds, Route, RouteAction, TRANSPARENT_TIMEOUT, TransparentListener,
    UnderscoreRule, problem::codes,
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
                .error(codes::NO_EFFECT, table.transparent.at, message)
                .help("remove `transparent`");
        }

        return;
    }

    route.transparent = true;
    if is_unset("max_body", table, defaults) {
        route.max_body = None;
    }

    // Each flag, if set, lets paths with such characters pass as they are.
    route.encoded_slash |= is_unset("encoded_slash", table, defaults);
    route.semicolon |= is_unset("semicolon", table, defaults);
    route.double_slash |= is_unset("double_slash", table, defaults);
    route.double_escape |= is_unset("double_escape", table, defaults);
    restrict_paths(route, table);
}

/// Whether neither the route nor `[defaults]` sets or locks one of the keys that are relaxed.
fn is_unset(key: &str, table: &RouteTable, defaults: Option<&DefaultsTable>) -> bool {
    let is_decided_by_defaults =
        defaults.is_some_and(|defaults| has_value(defaults, key) || defaults.locks(key));
    !table.meta.is_written(key) && !is_decided_by_defaults
}

fn has_value(defaults: &DefaultsTable, key: &str) -> bool {
    match key {
        "max_body" => defaults.max_body.is_some(),
        "encoded_slash" => defaults.encoded_slash.is_some(),
        "semicolon" => defaults.semicolon.is_some(),
        "double_slash" => defaults.double_slash.is_some(),
        "double_escape" => defaults.double_escape.is_some(),
        _ => false,
    }
}

/// Restores the configured rules for encoded slashes, semicolons, double slashes and double escapes
/// on a `transparent` route whose path an external service judges. The endpoint may read a path
/// such as `/public/..%2Fadmin` differently than that service, and shoal cannot test the other
/// readings against the service's rules.
pub(super) fn restrict_paths(route: &mut Route, table: &RouteTable) {
    if route.transparent && route.has_path_judged() {
        route.encoded_slash = table.encoded_slash.value == KeepOrReject::Keep;
        route.semicolon = table.semicolon.value == KeepOrReject::Keep;
        route.double_slash = table.double_slash.value == DoubleSlashRule::Keep;
        route.double_escape = table.double_escape.value == KeepOrReject::Keep;
    }
}

/// Returns the relaxed settings that a listener applies for `transparent` routes.
pub(super) fn for_listener(table: &ListenTable) -> TransparentListener {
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
    if !table.meta.is_written("uri_size") {
        bounds.uri_size = URI_SIZE;
    }
    if !table.meta.is_written("head_size") {
        bounds.head_size = HEAD_SIZE;
    }

    if !table.meta.is_written("body_idle") {
        bounds.body_idle = TRANSPARENT_TIMEOUT;
    }
    if !table.meta.is_written("body_rate_min") {
        bounds.body_rate_min = ByteSize(0);
    }
    if !table.meta.is_written("write_stall") {
        bounds.write_stall = TRANSPARENT_TIMEOUT;
    }

    bounds
}
