//! The JSON of a report as cells of a table, and as CSV.

use super::query::{Column, Dimension};
use serde_json::{Value, json};

pub(crate) fn columns(report: &Value) -> Vec<&'static str> {
    let by = Dimension::ALL.into_iter().map(Dimension::as_str).filter(|name| list(&report["by"]).contains(&json!(name)));
    let latency = ["mean_ms", "p50_ms", "p99_ms"].into_iter().filter(|_| report["has_latency"] == true);
    by.chain(Column::ALL.map(Column::as_str)).chain(latency).collect()
}

/// Names of shoal's own are in parentheses.
pub(crate) fn cell(row: &Value, column: &str) -> String {
    let time = |length: usize| row["time"].as_str().unwrap_or_default().replace('T', " ").chars().take(length).collect();
    match (column, &row[column]) {
        ("month", _) => time("2026-11".len()),
        ("day", _) => time("2026-11-24".len()),
        ("hour" | "minute", _) => time("2026-11-24 06:46".len()),
        (_, Value::String(name)) => name.clone(),
        ("client", _) if row["others"] == true => "(others)".into(),
        ("client", _) => "(anonymous)".into(),
        ("route", _) => "(no route)".into(),
        ("version", _) => String::new(),
        (_, Value::Null) => match &row["latency_ms"][column.trim_end_matches("_ms")] {
            Value::Null if row["latency_ms"].is_null() => String::new(),
            Value::Null => ">10000".into(),
            number => number.to_string(),
        },
        (_, number) => number.to_string(),
    }
}

pub(crate) fn csv_heading(columns: &[&str]) -> Vec<u8> {
    csv_lines([columns.iter().map(|name| name.to_string()).collect()])
}

pub(crate) fn csv_rows(items: &Value, columns: &[&str]) -> Vec<u8> {
    csv_lines(list(items).iter().map(|row| csv_cells(row, columns)))
}

fn csv_lines(rows: impl IntoIterator<Item = Vec<String>>) -> Vec<u8> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    rows.into_iter().for_each(|row| writer.write_record(row).expect("all rows have the same columns"));
    writer.into_inner().expect("writing to memory cannot fail")
}

fn csv_cells(row: &Value, columns: &[&str]) -> Vec<String> {
    columns.iter().map(|column| if row[*column].is_string() { as_text(cell(row, column)) } else { cell(row, column) }).collect()
}

/// An apostrophe keeps spreadsheets from taking a name for a formula, a number, a date or a truth value, and tells it from shoal's own names.
/// Some split cells at semicolons whatever the quotes say, so what follows one gets an apostrophe, too.
fn as_text(name: String) -> String {
    const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
    let lower = name.to_lowercase();
    let word = lower.trim_end_matches(|it: char| it.is_ascii_digit() || " -/.,".contains(it));
    let is_date = word.len() < lower.len() && word.len() <= "september".len() && MONTHS.iter().any(|month| word.starts_with(month));
    let is_plain = name.starts_with(char::is_alphabetic) && !is_date && !["true", "false"].contains(&&*lower);
    let name = name.replace(';', ";'");
    if is_plain { name } else { format!("'{name}") }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text_in_a_spreadsheet() {
        for name in ["acme", "Müller, \"Söhne\"", "a=1", "market", "orders-v2"] {
            assert_eq!(as_text(name.into()), name);
        }
        for name in ["=1+1", "+49", "-2", "@SUM(A1)", " =1", "＝1", "007", "1e5", "1-2", "MARCH1", "sep-2", "TRUE", "(others)", "'a"] {
            assert_eq!(as_text(name.into()), format!("'{name}"));
        }
        assert_eq!(as_text("a;=1".into()), "a;'=1");
    }
}
