//! What is wrong at one node is named at every other, with its cause, and goes from the list when it is over.

use shoal_tests::{
    cluster::Cluster,
    setups::problems::{HELLO, LISTENER, PAGE},
};

#[tokio::test(start_paused = true)]
async fn a_listener_that_takes_no_further_connection_is_a_problem() {
    let cluster = Cluster::new();
    let node = cluster.founder("a", "eu").with(&format!("{LISTENER}max_connections = 1\n{HELLO}")).start().await;
    let mut first = shoal_tests::Caller::connect(node.main()).await;
    assert_eq!(first.get("/hello").await.status, 200);
    for _ in 0..5 {
        shoal_tests::Caller::connect(node.main()).await.end().await;
    }
    node.until_page(PAGE, |page| page["findings"][0]["text"] == "listeners that refuse connections: main").await;
}
