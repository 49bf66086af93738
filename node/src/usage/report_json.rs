//! A report of usage as JSON.

use super::{
    history::{Doubt, DoubtCause},
    query::{Column, Dimension, UsageQuery},
    report::{UsageReport, UsageRow},
    report_plan::MissingUsage,
};
use crate::telemetry::histogram::REQUEST_BOUNDS;
use serde_json::{Map, Value, json};

pub(crate) fn report_json(query: &UsageQuery, report: &UsageReport) -> Value {
    let mut shown = json!({
        "since": time_text(query.time.start),
        "until": time_text(query.time.end),
        "by": query.by.iter().map(|dimension| dimension.as_str()).collect::<Vec<_>>(),
        "has_latency": query.has_latency(),
        "items": report.rows.iter().map(|row| row_json(row, &query.by)).collect::<Vec<_>>(),
        "missing": report.missing.iter().map(|missing| missing_json(missing, query.time.end)).collect::<Vec<_>>(),
        "silent": report.silent.iter().map(|(name, why)| json!({ "name": name, "why": why.to_string() })).collect::<Vec<_>>(),
    });
    if let Some((rows, numbers)) = &report.total {
        shown["total"] = numbers_json(numbers).chain([("rows".into(), json!(rows))]).collect::<Map<_, _>>().into();
    }
    shown
}

/// `2026-11-24T06:46:01.000Z`, like all times of the admin API.
pub(crate) fn time_text(seconds: u64) -> String {
    format!("{:.3}", jiff::Timestamp::from_second(seconds as i64).unwrap_or(jiff::Timestamp::MAX))
}

pub(super) fn numbers_json(numbers: &[u64]) -> impl Iterator<Item = (String, Value)> {
    Column::ALL.into_iter().zip(numbers).map(|(column, number)| (column.as_str().into(), json!(number)))
}

fn row_json(row: &UsageRow, by: &[Dimension]) -> Value {
    let mut shown: Map<String, Value> = numbers_json(&row.numbers).collect();
    let named = |text: &str| if text.is_empty() { Value::Null } else { text.into() };
    for dimension in by {
        let (name, value) = match dimension {
            Dimension::Client => ("client", named(&row.client)),
            Dimension::Route => ("route", named(&row.route)),
            Dimension::Version => ("version", named(&row.version)),
            _ => ("time", json!(row.time.map(time_text))),
        };
        shown.insert(name.into(), value);
    }
    if row.is_others {
        shown.insert("others".into(), true.into());
    }
    if let Some((micros, buckets)) = row.latency.split_first().filter(|_| row.numbers[0] > 0) {
        let mean = (*micros / row.numbers[0]) as f64 / 1e3;
        shown.insert("latency_ms".into(), json!({ "mean": mean, "p50": percentile(buckets, 0.5), "p99": percentile(buckets, 0.99) }));
    }
    shown.into()
}

/// The upper bound of the bucket that has this share of the requests, in milliseconds. `None` beyond the last bound.
fn percentile(buckets: &[u64], share: f64) -> Option<u64> {
    let wanted = buckets.iter().map(|count| *count as f64).sum::<f64>() * share;
    let mut counted = 0.0;
    let bucket = buckets.iter().position(|count| {
        counted += *count as f64;
        counted >= wanted
    });
    REQUEST_BOUNDS.get(bucket?).map(|nanos| nanos / 1_000_000)
}

fn missing_json(missing: &MissingUsage, until: u64) -> Value {
    let (kind, node, time) = match missing {
        MissingUsage::Expired { before } => ("expired", None, before),
        MissingUsage::Widened { since } => ("widened", None, since),
        MissingUsage::Dropped { node, before } => ("dropped", Some(&**node), before),
        MissingUsage::Unfinished { node, after } => ("unfinished", Some(&**node), after),
        MissingUsage::Unreadable { node, begins } => ("unreadable", Some(&**node), begins),
        MissingUsage::Unopened { node, .. } => ("unreadable", Some(&**node), &0),
        MissingUsage::Lost { begins } => ("lost", None, begins),
        MissingUsage::Early { begins } => ("clock", None, begins),
        MissingUsage::Doubted(Doubt { from, until, node, cause }) => match cause {
            DoubtCause::Restored(made) => ("restored", Some(&**node), made),
            DoubtCause::Unheard(..) => ("unheard", Some(&**node), until),
            DoubtCause::Clock => ("clock", Some(&**node), from),
            DoubtCause::Off => ("off", Some(&**node), from),
        },
    };
    let at = time_text(*time).replace(".000", "");
    let text = match missing {
        MissingUsage::Expired { .. } => format!("the time before {at} is older than what is kept"),
        MissingUsage::Widened { .. } => {
            format!(
                "this covers {at} to {}, which is more than was asked for: finer counts are not kept",
                time_text(until).replace(".000", "")
            )
        }
        MissingUsage::Dropped { node, .. } => {
            format!("{node} has removed what it had from before {at}: it lacked room, or its clock was ahead")
        }
        MissingUsage::Unfinished { node, .. } => {
            format!("what {node} counted after {at} is missing: up to 6 s if it was killed, and all if it is cut off")
        }
        MissingUsage::Unreadable { node, .. } => {
            format!("what {node} counted in the day or hour from {at} cannot be read, or only in part")
        }
        MissingUsage::Unopened { node, why } => format!("{node} cannot read its folder `usage`: {why}"),
        MissingUsage::Lost { .. } => {
            format!("counts of the day or hour from {at} are at no member that answers: their nodes are away or lost")
        }
        MissingUsage::Early { .. } => format!("there are counts for the time from {at}, so a node's clock is or was wrong"),
        MissingUsage::Doubted(Doubt { from, node, cause, .. }) => match cause {
            DoubtCause::Restored(_) if *from == 0 => format!("{node} was restored from a backup of {at} that has no usage"),
            DoubtCause::Restored(_) => format!("{node} was restored from a backup of {at}, and no member has what was counted after that"),
            DoubtCause::Unheard(..) => format!("{node} went away before a new node had learnt from it what was counted before {at}"),
            DoubtCause::Clock => {
                format!("the clocks of {node} and another member were far apart, so the day from {at} may have wrong counts")
            }
            DoubtCause::Off => format!("usage was turned off at {node} on the day from {at}"),
        },
    };
    json!({ "kind": kind, "node": node, "time": time_text(*time), "text": text })
}
