//! The same seed gives the same run, and another seed another one. Tested through the binary that
//! people use.

#![cfg(target_os = "linux")]

use std::process::{Command, Output};

fn shoal_sim(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_shoal-sim"))
        .args(args)
        .output()
        .expect("the binary has been built for this test")
}

#[test]
#[ignore = "it takes long, and `.ci/run` runs it"]
fn five_seeds_give_the_same_trace_twice_and_break_no_invariant() {
    let sweep = shoal_sim(&["sweep", "smoke", "--seeds", "1..5"]);
    let said = String::from_utf8_lossy(&sweep.stdout);
    assert!(
        sweep.status.success(),
        "{said}{}",
        String::from_utf8_lossy(&sweep.stderr)
    );
    assert_eq!(
        said.lines().filter(|line| line.contains("hash ")).count(),
        5,
        "{said}"
    );
}

#[test]
#[ignore = "it takes long, and `.ci/run` runs it"]
fn half_used_quotas_are_not_overspent_after_restarts() {
    let sweep = shoal_sim(&["sweep", "quotas", "--seeds", "1..1", "--once"]);
    assert!(
        sweep.status.success(),
        "{}{}",
        String::from_utf8_lossy(&sweep.stdout),
        String::from_utf8_lossy(&sweep.stderr)
    );
}

#[test]
fn another_seed_gives_another_run() {
    let (one, other) = (
        shoal_sim(&["smoke", "--seed", "1"]),
        shoal_sim(&["smoke", "--seed", "2"]),
    );
    assert!(one.status.success() && other.status.success());
    assert_ne!(one.stdout, other.stdout);
}

#[test]
fn a_seed_that_is_not_a_number_is_refused() {
    assert!(!shoal_sim(&["sweep", "--seeds", "many"]).status.success());
}
