//! Decides whether a request was served, was refused or has failed, and counts that for its
//! listener, route, provider and service.

use super::{EndedRequest, RequestReport};
use crate::request::{rejection::caller_gone_status, state::attempts::Attempts};
use api::outcomes::{Reason, SubjectKind};
use config::{Destination, ErrorClass, ErrorCode, KeyPart, RouteAction, ServiceName};
use http::{Method, StatusCode};
use std::sync::{Arc, atomic::Ordering::Relaxed};
use telemetry::{
    metrics::Unrouted,
    outcomes::{OWN_PAGES, Outcome, OutcomeCounter, RedirectVerdict, Unserved},
    rule_notes::RefusingProvider,
};

impl RequestReport {
    #[inline(always)]
    pub(super) fn outcome(&self, attempts: &Attempts, status: StatusCode) -> Outcome {
        let is_plain =
            status.as_u16() < 300 && self.error_code.is_none() && attempts.grpc_error().is_none();
        if is_plain {
            Outcome::Served
        } else {
            self.unusual_outcome(attempts, status)
        }
    }

    /// Judges a request that has an error or a status from 300 on. It counts as `Refused` if the
    /// caller is the cause, and as `Failed` if the gateway or the service is.
    #[inline(never)]
    fn unusual_outcome(&self, attempts: &Attempts, status: StatusCode) -> Outcome {
        if let Some(code) = self.error_code
            && self.is_caused_by_caller(code, attempts)
        {
            return Outcome::Refused;
        }

        // shoal has rejected the request.
        if let Some(own_status) = self.rejected_with {
            return match Outcome::from_status(own_status.as_u16()) {
                Outcome::Failed => Outcome::Failed,
                _ => Outcome::Refused,
            };
        }

        // An error code without a rejection means that the response was not completed.
        let by_status = Outcome::from_status(status.as_u16());
        if let Some(code) = self.error_code {
            return match code {
                ErrorCode::CutByShutdown => by_status,
                // The caller has ended the response, perhaps because it has stalled.
                _ if code.class() == ErrorClass::Caller && by_status != Outcome::Failed => {
                    Outcome::Refused
                }
                _ => Outcome::Failed,
            };
        }

        if let Some(grpc_status) = attempts.grpc_error() {
            return match grpc_status.failure() {
                Some(_) => Outcome::Failed,
                None => Outcome::Refused,
            };
        }

        let is_fixed_response = self
            .route_config()
            .is_some_and(|route| matches!(route.action, RouteAction::Respond(_)));
        if self.redirect_verdict() == RedirectVerdict::Loop {
            Outcome::Refused
        } else if is_fixed_response {
            Outcome::Served
        } else {
            by_status
        }
    }

    fn redirect_verdict(&self) -> RedirectVerdict {
        self.rules
            .as_ref()
            .map(|rules| rules.redirect)
            .unwrap_or_default()
    }

    fn is_proxy_untrusted(&self) -> bool {
        self.rules
            .as_ref()
            .is_some_and(|rules| rules.is_proxy_untrusted)
    }

    /// Whether the caller is the cause of an error, although its status is a 5xx. The caller has
    /// then sent `only-if-cached`, a gRPC deadline of its own, or an `error` parameter in the URL
    /// of a login's callback.
    fn is_caused_by_caller(&self, code: ErrorCode, attempts: &Attempts) -> bool {
        code == ErrorCode::NotCached
            || (code == ErrorCode::TotalTimeout && attempts.has_callers_deadline)
            || self
                .rules
                .as_ref()
                .is_some_and(|rules| rules.is_login_error_relayed)
    }

    /// Counts the outcome for the request's listener, route and service.
    #[inline(always)]
    pub(super) fn count_outcome(
        &self,
        ended: &EndedRequest<'_>,
        status: StatusCode,
        outcome: Outcome,
    ) {
        let subjects = &ended.connection.environment.telemetry.outcomes;
        let route = match (&self.route, self.unrouted) {
            (Some(live), _) => Some(live.metrics.outcomes().get(
                subjects,
                SubjectKind::Route,
                || live.route.id.as_str(),
            )),
            (None, Unrouted::OwnPage) => Some(subjects.own_pages.get(
                subjects,
                SubjectKind::Route,
                || OWN_PAGES,
            )),
            (None, Unrouted::Unmatched) => None,
            (None, Unrouted::Monitoring) => return,
        };

        let live_listener = &ended.connection.listener;
        let listener = live_listener
            .metrics
            .outcomes
            .get(subjects, SubjectKind::Listener, || {
                live_listener.name.as_str()
            });

        // The cache counts the outcomes of its own fetches.
        let service = match &ended.attempts.service {
            Some(service) if !ended.attempts.is_of_cache => Some(service.counter(subjects)),
            _ => None,
        };

        // A listener has done its part once a request has a route. So a refusal or failure counts
        // for the route, and for the listener only if there is no route.
        if route.is_some() || outcome == Outcome::Served {
            listener.count_success(|| self.path());
        }

        if outcome != Outcome::Served {
            self.count_unserved(route.unwrap_or(listener), service, ended, status, outcome);
            return;
        }

        // CORS preflights succeed even while every request after them fails, so they do not show
        // that a route works.
        if self.method == Method::OPTIONS && !self.has_route_for_options_only() {
            return;
        }

        // So do the first redirects of a loop.
        if self.rules.is_some() && self.redirect_verdict() == RedirectVerdict::Suspect {
            return;
        }

        if let Some(route) = route {
            route.count_success(|| self.path());
        }
        if let Some(service) = service {
            service.count_success(|| self.path());
        }
        if let Some(attempt) = &ended.attempts.last {
            attempt.upstream.refusals.end();
        }
    }

    #[inline(always)]
    fn has_route_for_options_only(&self) -> bool {
        self.route_config()
            .is_some_and(|route| *route.matcher.methods == [Method::OPTIONS])
    }

    #[inline(never)]
    fn count_unserved(
        &self,
        route_or_listener: &Arc<OutcomeCounter>,
        service: Option<&Arc<OutcomeCounter>>,
        ended: &EndedRequest<'_>,
        status: StatusCode,
        outcome: Outcome,
    ) {
        let subjects = &ended.connection.environment.telemetry.outcomes;
        let is_configuration_new = subjects.is_configuration_new.load(Relaxed);
        let attempt = ended.attempts.last.as_ref();
        let is_of_endpoint = attempt.is_some() && self.rejected_with.is_none();

        // A scanner follows no loop, whatever the path.
        let has_telling_path =
            !self.is_unread_request && self.redirect_verdict() != RedirectVerdict::Loop;
        let unserved = Unserved {
            outcome,
            path: has_telling_path.then(|| self.path()),
            route: self.route_id(),
            endpoint: attempt.and_then(|attempt| attempt.upstream.target.short_name()),
            reason: &|| self.reason(ended.attempts, status, outcome),
            waited: ended.duration,
            // Just after a change of the configuration, the limit may be at fault and not the
            // caller.
            is_over_own_limit: !is_configuration_new
                && !self.is_proxy_untrusted()
                && self.is_over_own_limit(),
            is_missing: is_of_endpoint && status == StatusCode::NOT_FOUND,
            moved_paths: Some(&subjects.moved_paths),
        };

        route_or_listener.count(unserved);
        if let Some(provider) = self.refusing_provider() {
            provider.counter.count(unserved);
        }

        let Some(service) = service else { return };
        let is_usual = service.count(unserved);
        if let Some(attempt) = attempt
            && is_usual
            && is_of_endpoint
            && outcome == Outcome::Refused
            // A challenge and the answer to it may take turns at two endpoints.
            && status != StatusCode::UNAUTHORIZED
        {
            let has_left = self.error_code == Some(ErrorCode::CallerGone);
            let status = if has_left {
                caller_gone_status()
            } else {
                status
            };
            attempt
                .upstream
                .refusals
                .add(status.as_u16(), service.served(), ended.now);
        }
    }

    /// Whether the limit that has refused the request counts each caller separately.
    fn is_over_own_limit(&self) -> bool {
        let (Some(route), Some(refusing)) = (&self.route, &self.limit) else {
            return false;
        };

        route
            .all_limits()
            .filter(|live| live.limit.name == *refusing)
            .flat_map(|live| live.limit.key.iter())
            .any(|part| !matches!(part, KeyPart::All | KeyPart::Host | KeyPart::Route))
    }

    /// Returns the authentication provider that has caused the request's rejection, if one has.
    pub(super) fn refusing_provider(&self) -> Option<&RefusingProvider> {
        let provider = self.rules.as_ref()?.refused_by.as_ref()?;
        self.rejected_with.is_some().then_some(provider)
    }

    /// Says why the request was not served. Equal failures get equal reasons, so that they can be
    /// counted together, and none contains anything that the caller has sent.
    fn reason(&self, attempts: &Attempts, status: StatusCode, outcome: Outcome) -> Reason {
        let has_left = self.error_code == Some(ErrorCode::CallerGone);
        let status = self.rejected_with.unwrap_or(status).as_u16();
        let own_code = self.rejected_with.and(self.error_code);

        // A service is not the cause of what shoal refuses on the way to it.
        let is_of_service = own_code.is_none() || outcome == Outcome::Failed;
        let service = match &attempts.service {
            Some(live) if is_of_service => Some(&live.service.name),
            _ if own_code == Some(ErrorCode::LookupFailed) => self
                .rules
                .as_ref()
                .and_then(|it| it.lookup_service.as_ref()),
            _ if own_code.is_some_and(is_about_service) => self.first_service(),
            _ => None,
        };

        let hint = self.rules.as_ref().and_then(|rules| rules.hint.as_ref());
        let has_lost_connection = attempts.has_lost_reused_connection
            && own_code.is_some()
            && status == StatusCode::BAD_GATEWAY;
        let setting = if has_lost_connection {
            Some("pool.idle")
        } else if self.is_proxy_untrusted() {
            Some("trusted_proxies")
        } else {
            hint.and_then(|hint| hint.setting())
        };

        Reason {
            status: (!has_left).then_some(status),
            code: own_code.map(|code| code.to_string()),
            text: match own_code {
                Some(_) if has_lost_connection => {
                    "the endpoint closed a reused connection without responding".into()
                }
                Some(_) => self.rejection_text(),
                None => self.response_text(attempts, status),
            },
            service: service.map(ToString::to_string),
            provider: self.refusing_provider().map(|it| it.name.to_string()),
            limit: self.limit.as_ref().map(ToString::to_string),
            setting: setting.map(String::from),
        }
    }

    fn first_service(&self) -> Option<&ServiceName> {
        let destinations = self.route_config()?.destinations().into_iter();
        destinations
            .filter_map(Destination::answering)
            .map(|service| &service.name)
            .next()
    }

    fn rejection_text(&self) -> String {
        let title = self.rejection_title;
        match (self.refusing_provider(), &self.limit) {
            (Some(provider), _) => {
                format!("{title} (provider {}: {})", provider.name, provider.why)
            }
            (None, Some(limit)) if self.is_proxy_untrusted() => format!(
                "{title} ({limit}): many callers share one IP address because their proxy is not \
                 in `trusted_proxies`"
            ),
            (None, Some(limit)) => format!("{title} ({limit})"),
            (None, None) => title.into(),
        }
    }

    fn response_text(&self, attempts: &Attempts, status: u16) -> String {
        if self.error_code == Some(ErrorCode::CallerGone) {
            "the caller disconnected while waiting for a slow response".into()
        } else if self.error_code.is_some() {
            "the endpoint's response was interrupted".into()
        } else if let Some(grpc_status) = attempts.grpc_error() {
            format!("the endpoint returned gRPC status {}", grpc_status.name())
        } else if let Some(error) = self.oauth_error {
            format!("{status}, {error}")
        } else if self.is_proxy_untrusted() {
            "redirect loop: HTTPS callers are redirected to HTTPS again because their proxy is \
             not in `trusted_proxies`"
                .into()
        } else if status >= 400 {
            format!("the endpoint responded with status {status}")
        } else if attempts.last.is_some() {
            "redirect loop: the endpoint redirects to the same URL or through a cycle of URLs"
                .into()
        } else {
            "redirect loop: shoal redirects to the same URL or through a cycle of URLs".into()
        }
    }
}

/// Whether shoal answers with this code for a service, without trying any of its endpoints.
fn is_about_service(code: ErrorCode) -> bool {
    use ErrorCode::*;

    matches!(
        code,
        ServiceFull
            | BreakersOpen
            | NoEndpoint
            | NoServiceToken
            | GrpcMethodsUnknown
            | ServiceOverloaded
    )
}
