//! The set-up of the tests in `converters`.

use crate::peers::shoal;
use std::fs;

pub struct Converted {
    pub status: i32,
    pub text: String,
    pub said: String,
}

impl Converted {
    /// The lines of the route with this id, with its comments.
    pub fn route(&self, id: &str) -> String {
        let squeezed = |table: &str| {
            table
                .lines()
                .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n")
                .collect::<String>()
        };

        let found = self
            .text
            .split("\n\n")
            .map(squeezed)
            .find(|table| table.contains(&format!("\nid = \"{id}\"\n")));

        found.unwrap_or_else(|| panic!("no route {id} in\n{}", self.text))
    }

    pub fn is_closed(&self, id: &str) -> bool {
        self.route(id).contains("This route is closed")
    }
}

/// Converts the first of the files. What it prints has to pass `check`.
pub async fn convert(files: &[(&str, &str)], flags: &[&str]) -> Converted {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name).display().to_string();
    for (name, text) in files {
        fs::create_dir_all(
            folder
                .path()
                .join(name)
                .parent()
                .expect("it is in the folder"),
        )
        .expect("a folder");
        fs::write(path(name), text).expect("a file");
    }

    let output = shoal(&[&["convert", &path(files[0].0)], flags].concat(), &[], "").await;
    let [text, said] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("a text"));
    if !text.is_empty() {
        fs::write(path("shoal.toml"), &text).expect("a file");
        let checked = shoal(
            &["check", "--without-secrets", &path("shoal.toml")],
            &[],
            "",
        )
        .await;
        assert!(checked.status.success(), "{text}{checked:?}");
    }

    Converted {
        status: output.status.code().expect("a status"),
        text,
        said,
    }
}
