//! A mock ACME CA. It validates challenges at any running node, as if through a load balancer, and
//! verifies no signatures.
//!
//! The nodes renew the first certificate based on its lifetime. For later certificates the CA
//! advises an early renewal, and refuses the first such order.

use crate::{
    history::RequestOutcome,
    rng::SeededRng,
    scenarios::client::{connect, exchange},
    shim,
    trace::Trace,
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use cluster::lock;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, Response, body::Incoming, header, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, IsCa,
    KeyPair,
};
use serde_json::{Value, json};
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use time::OffsetDateTime;
use tokio::time::timeout;
use turmoil::net::TcpListener;

/// The address of the mock CA in the nodes' configuration.
pub(super) const ADDRESS: &str = "127.0.0.1:14000";
pub(super) const PORT: u16 = 14_000;
pub(super) const NAME: &str = "shop.example";

pub(super) const LIFETIME: Duration = Duration::from_secs(600);

/// The age at which the CA advises renewing the second certificate. It then asks the nodes to wait
/// for `RETRY_AFTER`.
pub(super) const ADVISED_AGE: Duration = Duration::from_secs(170);
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(160);

/// How long a slow CA takes to issue its first certificate. This is longer than a node's attempt to
/// get one lasts.
pub(super) const ISSUING: Duration = Duration::from_secs(130);

pub(super) struct AuthorityState {
    pub(super) root: CertifiedIssuer<'static, KeyPair>,
    pub(super) nodes: Vec<SocketAddr>,
    rng: SeededRng,
    trace: Trace,
    pub(super) accounts: usize,
    /// When each order was asked for, also a refused one.
    pub(super) asked: Vec<Duration>,
    /// The status of each order, and its certificate.
    orders: Vec<(&'static str, String)>,
    /// When each certificate was issued, and its bytes.
    pub(super) issued: Vec<(Duration, Vec<u8>)>,
    pub(super) refused_at: Option<Duration>,
    /// Whether the CA is slow to issue its first certificate. If so, it also answers the first
    /// request for a certificate with 404.
    pub(super) is_slow: bool,
    has_missed: bool,
}

#[derive(Clone)]
pub(super) struct SimAuthority(Arc<Mutex<AuthorityState>>);

impl SimAuthority {
    pub(super) fn new(seed: u64, trace: &Trace) -> Self {
        let mut root = CertificateParams::default();
        root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = CertifiedIssuer::self_signed(
            root,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key can be made"),
        )
        .expect("its parts are valid");

        Self(Arc::new(Mutex::new(AuthorityState {
            root,
            nodes: Vec::new(),
            rng: SeededRng::named(seed, "authority"),
            trace: trace.clone(),
            accounts: 0,
            asked: Vec::new(),
            orders: Vec::new(),
            issued: Vec::new(),
            refused_at: None,
            is_slow: seed.is_multiple_of(2),
            has_missed: false,
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, AuthorityState> {
        lock(&self.0)
    }

    pub(super) async fn serve(self) -> turmoil::Result {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
        loop {
            let (stream, _) = listener.accept().await?;
            let authority = self.clone();
            let service = service_fn(move |request| authority.clone().answer(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn answer(self, request: Request<Incoming>) -> hyper::Result<Response<Full<Bytes>>> {
        let path = request.uri().path().to_string();
        let signed: Value =
            serde_json::from_slice(&request.into_body().collect().await?.to_bytes())
                .unwrap_or_default();
        let payload: Value =
            serde_json::from_slice(&decoded(&signed["payload"])).unwrap_or_default();
        let (page, number) = path[1..]
            .split_once('/')
            .map_or((&path[1..], 0), |(page, rest)| {
                (page, rest.parse().unwrap_or(0))
            });

        if page == "challenge" {
            let status = if self.is_answered(number).await {
                "ready"
            } else {
                "invalid"
            };
            self.lock().orders[number].0 = status;
        }

        let mut state = self.lock();
        let mut head = Response::builder().header("replay-nonce", "nonce");
        state.trace.line("ca", format_args!("is asked for {path}"));

        let body = match page {
            "directory" => json!({
                "newNonce": url("nonce", 0),
                "newAccount": url("account", 0),
                "newOrder": url("new", 0),
                "renewalInfo": format!("http://{ADDRESS}/advice"),
            }),
            "account" => {
                state.accounts += 1;
                head = head
                    .status(201)
                    .header(header::LOCATION, url("accounts", state.accounts));
                json!({ "status": "valid" })
            }
            "new" => {
                state.asked.push(shim::elapsed());
                if state.refused_at.is_none()
                    && state
                        .advised()
                        .is_some_and(|advised| shim::elapsed() + ADVISED_AGE / 4 >= advised)
                {
                    state.refused_at = Some(shim::elapsed());
                    head = head
                        .status(429)
                        .header(header::RETRY_AFTER, RETRY_AFTER.as_secs());
                    json!({
                        "type": "urn:ietf:params:acme:error:rateLimited",
                        "detail": "too many orders",
                    })
                } else {
                    state.orders.push(("pending", String::new()));
                    head = head
                        .status(201)
                        .header(header::LOCATION, url("order", state.orders.len() - 1));
                    let mut order = state.order(state.orders.len() - 1);
                    order["replaces"] = payload["replaces"].clone();
                    order
                }
            }
            "authorization" => {
                json!({
                    "identifier": { "type": "dns", "value": NAME },
                    "status": "pending",
                    "challenges": [challenge(number)],
                })
            }
            "challenge" => challenge(number),
            "finalize" => {
                state.issue(number, &decoded(&payload["csr"]));
                state.order(number)
            }
            "order" => state.order(number),
            "certificate" if state.is_slow && !std::mem::replace(&mut state.has_missed, true) => {
                head = head.status(404);
                json!({
                    "type": "urn:ietf:params:acme:error:malformed",
                    "detail": "no such certificate",
                })
            }
            "certificate" => {
                return Ok(head
                    .body(state.orders[number].1.clone().into())
                    .expect("its parts are valid"));
            }
            "advice" => state
                .advised()
                .filter(|_| {
                    state.issued.last().map(|(at, _)| *at)
                        < state.refused_at.or(Some(Duration::MAX))
                })
                .map_or(Value::Null, |at| {
                    json!({
                        "suggestedWindow": {
                            "start": date(at),
                            "end": date(at + Duration::from_secs(10)),
                        },
                    })
                }),
            _ => Value::Null,
        };

        Ok(head
            .body(body.to_string().into())
            .expect("its parts are valid"))
    }

    async fn is_answered(&self, order: usize) -> bool {
        let (mut nodes, first) = {
            let mut state = self.lock();
            (state.nodes.clone(), state.rng.between(0..=2))
        };

        nodes.rotate_left(first as usize);
        for node in nodes {
            let Ok(Ok(mut connection)) = timeout(Duration::from_secs(1), connect(node)).await
            else {
                continue;
            };

            let request = Request::get(format!("/.well-known/acme-challenge/token{order}"))
                .header(header::HOST, NAME);
            let asking = exchange(
                &mut connection,
                request.body(Full::default()).expect("its parts are valid"),
            );
            let outcome = timeout(Duration::from_secs(2), asking).await;
            return matches!(
                outcome,
                Ok(RequestOutcome::Whole { echo, .. })
                    if echo.starts_with(&format!("token{order}."))
            );
        }

        false
    }
}

impl AuthorityState {
    /// When the first renewed certificate is to be renewed in turn.
    pub(super) fn advised(&self) -> Option<Duration> {
        self.issued
            .iter()
            .map(|(at, _)| *at)
            .find(|at| *at > LIFETIME / 2)
            .map(|at| at + ADVISED_AGE)
    }

    fn order(&self, number: usize) -> Value {
        let is_issuing = self.is_slow
            && number == 0
            && self
                .issued
                .first()
                .is_some_and(|(at, _)| shim::elapsed() < *at + ISSUING);

        json!({
            "status": if is_issuing { "processing" } else { self.orders[number].0 },
            "authorizations": [url("authorization", number)],
            "finalize": url("finalize", number),
            "certificate": url("certificate", number),
        })
    }

    fn issue(&mut self, order: usize, request: &[u8]) {
        let mut request = CertificateSigningRequestParams::from_der(&request.into())
            .expect("nodes send valid requests");
        request.params.not_before = moment(shim::elapsed());
        request.params.not_after = moment(shim::elapsed() + LIFETIME);
        request.params.serial_number = Some((order as u64 + 1).into());
        request.params.use_authority_key_identifier_extension = true;

        let certificate = request.signed_by(&self.root).expect("its parts are valid");
        self.issued
            .push((shim::elapsed(), certificate.der().to_vec()));
        self.orders[order] = ("valid", certificate.pem());
    }
}

fn challenge(order: usize) -> Value {
    json!({
        "type": "http-01",
        "url": url("challenge", order),
        "token": format!("token{order}"),
        "status": "pending",
    })
}

fn url(page: &str, number: usize) -> String {
    format!("http://{ADDRESS}/{page}/{number}")
}

fn decoded(text: &Value) -> Vec<u8> {
    URL_SAFE_NO_PAD
        .decode(text.as_str().unwrap_or_default())
        .unwrap_or_default()
}

fn moment(elapsed: Duration) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + shim::EPOCH + elapsed
}

fn date(elapsed: Duration) -> String {
    let at = moment(elapsed);
    format!(
        "{}T{:02}:{:02}:{:02}Z",
        at.date(),
        at.hour(),
        at.minute(),
        at.second()
    )
}
