//! Checks that the commands of the manual build what is tested.

use super::{none, numbered, root, texts};
use std::{collections::BTreeSet, process::Command};

/// Each dependency of these packages with its features, as cargo resolves them. What only runs
/// during a build is left out, because `cargo tree` does not tell it from the rest.
fn resolved(selection: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args([
            "tree",
            "--locked",
            "--prefix",
            "none",
            "--format",
            "{p} [{f}]",
        ])
        .args(selection)
        .current_dir(root());

    let output = cargo.output().expect("cargo runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter(|line| !line.is_empty())
        .map(|line| line.replace(" (*)", ""))
        .collect()
}

#[test]
fn the_demo_and_the_simulator_share_the_build_of_the_tests() {
    let tested = resolved(&["--workspace", "--edges", "normal,dev,no-proc-macro"]);
    let mut found = Vec::new();
    for selection in [
        &["--package", "shoal", "--features", "as-tested"][..],
        &["--package", "shoal-simulations"],
    ] {
        for own in resolved(&[selection, &["--edges", "normal,no-proc-macro"]].concat())
            .difference(&tested)
        {
            let name = own.split('[').next().unwrap_or_default();
            let others: Vec<&String> = tested
                .iter()
                .filter(|other| other.starts_with(name))
                .collect();
            found.push(format!(
                "{} has {own}, and the tests have {others:?}",
                selection[1]
            ));
        }
    }

    none(
        found,
        "add the features that are missing to `as-tested` in node/Cargo.toml",
    );
}

/// No `cargo install` reads `Cargo.lock` unless it is told to.
#[test]
fn every_command_that_installs_shoal_gives_it_the_tested_crates() {
    let mut found = Vec::new();
    for file in texts().filter(|file| file.path.ends_with(".md") || file.path.starts_with("node/"))
    {
        for (number, line) in numbered(&file.text) {
            if line.contains("cargo install -") && !line.contains("cargo install --locked") {
                found.push(format!("{}:{number}", file.path));
            }
        }
    }

    none(found, "write `cargo install --locked`");
}

#[test]
fn releases_optimise_every_crate_fully() {
    let profiles = &super::manifest("Cargo.toml")["profile"];
    assert_eq!(profiles["dist"]["opt-level"].as_integer(), Some(3));

    let mut found = Vec::new();
    for (package, inherited) in profiles["release"]["package"].as_table().expect("a table") {
        let settings = profiles["dist"]["package"]
            .get(package)
            .unwrap_or(inherited);
        if settings["opt-level"].as_integer() != Some(3) {
            found.push(package.clone());
        }
    }

    none(
        found,
        "`dist` inherits the level of `release`: set it to 3 in [profile.dist.package]",
    );
}
