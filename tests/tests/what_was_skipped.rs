//! Ends `cargo test --workspace` with the tests that were skipped, and the command that installs what they need.
//!
//! cargo runs packages, and the tests of each, in the order of their names, so this one is last. Examples in documentation would follow it;
//! they are switched off in each `Cargo.toml`, and `.ci/run` runs them by themselves.

#[expect(clippy::print_stdout, reason = "printing is what this program is for")]
fn main() {
    let mut notes = shoal_tests::skipped::take_notes();
    if !cfg!(target_os = "linux") {
        notes.insert("all tests of the simulator need Linux".into());
    }
    if notes.is_empty() {
        return;
    }
    println!("\nThese tests were skipped, wholly or in part, although they count as passed:");
    for note in notes {
        println!("    {note}");
    }
    println!("To install the programs that they need: bash .ci/run peers");
}
