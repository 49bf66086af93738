//! Formats tables as text. Their headings are in lower case.

use std::io::Write as _;
use tabwriter::TabWriter;

/// Aligns the columns. All rows need as many cells as the first one.
pub(super) fn aligned<R: AsRef<[String]>>(rows: &[R]) -> String {
    let mut table = TabWriter::new(Vec::new()).minwidth(0);
    for row in rows {
        writeln!(table, "{}", row.as_ref().join("\t")).expect("memory takes every write");
    }

    let table = table.into_inner().expect("memory takes every write");
    let table = String::from_utf8_lossy(&table);
    table
        .lines()
        .flat_map(|line| [line.trim_end(), "\n"])
        .collect()
}

/// Writes control characters as escapes, for text that callers or other nodes have chosen.
pub(super) fn escaped(text: &str) -> String {
    text.chars()
        .flat_map(|c| {
            if c.is_control() {
                c.escape_default().collect()
            } else {
                vec![c]
            }
        })
        .collect()
}

/// The most items that one page of the admin API has.
pub(super) const COUNT_MAX: u16 = 500;

/// Formats the note below a truncated list: that there are older `kind` than the `shown` newest,
/// and how to see them. `filters` names the command's filter options, if it has any.
pub(super) fn cut_note(kind: &str, shown: usize, filters: &str) -> String {
    let mut note = format!("showing only the latest {shown} {kind}");
    if shown < COUNT_MAX.into() {
        note += &format!("; use `-n` to show up to {COUNT_MAX}");
    }
    if !filters.is_empty() {
        note += &format!("; filter with {filters}");
    }
    note
}

pub(super) fn size(bytes: u64) -> String {
    match bytes {
        ..0x10_0000 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        0x10_0000..0x4000_0000 => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
        _ => format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
    }
}
