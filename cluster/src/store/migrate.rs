//! Brings what earlier releases have stored into today's format. No other code knows an older form.
//!
//! `node.redb` and `records.redb` each hold the number of their format; formats 1 to 7 had none. A
//! file is migrated in memory when it is read, and the node stores the result and the number in one
//! transaction. A step changes nothing that is in the new form already, so it may run again after a
//! crash, and on the records that a peer sends.
//!
//! The steps spell out the names of both forms, because the types of today will change.

mod node_steps;
mod record_steps;
#[cfg(test)]
mod tests;

use super::{NODE_FILE, StoreError, StoredRecords};
use crate::replica::{Record, RecordKind};
use std::{cmp::Ordering, collections::BTreeSet};

/// The format that this release writes.
pub const FORMAT: u32 = 8;

/// The name of the entry that holds the format's number in decimal digits.
pub(super) const FORMAT_ENTRY: &str = "format";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum StoredFormat {
    #[default]
    Earlier,
    Current,
    Later,
}

impl StoredFormat {
    pub(super) fn from_entry(content: Option<&[u8]>) -> Self {
        let Some(content) = content else {
            return Self::Earlier;
        };

        let number = String::from_utf8_lossy(content).parse::<u32>();
        match number.map(|number| number.cmp(&FORMAT)) {
            Ok(Ordering::Less) => Self::Earlier,
            Ok(Ordering::Equal) => Self::Current,
            Ok(Ordering::Greater) | Err(_) => Self::Later,
        }
    }

    /// Refuses a file that this release may misread.
    pub(super) fn check(self, file: &str) -> Result<(), StoreError> {
        match self {
            Self::Later => Err(StoreError::NewerFormat { file: file.into() }),
            Self::Earlier | Self::Current => Ok(()),
        }
    }
}

pub(super) fn format_entry() -> (String, Vec<u8>) {
    (FORMAT_ENTRY.into(), FORMAT.to_string().into())
}

/// Migrates the entries of `node.redb`, and returns the names of those that it has changed or
/// removed.
pub(super) fn node_state(entries: &mut StoredRecords) -> Result<BTreeSet<String>, StoreError> {
    let format = StoredFormat::from_entry(entries.get(FORMAT_ENTRY).map(Vec::as_slice));
    format.check(NODE_FILE)?;
    if format == StoredFormat::Current {
        return Ok(BTreeSet::new());
    }

    let before = entries.clone();
    node_steps::join_keyring_and_history(entries);
    node_steps::put_pepper_into_keyring(entries);
    node_steps::complete_peers(entries);
    entries.extend([format_entry()]);

    let names = before.keys().chain(entries.keys());
    Ok(names
        .filter(|name| before.get(*name) != entries.get(*name))
        .cloned()
        .collect())
}

/// Migrates a replicated record, and returns whether it has changed. All nodes get the same result.
pub fn record(record: &mut Record) -> bool {
    match record.kind {
        RecordKind::API_KEY => record_steps::split_imported_terms(record),
        RecordKind::CLIENT => {
            record_steps::mark_account_reference(record).or(record_steps::copy_source_name(record))
        }
        RecordKind::WITHDRAWN_KEY => record_steps::unify_restriction_note(record),
        _ => None,
    }
    .is_some()
}
