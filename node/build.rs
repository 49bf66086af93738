//! Gives the linker two options that make the binary of `cargo install` 3.6 MB smaller on Linux,
//! each only if an empty program can be linked with it.

#![expect(
    clippy::disallowed_methods,
    reason = "Cargo talks to a build script by variables and files"
)]

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
};

/// Linker options that pack the relocations, and keep one copy of identical functions.
const FOR_SIZE: [&str; 2] = ["-Wl,-z,pack-relative-relocs", "-Wl,--icf=all"];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");

    // Packed relocations need glibc 2.36, so they are only for what `cargo install` builds, and
    // only if they work on this machine.
    let is_installed_here = variable("OPT_LEVEL") == "z" && variable("HOST") == variable("TARGET");
    if !is_installed_here || variable("CARGO_CFG_TARGET_OS") != "linux" {
        return Ok(());
    }

    let folder = PathBuf::from(variable("OUT_DIR"));
    fs::write(folder.join("empty.rs"), "fn main() {}")?;
    for argument in FOR_SIZE {
        if links_with(argument, &folder) && succeeds(&mut Command::new(folder.join("empty"))) {
            println!("cargo::rustc-link-arg-bins={argument}");
        }
    }

    Ok(())
}

/// Whether the empty program in `folder` can be linked with this argument.
fn links_with(argument: &str, folder: &Path) -> bool {
    let mut trial = Command::new(variable("RUSTC"));
    trial.current_dir(folder).args([
        "empty.rs",
        "--target",
        &variable("TARGET"),
        &format!("-Clink-arg={argument}"),
    ]);
    trial.args(
        variable("CARGO_ENCODED_RUSTFLAGS")
            .split('\x1f')
            .filter(|flag| !flag.is_empty()),
    );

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
