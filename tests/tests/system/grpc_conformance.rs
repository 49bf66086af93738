//! The JSON of callers and the messages of services, judged by protobuf's own conformance suite.

use shoal_tests::{
    conformance::Suite,
    gateway::whole,
    peers::{shoal_program, start},
    ports::unused_address,
    wait::until,
};
use std::net::TcpStream;

/// A skipped case is no failure to the runner, so that a testee that skips them all would pass.
const SUCCESSES_MIN: usize = 1390;

#[tokio::test]
async fn json_is_read_and_written_as_the_conformance_suite_of_protobuf_demands() {
    let (program, suite) = (shoal_program(), Suite::start().await);
    let folder = tempfile::tempdir().expect("a folder");
    let address = unused_address();
    let file = folder.path().join("shoal.toml");
    let node = format!(
        "[node]\nstate_dir = {:?}\nworkers = 2\n[listen.main]\nbind = \"{address}\"\n",
        folder.path()
    );
    std::fs::write(&file, whole(&(node + &suite.routes()))).expect("a file");

    let _node = start(
        &program.display().to_string(),
        &["run", "-c", &file.display().to_string()],
    )
    .await;
    until("a node that listens", || {
        TcpStream::connect(address).is_ok()
    })
    .await;

    let verdict = suite.run(address, folder.path()).await;
    assert!(verdict.is_passed, "{}", verdict.report);
    assert!(
        verdict.successes >= SUCCESSES_MIN,
        "too few cases have run:\n{}",
        verdict.report
    );
}
