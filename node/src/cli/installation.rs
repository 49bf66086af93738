//! What commands know of a node that runs under the shipped systemd unit: its file, its variables
//! and its state.

use ::cluster::{Disk, unless_missing};
use config::{STATE_DIR_VARIABLE, strip_bom};
use std::{collections::HashMap, io, path::Path};

pub(super) const FILE: &str = "/etc/shoal/shoal.toml";
pub(super) const VARIABLES_FILE: &str = "/etc/shoal/shoal.env";
pub(super) const TOKEN_DIRECTORY: &str = "/run/shoal";
const STATE_DIR: &str = "/var/lib/shoal";

/// The unit of the archive or of the operator, and that of the package. The first takes precedence.
const UNITS: [&str; 2] = [
    "/etc/systemd/system/shoal.service",
    "/usr/lib/systemd/system/shoal.service",
];

pub(super) fn exists(disk: &dyn Disk) -> bool {
    let unit = UNITS
        .iter()
        .find_map(|unit| disk.read(Path::new(unit)).ok())
        .unwrap_or_default();
    String::from_utf8_lossy(&unit).contains(&format!("-c {FILE} --state-dir {STATE_DIR}"))
}

/// Whether this is the configuration file of the installed node.
pub(super) fn has_file(disk: &dyn Disk, file: &Path) -> bool {
    disk.real_path(file)
        .is_ok_and(|real| disk.real_path(Path::new(FILE)).is_ok_and(|own| own == real))
        && exists(disk)
}

/// Adds the variables that the unit gives to its node, unless they are set.
pub(super) fn add_variables(
    disk: &dyn Disk,
    environment: &mut HashMap<String, String>,
) -> io::Result<()> {
    environment
        .entry(STATE_DIR_VARIABLE.into())
        .or_insert_with(|| STATE_DIR.into());

    let content = disk
        .read(Path::new(VARIABLES_FILE))
        .or_else(unless_missing)?;
    for (name, value) in parse_variables(strip_bom(&String::from_utf8_lossy(&content))) {
        environment.entry(name).or_insert(value);
    }

    Ok(())
}

/// Reads assignments by the rules of `EnvironmentFile=` in systemd.exec(5). Unlike a shell, they
/// expand nothing.
fn parse_variables(mut text: &str) -> HashMap<String, String> {
    let mut variables = HashMap::new();
    while let Some(line) = text.split_inclusive('\n').next() {
        match line
            .split_once('=')
            .filter(|(name, _)| !name.trim_start().starts_with(['#', ';']))
        {
            Some((name, _)) => {
                let mut rest = text[name.len() + 1..]
                    .trim_start_matches([' ', '\t'])
                    .chars();
                variables.insert(name.trim().into(), parse_value(&mut rest));
                text = rest.as_str();
            }
            None => text = &text[line.len()..],
        }
    }

    variables
}

fn parse_value(rest: &mut std::str::Chars<'_>) -> String {
    let quote = if rest.as_str().starts_with(['"', '\'']) {
        rest.next()
    } else {
        None
    };

    let mut value = String::new();
    while let Some(next) = rest.next().filter(|next| *next != quote.unwrap_or('\n')) {
        if next != '\\' || quote == Some('\'') {
            value.push(next);
        } else if let Some(escaped) = rest.next().filter(|escaped| *escaped != '\n') {
            value.extend((quote.is_some() && !"\"\\`$".contains(escaped)).then_some(next));
            value.push(escaped);
        }
    }

    if quote.is_some() {
        value
    } else {
        value.trim_end().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_read_as_systemd_reads_them() {
        let text = "# A=0\n\nA=first\nA = $x=#1 \r\n;B=0\nB='two\n\\lines'\nC=\"a \\\"b\\\" \\c\"\n\
                    words\nD=a\\\nb\nE=";
        let expected = [
            ("A", "$x=#1"),
            ("B", "two\n\\lines"),
            ("C", "a \"b\" \\c"),
            ("D", "ab"),
            ("E", ""),
        ];
        assert_eq!(
            parse_variables(text),
            expected
                .map(|(name, value)| (name.into(), value.into()))
                .into()
        );
    }
}
