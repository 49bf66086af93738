//! A folder with files, and a route that serves it.

use std::{fs, path::Path};
use tempfile::TempDir;

/// A folder with `public` in it. Each file has its own name as its content.
pub fn site(files: &[&str]) -> TempDir {
    let top = tempfile::tempdir().expect("a folder");
    for name in files {
        let path = top.path().join("public").join(name);
        fs::create_dir_all(path.parent().expect("a folder"))
            .and_then(|()| fs::write(path, name))
            .expect("it can be written");
    }

    top
}

pub fn route(top: &Path, keys: &str) -> String {
    format!(
        "[[route]]\nmatch = '/app/**'\nrequest.strip_prefix = '/app'\nfiles.folder = {:?}\n\
         {keys}\n",
        top.join("public")
    )
}
