//! Reports slow and refused requests to the list of current problems that the node shows to
//! operators.

use super::{EndedRequest, RequestReport};
use config::{ErrorCode, format_duration};
use std::time::Duration;
use telemetry::{
    metrics::SETTING_REFUSALS, problems::requests::Symptom, recent_requests::RequestOutcome,
};

/// The status of a request whose caller has not waited for the response.
const CALLER_GONE: u16 = 499;

/// Counts the symptoms of a request for the node's list of problems.
#[cold]
pub(super) fn count(report: &RequestReport, ended: &EndedRequest<'_>, outcome: &RequestOutcome) {
    count_refusal_by_setting(report, ended);

    if let Some(limit) = &report.limit {
        count_symptom(ended, Symptom::Limited, limit.as_str(), &|| {
            "limit exceeded".into()
        });
    }

    if let Some(rules) = &report.rules
        && let Some(processor) = rules.failed_processor()
    {
        count_symptom(ended, Symptom::ProcessorFailure, processor, &|| {
            rules.processor_error.clone().unwrap_or_default()
        });
    }

    count_failed_login(report, ended);
    count_slowness(report, ended, outcome);
}

/// Counts a refusal that another value of a setting would have avoided.
fn count_refusal_by_setting(report: &RequestReport, ended: &EndedRequest<'_>) {
    if report.error_code.is_none() {
        return;
    }
    let Some(hint) = report.rules.as_ref().and_then(|rules| rules.hint.as_ref()) else {
        return;
    };
    let Some(setting) = hint.setting() else {
        return;
    };

    let metrics = &ended.connection.environment.telemetry.metrics;
    metrics.counter(&SETTING_REFUSALS, &[setting]).add(1);

    if let Some(text) = hint.text_for_status() {
        count_symptom(
            ended,
            Symptom::Refusal,
            setting,
            &|| match report.route_id() {
                Some(route) => format!("{text} (route {route})"),
                None => text.to_string(),
            },
        );
    }
}

fn count_failed_login(report: &RequestReport, ended: &EndedRequest<'_>) {
    let symptom = match report.error_code {
        Some(ErrorCode::InvalidLoginRequest) => Symptom::LoginRefusal,
        Some(ErrorCode::LoginUnavailable) => Symptom::LoginFailure,
        _ => return,
    };
    let host = report.authority_text().unwrap_or_default();
    let rules = report.rules.as_deref();

    // The error comes from a parameter of the callback's URL, which anybody can forge. So its text
    // is not shown among the node's problems, only in `shoal requests`.
    if rules.is_some_and(|rules| rules.is_login_error_relayed) {
        count_symptom(ended, Symptom::LoginRefusal, host, &|| {
            "the browser returned to the login callback with an error".into()
        });
    } else {
        let why = rules.and_then(|rules| rules.login.as_deref());
        count_symptom(ended, symptom, host, &|| why.unwrap_or_default().into());
    }
}

/// Counts a slow request against its route, and against its endpoint if that was slow too.
fn count_slowness(report: &RequestReport, ended: &EndedRequest<'_>, outcome: &RequestOutcome) {
    let Some(route) = report.route_id() else {
        return;
    };

    let slow = ended.settings.requests.slow;
    let status = report
        .rejected_with
        .map_or(outcome.status, |status| status.as_u16());
    let is_error = status >= 400 && status != CALLER_GONE;
    if outcome.waited < slow || is_error {
        return;
    }
    count_symptom(ended, Symptom::SlowRoute, route, &|| {
        one_took(outcome.waited)
    });

    // The endpoint is not to blame for a caller that uploads slowly.
    let attempts = ended.attempts;
    if attempts.upload.is_none()
        && let Some(service) = &attempts.service
        && let Some(attempt) = &attempts.last
        && let Some(endpoint) = attempt.upstream.target.short_name()
        && let Some(time_to_head) = attempt.time_to_head
        && time_to_head >= slow
    {
        let subject = format!("{endpoint} of {}", service.service.name);
        count_symptom(ended, Symptom::SlowEndpoint, &subject, &|| {
            one_took(time_to_head)
        });
    }
}

/// Describes a slow request as an example, as in "one request took 2s".
fn one_took(time: Duration) -> String {
    let whole_millis = Duration::from_millis(time.as_millis() as u64);
    format!("one request took {}", format_duration(whole_millis))
}

/// Counts one occurrence of a symptom at its `subject`, such as a route or a limit. `cause` makes
/// the text that operators see.
fn count_symptom(
    ended: &EndedRequest<'_>,
    symptom: Symptom,
    subject: &str,
    cause: &dyn Fn() -> String,
) {
    let problems = &ended.connection.environment.telemetry.problems;
    problems.requests.count(symptom, subject, ended.now, cause);
}
