//! Applies `[defaults]` to routes.

use super::auth::NONE;
use crate::{
    AuthRule,
    file::{
        RouteTable,
        auth::AuthChoice,
        bodies::CostChoice,
        defaults::DefaultsTable,
        reader::TableMeta,
        reference::ExternalText,
        value::{SpannedList, SpannedMap},
    },
    source_text::Spanned,
};
use std::sync::Arc;

/// Copies each default that the route does not set. A key of the route replaces the whole default, except for headers with `inherit`.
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
    with_default(&mut route.allow, "allow", &route.meta, &defaults.allow);
    with_default(&mut route.deny, "deny", &route.meta, &defaults.deny);
    with_default(&mut route.path_case, "path_case", &route.meta, &defaults.path_case);
    with_default(&mut route.encoded_slash, "encoded_slash", &route.meta, &defaults.encoded_slash);
    with_default(&mut route.semicolon, "semicolon", &route.meta, &defaults.semicolon);
    with_default(&mut route.double_slash, "double_slash", &route.meta, &defaults.double_slash);
    with_default(&mut route.double_escape, "double_escape", &route.meta, &defaults.double_escape);
    with_default(&mut route.websocket, "websocket", &route.meta, &defaults.websocket);
    optional(&mut route.errors, &defaults.errors);
    let has_cost = match defaults.cost.as_deref() {
        Some(CostChoice::Reported(_)) => route.service.is_some() || route.split.is_some() || route.api.is_some(),
        _ => true,
    };
    if has_cost {
        with_default(&mut route.cost, "cost", &route.meta, &defaults.cost);
    }
    // Nothing can be asked of callers that need no credential.
    let is_open = |auth: &Spanned<AuthChoice>| auth.rule == AuthRule::Optional || auth.names.iter().any(|name| *name.value == *NONE);
    if !route.auth.as_ref().is_some_and(is_open) {
        with_default(&mut route.scopes, "scopes", &route.meta, &defaults.scopes);
        with_default(&mut route.roles, "roles", &route.meta, &defaults.roles);
        with_default(&mut route.claims, "claims", &route.meta, &defaults.claims);
    }
    let (own, default) = (&mut route.request.value, &defaults.request.value);
    with_default(&mut own.inherit, "inherit", &own.meta, &default.inherit);
    let edits = HeaderKeys { set: &mut own.set, add: &mut own.add, remove: &mut own.remove, meta: &own.meta };
    edits.apply(own.inherit.value, [&default.set, &default.add], &default.remove);
    let (own, default) = (&mut route.response.value, &defaults.response.value);
    with_default(&mut own.inherit, "inherit", &own.meta, &default.inherit);
    let edits = HeaderKeys { set: &mut own.set, add: &mut own.add, remove: &mut own.remove, meta: &own.meta };
    edits.apply(own.inherit.value, [&default.set, &default.add], &default.remove);
    optional(&mut own.always, &default.always);
    if route.service.is_some() || route.split.is_some() || route.api.is_some() {
        optional(&mut own.links, &default.links);
        optional(&mut own.cookies, &default.cookies);
    }
}

type HeaderValues = Spanned<SpannedMap<ExternalText>>;
type HeaderNames = Spanned<SpannedList<Arc<str>>>;

/// The changes of a route to the headers of requests or of responses.
struct HeaderKeys<'t> {
    set: &'t mut HeaderValues,
    add: &'t mut HeaderValues,
    remove: &'t mut HeaderNames,
    meta: &'t TableMeta,
}

impl HeaderKeys<'_> {
    /// A route that inherits gets the defaults for all headers but those that it sets or removes itself.
    fn apply(self, inherits: bool, [set, add]: [&Option<HeaderValues>; 2], remove: &Option<HeaderNames>) {
        if !inherits {
            with_default(self.set, "set", self.meta, set);
            with_default(self.add, "add", self.meta, add);
            with_default(self.remove, "remove", self.meta, remove);
            return;
        }
        let decided: Vec<_> = self.set.0.iter().map(|(name, _)| name).chain(self.remove.iter()).map(|name| Arc::clone(name)).collect();
        let is_left = |name: &str| !decided.iter().any(|own| own.eq_ignore_ascii_case(name));
        for (own, default) in [(self.set, set), (self.add, add)] {
            own.value.0.splice(..0, default.iter().flat_map(|default| &default.0).filter(|(name, _)| is_left(name)).cloned());
        }
        self.remove.value.splice(..0, remove.iter().flat_map(|names| names.iter()).filter(|name| is_left(name)).cloned());
    }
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
