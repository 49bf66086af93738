//! One row of an imported API key file: which values its columns may have.

use super::{cell_text, client_names::SourceName, columns::Column, key_state::KeyState};
use api::clients::import::KeyToImport;
use aws_lc_rs::digest;
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use config::{
    networks::{self, NETWORKS_MAX},
    null_words,
};
use ipnet::IpNet;
use jiff::{
    Timestamp,
    civil::{Date, DateTime},
    tz::TimeZone,
};
use std::fmt;

/// The longest API key that can be imported, in bytes. Callers send it in a header.
const KEY_MAX: usize = 1_024;

/// One value in a row of an imported API key file, with its column's name as the file spells it.
pub(super) struct Cell<'a> {
    pub(super) column: Column,
    pub(super) name: &'a str,
    pub(super) text: String,
}

impl Cell<'_> {
    /// Returns the cell with the value that its text stands for, so that `NULL` is an empty cell.
    /// Columns about the key's state have words of their own.
    fn cleaned(&self) -> Self {
        let text = cell_text::plain(&self.text);
        let is_empty = null_words::is_null(text) && !matches!(self.column, Column::State(_));
        Self {
            text: if is_empty {
                String::new()
            } else {
                text.to_string()
            },
            ..*self
        }
    }

    /// Whether both cells set the same thing to different values. A client may have several names.
    fn contradicts(&self, other: &Self) -> bool {
        self.column == other.column
            && !matches!(self.column, Column::Client | Column::ClientRef)
            && !self.text.is_empty()
            && !other.text.is_empty()
            && self.text != other.text
    }

    /// Returns what is wrong with the cell, whatever its column. `before` has the cells to its left.
    fn fault(&self, before: &[Self]) -> Option<&'static str> {
        // A value with a line end has probably swallowed the next rows, keys included.
        let is_control =
            |letter: char| letter.is_control() && (letter, self.column) != ('\t', Column::Scopes);
        if self.text.chars().any(is_control) {
            return Some(
                "value contains a line break or other control character; check for an unclosed \
                 quote",
            );
        }

        if matches!(self.column, Column::State(_)) {
            None
        } else if null_words::is_formula_error(&self.text) {
            Some("cell contains a spreadsheet formula error; fix it and export the file again")
        } else if before.iter().any(|other| self.contradicts(other)) {
            Some("value conflicts with another column for the same field; remove one of the two")
        } else {
            None
        }
    }

    /// Returns whether this cell says that the imported API key is enabled, or `None` if its column
    /// is not about that. The reason in the result does not quote the cell, which in a damaged row
    /// may contain a key.
    fn state(&self) -> Option<KeyState> {
        let (Column::State(column), name) = (self.column, self.name) else {
            return None;
        };

        Some(match column.works(&self.text) {
            Some(true) => KeyState::Enabled,
            Some(false) => KeyState::ShutOff(format!("marked as disabled by `{name}`")),
            None => KeyState::Restricted(format!(
                "invalid value for `{name}`: expected `true`, `false`, or a status such as \
                 `active` or `revoked`"
            )),
        })
    }
}

/// A key to import. It has only the key's hash, so that nothing that is printed or sent can contain
/// the key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct KeyRow {
    /// Where the row is in the file, such as `row 7`.
    pub(super) place: String,
    pub(super) sha256: String,
    /// The length of the API key. `None` if the imported file has only the key's hash.
    pub(super) length: Option<usize>,
    pub(super) client: String,
    /// The name of the API key's owner as the imported file has it.
    pub(super) name: SourceName,
    pub(super) client_ref: Option<String>,
    /// The key's scopes. This and the next four fields are `None` if the file does not mention
    /// them.
    pub(super) scopes: Option<Vec<String>>,
    pub(super) plan: Option<Option<String>>,
    /// When the key expires, in milliseconds since 1970.
    pub(super) expires: Option<Option<u64>>,
    /// The networks from which the key may be used. An empty list allows all.
    pub(super) networks: Option<Vec<IpNet>>,
    pub(super) state: Option<KeyState>,
    /// The name of a column that should say whether the API key is enabled, but whose value in this
    /// row is not understood.
    pub(super) unclear_column: Option<String>,
}

/// What is wrong with a row of an imported API key file, and where.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RowProblem {
    pub(super) place: String,
    pub(super) column: Option<String>,
    pub(super) why: String,
}

impl fmt::Display for RowProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.place)?;
        self.column
            .as_ref()
            .map_or(Ok(()), |column| write!(f, ", column `{column}`"))?;
        write!(f, ": {}", self.why)
    }
}

impl KeyRow {
    pub(super) fn read(place: String, cells: &[Cell<'_>]) -> Result<Self, RowProblem> {
        let problem = |column: Option<&str>, why: &str| RowProblem {
            place: place.clone(),
            column: column.map(String::from),
            why: why.into(),
        };

        let cells: Vec<Cell<'_>> = cells.iter().map(Cell::cleaned).collect();
        let filled = |column: Column| {
            cells
                .iter()
                .find(|cell| cell.column == column && !cell.text.is_empty())
        };
        let find = |column: Column| {
            filled(column).or_else(|| cells.iter().find(|cell| cell.column == column))
        };

        for (at, cell) in cells.iter().enumerate() {
            if let Some(why) = cell.fault(&cells[..at]) {
                return Err(problem(Some(cell.name), why));
            }
        }

        let (sha256, length) = match (filled(Column::Key), filled(Column::Sha256)) {
            (Some(key), _) => {
                let text = &key.text;
                check_key(text).map_err(|why| problem(Some(key.name), why))?;
                (
                    hex::encode(digest::digest(&digest::SHA256, text.as_bytes())),
                    Some(text.len()),
                )
            }
            (None, Some(hash)) => (
                read_sha256(&hash.text).ok_or_else(|| {
                    problem(
                        Some(hash.name),
                        "invalid SHA-256 hash: expected 64 hexadecimal digits or 43 base64 \
                         characters",
                    )
                })?,
                None,
            ),
            (None, None) => {
                let names = find(Column::Key)
                    .or(find(Column::Sha256))
                    .map(|cell| cell.name);
                return Err(problem(names, "the key is missing"));
            }
        };

        let client = filled(Column::Client).ok_or_else(|| {
            problem(
                find(Column::Client).map(|cell| cell.name),
                "the client is missing",
            )
        })?;

        let client_ref = filled(Column::ClientRef);
        if let Some(cell) = client_ref.filter(|cell| is_rounded(&cell.text)) {
            return Err(problem(Some(cell.name), ROUNDED));
        }

        let expires = find(Column::Expires).map(|cell| match &*cell.text {
            "" | "infinity" => Ok(None),
            text => read_time(text).map(Some).ok_or_else(|| {
                problem(
                    Some(cell.name),
                    "invalid time: expected 2027-01-31 (end of that day in UTC) or \
                     2027-01-31T12:00:00Z",
                )
            }),
        });

        let entries = |cell: &Cell<'_>| {
            cell_text::entries(&cell.text).ok_or_else(|| problem(Some(cell.name), NO_ENTRIES))
        };

        let networks = find(Column::Networks).map(|cell| {
            let words = entries(cell)?;
            let networks = networks::parse(
                words
                    .iter()
                    .map(String::as_str)
                    .filter(|word| !matches!(*word, "*" | "any")),
            );

            let why =
                format!("expected up to {NETWORKS_MAX} networks, such as 10.0.0.0/8 or 192.0.2.7");
            networks
                .filter(|networks| networks.len() <= NETWORKS_MAX)
                .ok_or_else(|| problem(Some(cell.name), &why))
        });

        let states = || {
            cells
                .iter()
                .filter_map(|cell| Some((cell.state()?, cell.name)))
        };

        let name = SourceName::from_name(&client.text);
        Ok(Self {
            sha256,
            length,
            client: name.preferred(),
            name,
            networks: networks.transpose()?,
            state: states().map(|(state, _)| state).max(),
            unclear_column: states()
                .find(|(state, _)| matches!(state, KeyState::Restricted(_)))
                .map(|(_, name)| name.into()),
            client_ref: client_ref.map(|cell| cell.text.clone()),
            scopes: find(Column::Scopes).map(entries).transpose()?,
            plan: find(Column::Plan)
                .map(|cell| Some(cell.text.clone()).filter(|plan| !plan.is_empty())),
            expires: expires.transpose()?,
            place,
        })
    }

    /// Converts this row of an imported file to the API key entry that is sent to the admin API.
    pub(super) fn key_to_import(&self) -> KeyToImport {
        KeyToImport {
            sha256: self.sha256.clone(),
            client: self.client.clone(),
            client_ref: self.client_ref.clone(),
            client_note: (self.client != self.name.written).then(|| self.name.written.clone()),
            scopes: self.scopes.clone().map(Some),
            plan: self.plan.clone(),
            expires: self.expires,
            networks: self
                .networks
                .as_ref()
                .map(|networks| networks.iter().map(IpNet::to_string).collect()),
            disabled: self.state.as_ref().map(|state| *state != KeyState::Enabled),
            restriction: match &self.state {
                Some(KeyState::Restricted(why)) => Some(why.clone()),
                _ => None,
            },
        }
    }
}

const NO_ENTRIES: &str = "list contains only separators; add entries or leave the cell empty";

const ROUNDED: &str =
    "number was rounded by a spreadsheet; format the column as text and export the file again";

/// Whether a key is really a template's variable: `$NAME`, `${NAME}` or `{{ name }}`.
fn is_variable(key: &str) -> bool {
    let is_name = |name: &str| {
        name.starts_with(|c: char| !c.is_ascii_digit())
            && name
                .bytes()
                .all(|b| matches!(b, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
    };

    key.strip_prefix('$').is_some_and(is_name)
        || (key.starts_with("${") || key.starts_with("{{")) && key.ends_with('}')
}

fn check_key(key: &str) -> Result<(), &'static str> {
    if key.len() > KEY_MAX {
        return Err("key is longer than 1024 bytes");
    }

    // Anybody could guess such a key.
    if key.contains("${{") || key.starts_with("{vault://") || is_variable(key) {
        return Err(
            "value is a reference to a key stored elsewhere; use the key itself (with decK, run \
             `deck file render --populate-env-vars`)",
        );
    }

    if is_rounded(key) {
        Err(ROUNDED)
    } else {
        Ok(())
    }
}

/// Whether a value is a number that a spreadsheet has rounded, such as `1.23457E+21`.
fn is_rounded(text: &str) -> bool {
    text.split_once("E+").is_some_and(|(number, power)| {
        let digits =
            |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        digits(power) && digits(&number.replacen([',', '.'], "", 1)) && number.len() < text.len()
    })
}

/// Reads a SHA-256 hash in hexadecimal or Base64, and returns it in lower-case hexadecimal.
fn read_sha256(text: &str) -> Option<String> {
    if text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Some(text.to_ascii_lowercase());
    }

    BASE64
        .decode(text.trim_end_matches('='))
        .ok()
        .filter(|bytes| bytes.len() == 32)
        .map(hex::encode)
}

/// Reads a time into milliseconds since 1970. A day counts to its end, and a time without an offset
/// is in UTC.
fn read_time(text: &str) -> Option<u64> {
    // Data frames write whole numbers so once a column has an empty cell.
    let text = text
        .strip_suffix(".0")
        .filter(|whole| whole.bytes().all(|byte| byte.is_ascii_digit()))
        .unwrap_or(text);

    // Databases write this day for "never", and it has no end that could be calculated.
    let text = if text.starts_with("9999-12-3") {
        "9999-12-28"
    } else {
        text
    };
    let time = match text.len() {
        10 if text.bytes().all(|byte| byte.is_ascii_digit()) => {
            Timestamp::from_second(text.parse().ok()?).ok()?
        }
        13 if text.bytes().all(|byte| byte.is_ascii_digit()) => {
            Timestamp::from_millisecond(text.parse().ok()?).ok()?
        }
        10 => utc(text
            .replace('/', "-")
            .parse::<Date>()
            .ok()?
            .tomorrow()
            .ok()?
            .into())?,
        _ => text.parse().ok().or_else(|| utc(text.parse().ok()?))?,
    };

    time.as_millisecond().try_into().ok()
}

fn utc(time: DateTime) -> Option<Timestamp> {
    TimeZone::UTC.to_timestamp(time).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_of_a_template_is_no_key() {
        assert!(
            ["$SERVICE_KEY", "${key}", "{{ .Values.key }}"]
                .iter()
                .all(|key| check_key(key).is_err())
        );
        assert!(
            ["$2b$x9Fq", "$ecret-9f3a", "{9f3a}"]
                .iter()
                .all(|key| check_key(key).is_ok())
        );
    }

    #[test]
    fn times_are_read_as_people_write_them() {
        let noon = 1_801_396_800_000;
        for (text, expected) in [
            ("2027-01-31", Some(noon + 12 * 3_600_000)),
            ("2027/01/31", Some(noon + 12 * 3_600_000)),
            ("2027-01-31T12:00:00Z", Some(noon)),
            ("2027-01-31 12:00", Some(noon)),
            ("2027-01-31 12:00:00.123", Some(noon + 123)),
            ("2027-01-31T14:00:00+02:00", Some(noon)),
            ("2027-01-31T06:30:00-0530", Some(noon)),
            ("2027-01-31 14:00:00+02", Some(noon)),
            ("1801396800", Some(noon)),
            ("1801396800000", Some(noon)),
            ("31.01.2027", None),
            ("01/02/2027", None),
            ("2027-13-01", None),
            ("2027-02-30", None),
            ("2027-01-31T25:00:00Z", None),
            ("2027-01-31T12:00:00+é", None),
            ("never", None),
            ("90d", None),
        ] {
            assert_eq!(read_time(text), expected, "{text}");
        }
    }

    #[test]
    fn a_key_and_its_hash_are_the_same_row() {
        let row = |column, text: &str| {
            let cells = [
                Cell {
                    column,
                    name: "k",
                    text: text.into(),
                },
                Cell {
                    column: Column::Client,
                    name: "client",
                    text: "Acme Inc.".into(),
                },
            ];
            KeyRow::read("row 2".into(), &cells).map(|row| (row.sha256, row.client))
        };

        let expected = Ok((
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad".to_string(),
            "Acme-Inc.".to_string(),
        ));
        assert_eq!(row(Column::Key, "abc"), expected);
        assert_eq!(
            row(
                Column::Sha256,
                "BA7816BF8F01CFEA414140DE5DAE2223B00361A396177A9CB410FF61F20015AD"
            ),
            expected
        );
        assert_eq!(
            row(
                Column::Sha256,
                "ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0="
            ),
            expected
        );

        for (column, text, why) in [
            (Column::Key, "1.23457E+21", "rounded"),
            (Column::Key, "a\nb", "unclosed quote"),
            (Column::Key, "", "the key is missing"),
            (Column::Sha256, "abc", "64 hexadecimal digits"),
        ] {
            let problem = row(column, text).expect_err("it is wrong");
            assert!(
                problem.to_string().contains(why)
                    && problem.to_string().starts_with("row 2, column `k`: "),
                "{problem}"
            );
        }
    }
}
