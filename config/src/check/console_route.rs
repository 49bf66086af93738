//! Warns if a route to the admin API lets others act as the operator who has signed in there.

use super::{ConfigDefinitions, loops};
use crate::{AuthProvider, Route, RoutingTable, ServiceName, file::ConfigReader, problem::codes};
use std::{net::SocketAddr, sync::Arc};

pub(super) fn warn(
    routes: &RoutingTable,
    admin: SocketAddr,
    known: &ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) {
    for definition in &known.services.all {
        let Some(console) = definition
            .value
            .as_ref()
            .filter(|service| loops::leads_to(service, admin))
        else {
            continue;
        };

        for route in routes.each_once().filter(|route| {
            route
                .services()
                .iter()
                .any(|service| service.name == console.name)
        }) {
            let hides_origin = route.request.headers.removes_original("origin")
                || route
                    .request
                    .keep
                    .as_ref()
                    .is_some_and(|kept| kept.iter().all(|name| &**name != "origin"));

            if hides_origin && route.cors.is_some() {
                let message = format!(
                    "route `{}` has `cors`, and hides from the admin API which page has sent a \
                     request",
                    route.id
                );
                r.problems
                    .warning(codes::EXPOSED_OPERATOR, definition.at, message)
                    .help("let `origin` pass, and write cors = \"none\"");
            }

            let mut logins = route
                .providers
                .iter()
                .filter(|provider| provider.login().is_some() && provider.forwards_token());

            if let Some(message) = logins.find_map(|login| {
                routes
                    .iter()
                    .find_map(|other| other_receiver(other, login, &console.name))
            }) {
                let help = "give the console a login that no other route uses, and write process = \
                            [] into its route";
                r.problems
                    .warning(codes::EXPOSED_OPERATOR, definition.at, message)
                    .help(help);
            }
        }
    }
}

/// Describes a processor or a service other than the console to which `route` passes the tokens of
/// this login.
fn other_receiver(
    route: &Arc<Route>,
    login: &AuthProvider,
    console: &ServiceName,
) -> Option<String> {
    [route]
        .into_iter()
        .chain(route.inner_routes())
        .filter(|route| route.has_provider(&login.name))
        .find_map(|route| {
            let is_removed = route.request.headers.removes_original("authorization");
            let service = route
                .own_destinations()
                .find(|to| !is_removed && to.gets_request() && to.name() != console);
            let processor = || {
                route
                    .processors()
                    .first()
                    .map(|name| format!("processor `{name}`"))
            };

            let receiver = service
                .map(|to| format!("service `{}`", to.name()))
                .or_else(processor)?;
            Some(format!(
                "route `{}` passes operators' tokens of `{}` to {receiver}, and the admin API \
                 accepts them",
                route.id, login.name
            ))
        })
}
