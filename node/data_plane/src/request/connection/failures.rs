//! Records a connection that fails before a request could be read, for `shoal status` and
//! `shoal requests --listener`.

use crate::request::environment::RequestEnvironment;
use api::outcomes::Reason;
use api::{outcomes::SubjectKind, requests::RecentRequest};
use live::listeners::LiveListener;
use std::net::IpAddr;
use telemetry::{
    access_log::timestamp,
    outcomes::{Outcome, Unserved},
    recent_requests::RequestKind,
};

/// Counts the failure as a refusal of the listener, and lists it among the recent requests.
#[cold]
pub(crate) fn count(
    environment: &RequestEnvironment,
    listener: &LiveListener,
    caller: IpAddr,
    cause: &str,
) {
    let counter = listener.metrics.outcomes.get(
        &environment.telemetry.outcomes,
        SubjectKind::Listener,
        || listener.name.as_str(),
    );
    counter.count(Unserved::new(Outcome::Refused, &|| {
        Reason::from_text(cause)
    }));
    remember(environment, listener, caller, cause);
}

/// Lists the failure among the recent requests, unless that list is turned off.
#[cold]
pub(crate) fn remember(
    environment: &RequestEnvironment,
    listener: &LiveListener,
    caller: IpAddr,
    cause: &str,
) {
    let snapshot = environment.snapshot.load();
    if snapshot.reporting.requests.memory.0 == 0 {
        return;
    }

    environment.telemetry.recent_requests.add_connection(|| {
        let mut time = Vec::new();
        timestamp(&mut time, environment.world.wall_time());
        RecentRequest {
            ts: String::from_utf8_lossy(&time).into(),
            kind: RequestKind::Refused.name().into(),
            msg: "connection".into(),
            node: snapshot.gateway.node.name.to_string(),
            region: snapshot.gateway.node.region.to_string(),
            listener: Some(listener.name.to_string()),
            client_ip: caller.to_string(),
            cause: Some(cause.into()),
            ..RecentRequest::default()
        }
    });
}
