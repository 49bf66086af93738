//! Asks an external authorization service whether a request may pass.
//!
//! One module for each protocol builds the check request and interprets the response.
//! [`http_check`] implements the HTTP checks of nginx, Traefik and Envoy, in which the status
//! decides. [`grpc_check`] implements Envoy's gRPC check, and [`opa_check`] that of Open Policy
//! Agent. [`connections`] sends the checks. The service is on the same network, so it is never
//! called through a proxy.

mod cached;
mod connections;
mod error;
mod grpc_check;
mod header_edit;
mod http_check;
mod opa_check;
mod told_caller;

pub use header_edit::{HeaderEdit, edit_headers};

use super::AuthSetupError;
use actors::credentials::{forgotten::ForgottenAnswers, identity::Identity};
use bytes::Bytes;
use cluster::{World, lock, log};
use config::{
    EndpointProtocol, ExternalAuthPolicy, ExternalAuthProtocol, GivenAnswer, ProviderName,
};
use error::ExternalAuthError;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use outbound::{
    answer_cache::AnswerCache,
    http_client::{HttpResponse, parse_url},
    upstream::{OutageHistory, PrivateConnections, Upstream, Upstreams},
};
use real_world::address_guard::ConnectingPart;
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc, Mutex, Once, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Instant, SystemTime},
};
use tls::UpstreamTls;
use tokio::sync::Semaphore;

/// The status that redirects a browser to a login page when the external authorization service
/// answers 401.
const LOGIN_REDIRECT: StatusCode = StatusCode::FOUND;

/// The response status if the external authorization service refuses a request without naming a
/// status.
const REFUSED_BY_SERVICE: StatusCode = StatusCode::FORBIDDEN;

/// The most bytes that are read of the body of a response from the external authorization service.
const BODY_MAX: usize = 64 * 1024;

pub struct ExternalAuth {
    provider: ProviderName,
    policy: Arc<ExternalAuthPolicy>,
    /// The path and query of the authorization service's URL.
    path: String,
    upstream: Arc<Upstream>,
    exchanges: Semaphore,
    /// Whether the service failed to decide about the last request. Checked without a lock.
    is_failing: AtomicBool,
    outages: Mutex<OutageHistory>,
    has_logged_undefined: Once,
    decisions: AnswerCache<Result<ExternalAccept, ExternalRefusal>>,
}

/// The description of a request that is sent to the external authorization service.
pub struct ExternalAuthRequest<'a> {
    /// The caller's identity from the route's other authentication providers, on routes where all
    /// providers have to accept the caller.
    pub caller: Option<&'a Identity>,
    /// The id of the route.
    pub route: &'a str,
    pub method: &'a Method,
    /// The request headers that an endpoint would receive.
    pub headers: HeaderMap,
    /// The trace headers of the check itself.
    pub trace: HeaderMap,
    /// `http` or `https`.
    pub scheme: &'a str,
    /// The host that the caller asked for, with a port if it has sent one. Empty if it has named
    /// none.
    pub host: &'a str,
    pub path_and_query: &'a str,
    pub client_ip: IpAddr,
    /// The connections that this caller has authenticated, as with NTLM.
    pub private: &'a OnceLock<Arc<PrivateConnections>>,
    pub request_id: &'a str,
    pub is_h1: bool,
    pub received: SystemTime,
}

/// The external authorization service's answer for a request that it accepts.
#[derive(Clone, Debug, Default)]
pub struct ExternalAccept {
    pub caller: ToldCaller,
    /// Changes to the request headers that the endpoint receives.
    pub request_edits: Vec<HeaderEdit>,
    /// Changes to the response headers that the caller receives: cookies that renew a session.
    pub response_edits: Vec<HeaderEdit>,
}

/// The caller's user name and groups, as the authorization service reports them in its response
/// headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ToldCaller {
    pub user: Option<Arc<str>>,
    pub groups: Vec<Arc<str>>,
}

#[derive(Clone, Debug)]
pub enum ExternalRefusal {
    /// The authorization service refuses the request, and the caller gets this response.
    Refused(RefusedResponse),
    /// The authorization service has timed out or given an unusable answer. Operators find the
    /// reason in the log.
    Unavailable,
}

pub type RefusedResponse = Arc<Response<Bytes>>;

/// The authorization service's decision to accept or refuse a request, or why its answer is
/// unusable.
type Judgement = Result<Result<ExternalAccept, RefusedResponse>, ExternalAuthError>;

impl ExternalAuthRequest<'_> {
    /// Whether shoal has written this header to identify the caller. The authorization service gets
    /// it even if `request_headers` omits it.
    fn names_caller(&self, name: &HeaderName) -> bool {
        self.caller
            .is_some_and(|caller| caller.header_fields().any(|(known, _)| known == name))
    }

    /// Returns the request headers as Envoy describes them to an authorization service: by name,
    /// with repeated values joined, and with the HTTP/2 pseudo-headers. Bytes that are not UTF-8
    /// become `�`, because the format has only strings.
    fn header_texts(&self, policy: &ExternalAuthPolicy) -> HashMap<String, String> {
        let chosen = &policy.request_headers;
        let line = [
            (":method", self.method.as_str()),
            (":scheme", self.scheme),
            (":authority", self.host),
            (":path", self.path_and_query),
        ];
        let mut texts: HashMap<_, _> = line
            .into_iter()
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect();

        for name in self
            .headers
            .keys()
            .filter(|name| chosen.is_empty() || chosen.contains(name) || self.names_caller(name))
        {
            let values: Vec<_> = self
                .headers
                .get_all(name)
                .iter()
                .map(|value| String::from_utf8_lossy(value.as_bytes()))
                .collect();
            texts.insert(name.to_string(), values.join(","));
        }

        texts
    }

    /// The length of the body; -1 if it is not declared.
    fn size(&self) -> i64 {
        self.headers
            .get(header::CONTENT_LENGTH)
            .and_then(|length| length.to_str().ok()?.parse().ok())
            .unwrap_or(-1)
    }

    fn protocol(&self) -> &'static str {
        if self.is_h1 { "HTTP/1.1" } else { "HTTP/2" }
    }
}

impl ExternalAuth {
    /// Prepares the client for an external authorization service. `load_tls` is called if the
    /// service speaks TLS.
    pub fn prepare(
        provider: &ProviderName,
        policy: &Arc<ExternalAuthPolicy>,
        (upstreams, now): (&Upstreams, Instant),
        load_tls: impl FnOnce(EndpointProtocol) -> Result<UpstreamTls, AuthSetupError>,
    ) -> Result<Self, AuthSetupError> {
        let (address, path) =
            parse_url(&policy.url).map_err(|why| AuthSetupError::Content { file: None, why })?;
        let protocol = match policy.protocol {
            ExternalAuthProtocol::Http
            | ExternalAuthProtocol::EnvoyHttp
            | ExternalAuthProtocol::Opa => EndpointProtocol::H1,
            ExternalAuthProtocol::Grpc => EndpointProtocol::H2,
        };

        let tls = address.tls.then(|| load_tls(protocol)).transpose()?;
        let target = address.endpoint(
            protocol,
            upstreams
                .name_servers
                .for_part(ConnectingPart::Provider(provider.clone())),
        );

        Ok(Self {
            provider: provider.clone(),
            policy: policy.clone(),
            path,
            upstream: upstreams.without_service(
                &format!("[auth.{provider}]"),
                target,
                tls,
                connections::POOL,
                now,
            ),
            exchanges: Semaphore::new(connections::EXCHANGES_MAX),
            is_failing: AtomicBool::new(false),
            outages: Mutex::default(),
            has_logged_undefined: Once::new(),
            decisions: AnswerCache::default(),
        })
    }

    /// Returns the service's decision, and whether it was made for another request.
    pub async fn decide(
        &self,
        world: &Arc<dyn World>,
        asked: &ExternalAuthRequest<'_>,
        forgotten: &ForgottenAnswers,
    ) -> (Result<ExternalAccept, ExternalRefusal>, bool) {
        let cache = self
            .policy
            .cache
            .as_ref()
            .filter(|cache| !cache.ttl.is_zero());
        let Some((ttl, key)) =
            cache.and_then(|cache| Some((cache.ttl, cached::key(&self.policy, asked)?)))
        else {
            return (self.ask(world, asked).await, false);
        };

        let mut is_shared = true;
        let call = async {
            is_shared = false;
            let answer = Box::pin(self.ask(world, asked)).await;
            let reuse = cached::reuse(&answer, asked, ttl);
            (answer, reuse)
        };

        (
            self.decisions
                .get_or_ask(key.as_ref(), forgotten, &**world, call)
                .await,
            is_shared,
        )
    }

    async fn ask(
        &self,
        world: &Arc<dyn World>,
        asked: &ExternalAuthRequest<'_>,
    ) -> Result<ExternalAccept, ExternalRefusal> {
        let judged =
            match tokio::time::timeout(self.policy.timeout, self.exchange(world, asked)).await {
                Ok(judged) => judged,
                Err(_elapsed) => {
                    self.upstream.forget_shared();
                    Err(ExternalAuthError::TimedOut)
                }
            };

        self.record(judged.as_ref().err(), &**world);
        decision(judged)
    }

    async fn exchange(&self, world: &Arc<dyn World>, asked: &ExternalAuthRequest<'_>) -> Judgement {
        let mut request = match self.policy.protocol {
            ExternalAuthProtocol::Http => http_check::request(&self.policy, &self.path, asked),
            ExternalAuthProtocol::EnvoyHttp => {
                http_check::envoy_request(&self.policy, &self.path, asked)?
            }
            ExternalAuthProtocol::Opa => opa_check::request(&self.policy, &self.path, asked),
            ExternalAuthProtocol::Grpc => grpc_check::request(&self.policy, asked),
        };

        request.headers_mut().extend(asked.trace.clone());
        let _permit = self
            .exchanges
            .acquire()
            .await
            .expect("the semaphore is never closed");
        let answer = connections::send(&self.upstream, &request, asked, world).await?;

        match self.policy.protocol {
            ExternalAuthProtocol::Http | ExternalAuthProtocol::EnvoyHttp => {
                http_check::judge(&self.policy, asked, answer)
            }
            ExternalAuthProtocol::Opa => {
                opa_check::judge(asked, &answer, || self.log_undefined(&**world))
            }
            ExternalAuthProtocol::Grpc => grpc_check::judge(asked, answer),
        }
    }

    /// Returns the decision that a test's answer stands for. That of a gRPC service is given as its
    /// status and the headers that it sets.
    pub fn judge_given(
        &self,
        asked: &ExternalAuthRequest<'_>,
        given: &GivenAnswer,
    ) -> Result<ExternalAccept, ExternalRefusal> {
        let answer = HttpResponse {
            status: given.status,
            headers: given.headers.clone(),
            body: given.body.clone(),
            trailers: None,
        };

        let judged = match self.policy.protocol {
            ExternalAuthProtocol::Opa => opa_check::judge(asked, &answer, || ()),
            ExternalAuthProtocol::Grpc if answer.status.is_success() => {
                let set = answer.headers.iter();
                Ok(Ok(ExternalAccept {
                    caller: ToldCaller::read(&answer.headers),
                    request_edits: set
                        .map(|(name, value)| HeaderEdit::Set(name.clone(), value.clone()))
                        .collect(),
                    response_edits: Vec::new(),
                }))
            }
            _ => http_check::judge(&self.policy, asked, answer),
        };

        decision(judged)
    }

    fn log_undefined(&self, world: &dyn World) {
        let provider = &self.provider;
        let path = &self.path;
        let help = "check that the rule exists and has a default value";
        self.has_logged_undefined.call_once(|| {
            log!(
                world.log(),
                Warn,
                Auth,
                "{provider}: OPA result at {path} is undefined, denying the request with \
                 403; {help}"
            )
        });
    }

    /// Logs when the authorization service begins to fail and when it works again, not each failed
    /// request.
    fn record(&self, failure: Option<&ExternalAuthError>, world: &dyn World) {
        if failure.is_none() && !self.is_failing.load(Relaxed) {
            return;
        }

        self.is_failing.store(failure.is_some(), Relaxed);
        let mut outages = lock(&self.outages);
        let provider = &self.provider;
        let service = self.upstream.target.endpoint_name();

        match failure {
            Some(why) if outages.record_failure(why.to_string().into(), world.now()) => {
                log!(
                    world.log(),
                    Error,
                    Auth,
                    "{provider}: authorization service {service} failed, rejecting requests \
                     with 503: {why}"
                );
            }
            None if outages.record_success() => log!(
                world.log(),
                Info,
                Auth,
                "{provider}: authorization service {service} recovered"
            ),
            _ => {}
        }
    }
}

fn decision(judged: Judgement) -> Result<ExternalAccept, ExternalRefusal> {
    match judged {
        Ok(decided) => decided.map_err(ExternalRefusal::Refused),
        Err(_) => Err(ExternalRefusal::Unavailable),
    }
}

/// Builds the response for a refused caller. `headers` need not give the length of the body.
pub fn refusal(
    status: StatusCode,
    mut headers: HeaderMap,
    body: Bytes,
    method: &Method,
) -> RefusedResponse {
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(body.len()));

    // A stored refusal would outlast the login.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));

    let mut response = Response::new(if *method == Method::HEAD {
        Bytes::new()
    } else {
        body
    });
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    Arc::new(response)
}
