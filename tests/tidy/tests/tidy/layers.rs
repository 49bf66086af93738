//! Checks that the folders of a crate import in one direction.

use super::{File, before_tests, code, none, read, rust, words};
use std::sync::LazyLock;

/// The modules of a crate, from the top. Each imports only from those after it.
const LAYERS: &[(&str, &[&str])] = &[
    (
        "node/src/",
        &[
            "cli",
            "lifecycle",
            "admin",
            "node",
            "documents",
            "objects",
            "backup_report",
            "inputs",
        ],
    ),
    (
        "node/data_plane/src/",
        &[
            "listener",
            "request",
            "membership",
            "live",
            "records",
            "previous_release",
            "outbound",
            "usage",
            "queues",
            "cache",
            "bodies",
            "telemetry",
            "protocol",
            "world",
        ],
    ),
    (
        "actors/src/",
        &[
            "pool_controller",
            "service",
            "limiter",
            "runtime",
            "overload",
            "credentials",
            "inputs",
        ],
    ),
    (
        "cluster/src/",
        &[
            "gossip",
            "documents",
            "exclusion",
            "remembered_peers",
            "first_sync",
            "store",
            "freshness",
            "isolation",
            "peers",
            "peer_authenticator",
            "join_token",
            "keyring",
            "replica",
            "limits",
            "bans",
            "purges",
            "topology",
            "visibility",
            "health",
            "member",
            "transfer_pace",
            "per_worker",
            "hybrid_clock",
            "backoff",
            "world",
            "log",
            "dns",
            "load",
            "lock",
            "stable_hash",
            "url_secrets",
            "inputs",
        ],
    ),
    (
        "config/translate/src/",
        &["envoy_yaml", "objects", "convert"],
    ),
    (
        "config/src/",
        &[
            "diff",
            "object_key",
            "pack",
            "assembly",
            "check",
            "bypass",
            "trespass",
            "findings",
            "loader",
            "sections",
            "gateway_config",
            "shared_definitions",
            "own_pages",
            "file",
            "descriptor_table",
            "protection",
            "routing_table",
            "pattern",
            "gateway",
            "bodies",
            "header_names",
            "value_template",
            "expression",
            "json_path",
            "path_pattern",
            "request_values",
            "recording_source",
            "source",
            "allowances",
            "problem",
            "source_text",
            "documents",
            "revision",
            "vault_secret",
            "quota",
            "error_code",
            "log_levels",
            "units",
            "unix_time",
            "secret",
            "names",
            "spelling",
            "networks",
            "client_values",
            "header_text",
            "null_words",
            "percent",
            "panics",
        ],
    ),
];

/// The files that may import from above, each with its reason.
const EXCEPTIONS: [(&str, &str); 2] = [
    (
        "node/src/admin/tests/test_node.rs",
        "starts the real node that the tests of the admin API ask",
    ),
    (
        "node/src/admin/server/fuzzing.rs",
        "is given a running node by the fuzzer",
    ),
];

#[test]
fn no_import_points_upwards() {
    let is_checked = |file: &File| EXCEPTIONS.iter().all(|(path, _)| file.path != *path);
    none(
        rust()
            .filter(is_checked)
            .flat_map(|file| upward_imports(&file))
            .collect(),
        "move what both need down, or pass it in; the order is in LAYERS",
    );
}

#[test]
fn an_import_that_points_upwards_is_found_however_it_is_written() {
    let check = |path: &str, text: &str, expected: usize| {
        let found = upward_imports(&File {
            path: format!("node/data_plane/src/{path}"),
            text: text.into(),
        });
        assert_eq!(found.len(), expected, "{path}: {text}: {found:?}");
    };

    check(
        "request/forward.rs",
        "use crate::{live::{listener, status}, request::Rejection, world};",
        0,
    );
    check(
        "live/snapshot.rs",
        "use crate::{live::status,\n request::Rejection, listener::{a, b}};",
        2,
    );
    check(
        "telemetry.rs",
        "fn f() { crate::listener::accept() } // crate::request",
        1,
    );
    check("telemetry.rs", "use crate::Exported;", 1);
    check(
        "request/forward.rs",
        "use super::super::listener; use super::cors;",
        1,
    );
    check(
        "request.rs",
        "use super::listener;\n#[cfg(test)]\nmod tests { use super::*; }",
        1,
    );
    check("unlisted.rs", "", 1);
}

#[test]
fn a_name_from_the_root_of_config_counts_for_the_module_that_exports_it() {
    let check = |path: &str, text: &str, expected: usize| {
        let found = upward_imports(&File {
            path: format!("config/src/{path}"),
            text: text.into(),
        });
        assert_eq!(found.len(), expected, "{path}: {text}: {found:?}");
    };

    check(
        "gateway/route.rs",
        "use crate::{Limit, RouteId, SourceLocation};",
        0,
    );
    check(
        "gateway/route.rs",
        "use crate::{GatewayConfig, RouteId, RoutingTable, load_text};",
        3,
    );

    check("bodies.rs", "use crate::Route;", 1);
    assert_eq!(
        CONFIG_ROOT.matches('*').count(),
        1,
        "only `gateway` may be exported with `*`; list the names of other modules"
    );
}

static CONFIG_ROOT: LazyLock<String> = LazyLock::new(|| code(&read("config/src/lib.rs")));

/// Returns the module from which the root of `config` exports a name. A name that is not listed
/// there comes from `gateway::*`.
fn exporter_in_config(name: &str) -> &'static str {
    for export in CONFIG_ROOT.split("pub use ").skip(1) {
        let mut path = words(export.split(';').next().unwrap_or_default());
        if let Some(module) = path.next()
            && path.any(|word| word == name)
        {
            return module;
        }
    }

    "gateway"
}

fn upward_imports(file: &File) -> Vec<String> {
    let Some((module, layers)) = LAYERS
        .iter()
        .find_map(|(folder, layers)| Some((file.path.strip_prefix(folder)?, *layers)))
    else {
        return Vec::new();
    };

    let module: Vec<&str> = module.trim_end_matches(".rs").split('/').collect();
    let rank = |name: &str| layers.iter().position(|layer| *layer == name);
    let own = match rank(module[0]) {
        Some(own) => own,
        None if module == ["lib"] || module == ["main"] => 0,
        None => return vec![format!("{} is in no layer", file.path)],
    };

    let code = code(&file.text);
    let to_root = "super::".repeat(module.len());

    // In a test module, the first `super` is the file itself.
    let by_super = before_tests(&code)
        .match_indices(&to_root)
        .map(|(at, path)| at + path.len());
    let starts = code
        .match_indices("crate::")
        .map(|(at, path)| at + path.len())
        .chain(by_super);
    let named = starts.flat_map(|at| first_segments(&code[at..]));

    // The modules of `config` import through its root, which in `cluster` exports all of `world`. In
    // other crates, what the root exports counts as the top layer.
    let exported_rank = |name: &str| {
        if file.path.starts_with("config/src/") {
            rank(exporter_in_config(name))
        } else if file.path.starts_with("cluster/src/") {
            rank("world")
        } else {
            None
        }
    };

    named
        .filter(|name| rank(name).or_else(|| exported_rank(name)).unwrap_or(0) < own)
        .map(|name| format!("{} imports {name}", file.path))
        .collect()
}

/// `a` for `a::b`; `a` and `c` for `{a::b, c}`.
fn first_segments(path: &str) -> Vec<&str> {
    let first_word = |at: usize| words(path[at..].split('}').next().unwrap_or_default()).next();
    if !path.starts_with('{') {
        return first_word(0).into_iter().collect();
    }

    let mut depth = 0;
    let mut segments = Vec::new();
    for (at, c) in path.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match (depth, c) {
            (0, _) => break,
            (1, '{' | ',') => segments.extend(first_word(at)),
            _ => {}
        }
    }

    segments
}

/// These read the files of other gateways, Kubernetes objects or the schemas of users, or make the
/// OpenAPI document itself.
const READS_FOREIGN_JSON: [&str; 5] = [
    "node/src/cli/documents.rs",
    "node/src/cli/kubernetes.rs",
    "node/src/cli/keys/import/kong",
    "node/src/admin/analysis/impact/schema_fit",
    "node/src/admin/paths/openapi.rs",
];

#[test]
fn commands_and_handlers_read_no_reply_by_string_keys() {
    let is_checked = |path: &str| {
        ["node/src/cli", "node/src/admin"]
            .iter()
            .any(|folder| path.starts_with(folder))
            && !path.contains("tests")
            && !READS_FOREIGN_JSON
                .iter()
                .any(|other| path.starts_with(other))
    };

    let mut found = Vec::new();
    for file in rust().filter(|file| is_checked(&file.path)) {
        let product = file.text.split("#[cfg(test)]").next().unwrap_or_default();
        for (number, line) in (1..).zip(product.lines()) {
            let is_index = |(at, _): (usize, &str)| {
                line[..at]
                    .ends_with(|before: char| before.is_alphanumeric() || "_])?".contains(before))
            };

            if line.match_indices("[\"").any(is_index) && !line.trim_start().starts_with("//") {
                found.push(format!("{}:{number}", file.path));
            }
        }
    }

    none(
        found,
        "give the reply a type in node/api, and read its field",
    );
}
