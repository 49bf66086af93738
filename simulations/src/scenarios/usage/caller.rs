//! The simulated caller of one node. It sends requests as each of the clients, and records how
//! usage reports must count each response.

use super::ledger::{Answered, CLIENTS, SharedLedger};
use crate::{
    history::RequestOutcome,
    rng::SeededRng,
    scenarios::client::{connect, exchange},
    shim,
};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, StatusCode, client::conn::http1::SendRequest, header};
use std::{net::SocketAddr, time::Duration};
use tokio::time::{sleep, timeout};

/// The id, the cost and the other settings of each route.
pub(super) const ROUTES: [(&str, u64, &str); 3] = [
    (
        "items",
        1,
        "respond = { body = \"hello\" }\nlimit = \"plan\"",
    ),
    (
        "search",
        3,
        "respond = { body = \"found\" }\nlimit = \"3/s burst 6 per client\"",
    ),
    // A fixed response is no error, whatever its status.
    ("broken", 1, "service = \"down\""),
];

const PATIENCE: Duration = Duration::from_secs(1);

/// Sends requests to the node whenever it is ready, for as long as the run lasts.
pub(super) async fn call(
    node: usize,
    address: SocketAddr,
    mut rng: SeededRng,
    ledger: SharedLedger,
) {
    loop {
        sleep(Duration::from_millis(100)).await;
        if ledger.lock().keys.len() < CLIENTS.len() {
            continue;
        }
        let Ok(Ok(mut connection)) = timeout(PATIENCE, connect(address)).await else {
            continue;
        };
        if ask(&mut connection, "readyz", None).await != Some(StatusCode::OK) {
            continue;
        }

        ledger.lock().is_serving[node] = true;
        while ask_as_client(node, &mut connection, &mut rng, &ledger)
            .await
            .is_some()
        {
            sleep(rng.millis(20..=300)).await;
        }
    }
}

/// Sends one request as a random client, and records the response. Returns `None` once the
/// connection has closed.
async fn ask_as_client(
    node: usize,
    connection: &mut SendRequest<Full<Bytes>>,
    rng: &mut SeededRng,
    ledger: &SharedLedger,
) -> Option<()> {
    if ledger.lock().is_paused {
        return Some(());
    }

    let (client, (route, cost, _), sent) = (
        rng.below(CLIENTS.len() + 1),
        ROUTES[rng.below(ROUTES.len())],
        shim::elapsed(),
    );
    let key = ledger.lock().keys.get(client).cloned();
    let status = ask(connection, route, key).await?;

    // A node may get a request before it has the key.
    let client = CLIENTS
        .get(client)
        .filter(|_| status != StatusCode::UNAUTHORIZED)
        .map_or("", |name| name);

    let counts = [
        1,
        status.is_client_error().into(),
        status.is_server_error().into(),
        if status.is_client_error() { 0 } else { cost },
    ];
    ledger.lock().answered.push(Answered {
        node,
        sent,
        at: shim::elapsed(),
        client,
        route,
        counts,
    });

    Some(())
}

async fn ask(
    connection: &mut SendRequest<Full<Bytes>>,
    path: &str,
    key: Option<String>,
) -> Option<StatusCode> {
    let request = Request::get(format!("/{path}")).header(header::HOST, "shop.example");
    let request = key
        .into_iter()
        .fold(request, |request, key| request.header("x-api-key", key));
    connection.ready().await.ok()?;

    match timeout(
        PATIENCE,
        exchange(
            connection,
            request.body(Full::default()).expect("its parts are valid"),
        ),
    )
    .await
    {
        Ok(RequestOutcome::Whole { status, .. }) => Some(status),
        _ => None,
    }
}
