//! Describes for operators whether a service is or was overloaded, and how overload protection has
//! reacted.

use super::watch::rounded;
use actors::overload::LoadStatus;
use api::upstreams::{OverloadEpisode, OverloadLimit, OverloadReport};
use cluster::load::LoadLimit;
use config::{Importance, LimitMode};
use live::snapshot::LiveService;
use std::time::{Duration, Instant};
use strum::VariantArray;

/// How long an overload is still described in words after it has ended.
const TOLD_FOR: Duration = Duration::from_secs(3_600);

/// Whether the service is overloaded, or lately was.
pub(crate) fn is_told(live: &LiveService, now: Instant) -> bool {
    told(live, now).is_some()
}

pub(crate) fn told(live: &LiveService, now: Instant) -> Option<String> {
    sentence(
        live.service.name.as_str(),
        live.service.overload.map(|policy| policy.mode),
        &live.load.status(),
        now,
    )
}

pub(crate) fn overload_report(live: &LiveService, now: Instant) -> OverloadReport {
    let status = live.load.status();
    let mode = live.service.overload.map(|policy| policy.mode);
    let limit = status
        .decision
        .as_ref()
        .and_then(|decision| Some((decision.limit.as_ref()?, decision.nodes)));

    let last = status
        .overloaded
        .as_ref()
        .map(|(since, last, worst)| OverloadEpisode {
            ago_ms: if limit.is_some() {
                0
            } else {
                now.saturating_duration_since(*last).as_millis() as u64
            },
            for_ms: last.saturating_duration_since(*since).as_millis() as u64,
            latency_ms: millis(worst.latency),
            usual_latency_ms: millis(worst.usual_latency),
            rate: worst.rate.round() as u64,
            usual_rate: worst.usual_rate.round() as u64,
        });

    let shown_limit = limit.map(|(limit, nodes)| OverloadLimit {
        in_flight: limit.in_flight.round() as u64,
        capacity: limit.capacity.round() as u64,
        refused: (f64::from(limit.refused) * 1e3).round() / 1e3,
        importance: class(limit).as_str().into(),
        nodes,
    });

    let mode_name = match mode {
        None => "off",
        Some(LimitMode::Shadow) => "shadow",
        Some(LimitMode::Enforce) => "enforce",
    };

    OverloadReport {
        mode: mode_name.into(),
        overloaded: limit.is_some(),
        times: status.episodes,
        last,
        limit: if mode.is_some() { shown_limit } else { None },
        text: sentence(live.service.name.as_str(), mode, &status, now),
    }
}

/// Returns the text of the event for the start of a service's overload. It omits which requests are
/// being refused at that moment, because that says little about the rest of the overload.
pub(crate) fn beginning(
    service: &str,
    mode: Option<LimitMode>,
    status: &LoadStatus,
) -> Option<String> {
    let (.., worst) = status.overloaded.as_ref()?;
    let (latency, usual) = (millis(worst.latency), millis(worst.usual_latency));
    Some(format!(
        "{service} is overloaded: latency rose to {latency} ms (normally {usual} ms); {}",
        remedy(service, mode)
    ))
}

fn remedy(service: &str, mode: Option<LimitMode>) -> String {
    match mode {
        None => format!("set `overload = true` in [service.{service}] to shed excess load"),
        Some(LimitMode::Shadow) => "set `mode = \"enforce\"` to shed excess load".to_string(),
        Some(LimitMode::Enforce) => "shoal is shedding excess load".to_string(),
    }
}

/// Describes the overload of a service in a sentence. `None` if it has not been overloaded lately.
fn sentence(
    service: &str,
    mode: Option<LimitMode>,
    status: &LoadStatus,
    now: Instant,
) -> Option<String> {
    let (since, last, worst) = status.overloaded.as_ref()?;
    let limit = status
        .decision
        .as_ref()
        .and_then(|decision| decision.limit.as_ref());

    let ago = now.saturating_duration_since(*last);
    let state = match limit {
        Some(_) => "is overloaded".to_string(),
        None if ago > TOLD_FOR => return None,
        None => format!(
            "was overloaded for {}, until {} ago",
            rounded(last.saturating_duration_since(*since)),
            rounded(ago)
        ),
    };

    let (latency, usual) = (millis(worst.latency), millis(worst.usual_latency));
    let seen = format!("{service} {state}: latency rose to {latency} ms (normally {usual} ms)");
    let refused = |limit: &LoadLimit| {
        format!(
            "{:.0}% of requests (importance {} or lower)",
            100.0 * limit.refused,
            class(limit).as_str()
        )
    };

    Some(match (mode, limit.filter(|limit| limit.refused > 0.0)) {
        (Some(LimitMode::Shadow), Some(limit)) => {
            format!("{seen}; `mode = \"enforce\"` would shed {}", refused(limit))
        }
        (None, _) | (Some(LimitMode::Shadow), None) => format!("{seen}; {}", remedy(service, mode)),
        (Some(LimitMode::Enforce), Some(limit)) => {
            format!(
                "{seen}; capacity is about {:.0} requests/s, so shoal is shedding {}",
                limit.capacity,
                refused(limit)
            )
        }
        (Some(LimitMode::Enforce), None) => seen,
    })
}

fn class(limit: &LoadLimit) -> Importance {
    Importance::VARIANTS[usize::from(limit.class)]
}

/// Converts seconds to milliseconds, rounded to a tenth below 10 ms and to whole numbers otherwise.
fn millis(seconds: f32) -> f64 {
    let millis = f64::from(seconds) * 1e3;
    if millis < 10.0 {
        (millis * 10.0).round() / 10.0
    } else {
        millis.round()
    }
}
