//! The mock endpoints of one region. They answer every request, either at once or when the
//! simulated service has capacity for it.

use super::super::{client::AdminError, spike::ServicePlaces};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{
    Request, Response,
    body::Incoming,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::{
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{task::JoinSet, time::sleep};
use turmoil::net::TcpListener;

/// The port of each endpoint, and whether it uses HTTP/2.
pub(super) type EndpointPorts = Vec<(u16, bool)>;

#[derive(Clone)]
pub(crate) struct RegionEndpoints {
    pub(crate) stay: EndpointPorts,
    /// These ports are closed after the move.
    pub(crate) leave: EndpointPorts,
    pub(crate) moved: Arc<AtomicBool>,
    pub(crate) places: ServicePlaces,
}

impl RegionEndpoints {
    pub(crate) async fn serve(self) -> Result<(), AdminError> {
        let mut staying = listen(&self.stay, &self.places).await?;
        let leaving = listen(&self.leave, &self.places).await?;
        while !self.moved.load(Relaxed) {
            sleep(Duration::from_millis(100)).await;
        }

        // Dropping the set ends the listeners and their connections.
        drop(leaving);
        while staying.join_next().await.is_some() {}
        Ok(())
    }
}

async fn listen(ports: &[(u16, bool)], places: &ServicePlaces) -> Result<JoinSet<()>, AdminError> {
    let mut listening = JoinSet::new();
    for (port, h2) in ports {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).await?;
        listening.spawn(accept(listener, *h2, places.clone()));
    }
    Ok(listening)
}

async fn accept(listener: TcpListener, h2: bool, places: ServicePlaces) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let (io, places) = (TokioIo::new(stream), places.clone());
        let answering = service_fn(move |request| answer(request, places.clone()));

        // An error shows at the node.
        connections.spawn(async move {
            if h2 {
                let _ = http2::Builder::new(TokioExecutor::new())
                    .serve_connection(io, answering)
                    .await;
            } else {
                let _ = http1::Builder::new().serve_connection(io, answering).await;
            }
        });
    }
}

async fn answer(
    request: Request<Incoming>,
    places: ServicePlaces,
) -> Result<Response<Full<Bytes>>, !> {
    places.work(request.headers()).await;

    // An error here ends the connection for both sides.
    let _ = request.into_body().collect().await;
    Ok(Response::new(Full::from("ok\n")))
}
