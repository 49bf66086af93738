//! Reads a file of API keys to import, in any of the supported formats.

use super::{
    columns::{Column, Columns},
    key_state::KeyState,
    kong,
    row::{Cell, KeyRow, RowProblem},
    table, yaml,
};
use encoding_rs::UTF_8;
use serde_json::{Deserializer, Map, Value};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The API keys of an imported file, with its errors and warnings.
#[derive(Debug, Default)]
pub(super) struct KeyFile {
    pub(super) rows: Vec<KeyRow>,
    pub(super) problems: Vec<RowProblem>,
    pub(super) warnings: Vec<String>,
    /// Why the imported file seems to be truncated. `None` if it looks complete.
    pub(super) cut_off: Option<String>,
}

/// The length below which an API key gets a warning, because it can be guessed.
const KEY_MIN: usize = 16;

impl KeyFile {
    /// Parses a file of API keys in any supported format. `written` is the file's modification time
    /// since 1970, from which remaining lifetimes of keys count. `Err` says why no part of the file
    /// can be read.
    pub(super) fn read(
        content: &[u8],
        written: Duration,
        known: Columns<'_>,
    ) -> Result<Self, String> {
        let text = decode(content)?.replace("\r\n", "\n").replace('\r', "\n");
        let begin = text.trim_start();
        let mut file = if begin.is_empty() {
            Self::default()
        } else if begin.starts_with(['{', '[']) {
            read_json(begin, written, known)?
        } else if yaml::is_yaml(begin) && table::find_header(&text, known).is_none() {
            read_yaml(&text, written, known)?
        } else {
            table::read(&text, known)?
        };

        file.compare_rows();
        file.name_disabled_keys();

        Ok(file)
    }

    /// Records errors for API keys that occur twice in the imported file and for clients that it
    /// gives two different ids, and a warning for keys that are short enough to be guessed.
    fn compare_rows(&mut self) {
        let (mut keys, mut clients) = (
            BTreeMap::<&str, &KeyRow>::new(),
            BTreeMap::<&str, &KeyRow>::new(),
        );

        for row in &self.rows {
            let mut wrong = |why| {
                self.problems.push(RowProblem {
                    place: row.place.clone(),
                    column: None,
                    why,
                })
            };

            if let Some(first) = keys.insert(&row.sha256, row) {
                wrong(format!(
                    "duplicate key for `{}` (also in {})",
                    row.name.written, first.place
                ));
            }

            let first = *clients.entry(&row.name.hashed).or_insert(row);
            if first.client_ref != row.client_ref {
                wrong(format!(
                    "client `{}` has a different `client_ref` in {}",
                    row.name.written, first.place
                ));
            }
        }

        let mut short = self
            .rows
            .iter()
            .filter(|row| row.length.is_some_and(|length| length < KEY_MIN));

        if let Some(first) = short.next() {
            let others = match short.count() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };

            self.warnings.push(format!(
                "{}{others}: keys shorter than {KEY_MIN} characters are guessable; replace them \
                 soon",
                first.place
            ));
        }
    }

    /// Adds warnings that name the clients whose API keys are imported disabled. Records an error
    /// if no row has a known value in a column about the keys' state, because that column is
    /// probably about something else.
    fn name_disabled_keys(&mut self) {
        if let Some(first) = self.rows.first()
            && first.unclear_column.is_some()
            && self
                .rows
                .iter()
                .all(|row| row.unclear_column == first.unclear_column)
        {
            let why = "no row contains `true`, `false` or a status such as `active` or `revoked`; \
                       use one of these values, or pass `--column ignore=NAME` if it is not the \
                       key's status";
            self.problems.push(RowProblem {
                place: first.place.clone(),
                column: first.unclear_column.clone(),
                why: why.into(),
            });
        }

        let mut reasons = BTreeMap::<&str, BTreeSet<&str>>::new();
        for row in &self.rows {
            if let Some(KeyState::Restricted(why) | KeyState::ShutOff(why)) = &row.state {
                reasons.entry(why).or_default().insert(&row.name.written);
            }
        }

        self.warnings
            .extend(reasons.into_iter().map(|(why, clients)| {
                format!(
                    "importing the keys of `{}` as disabled: {why}",
                    clients.into_iter().collect::<Vec<_>>().join("`, `")
                )
            }));
    }
}

/// Decodes a file as UTF-8, or as UTF-16 if it has that byte order mark, as Excel's "Unicode text"
/// does.
fn decode(content: &[u8]) -> Result<String, String> {
    let (text, encoding, is_malformed) = UTF_8.decode(content);
    if !is_malformed {
        return Ok(text.into_owned());
    }

    let valid = text.split(char::REPLACEMENT_CHARACTER).next();
    let row = valid.unwrap_or_default().split('\n').count();
    Err(format!(
        "row {row} is not valid {}; save the file as UTF-8 (\"CSV UTF-8\" in spreadsheet programs)",
        encoding.name()
    ))
}

/// Parses API keys from one JSON document, or from several concatenated ones, as several calls of
/// `curl` write them.
fn read_json(text: &str, written: Duration, known: Columns<'_>) -> Result<KeyFile, String> {
    let documents = Deserializer::from_str(text)
        .into_iter::<Value>()
        .collect::<Result<Vec<Value>, _>>();
    let documents = documents.map_err(|error| match error.is_eof() {
        true => "file is truncated: unexpected end of JSON".to_string(),
        false => format!("invalid JSON: {error}"),
    })?;
    read_documents(documents, written, known)
}

fn read_yaml(text: &str, written: Duration, known: Columns<'_>) -> Result<KeyFile, String> {
    let mut file = read_documents(yaml::read(text)?, written, known)?;

    // YAML has no mark for its end, so only a last key that is shorter than all others shows a cut.
    let last_line = text.rsplit('\n').next().unwrap_or_default();
    if file.cut_off.is_none() && last_line.trim_start_matches([' ', '-']).starts_with("key:") {
        file.cut_off = table::find_cut(&file.rows, text.lines().count() as u64, false);
    }
    Ok(file)
}

fn read_documents(
    documents: Vec<Value>,
    written: Duration,
    known: Columns<'_>,
) -> Result<KeyFile, String> {
    if documents.iter().any(kong::is_kong) {
        return kong::read(&documents, written);
    }

    let mut keys = Vec::new();
    for document in documents {
        match document {
            Value::Array(list) => keys.extend(list),
            Value::Object(mut members) => {
                match members.remove("keys").or_else(|| members.remove("items")) {
                    Some(Value::Array(list)) => keys.extend(list),
                    _ => keys.push(Value::Object(members)),
                }
            }
            _ => return Err(EXPECTED.into()),
        }
    }

    let objects = keys.iter().filter_map(Value::as_object);
    let names: BTreeSet<_> = objects.flat_map(Map::keys).map(String::as_str).collect();
    if !names.is_empty() {
        known.check(&Vec::from_iter(names))?;
    }

    let mut file = KeyFile::default();
    for (at, key) in keys.iter().enumerate() {
        let place = format!("entry {}", at + 1);
        let Value::Object(members) = key else {
            return Err(format!("{place} is not an object; {EXPECTED}"));
        };

        match cells(&place, members, known).and_then(|cells| KeyRow::read(place, &cells)) {
            // Many programs leave out a member such as `revoked` while it is false.
            Ok(row) => file.rows.push(KeyRow {
                state: Some(row.state.unwrap_or_default()),
                ..row
            }),
            Err(problem) => file.problems.push(problem),
        }
    }

    Ok(file)
}

const EXPECTED: &str = "expected a Kong or decK export, or a list of objects with `client` and \
                        either `key` or `sha256`";

fn cells<'a>(
    place: &str,
    members: &'a Map<String, Value>,
    known: Columns<'_>,
) -> Result<Vec<Cell<'a>>, RowProblem> {
    let read = members
        .iter()
        .filter_map(|(name, value)| Some((known.get(name)?, name, value)))
        .filter(|(column, ..)| *column != Column::Ignored);
    let cell = |(column, name, value): (Column, &'a String, &Value)| {
        let text = match value {
            Value::Null => Some(String::new()),
            Value::String(text) => Some(text.trim().to_string()),
            Value::Number(number) if number.is_u64() => Some(number.to_string()),
            Value::Bool(_) | Value::Number(_) if matches!(column, Column::State(_)) => {
                Some(value.to_string())
            }
            Value::Array(list) => list
                .iter()
                .map(Value::as_str)
                .collect::<Option<Vec<&str>>>()
                .map(|words| words.join(" ")),
            _ => None,
        };

        let why = || RowProblem {
            place: place.into(),
            column: Some(name.clone()),
            why: "value must be a string".into(),
        };

        Ok(Cell {
            column,
            name,
            text: text.ok_or_else(why)?,
        })
    };

    read.map(cell).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a key file, and formats each row's position, client, `ref`, scopes and plan, and then
    /// the problems and why the file seems cut off.
    fn read(content: &[u8]) -> String {
        let file = match KeyFile::read(
            content,
            Duration::from_secs(1_800_000_000),
            Columns::default(),
        ) {
            Ok(file) => file,
            Err(why) => return why,
        };

        let words = |row: &KeyRow| {
            let scopes = row.scopes.as_ref().map(|scopes| scopes.join("+"));
            [
                Some(row.place.clone()),
                Some(row.client.clone()),
                row.client_ref.clone(),
                scopes,
                row.plan.clone().flatten(),
                row.expires.flatten().map(|expires| expires.to_string()),
            ]
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join(" ")
        };

        let problems = file.problems.iter().map(ToString::to_string);
        file.rows
            .iter()
            .map(words)
            .chain(problems)
            .chain(file.cut_off)
            .collect::<Vec<_>>()
            .join("; ")
    }

    const PLAIN: &str = "key,client,custom_id,scopes,plan\n\
                         kkkkkkkkkkkkkkkk1,acme,42,read write,gold\nkkkkkkkkkkkkkkkk2,bolt,,,\n";
    const EXPECTED: &str = "row 2 acme 42 read+write gold; row 3 bolt ";

    #[test]
    fn tables_of_databases_and_spreadsheets_are_read() {
        let utf16: Vec<u8> = [0xff, 0xfe]
            .into_iter()
            .chain(
                PLAIN
                    .replace(',', "\t")
                    .encode_utf16()
                    .flat_map(u16::to_le_bytes),
            )
            .collect();

        for content in [
            PLAIN.as_bytes().to_vec(),
            PLAIN.replace(',', ";").into(),
            PLAIN.replace(',', "\t").into(),
            PLAIN.replace(',', " , ").into(),
            PLAIN.replace('\n', "\r\n").into(),
            PLAIN.replace('\n', "\r").into(),
            PLAIN
                .replace("key,client,custom_id", "API Key,Client,Custom-ID")
                .into(),
            PLAIN.replace("read write", "\"read,write\"").into(),
            PLAIN.replace("acme", "\"acme\"").into(),
            format!("\u{feff}{PLAIN}").into(),
            format!("{PLAIN}\n\n,,,,\n").into(),
            PLAIN.trim_end().into(),
            utf16,
        ] {
            assert_eq!(
                read(&content),
                EXPECTED,
                "{}",
                String::from_utf8_lossy(&content)
            );
        }

        assert_eq!(
            read(format!("Our keys\n\n{PLAIN}").as_bytes()),
            EXPECTED.replace("row 3", "row 5").replace("row 2", "row 4")
        );
    }

    #[test]
    fn json_is_read_as_a_list_or_line_by_line() {
        let (one, two) = (
            r#"{"key":"kkkkkkkkkkkkkkkk1","client":"acme","scopes":["read","write"]}"#,
            r#"{"key":"kkkkkkkkkkkkkkkk2","client":"bolt"}"#,
        );
        for text in [
            format!("[{one},{two}]"),
            format!("{one}\n{two}\n"),
            format!("{{\"keys\":[{one},{two}]}}"),
        ] {
            assert_eq!(
                read(text.as_bytes()),
                "entry 1 acme read+write; entry 2 bolt",
                "{text}"
            );
        }
    }

    #[test]
    fn what_is_wrong_is_named_with_its_place() {
        let check = |text: &str, expected: &str| {
            assert!(
                read(text.as_bytes()).contains(expected),
                "{text}: {}",
                read(text.as_bytes())
            )
        };

        check("kkkkkkkkkkkkkkkk1,acme\n", "no header row found");
        check(
            "key,client,\nkkkkkkkkkkkkkkkk1,a,revoked\n",
            "a column without a name",
        );
        check("Name,Key\n", "but the file has `Name`, `Key`");
        check("key,client,Note,gültig\n", "unknown column `gültig`");
        check(
            r#"[{"key":"k","client":"a","until":1}]"#,
            "unknown column `until`",
        );
        check(
            "key,api_key,client\na,b,c\n",
            "column `api_key` duplicates another column",
        );
        check(
            "key,client\nkkkkkkkkkkkkkkkk1,\n",
            "row 2, column `client`: the client is missing",
        );
        check(
            "key,client\n\n\n,acme\n",
            "row 4, column `key`: the key is missing",
        );
        check(
            "key,client,expires\nkkkkkkkkkkkkkkkk1,acme,01/02/2027\n",
            "row 2, column `expires`: invalid time: expected 2027-01-31",
        );
        check(
            "key,client\nkkkkkkkkkkkkkkkk1,acme\nkkkkkkkkkkkkkkkk1,acme\n",
            "row 3: duplicate key for `acme` (also in row 2)",
        );
        check(
            "key,client,state\nkkkkkkkkkkkkkkkk1,acme,Ohio\n",
            "column `state`: no row contains `true`, `false`",
        );
        check(
            "key,client,networks\nkkkkkkkkkkkkkkkk1,acme,office\n",
            "row 2, column `networks`: expected up to 64 networks",
        );
        check(
            "key,client\nkkkkkkkkkkkkkkkk1,acme,x\n",
            "row 2: row has more fields than the 2 columns",
        );
        check(
            "key,client\nkkkkkkkkkkkkkkkk1,\"acme\nkkkkkkkkkkkkkkkk2,bolt\n",
            "row 2, column `client`: value contains a line break",
        );
        check(
            r#"[{"key":"kkkkkkkkkkkkkkkk1","client":"acme"},{"key":true,"client":"acme"}]"#,
            "entry 2, column `key`: value must be a string",
        );
        check(
            r#"[{"key":"kkkkkkkkkkkkkkkk1","client":"ac"#,
            "file is truncated",
        );
        check(
            "consumers:\n- username: a\n  custom_id: [\n",
            "invalid YAML",
        );
        check(
            "consumers:\n- username: a\n  keyauth_credentials:\n  - key: ${{ env \"DECK_KEY\" }}\n",
            "key 1 of `a`, column `key`: value is a reference",
        );
    }

    #[test]
    fn a_row_that_breaks_off_is_noticed() {
        let whole =
            "key,client\nkkkkkkkkkkkkkkkk1,acme\nkkkkkkkkkkkkkkkk2,acme\nkkkkkkkkkkkkkkkk3,acme";
        assert!(
            !read(whole.as_bytes()).contains("incomplete"),
            "many programs write no last line end"
        );

        let cut = "client,key\nacme,kkkkkkkkkkkkkkkk1\nacme,kkkkkkkkkkkkkkkk2\nacme,kkkkkkkk";
        assert!(
            read(cut.as_bytes()).ends_with("last row (row 4) is incomplete"),
            "{}",
            read(cut.as_bytes())
        );
    }
}
