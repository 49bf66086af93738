//! Connects a node's own log ([`NodeLog`]) to standard error.

use crate::access_log::timestamp;
use cluster::{log, log::NodeLog};
use real_world::log_output::StandardError;
use std::{io, path::Path};

/// Creates the log of one node.
pub fn to_standard_error() -> NodeLog {
    NodeLog::new(StandardError::new(timestamp))
}

/// Creates the log of a simulated node, which may start no thread.
pub fn to_standard_error_without_thread() -> NodeLog {
    NodeLog::new(StandardError::without_thread(timestamp))
}

/// Returns the content of a saved copy that the node can do without. Logs why it cannot be read,
/// unless it is absent.
pub fn saved_copy(log: &NodeLog, file: &Path, content: io::Result<Vec<u8>>) -> Option<Vec<u8>> {
    if let Err(error) = &content
        && error.kind() != io::ErrorKind::NotFound
    {
        let file = file.display();
        log!(
            log,
            Warn,
            Disk,
            "ignoring unreadable saved copy {file}: {error}"
        );
    }

    content.ok()
}
