//! Applies `[defaults]` to routes.

use super::auth::is_open;
use crate::{
    file::{
        RouteTable,
        bodies::CostChoice,
        defaults::DefaultsTable,
        expression::HeaderText,
        reader::TableMeta,
        value::{SpannedList, SpannedMap},
    },
    source_text::Spanned,
};
use std::sync::Arc;

/// Copies each setting of `[defaults]` that the route does not set into its table. A key of the
/// route replaces the whole default, except for headers with `inherit`. Returns whether the route
/// has taken any.
pub(super) fn apply_defaults(route: &mut RouteTable, defaults: &DefaultsTable) -> bool {
    let mut took = !defaults.require.0.is_empty();
    took |= optional(&mut route.auth, &defaults.auth);
    took |= optional(&mut route.cors, &defaults.cors);
    if route.service.is_some() || route.split.is_some() {
        took |= optional(&mut route.deadlines, &defaults.deadlines);
        took |= optional(&mut route.retry, &defaults.retry);
    }

    took |= with_default(&mut route.listen, "listen", &route.meta, &defaults.listen);
    took |= with_default(&mut route.limit, "limit", &route.meta, &defaults.limit);
    took |= with_default(
        &mut route.process,
        "process",
        &route.meta,
        &defaults.process,
    );

    took |= with_default(
        &mut route.limit_headers,
        "limit_headers",
        &route.meta,
        &defaults.limit_headers,
    );
    took |= with_default(
        &mut route.importance,
        "importance",
        &route.meta,
        &defaults.importance,
    );

    took |= with_default(
        &mut route.compress,
        "compress",
        &route.meta,
        &defaults.compress,
    );
    took |= with_default(&mut route.cache, "cache", &route.meta, &defaults.cache);
    took |= with_default(
        &mut route.transparent,
        "transparent",
        &route.meta,
        &defaults.transparent,
    );

    // A lock on another key also decides what `transparent` changes.
    took |= route.transparent.value && !defaults.locked.is_empty();
    took |= with_default(
        &mut route.max_body,
        "max_body",
        &route.meta,
        &defaults.max_body,
    );

    if defaults.max_body.is_some() {
        route.meta.mark_written("max_body");
    }

    took |= with_default(&mut route.allow, "allow", &route.meta, &defaults.allow);
    took |= with_default(&mut route.deny, "deny", &route.meta, &defaults.deny);
    took |= with_default(
        &mut route.path_case,
        "path_case",
        &route.meta,
        &defaults.path_case,
    );

    took |= with_default(
        &mut route.encoded_slash,
        "encoded_slash",
        &route.meta,
        &defaults.encoded_slash,
    );
    took |= with_default(
        &mut route.semicolon,
        "semicolon",
        &route.meta,
        &defaults.semicolon,
    );

    took |= with_default(
        &mut route.double_slash,
        "double_slash",
        &route.meta,
        &defaults.double_slash,
    );
    took |= with_default(
        &mut route.double_escape,
        "double_escape",
        &route.meta,
        &defaults.double_escape,
    );

    took |= with_default(
        &mut route.buffer_uploads,
        "buffer_uploads",
        &route.meta,
        &defaults.buffer_uploads,
    );
    took |= with_default(
        &mut route.above_root,
        "above_root",
        &route.meta,
        &defaults.above_root,
    );

    took |= with_default(
        &mut route.websocket,
        "websocket",
        &route.meta,
        &defaults.websocket,
    );
    took |= with_default(
        &mut route.access_log,
        "access_log",
        &route.meta,
        &defaults.access_log,
    );
    took |= optional(&mut route.errors, &defaults.errors);

    let has_cost = match defaults.cost.as_deref() {
        Some(CostChoice::Reported(_)) => {
            route.service.is_some() || route.split.is_some() || route.api.is_some()
        }
        _ => true,
    };

    if has_cost {
        took |= with_default(&mut route.cost, "cost", &route.meta, &defaults.cost);
    }

    // Nothing can be asked of callers that need no credential.
    if !route.auth.as_deref().is_some_and(is_open) {
        took |= with_default(&mut route.scopes, "scopes", &route.meta, &defaults.scopes);
        took |= with_default(&mut route.roles, "roles", &route.meta, &defaults.roles);
        took |= with_default(&mut route.claims, "claims", &route.meta, &defaults.claims);
    }

    let own = &mut route.request.value;
    let default = &defaults.request.value;
    took |= with_default(&mut own.inherit, "inherit", &own.meta, &default.inherit);

    let edits = HeaderKeys {
        set: &mut own.set,
        add: &mut own.add,
        remove: &mut own.remove,
        meta: &own.meta,
    };
    took |= edits.apply(
        own.inherit.value,
        [&default.set, &default.add],
        &default.remove,
    );

    let own = &mut route.response.value;
    let default = &defaults.response.value;
    took |= with_default(&mut own.inherit, "inherit", &own.meta, &default.inherit);

    let edits = HeaderKeys {
        set: &mut own.set,
        add: &mut own.add,
        remove: &mut own.remove,
        meta: &own.meta,
    };
    took |= edits.apply(
        own.inherit.value,
        [&default.set, &default.add],
        &default.remove,
    );

    match (&mut own.on_success, &default.on_success) {
        (Some(success), Some(default)) if own.inherit.value => {
            let success = &mut *success.value;
            let none = &mut Spanned {
                value: Vec::new(),
                at: default.at,
            };

            let edits = HeaderKeys {
                set: &mut success.set,
                add: &mut success.add,
                remove: none,
                meta: &success.meta,
            };
            took |= edits.apply(
                true,
                [&Some(default.set.clone()), &Some(default.add.clone())],
                &None,
            );
        }
        (success, default) => took |= optional(success, default),
    }

    took |= optional(&mut own.always, &default.always);
    if route.service.is_some() || route.split.is_some() || route.api.is_some() {
        took |= optional(&mut own.links, &default.links);
        took |= optional(&mut own.cookies, &default.cookies);
    }

    took
}

type HeaderValues = Spanned<SpannedMap<HeaderText>>;
type HeaderNames = Spanned<SpannedList<Arc<str>>>;

/// The changes of a route to the headers of requests or of responses.
struct HeaderKeys<'t> {
    set: &'t mut HeaderValues,
    add: &'t mut HeaderValues,
    remove: &'t mut HeaderNames,
    meta: &'t TableMeta,
}

impl HeaderKeys<'_> {
    /// Applies the default header edits to a route, and returns whether it took any. A route that
    /// inherits gets the defaults for all headers but those that it sets or removes itself.
    fn apply(
        self,
        inherits: bool,
        [set, add]: [&Option<HeaderValues>; 2],
        remove: &Option<HeaderNames>,
    ) -> bool {
        if !inherits {
            return with_default(self.set, "set", self.meta, set)
                | with_default(self.add, "add", self.meta, add)
                | with_default(self.remove, "remove", self.meta, remove);
        }

        let decided: Vec<_> = self
            .set
            .0
            .iter()
            .map(|(name, _)| name)
            .chain(self.remove.iter())
            .map(|name| Arc::clone(name))
            .collect();

        let is_left = |name: &str| !decided.iter().any(|own| own.eq_ignore_ascii_case(name));
        for (own, default) in [(self.set, set), (self.add, add)] {
            own.value.0.splice(
                ..0,
                default
                    .iter()
                    .flat_map(|default| &default.0)
                    .filter(|(name, _)| is_left(name))
                    .cloned(),
            );
        }

        self.remove.value.splice(
            ..0,
            remove
                .iter()
                .flat_map(|names| names.iter())
                .filter(|name| is_left(name))
                .cloned(),
        );

        set.is_some() || add.is_some() || remove.is_some()
    }
}

fn optional<T: Clone>(own: &mut Option<Spanned<T>>, default: &Option<Spanned<T>>) -> bool {
    let takes = own.is_none() && default.is_some();
    if takes {
        own.clone_from(default);
    }
    takes
}

fn with_default<T: Clone>(
    own: &mut Spanned<T>,
    key: &'static str,
    meta: &TableMeta,
    default: &Option<Spanned<T>>,
) -> bool {
    if let Some(default) = default
        && !meta.is_written(key)
    {
        own.clone_from(default);
        return true;
    }

    false
}
