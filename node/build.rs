//! Gives the linker three options for optimised builds on Linux, each only if an empty program can be linked with it.
//!
//! Two make the binary of `cargo install` 3.6 MB smaller. The third puts the functions that every request runs next to each other, so that
//! a request touches few pages of code.
//! `hot_functions.txt` has their symbols without the hashes that differ between builds; `bench/hot_functions.py` writes it. A pattern
//! that fits nothing has no effect. The order is left out for builds with a profile, which have one of their own, and for linkers that
//! refuse the script.

#![expect(clippy::disallowed_methods, reason = "Cargo talks to a build script by variables and files")]

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
};

const PATTERNS: &str = include_str!("hot_functions.txt");

/// Linker options that pack the relocations, and keep one copy of identical functions.
const FOR_SIZE: [&str; 2] = ["-Wl,-z,pack-relative-relocs", "-Wl,--icf=all"];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    let has_profile = variable("CARGO_ENCODED_RUSTFLAGS").contains("profile-");
    if variable("PROFILE") != "release" || variable("CARGO_CFG_TARGET_OS") != "linux" || has_profile {
        return Ok(());
    }
    let folder = PathBuf::from(variable("OUT_DIR"));
    fs::write(folder.join("empty.rs"), "fn main() {}")?;

    // Packed relocations need glibc 2.36, so these are only for what `cargo install` builds, and only if they work on this machine.
    let is_for_this_machine = variable("OPT_LEVEL") == "z" && variable("HOST") == variable("TARGET");
    for argument in FOR_SIZE {
        if is_for_this_machine && links_with(argument, &folder) && succeeds(&mut Command::new(folder.join("empty"))) {
            println!("cargo::rustc-link-arg-bins={argument}");
        }
    }

    let script = folder.join("hot_functions.ld");
    let patterns = PATTERNS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let sections: String = patterns.map(|pattern| format!("    *(.text.{pattern})\n")).collect();
    fs::write(&script, format!("SECTIONS {{\n  .text.request : {{\n{sections}  }}\n}} INSERT BEFORE .text;\n"))?;
    let argument = format!("-T{}", script.display());
    // gold and mold do not know `INSERT`.
    if links_with(&argument, &folder) {
        println!("cargo::rustc-link-arg-bins={argument}");
    }
    Ok(())
}

/// Whether the empty program in `folder` can be linked with this argument.
fn links_with(argument: &str, folder: &Path) -> bool {
    let mut trial = Command::new(variable("RUSTC"));
    trial.current_dir(folder).args(["empty.rs", "--target", &variable("TARGET"), &format!("-Clink-arg={argument}")]);
    trial.args(variable("CARGO_ENCODED_RUSTFLAGS").split('\x1f').filter(|flag| !flag.is_empty()));
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        trial.arg(format!("-Clinker={linker}"));
    }
    succeeds(&mut trial)
}

fn succeeds(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}
