//! Derives the node's health problems from recent failed, slow and refused requests. Anything that
//! callers can cause by themselves is reported only as a note.

use std::time::{Duration, Instant};
use telemetry::problems::{
    FoundProblems, ProblemKind,
    requests::{Symptom, Tally},
};

/// The number of recent failures of one resource, such as a processor or a listener, that counts as
/// a health problem.
const FAILURES_MIN: u64 = 5;

/// The number of recent failed logins that counts as a problem. It is low because logins are rare.
const FAILED_LOGINS_MIN: u64 = 2;

/// For this long after its last refusal, a limit is reported among the node's problems as refusing
/// requests.
const LIMITED_FOR: Duration = Duration::from_secs(10);

pub(super) type Tallies = [(Symptom, String, Tally)];

pub(super) fn report(tallies: &Tallies, now: Instant, found: &mut FoundProblems) {
    for (symptom, subject, tally) in tallies {
        let Tally { total, cause, .. } = tally;
        let is_frequent = tally.recent() >= FAILURES_MIN;
        match symptom {
            Symptom::SlowRoute if *total >= FAILURES_MIN => {
                found.add_counted(ProblemKind::SlowRequests, subject, *total, cause)
            }
            Symptom::Refusal => {
                found.add_counted(ProblemKind::RefusedBySetting, subject, *total, cause)
            }
            Symptom::Limited if now.saturating_duration_since(tally.last) < LIMITED_FOR => {
                found.add_counted(ProblemKind::LimitRefusing, subject, *total, cause)
            }
            Symptom::ProcessorFailure if is_frequent => {
                found.add(ProblemKind::ProcessorFailing, subject, cause)
            }
            Symptom::LoginFailure if tally.recent() >= FAILED_LOGINS_MIN => {
                found.add(ProblemKind::LoginFailing, subject, cause)
            }
            Symptom::LoginFailure | Symptom::LoginRefusal => {
                found.add_counted(ProblemKind::LoginsRefused, subject, *total, cause)
            }
            Symptom::RefusedUpload => {
                found.add_counted(ProblemKind::UploadsRefused, subject, *total, cause)
            }
            Symptom::StreamedUpload => {
                found.add_counted(ProblemKind::UploadsStreamed, subject, *total, cause)
            }
            Symptom::RefusedConnection if is_frequent => {
                found.add(ProblemKind::ListenerFull, subject, cause)
            }
            Symptom::RefusedConnection
            | Symptom::SlowRoute
            | Symptom::SlowEndpoint
            | Symptom::Limited
            | Symptom::ProcessorFailure => {}
        }
    }
}
