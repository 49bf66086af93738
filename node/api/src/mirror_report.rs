//! Reports the outcomes of mirrored requests, and where the mirror's responses differ from those of
//! the route's own service. Each node makes a report, and the reports are added up.
//!
//! This module also decides which differences are noise.

use crate::mirrors::{DifferenceReport, MirrorReport};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};
use strum::{EnumCount, IntoStaticStr, VariantArray, VariantNames};

/// The most response differences that the report on a traffic mirror lists. Those with the most
/// requests are kept.
const DIFFERENCES_MAX: usize = 200;
/// The most clients that the report on a traffic mirror lists for each response difference. Those
/// with the most requests are kept.
const CLIENTS_MAX: usize = 10;

/// A difference in a mirror's responses is noise if the route's own service, asked again, shows it
/// in at least one of this many checks.
const NOISE_ONE_IN: u64 = 5;

/// The values of `result` in `shoal_mirror_copies_total`.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, EnumCount, IntoStaticStr, VariantArray, VariantNames,
)]
#[strum(serialize_all = "snake_case")]
pub enum CopyResult {
    Compared,
    Answered,
    Failed,
    Full,
    Overload,
    TooLarge,
    BrokenOff,
}

impl CopyResult {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl MirrorReport {
    /// Merges the nodes' reports into one for each route and mirror, and joins the response
    /// differences that read alike.
    pub fn added_up(reports: impl Iterator<Item = Self>) -> Vec<Self> {
        let mut sums = BTreeMap::<_, Self>::new();
        for mut report in reports {
            let sum = sums
                .entry((report.route.clone(), report.service.clone()))
                .or_default();
            add_counts(&mut report.copies, std::mem::take(&mut sum.copies));
            report.differences.append(&mut sum.differences);

            *sum = Self {
                since_s: report.since_s.max(sum.since_s),
                left_out: report.left_out.max(sum.left_out),
                ..report
            };
        }

        sums.into_values().map(Self::in_order).collect()
    }

    fn in_order(mut self) -> Self {
        let mut joined = BTreeMap::<_, DifferenceReport>::new();
        for more in self.differences.drain(..) {
            let key = (
                more.operation.clone(),
                more.path.clone(),
                more.difference.clone(),
            );
            joined
                .entry(key)
                .and_modify(|sum| sum.add(&more))
                .or_insert(more);
        }

        let is_noisy = |it: &DifferenceReport| {
            it.noisy > 0 && it.noisy.saturating_mul(NOISE_ONE_IN) >= it.checked
        };
        let noisy: BTreeSet<_> = joined
            .values()
            .filter(|it| is_noisy(it))
            .map(|it| (it.path.clone(), it.difference.clone()))
            .collect();

        for mut it in joined.into_values() {
            // A write is never repeated, so its fields are judged by what they are in the answers
            // to reads.
            let is_like_noise = it.checked == 0
                && !it.path.is_empty()
                && noisy.contains(&(it.path.clone(), it.difference.clone()));
            it.is_noise = is_noisy(&it) || is_like_noise;
            let mut clients = Vec::from_iter(std::mem::take(&mut it.clients));
            clients.sort_by_key(|(_, count)| Reverse(*count));
            it.clients.extend(clients.into_iter().take(CLIENTS_MAX));
            self.differences.push(it);
        }

        self.differences
            .sort_by_key(|it| (it.is_noise, Reverse(it.requests)));
        self.left_out = self
            .left_out
            .saturating_add(self.differences.len().saturating_sub(DIFFERENCES_MAX) as u64);
        self.differences.truncate(DIFFERENCES_MAX);

        self
    }
}

impl DifferenceReport {
    fn add(&mut self, more: &Self) {
        for (sum, more) in [
            (&mut self.requests, more.requests),
            (&mut self.checked, more.checked),
            (&mut self.noisy, more.noisy),
        ] {
            *sum = sum.saturating_add(more);
        }

        self.last_s = self.last_s.min(more.last_s);
        add_counts(&mut self.clients, more.clients.clone());
    }
}

fn add_counts(sums: &mut BTreeMap<String, u64>, more: BTreeMap<String, u64>) {
    for (name, count) in more {
        let sum = sums.entry(name).or_default();
        *sum = sum.saturating_add(count);
    }
}
