//! The server of the admin listener. It is separate from the gateway's listeners, so that their load cannot keep operators out.

use super::{
    AccessPolicy, AdminApi, AdminBody, AdminHosts, AdminReply, BODY_MAX, MembersQuestion, NodeBackend,
    actors::actor_response,
    connections::{AdminConnection, AdminConnections},
    console,
    error::AdminError,
    members::handle_peer_request,
    operator_tokens,
    pages::json_response_of,
    sign_in, versions,
};
use crate::{
    live::{
        drain::DrainStage,
        reload_request::{ReloadRequest, ReloadResult},
    },
    membership::member_pages::{AdminPages, MemberAnswer, MemberPageReply},
    node::Node,
    telemetry::request_id::RequestId,
};
use actors::runtime::inspect::inspect_actor;
use bytes::Bytes;
use cluster::{BoxFuture, BoxStream, Listener, WorkQueue, offload, offload_in_order};
use config::Secret;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{
    convert::Infallible,
    future::{Future, poll_fn},
    net::SocketAddr,
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;

/// For the TLS handshake, the head, and the body, each.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// For the body with a document, which may have megabytes.
const DOCUMENT_READ_TIMEOUT: Duration = Duration::from_secs(60);

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// What all connections of an admin listener share.
struct AdminServer {
    backend: Arc<NodeBackend>,
    api: AdminApi,
    connections: AdminConnections,
}

/// Serves until the node has drained.
pub(crate) async fn accept(backend: Arc<NodeBackend>, token: Secret, mut socket: Box<dyn Listener>) {
    let node = backend.node.clone();
    let config::AdminConfig { metrics_open, tokens, operators, .. } = node.snapshot.load().gateway.admin.clone();
    let first = node.listeners.admin_tls.load_full();
    let hosts = AdminHosts { bound: socket.address(), names: first.iter().flat_map(|tls| tls.names()).collect(), tls: first.is_some() };
    let admin = AdminApi::new(AccessPolicy { token, tokens, operators, is_metrics_public: metrics_open, hosts });
    let server = Arc::new(AdminServer { backend, api: admin, connections: AdminConnections::default() });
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
                let Some(connection) = server.connections.add() else { continue };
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
                node.telemetry.stats.descriptor_shortage.accept_failed(&error, node.world.now());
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

async fn serve_connection(server: &Arc<AdminServer>, connection: &Arc<AdminConnection>, stream: BoxStream, from: SocketAddr) {
    let stream = match server.backend.node.listeners.admin_tls.load_full() {
        None => Some(stream),
        Some(tls) => {
            let accepting = TlsAcceptor::from(tls.config()).accept(stream);
            let accepted = tokio::time::timeout(READ_TIMEOUT, accepting).await;
            accepted.ok().and_then(Result::ok).map(|stream| Box::new(stream) as BoxStream)
        }
    };
    if let Some(stream) = stream {
        let service = service_fn(|mut request: Request<Incoming>| {
            let server = server.clone();
            let connection = connection.clone();
            request.extensions_mut().insert(from);
            async move { Ok::<_, Infallible>(answer(server, connection, request).await) }
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT);
        let mut served = pin!(builder.serve_connection(TokioIo::new(stream), service));
        let over = server.backend.node.status.drain.wait_for(DrainStage::Aborted);
        tokio::select! {
            // An error here only means that the caller closed the connection.
            _ = served.as_mut() => {}
            () = over => {}
        }
    }
}

async fn answer(server: Arc<AdminServer>, connection: Arc<AdminConnection>, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let (mut head, body) = request.into_parts();
    let world = server.backend.node.world.clone();
    console::restore(&mut head, &server.backend.console, world.now());
    operator_tokens::fetch_keys(&server.api.access, &head.headers, &server.backend.node).await;
    sign_in::check_user(&server.api.access, &mut head, &server.backend.node).await;
    if !connection.is_authenticated() {
        // This comes before the body is read, so that a connection with a valid token is not evicted meanwhile.
        let server = server.clone();
        let connection = connection.clone();
        head = offload(&*world, move || {
            if server.api.is_authenticated(&head, &*server.backend) {
                connection.set_authenticated();
            }
            head
        })
        .await;
    }
    let body_max = if connection.is_authenticated() { AdminApi::body_max(&head) } else { BODY_MAX };
    let within = if body_max > BODY_MAX { DOCUMENT_READ_TIMEOUT } else { READ_TIMEOUT };
    let request_id = RequestId::new(world.wall_time(), [world.random_u64(), world.random_u64()]);
    let body = match tokio::time::timeout(within, Limited::new(body, body_max).collect()).await {
        Ok(Ok(body)) => AdminBody::Whole(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => AdminBody::TooLarge,
        // Without its body, an order could mean more than was meant.
        Ok(Err(_)) | Err(_) => {
            let refusal = AdminError::InvalidBody { detail: "it has broken off, or has not come in time".into() };
            return server.api.add_common_headers(&head, refusal.response(request_id.as_str()), request_id.as_str()).map(Full::new);
        }
    };
    let writes = server.api.is_record_change(&head, &*server.backend);
    let records = server.backend.node.records.clone();
    let orders = ![Method::GET, Method::HEAD].contains(&head.method);
    let work = move || {
        let reply = server.api.handle(&head, &body, &*server.backend, server.backend.node.world.now(), request_id.as_str());
        (reply, head, server, request_id)
    };
    // Pages may take milliseconds, so they do not run on threads that serve requests. Changes of records run one after the other, except
    // while the disk hangs: then they are refused at once and need not queue.
    let (reply, head, server, request_id) = if writes && !records.hangs() {
        offload_in_order(&*world, WorkQueue::RecordStore, work).await
    } else {
        offload(&*world, work).await
    };
    let response = match reply {
        AdminReply::Response(response) => response,
        AdminReply::InspectActor(slot) => {
            let state = inspect_actor(&slot).await;
            server.api.actor_response(&head, &slot, &state, world.now(), request_id.as_str())
        }
        AdminReply::CollectViews => {
            let views = match &server.backend.node.cluster_node {
                Some(part) => part.visibility_matrix().await,
                None => unreachable!("views are asked for where there is a cluster"),
            };
            server.api.json_response(&head, &views, request_id.as_str())
        }
        AdminReply::AskAllMembers(MembersQuestion { path, query, merge }) => {
            let answers = ask_all_members(&server.backend, &path, &query, &request_id).await;
            server.api.json_response(&head, &merge(answers), request_id.as_str())
        }
        AdminReply::KeyUsage(usage) => {
            let usage = server.backend.node.limit_usage.add_owner_usage(usage).await;
            server.api.json_response(&head, &usage, request_id.as_str())
        }
        AdminReply::KeyReset(reset) => {
            let done = reset.notify_others(&server.backend.node).await;
            server.api.json_response(&head, &done, request_id.as_str())
        }
        AdminReply::Purge(purge) => server.api.json_response(&head, &purge.make(&server.backend.node).await, request_id.as_str()),
        AdminReply::QueueOrder(order) => {
            let done = super::queues::order_all(&server.backend.node, order).await;
            let response = done.map_or_else(|error| error.response(request_id.as_str()), |done| json_response_of(&done));
            server.api.add_common_headers(&head, response, request_id.as_str())
        }
        AdminReply::Usage(question) => {
            let response = question.answer(&server.backend.node).await.unwrap_or_else(|error| error.response(request_id.as_str()));
            server.api.add_common_headers(&head, response, request_id.as_str())
        }
        AdminReply::OwnVersions => {
            server.api.json_response(&head, &versions::own_versions(&server.backend.node).await, request_id.as_str())
        }
        AdminReply::ClusterVersions => {
            server.api.json_response(&head, &versions::cluster_versions(&server.backend.node).await, request_id.as_str())
        }
        AdminReply::Reload { allow_empty } => {
            let reloaded = reload(&server.backend.node, allow_empty).await;
            let response =
                reloaded.map_or_else(|why| AdminError::NotReloaded { why }.response(request_id.as_str()), |done| json_response_of(&done));
            server.api.add_common_headers(&head, response, request_id.as_str())
        }
        AdminReply::QuotaAccount(subject) => {
            let account = server.backend.node.limit_usage.account_json(subject).await;
            server.api.json_response(&head, &account, request_id.as_str())
        }
        AdminReply::AwaitMembers(written) => {
            let response = written.wait_for_members(&server.backend.node).await;
            server.api.add_common_headers(&head, response, request_id.as_str())
        }
        AdminReply::Documents(work) => {
            let response = work.finish(&server.backend.node).await.unwrap_or_else(|error| error.response(request_id.as_str()));
            server.api.add_common_headers(&head, response, request_id.as_str())
        }
        AdminReply::AskMember(asked) => {
            let reply = match &server.backend.node.cluster_node {
                Some(part) => part.request_member_page(&asked).await,
                None => MemberPageReply::Unreachable { why: "this node is in no cluster".into(), gone: None },
            };
            server.api.member_response(&head, &asked, reply, request_id.as_str())
        }
    };
    if orders && connection.is_authenticated() {
        records.wait_for_audit().await;
    }
    response.map(Full::new)
}

/// The page of this node, then those of all other members that are alive.
async fn ask_all_members(backend: &Arc<NodeBackend>, path: &str, query: &str, request_id: &RequestId) -> Vec<MemberAnswer> {
    let node = &backend.node;
    let asked = node.world.wall_time();
    let own = serve_peer_page(backend.clone(), path.to_string(), query.to_string(), request_id.clone()).await;
    let name = node.snapshot.load().gateway.node.name.clone();
    let page = serde_json::from_slice(own.body()).map_err(|error| error.to_string());
    let mut answers = vec![MemberAnswer { member: name, page, waited: asked..node.world.wall_time() }];
    if let Some(part) = &node.cluster_node {
        answers.extend(part.ask_all_members(path, query).await);
        answers.extend(part.gone_members(node.world.now()));
    }
    answers
}

async fn reload(node: &Node, allow_empty: bool) -> ReloadResult {
    let no_files = || "this node was started without a file that could be read again".to_string();
    let (answer, answered) = oneshot::channel();
    let ask = node.reload_requests.get().ok_or_else(no_files)?;
    ask.send(ReloadRequest { allow_empty, reply: Some(answer) }).await.map_err(|_| no_files())?;
    answered.await.map_err(|_| "the node is leaving".to_string())?
}

impl AdminPages for NodeBackend {
    fn page(self: Arc<Self>, path: String, query: String, request_id: RequestId) -> BoxFuture<'static, Response<Bytes>> {
        Box::pin(serve_peer_page(self, path, query, request_id))
    }
}

/// Serves a page of this node to another member.
async fn serve_peer_page(backend: Arc<NodeBackend>, path: String, query: String, request_id: RequestId) -> Response<Bytes> {
    let node = &backend.node;
    let world = node.world.clone();
    let reply = offload(&*world, {
        let backend = backend.clone();
        move || handle_peer_request(&path, &query, &*backend, backend.node.world.now(), request_id.as_str())
    })
    .await;
    match reply {
        AdminReply::Response(response) => response,
        AdminReply::InspectActor(slot) => {
            let state = inspect_actor(&slot).await;
            actor_response(&slot, &state, world.now())
        }
        AdminReply::KeyUsage(usage) => json_response_of(&node.limit_usage.add_owner_usage(usage).await),
        AdminReply::QuotaAccount(subject) => json_response_of(&node.limit_usage.account_json(subject).await),
        AdminReply::OwnVersions => json_response_of(&versions::own_versions(node).await),
        AdminReply::Usage(_)
        | AdminReply::ClusterVersions
        | AdminReply::AskMember(_)
        | AdminReply::AskAllMembers(_)
        | AdminReply::CollectViews
        | AdminReply::KeyReset(_)
        | AdminReply::Purge(_)
        | AdminReply::QueueOrder(_)
        | AdminReply::Reload { .. }
        | AdminReply::Documents(_)
        | AdminReply::AwaitMembers(_) => {
            unreachable!("other members cannot use pages that need the cluster")
        }
    }
}
