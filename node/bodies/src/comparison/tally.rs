//! Counts the response differences of one mirror on one node. Also decides when to repeat a request
//! at the route's own service, to find differences that are only noise.

use super::Difference;
use api::mirrors::DifferenceReport;
use config::{JsonPath, JsonStep};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

/// The most differences that are counted separately. Beyond it, new differences of an operation
/// count as one, at the path `**`.
const ROWS_MAX: usize = 1_000;

/// The most clients that are listed for one difference between a service's and its mirror's
/// responses.
const CLIENTS_MAX: usize = 20;

/// How many times a difference in a mirror's responses is checked for noise, by repeating the
/// request at the route's own service to see whether its responses vary too. From then on, one
/// request in this many is checked.
const CHECKS: u64 = 20;

#[derive(Default)]
pub struct Tally {
    /// The counts of the differences between a service's and its mirror's responses, by API
    /// operation and difference.
    rows: BTreeMap<(Arc<str>, Difference), Row>,
}

struct Row {
    requests: u64,
    last: Instant,
    clients: BTreeMap<Arc<str>, u64>,
    /// How many requests were repeated at the route's own service, to check whether this difference
    /// in the mirror's responses is noise.
    asked: u64,
    /// How many checks for noise have given a result. A check repeats a mirrored request at the
    /// route's own service, to see whether its responses also differ in this way.
    checked: u64,
    /// How many repeated requests showed this difference between two responses of the route's own
    /// service.
    noisy: u64,
}

/// The result of comparing a service's and its mirror's responses to one request.
pub struct Compared<'a> {
    pub operation: &'a Arc<str>,
    pub client: Option<&'a Arc<str>>,
    pub differences: &'a BTreeSet<Difference>,
    /// Whether the mirrored request may be sent to the route's own service again, to check whether
    /// a difference is noise. That holds for GET and HEAD.
    pub is_repeatable: bool,
}

impl Tally {
    /// Counts the differences between one response and its mirror's. Returns whether to repeat the
    /// request at the route's own service, to see whether they are noise.
    pub fn add(
        &mut self,
        Compared {
            operation,
            client,
            differences,
            is_repeatable,
        }: Compared<'_>,
        now: Instant,
    ) -> bool {
        let keys: BTreeSet<_> = differences
            .iter()
            .map(|difference| self.key(operation, difference))
            .collect();

        let mut is_check_due = false;
        for key in keys {
            let row = self.rows.entry(key).or_insert(Row {
                requests: 0,
                last: now,
                clients: BTreeMap::new(),
                asked: 0,
                checked: 0,
                noisy: 0,
            });
            (row.requests, row.last) = (row.requests + 1, now);

            if let Some(client) = client.filter(|client| {
                row.clients.len() < CLIENTS_MAX || row.clients.contains_key(*client)
            }) {
                *row.clients.entry(client.clone()).or_default() += 1;
            }

            if is_repeatable && (row.asked < CHECKS || row.requests.is_multiple_of(CHECKS)) {
                row.asked += 1;
                is_check_due = true;
            }
        }

        is_check_due
    }

    /// Records whether differences are noise. `found` are those of the mirror's response, and `own`
    /// those of a second response from the route's own service.
    pub fn add_check(
        &mut self,
        operation: &Arc<str>,
        found: &BTreeSet<Difference>,
        own: &BTreeSet<Difference>,
    ) {
        for difference in found {
            if let Some(row) = self.rows.get_mut(&(operation.clone(), difference.clone())) {
                row.checked += 1;
                row.noisy += u64::from(own.contains(difference));
            }
        }
    }

    fn key(&self, operation: &Arc<str>, difference: &Difference) -> (Arc<str>, Difference) {
        let key = (operation.clone(), difference.clone());
        let rest = Difference {
            path: vec![JsonStep::AnyDepth],
            kind: super::DifferenceKind::Value,
        };

        if self.rows.len() < ROWS_MAX || self.rows.contains_key(&key) {
            key
        } else {
            (key.0, rest)
        }
    }

    /// Returns the counted differences in the mirror's responses.
    pub fn report(&self, now: Instant) -> impl Iterator<Item = DifferenceReport> {
        self.rows
            .iter()
            .map(move |((operation, difference), row)| DifferenceReport {
                operation: operation.to_string(),
                path: JsonPath(difference.path.clone()).to_string(),
                difference: difference.kind.text(),
                requests: row.requests,
                last_s: now.saturating_duration_since(row.last).as_secs(),
                clients: row
                    .clients
                    .iter()
                    .map(|(client, count)| (client.to_string(), *count))
                    .collect(),
                checked: row.checked,
                noisy: row.noisy,
                is_noise: false,
            })
    }
}
