//! Builds impact reports, which predict how a proposed configuration would treat recent requests.
//! Each node reports on its own sample of requests, and the reports are merged.
//!
//! A report contains no query strings, headers or caller addresses. Its size is bounded, and nodes
//! of other releases may leave out or add fields.

mod text;

pub use crate::documents::{ExampleRequest, FindingKind, ImpactReport, NewStatuses};

use crate::documents::{Finding, RequestCount, StatusForecast};
use std::{cmp::Reverse, collections::BTreeMap, ops::RangeInclusive};

/// The most findings that keep their detail in a report on the impact of a configuration change.
/// The smaller ones are joined into one for each kind.
const FINDINGS_MAX: usize = 40;
const EXAMPLES_MAX: usize = 3;
const CLIENTS_MAX: usize = 5;

/// The most clients whose requests one finding of an impact report counts. Those with the most
/// requests are kept.
const COUNTED_CLIENTS_MAX: usize = 20;

/// The most changes that an impact report lists as not judged. One more is kept, to show that there
/// are others.
const UNJUDGED_MAX: usize = 8;

/// The most routes for which the impact report of a configuration change predicts response
/// statuses.
const ROUTES_MAX: usize = 500;
/// The most distinct sets of new response statuses that an impact report predicts for one route.
const STATUS_SETS_MAX: usize = 16;

/// The longest text in a finding of the report on a configuration change's impact, in characters.
const TEXT_MAX: usize = 160;

/// What a draft configuration would do with one sampled request.
#[derive(Debug, Default)]
pub struct JudgedRequest {
    /// The number of real requests that the sampled request stands for.
    pub weight: u64,
    pub age_s: u64,
    pub example: ExampleRequest,
    /// What would change for the request, each finding with its detail. Empty if nothing changes.
    pub findings: Vec<(FindingKind, String)>,
    /// For each predicted effect of a configuration change on the request: its detail text, and
    /// what the caller does to cause it.
    pub habits: Vec<(String, String)>,
    pub new_statuses: NewStatuses,
    /// The draft configuration's routes that the request may go to, each with the statuses that
    /// would be new there.
    pub routes: Vec<(String, NewStatuses)>,
}

impl ImpactReport {
    pub fn from_requests(requests: impl Iterator<Item = JudgedRequest>) -> Self {
        let mut report = Self::default();
        let mut findings = BTreeMap::new();
        for JudgedRequest {
            weight,
            age_s,
            example,
            findings: found,
            habits,
            new_statuses,
            routes,
        } in requests
        {
            let count = RequestCount {
                sampled: 1,
                estimated: weight,
            };
            report.requests.add(count);
            report.oldest_s = report.oldest_s.max(age_s);
            report.all.add(new_statuses, weight);

            for (route, statuses) in routes {
                report
                    .routes
                    .entry(route)
                    .or_default()
                    .add(statuses, weight);
            }

            for (kind, detail) in found {
                let clients = example.client.iter().cloned().collect();
                let has_other_callers = example.client.is_none();
                let habit = habits
                    .iter()
                    .find(|(of, _)| *of == detail)
                    .map(|(_, habit)| habit.clone())
                    .unwrap_or_default();

                let examples = vec![example.clone()];
                let by_client = [(example.client.clone().unwrap_or_default(), count)].into();
                join(
                    &mut findings,
                    Finding {
                        kind,
                        detail,
                        requests: count,
                        clients,
                        has_other_callers,
                        examples,
                        habit,
                        by_client,
                    },
                );
            }
        }

        report.cut_to_size(findings);
        report
    }

    /// Returns the impact report of a node that keeps no request sample.
    pub fn without_sample() -> Self {
        Self {
            nodes_without_sample: 1,
            ..Self::default()
        }
    }

    pub fn add_unjudged(&mut self, changes: impl IntoIterator<Item = String>) {
        for change in changes {
            self.unjudged.insert(change);
            if self.unjudged.len() > UNJUDGED_MAX + 1 {
                self.unjudged.pop_last();
            }
        }
    }

    /// Adds another node's report on how a configuration change would affect recent requests.
    pub fn merge(&mut self, other: Self) {
        self.oldest_s = self.oldest_s.max(other.oldest_s);
        self.nodes_without_sample = self
            .nodes_without_sample
            .saturating_add(other.nodes_without_sample);
        self.requests.add(other.requests);
        self.add_unjudged(other.unjudged);
        self.all.merge(other.all);

        for (route, forecast) in other.routes {
            self.routes.entry(route).or_default().merge(forecast);
        }

        let mut findings = BTreeMap::new();
        for finding in self.findings.drain(..).chain(other.findings) {
            join(&mut findings, finding);
        }
        self.cut_to_size(findings);
    }

    /// Returns the fraction, 0 to 1, of the requests for `route` that a draft configuration would
    /// newly answer by itself with one of these statuses, weighted by real traffic. `route` is an
    /// id in the draft; `None` means all requests. What cannot be judged does not count.
    ///
    /// The route "" has the requests without a route. A refusal that moves to another route is new
    /// there. Without requests the share is 0.
    pub fn foretold_share(&self, route: Option<&str>, statuses: &RangeInclusive<u16>) -> f64 {
        let Some(forecast) = route.map_or(Some(&self.all), |route| self.routes.get(route)) else {
            return 0.0;
        };

        let is_meant =
            |new: &NewStatuses| new.foretold.iter().any(|status| statuses.contains(status));
        let foretold: f64 = forecast
            .new_statuses
            .iter()
            .filter(|(new, _)| is_meant(new))
            .map(|(_, weight)| *weight as f64)
            .sum();

        (foretold / forecast.requests.max(1) as f64).clamp(0.0, 1.0)
    }

    /// Whether a configuration change whose effect cannot be predicted may give recent requests on
    /// this route one of these statuses.
    pub fn doubts(&self, route: Option<&str>, statuses: &RangeInclusive<u16>) -> bool {
        let is_open = |new: &NewStatuses| {
            new.listed
                .difference(&new.foretold)
                .any(|status| statuses.contains(status))
        };

        route
            .and_then(|route| self.routes.get(route))
            .is_some_and(|forecast| forecast.new_statuses.iter().any(|(new, _)| is_open(new)))
    }

    fn cut_to_size(&mut self, findings: FindingMap) {
        let mut findings: Vec<_> = findings.into_values().collect();
        findings.sort_by_key(|finding| {
            (
                finding.detail.is_empty(),
                Reverse(finding.requests.estimated),
            )
        });

        let mut kept = FindingMap::new();
        for (rank, mut finding) in findings.into_iter().enumerate() {
            let mut clients = Vec::from_iter(std::mem::take(&mut finding.by_client));
            clients.sort_by_key(|(_, count)| Reverse(count.estimated));
            match rank {
                ..FINDINGS_MAX => finding
                    .by_client
                    .extend(clients.into_iter().take(COUNTED_CLIENTS_MAX)),
                _ => (finding.detail, finding.habit) = Default::default(),
            }

            join(&mut kept, finding);
        }

        self.findings = kept.into_values().collect();
        self.findings.sort_by_key(|finding| {
            (
                finding.kind,
                finding.detail.is_empty(),
                Reverse(finding.requests.estimated),
            )
        });

        let mut routes: Vec<_> = std::mem::take(&mut self.routes).into_iter().collect();
        routes.sort_by_key(|(_, forecast)| {
            (forecast.new_statuses.is_empty(), Reverse(forecast.requests))
        });
        self.routes = routes.into_iter().take(ROUTES_MAX).collect();
    }
}

type FindingMap = BTreeMap<(FindingKind, String), Finding>;

fn join(findings: &mut FindingMap, more: Finding) {
    let kind = more.kind;
    let detail = clipped(&more.detail);
    let finding = findings
        .entry((kind, detail.clone()))
        .or_insert_with(|| Finding {
            kind,
            detail,
            ..Finding::default()
        });
    finding.requests.add(more.requests);
    finding.has_other_callers |= more.has_other_callers;

    if finding.habit.is_empty() {
        finding.habit = clipped(&more.habit);
    }

    for (client, count) in more.by_client {
        finding
            .by_client
            .entry(clipped(&client))
            .or_default()
            .add(count);
    }

    for client in more.clients.iter().map(|client| clipped(client)) {
        if finding.clients.len() < CLIENTS_MAX || finding.clients.contains(&client) {
            finding.clients.insert(client);
        } else {
            finding.has_other_callers = true;
        }
    }

    for example in more.examples.iter().map(ExampleRequest::clipped) {
        if finding.examples.len() < EXAMPLES_MAX && !finding.examples.contains(&example) {
            finding.examples.push(example);
        }
    }
}

/// Returns a string as printable and short text. Callers write paths, and issuers write the names
/// of clients.
fn clipped(text: &str) -> String {
    let is_printable =
        |c: char| c == ' ' || c == '…' || c.is_ascii_graphic() || c.is_alphanumeric();
    let mut shown: String = text
        .chars()
        .take(TEXT_MAX)
        .map(|c| if is_printable(c) { c } else { '?' })
        .collect();

    if text.chars().nth(TEXT_MAX).is_some() {
        shown.pop();
        shown.push('…');
    }

    shown
}

impl ExampleRequest {
    fn clipped(&self) -> Self {
        let optional = |text: &Option<String>| text.as_deref().map(clipped);
        Self {
            method: clipped(&self.method),
            host: clipped(&self.host),
            path: clipped(&self.path),
            client: optional(&self.client),
            route_before: optional(&self.route_before),
            route_after: optional(&self.route_after),
            endpoint_paths: self
                .endpoint_paths
                .as_ref()
                .map(|(before, after)| (clipped(before), clipped(after))),
        }
    }
}

impl RequestCount {
    fn add(&mut self, more: Self) {
        self.sampled = self.sampled.saturating_add(more.sampled);
        self.estimated = self.estimated.saturating_add(more.estimated);
    }
}

impl StatusForecast {
    fn add(&mut self, statuses: NewStatuses, weight: u64) {
        self.merge(Self {
            requests: weight,
            new_statuses: vec![(statuses, weight)],
        });
    }

    fn merge(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        for (mut statuses, weight) in other
            .new_statuses
            .into_iter()
            .filter(|(statuses, _)| *statuses != NewStatuses::default())
        {
            let is_listed = self
                .new_statuses
                .iter()
                .any(|(known, _)| *known == statuses);
            if statuses.is_any || (!is_listed && self.new_statuses.len() >= STATUS_SETS_MAX) {
                statuses = NewStatuses {
                    listed: statuses.foretold.clone(),
                    is_any: true,
                    ..statuses
                };
            }

            match self
                .new_statuses
                .iter_mut()
                .find(|(known, _)| *known == statuses)
            {
                Some((_, known)) => *known = known.saturating_add(weight),
                None => self.new_statuses.push((statuses, weight)),
            }
        }
    }
}

#[cfg(test)]
mod tests;
