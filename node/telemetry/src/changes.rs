//! The node's last changes of its configuration, with what each has touched, so that a problem can
//! be traced to one.

use cluster::lock;
use config::{ConfigDiff, Revision};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::SystemTime,
};

const CHANGES_MAX: usize = 32;

#[derive(Default)]
pub struct ChangeLog(Mutex<VecDeque<ConfigChange>>);

#[derive(Clone)]
pub struct ConfigChange {
    pub at: SystemTime,
    /// The revision of the whole configuration after it.
    pub revision: Revision,
    pub diff: Arc<ConfigDiff>,
    /// `None` for a reload of files, and for a change of several documents.
    pub document: Option<ChangedDocument>,
}

#[derive(Clone)]
pub struct ChangedDocument {
    pub name: String,
    pub revision: String,
    pub author: String,
}

impl ChangeLog {
    pub fn add(&self, revision: &Revision, diff: &ConfigDiff, at: SystemTime) {
        let mut changes = lock(&self.0);
        changes.truncate(CHANGES_MAX - 1);
        changes.push_front(ConfigChange {
            at,
            revision: revision.clone(),
            diff: Arc::new(diff.clone()),
            document: None,
        });
    }

    /// Says which document has brought the last change, if that has led to `revision`.
    pub fn name_document(&self, revision: &Revision, document: ChangedDocument) {
        if let Some(last) = lock(&self.0).front_mut()
            && last.revision == *revision
        {
            last.document = Some(document);
        }
    }

    pub fn newest_first(&self) -> Vec<ConfigChange> {
        lock(&self.0).iter().cloned().collect()
    }
}
