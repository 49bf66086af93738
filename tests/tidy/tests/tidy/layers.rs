//! Checks that the folders of a crate import in one direction.

use super::{File, before_tests, code, none, read, rust, words};
use std::sync::LazyLock;

/// The modules of a crate, from the top. Each imports only from those after it.
const LAYERS: &[(&str, &[&str])] = &[
    (
        "node/admin/src/",
        &[
            "server",
            "paths",
            "handlers",
            "exchange",
            "analysis",
            "console",
            "node",
            "backup_report",
        ],
    ),
    ("node/data_plane/src/", &["listener", "request"]),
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
        "config/reader/src/",
        &[
            "diff",
            "directory",
            "pack",
            "route_tests",
            "assembly",
            "check",
            "bypass",
            "ownership",
            "findings",
            "loader",
            "sections",
            "shared_definitions",
            "own_pages",
            "file",
        ],
    ),
    (
        "config/src/",
        &[
            "newer_protection",
            "route_test",
            "changes",
            "way_back",
            "own_addresses",
            "object_key",
            "gateway_config",
            "descriptor_table",
            "protection",
            "routing_table",
            "hosts",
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

#[test]
fn no_import_points_upwards() {
    none(
        rust().flat_map(|file| upward_imports(&file)).collect(),
        "move what both need down, or pass it in; the order is in LAYERS",
    );
}

#[test]
fn an_import_that_points_upwards_is_found_however_it_is_written() {
    let check = |path: &str, text: &str, expected: usize| {
        let found = upward_imports(&File {
            path: format!("node/admin/src/{path}"),
            text: text.into(),
        });
        assert_eq!(found.len(), expected, "{path}: {text}: {found:?}");
    };

    check(
        "handlers/bans.rs",
        "use crate::{exchange::{paths, server}, handlers::Bans, node};",
        0,
    );
    check(
        "exchange/query.rs",
        "use crate::{exchange::error,\n handlers::Bans, server::{a, b}};",
        2,
    );
    check(
        "console.rs",
        "fn f() { crate::server::accept() } // crate::paths",
        1,
    );
    check("console.rs", "use crate::Exported;", 1);
    check(
        "handlers/bans.rs",
        "use super::super::server; use super::cache;",
        1,
    );
    check(
        "handlers.rs",
        "use super::server;\n#[cfg(test)]\nmod tests { use super::*; }",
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
        "use crate::{GatewayConfig, RouteId, RoutingTable, ConfigDiff};",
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
    "node/admin/src/analysis/impact/schema_fit",
    "node/admin/src/paths/openapi.rs",
];

#[test]
fn commands_and_handlers_read_no_reply_by_string_keys() {
    let is_checked = |path: &str| {
        ["node/src/cli", "node/admin/src"]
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
