//! The age of the replicated records, stored so that a restart does not make them seem current.

use super::NodeStore;
use crate::freshness::RecordAge;
use config::unix_time;
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime};

const RECORD_AGE: &str = "record-age";

#[derive(Serialize, Deserialize)]
struct StoredAge {
    age: RecordAge,
    /// When the records had this age, as the time since 1970.
    at: Duration,
}

impl NodeStore {
    /// Returns the age that the records of the previous run have now.
    pub fn record_age(&self, wall: SystemTime) -> Option<RecordAge> {
        let stored: StoredAge =
            self.read(RECORD_AGE, |bytes| serde_json::from_slice(bytes).ok())?;
        Some(stored.age.after(unix_time(wall).saturating_sub(stored.at)))
    }

    /// Changes the age without waiting for the disk. [`Self::flush`] stores it.
    pub fn hold_record_age(&self, age: RecordAge, wall: SystemTime) {
        let stored = StoredAge {
            age,
            at: unix_time(wall),
        };
        let bytes = serde_json::to_vec(&stored).expect("numbers are JSON");
        self.hold([(RECORD_AGE.into(), bytes)]);
    }
}
