//! Finds the tunnel of a connection, and keeps requests away from the names that tunnels take.

use super::{hooks::RoutingHooks, limits, routing::KeptRoute};
use crate::request::{
    rejection::Rejection,
    state::head::{Arrival, CheckedRequest},
};
use http::{HeaderValue, Request, Version, header, request::Parts};
use live::snapshot::LiveRoute;

/// Returns the head of a request that stands for a connection in the steps of admission. It has
/// only the server name, as its host.
pub fn tunnel_head(server_name: &str) -> Parts {
    let (mut parts, ()) = Request::new(()).into_parts();

    // This version needs no host.
    parts.version = Version::HTTP_10;
    if !server_name.is_empty()
        && let Ok(host) = HeaderValue::from_str(server_name)
    {
        parts.headers.insert(header::HOST, host);
    }

    parts
}

/// Finds the tunnel for a connection, and refuses a caller from the wrong network.
pub(crate) fn find<'a>(
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    arrival: &Arrival<'_, '_>,
    kept: &'a mut KeptRoute,
    hooks: &mut impl RoutingHooks,
) -> Result<&'a LiveRoute, Rejection> {
    let snapshot = arrival.snapshot;
    let (listener, name) = (arrival.connection.listener, checked.head.host());
    let found = snapshot.routing_table().find_tunnel(listener, name);
    let tunnel = found.ok_or(Rejection::NoRoute)?;

    let live = &*kept.insert(snapshot.live_route(tunnel).clone());
    hooks.route_found(live, &parts.headers);

    // A reload during the handshake may have given the name to another kind of tunnel.
    let terminates_tls = tunnel
        .matcher
        .tunnel
        .is_some_and(|kind| kind.terminates_tls(listener));
    if terminates_tls != arrival.connection.facts.tls {
        return Err(Rejection::Misdirected);
    }

    let closed = &snapshot.closed;
    if closed.are_possible()
        && closed.refuse(&snapshot.gateway, tunnel, |table| {
            table.find_tunnel(listener, name)
        })
    {
        return Err(Rejection::Closed);
    }

    limits::check_network(&tunnel.networks, checked.origin.client_ip)?;
    Ok(live)
}

/// Refuses a request for a host whose connections go to a tunnel. Browsers send it on the
/// connection of another name of the same certificate, and open a new one after 421.
#[inline(never)]
pub(crate) fn refuse_request(
    checked: &CheckedRequest<'_>,
    arrival: &Arrival<'_, '_>,
) -> Result<(), Rejection> {
    let table = arrival.snapshot.routing_table();
    match table.find_tunnel(arrival.connection.listener, server_name(checked, arrival)) {
        Some(_) => Err(Rejection::Misdirected),
        None => Ok(()),
    }
}

/// Returns the server name that a new connection for this request would have.
pub(super) fn server_name<'c>(
    checked: &'c CheckedRequest<'_>,
    arrival: &Arrival<'_, '_>,
) -> &'c str {
    if arrival.connection.facts.tls {
        checked.head.host()
    } else {
        ""
    }
}
