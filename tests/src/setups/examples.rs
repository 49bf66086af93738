//! The set-up of the tests in `examples`.

use crate::gateway::whole;
use std::{
    fs,
    path::{Path, PathBuf},
};

pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the crate lies in the workspace")
        .join("examples")
}

/// The example with addresses that are free on this machine.
pub fn moved(name: &str, replaced: &[(&str, &str)]) -> String {
    let mut text = fs::read_to_string(folder().join(name)).expect("the example is there");
    for (from, to) in replaced {
        assert!(text.contains(from), "{name} has no {from}");
        text = text.replace(from, to);
    }
    whole(&text)
}
