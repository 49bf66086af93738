//! Keeps the journeys of `cargo test` independent of the machine's speed.

use super::{none, rust};

/// What makes a journey depend on time.
const TIMED: &[&str] = &["sleep(", "takes_ms(", ".elapsed()", "Cluster::new()"];

#[test]
fn a_journey_that_depends_on_time_has_a_paused_clock() {
    let mut found = Vec::new();
    for file in rust().filter(|file| file.path.starts_with("tests/tests/journeys/")) {
        for rest in file
            .text
            .split("#[tokio::test")
            .skip(1)
            .filter(|rest| !rest.starts_with("(start_paused = true)"))
        {
            let test = rest.split("\n}\n").next().unwrap_or_default();
            if let Some(timed) = TIMED.iter().find(|timed| test.contains(**timed)) {
                found.push(format!(
                    "{}: {} has `{timed}`",
                    file.path,
                    test.lines().nth(1).unwrap_or_default()
                ));
            }
        }
    }

    none(
        found,
        "write `#[tokio::test(start_paused = true)]`, or move the test to tests/tests/system",
    );
}
