//! Applies `[defaults]` to routes.

use super::{auth::is_open, tunnel, values_of};
use crate::file::{
    RouteTable,
    auth::ClaimChoice,
    bodies::CostChoice,
    defaults::DefaultsTable,
    expression::HeaderText,
    reader::TableMeta,
    value::{OneOrMany, SpannedList, SpannedMap},
};
use config::{Requirements, source_text::Spanned};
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

/// Calls [`add_default`] for each of these keys, and returns whether any has taken a default.
macro_rules! add_defaults {
    ($own:ident, $defaults:ident, $inherits:expr, [$($key:ident),+]) => {{
        let mut taken = false;
        $(
            let is_written = $own.meta.is_written(stringify!($key));
            taken |= add_default(&mut $own.$key, is_written, $inherits, &$defaults.$key);
        )+
        taken
    }};
}

/// A value that adds up from `[defaults]` to a route, and from a route to its operations.
pub(super) trait Additive: Clone {
    /// Whether this is `[]` or `{}`, which drops the outer value.
    fn is_blank(&self) -> bool;

    /// Puts the entries of `outer` that this value does not name in front of its own.
    fn inherit(&mut self, outer: &Self);
}

impl<T: Clone + PartialEq> Additive for SpannedList<T> {
    fn is_blank(&self) -> bool {
        self.is_empty()
    }

    fn inherit(&mut self, outer: &Self) {
        let own = values_of(self);
        let others = outer.iter().filter(|entry| !own.contains(&entry.value));
        self.splice(..0, others.cloned());
    }
}

impl<T: Clone + PartialEq> Additive for OneOrMany<T> {
    fn is_blank(&self) -> bool {
        self.0.is_empty()
    }

    fn inherit(&mut self, outer: &Self) {
        self.0.inherit(&outer.0);
    }
}

impl Additive for Requirements {
    fn is_blank(&self) -> bool {
        self.is_empty()
    }

    fn inherit(&mut self, outer: &Self) {
        let own = std::mem::replace(self, outer.clone());
        self.add(&own);
    }
}

impl Additive for SpannedMap<ClaimChoice> {
    fn is_blank(&self) -> bool {
        self.0.is_empty()
    }

    fn inherit(&mut self, outer: &Self) {
        let mut others = outer.0.clone();
        others.retain(|(name, _)| self.0.iter().all(|(own, _)| own.value != name.value));
        self.0.splice(..0, others);
    }
}

/// Gives a route the default of a key, or adds that to the route's own value. Returns whether the
/// route has taken the default.
fn add_default<T: Additive>(
    own: &mut Spanned<T>,
    is_written: bool,
    inherits: bool,
    default: &Option<Spanned<T>>,
) -> bool {
    match default {
        Some(default) if !is_written => own.clone_from(default),
        Some(default) if inherits && !own.is_blank() => own.value.inherit(default),
        _ => return false,
    }

    true
}

/// Adds the settings of `[defaults]` to a route's table. Restrictions and header changes add up,
/// and any other key of the route replaces its default. Returns whether the route depends on
/// `[defaults]` in any way.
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
            limit_headers,
            importance,
            compress,
            cache,
            transparent,
            max_body,
            allow,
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

    let inherits = route.inherit.value;
    copied |= add_defaults!(route, defaults, inherits, [deny, process]);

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
        copied |= add_defaults!(route, defaults, inherits, [scopes, roles, claims]);
    }

    copied |= apply_to_request(route, defaults);
    copied |= apply_to_response(route, defaults);
    copied
}

fn forwards(route: &RouteTable) -> bool {
    route.service.is_some() || route.split.is_some() || route.api.is_some()
}

/// Returns whether the header changes in a route's `request` or `response` add to the defaults.
/// The innermost `inherit` that is written decides.
fn inherits_headers(
    (edits, of_edits): (&TableMeta, bool),
    (route, for_route): (&TableMeta, bool),
    default: Option<&bool>,
) -> bool {
    if edits.is_written("inherit") {
        of_edits
    } else if route.is_written("inherit") {
        for_route
    } else {
        default.copied().unwrap_or(true)
    }
}

fn apply_to_request(route: &mut RouteTable, defaults: &DefaultsTable) -> bool {
    let own = &mut route.request.value;
    let default = &defaults.request.value;

    let inherits = inherits_headers(
        (&own.meta, own.inherit.value),
        (&route.meta, route.inherit.value),
        default.inherit.as_deref(),
    );
    if !inherits {
        return copy_unwritten_keys!(own, default, [set, add, remove]);
    }

    let edits = OwnHeaderEdits {
        meta: &own.meta,
        set: &mut own.set,
        add: &mut own.add,
        remove: &mut own.remove.value,
    };
    edits.inherit(
        default.set.as_deref(),
        default.add.as_deref(),
        default.remove.as_deref(),
    )
}

fn apply_to_response(route: &mut RouteTable, defaults: &DefaultsTable) -> bool {
    let forwards = forwards(route);
    let own = &mut route.response.value;
    let default = &defaults.response.value;

    let inherits = inherits_headers(
        (&own.meta, own.inherit.value),
        (&route.meta, route.inherit.value),
        default.inherit.as_deref(),
    );
    let mut copied = if inherits {
        let edits = OwnHeaderEdits {
            meta: &own.meta,
            set: &mut own.set,
            add: &mut own.add,
            remove: &mut own.remove.value,
        };
        edits.inherit(
            default.set.as_deref(),
            default.add.as_deref(),
            default.remove.as_deref(),
        )
    } else {
        copy_unwritten_keys!(own, default, [set, add, remove])
    };

    if inherits
        && let Some(own) = &mut own.on_success
        && let Some(default) = &default.on_success
        && !(own.set.0.is_empty() && own.add.0.is_empty())
    {
        let own = &mut *own.value;
        let edits = OwnHeaderEdits {
            meta: &own.meta,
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
    meta: &'t TableMeta,
    set: &'t mut Spanned<HeaderValues>,
    add: &'t mut Spanned<HeaderValues>,
    remove: &'t mut HeaderNames,
}

impl OwnHeaderEdits<'_> {
    /// Puts the default edits in front of the route's own, except for the headers that the route
    /// sets or removes itself, and for a key that it writes as empty. Returns whether there are any
    /// defaults.
    fn inherit(
        self,
        set: Option<&HeaderValues>,
        add: Option<&HeaderValues>,
        remove: Option<&HeaderNames>,
    ) -> bool {
        let mut overridden = values_of(self.remove);
        overridden.extend(self.set.0.iter().map(|(name, _)| name.value.clone()));

        for (key, own, default) in [("set", self.set, set), ("add", self.add, add)] {
            if let Some(default) = default
                && !(own.0.is_empty() && self.meta.is_written(key))
            {
                let inherited = default
                    .0
                    .iter()
                    .filter(|(name, _)| !has_header(&overridden, name));
                own.value.0.splice(..0, inherited.cloned());
            }
        }
        if let Some(default) = remove
            && !(self.remove.is_empty() && self.meta.is_written("remove"))
        {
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
