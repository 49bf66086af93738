//! Checks `mirror` of a route: the services that get copies of its requests.

use crate::{
    check::ConfigDefinitions,
    file::{ConfigReader, RouteTable, mirror::MirrorTable},
};
use config::{
    Mirror, ServiceConfig, ServiceName, pattern::is_method, problem::codes, source_text::Spanned,
};
use std::sync::Arc;

/// The maximum number of mirrors of one route.
const MIRRORS_MAX: usize = 8;

/// Checks `mirror` of a route and returns its mirrors. `services` are those that the route forwards
/// to.
pub(super) fn for_route(
    route: &RouteTable,
    services: &[&Arc<ServiceConfig>],
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Vec<Mirror> {
    let written = &route.mirror.0;
    if let Some(excess) = written.get(MIRRORS_MAX) {
        r.problems
            .error(
                codes::OUT_OF_RANGE,
                excess.at,
                format!("too many mirrors (maximum {MIRRORS_MAX} per route)"),
            )
            .help("remove some mirrors");
    }

    let has_service = route.service.is_some() || route.split.is_some() || route.api.is_some();
    if !written.is_empty() && !has_service {
        let message = "`mirror` requires a route that forwards to a service";
        r.problems
            .error(codes::CONTRADICTION, route.mirror.at, message)
            .help("use `mirror` together with `service`, `split` or `api`");
    }

    let mut mirrors = Vec::<Mirror>::new();
    for table in written.iter().map(|choice| &*choice.0) {
        let Some(name) = &table.service else { continue };
        check_service_name(name, known, r);

        let service = ServiceName::new(&*name.value);
        // Versions of an API may have other services, for which the mirror still makes sense.
        let is_only_service =
            route.api.is_none() && matches!(services, [only] if only.name == service);
        if mirrors.iter().any(|earlier| earlier.service == service) {
            r.problems
                .error(
                    codes::DUPLICATE_NAME,
                    name.at,
                    format!("service `{}` is listed twice in `mirror`", name.value),
                )
                .help("merge the two entries");
        } else if is_only_service {
            let message = format!(
                "cannot mirror to service `{}`, which already receives these requests",
                name.value
            );
            r.problems
                .error(codes::CONTRADICTION, name.at, message)
                .help("mirror to a different service, or remove `mirror`");
        }

        mirrors.push(mirror(service, table, r));
    }

    mirrors
}

/// Reports an unknown service, without making the route depend on the service's document. If that
/// cannot be served, the route still works, without copies.
fn check_service_name(
    name: &Spanned<Arc<str>>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    // `resolve` records in `closing.needed` that the route needs the document.
    let needed_before = r.closing.needed.clone();
    known.services.resolve(name, codes::UNKNOWN_SERVICE, r);
    r.closing.needed = needed_before;
}

fn mirror(service: ServiceName, table: &MirrorTable, r: &mut ConfigReader<'_>) -> Mirror {
    for method in table.methods.0.iter().filter(|method| !is_method(method)) {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            method.at,
            format!("invalid HTTP method `{}`", method.value),
        );
        problem.help("use uppercase names, for example `methods = [\"GET\", \"POST\"]`");
    }

    if table.methods.0.is_empty() && table.meta.has_valid(&["methods"]) {
        r.problems
            .error(
                codes::EMPTY,
                table.methods.at,
                "a mirror's `methods` must not be empty",
            )
            .help("to pause the mirror, set `share = \"0%\"`");
    }

    if !table.compare.value && !table.ignore.0.is_empty() {
        r.problems
            .error(
                codes::NO_EFFECT,
                table.ignore.at,
                "`ignore` has no effect without `compare`",
            )
            .help("add `compare = true`");
    }

    Mirror {
        service,
        share: table.share.value,
        methods: table
            .methods
            .0
            .iter()
            .map(|method| Arc::clone(&method.value))
            .collect(),
        compare: table.compare.value,
        ignore: table
            .ignore
            .0
            .iter()
            .map(|path| path.value.clone())
            .collect(),
    }
}
