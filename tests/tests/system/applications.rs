//! Real applications work through a transparent route as they do without shoal.
//! `tests/applications/` has them and their clients; those that take long to install or to run are
//! left to `.ci/run applications`.

use shoal_tests::{
    heavy::take_turn,
    peers::{beside_build, missing, printed, run, shoal_program},
};

/// The status with which the script says that a program is not installed.
const MISSING: i32 = 77;

async fn check(application: &str) {
    let shoal = shoal_program();
    let shoal = shoal.display().to_string();
    let programs = beside_build("").display().to_string();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/applications/try.py");

    // The script gives up before `run` does, so that it ends its servers and prints their logs.
    let arguments = [
        "-B",
        script,
        "--shoal",
        &shoal,
        "--programs",
        &programs,
        "--seconds",
        "180",
        application,
    ];

    take_turn().await;
    let output = run("python3", &arguments).await;
    if output.status.code() == Some(MISSING) {
        missing(application, &String::from_utf8_lossy(&output.stderr).trim());
    }

    let said = printed(&output);
    assert!(said.contains("1 passed, 0 failed"), "{said}");
}

#[tokio::test]
async fn git_clones_and_pushes_a_large_commit() {
    check("git").await;
}

#[tokio::test]
async fn rclone_keeps_odd_names_and_a_large_file_on_webdav() {
    check("webdav").await;
}

#[tokio::test]
async fn django_takes_a_large_file_from_a_protected_form() {
    check("django_form").await;
}
