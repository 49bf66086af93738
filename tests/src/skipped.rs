//! Keeps the list of tests that were skipped because a program is missing, for `tests/what_was_skipped.rs` to print at the end.
//!
//! Each file of tests is a process of its own, so the list is a file. It is named after the `cargo` that started them all: no run sees
//! the list of another one.

use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::process::parent_id,
    path::PathBuf,
    thread,
};

/// Notes that the current test lacks a program. With `SHOAL_REQUIRE_PEERS=1` the test fails instead.
pub fn note(program: &str, why: &dyn std::fmt::Display) {
    assert!(std::env::var_os("SHOAL_REQUIRE_PEERS").is_none_or(|value| value != "1"), "{program} is required and not installed");
    // The thread of a test has its name.
    let test = thread::current().name().unwrap_or("a test").to_string();
    // The harness hides what `eprintln!` writes. This is seen, also in a run that ends before the list is printed.
    io::stderr().write_all(format!("SKIPPED {test}, which needs {program}: {why}\n").as_bytes()).expect("standard error is open");
    let mut list = OpenOptions::new().create(true).append(true).open(list_file()).expect("the build's folder can be written");
    // One write, so that the lines of several tests do not mix.
    list.write_all(format!("{test} needs {program}\n").as_bytes()).expect("the list can be written");
}

/// Returns the notes of this run, each once, and removes them.
pub fn take_notes() -> BTreeSet<String> {
    let file = list_file();
    let Ok(list) = fs::read_to_string(&file) else { return BTreeSet::new() };
    fs::remove_file(file).expect("the list can be removed");
    list.lines().map(String::from).collect()
}

fn list_file() -> PathBuf {
    let cargo = parent_id();
    // Process ids repeat, above all in containers. When the process began is field 22, the 20th after its name.
    let stat = fs::read_to_string(format!("/proc/{cargo}/stat")).unwrap_or_default();
    let begun = stat.rsplit(')').next().and_then(|fields| fields.split_whitespace().nth(19)).unwrap_or("0");
    std::env::current_exe().expect("a test has a file").with_file_name(format!("skipped-tests-{cargo}-{begun}"))
}
