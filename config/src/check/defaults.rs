//! Applies `[defaults]` to routes.

use super::{auth::is_open, tunnel, values_of};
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

/// Calls [`copy_unless_written`] for each of these keys, and returns whether any was copied.
macro_rules! copy_unwritten_keys {
    ($own:ident, $defaults:ident, [$($key:ident),+ $(,)?]) => {{
        let mut copied = false;
        $(
            let key = stringify!($key);
            copied |= copy_unless_written(&mut $own.$key, key, &$own.meta, &$defaults.$key);
        )+
        copied
    }};
}

/// Copies each setting of `[defaults]` that the route does not set into its table. A key of the
/// route replaces the whole default, except for headers with `inherit`. Returns whether the route
/// depends on `[defaults]` in any way.
pub(super) fn apply_defaults(route: &mut RouteTable, defaults: &DefaultsTable) -> bool {
    if route.is_tunnel() {
        apply(route, &tunnel::inherited(defaults))
    } else {
        apply(route, defaults)
    }
}

fn apply(route: &mut RouteTable, defaults: &DefaultsTable) -> bool {
    // The conditions in `require` are not copied, but apply to every route.
    let mut copied = !defaults.require.0.is_empty();
    copied |= copy_if_absent(&mut route.auth, &defaults.auth);
    copied |= copy_if_absent(&mut route.cors, &defaults.cors);
    copied |= copy_if_absent(&mut route.errors, &defaults.errors);
    copied |= copy_unwritten_keys!(
        route,
        defaults,
        [
            listen,
            limit,
            process,
            limit_headers,
            importance,
            compress,
            cache,
            transparent,
            max_body,
            allow,
            deny,
            path_case,
            encoded_slash,
            semicolon,
            double_slash,
            double_escape,
            buffer_uploads,
            above_root,
            websocket,
            access_log
        ]
    );

    // `transparent` relaxes only keys that are not locked, so such a route depends on the locks.
    copied |= route.transparent.value && !defaults.locked.is_empty();

    // A `max_body` from `[defaults]` counts as explicit: unlike the built-in limit, it also applies
    // to client-streaming gRPC calls.
    if defaults.max_body.is_some() {
        route.meta.mark_written("max_body");
    }

    if route.service.is_some() || route.split.is_some() {
        copied |= copy_if_absent(&mut route.deadlines, &defaults.deadlines);
        copied |= copy_if_absent(&mut route.retry, &defaults.retry);
    }

    // A cost that the endpoint reports in its response needs a route that has an endpoint.
    let is_cost_reported = matches!(defaults.cost.as_deref(), Some(CostChoice::Reported(_)));
    if !is_cost_reported || forwards(route) {
        copied |= copy_unwritten_keys!(route, defaults, [cost]);
    }

    // Callers without a credential have no scopes, roles or claims that could be required.
    if !route.auth.as_deref().is_some_and(is_open) {
        copied |= copy_unwritten_keys!(route, defaults, [scopes, roles, claims]);
    }

    copied |= apply_to_request(route, defaults);
    copied |= apply_to_response(route, defaults);
    copied
}

fn forwards(route: &RouteTable) -> bool {
    route.service.is_some() || route.split.is_some() || route.api.is_some()
}

fn apply_to_request(route: &mut RouteTable, defaults: &DefaultsTable) -> bool {
    let own = &mut route.request.value;
    let default = &defaults.request.value;

    let mut copied = copy_unwritten_keys!(own, default, [inherit]);
    if own.inherit.value {
        let edits = OwnHeaderEdits {
            set: &mut own.set,
            add: &mut own.add,
            remove: &mut own.remove.value,
        };
        copied |= edits.inherit(
            default.set.as_deref(),
            default.add.as_deref(),
            default.remove.as_deref(),
        );
    } else {
        copied |= copy_unwritten_keys!(own, default, [set, add, remove]);
    }

    copied
}

fn apply_to_response(route: &mut RouteTable, defaults: &DefaultsTable) -> bool {
    let forwards = forwards(route);
    let own = &mut route.response.value;
    let default = &defaults.response.value;

    let mut copied = copy_unwritten_keys!(own, default, [inherit]);
    if own.inherit.value {
        let edits = OwnHeaderEdits {
            set: &mut own.set,
            add: &mut own.add,
            remove: &mut own.remove.value,
        };
        copied |= edits.inherit(
            default.set.as_deref(),
            default.add.as_deref(),
            default.remove.as_deref(),
        );
    } else {
        copied |= copy_unwritten_keys!(own, default, [set, add, remove]);
    }

    if own.inherit.value
        && let Some(own) = &mut own.on_success
        && let Some(default) = &default.on_success
    {
        let own = &mut *own.value;
        let edits = OwnHeaderEdits {
            set: &mut own.set,
            add: &mut own.add,
            // `on_success` has no `remove`.
            remove: &mut Vec::new(),
        };
        copied |= edits.inherit(Some(&default.set), Some(&default.add), None);
    } else {
        copied |= copy_if_absent(&mut own.on_success, &default.on_success);
    }

    copied |= copy_if_absent(&mut own.always, &default.always);
    if forwards {
        copied |= copy_if_absent(&mut own.links, &default.links);
        copied |= copy_if_absent(&mut own.cookies, &default.cookies);
    }

    copied
}

type HeaderValues = SpannedMap<HeaderText>;
type HeaderNames = SpannedList<Arc<str>>;

/// The changes of a route to the headers of requests or of responses.
struct OwnHeaderEdits<'t> {
    set: &'t mut Spanned<HeaderValues>,
    add: &'t mut Spanned<HeaderValues>,
    remove: &'t mut HeaderNames,
}

impl OwnHeaderEdits<'_> {
    /// Puts the default edits in front of the route's own, except for the headers that the route
    /// sets or removes itself. Returns whether there are any defaults.
    fn inherit(
        self,
        set: Option<&HeaderValues>,
        add: Option<&HeaderValues>,
        remove: Option<&HeaderNames>,
    ) -> bool {
        let mut overridden = values_of(self.remove);
        overridden.extend(self.set.0.iter().map(|(name, _)| name.value.clone()));

        for (own, default) in [(self.set, set), (self.add, add)] {
            if let Some(default) = default {
                let inherited = default
                    .0
                    .iter()
                    .filter(|(name, _)| !has_header(&overridden, name));
                own.value.0.splice(..0, inherited.cloned());
            }
        }
        if let Some(default) = remove {
            let inherited = default.iter().filter(|name| !has_header(&overridden, name));
            self.remove.splice(..0, inherited.cloned());
        }

        set.is_some() || add.is_some() || remove.is_some()
    }
}

fn has_header(names: &[Arc<str>], header: &str) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(header))
}

/// Copies the default of an optional key that the route lacks. Returns whether it did.
fn copy_if_absent<T: Clone>(own: &mut Option<Spanned<T>>, default: &Option<Spanned<T>>) -> bool {
    let is_copied = own.is_none() && default.is_some();
    if is_copied {
        own.clone_from(default);
    }
    is_copied
}

/// Copies the default of a key that the route does not write, and returns whether it did. Such a
/// key holds a built-in value, so only `meta` can tell whether it was written.
fn copy_unless_written<T: Clone>(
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
