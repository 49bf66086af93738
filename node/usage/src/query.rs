//! The query of a usage report, and which usage files can answer it. All times are in seconds since
//! 1970, and days are those of UTC.

use crate::{
    file_name::{DAY, HOUR, Resolution},
    messages::Scan,
    rows::{self, CLIENTS, ROUTES},
};
use jiff::{Timestamp, ToSpan as _, civil::Date, tz::TimeZone};
use std::ops::Range;
use strum::{EnumString, IntoStaticStr, VariantArray};

/// The most rows in one page of a usage report, and in a ranking of its top rows.
const ROWS_MAX: usize = 10_000;
const ROWS: usize = 500;

#[derive(
    Clone, Copy, PartialEq, Eq, Debug, EnumString, IntoStaticStr, VariantArray, strum::VariantNames,
)]
#[strum(serialize_all = "snake_case")]
pub enum Dimension {
    Client,
    Route,
    Version,
    Minute,
    Hour,
    Day,
    Month,
}

/// The numeric columns of a usage row, in their order.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, EnumString, IntoStaticStr, VariantArray, strum::VariantNames,
)]
#[strum(serialize_all = "snake_case")]
pub enum Column {
    Requests,
    Refused,
    Errors,
    BytesIn,
    BytesOut,
    Cost,
}

/// The parameters of a usage report, as an operator writes them.
#[derive(Clone, Debug, Default)]
pub struct QueryParameters {
    pub client: Option<String>,
    pub route: Option<String>,
    pub by: Option<String>,
    pub since: Option<String>,
    pub until: Option<String>,
    pub month: Option<String>,
    pub top: Option<String>,
    pub order: Option<String>,
    pub limit: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UsageQuery {
    pub client: Option<String>,
    pub route: Option<String>,
    pub by: Vec<Dimension>,
    pub(super) resolution: Resolution,
    /// The time span of the usage report, in whole minutes, hours or days, depending on its
    /// resolution.
    pub time: Range<u64>,
    /// Set if the query asks for usage before this time, which is no longer kept.
    pub(super) expired_before: Option<u64>,
    /// Whether the usage report's time span (`time`) is wider than the span between the two dates
    /// or times that the query asked for.
    pub(super) is_widened: bool,
    /// The column by which the top rows are chosen, if the usage report is a ranking instead of a
    /// page.
    pub(crate) ranked_by: Option<Column>,
    pub(super) rows: usize,
    /// The key of the last row on the previous page of the usage report.
    pub after: Vec<u8>,
    /// Whether the usage report may omit what was counted in the last seconds.
    pub(super) may_lag: bool,
}

impl Dimension {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    pub fn is_time(self) -> bool {
        self as u8 >= Self::Minute as u8
    }

    pub(super) fn is_in(self, bits: u32) -> bool {
        bits & 1 << self as u32 != 0
    }
}

impl Column {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl UsageQuery {
    /// Checks the parameters of a usage report. `Err` says what is wrong, and what would be right.
    pub fn new(written: &QueryParameters, now: u64) -> Result<Self, String> {
        let default = if written.client.is_some() {
            "route"
        } else {
            "client"
        };

        let by = dimensions(written.by.as_deref().unwrap_or(default))?;
        let has_clients = written.client.is_some() || by.contains(&Dimension::Client);
        if has_clients && by.contains(&Dimension::Minute) {
            return Err(
                "per-minute usage is not recorded per client; group by `hour`, or do not filter or \
                 group by client"
                    .into(),
            );
        }

        let asked = asked_time(written, &by, now)?;
        let fits = |resolution: Resolution| asked.start >= resolution.kept_since(now);
        let is_whole_days = asked.start % DAY == 0 && (asked.end % DAY == 0 || asked.end > now);
        let resolution = match () {
            () if by.contains(&Dimension::Minute) => Resolution::Minute,
            () if by.contains(&Dimension::Hour) => Resolution::Hour,
            () if is_whole_days => Resolution::Day,
            () if !has_clients && fits(Resolution::Minute) => Resolution::Minute,
            () if fits(Resolution::Hour) => Resolution::Hour,
            () => Resolution::Day,
        };

        let (step, kept_since) = (resolution.step(), resolution.kept_since(now));
        let is_between_steps = |text: &Option<String>, time: u64| {
            text.as_ref()
                .is_some_and(|text| config::parse_duration(text).is_err())
                && !time.is_multiple_of(step)
                && time < now
        };

        let ranked_by = ranking(written)?;
        Ok(Self {
            client: written
                .client
                .as_deref()
                .map(|name| rows::stored_name(name).into()),
            route: written
                .route
                .as_deref()
                .map(|name| rows::stored_name(name).into()),
            by,
            resolution,
            time: (asked.start - asked.start % step).max(kept_since)
                ..asked.end.next_multiple_of(step).max(kept_since),
            expired_before: (!fits(resolution)).then_some(kept_since),
            is_widened: is_between_steps(&written.since, asked.start)
                || is_between_steps(&written.until, asked.end),
            ranked_by,
            rows: if ranked_by.is_some() {
                count("top", &written.top)?
            } else {
                count("limit", &written.limit)?
            },
            after: Vec::new(),
            may_lag: false,
        })
    }

    /// Whether the usage report's rows have latencies, which are counted by route and not by
    /// client.
    pub(crate) fn has_latency(&self) -> bool {
        self.client.is_none() && !self.by.contains(&Dimension::Client)
    }

    /// Returns the request that asks a member to add up usage files for this query, with its list
    /// of files still empty.
    pub(super) fn scan(&self) -> Scan {
        Scan {
            files: Vec::new(),
            table: if self.has_latency() { ROUTES } else { CLIENTS }.into(),
            client: self.client.clone(),
            route: self.route.clone(),
            by: self.by.iter().map(|dimension| 1 << *dimension as u32).sum(),
            from: self.time.start,
            until: self.time.end,
            after: self.after.clone(),
            groups_max: self.rows as u32,
        }
    }
}

/// Parses the `by` parameter. Returns the dimensions in the order of their declaration, which is
/// that of the rows.
fn dimensions(text: &str) -> Result<Vec<Dimension>, String> {
    let words: Vec<String> = text
        .split(',')
        .map(|word| word.trim().to_ascii_lowercase())
        .filter(|word| word != "none")
        .collect();
    if let Some(word) = words.iter().find(|word| word.parse::<Dimension>().is_err()) {
        let known = <Dimension as strum::VariantNames>::VARIANTS.join(", ");
        return Err(format!(
            "invalid `by` value `{}`: expected `none`, or one or more of {known}",
            word.chars().take(40).collect::<String>()
        ));
    }

    let by: Vec<_> = Dimension::VARIANTS
        .iter()
        .copied()
        .filter(|known| words.iter().any(|word| word == known.as_str()))
        .collect();
    if by.iter().filter(|dimension| dimension.is_time()).count() > 1 {
        return Err("`by` must include at most one of `minute`, `hour`, `day` and `month`".into());
    }

    Ok(by)
}

fn asked_time(written: &QueryParameters, by: &[Dimension], now: u64) -> Result<Range<u64>, String> {
    if let Some(month) = &written.month {
        if written.since.is_some() || written.until.is_some() {
            return Err("`month` cannot be combined with `since` or `until`".into());
        }

        let inside = match &**month {
            "this" => Some(now),
            "last" => Some(month_of(now).start.saturating_sub(1)),
            _ => format!("{month}-01").parse().ok().and_then(seconds_of_date),
        };

        return inside
            .map(month_of)
            .ok_or_else(|| "`month` must be `this`, `last`, or a month such as 2026-11".into());
    }

    let time = |name: &str, text: &Option<String>| {
        let wrong = || {
            format!(
                "`{name}` must be a duration (7d), a date (2026-11-24) or a timestamp \
                 (2026-11-24T06:00:00Z)"
            )
        };

        text.as_deref()
            .map(|text| parse_time(text, now).ok_or_else(wrong))
            .transpose()
    };

    let end = time("until", &written.until)?.unwrap_or(now + 1);
    let start = time("since", &written.since)?.unwrap_or_else(|| match () {
        () if by.contains(&Dimension::Minute) => end.saturating_sub(HOUR),
        () if by.contains(&Dimension::Hour) => end.saturating_sub(DAY),
        () if by.contains(&Dimension::Month) => Resolution::Day.kept_since(now),
        () => month_of(end.saturating_sub(1)).start,
    });

    if start < end {
        Ok(start..end)
    } else {
        Err("`since` must be earlier than `until` (default: now)".into())
    }
}

fn parse_time(text: &str, now: u64) -> Option<u64> {
    if let Ok(ago) = config::parse_duration(text) {
        return Some(now.saturating_sub(ago.as_secs()));
    }

    match text.parse::<Timestamp>() {
        Ok(time) => u64::try_from(time.as_second()).ok(),
        // A date would also be read from a time without its offset.
        Err(_) if text.len() == "2026-11-24".len() => seconds_of_date(text.parse().ok()?),
        Err(_) => None,
    }
}

fn seconds_of_date(date: Date) -> Option<u64> {
    u64::try_from(
        date.to_zoned_datetime(TimeZone::UTC)
            .ok()?
            .timestamp()
            .as_second(),
    )
    .ok()
}

pub(super) fn month_of(time: u64) -> Range<u64> {
    let first = Timestamp::from_second(time as i64)
        .unwrap_or_default()
        .to_zoned_datetime(TimeZone::UTC)
        .date()
        .first_of_month();
    let start = seconds_of_date(first).unwrap_or_default();
    start..seconds_of_date(first.saturating_add(1.month())).unwrap_or(start)
}

fn ranking(written: &QueryParameters) -> Result<Option<Column>, String> {
    match (&written.top, written.order.as_deref()) {
        (Some(_), _) if written.limit.is_some() => {
            Err("`top` cannot be combined with `limit`".into())
        }
        (Some(_), order) => {
            let column = order.unwrap_or("requests").parse();
            column.map(Some).map_err(|_| {
                format!(
                    "`order` must be one of {}",
                    <Column as strum::VariantNames>::VARIANTS.join(", ")
                )
            })
        }
        (None, Some(_)) => {
            Err("`order` requires `top`; paginated results are always sorted by name".into())
        }
        (None, None) => Ok(None),
    }
}

fn count(name: &str, text: &Option<String>) -> Result<usize, String> {
    let count = text
        .as_ref()
        .map_or(Some(ROWS), |text| text.parse().ok())
        .filter(|count| (1..=ROWS_MAX).contains(count));
    count.ok_or_else(|| format!("`{name}` must be an integer from 1 to {ROWS_MAX}"))
}
