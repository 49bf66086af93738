//! Real servers and their clients work through tunnels. `tests/tunnels/` has the checks.

use shoal_tests::{
    heavy::take_turn,
    peers::{beside_build, printed, run, shoal_program},
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tunnels/tunnel_checks.py");

async fn passes(check: &str) {
    let shoal = shoal_program().display().to_string();
    let programs = beside_build("").display().to_string();
    printed(&run("python3", &["-B", SCRIPT, &shoal, &programs, check]).await);
}

#[tokio::test]
async fn mosquitto_behind_terminated_tls_keeps_a_subscriber_through_a_reload() {
    passes("mosquitto").await;
}

#[tokio::test]
async fn an_ssh_session_outlasts_a_reload_and_answers_after_its_input_has_ended() {
    passes("sshd").await;
}

#[tokio::test]
async fn postgres_keeps_plain_encrypted_and_passed_through_sessions_through_a_reload() {
    passes("postgres").await;
}

#[tokio::test]
async fn psql_reaches_two_servers_on_one_port_with_both_ways_to_start_tls() {
    passes("postgres_by_name").await;
}

#[tokio::test]
async fn a_grpc_client_calls_through_a_tunnel_that_terminates_tls() {
    passes("grpc").await;
}

#[tokio::test]
async fn mariadb_speaks_first_and_keeps_a_session_through_a_reload() {
    passes("mariadb").await;
}

#[tokio::test]
async fn chromium_reaches_a_terminated_and_a_passed_through_name_on_one_port() {
    take_turn().await;
    passes("chromium").await;
}
