//! The filters for events and recent requests that a query may give.

use api::requests::RecentRequest;
use config::ErrorCode;
use std::time::{Duration, SystemTime};
use telemetry::{
    events::{Event, EventKind},
    outcomes::OWN_PAGES,
};

/// Which events a request asks for.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct EventFilter {
    pub(crate) kind: Option<EventKind>,
    /// Only events that the named node has seen, or that are about it.
    pub(crate) node: Option<String>,
    /// Only events that are no older than this.
    pub(crate) since: Option<Duration>,
    pub(crate) limit: usize,
}

impl EventFilter {
    pub(crate) fn matches(&self, event: &Event, seen_by: &str, wall: SystemTime) -> bool {
        self.kind.is_none_or(|kind| event.kind == kind)
            && self
                .node
                .as_ref()
                .is_none_or(|node| *node == *seen_by || *node == event.about)
            && self
                .since
                .is_none_or(|since| wall.duration_since(event.at).unwrap_or_default() <= since)
    }
}

/// A filter for recent requests. Each field is compared only if it is set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct RequestFilter {
    /// A request id or a trace id.
    pub id: Option<String>,
    pub route: Option<String>,
    pub service: Option<String>,
    /// Also selects the listener's failed connections, which no other filter shows.
    pub listener: Option<String>,
    pub provider: Option<String>,
    /// A status or a class of statuses, such as `502` or `5xx`.
    pub status: Option<String>,
    pub client: Option<String>,
    /// Selects requests of which any attempt went to this upstream endpoint.
    pub endpoint: Option<String>,
    /// Selects requests whose response has this error code, or of which any upstream attempt had
    /// this outcome.
    pub reason: Option<String>,
    /// `failed`, `refused`, `slow`, `retried` or `sampled`, or several of them with commas between.
    pub kind: Option<String>,
    /// Selects requests that ended after this time, which is written as in the access log:
    /// `2026-01-02T03:04:05.000Z`.
    pub after: Option<String>,
    /// From which wait on a request counts as slow at this node.
    pub slow: Option<Duration>,
    pub limit: usize,
}

impl RequestFilter {
    /// Whether a string is a valid status filter, such as `502` or `5xx`.
    pub(crate) fn is_status(text: &str) -> bool {
        let rest = text
            .strip_prefix(['1', '2', '3', '4', '5'])
            .unwrap_or_default();
        rest == "xx" || rest.len() == 2 && rest.bytes().all(|byte| byte.is_ascii_digit())
    }

    pub(crate) fn is_kind(text: &str) -> bool {
        text.split(',')
            .all(|kind| ["failed", "refused", "slow", "retried", "sampled"].contains(&kind))
    }

    pub(crate) fn matches(&self, record: &RecentRequest) -> bool {
        let has_id = |id: &String| record.request_id == *id || record.trace_id.as_ref() == Some(id);
        let has_status = |wanted: &String| {
            let status = record.status.to_string();
            status == *wanted || wanted.ends_with("xx") && status.get(..1) == wanted.get(..1)
        };

        let has_endpoint = |wanted: &String| {
            // As in the configuration, or as in the log.
            let wanted = wanted
                .split_once("://")
                .map_or(wanted.as_str(), |(_, address)| address);
            record.upstream.as_deref() == Some(wanted)
                || record
                    .attempts
                    .iter()
                    .any(|attempt| attempt.upstream == wanted)
        };

        let has_reason = |wanted: &String| {
            let is_wanted = |reason: &String| reason.eq_ignore_ascii_case(wanted);
            record.error_code.as_ref().is_some_and(is_wanted)
                || record
                    .attempts
                    .iter()
                    .any(|attempt| is_wanted(&attempt.outcome))
        };

        // A version is written ROUTE@VERSION, and an operation ROUTE:OPERATION.
        let has_route = |wanted: &String| {
            let is_unmatched = record.known_error_code() == Some(ErrorCode::NoRoute);
            let rest = record
                .route
                .as_deref()
                .unwrap_or(if is_unmatched { "" } else { OWN_PAGES })
                .strip_prefix(wanted.as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['@', ':']))
        };

        let has_service = |wanted: &String| {
            record
                .service
                .iter()
                .chain(&record.left_services)
                .flat_map(|it| it.split(','))
                .any(|it| it == wanted)
        };

        // A request whose caller has waited in vain is kept as refused.
        let has_hung = record.known_error_code() == Some(ErrorCode::CallerGone)
            && self
                .slow
                .is_some_and(|slow| record.head_ms >= slow.as_secs_f64() * 1e3);
        let has_kind = |kind| record.kind == kind || (kind == "slow" && has_hung);

        self.route.as_ref().is_none_or(has_route)
            && self.service.as_ref().is_none_or(has_service)
            && (self.listener.is_none() || self.listener == record.listener)
            && (self.provider.is_none() || self.provider == record.provider)
            && (self.client.is_none() || self.client == record.client)
            && self
                .kind
                .as_ref()
                .is_none_or(|wanted| wanted.split(',').any(has_kind))
            && self.id.as_ref().is_none_or(has_id)
            && self.status.as_ref().is_none_or(has_status)
            && self.endpoint.as_ref().is_none_or(has_endpoint)
            && self.reason.as_ref().is_none_or(has_reason)
            && self.after.as_ref().is_none_or(|after| record.ts > *after)
    }
}
