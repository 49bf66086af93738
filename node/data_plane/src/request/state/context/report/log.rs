//! Writes a finished request to the access log and to the list of recent requests.

use super::{EndedRequest, RemainingLimit, RequestReport, symptoms};
use crate::request::connection::failures;
use cache::outcome::CacheOutcome;
use config::LimitName;
use http::{StatusCode, Version, uri::PathAndQuery};
use std::time::Duration;
use telemetry::{
    access_log::{AccessLogLine, AttemptRecord, RequestRecord},
    outcomes::Outcome,
    recent_requests::{RequestKind, RequestOutcome},
    rule_notes::RuleNotes,
};

impl RequestReport {
    /// Writes the request to the access log and to the list of recent requests, if it qualifies for
    /// each.
    pub(super) fn log(
        &self,
        ended: &EndedRequest<'_>,
        status: StatusCode,
        result: Outcome,
        bytes_in: u64,
    ) {
        let connection = ended.connection;
        let environment = &connection.environment;
        // A request that could not be read, and has no hint, is listed only as a failure of its
        // connection.
        if self.is_unread_request && self.rules.is_none() {
            let caller = connection.address.ip();
            failures::remember(
                environment,
                &connection.listener,
                caller,
                self.rejection_title,
            );
            return;
        }

        let settings = ended.settings;
        let policy = &settings.log;
        // One random number decides all sampling of this request.
        let random_bits = self.trace.sampling_bits();
        let outcome = RequestOutcome {
            status: status.as_u16(),
            has_error: self.has_error(),
            result,
            is_retried: ended.attempts.retries > 0 || ended.attempts.has_left_service,
            waited: self.waited(ended),
        };
        if outcome.has_error || outcome.waited >= settings.requests.slow {
            symptoms::count(self, ended, &outcome);
        }

        // The list of recent requests keeps them by kind. `None` if it does not keep this request.
        let recent_kind = RequestKind::new(&outcome, &settings.requests, random_bits);
        let is_error = outcome.has_error || result == Outcome::Failed;
        let is_logged = !self.is_unread_request
            && policy.wants(status, is_error, random_bits)
            && self
                .route
                .as_ref()
                .is_none_or(|live| live.route.has_access_log());
        if !is_logged && recent_kind.is_none() {
            return;
        }

        let attempt_records = ended.attempts.to_log(status);
        let line = self.log_line(ended, status, bytes_in, &attempt_records);
        if is_logged {
            environment.telemetry.access_log.write(policy, &line);
        }
        if let Some(kind) = recent_kind {
            self.add_to_recent(ended, &line, kind, outcome.waited);
        }
    }

    #[inline(always)]
    fn has_error(&self) -> bool {
        self.error_code.is_some()
            || self.body_problem.is_some()
            || self.rules.as_deref().is_some_and(RuleNotes::has_error)
    }

    #[inline(always)]
    fn add_to_recent(
        &self,
        ended: &EndedRequest<'_>,
        line: &AccessLogLine<'_>,
        kind: RequestKind,
        waited: Duration,
    ) {
        let provider = self.refusing_provider();
        let cause = match provider {
            Some(provider) => Some(&*provider.why),
            None => ended.attempts.grpc_error().map(|status| status.name()),
        };
        let record = RequestRecord {
            provider: provider.map(|provider| provider.name.as_str()),
            cause,
            kind: kind.name(),
            waited,
            route: self.route.as_ref().map(|live| &live.route.place),
            remaining: self.remaining_limit(),
        };

        let packed = ended.settings.log.pack_record(line, &record);
        let recent = &ended.connection.environment.telemetry.recent_requests;
        recent.add(kind, &packed, &ended.settings.requests);
    }

    #[inline(always)]
    pub(super) fn log_line<'a>(
        &'a self,
        ended: &EndedRequest<'a>,
        status: StatusCode,
        bytes_in: u64,
        attempt_records: &'a [AttemptRecord],
    ) -> AccessLogLine<'a> {
        let EndedRequest {
            connection,
            attempts,
            duration,
            ..
        } = *ended;
        let attempt = attempts.last.as_ref();

        AccessLogLine {
            wall: connection.environment.world.wall_time(),
            request_id: self.request_id.as_str(),
            trace: Some(&self.trace),
            method: self.method.as_str(),
            host: self.authority_text(),
            path: self.path(),
            query: self.target.as_ref().and_then(PathAndQuery::query),
            route: self.route_id(),
            status,
            error_code: self.error_text(),
            bytes_in,
            bytes_out: self.bytes_out,
            duration,
            upstream_duration: attempt.and_then(|attempt| attempt.time_to_head),
            service: attempts
                .service
                .as_ref()
                .map(|live| live.service.name.as_str()),
            upstream: attempt.and_then(|attempt| attempt.upstream.target.short_name()),
            retries: attempts.retries,
            attempts: attempt_records,
            cache: self.cache.as_ref().map(CacheOutcome::words),
            body_problem: self.body_problem.as_deref(),
            rules: self.rules.as_deref(),
            cost: self.cost.map(|charge| (charge.cost, charge.basis.as_str())),
            limit: self.limit.as_ref().map(LimitName::as_str),
            client: self.client_name(),
            key: self
                .identity
                .as_ref()
                .map(|identity| identity.credential.id()),
            peer_ip: connection.peer.ip(),
            client_ip: self.client_ip,
            tls: connection.tls.as_ref().map(|tls| tls.version),
            proto: match self.version {
                _ if self.tunnel_bytes_in().is_some() => "TCP",
                Version::HTTP_2 => "HTTP/2",
                Version::HTTP_10 => "HTTP/1.0",
                _ => "HTTP/1.1",
            },
            scheme: self.scheme,
            listener: connection.settings.listener.name.as_str(),
            sni: match &connection.tls {
                Some(tls) => tls.server_name.as_deref(),
                None if self.tunnel_bytes_in().is_some() => self.authority_text(),
                None => None,
            },
            headers: &self.logged,
            identity: self.identity.as_deref(),
            delivery: None,
        }
    }

    /// The name of the limit, the requests that are left of it, and its burst.
    fn remaining_limit(&self) -> Option<(&str, u64, u64)> {
        let RemainingLimit { index, left, burst } = self.remaining?;
        let live = self.route.as_ref()?.limits.get(index)?;
        Some((live.limit.name.as_str(), left, burst))
    }
}
