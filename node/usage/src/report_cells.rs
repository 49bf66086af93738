//! Formats a usage report as the cells of a table, and as CSV.

use crate::query::{Column, Dimension};
use api::usage::{UsageCounts, UsageLatency, UsageTable, UsageTableRow};
use strum::VariantArray;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TableColumn {
    By(Dimension),
    Count(Column),
    MeanLatency,
    P50Latency,
    P99Latency,
}

pub fn columns(report: &UsageTable) -> Vec<TableColumn> {
    let by = Dimension::VARIANTS
        .iter()
        .copied()
        .filter(|dimension| report.by.iter().any(|name| name == dimension.as_str()));
    let mut columns: Vec<_> = by
        .map(TableColumn::By)
        .chain(Column::VARIANTS.iter().copied().map(TableColumn::Count))
        .collect();

    if report.has_latency {
        columns.extend([
            TableColumn::MeanLatency,
            TableColumn::P50Latency,
            TableColumn::P99Latency,
        ]);
    }

    columns
}

impl TableColumn {
    pub fn heading(self) -> &'static str {
        match self {
            Self::By(dimension) => dimension.as_str(),
            Self::Count(column) => column.as_str(),
            Self::MeanLatency => "mean_ms",
            Self::P50Latency => "p50_ms",
            Self::P99Latency => "p99_ms",
        }
    }

    /// Returns the text of this column for a row of a usage report. Placeholder names that shoal
    /// makes up are in parentheses.
    pub fn cell(self, row: &UsageTableRow) -> String {
        if let Some(name) = self.name(row) {
            return name.to_string();
        }

        let time = |length: usize| {
            row.time
                .clone()
                .flatten()
                .unwrap_or_default()
                .replace('T', " ")
                .chars()
                .take(length)
                .collect()
        };

        let latency = |text: fn(&UsageLatency) -> String| {
            row.latency_ms.as_ref().map(text).unwrap_or_default()
        };

        match self {
            Self::By(Dimension::Month) => time("2026-11".len()),
            Self::By(Dimension::Day) => time("2026-11-24".len()),
            Self::By(Dimension::Hour | Dimension::Minute) => time("2026-11-24 06:46".len()),
            Self::By(Dimension::Client) if row.others => "(others)".into(),
            Self::By(Dimension::Client) => "(anonymous)".into(),
            Self::By(Dimension::Route) => "(no route)".into(),
            Self::By(Dimension::Version) => String::new(),
            Self::Count(column) => count(&row.counts, column).to_string(),
            // A whole number keeps its `.0`, as in JSON.
            Self::MeanLatency => latency(|latency| format!("{:?}", latency.mean)),
            Self::P50Latency => latency(|latency| percentile_text(latency.p50)),
            Self::P99Latency => latency(|latency| percentile_text(latency.p99)),
        }
    }

    /// Returns the client, route or API version that this column shows for a row of a usage report.
    /// `None` for other columns, or if the row has no such name.
    fn name(self, row: &UsageTableRow) -> Option<&str> {
        let name = match self {
            Self::By(Dimension::Client) => &row.client,
            Self::By(Dimension::Route) => &row.route,
            Self::By(Dimension::Version) => &row.version,
            _ => return None,
        };

        name.as_ref()?.as_deref()
    }
}

pub fn count(counts: &UsageCounts, column: Column) -> u64 {
    match column {
        Column::Requests => counts.requests,
        Column::Refused => counts.refused,
        Column::Errors => counts.errors,
        Column::BytesIn => counts.bytes_in,
        Column::BytesOut => counts.bytes_out,
        Column::Cost => counts.cost,
    }
}

fn percentile_text(bound: Option<u64>) -> String {
    bound.map_or_else(|| ">10000".into(), |bound| bound.to_string())
}

pub fn csv_heading(columns: &[TableColumn]) -> Vec<u8> {
    csv_lines([columns
        .iter()
        .map(|column| column.heading().to_string())
        .collect()])
}

pub fn csv_rows(items: &[UsageTableRow], columns: &[TableColumn]) -> Vec<u8> {
    csv_lines(items.iter().map(|row| csv_cells(row, columns)))
}

fn csv_lines(rows: impl IntoIterator<Item = Vec<String>>) -> Vec<u8> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for row in rows {
        writer
            .write_record(row)
            .expect("all rows have the same columns");
    }

    writer.into_inner().expect("writing to memory cannot fail")
}

fn csv_cells(row: &UsageTableRow, columns: &[TableColumn]) -> Vec<String> {
    columns
        .iter()
        .map(|column| {
            column
                .name(row)
                .map_or_else(|| column.cell(row), |name| as_text(name.into()))
        })
        .collect()
}

/// Escapes a name for CSV. A formula begins with neither a letter nor a digit, and nor do shoal's
/// placeholder names, so any such name gets a leading apostrophe. Some spreadsheets split even
/// quoted cells at semicolons, so an apostrophe is also put after each semicolon.
fn as_text(name: String) -> String {
    let is_plain = name.starts_with(char::is_alphanumeric);
    let name = name.replace(';', ";'");
    if is_plain { name } else { format!("'{name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text_in_a_spreadsheet() {
        for name in ["acme", "Müller, \"Söhne\"", "a=1", "MARCH1", "007"] {
            assert_eq!(as_text(name.into()), name);
        }

        for name in [
            "=1+1", "+49", "-2", "@SUM(A1)", " =1", "＝1", "(others)", "'a",
        ] {
            assert_eq!(as_text(name.into()), format!("'{name}"));
        }

        assert_eq!(as_text("a;=1".into()), "a;'=1");
    }
}
