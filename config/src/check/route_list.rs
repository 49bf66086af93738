//! Collects the routes of all configuration files and documents in one list. The routes of each
//! source are either built together, or reused from an earlier configuration.

use super::{
    ConfigDefinitions, Part, cors,
    defaults::apply_defaults,
    locks, operations,
    overlap::{self, RouteDraft},
    route::{self, CheckedRoute},
    route_ids,
    route_reuse::{BuiltRoutes, DefaultsInEffect, RouteInputs},
};
use crate::{
    Route, RouteBuild, RouteId,
    file::{ConfigReader, defaults::DefaultsTable},
    findings::Findings,
    routing_table::assign_slots,
};
use http::Method;
use std::{collections::BTreeSet, sync::Arc};

/// The maximum number of differing builds cached for the routes of one configuration file or
/// document. Checking a proposed change to the document `main` must not evict the routes being
/// served.
const BUILDS_MAX: usize = 2;

/// Builds or reuses the routes of all files and documents, and returns those without errors, each
/// with an `index` of its own.
pub(super) fn routes(
    parts: &mut [&mut Part],
    defaults: Option<&DefaultsTable>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Vec<Arc<Route>> {
    let ids = route_ids::ids(
        &parts
            .iter()
            .flat_map(|part| &part.wanted_ids)
            .collect::<Vec<_>>(),
        r,
    );

    let in_effect = match defaults {
        None => DefaultsInEffect::None,
        Some(_) => parts
            .iter()
            .find_map(|part| part.defaults_identity.clone())
            .map_or(DefaultsInEffect::Unknown, DefaultsInEffect::Known),
    };

    // What operators use is no input of routes.
    known.providers.take_uses();

    // A warning about `[defaults]` may name the route or its limit, so that it is not the same for
    // each.
    let mut warned = BTreeSet::new();
    let mut later_ids = &ids[..];
    let mut all = Vec::with_capacity(parts.len());
    for part in parts.iter_mut() {
        let ids = later_ids
            .split_off(..part.wanted_ids.len())
            .expect("each route has an id");
        let before = r.problems.count();

        all.push(
            match part
                .built
                .iter()
                .position(|built| built.fits(ids, &in_effect, known))
            {
                Some(position) => part.built.remove(position).use_again(&in_effect, known, r),
                None => build(part, ids, defaults, &in_effect, known, r),
            },
        );
        r.problems.drop_repeated_warnings(before, &mut warned);
    }

    let takes_head = overlap::compare_all(&drafts(&all), r);
    let with_draft = all
        .iter_mut()
        .flat_map(|built| &mut built.routes)
        .filter(|checked| checked.draft.is_some());
    let mut placed: Vec<&mut Arc<Route>> = with_draft
        .zip(takes_head)
        .filter_map(|(checked, takes_head)| with_head(checked, takes_head))
        .collect();

    // A slot that is free among some documents may be taken among all, so it is given to a copy and
    // not kept.
    if !r.has_only_some {
        assign_slots(placed.iter_mut().map(|route| &mut **route));
    }

    let mut routes: Vec<Arc<Route>> = placed.into_iter().map(|route| Arc::clone(route)).collect();
    if r.has_only_some {
        assign_slots(routes.iter_mut());
    }

    let drafts = drafts(&all);
    if !all.iter().any(|built| built.has_cors) {
        cors::check_missing_cors(&routes, &drafts, r);
    }

    operations::warn_of_taken_requests(&routes, &drafts, r);
    overlap::check_plaintext_routes(&drafts, &known.listeners, r);

    // After a header that cannot be read, unknown names are not reported, and a route may lack a
    // limit without having an error.
    for (part, built) in parts
        .iter_mut()
        .zip(all)
        .filter(|(_, built)| built.is_complete() && !r.lost_header)
    {
        part.built.truncate(BUILDS_MAX - 1);
        part.built.reserve_exact(1);
        part.built.insert(0, built);
    }

    routes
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
    let mut has_cors = false;
    let (routes, findings) = Findings::of(r, |r| {
        let mut warned = BTreeSet::new();

        // Collecting would keep the memory of the tables.
        let mut routes = Vec::with_capacity(ids.len());
        for (mut table, id) in tables.into_iter().zip(ids) {
            // An error may have left any key of the defaults out.
            let needs_defaults = defaults.is_some_and(|it| {
                locks::enforce(&mut table.value, it, r)
                    | apply_defaults(&mut table.value, it)
                    | !it.meta.is_valid()
            });

            has_cors |= table.cors.is_some();
            r.closing.needed = if needs_defaults {
                defaults.and_then(|defaults| r.closed_at(defaults.meta.at))
            } else {
                None
            };

            let before = r.problems.count();
            route::add_routes(&mut routes, table, id, defaults, known, r);
            r.problems.drop_repeated_warnings(before, &mut warned);
        }

        routes
    });

    BuiltRoutes {
        routes,
        has_cors,
        findings,
        inputs: RouteInputs::take(in_effect, known),
    }
}

/// Adds `HEAD` to a route's methods or removes it, which depends on the other routes. The route is
/// copied only if its methods change and an earlier configuration still shares it.
fn with_head(checked: &mut CheckedRoute, takes_head: bool) -> Option<&mut Arc<Route>> {
    let route = checked.route.as_mut()?;
    let written = &checked.draft.as_ref()?.matcher.methods;
    if takes_head != (route.matcher.methods.len() > written.len()) {
        let route = Arc::make_mut(route);
        Arc::make_mut(&mut route.matcher).methods = written
            .iter()
            .cloned()
            .chain(takes_head.then_some(Method::HEAD))
            .collect();
        route.build = RouteBuild::default();
    }

    Some(route)
}
