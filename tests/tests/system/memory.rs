//! A process returns to the system the memory that it has freed.

use shoal_tests::{
    heavy,
    processes::{ProcessNode, Release},
    wait::look_for,
};
use std::time::Duration;

const SERVICES: usize = 5_000;

/// Between the 46 MiB that the services take, and the 112 MiB that reading their file takes.
const KIB_MAX: u64 = 70 << 10;

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_node_returns_the_memory_that_reading_a_large_file_took() {
    heavy::take_turn().await;
    let mut routes = String::new();
    for number in 0..SERVICES {
        routes += &format!(
            "[service.s{number}]\nendpoints = ['http://127.0.0.1:9']\n\
             [[route]]\nmatch = '/{number}/**'\nservice = 's{number}'\n"
        );
    }

    let (current, folder) = (Release::current(), tempfile::tempdir().expect("a folder"));
    let mut node = ProcessNode::new(folder.path(), 245, "a", &routes);
    node.run(&current, &["cluster", "init"]).await;
    node.start(&current, None).await;

    let returned = look_for(Duration::from_secs(60), async || {
        (node.anonymous_kib() < KIB_MAX).then_some(())
    });
    assert!(returned.await.is_some(), "{} KiB", node.anonymous_kib());
}
