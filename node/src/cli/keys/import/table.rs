//! Reads API keys from a table, such as a CSV export of a database or spreadsheet. The table may
//! use any common separator, and may have a title above its header row.

use super::{
    cell_text,
    columns::{Column, Columns},
    key_file::KeyFile,
    row::{Cell, KeyRow, RowProblem},
};
use std::collections::BTreeSet;

const SEPARATORS: [u8; 4] = *b",;\t|";

/// How many rows at the top of a table are searched for the names of the columns.
const TITLE_ROWS_MAX: usize = 20;

/// A row, with its number as spreadsheets and editors show it.
type NumberedRow = (u64, Vec<String>);

/// Parses a table of API keys, such as a CSV file, whose line ends are `\n`. `Err` says what is
/// missing if it has no columns for keys and clients.
pub(super) fn read(text: &str, known: Columns<'_>) -> Result<KeyFile, String> {
    // Such a row is no row of data, so an error may quote it.
    let is_key = |name: &String| matches!(known.get(name), Some(Column::Key | Column::Sha256));
    let names_key = |row: &[String]| row.iter().any(is_key);

    let (separator, (header, names)) = find_header(text, known)
        .or_else(|| find_row(text, names_key))
        .ok_or(
            "no header row found; the first row must include `client` and either `key` or \
             `sha256`, or the names that `--column` gives them",
        )?;
    known.check(&Vec::from_iter(names.iter().map(String::as_str)))?;

    let column_of = |name: &String| known.get(name).filter(|it| *it != Column::Ignored);
    let columns: Vec<Option<Column>> = names.iter().map(column_of).collect();
    let mut file = KeyFile::default();
    for (at, name) in names.iter().enumerate() {
        match columns[at] {
            None | Some(Column::State(_)) => {}
            Some(column) if columns[..at].contains(&Some(column)) => {
                return Err(format!(
                    "column `{name}` duplicates another column; remove one of them"
                ));
            }
            Some(_) => {}
        }
    }

    let mut last = None;
    let unended_line = (!text.ends_with('\n')).then(|| text.lines().count() as u64);
    for (number, row) in rows(text, separator)
        .filter(|(number, row)| *number > header && row.iter().any(|field| !field.is_empty()))
    {
        let has_name_for_key = columns.iter().zip(&row).any(|(column, text)| {
            matches!(column, Some(Column::Key | Column::Sha256)) && known.get(text).is_some()
        });
        if has_name_for_key && is_header(&row, known) {
            // Exports that were joined repeat the names of their columns.
            if row.iter().map(column_of).eq(columns.iter().copied()) {
                continue;
            }
            return Err(format!(
                "header in row {number} differs from the header in row {header}; import each table \
                 separately"
            ));
        }

        let cell = |at: usize| {
            Some(Cell {
                column: columns[at]?,
                name: &names[at],
                text: row.get(at).cloned().unwrap_or_default(),
            })
        };

        let cells: Vec<Cell<'_>> = (0..names.len()).filter_map(cell).collect();
        last = Some((number, row.len()));
        match KeyRow::read(format!("row {number}"), &cells) {
            Ok(key) => file.rows.push(key),
            Err(problem) => file.problems.push(problem),
        }

        let mut fields = names.iter().zip(&row);
        if fields.any(|(name, field)| known.get(name).is_none() && !field.is_empty()) {
            file.problems.push(RowProblem {
                place: format!("row {number}"),
                column: None,
                why: "a column without a name has a value, which may restrict the key; name the \
                      column, or pass `--column ignore=`"
                    .into(),
            });
        }

        // A last row without its line end is reported as the end of a truncated file.
        let lacking =
            (row.len()..names.len()).find(|at| columns[*at].is_some_and(Column::restricts));
        if let Some(at) = lacking
            && unended_line != Some(number)
        {
            file.problems.push(RowProblem {
                place: format!("row {number}"),
                column: Some(names[at].clone()),
                why: "row ends before this column; add trailing separators for empty values".into(),
            });
        }

        if row.iter().skip(names.len()).any(|field| !field.is_empty()) {
            let why = format!(
                "row has more fields than the {} columns in the header; quote values that contain \
                 the separator",
                names.len()
            );
            file.problems.push(RowProblem {
                place: format!("row {number}"),
                column: None,
                why,
            });
        }
    }

    file.cut_off = last
        .filter(|_| !text.ends_with('\n'))
        .and_then(|(number, fields)| find_cut(&file.rows, number, fields < names.len()));

    Ok(file)
}

/// Finds the header row of an imported table, and returns the table's field separator together with
/// that row.
pub(super) fn find_header(text: &str, known: Columns<'_>) -> Option<(u8, NumberedRow)> {
    find_row(text, |row| is_header(row, known))
}

fn find_row(text: &str, is_wanted: impl Fn(&[String]) -> bool) -> Option<(u8, NumberedRow)> {
    SEPARATORS.into_iter().find_map(|separator| {
        let mut first = rows(text, separator).take(TITLE_ROWS_MAX);
        Some((separator, first.find(|(_, row)| is_wanted(row))?))
    })
}

fn is_header(row: &[String], known: Columns<'_>) -> bool {
    known.are_complete(row.iter().map(String::as_str))
}

fn rows(text: &str, separator: u8) -> impl Iterator<Item = NumberedRow> {
    let mut builder = csv::ReaderBuilder::new();
    let reader = builder
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes());

    // Text that is UTF-8 has no other errors.
    reader
        .into_records()
        .map_while(Result::ok)
        .map(move |record| {
            let (line, byte) = record.position().map_or((0, 0), |position| {
                (position.line(), position.byte() as usize)
            });

            // The position is that of the empty lines before the row.
            let empty = text
                .as_bytes()
                .iter()
                .skip(byte)
                .take_while(|byte| **byte == b'\n')
                .count() as u64;
            (
                line + empty,
                record
                    .iter()
                    .map(|field| cell_text::plain(field).to_string())
                    .collect(),
            )
        })
}

/// Returns a message if an imported table without a final newline is truncated. Many programs write
/// no final newline, so the last row also has to look incomplete.
pub(super) fn find_cut(rows: &[KeyRow], number: u64, is_short: bool) -> Option<String> {
    let (last, others) = rows.split_last()?;
    let lengths: BTreeSet<Option<usize>> = others.iter().map(|row| row.length).collect();
    let is_shorter = others.len() > 1
        && lengths.len() == 1
        && lengths.first().is_some_and(|usual| last.length < *usual);
    (is_short || is_shorter).then(|| format!("last row (row {number}) is incomplete"))
}
