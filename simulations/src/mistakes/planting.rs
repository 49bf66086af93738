//! Copies the source of a clone, and applies all deliberate mistakes to the copy.
//!
//! Each mistake is behind a switch that the variable `SHOAL_PLANTED` turns on, so that one build
//! serves for all of them.

#![expect(
    clippy::disallowed_methods,
    reason = "this edits source files, and runs no node"
)]

use super::{Mistake, all_mistakes};
use crate::SimError;
use std::{collections::BTreeSet, fs, io, path::Path, process::Command};

/// Is appended to each file that has a mistake.
const SWITCH: &str = r#"
#[allow(unused_qualifications)]
fn planted(mistake: &str) -> bool {
    static CHOSEN: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
    CHOSEN.get_or_init(|| std::env::var("SHOAL_PLANTED").ok()).as_deref() == Some(mistake)
}
"#;

/// Copies the clone in the current directory to `copy`, and plants the mistakes there.
pub(crate) fn plant(copy: &Path) -> Result<(), SimError> {
    if !Path::new("simulations/mistakes.toml").exists() {
        return Err(SimError::Broken(
            "this is not the top level of a clone of shoal; run the command there".to_owned(),
        ));
    }

    if copy.exists() {
        return Err(SimError::Broken(format!(
            "{} exists; name a new folder for the copy",
            copy.display()
        )));
    }

    copy_source(copy)?;
    plant_all(copy, &all_mistakes())
}

fn copy_source(copy: &Path) -> io::Result<()> {
    let listed = Command::new("git")
        .args([
            "ls-files",
            "--cached",
            "--others",
            "--exclude-standard",
            "-z",
        ])
        .output()?;

    if !listed.status.success() {
        return Err(io::Error::other(format!(
            "git ls-files: {}",
            String::from_utf8_lossy(&listed.stderr).trim()
        )));
    }

    for name in String::from_utf8_lossy(&listed.stdout).split('\0') {
        // git also lists a file that has been deleted since the last commit.
        if !Path::new(name).is_file() {
            continue;
        }

        let file = copy.join(name);
        fs::create_dir_all(file.parent().unwrap_or(copy))?;
        fs::copy(name, file)?;
    }

    Ok(())
}

fn plant_all(copy: &Path, mistakes: &[Mistake]) -> Result<(), SimError> {
    for mistake in mistakes {
        let faulty = mistake
            .faulty
            .replace("PLANTED", &format!("planted({:?})", mistake.name));
        replace_once(&copy.join(&mistake.file), &mistake.correct, &faulty)?;
    }

    let files: BTreeSet<&String> = mistakes.iter().map(|mistake| &mistake.file).collect();
    for file in files {
        let file = copy.join(file);
        fs::write(&file, fs::read_to_string(&file)? + SWITCH)?;
    }

    replace_once(
        &copy.join("simulations/src/mistakes.rs"),
        "IS_PLANTED: bool = false",
        "IS_PLANTED: bool = true",
    )
}

fn replace_once(file: &Path, old: &str, new: &str) -> Result<(), SimError> {
    let text = fs::read_to_string(file)?;
    let count = text.matches(old).count();
    if count != 1 {
        return Err(SimError::Broken(format!(
            "{} has `{old}` {count} times, not once; update simulations/mistakes.toml",
            file.display()
        )));
    }

    Ok(fs::write(file, text.replace(old, new))?)
}
