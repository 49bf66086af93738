//! Runs one upstream attempt: sends the request to one endpoint over one connection, and waits for
//! a response or a failure.

use super::{Caller, ForwardContext, deadlines::AttemptDeadlines};
use crate::request::{
    rejection::TUNNEL_OPENED,
    send::tunnel::{TunnelCaller, spawn_tunnel},
    state::{
        attempts::failure::{AttemptFailure, EndpointFault},
        context::{has_grpc_content, is_grpc},
        open_access::OpenAccess,
        response_body::{
            ResponseBody, StreamedBody, UpstreamBody,
            call_body::{CallBody, CallStage},
            call_verdict::{CallDeadline, CallEvent},
        },
        upstream_request::UpstreamRequest,
    },
    step::boxed_step,
};
use actors::service::{BreakerRefusal, TriedEndpoints, choice::Affinity, pick_and_admit};
use bytes::Bytes;
use config::EndpointProtocol;
use http::{HeaderMap, Response, StatusCode, response::Parts};
use http_body::Body as _;
use live::snapshot::{Endpoints, LiveService};
use outbound::upstream::{
    CallerAddresses, ConnectError, ConnectionPurpose, ExchangeError, PooledConnection, Tunnel,
    Upstream, UpstreamH1, UpstreamStream, signs_in_connection,
};
use protocol::head_checks;
use std::{
    future::poll_fn,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    task::Context,
    time::Instant,
};
use telemetry::{
    otlp::GrpcStatus,
    traces::{Trace, propagation::replace_parent},
};

/// One try at sending a request to one endpoint.
pub(super) struct Attempt<'a> {
    request: &'a mut UpstreamRequest,
    service: &'a LiveService,
    upstream: Arc<Upstream>,
    /// The index of the endpoint among those of the service.
    pub(super) endpoint: usize,
    /// Whether the endpoint has failed other requests, and this one finds out whether it has
    /// recovered.
    pub(super) is_trial: bool,
    started: Instant,
    deadlines: &'a AttemptDeadlines<'a>,
    connection: AttemptConnection,
    /// The connection to this endpoint that the caller has authenticated and that no other caller
    /// may share. `None` once the attempt uses it.
    private: Option<Box<UpstreamH1>>,
    expected: ExpectedAnswer,
    /// The HTTP status that the response counts as, if it is a gRPC failure.
    pub(super) failure_status: Option<u16>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ExpectedAnswer {
    Http,
    Grpc,
    /// The response to a gRPC call that is retried if it fails before its first message. The head
    /// is therefore held back.
    RepeatableGrpc,
}

/// The connection that an attempt was sent on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AttemptConnection {
    /// No connection yet, or one that was opened for this attempt.
    New,
    /// A connection that has carried other requests before.
    Reused,
    /// A connection that carries other requests at the same time (HTTP/2).
    Shared,
}

/// Whether and where a request may be sent again after a failed attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Resend {
    /// The request is not sent again: an endpoint may have acted on it, or a part of the body is
    /// gone.
    Never,
    /// The request may be sent to another endpoint.
    Elsewhere,
    /// The request may be sent to the same endpoint: it closed a reused connection, and a new one
    /// is likely to work.
    OnNewConnection,
    /// The request may be sent to the same endpoint, over any connection: it closed a shared one
    /// before it looked at the request.
    Unprocessed,
}

impl<'a> Attempt<'a> {
    /// Chooses an endpoint that is not among `tried`, and counts the request as in flight there.
    /// `tried` has indices, so if the service's endpoints have changed since it was filled, an
    /// endpoint may be skipped that was not tried yet. Nothing worse can happen.
    ///
    /// A session that is bound to an endpoint decides first, then a connection that the caller has
    /// authenticated, and then the balancer.
    pub(super) fn start(
        request: &'a mut UpstreamRequest,
        service: &'a LiveService,
        deadlines: &'a AttemptDeadlines<'a>,
        affinity: &Affinity,
        tried: TriedEndpoints,
        context: &mut ForwardContext<'_>,
    ) -> Result<Self, BreakerRefusal> {
        let started = deadlines.world.now();
        let random = deadlines.world.random_u64();
        let endpoints = service.endpoints.load();
        // A caller that has authenticated a connection, as with NTLM, goes back to the endpoint of
        // that connection.
        let private = context.caller.and_then(|caller| {
            caller
                .connection
                .private
                .get()?
                .take(&endpoints.upstreams, *caller.client_ip)
        });

        let pick = |tried: TriedEndpoints| {
            if affinity.is_bound() {
                bound_endpoint(&endpoints, *affinity, tried, random, started)
            } else if let Some((authenticated_at, _)) = &private
                && !tried.contains(*authenticated_at)
            {
                Some(*authenticated_at)
            } else {
                endpoints
                    .balancer
                    .pick(random, started, affinity.key(), tried)
            }
        };

        let (endpoint, in_flight) =
            pick_and_admit(tried, started, pick, |at| &endpoints.upstreams[at].load)?;
        let upstream = endpoints.upstreams[endpoint].clone();
        let private = private
            .filter(|(authenticated_at, _)| *authenticated_at == endpoint)
            .map(|(_, connection)| connection);
        let is_trial = in_flight.is_trial();
        context.attempts.start(&upstream, in_flight, started);

        if let Some(trace) = context.trace
            && !context.attempts.earlier.is_empty()
        {
            set_trace_parent(&mut request.headers, trace, context.attempts.earlier.len());
        }

        deadlines.write_grpc_timeout(&mut request.headers);

        Ok(Self {
            request,
            service,
            upstream,
            endpoint,
            is_trial,
            started,
            deadlines,
            connection: AttemptConnection::New,
            private,
            expected: ExpectedAnswer::Http,
            failure_status: None,
        })
    }

    /// Marks the request as a gRPC call. `may_retry` says whether the policy allows another attempt
    /// after a failed one.
    pub(super) fn expect_grpc(&mut self, may_retry: bool) {
        self.expected = if may_retry && self.is_repeatable() {
            ExpectedAnswer::RepeatableGrpc
        } else {
            ExpectedAnswer::Grpc
        };
    }

    /// Sends the request and waits for the head of the response.
    pub(super) async fn run(
        &mut self,
        needs_new_connection: bool,
        context: &mut ForwardContext<'_>,
    ) -> Result<Response<ResponseBody>, AttemptFailure> {
        let purpose = if self.request.upgrade.is_some() {
            ConnectionPurpose::Upgrade
        } else {
            ConnectionPurpose::Requests
        };

        let needs_new = needs_new_connection || purpose == ConnectionPurpose::Upgrade;
        let open = match self.private.take() {
            Some(private) => Some(PooledConnection::H1(private)),
            // With the PROXY protocol, a connection belongs to one caller. `connect` finds it.
            None if needs_new || self.upstream.target.proxy_protocol.is_some() => None,
            None => self
                .upstream
                .lease_open()
                .filter(|lease| matches!(lease, PooledConnection::H1(_)) || !self.needs_http1()),
        };

        let lease = match open {
            Some(lease) => lease,
            None => {
                boxed_step(|| self.connect(purpose, needs_new, context.caller.as_ref())).await?
            }
        };

        self.connection = match &lease {
            PooledConnection::H2(_) => AttemptConnection::Shared,
            PooledConnection::H1(_) if lease.is_reused() => AttemptConnection::Reused,
            PooledConnection::H1(_) => AttemptConnection::New,
        };

        match lease {
            PooledConnection::H1(connection) => self.exchange_h1(connection, context).await,
            PooledConnection::H2(_) if self.request.upgrade.is_some() => {
                Err(AttemptFailure::UpgradeOverH2)
            }
            PooledConnection::H2(stream) => boxed_step(|| self.exchange_h2(stream, context)).await,
        }
    }

    /// Opens a connection that belongs to the caller alone. For the endpoint's health and latency,
    /// that counts as a successful response.
    pub(super) async fn open_tunnel(
        &self,
        tunnel: &config::RouteMatcher,
        context: &mut ForwardContext<'_>,
    ) -> Result<Tunnel, AttemptFailure> {
        let world = self.deadlines.world;
        let caller = context.caller.as_ref().map(addresses);
        let within = self.deadlines.connect_timeout();

        // The endpoint has to speak what the caller does. If the caller has not said what that is,
        // only a tunnel with a single protocol knows.
        let session = context.caller.and_then(|it| it.connection.tls.as_ref());
        let alpn = match tunnel.alpn() {
            [only] => Some(&**only),
            _ => session.and_then(|session| session.tunnel_protocol.as_deref()),
        };
        let tls = self
            .upstream
            .tls()
            .map(|tls| Arc::new(tls.for_tunnel(alpn)));

        let sends_tls = tls.is_some() || tunnel.tunnel == Some(config::TunnelKind::Passthrough);
        let purpose = match tunnel.starttls() {
            Some(config::StartTls::Postgres) if sends_tls => ConnectionPurpose::PostgresTunnel,
            _ => ConnectionPurpose::Tunnel,
        };
        let leasing = self.upstream.lease_for(caller, world, tls, purpose, within);

        match leasing.await.map_err(|error| self.connect_failure(error))? {
            PooledConnection::H1(connection) => {
                context
                    .attempts
                    .response_received(TUNNEL_OPENED, world.now());
                Ok(connection.into_tunnel())
            }
            PooledConnection::H2(_) => Err(AttemptFailure::UpgradeOverH2),
        }
    }

    /// Counts a handshake that the endpoint has refused late as a connection that has failed.
    pub(super) fn note_refused_handshake(
        &self,
        failure: &AttemptFailure,
        world: &dyn cluster::World,
    ) {
        if let AttemptFailure::Exchange(error @ ExchangeError::Handshake(_)) = failure {
            self.upstream
                .outage
                .record_failure(&error.to_string(), world);
        }
    }

    pub(super) fn has_lost_reused_connection(&self, failure: &AttemptFailure) -> bool {
        self.connection == AttemptConnection::Reused && failure.is_closed_connection(false)
    }

    /// Whether the request may be sent again although the endpoint has answered it.
    pub(super) fn is_repeatable(&self) -> bool {
        self.request.is_repeatable()
    }

    /// Returns whether and where the request may be sent again after this failure. Takes back a
    /// body that was never sent.
    pub(super) fn resend_after(&mut self, failure: &mut AttemptFailure) -> Resend {
        if !self.request.can_resend_after(failure) {
            return Resend::Never;
        }

        let is_shared = self.connection == AttemptConnection::Shared;
        match self.connection {
            AttemptConnection::New => Resend::Elsewhere,
            _ if !failure.is_closed_connection(is_shared) => Resend::Elsewhere,
            AttemptConnection::Reused => Resend::OnNewConnection,
            AttemptConnection::Shared => Resend::Unprocessed,
        }
    }

    /// Whether the request needs HTTP/1.1 because it authenticates its connection, which callers
    /// therefore must not share.
    fn needs_http1(&self) -> bool {
        self.upstream.target.protocol == EndpointProtocol::Auto
            && self.expected == ExpectedAnswer::Http
            && signs_in_connection(&self.request.headers)
    }

    /// Leases a connection where `run` has found no open one. That may mean opening one, or waiting
    /// until one is free.
    async fn connect(
        &self,
        purpose: ConnectionPurpose,
        needs_new: bool,
        caller: Option<&Caller<'_>>,
    ) -> Result<PooledConnection, AttemptFailure> {
        // A connection for an upgrade is one that speaks HTTP/1.1.
        let (purpose, needs_new) = if self.needs_http1() {
            (ConnectionPurpose::Upgrade, true)
        } else {
            (purpose, needs_new)
        };

        let world = self.deadlines.world;
        let within = self.deadlines.connect_timeout();
        let lease = if self.upstream.target.proxy_protocol.is_some() {
            let caller = caller.map(addresses);
            if !needs_new && let Some(open) = self.upstream.lease_open_for(caller) {
                return Ok(open);
            }
            self.upstream
                .lease_for(caller, world, self.upstream.tls(), purpose, within)
                .await
        } else if needs_new {
            self.upstream.lease_new(world, purpose, within).await
        } else {
            self.upstream.lease(world, within).await
        };

        lease.map_err(|error| self.connect_failure(error))
    }

    /// Returns the failure of an attempt that has got no connection. Once the request's deadline
    /// has passed, that is the failure.
    #[inline(always)]
    fn connect_failure(&self, error: ConnectError) -> AttemptFailure {
        if !self.deadlines.is_over(self.deadlines.world.now()) {
            return AttemptFailure::Connect(error);
        }

        let is_endpoints_fault =
            !matches!(error, ConnectError::PoolFull | ConnectError::WaitingFull);
        AttemptFailure::Deadline {
            endpoint: is_endpoints_fault,
        }
    }

    async fn exchange_h1(
        &mut self,
        mut connection: Box<UpstreamH1>,
        context: &mut ForwardContext<'_>,
    ) -> Result<Response<ResponseBody>, AttemptFailure> {
        let upload = self.request.upload();
        let head = self
            .request
            .head(context.added, &self.upstream, &self.service.service.host);
        connection.start_request(&head, upload, context.interims());

        // The request authenticates its connection, which from now on only this caller may use.
        if connection.lacks_owner()
            && let Some(caller) = &context.caller
        {
            caller.connection.private.get_or_init(Arc::default).adopt(
                &mut connection,
                &self.upstream,
                *caller.client_ip,
            );
        }

        // gRPC needs HTTP/2. If the call fails, this tells operators why.
        if self.expected != ExpectedAnswer::Http {
            context.attempts.fault = Some(EndpointFault::CallOverHttp1 {
                is_tls: self.upstream.target.tls,
            });
        }

        let response = self
            .deadlines
            .wait_for_head(
                |cx| connection.poll_head(cx),
                self.started,
                context.attempts.upload.as_deref(),
            )
            .await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return boxed_step(|| self.begin_tunnel(connection, response, context)).await;
        }

        context.attempts.head_received(
            response.status(),
            response.headers(),
            self.deadlines.world.now(),
        );

        let mut source = UpstreamBody::H1 {
            connection,
            upstream: self.upstream.clone(),
        };
        // A response without a length may never end, so the pool may open another connection in
        // this one's place.
        if source.size_hint().exact().is_none()
            && let UpstreamBody::H1 { connection, .. } = &mut source
        {
            connection.begin_stream();
        }

        Ok(response.map(|()| self.response_body(source, context)))
    }

    /// Joins the connections of caller and endpoint after a 101 response, once all of the request
    /// is sent.
    async fn begin_tunnel(
        &mut self,
        mut connection: Box<UpstreamH1>,
        response: Response<()>,
        context: &mut ForwardContext<'_>,
    ) -> Result<Response<ResponseBody>, AttemptFailure> {
        let idle = self.deadlines.idle();
        let sent = tokio::time::timeout(
            self.deadlines.at_most(idle),
            poll_fn(|cx| connection.poll_sent(cx)),
        )
        .await;
        sent.map_err(|_elapsed| AttemptFailure::FirstByte)?
            .map_err(AttemptFailure::Exchange)?;

        let caller_half = self
            .request
            .upgrade
            .take()
            .ok_or(AttemptFailure::Ambiguous)?;
        let caller = context.caller.ok_or(AttemptFailure::Ambiguous)?;
        context.attempts.head_received(
            response.status(),
            response.headers(),
            self.deadlines.world.now(),
        );

        let access_end = OpenAccess::new(caller.connection, caller.report, caller.accepted).end();
        let caller = TunnelCaller::new(caller.connection, caller.report);
        spawn_tunnel(
            caller_half,
            connection.into_tunnel(),
            idle,
            caller,
            access_end,
            context.attempts.take_in_flight(),
        );

        Ok(response.map(|()| ResponseBody::whole(Bytes::new())))
    }

    async fn exchange_h2(
        &mut self,
        mut stream: UpstreamStream,
        context: &mut ForwardContext<'_>,
    ) -> Result<Response<ResponseBody>, AttemptFailure> {
        self.request.keep_body();

        // In gRPC both sides may send at any time, and many servers send no response head before
        // their first message.
        if let Some(upload) = &context.attempts.upload
            && context
                .caller
                .is_some_and(|caller| is_grpc(caller.version, caller.method, &self.request.headers))
        {
            upload.allow_pauses();
        }

        let upload = self.request.upload();
        let request = self
            .request
            .to_h2(context.added, &self.upstream, &self.service.service.host);
        let mut exchange = stream
            .send(request, upload)
            .await
            .map_err(AttemptFailure::Exchange)?;

        let interims = context.interims();
        let forward_interim = |response| {
            if let Some(interims) = &interims {
                interims.forward(&response);
            }
        };

        let poll_head = |cx: &mut Context<'_>| exchange.poll_head(cx, forward_interim);
        let response = match self
            .deadlines
            .wait_for_head(poll_head, self.started, context.attempts.upload.as_deref())
            .await
        {
            Ok(response) => response,
            Err(failure) => {
                report_to_connection(&failure, &stream);

                // Another attempt may read the same body.
                exchange.cancel().await;
                return Err(failure);
            }
        };

        if !head_checks::has_unambiguous_length(&response) {
            return Err(AttemptFailure::Ambiguous);
        }

        let (head, body) = response.into_parts();
        let mut source = UpstreamBody::H2 {
            body,
            _upload: exchange.into_upload(),
            _stream: Box::new(stream),
        };

        // A gRPC server answers with 200 and a gRPC content type. Any other response to a call
        // comes from something in front of it, and is judged by its HTTP status.
        if self.expected != ExpectedAnswer::Http
            && head.status == StatusCode::OK
            && has_grpc_content(&head.headers)
        {
            let mut call = CallBody::new(&head, source, self.deadlines.call_deadline(), context);
            if self.expected == ExpectedAnswer::RepeatableGrpc {
                poll_fn(|cx| call.poll_begun(cx)).await;
            }
            self.failure_status = call.failure_status();
            source = UpstreamBody::Call(call);
        } else {
            context
                .attempts
                .head_received(head.status, &head.headers, self.deadlines.world.now());
        }

        Ok(Response::from_parts(
            head,
            self.response_body(source, context),
        ))
    }

    fn response_body(&self, source: UpstreamBody, context: &ForwardContext<'_>) -> ResponseBody {
        ResponseBody::streamed(StreamedBody::new(
            source,
            self.deadlines.idle(),
            self.deadlines.timer(),
            context.attempts.upload.clone(),
        ))
    }
}

/// Tells an HTTP/2 connection of the failures that may mean that it is no longer usable.
#[inline(always)]
fn report_to_connection(failure: &AttemptFailure, stream: &UpstreamStream) {
    match failure {
        AttemptFailure::FirstByte | AttemptFailure::Deadline { endpoint: true } => {
            stream.report_late()
        }
        AttemptFailure::Exchange(ExchangeError::Unprocessed) => stream.report_refused(),
        _ => {}
    }
}

/// Makes the span of a retry the parent in the trace headers. `number` counts attempts from 0.
#[inline(always)]
fn set_trace_parent(headers: &mut HeaderMap, trace: &Trace, number: usize) {
    // The headers name the previous attempt, or else the first one: the request for a fallback
    // service is built anew, with the id of the first attempt.
    for before in [0, number - 1] {
        replace_parent(headers, trace.attempt_id(before), trace.attempt_id(number));
    }
}

/// Chooses the endpoint for a request that is bound to one, as by a session.
#[cold]
fn bound_endpoint(
    endpoints: &Endpoints,
    affinity: Affinity,
    tried: TriedEndpoints,
    random: u64,
    now: Instant,
) -> Option<usize> {
    endpoints.for_affinity(affinity, tried, now, || {
        endpoints.balancer.pick(random, now, affinity.key(), tried)
    })
}

/// Returns a caller's addresses for a PROXY header. The port of a caller behind a trusted proxy is
/// not known.
fn addresses(caller: &Caller<'_>) -> CallerAddresses {
    let peer = caller.connection.address;
    let is_direct = peer.ip().to_canonical() == caller.client_ip.to_canonical();
    let port = if is_direct { peer.port() } else { 0 };

    CallerAddresses::new(
        SocketAddr::new(*caller.client_ip, port),
        caller.connection.called,
    )
}

impl CallBody {
    /// Wraps the response body of a gRPC call. Takes over the attempt's in-flight count from
    /// `context`, until the body is dropped.
    pub(crate) fn new(
        head: &Parts,
        source: UpstreamBody,
        deadline: Option<CallDeadline>,
        context: &mut ForwardContext<'_>,
    ) -> Box<Self> {
        let head_at = context.world.now();
        let status = Arc::<OnceLock<GrpcStatus>>::default();
        let in_flight = context
            .attempts
            .call_answered(head.status, status.clone(), head_at);

        let mut body = Box::new(Self {
            source,
            first: None,
            stage: CallStage::Head(None),
            in_flight,
            head_at,
            deadline,
            status,
            upload: context.attempts.upload.clone(),
            caller: context.caller.map(|caller| caller.connection.clone()),
            world: context.world.clone(),
        });

        match GrpcStatus::from_fields(&head.headers) {
            Some(status) => body.count(CallEvent::StatusInHead(status)),
            None if body.source.is_end_stream() => body.count(CallEvent::Broken),
            None => {}
        }

        body
    }
}
