//! Checks the order inside `request/`. Its parts stand on floors, and a part imports only from
//! lower floors: neither from its own floor nor through the folder's root file.

use super::{File, before_tests, code, none, rust};

struct Building {
    /// The crate's source directory.
    source: &'static str,
    module: &'static str,
    /// From the top.
    floors: &'static [&'static [&'static str]],
}

const BUILDINGS: [Building; 1] = [Building {
    source: "node/data_plane/src/",
    module: "request",
    floors: &[
        &["failover", "pages", "delivery", "lookups", "tunnel"],
        &["admit", "prepare", "act", "finish"],
        &["features"],
        &["send"],
        &["values"],
        &["state"],
        &["connection"],
        &["environment"],
        &["rejection"],
        &["step"],
    ],
}];

#[test]
fn no_part_of_a_request_imports_from_its_own_floor_or_above() {
    none(
        rust().flat_map(|file| upward_imports(&file)).collect(),
        "move what both need to a lower floor, or pass it in; the order is in BUILDINGS",
    );
}

#[test]
fn an_import_from_a_higher_floor_is_found_however_it_is_written() {
    for (path, text, expected) in [
        (
            "admit/bans.rs",
            "use crate::{live::bans, request::{admit::hooks, state::head::Arrival}};",
            0,
        ),
        (
            "admit/bans.rs",
            "use super::{identify, super::features::cors};",
            0,
        ),
        (
            "admit/bans.rs",
            "use crate::{request::{state::head, act::{self, files as f}}};",
            2,
        ),
        ("admit/bans.rs", "use crate::request::Rejection;", 1),
        ("admit.rs", "use super::finish;", 1),
        (
            "state/head.rs",
            "fn f() { crate::request::send::forward() }",
            1,
        ),
        ("state/head.rs", "use super::super::*;", 1),
        ("state/head.rs", "use crate::request;", 1),
        ("state/head.rs", "struct A; // crate::request::act", 0),
        ("unlisted.rs", "", 1),
    ] {
        let found = upward_imports(&File {
            path: format!("node/data_plane/src/request/{path}"),
            text: text.into(),
        });
        assert_eq!(found.len(), expected, "{path}: {text}: {found:?}");
    }
}

impl Building {
    fn floor_of(&self, part: &str) -> Option<usize> {
        self.floors.iter().position(|floor| floor.contains(&part))
    }
}

fn upward_imports(file: &File) -> Vec<String> {
    let mut found = Vec::new();
    for building in &BUILDINGS {
        let Some(path) = file.path.strip_prefix(building.source) else {
            continue;
        };

        let module: Vec<&str> = path.trim_end_matches(".rs").split('/').collect();
        let [top, part, ..] = module[..] else {
            continue;
        };
        if top != building.module || module.contains(&"tests") {
            continue;
        }

        let Some(own_floor) = building.floor_of(part) else {
            return vec![format!("{} is on no floor", file.path)];
        };

        let code = code(&file.text);
        for named in named_paths(before_tests(&code), &module) {
            let is_allowed = match &named[..] {
                [top, other, ..] if *top == building.module => {
                    *other == part || building.floor_of(other) > Some(own_floor)
                }
                [top] => *top != building.module,
                _ => true,
            };

            if !is_allowed {
                found.push(format!("{} imports {}", file.path, named.join("::")));
            }
        }
    }

    found
}

/// Returns each path in the code of `module` that begins with `crate` or `super`, from the root of
/// the crate.
fn named_paths<'a>(code: &'a str, module: &[&'a str]) -> Vec<Vec<&'a str>> {
    let mut paths = Vec::new();
    let mut rest = code;
    while let Some(start) = ["crate::", "super::"]
        .iter()
        .filter_map(|word| rest.find(word))
        .min()
    {
        rest = read_tree(&rest[start..], module.to_vec(), &mut paths);
    }

    paths
}

/// Reads a path such as `a::{b, c::d}`, which continues `path`, and returns the text after it.
fn read_tree<'a>(
    mut text: &'a str,
    mut path: Vec<&'a str>,
    found: &mut Vec<Vec<&'a str>>,
) -> &'a str {
    loop {
        if let Some(list) = text.strip_prefix('{') {
            text = list.trim_start();
            while !text.starts_with('}') {
                let after = read_tree(text, path.clone(), found);
                let end = after.find([',', '}']).expect("a list ends");
                text = after[end..].trim_start_matches(',').trim_start();
            }
            return &text[1..];
        }

        let end = text.find(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let (segment, after) = text.split_at(end.unwrap_or(text.len()));
        match segment {
            "crate" => path.clear(),
            "super" => _ = path.pop(),
            "self" | "" => {}
            name => path.push(name),
        }

        let Some(after) = after.strip_prefix("::") else {
            found.push(path);
            return after;
        };
        text = after;
    }
}
