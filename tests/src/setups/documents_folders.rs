//! The set-up of the tests in `documents::folders`.

use std::{fs, path::Path};

/// Writes the folder `all`.
pub fn write_folder(within: &Path, documents: &[(&str, &str)]) {
    let folder = within.join("all");
    fs::create_dir_all(&folder).expect("a folder");

    let index: String = documents
        .iter()
        .map(|(name, _)| format!("[{name}]\r\nfile = \"{name}.toml\"\r\n"))
        .collect();
    fs::write(folder.join("documents.toml"), format!("\u{feff}{index}")).expect("a file");
    documents.iter().for_each(|(name, text)| {
        fs::write(folder.join(format!("{name}.toml")), text).expect("a file")
    });
}
