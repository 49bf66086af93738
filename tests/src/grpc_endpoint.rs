//! An endpoint of gRPC that answers every call in one way, and callers of its method in each form.

use crate::{
    Gateway, ask,
    http2::{self, H2Caller},
    ports::listen,
    request,
};
use bytes::Bytes;
use h2::{Reason, server::SendResponse};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use std::{
    fs,
    future::poll_fn,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tempfile::TempDir;
use tokio::task::{JoinHandle, JoinSet};

pub const EMPTY_MESSAGE: &str = "\0\0\0\0\0";

pub const PROTO: &str = r#"syntax = "proto3"; package shop; import "google/api/annotations.proto"; message Order {}
service Orders { rpc Get(Order) returns (Order) { option (google.api.http) = { get: "/v1/order" }; } }"#;

/// One step of an answer. After the last one, the endpoint waits until the gateway ends the call.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Head,
    Message,
    /// In the head if none was sent, otherwise in trailers.
    Status(u32),
    Pause(Duration),
    /// Waits for as long as `grpc-timeout` says.
    UntilDeadline,
    Reset,
}

pub struct GrpcEndpoint {
    pub address: SocketAddr,
    pub calls: Arc<AtomicUsize>,
    pub accepting: JoinHandle<()>,
}

impl GrpcEndpoint {
    pub fn start(steps: &[Step]) -> Self {
        let listener = listen();
        let steps = steps.to_vec();
        let calls = Arc::new(AtomicUsize::new(0));
        let address = listener
            .local_addr()
            .expect("a bound listener has an address");

        let counted = calls.clone();
        let accepting = tokio::spawn(async move {
            let mut serving = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let steps = steps.clone();
                let counted = counted.clone();
                serving.spawn(async move {
                    let Ok(mut connection) = h2::server::handshake(stream).await else {
                        return;
                    };

                    while let Some(Ok((call, respond))) = connection.accept().await {
                        counted.fetch_add(1, SeqCst);
                        tokio::spawn(answer(call, respond, steps.clone()));
                    }
                });
            }
        });

        Self {
            address,
            calls,
            accepting,
        }
    }

    pub fn calls(&self) -> usize {
        self.calls.load(SeqCst)
    }
}

impl Drop for GrpcEndpoint {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

pub async fn answer(
    mut call: http::Request<h2::RecvStream>,
    mut respond: SendResponse<Bytes>,
    steps: Vec<Step>,
) -> Option<()> {
    while call.body_mut().data().await.transpose().ok()?.is_some() {}
    let head = || Response::builder().header("content-type", "application/grpc");
    let mut body: Option<h2::SendStream<Bytes>> = None;
    for step in steps {
        match (step, &mut body) {
            (Step::Head, _) => {
                body = Some(respond.send_response(head().body(()).ok()?, false).ok()?)
            }
            (Step::Message, body) => body
                .as_mut()?
                .send_data(Bytes::from(EMPTY_MESSAGE), false)
                .ok()?,
            (Step::Status(code), None) => {
                return respond
                    .send_response(head().header("grpc-status", code).body(()).ok()?, true)
                    .ok()
                    .map(drop);
            }
            (Step::Status(code), Some(body)) => {
                return body
                    .send_trailers(HeaderMap::from_iter([(
                        HeaderName::from_static("grpc-status"),
                        HeaderValue::from(code),
                    )]))
                    .ok();
            }
            (Step::Pause(time), _) => tokio::time::sleep(time).await,
            (Step::UntilDeadline, _) => {
                let millis = call.headers()["grpc-timeout"]
                    .to_str()
                    .ok()?
                    .strip_suffix('m')?
                    .parse()
                    .ok()?;
                tokio::time::sleep(Duration::from_millis(millis)).await;
            }
            (Step::Reset, _) => respond.send_reset(Reason::CANCEL),
        }
    }

    poll_fn(|cx| {
        if let Some(body) = &mut body {
            body.poll_reset(cx)
        } else {
            respond.poll_reset(cx)
        }
    })
    .await
    .ok()
    .map(drop)
}

/// Starts a node with the service `up` of these endpoints. `keys` follow those of the service. The
/// folder has its definitions.
pub async fn gateway_before(endpoints: &[&GrpcEndpoint], keys: &str) -> (Gateway, TempDir) {
    let folder = tempfile::tempdir().expect("a folder");
    let proto = folder.path().join("shop.proto");
    fs::write(&proto, PROTO).expect("a file that can be written");

    let urls: Vec<String> = endpoints
        .iter()
        .map(|endpoint| format!("http://{}", endpoint.address))
        .collect();
    let service =
        format!("[service.up]\nendpoints = {urls:?}\ngrpc = {{ proto = {proto:?} }}\n{keys}\n");

    (
        Gateway::start(&format!(
            "{service}[[route]]\nmatch = \"/**\"\nservice = \"up\"\n"
        ))
        .await,
        folder,
    )
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallForm {
    Grpc,
    Web,
    Json,
}

impl CallForm {
    pub const ALL: [Self; 3] = [Self::Grpc, Self::Web, Self::Json];

    /// Calls the method, perhaps with a `grpc-timeout`, and returns whether the call has succeeded.
    pub async fn call(self, gateway: &Gateway, timeout: Option<&str>) -> bool {
        let field = timeout.map(|timeout| format!("grpc-timeout: {timeout}"));
        let mut fields: Vec<&str> = field.as_deref().into_iter().collect();

        match self {
            Self::Json => {
                ask(gateway.main(), request("GET /v1/order", &fields, ""))
                    .await
                    .status
                    == 200
            }
            Self::Web => {
                fields.extend(["content-type: application/grpc-web", "content-length: 5"]);
                let mut caller = crate::Caller::connect(gateway.main()).await;
                caller
                    .send(request("POST /shop.Orders/Get", &fields, EMPTY_MESSAGE))
                    .await;

                let (_, mut decoder) = caller.begin().await;
                caller
                    .wire
                    .body(&mut decoder)
                    .await
                    .is_ok_and(|body| body.ends_with(b"grpc-status: 0\r\n"))
            }
            Self::Grpc => {
                let head = http2::request(Method::POST, "/shop.Orders/Get")
                    .header("content-type", "application/grpc");
                let call = timeout
                    .into_iter()
                    .fold(head, |head, timeout| head.header("grpc-timeout", timeout));
                let mut caller = H2Caller::connect(gateway.main()).await;
                let Ok(response) = caller
                    .try_send(call.body(http2::full(EMPTY_MESSAGE)).expect("a request"))
                    .await
                else {
                    return false;
                };

                http2::whole(response).await.is_ok_and(|reply| {
                    reply
                        .trailers
                        .get("grpc-status")
                        .is_some_and(|status| status == "0")
                })
            }
        }
    }
}

pub const WORKS: &[Step] = &[Step::Head, Step::Message, Step::Status(0)];
