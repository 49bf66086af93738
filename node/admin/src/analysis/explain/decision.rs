//! Runs the steps that decide a request, with hooks that only record. An explanation and a test
//! read the result.

use super::{
    ExplainContext, ExplainRequest, ExplainedRule, ListenerPorts,
    hooks::{DecisionTrace, ExplainHooks},
    request::ParsedExplainRequest,
};
use actors::credentials::{assumed, certificate::PresentedCertificate};
use bytes::Bytes;
use config::{GivenAnswers, TunnelKind};
use data_plane::request::{
    Admission, AdmittedRequest, Arrival, BodyProspect, EarlyAnswer, Rejection, admit, admit_tunnel,
    connection::ConnectionInfo, predict_for_explain, run_given_lookups, send::token_exchange,
    tunnel_head,
};
use futures_util::FutureExt;
use http::{HeaderMap, request::Parts};
use live::auth::certificate_of_pem;
use protocol::{client_hello::normal_name, incoming_body::IncomingBody};
use std::time::{Instant, UNIX_EPOCH};
use telemetry::request_id::RequestId;

/// What a test settles, and an explanation leaves open.
#[derive(Clone, Copy)]
pub(super) struct Given<'a> {
    pub(super) answers: &'a GivenAnswers,
    /// Stands for every random number.
    pub(super) chance: u64,
}

pub(super) struct Decided<'a> {
    /// `None` if a provider or, in a test, a lookup would have to be asked.
    pub(super) decision: Option<Admission<'a>>,
    pub(super) trace: DecisionTrace,
    pub(super) arrival: &'a Arrival<'a, 'a>,
    /// The head after the steps.
    pub(super) parts: &'a Parts,
    /// The headers as the caller has sent them.
    pub(super) sent: &'a HeaderMap,
    /// Whether a tunnel's connection was decided, and not a request.
    pub(super) is_connection: bool,
    pub(super) request_id: RequestId,
    pub(super) prospect: BodyProspect,
    pub(super) began: Instant,
}

impl ExplainContext<'_> {
    /// Decides a request at a listener, and passes the result to `read`. `Err` says why the request
    /// is invalid.
    pub(super) fn decide<T>(
        &self,
        listener: &ListenerPorts,
        request: &ExplainRequest,
        given: Option<Given<'_>>,
        read: impl FnOnce(Decided<'_>) -> T,
    ) -> Result<T, String> {
        let mut parsed = request.parse()?;
        let (connection, tunnel_head) = self.connect(listener, &parsed);
        let is_connection = tunnel_head.is_some();
        let mut parts = tunnel_head.unwrap_or_else(|| parsed.parts.clone());
        let sent = std::mem::take(&mut parsed.parts.headers);
        let uri = parts.uri.clone();
        let arrival = Arrival {
            uri: &uri,
            declared_length: parsed.declared,
            connection: ConnectionInfo {
                tls: (connection.tls).map(|(tls, _)| (tls, parsed.server_name.as_deref())),
                ..connection
            },
            snapshot: self.snapshot,
        };

        // The request of a test is whole, so it has an empty body if it has none.
        let body = request.body.as_deref().or(given.map(|_| ""));
        let mut certificate = self.certificate_of(request)?;
        if !connection.listener.asks_for_certificates() {
            certificate = None;
        }

        let began = self.world.now();
        let mut hooks = ExplainHooks {
            context: self,
            now: began,
            certificate,
            body: body.map(str::as_bytes),
            caller: request.caller.as_ref(),
            given,
            request_id: RequestId::new(UNIX_EPOCH, [0, 0]),
            trace: DecisionTrace::default(),
        };

        let mut kept = None;
        let mut decision = if is_connection {
            let admitted = admit_tunnel(&mut parts, &arrival, &mut kept, &mut hooks).now_or_never();
            admitted.map(|admitted| admitted.map_err(EarlyAnswer::from))
        } else {
            let body = &mut IncomingBody::Empty;
            admit(&mut parts, body, &arrival, &mut kept, &mut hooks).now_or_never()
        };

        let mut prospect = BodyProspect::default();
        if let Some(Ok(admitted)) = &mut decision {
            match self.prepare(admitted, (&parts, &arrival), &mut hooks) {
                Some(Ok(found)) => prospect = found,
                Some(Err(rejection)) => decision = Some(Err(rejection.into())),
                None => decision = None,
            }
        }

        Ok(read(Decided {
            decision,
            trace: hooks.trace,
            arrival: &arrival,
            parts: &parts,
            sent: &sent,
            is_connection,
            request_id: hooks.request_id,
            prospect,
            began,
        }))
    }

    /// Returns the caller's connection without its server name. If a tunnel takes it before there is
    /// a request, also returns the head that stands for it.
    fn connect<'l>(
        &self,
        ListenerPorts { settings, ports }: &'l ListenerPorts,
        parsed: &ParsedExplainRequest,
    ) -> (ConnectionInfo<'l>, Option<Parts>) {
        let listener = &*settings.listener;
        let mut server_name = String::new();
        if parsed.tls.unwrap_or(listener.tls.is_some()) {
            server_name = normal_name(parsed.server_name.as_deref());
        }

        let table = self.snapshot.routing_table();
        let tunnel = table.find_tunnel(listener, &server_name);
        let is_passed_through =
            tunnel.is_some_and(|it| it.matcher.tunnel == Some(TunnelKind::Passthrough));
        let ends_tls = listener.tls.is_some() && !is_passed_through;

        let port = parsed.port.filter(|port| ports.contains(port));
        let connection = ConnectionInfo {
            port: port.or(ports.first().copied()).unwrap_or_default(),
            listener,
            facts: parsed.connection_facts(ends_tls),
            tls: match settings.tls.as_deref() {
                Some(tls) if ends_tls => Some((tls, None)),
                _ => None,
            },
        };

        let is_connection = tunnel.is_some() || parsed.is_connection;
        (connection, is_connection.then(|| tunnel_head(&server_name)))
    }

    /// Returns the caller's certificate. Refuses an assumed caller that cannot exist.
    fn certificate_of(
        &self,
        request: &ExplainRequest,
    ) -> Result<Option<PresentedCertificate>, String> {
        let providers = &self.snapshot.gateway.providers;
        let mut named = request.caller.iter().flat_map(|caller| &caller.auth);
        if let Some(name) =
            named.find(|name| !providers.iter().any(|it| it.name.as_str() == &***name))
        {
            return Err(format!("there is no provider `{name}`"));
        }

        let name = request
            .caller
            .as_ref()
            .and_then(|it| it.certificate.as_ref());
        match (&request.certificate, name) {
            (Some(pem), _) => certificate_of_pem(pem)
                .map(Some)
                .map_err(|error| error.to_string()),
            (None, name) => {
                Ok(name.map(|name| assumed::certificate(name, providers, self.world.wall_time())))
            }
        }
    }

    /// Runs the steps after admission that may still refuse a request. `None` if a test lacks the
    /// answer of a lookup.
    fn prepare(
        &self,
        admitted: &mut AdmittedRequest<'_>,
        (parts, arrival): (&Parts, &Arrival<'_, '_>),
        hooks: &mut ExplainHooks<'_>,
    ) -> Option<Result<BodyProspect, Rejection>> {
        if let Some(given) = hooks.given
            && admitted.live_route.has_lookups
        {
            match run_given_lookups(admitted, (parts, arrival), given.answers, hooks) {
                Ok(Ok(())) => {}
                Ok(Err(rejection)) => return Some(Err(rejection)),
                Err(lookup) => {
                    hooks.trace.unanswered = Some(format!("lookup `{lookup}`"));
                    return None;
                }
            }
        }

        if let Some(rejection) = self.explain_exchange(admitted, &mut hooks.trace) {
            return Some(Err(rejection));
        }

        let body = hooks.body.map(Bytes::copy_from_slice);
        Some(predict_for_explain(
            admitted,
            parts,
            &hooks.request_id,
            body,
        ))
    }

    /// Adds the token exchange to the rules of an explanation. Returns the rejection if the request
    /// is known to end there.
    fn explain_exchange(
        &self,
        admitted: &AdmittedRequest<'_>,
        trace: &mut DecisionTrace,
    ) -> Option<Rejection> {
        let forgotten = &self.keys.issued.forgotten;
        let wall = self.world.wall_time();
        let prospect = token_exchange::prospect(admitted, &trace.tokens, forgotten, wall)?;

        let (result, reason) = match &prospect.rejection {
            Some(_) => ("refused", "no token is available for the service"),
            None if prospect.is_cached => (
                "cached",
                "an exchanged token for the caller is cached on this node",
            ),
            None => (
                "not_asked",
                "depends on the issuer, which `shoal explain` does not call",
            ),
        };
        let route = &admitted.live_route.route;
        trace.rules.push(ExplainedRule {
            key: "exchange".into(),
            text: cluster::url_secrets::hide(&prospect.token_url),
            place: route.place.to_string(),
            result: result.into(),
            reason: Some(reason.into()),
        });

        // A file or a fallback may still answer.
        if !route.needs_callers_token() {
            return None;
        }
        prospect.rejection
    }
}
