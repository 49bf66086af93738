//! Generates the demo's traffic spike: three times as many requests as the service `shop` can
//! handle, a tenth of them to its critical route.

use super::traffic::{StatusCounts, connect, exchange};
use bytes::Bytes;
use cluster::World;
use http::{Request, header};
use http_body_util::Empty;
use hyper::client::conn::http1::SendRequest;
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::task::JoinSet;

/// The requests per second of the traffic spike with which the demo overloads its `shop` service.
/// `SPIKE_FOR` is how long the spike lasts.
pub(super) const SPIKE: u32 = 300;
pub(super) const SPIKE_FOR: Duration = Duration::from_secs(60);

/// The routes that the demo's traffic spike calls: a critical one and a less important one.
pub(super) const SPIKE_ROUTES: [&str; 2] = ["checkout", "browse"];

/// The most requests that the demo's load generator has in flight during a traffic spike. Further
/// ones are not sent.
const IN_FLIGHT_MAX: usize = 500;

/// Sends the demo's traffic spike to the gateways in turn, until the future is dropped. No request
/// waits for an earlier one, because callers that slow down with a service do not overload it.
/// `responses` has the status counters for each of [`SPIKE_ROUTES`].
pub(super) async fn send_spike(
    world: Arc<dyn World>,
    gateways: Vec<SocketAddr>,
    responses: [Arc<StatusCounts>; 2],
) {
    let mut interval = tokio::time::interval(Duration::from_secs(1) / SPIKE);
    let (mut idle, mut in_flight) = (Vec::new(), JoinSet::new());
    for gateway in gateways.into_iter().cycle() {
        interval.tick().await;
        while let Some(ended) = in_flight.try_join_next() {
            idle.extend(ended.ok().flatten());
        }

        if in_flight.len() < IN_FLIGHT_MAX {
            let kept = idle
                .iter()
                .rposition(|(to, _)| *to == gateway)
                .map(|at| idle.swap_remove(at).1);

            let route = usize::from(!world.random_u64().is_multiple_of(10));
            in_flight.spawn(send_one(
                world.clone(),
                gateway,
                kept,
                SPIKE_ROUTES[route],
                responses[route].clone(),
            ));
        }
    }
}

/// Sends one request of the demo's traffic spike and counts its response. Returns the connection if
/// it can take another request.
async fn send_one(
    world: Arc<dyn World>,
    gateway: SocketAddr,
    kept: Option<SendRequest<Empty<Bytes>>>,
    route: &'static str,
    responses: Arc<StatusCounts>,
) -> Option<(SocketAddr, SendRequest<Empty<Bytes>>)> {
    let mut sender = match kept {
        Some(sender) => sender,
        None => connect(&*world, gateway).await?,
    };

    let request =
        Request::get(format!("/v1/shop/{route}")).header(header::HOST, gateway.to_string());
    responses.count(
        exchange(
            &mut sender,
            request
                .body(Empty::new())
                .expect("every path of the demo is one"),
        )
        .await?,
    );

    Some((gateway, sender))
}
