//! Collects the routes of all configuration files and documents in one list. The routes of each
//! source are either built together, or reused from an earlier configuration.

use super::{
    ConfigDefinitions, Part,
    defaults::apply_defaults,
    header_edits, locks, operations,
    overlap::{self, RouteDraft},
    route::{self, CheckedRoute},
    route_ids,
    route_reuse::{BuiltRoutes, DefaultsInEffect, RouteInputs},
};
use crate::{
    file::{ConfigReader, RouteTable, defaults::DefaultsTable},
    findings::Findings,
    own_pages,
};
use config::{Route, RouteBuild, RouteId, routing_table::assign_slots};
use http::Method;
use std::{collections::BTreeSet, sync::Arc};

/// The most builds of the routes of one file or document that are cached. Checking a proposed
/// change, such as of `[defaults]` in the document `main`, builds the routes of other documents
/// again, and that must not evict the routes being served.
const BUILDS_MAX: usize = 2;

/// Builds or reuses the routes of all files and documents, and returns those without errors, each
/// with an `index` of its own. It also returns the drafts of all routes.
pub(super) fn routes(
    parts: &mut [&mut Part],
    defaults: Option<&DefaultsTable>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> (Vec<Arc<Route>>, Vec<RouteDraft>) {
    let mut all = build_or_reuse(parts, defaults, known, r);
    let takes_head = overlap::compare_all(&drafts(&all), r);
    let routes = finished_routes(&mut all, takes_head, r.has_only_some);

    let drafts = drafts(&all);
    operations::report_taken_requests(&routes, &drafts, r);
    overlap::check_plaintext_routes(&drafts, &known.listeners, r);

    let kept_drafts = drafts.into_iter().cloned().collect();

    // After a TOML table header that cannot be read, unknown names are not reported, and a route
    // may lack a limit without having an error. Such routes must not be reused.
    if !r.lost_header {
        keep_for_reuse(parts, all);
    }

    (routes, kept_drafts)
}

/// Returns the routes of each part.
fn build_or_reuse(
    parts: &mut [&mut Part],
    defaults: Option<&DefaultsTable>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Vec<BuiltRoutes> {
    let wanted_ids: Vec<_> = parts.iter().flat_map(|part| &part.wanted_ids).collect();
    let ids = route_ids::ids(&wanted_ids, r);

    let in_effect = match defaults {
        None => DefaultsInEffect::None,
        Some(_) => parts
            .iter()
            .find_map(|part| part.defaults_identity.clone())
            .map_or(DefaultsInEffect::Unknown, DefaultsInEffect::Known),
    };

    // `known` records each lookup, to learn what routes depend on. The providers that
    // `[[admin.operators]]` has looked up are no such dependency, so those records are dropped.
    known.providers.take_uses();

    // A warning about `[defaults]` comes up for every route that takes them. If it names the route
    // or its limit, its repetitions differ in their text, and so have to be dropped here.
    let mut warned = BTreeSet::new();
    let mut later_ids = &ids[..];
    let mut all = Vec::with_capacity(parts.len());
    for part in parts.iter_mut() {
        let ids = later_ids
            .split_off(..part.wanted_ids.len())
            .expect("each route has an id");
        let before = r.problems.count();

        let reusable = part
            .built
            .iter()
            .position(|built| built.fits(ids, &in_effect, known));
        let built = match reusable {
            Some(position) => part.built.remove(position).use_again(&in_effect, known, r),
            None => build(part, ids, defaults, &in_effect, known, r),
        };
        all.push(built);
        r.problems.drop_repeated_warnings(before, &mut warned);
    }

    all
}

/// Returns the routes without errors, with their `HEAD` method and `index` set. `takes_head` says
/// for each route with a draft whether it also takes `HEAD` requests because it matches `GET`.
fn finished_routes(
    all: &mut [BuiltRoutes],
    takes_head: Vec<bool>,
    has_only_some_documents: bool,
) -> Vec<Arc<Route>> {
    let with_draft = all
        .iter_mut()
        .flat_map(|built| &mut built.routes)
        .filter(|checked| checked.draft.is_some());
    let mut cached: Vec<&mut Arc<Route>> = with_draft
        .zip(takes_head)
        .filter_map(|(checked, takes_head)| with_head(checked, takes_head))
        .collect();

    // A route's slot is its `index`, and a cached route keeps it for the next configuration. If
    // only some documents are checked, a slot that seems free may belong to a route of another
    // document. The slots are then assigned after the `Arc`s are cloned, which changes only copies.
    if !has_only_some_documents {
        assign_slots(cached.iter_mut().map(|route| &mut **route));
    }

    let mut routes: Vec<Arc<Route>> = cached.into_iter().map(|route| Arc::clone(route)).collect();
    if has_only_some_documents {
        assign_slots(routes.iter_mut());
    }

    routes
}

fn keep_for_reuse(parts: &mut [&mut Part], all: Vec<BuiltRoutes>) {
    for (part, built) in parts.iter_mut().zip(all) {
        if built.is_complete() {
            part.built.truncate(BUILDS_MAX - 1);
            part.built.reserve_exact(1);
            part.built.insert(0, built);
        }
    }
}

fn drafts(all: &[BuiltRoutes]) -> Vec<&RouteDraft> {
    all.iter()
        .flat_map(|built| &built.routes)
        .filter_map(|checked| checked.draft.as_ref())
        .collect()
}

fn build(
    part: &mut Part,
    ids: &[RouteId],
    defaults: Option<&DefaultsTable>,
    in_effect: &DefaultsInEffect,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> BuiltRoutes {
    let tables = part.take_route_tables(r);
    let (routes, findings) = Findings::capture(r, |r| {
        let mut warned = BTreeSet::new();

        // With `collect`, the routes would reuse the much larger allocation of the tables.
        let mut routes = Vec::with_capacity(ids.len());
        for (mut table, id) in tables.into_iter().zip(ids) {
            r.closing.needed = match defaults {
                Some(defaults) => merge_defaults(&mut table.value, defaults, known, r),
                None => None,
            };
            r.spare_values = header_edits::spare_values(defaults, Some(&table));

            r.knows_lookups = !part.lookups.is_empty() || !table.lookup.0.is_empty();
            let before = r.problems.count();
            route::add_routes(&mut routes, table, id, defaults, known, r);
            r.problems.drop_repeated_warnings(before, &mut warned);
        }

        routes
    });

    BuiltRoutes {
        routes,
        findings,
        inputs: RouteInputs::take(in_effect, known),
    }
}

/// Applies `[defaults]` and its locks to a route. Returns the document of the defaults if the route
/// depends on them and that document cannot be served.
fn merge_defaults(
    table: &mut RouteTable,
    defaults: &DefaultsTable,
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<str>> {
    let is_locked = locks::enforce(table, defaults, r);
    let has_taken_any = if is_own_page(table, known) && !table.is_tunnel() {
        apply_defaults(table, &own_pages::inherited(defaults))
    } else {
        apply_defaults(table, defaults)
    };

    // If the defaults have an error, any of their keys may be missing, so the route may depend on
    // them although it has taken nothing.
    if is_locked || has_taken_any || !defaults.meta.is_valid() {
        r.closed_at(defaults.meta.at)
    } else {
        None
    }
}

/// Adds `HEAD` to a route's methods or removes it, which depends on the other routes. The route is
/// copied only if its methods change and an earlier configuration still shares it.
fn with_head(checked: &mut CheckedRoute, takes_head: bool) -> Option<&mut Arc<Route>> {
    let route = checked.route.as_mut()?;
    let written = &checked.draft.as_ref()?.matcher.methods;
    let has_implied_head = route.matcher.methods.len() > written.len();
    if takes_head != has_implied_head {
        let mut methods = written.clone();
        if takes_head {
            methods.push(Method::HEAD);
        }

        let route = Arc::make_mut(route);
        Arc::make_mut(&mut route.matcher).methods = methods;
        route.build = RouteBuild::default();
    }

    Some(route)
}

/// Whether a route has `account`, or leads to the admin API and so to the console.
fn is_own_page(table: &RouteTable, known: &ConfigDefinitions) -> bool {
    if let Some(admin) = known.admin
        && let Some(name) = &table.service
        && let Some(definition) = known.services.get(name)
        && let Some(service) = &definition.value
    {
        return service.leads_to(admin);
    }

    table.account.is_some()
}
