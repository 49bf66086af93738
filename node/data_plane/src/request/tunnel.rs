//! Serves the connection of a tunnel: admits it, connects to an endpoint, and relays its bytes.
//!
//! A connection passes those steps of a request that need no content, and is counted and logged as
//! one request when it ends. A refused caller is told nothing, because its protocol is not known.

use super::{
    admit::{
        action, bans, choice, conditions, head,
        hooks::AdmitHooks,
        identify, limits, pressure,
        routing::KeptRoute,
        slots,
        tunnel::{self, tunnel_head},
    },
    connection::ConnectionContext,
    rejection::{Rejection, TUNNEL_OPENED},
    send::{
        forward,
        relay::{Relay, RelayEnd, Side},
        tunnel::TunnelCaller,
    },
    state::{
        admitted::{AdmittedRequest, ResolvedAction},
        context::RequestContext,
        head::Arrival,
        open_access::{CHECK_INTERVAL, OpenAccess},
        prepared::Outgoing,
        response_body::ResponseError,
    },
};
use bytes::Bytes;
use cluster::BoxStream;
use config::{Deadlines, ErrorCode};
use http::{Method, request::Parts};
use live::drain::DrainStage;
use outbound::upstream::{Tunnel, UpstreamPermit};
use std::{future::poll_fn, sync::Arc, time::Duration};
use strum::IntoStaticStr;
use telemetry::metrics::{GaugeGuard, TUNNEL_CONNECTIONS};
use tokio::time::sleep;

/// How long the last bytes of a side that has broken may wait for the other to take them.
const STALL_MAX: Duration = Duration::from_secs(30);
const UNSENT_INTERVAL: Duration = Duration::from_millis(50);

/// Decides whether a connection may use its tunnel. `parts` is its [`tunnel_head`]. The steps and
/// their order are those of [`super::admit()`], and `explain` runs them, too.
pub async fn admit_tunnel<'a>(
    parts: &mut Parts,
    arrival: &Arrival<'a, '_>,
    kept: &'a mut KeptRoute,
    hooks: &mut impl AdmitHooks,
) -> Result<AdmittedRequest<'a>, Rejection> {
    let mut checked = head::check(parts, arrival, hooks)?;
    let mut live = tunnel::find(&checked, parts, arrival, kept, hooks)?;

    // A tunnel has only providers of certificates, which never wait.
    let mut caller = identify::from_memory(live, parts, &checked, hooks);
    bans::check_on_route(live, &checked, &caller, hooks)?;
    pressure::check(live, &checked, &caller, parts, hooks)?;
    conditions::evaluate(live, &mut checked, &mut caller, parts, hooks);
    let chosen = choice::first(&mut live, &mut checked, &mut caller, parts, arrival, hooks);

    let slots = slots::take(live, &checked, &caller, parts, hooks)?;
    let mut taken = limits::take(live, &checked, &caller, parts, hooks)?;
    if taken.is_undecided() {
        limits::take_remotely(&mut taken, &checked, caller.identity(), parts, hooks).await?;
    }

    let identity = caller.into_result()?;
    let known = identity.as_deref();
    let action = action::resolve(live, chosen, &checked, known, parts, arrival, hooks)?;
    Ok(AdmittedRequest {
        checked,
        live_route: live,
        primary_route: live,
        identity,
        slots,
        limit_result: taken,
        action,
    })
}

/// A connection that is joined to an endpoint. It is reported when it is dropped.
pub(crate) struct OpenTunnel {
    relay: Relay<BoxStream, BoxStream>,
    context: Box<RequestContext>,
    usage: TunnelCaller,
    permit: UpstreamPermit,
    idle_max: Duration,
    age_max: Option<Duration>,
    _counted: GaugeGuard,
}

/// Why a tunnel's connection has ended, as the access log says it.
#[derive(Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
enum TunnelEnd {
    CallerClosed,
    EndpointClosed,
    CallerReset,
    EndpointReset,
    IdleTimeout,
    TotalTimeout,
    /// The caller was banned, or its certificate or its client is no longer valid.
    AccessEnded,
    EndpointRemoved,
    Shutdown,
}

/// Admits a connection and connects it to an endpoint. `received` was read from the caller already.
/// `None` if the connection is refused, which is reported.
pub(crate) async fn open(
    connection: Arc<ConnectionContext>,
    stream: BoxStream,
    received: Bytes,
    server_name: &str,
) -> Option<OpenTunnel> {
    let mut parts = tunnel_head(server_name);
    let mut context = RequestContext::new(&connection, &parts, None);
    let report = &mut context.report;
    (report.method, report.target, report.tracing) = (Method::CONNECT, None, None);
    report.rules.get_or_insert_default().tunnel_bytes_in = Some(0);

    let (endpoint, deadlines) = match connect(&mut parts, &mut context, &connection).await {
        Ok(connected) => connected,
        Err(why) => {
            context
                .report
                .set_rejection(&why, &connection.settings.listener);
            context.head_ready(why.status());
            return None;
        }
    };

    context.report.has_unknown_length = true;
    context.head_ready(TUNNEL_OPENED);

    let id = context.report.route_config()?.id.as_str();
    let metrics = &connection.environment.telemetry.metrics;
    let counted = metrics.gauge(&TUNNEL_CONNECTIONS, &[id]).hold();

    Some(OpenTunnel {
        relay: Relay::new((stream, received), (endpoint.stream, endpoint.early_bytes)),
        usage: TunnelCaller::new(&connection, &context.report),
        context,
        permit: endpoint.permit,
        idle_max: deadlines.idle,
        age_max: deadlines.total,
        _counted: counted,
    })
}

async fn connect(
    parts: &mut Parts,
    context: &mut RequestContext,
    connection: &ConnectionContext,
) -> Result<(Tunnel, Deadlines), Rejection> {
    let snapshot = context.snapshot.clone();
    let uri = parts.uri.clone();
    let mut route = None;
    let arrival = Arrival {
        uri: &uri,
        declared_length: Some(0),
        connection: connection.info(),
        snapshot: &snapshot,
    };
    let mut admitted = admit_tunnel(parts, &arrival, &mut route, context).await?;

    // Any other action stands in for a tunnel that cannot be served.
    let ResolvedAction::Forward(target) = &admitted.action else {
        return Err(Rejection::Closed);
    };

    let live = admitted.live_route;
    context.attempts.slots = admitted.slots.confirm(live);
    context.report.remaining = admitted.limit_result.remaining();
    context.snapshot.keep_only_for_report();

    let to = Outgoing {
        route: live,
        destination: target.to,
        affinity: target.affinity,
    };
    let endpoint = forward::tunnel::connect(&to, &mut context.for_tunnel()).await?;
    Ok((
        endpoint,
        live.route.tunnel_deadlines_at(&to.service().service),
    ))
}

impl OpenTunnel {
    /// Relays until the connection ends.
    pub(crate) async fn run(&mut self) {
        let end = self.relay_until_end().await;
        match end {
            TunnelEnd::CallerClosed | TunnelEnd::EndpointClosed => {}
            TunnelEnd::CallerReset => self.reset(Side::Endpoint).await,
            TunnelEnd::EndpointReset => self.reset(Side::Caller).await,
            _ => self.relay.close(),
        }

        let report = &mut self.context.report;
        if end == TunnelEnd::Shutdown {
            report.error_code = Some(ErrorCode::CutByShutdown);
        }
        report.rules.get_or_insert_default().tunnel_end = Some(end.into());
    }

    /// Passes a reset on. Many servers end a connection by one, so the bytes before it get time to
    /// leave.
    async fn reset(&mut self, side: Side) {
        // Its bytes are complete, and the kernel goes on sending them after the close.
        if self.relay.has_got_end(side) {
            return;
        }

        for _ in 0..STALL_MAX.div_duration_f32(UNSENT_INTERVAL) as u32 {
            if !self.relay.has_unsent(side) {
                break;
            }
            sleep(UNSENT_INTERVAL).await;
        }
        self.relay.reset(side);
    }

    async fn relay_until_end(&mut self) -> TunnelEnd {
        let connection = self.context.connection.clone();
        let world = &*connection.environment.world;
        let mut last_active = world.now();

        loop {
            let age = world.now() - self.context.started();
            let age_left = self
                .age_max
                .map_or(Duration::MAX, |max| max.saturating_sub(age));
            if age_left.is_zero() {
                return TunnelEnd::TotalTimeout;
            }

            // Bytes are only counted at each check, so that relaying reads no clock.
            let until_check = CHECK_INTERVAL.min(self.idle_max / 4).min(age_left);
            tokio::select! {
                biased;
                end = &mut self.relay => return self.judge(end),
                () = sleep(until_check) => {}
                () = poll_fn(|cx| self.permit.poll_close(cx)) => return TunnelEnd::EndpointRemoved,
                () = connection.listener.drain.wait_for(DrainStage::Aborted) => {
                    return TunnelEnd::Shutdown;
                }
            }

            if self.usage.report_usage(self.relay.bytes()) {
                last_active = world.now();
            } else if world.now() - last_active >= self.idle_max {
                return TunnelEnd::IdleTimeout;
            } else if let Some(broken) = self.relay.find_broken()
                && (!broken.has_more || world.now() - last_active >= STALL_MAX)
            {
                return self.judge(RelayEnd::Failed(broken.side, broken.kind.into()));
            }

            let context = &*self.context;
            let access = OpenAccess::new(&connection, &context.report, context.acceptance());
            if let Err(why) = access.check() {
                self.context.report.error_code = Some(why.code());
                return TunnelEnd::AccessEnded;
            }
        }
    }

    fn judge(&mut self, end: RelayEnd) -> TunnelEnd {
        match end {
            RelayEnd::Closed(Side::Caller) => TunnelEnd::CallerClosed,
            RelayEnd::Closed(Side::Endpoint) => TunnelEnd::EndpointClosed,
            RelayEnd::Failed(Side::Caller, _) => TunnelEnd::CallerReset,
            RelayEnd::Failed(Side::Endpoint, error) => {
                // Many servers end a connection by a reset, so it is a failure only in place of any
                // answer.
                let (_, bytes_out) = self.relay.bytes();
                if bytes_out == 0 {
                    let error = ResponseError::Broken(error.to_string());
                    self.context.report.error_code = Some(error.code());
                    self.context.attempts.break_off(&error);
                }
                TunnelEnd::EndpointReset
            }
        }
    }
}

impl Drop for OpenTunnel {
    fn drop(&mut self) {
        let (bytes_in, bytes_out) = self.relay.bytes();
        self.usage.report_usage((bytes_in, bytes_out));

        let report = &mut self.context.report;
        report.bytes_out = bytes_out;
        report.rules.get_or_insert_default().tunnel_bytes_in = Some(bytes_in);
    }
}
