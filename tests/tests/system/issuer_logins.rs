//! The login for browsers follows what a real issuer says of its users. `tests/issuers/` has the
//! issuers and the steps; those other than npm's `oidc-provider` are left to `.ci/run issuers`.

use shoal_tests::peers::{beside_build, missing, printed, run, shoal_program};

/// The status with which the script says that a program is not installed.
const MISSING: i32 = 77;

#[tokio::test]
async fn changed_claims_revocations_and_logouts_at_oidc_provider_hold_by_the_next_refresh() {
    let shoal = shoal_program();
    let shoal = shoal.display().to_string();
    let programs = beside_build("").display().to_string();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/issuers/try.py");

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
        "oidc_provider",
    ];

    let output = run("python3", &arguments).await;
    if output.status.code() == Some(MISSING) {
        missing(
            "oidc-provider",
            &String::from_utf8_lossy(&output.stderr).trim(),
        );
    }

    let said = printed(&output);
    assert!(said.contains("1 passed, 0 failed"), "{said}");
}
