//! The server of the admin listener. It is separate from the gateway's listeners, so that their
//! load cannot keep operators out.

pub(super) mod access;
pub mod api;
mod connections;
pub mod fuzzing;
mod operator_throttle;
mod operator_tokens;
mod pasted_keys;
pub mod peers;
mod sign_in;

use self::{
    access::{AccessPolicy, AdminHosts},
    api::{AdminApi, with_common_headers},
    connections::{AdminConnection, AdminConnections},
};
use crate::{
    console,
    exchange::{
        error::AdminError,
        reply::ReplyContext,
        request::{AdminBody, BODY_MAX},
        state::AdminState,
    },
};
use bytes::Bytes;
use cluster::{BoxStream, Listener, WorkQueue, offload, offload_in_order};
use config::Secret;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use live::drain::DrainStage;
use std::{
    future::{Future, poll_fn},
    net::SocketAddr,
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};
use telemetry::request_id::RequestId;
use tls::ChainStanding;
use tokio_rustls::TlsAcceptor;

/// The timeout for each of the TLS handshake, the request head and the body.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for reading a body with a document, which may have megabytes.
const DOCUMENT_READ_TIMEOUT: Duration = Duration::from_secs(60);

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// What all connections of an admin listener share.
struct AdminServer {
    state: Arc<AdminState>,
    api: AdminApi,
    connections: AdminConnections,
}

/// Accepts and serves admin connections until the node has drained.
pub async fn accept(state: Arc<AdminState>, token: Secret, mut socket: Box<dyn Listener>) {
    let node = state.node.clone();
    let config::AdminConfig {
        metrics_open,
        tokens,
        operators,
        ..
    } = node.snapshot.load().gateway.admin.clone();

    let first = node.listeners.admin_tls.load_full();
    let hosts = AdminHosts {
        bound: socket.address(),
        names: first.iter().flat_map(|tls| tls.names()).collect(),
        tls: first.is_some(),
    };

    let admin = AdminApi::new(AccessPolicy {
        token,
        tokens,
        operators,
        is_metrics_public: metrics_open,
        hosts,
    });
    let server = Arc::new(AdminServer {
        state,
        api: admin,
        connections: AdminConnections::default(),
    });

    socket.use_reserved_descriptors();
    let mut over = pin!(node.status.drain.wait_for(DrainStage::Aborted));
    loop {
        let accepted = poll_fn(|cx| match socket.poll_accept(cx) {
            Poll::Ready(accepted) => Poll::Ready(Some(accepted)),
            Poll::Pending => over.as_mut().poll(cx).map(|()| None),
        })
        .await;

        match accepted {
            None => return,
            Some(Ok((stream, from))) => {
                let Some(connection) = server.connections.add() else {
                    continue;
                };

                let guard = AdminConnectionGuard(server.clone(), connection);
                tokio::spawn(async move {
                    let AdminConnectionGuard(server, connection) = &guard;
                    tokio::select! {
                        () = serve_connection(server, connection, stream, from) => {}
                        () = connection.wait_for_eviction() => {}
                    }
                });
            }
            Some(Err(error)) => {
                node.telemetry
                    .stats
                    .descriptor_shortage
                    .accept_failed(&error, &*node.world);
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Removes a connection from the list however it ends.
struct AdminConnectionGuard(Arc<AdminServer>, Arc<AdminConnection>);

impl Drop for AdminConnectionGuard {
    fn drop(&mut self) {
        self.0.connections.remove(&self.1);
    }
}

async fn serve_connection(
    server: &Arc<AdminServer>,
    connection: &Arc<AdminConnection>,
    stream: BoxStream,
    from: SocketAddr,
) {
    let node = &server.state.node;
    let mut chain = None;
    let stream = match node.listeners.admin_tls.load_full() {
        None => Some(stream),
        Some(tls) => {
            let handshake = tls.begin_local_handshake(node.world.wall_time());
            let accepting = TlsAcceptor::from(handshake.config.clone()).accept(stream);
            let Ok(Ok(stream)) = tokio::time::timeout(READ_TIMEOUT, accepting).await else {
                return;
            };

            chain = handshake.into_chain(stream.get_ref().1.peer_certificates());
            Some(Box::new(stream) as BoxStream)
        }
    };

    if let Some(stream) = stream {
        let service = service_fn(|mut request: Request<Incoming>| {
            let server = server.clone();
            let connection = connection.clone();
            request.extensions_mut().insert(from);

            let tls = node.listeners.admin_tls.load_full();
            let standing = tls.map(|tls| tls.standing_of(chain.as_ref(), node.world.wall_time()));
            async move {
                if matches!(standing, Some(ChainStanding::Refused(_))) {
                    // The connection closes, and the next handshake tells the caller why.
                    return Err("the client certificate is no longer valid");
                }
                Ok(answer(server, connection, request).await)
            }
        });

        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(READ_TIMEOUT);

        let mut served = pin!(builder.serve_connection(TokioIo::new(stream), service));
        let over = server.state.node.status.drain.wait_for(DrainStage::Aborted);

        tokio::select! {
            // An error here only means that the caller closed the connection.
            _ = served.as_mut() => {}
            () = over => {}
        }
    }
}

async fn answer(
    server: Arc<AdminServer>,
    connection: Arc<AdminConnection>,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let (mut head, body) = request.into_parts();
    let world = server.state.node.world.clone();
    console::restore(&mut head, &server.state.console, world.now());
    operator_tokens::fetch_keys(&server.api.access, &head.headers, &server.state.node).await;
    sign_in::check_user(&server.api.access, &mut head, &server.state.node).await;

    if !connection.is_authenticated() {
        // This comes before the body is read, so that a connection with a valid token is not
        // evicted meanwhile.
        let server = server.clone();
        let connection = connection.clone();
        head = offload(&*world, move || {
            if server.api.is_authenticated(&head, &server.state.node) {
                connection.set_authenticated();
            }
            head
        })
        .await;
    }

    let body_max = if connection.is_authenticated() {
        AdminApi::body_max(&head)
    } else {
        BODY_MAX
    };

    let within = if body_max > BODY_MAX {
        DOCUMENT_READ_TIMEOUT
    } else {
        READ_TIMEOUT
    };

    let request_id = RequestId::new(world.wall_time(), [world.random_u64(), world.random_u64()]);
    let body = match tokio::time::timeout(within, Limited::new(body, body_max).collect()).await {
        Ok(Ok(body)) => AdminBody::Whole(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => AdminBody::TooLarge,
        // Without its body, an order could mean more than was meant.
        Ok(Err(_)) | Err(_) => {
            let refusal = AdminError::InvalidBody {
                detail: "request body is incomplete or was not received in time".into(),
            };
            return with_common_headers(
                refusal.response(request_id.as_str()),
                &head,
                request_id.as_str(),
            )
            .map(Full::new);
        }
    };

    let writes = server.api.is_record_change(&head, &server.state.node);
    let records = server.state.node.records.clone();
    let is_change = ![Method::GET, Method::HEAD].contains(&head.method);
    let work = move || {
        let reply = server.api.handle(
            &head,
            &body,
            &server.state,
            server.state.node.world.now(),
            request_id.as_str(),
        );
        (reply, head, server, request_id)
    };

    // Handlers may take milliseconds, so they do not run on threads that serve requests. Changes of
    // records run one after the other, except while the disk hangs: then they are refused at once
    // and need not queue.
    let (reply, head, server, request_id) = if writes && !records.hangs() {
        offload_in_order(&*world, WorkQueue::RecordStore, work).await
    } else {
        offload(&*world, work).await
    };

    let context = ReplyContext {
        node: server.state.node.clone(),
        own_api: server.state.clone(),
        request_id,
    };
    let response = with_common_headers(
        reply.complete(&context).await,
        &head,
        context.request_id.as_str(),
    );

    if is_change && connection.is_authenticated() {
        records.wait_for_audit().await;
    }

    response.map(Full::new)
}
