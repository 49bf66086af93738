//! Each node's last reported backlog of messages on disk, replicated so that the cluster can show
//! it while that node is down.
//!
//! Only a node that has had a backlog has a record. The record never expires, because releases that
//! do not know this record kind keep replicating it.

use crate::{RecordWriteError, ReplicatedRecords};
use cluster::{
    lock,
    replica::{Record, RecordEdit, RecordId, RecordKind},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of the field group that holds a node's queue backlog in a replicated record. Client
/// and API key records do not use the number, so that no shoal release reports an edit conflict in
/// this group as theirs.
const GROUP: u32 = 21;

/// The most queues whose message counts fit into the replicated record of a node's backlog.
const QUEUES_MAX: usize = 40;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeBacklog {
    pub node: String,
    /// The numbers of waiting messages and of dead letters, by queue name.
    pub queues: BTreeMap<String, (u64, u64)>,
}

impl NodeBacklog {
    pub(super) fn from_record(record: &Record) -> Option<Self> {
        if record.kind != RecordKind::BACKLOG {
            return None;
        }
        serde_json::from_slice(record.content(GROUP)?).ok()
    }
}

impl ReplicatedRecords {
    /// Returns the backlogs of the nodes that have queued messages. Does not wait for other work on
    /// records.
    pub fn backlogs(&self) -> Vec<NodeBacklog> {
        lock(&self.backlogs)
            .values()
            .filter(|it| !it.queues.is_empty())
            .cloned()
            .collect()
    }

    pub fn backlog_of(&self, node: &str) -> NodeBacklog {
        self.backlogs()
            .into_iter()
            .find(|it| it.node == node)
            .unwrap_or_else(|| NodeBacklog {
                node: node.into(),
                ..NodeBacklog::default()
            })
    }

    /// Stores a node's backlog, limited to the `QUEUES_MAX` queues with the most messages. Blocks.
    pub fn write_backlog(&self, mut backlog: NodeBacklog) -> Result<Vec<Record>, RecordWriteError> {
        let mut queues: Vec<_> = backlog.queues.into_iter().collect();
        queues.sort_by_key(|(_, (waiting, dead))| std::cmp::Reverse(waiting + dead));
        backlog.queues = queues.into_iter().take(QUEUES_MAX).collect();
        if backlog == self.backlog_of(&backlog.node) {
            return Ok(Vec::new());
        }

        let id = RecordId::from_name(RecordKind::BACKLOG, backlog.node.as_bytes());
        let content = serde_json::json!(backlog).to_string();
        let groups = vec![(GROUP, content.into())];
        self.write(vec![RecordEdit {
            id,
            kind: RecordKind::BACKLOG,
            author: self.origin.clone(),
            groups,
            end: false,
        }])
    }
}
