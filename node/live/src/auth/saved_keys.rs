//! Saves a token issuer's keys in the node's `state_dir`, so that the node can start while the
//! issuer is down.
//!
//! Saved keys are valid only for the URL that they were fetched from, and expire when they would
//! have if the node had kept running.

use actors::credentials::token_verifier::key_refresh::STALE_MAX;
use cluster::log::NodeLog;
use config::{ProviderName, unix_seconds};
use serde::{Deserialize, Serialize};
use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};
use tls::ReadFile;

#[derive(Serialize, Deserialize)]
pub(super) struct SavedKeys {
    address: String,
    /// When the JWT issuer's signing keys were fetched, in seconds since 1970.
    fetched_at: u64,
    /// The key set as the issuer has sent it.
    key_set: String,
}

impl SavedKeys {
    pub(super) fn file(state_dir: &Path, provider: &ProviderName) -> PathBuf {
        state_dir.join(format!("issuer-{provider}.json"))
    }

    pub(super) fn encode(address: &str, key_set: &[u8], fetched: SystemTime) -> Vec<u8> {
        let fetched_at = unix_seconds(fetched);
        let saved = Self {
            address: address.to_string(),
            fetched_at,
            key_set: String::from_utf8_lossy(key_set).into_owned(),
        };
        serde_json::to_vec(&saved).expect("texts and a number are JSON")
    }

    /// Returns an issuer's saved JWKS and its age. `None` if the file is missing, damaged, too old,
    /// or for another URL.
    pub(super) fn read(
        file: &Path,
        address: &str,
        read: ReadFile<'_>,
        wall: SystemTime,
        log: &NodeLog,
    ) -> Option<(Vec<u8>, Duration)> {
        let saved: Self =
            serde_json::from_slice(&telemetry::log::saved_copy(log, file, read(file))?).ok()?;
        let now = unix_seconds(wall);

        // A clock that was set back must not keep keys for longer.
        let age = Duration::from_secs(now.abs_diff(saved.fetched_at));
        (saved.address == address && age <= STALE_MAX).then(|| (saved.key_set.into_bytes(), age))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    #[test]
    fn saved_keys_count_for_a_day_and_only_for_their_address() {
        let fetched = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let content = SavedKeys::encode("https://a.example", b"{}", fetched);
        let read = |address, wall| {
            SavedKeys::read(
                Path::new("file"),
                address,
                &|_: &Path| Ok(content.clone()),
                wall,
                NodeLog::silent(),
            )
        };

        assert_eq!(
            read("https://a.example", fetched + STALE_MAX),
            Some((b"{}".to_vec(), STALE_MAX))
        );
        assert_eq!(
            read(
                "https://a.example",
                fetched + STALE_MAX + Duration::from_secs(1)
            ),
            None
        );
        assert_eq!(read("https://b.example", fetched), None);
    }
}
