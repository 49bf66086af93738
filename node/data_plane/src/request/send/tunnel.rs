//! Joins two upgraded connections until both have ended, neither has sent anything for the idle
//! timeout, or the caller's access has ended.

use super::relay::Relay;
use crate::request::{
    connection::ConnectionContext,
    state::{attempts::InFlightGuard, context::RequestReport},
};
use actors::credentials::identity::Identity;
use bytes::Bytes;
use config::RouteId;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use live::drain::DrainStage;
use outbound::{request_body::AccessEnd, upstream::Tunnel};
use std::{future::poll_fn, sync::Arc, time::Duration};
use telemetry::usage_counts::UsingClient;
use tokio::time::sleep;

/// The caller's side of a tunnel: its connection, and the identity and route to which the tunnel's
/// bytes are attributed in usage reports.
pub(crate) struct TunnelCaller {
    connection: Arc<ConnectionContext>,
    identity: Option<Arc<Identity>>,
    route: Option<RouteId>,
    /// The bytes from and to the caller that the usage statistics have already.
    reported: (u64, u64),
}

impl TunnelCaller {
    pub(crate) fn new(connection: &Arc<ConnectionContext>, report: &RequestReport) -> Self {
        let route = report.route.as_ref().map(|live| live.route.id.clone());
        Self {
            connection: connection.clone(),
            identity: report.identity.clone(),
            route,
            reported: (0, 0),
        }
    }

    /// Adds the bytes since the last call to the usage statistics, because a tunnel may stay open
    /// for days. Returns whether there were any.
    pub(crate) fn report_usage(&mut self, total: (u64, u64)) -> bool {
        let before = std::mem::replace(&mut self.reported, total);
        if total == before {
            return false;
        }

        if let Some(route) = &self.route {
            self.connection.environment.telemetry.usage.record_bytes(
                self.identity.as_deref().map(UsingClient::from_identity),
                route,
                total.0 - before.0,
                total.1 - before.1,
            );
        }
        true
    }
}

/// Copies bytes both ways in a task of its own. Until the tunnel ends, the caller's connection
/// counts as open and the request as in flight.
pub(crate) fn spawn_tunnel(
    caller_half: OnUpgrade,
    endpoint_half: Tunnel,
    idle: Duration,
    mut caller: TunnelCaller,
    mut access_end: AccessEnd,
    in_flight: InFlightGuard,
) {
    tokio::spawn(async move {
        let Ok(downstream) = caller_half.await else {
            return;
        };
        let Tunnel {
            early_bytes,
            stream,
            permit,
        } = endpoint_half;
        let mut relay = Relay::new(
            (TokioIo::new(downstream), Bytes::new()),
            (stream, early_bytes),
        );

        let connection = caller.connection.clone();
        loop {
            tokio::select! {
                biased;
                () = &mut access_end => break,
                _ = &mut relay => break,
                () = connection.listener.drain.wait_for(DrainStage::Aborted) => break,
                () = poll_fn(|cx| permit.poll_close(cx)) => break,
                () = sleep(idle) => {}
            }

            if !caller.report_usage(relay.bytes()) {
                break;
            }
        }

        caller.report_usage(relay.bytes());
        drop((permit, in_flight));
    });
}
