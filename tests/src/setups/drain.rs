//! The set-up of the tests in `drain`.

use crate::Gateway;
use std::{sync::Arc, time::Duration};
use tokio::task::JoinHandle;

/// Longer than a test waits, so a drain that has ended has not been ended by this bound.
pub const LONG: Duration = Duration::from_secs(120);

pub fn leave(gateway: &Arc<Gateway>, wait: Duration, bound: Duration) -> JoinHandle<usize> {
    let gateway = gateway.clone();
    tokio::spawn(async move { gateway.drain(wait, bound).await })
}
