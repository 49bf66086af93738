//! Refuses a route to the admin API that lets others act as the operator who has signed in there.
//!
//! The console is the web interface of the admin API. Here, the word stands for a service whose
//! endpoint is this node's admin address.

use super::ConfigDefinitions;
use crate::file::ConfigReader;
use config::{
    LookupConfig, Route, RoutingTable, SentValue, ServiceName, ValueTemplatePart, problem::codes,
    source_text::Span,
};
use std::{net::SocketAddr, sync::Arc};

pub(super) fn check(
    routes: &RoutingTable,
    admin: SocketAddr,
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    for (at, console) in known.services.valid() {
        if !console.leads_to(admin) {
            continue;
        }

        for route in routes.each_once() {
            if route
                .services()
                .iter()
                .any(|service| service.name == console.name)
            {
                check_hidden_origin(route, at, r);
                check_shared_login(route, &console.name, routes, at, r);
            }
        }
    }
}

/// Reports a route that lets pages of other sites call and drops their `Origin` header, without
/// which the admin API cannot tell them from its own pages.
fn check_hidden_origin(route: &Route, at: Span, r: &mut ConfigReader<'_>) {
    let request = &route.request;
    let is_removed = request.headers.removes_original("origin");
    let is_not_kept = request
        .keep
        .as_ref()
        .is_some_and(|kept| kept.iter().all(|name| &**name != "origin"));

    if route.cors.is_some() && (is_removed || is_not_kept) {
        let message = format!(
            "route `{}` enables `cors` but strips the `Origin` header, so the admin API cannot \
             detect cross-site requests",
            route.id
        );
        r.problems
            .error(codes::EXPOSED_OPERATOR, at, message)
            .help("forward the `origin` header, and set `cors = \"none\"`");
    }
}

/// Reports the first login of the console's route that sends its tokens to anything but the console.
fn check_shared_login(
    route: &Route,
    console: &ServiceName,
    routes: &RoutingTable,
    at: Span,
    r: &mut ConfigReader<'_>,
) {
    let logins = route
        .providers
        .iter()
        .filter(|provider| provider.login().is_some() && provider.forwards_token());

    for login in logins {
        let leak = routes
            .iter()
            .flat_map(|other| std::iter::once(other).chain(other.inner_routes()))
            .filter(|other| other.has_provider(&login.name))
            .find_map(|other| Some((other, other_receiver(other, console)?)));
        let Some((other, receiver)) = leak else {
            continue;
        };

        let message = format!(
            "route `{}` forwards operator tokens from provider `{}` to {receiver}, which could use \
             them to call the admin API",
            other.id, login.name
        );
        let help = "use a dedicated login provider for the console with `process = []` on its \
                    route, or set `request.remove = [\"authorization\"]` on the other route";
        r.problems
            .error(codes::EXPOSED_OPERATOR, at, message)
            .help(help);
        return;
    }
}

/// Describes a processor, or a service other than the console, that gets the `Authorization` header
/// of this route's requests.
fn other_receiver(route: &Route, console: &ServiceName) -> Option<String> {
    if !route.request.headers.removes_original("authorization") {
        let service = route
            .own_destinations()
            .find(|to| to.gets_request() && to.name() != console);
        if let Some(service) = service {
            return Some(format!("service `{}`", service.name()));
        }
    }

    let sends_it = |lookup: &&Arc<LookupConfig>| {
        let sent = ValueTemplatePart::Sent(SentValue::Header("authorization".into()));
        let templates = lookup.request.set_templates();
        templates.iter().any(|(it, _)| it.0.contains(&sent))
    };
    if let Some(lookup) = route.lookups().iter().find(sends_it) {
        return Some(format!("lookup `{}`", lookup.name));
    }

    route
        .processors()
        .first()
        .map(|name| format!("processor `{name}`"))
}
