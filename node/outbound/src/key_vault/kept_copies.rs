//! Copies of Key Vault secrets in `state_dir`, which let a node start while the vault is down. Only
//! the node's user can read the file.

use cluster::Disk;
use config::{Secret, VaultSecret, unix_seconds};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

const FILE: &str = "key-vault.json";
const FORMAT: u32 = 1;

/// A secret's value, and when the vault last returned it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SecretCopy {
    pub(super) value: Secret,
    pub(super) confirmed: SystemTime,
}

#[derive(Serialize, Deserialize)]
struct StoredCopies {
    format: u32,
    secrets: BTreeMap<String, StoredCopy>,
}

#[derive(Serialize, Deserialize)]
struct StoredCopy {
    value: String,
    /// When the vault last returned the value, in seconds since 1970.
    confirmed: u32,
}

pub(super) fn read(
    disk: &dyn Disk,
    directory: &Path,
) -> io::Result<Vec<(VaultSecret, SecretCopy)>> {
    let content = match disk.read(&directory.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read?,
    };

    // The parser's own message could quote a secret.
    let stored = serde_json::from_slice::<StoredCopies>(&content)
        .ok()
        .filter(|stored| stored.format == FORMAT);
    let stored = stored
        .ok_or_else(|| io::Error::other(format!("{FILE} is corrupt or from a newer release")))?;

    let copy = |(address, StoredCopy { value, confirmed }): (String, _)| {
        let confirmed = UNIX_EPOCH + Duration::from_secs(confirmed.into());
        Some((
            VaultSecret::parse(&address).ok()?,
            SecretCopy {
                value: Secret::new(value),
                confirmed,
            },
        ))
    };

    Ok(stored.secrets.into_iter().filter_map(copy).collect())
}

pub(super) fn write(
    disk: &dyn Disk,
    directory: &Path,
    copies: Vec<(VaultSecret, SecretCopy)>,
) -> io::Result<()> {
    let stored = |(secret, SecretCopy { value, confirmed }): (VaultSecret, _)| {
        let confirmed = unix_seconds(confirmed).try_into().unwrap_or(u32::MAX);
        (
            secret.to_string(),
            StoredCopy {
                value: value.reveal().to_string(),
                confirmed,
            },
        )
    };

    let stored = StoredCopies {
        format: FORMAT,
        secrets: copies.into_iter().map(stored).collect(),
    };
    disk.replace_secret(&directory.join(FILE), &serde_json::to_vec(&stored)?)
}
