//! Bans, changes of several documents, cookies, MCP sessions and the owners of hosts, as 6362f68b
//! has stored and handed them out.

use shoal_tests::setups::released_format_5::{DAY, Stored};

#[tokio::test]
async fn a_state_directory_of_format_5_opens_whole() {
    let stored = Stored::new().await;
    let node = stored.data.start_at(DAY).await;
    stored.check_all_but_bans(&node).await;
    stored.check_bans(&node).await;
}

#[tokio::test]
async fn a_backup_of_format_5_is_restored() {
    let stored = Stored::new().await;
    let node = stored.data.start_restored_at(DAY).await;
    stored.check_all_but_bans(&node).await;
}
