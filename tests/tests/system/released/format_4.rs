//! Books of queues, cookies, usage and the copy of the objects of Kubernetes, as 4e6c157f has
//! stored and handed them out.

use shoal_tests::setups::released_format_4::{DAY, Stored};

#[tokio::test]
async fn a_state_directory_of_format_4_opens_whole() {
    let stored = Stored::new().await;
    let node = stored.data.start_at(DAY).await;
    stored.check_all(&node, true).await;
}

#[tokio::test]
async fn a_backup_of_format_4_is_restored() {
    let stored = Stored::new().await;
    let node = stored.data.start_restored_at(DAY).await;
    stored.check_all(&node, false).await;
}
