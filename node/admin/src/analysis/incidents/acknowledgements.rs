//! Lets an operator say that an incident is known, so that `shoal status` exits with 0 for a time.
//!
//! The node that is asked keeps the acknowledgement in memory, and reports it with its problems. If
//! that node ends or is cut off, the incident shows again, which is the safe side.

use super::causes_of;
use api::{
    incidents::{Acknowledged, Acknowledgement, Incident},
    problems::NodeProblem,
};
use cluster::lock;
use records::clients::format_date;
use std::{
    collections::VecDeque,
    sync::Mutex,
    time::{Duration, Instant, SystemTime},
};

const KEPT_MAX: usize = 200;

/// An incident has grown if its share of unserved requests is this many points above twice what it
/// was.
const GROWTH_POINTS: u64 = 20;

/// Until then, the share of an incident rises as earlier successes leave the last 30 seconds.
const SHARE_SETTLED_SECONDS: u64 = 35;

/// The acknowledgements that were made at this node, each with its time, the oldest first.
#[derive(Default)]
pub(crate) struct Acknowledgements(Mutex<VecDeque<(Instant, Acknowledgement)>>);

impl Acknowledgements {
    pub(crate) const LASTS_MAX: Duration = Duration::from_secs(7 * 86_400);

    /// Acknowledges an incident with the `problems` that it has now.
    pub(crate) fn add(
        &self,
        incident: &Incident,
        problems: &[NodeProblem],
        mut new: Acknowledgement,
        now: Instant,
    ) {
        new.incident.clone_from(&incident.id);
        new.kinds.clone_from(&incident.kinds);
        new.subjects = causes_of(incident, problems);
        new.status = incident.reason.status;
        new.code.clone_from(&incident.reason.code);
        new.node_count = incident.nodes.len();
        new.unserved_percent = settled_percent(unserved_percent(incident), incident.for_s);

        let mut all = lock(&self.0);
        all.retain(|(_, earlier)| earlier.incident != new.incident);
        if all.len() == KEPT_MAX {
            all.pop_front();
        }
        all.push_back((now, new));
    }

    /// Those that are over are listed too, because they replace longer ones at other nodes.
    pub(crate) fn report(&self, now: Instant) -> Vec<Acknowledgement> {
        let mut all = lock(&self.0);
        all.retain(|(made, _)| now < *made + Self::LASTS_MAX);

        let with_age = |(made, acknowledgement): &(Instant, Acknowledgement)| Acknowledgement {
            age_ms: now.saturating_duration_since(*made).as_millis() as u64,
            ..acknowledgement.clone()
        };
        all.iter().map(with_age).collect()
    }
}

/// Returns the last acknowledgement of an incident, unless it is over or the incident has grown.
pub(super) fn covering(
    all: &[Acknowledgement],
    incident: &Incident,
    subjects: &[&str],
    wall: SystemTime,
) -> Option<Acknowledged> {
    let of_incident = all.iter().filter(|it| it.incident == incident.id);
    let last = of_incident.min_by_key(|it| it.age_ms)?;
    let left = Duration::from_millis(last.lasts_ms.saturating_sub(last.age_ms));

    if left.is_zero() || has_grown(incident, subjects, last) {
        return None;
    }

    Some(Acknowledged {
        by: last.by.clone(),
        until: format_date(wall + left.min(Acknowledgements::LASTS_MAX)),
        note: last.note.clone(),
    })
}

fn has_grown(incident: &Incident, subjects: &[&str], known: &Acknowledgement) -> bool {
    let reason = &incident.reason;
    let has_new_kind = incident
        .kinds
        .iter()
        .any(|kind| !known.kinds.contains(kind));
    let has_new_subject = subjects
        .iter()
        .any(|subject| !known.subjects.iter().any(|it| it == subject));
    let has_new_answer =
        reason.status.is_some() && (reason.status, &reason.code) != (known.status, &known.code);

    has_new_kind
        || has_new_subject
        || has_new_answer
        || incident.nodes.len() > 2 * known.node_count
        || unserved_percent(incident) > 2 * known.unserved_percent + GROWTH_POINTS
}

/// Estimates the share that an incident will show when no earlier successes are counted any more.
fn settled_percent(percent: u64, for_s: u64) -> u64 {
    match for_s {
        SHARE_SETTLED_SECONDS.. => percent,
        _ if for_s == 0 || percent == 0 => 100,
        _ => (percent * SHARE_SETTLED_SECONDS / for_s).min(100),
    }
}

fn unserved_percent(incident: &Incident) -> u64 {
    let shares = incident.affects.iter().filter_map(|it| it.unserved_percent);
    shares.max().unwrap_or_default()
}
