//! The usage report that a caller can request for its own client. Each report makes work for all
//! cluster members, so reports are built one at a time and cached.

use crate::{
    Usage, lock,
    query::{QueryParameters, UsageQuery},
    report_json::{named_counts, time_text},
};
use api::usage::UsageCounts;
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::timeout;

const FRESH: Duration = Duration::from_secs(60);

/// The most usage pages that are cached, of up to 6 KiB each.
const KEPT_MAX: usize = 1_024;

/// How long a caller waits for its usage page to be started. The pages are made one at a time.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);

/// The cached responses of `/ratelimit/usage`, by client and the beginning of the month.
type KeptPages = HashMap<(Arc<str>, u64), (Instant, Bytes)>;

#[derive(Default)]
pub(super) struct CallerPages {
    kept: Mutex<KeptPages>,
    turn: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallerPageError {
    Month,
    Busy,
}

#[derive(Serialize)]
struct CallerDay {
    day: Option<String>,
    #[serde(flatten)]
    counts: UsageCounts,
}

impl Usage {
    pub async fn caller_page(
        self: &Arc<Self>,
        client: &Arc<str>,
        month: &str,
    ) -> Result<Bytes, CallerPageError> {
        let (by, month) = (Some("day".into()), Some(month.into()));
        let written = QueryParameters {
            client: Some(client.to_string()),
            by,
            month,
            ..QueryParameters::default()
        };
        let query = UsageQuery {
            may_lag: true,
            ..UsageQuery::new(&written, self.now()).map_err(|_| CallerPageError::Month)?
        };

        let (pages, key, now) = (
            &self.caller_pages,
            (client.clone(), query.time.start),
            self.environment.world.now(),
        );
        let is_fresh = |made: &Instant| now.saturating_duration_since(*made) < FRESH;
        let kept = || {
            lock(&pages.kept)
                .get(&key)
                .filter(|(made, _)| is_fresh(made))
                .map(|(_, page)| page.clone())
        };

        if let Some(page) = kept() {
            return Ok(page);
        }

        let _turn = timeout(TURN_TIMEOUT, pages.turn.lock())
            .await
            .map_err(|_| CallerPageError::Busy)?;
        if let Some(page) = kept() {
            return Ok(page);
        }

        let report = self.report(&query).await;
        let total = std::array::from_fn(|column| {
            report
                .rows
                .iter()
                .fold(0_u64, |sum, row| sum.saturating_add(row.numbers[column]))
        });

        let days = report.rows.iter().map(|row| {
            let day = row.time.map(|time| {
                time_text(time)
                    .chars()
                    .take("2026-11-24".len())
                    .collect::<String>()
            });
            CallerDay {
                day,
                counts: named_counts(row.numbers),
            }
        });

        let page = json!({
            "client": client,
            "since": time_text(query.time.start),
            "until": time_text(query.time.end),
            "complete": report.missing.is_empty() && report.silent.is_empty(),
            "total": named_counts(total),
            "days": days.collect::<Vec<_>>(),
        });

        let (page, mut kept) = (Bytes::from(format!("{page:#}\n")), lock(&pages.kept));
        if kept.len() >= KEPT_MAX {
            kept.retain(|_, (made, _)| is_fresh(made));
        }
        if kept.len() < KEPT_MAX {
            kept.insert(key, (now, page.clone()));
        }

        Ok(page)
    }
}
