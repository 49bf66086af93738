//! Converts a usage report to the admin API's response format.

use crate::{
    history::{Doubt, DoubtCause},
    query::{Dimension, UsageQuery},
    report::{UsageReport, UsageRow},
    report_plan::MissingUsage,
    rows::CLIENT_NUMBERS,
};
use api::{
    SilentMember,
    usage::{UsageCounts, UsageGap, UsageLatency, UsageTable, UsageTableRow, UsageTotal},
};
use telemetry::histogram::REQUEST_BOUNDS;

/// Converts a usage report to the admin API's table. `next` is the cursor of the next page.
pub fn usage_table(query: &UsageQuery, report: &UsageReport, next: Option<String>) -> UsageTable {
    UsageTable {
        since: time_text(query.time.start),
        until: time_text(query.time.end),
        by: query
            .by
            .iter()
            .map(|dimension| dimension.as_str().to_string())
            .collect(),
        has_latency: query.has_latency(),
        items: report
            .rows
            .iter()
            .map(|row| table_row(row, &query.by))
            .collect(),
        total: report.total.map(|(rows, numbers)| UsageTotal {
            rows,
            counts: named_counts(numbers),
        }),
        missing: report
            .missing
            .iter()
            .map(|missing| gap(missing, query.time.end))
            .collect(),
        silent: report
            .silent
            .iter()
            .map(|(name, why)| SilentMember {
                name: name.to_string(),
                why: why.to_string().into(),
            })
            .collect(),
        next,
    }
}

/// Formats seconds since 1970 like all times of the admin API: `2026-11-24T06:46:01.000Z`.
pub fn time_text(seconds: u64) -> String {
    format!(
        "{:.3}",
        jiff::Timestamp::from_second(seconds as i64).unwrap_or(jiff::Timestamp::MAX)
    )
}

/// Converts a row's numbers, which are in the order of `Column`, to named counts.
pub(super) fn named_counts(numbers: [u64; CLIENT_NUMBERS]) -> UsageCounts {
    let [requests, refused, errors, bytes_in, bytes_out, cost] = numbers;
    UsageCounts {
        requests,
        refused,
        errors,
        bytes_in,
        bytes_out,
        cost,
    }
}

fn table_row(row: &UsageRow, by: &[Dimension]) -> UsageTableRow {
    let name = |dimension, text: &str| {
        by.contains(&dimension)
            .then(|| (!text.is_empty()).then(|| text.to_string()))
    };

    let counts = named_counts(row.numbers);
    let latency_ms = row.latency.split_first().and_then(|(micros, buckets)| {
        let mean = micros.checked_div(counts.requests)? as f64 / 1e3;
        Some(UsageLatency {
            mean,
            p50: percentile(buckets, 0.5),
            p99: percentile(buckets, 0.99),
        })
    });

    UsageTableRow {
        client: name(Dimension::Client, &row.client),
        others: row.is_others,
        route: name(Dimension::Route, &row.route),
        version: name(Dimension::Version, &row.version),
        time: by
            .iter()
            .any(|dimension| dimension.is_time())
            .then(|| row.time.map(time_text)),
        counts,
        latency_ms,
    }
}

/// The upper bound of the bucket that has this share of the requests, in milliseconds. `None`
/// beyond the last bound.
fn percentile(buckets: &[u64], share: f64) -> Option<u64> {
    let wanted = buckets.iter().map(|count| *count as f64).sum::<f64>() * share;
    let mut counted = 0.0;
    let bucket = buckets.iter().position(|count| {
        counted += *count as f64;
        counted >= wanted
    });
    REQUEST_BOUNDS.get(bucket?).map(|nanos| nanos / 1_000_000)
}

fn gap(missing: &MissingUsage, until: u64) -> UsageGap {
    let (kind, node, time) = match missing {
        MissingUsage::Expired { before } => ("expired", None, before),
        MissingUsage::Widened { since } => ("widened", None, since),
        MissingUsage::Dropped { node, before } => ("dropped", Some(&**node), before),
        MissingUsage::Unfinished { node, after } => ("unfinished", Some(&**node), after),
        MissingUsage::Unreadable { node, begins } => ("unreadable", Some(&**node), begins),
        MissingUsage::Unopened { node, .. } => ("unreadable", Some(&**node), &0),
        MissingUsage::Lost { begins } => ("lost", None, begins),
        MissingUsage::Early { begins } => ("clock", None, begins),
        MissingUsage::Doubted(Doubt {
            from,
            until,
            node,
            cause,
        }) => match cause {
            DoubtCause::Restored(made) => ("restored", Some(&**node), made),
            DoubtCause::Unheard(..) => ("unheard", Some(&**node), until),
            DoubtCause::Clock => ("clock", Some(&**node), from),
            DoubtCause::Off => ("off", Some(&**node), from),
        },
    };

    let at = time_text(*time).replace(".000", "");
    let text = match missing {
        MissingUsage::Expired { .. } => {
            format!("usage before {at} is outside the retention period")
        }
        MissingUsage::Widened { .. } => {
            format!(
                "time range extended to cover {at} to {} because finer-grained data is not \
                 retained",
                time_text(until).replace(".000", "")
            )
        }
        MissingUsage::Dropped { node, .. } => {
            format!(
                "node `{node}` deleted its usage data from before {at}: it ran out of space, or \
                 its clock was ahead"
            )
        }
        MissingUsage::Unfinished { node, .. } => {
            format!(
                "missing usage from node `{node}` after {at}: at most 6s of usage if the node was \
                 killed, or everything since then if it is running but unreachable"
            )
        }
        MissingUsage::Unreadable { node, .. } => {
            format!(
                "cannot read some or all of the usage data of node `{node}` for the day or hour \
                 starting at {at}"
            )
        }
        MissingUsage::Unopened { node, why } => {
            format!("node `{node}` cannot read its `usage` directory: {why}")
        }
        MissingUsage::Lost { .. } => {
            format!(
                "missing usage for the day or hour starting at {at}: the nodes that store it are \
                 down or lost"
            )
        }
        MissingUsage::Early { .. } => {
            format!(
                "found usage with future timestamps (from {at}); a node's clock is or was wrong"
            )
        }
        MissingUsage::Doubted(Doubt {
            from, node, cause, ..
        }) => match cause {
            DoubtCause::Restored(_) if *from == 0 => {
                format!(
                    "node `{node}` was restored from a backup taken at {at} that contains no usage \
                     data"
                )
            }
            DoubtCause::Restored(_) => {
                format!(
                    "node `{node}` was restored from a backup taken at {at}, and no member has the \
                     usage recorded after that"
                )
            }
            DoubtCause::Unheard(..) => {
                format!(
                    "usage before {at} may be incomplete: node `{node}` went down before its usage \
                     data was replicated to a new node"
                )
            }
            DoubtCause::Clock => {
                format!(
                    "usage for the day starting at {at} may be inaccurate because of clock skew \
                     between node `{node}` and another member"
                )
            }
            DoubtCause::Off => format!(
                "usage recording was disabled on node `{node}` during the day starting at {at}"
            ),
        },
    };

    UsageGap {
        kind: kind.into(),
        node: node.map(String::from),
        time: time_text(*time),
        text,
    }
}
