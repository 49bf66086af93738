//! Generates `docs/configuration.md` from the tables in `file`.
//!
//! A table that several keys have in common, such as TLS settings, is listed once; the other keys
//! refer to it.

use super::{
    Root,
    reader::ConfigValue,
    value_schema::{KeySchema, TableSchema, ValueSchema, join_with_or},
};
use config::ByteSize;
use std::{collections::BTreeMap, fmt::Write};

/// Returns the configuration reference as Markdown, with the type, default and description of every
/// key.
pub fn manual() -> String {
    let ValueSchema::Table(root) = Root::schema() else {
        unreachable!("a file is a table")
    };

    let mut page = INTRODUCTION.to_string();
    page += "\n## Top level\n";
    let keys = (root.keys)();
    let plain: Vec<ManualRow> = keys
        .iter()
        .filter(|key| key.schema.table().is_none())
        .map(|key| row(key, key.name.to_string()))
        .collect();
    page += &markdown_table(&plain);

    // A nested table is listed once, and readers look for it under the route first.
    let mut sections: Vec<_> = keys.iter().enumerate().collect();
    sections.sort_by_key(|(_, key)| key.name != "route");

    let mut listed = Vec::new();
    let mut texts = BTreeMap::new();
    for (position, key) in sections {
        let Some(table) = key.schema.table() else {
            continue;
        };

        let header = table_header(key.name, &key.schema);
        let rows = markdown_table(&section_rows(&table, "", &header, &mut listed));
        texts.insert(
            position,
            format!("\n## `{header}`\n\n{}\n{rows}", join_doc_lines(key.doc)),
        );
    }

    page.extend(texts.into_values());
    page
}

/// Returns the header of a top-level table: `[node]`, `[service.NAME]` or `[[route]]`.
pub(crate) fn table_header(name: &str, schema: &ValueSchema) -> String {
    match schema {
        ValueSchema::List(_) => format!("[[{name}]]"),
        ValueSchema::Map(_) => format!("[{name}.NAME]"),
        _ => format!("[{name}]"),
    }
}

/// Joins the lines of a doc comment into one paragraph.
pub(crate) fn join_doc_lines(doc: &[&str]) -> String {
    doc.iter()
        .map(|line| line.trim())
        .collect::<Vec<_>>()
        .join(" ")
}

#[derive(PartialEq)]
struct ManualRow {
    name: String,
    kind: String,
    default: String,
    description: String,
}

/// A nested configuration table whose keys the generated reference already lists.
struct ListedTable {
    /// The reference's rows for the nested table, with key names relative to that table.
    rows: Vec<ManualRow>,
    section: String,
    key: String,
}

/// Returns the rows of a section: its keys, and those of nested tables with their path in front.
fn section_rows(
    table: &TableSchema,
    prefix: &str,
    section: &str,
    listed: &mut Vec<ListedTable>,
) -> Vec<ManualRow> {
    let mut rows = Vec::new();

    // These keys repeat tables of their route. They come last, so that the rows are `cache.ttl` and
    // not `operations.NAME.cache.ttl`.
    let (last, first): (Vec<_>, Vec<_>) = (table.keys)().into_iter().partition(|key| {
        ["fallback", "operations"].contains(&key.name) && key.schema.table().is_some()
    });
    for key in first.into_iter().chain(last) {
        let name = format!("{prefix}{}", key.name);
        let mut own = row(&key, name.clone());
        let Some(inner) = nested_table(&key) else {
            rows.push(own);
            continue;
        };

        let inner_rows = all_rows(&inner, "");
        if let Some(earlier) = listed.iter().find(|earlier| earlier.rows == inner_rows) {
            let place = if earlier.section == section {
                String::new()
            } else {
                format!(" of `{}`", earlier.section)
            };
            own.description += &format!(" Same keys as `{}`{place}.", earlier.key);
            rows.push(own);
        } else {
            listed.push(ListedTable {
                rows: inner_rows,
                section: section.to_string(),
                key: name.clone(),
            });

            rows.push(own);
            rows.extend(section_rows(
                &inner,
                &nested_prefix(&name, &key.schema),
                section,
                listed,
            ));
        }
    }

    rows
}

/// Returns the rows of a table and of all tables in it.
fn all_rows(table: &TableSchema, prefix: &str) -> Vec<ManualRow> {
    let mut rows = Vec::new();
    for key in (table.keys)() {
        let name = format!("{prefix}{}", key.name);
        rows.push(row(&key, name.clone()));
        if let Some(inner) = nested_table(&key) {
            rows.extend(all_rows(&inner, &nested_prefix(&name, &key.schema)));
        }
    }

    rows
}

/// Returns the table that a key holds, if its keys need rows of their own. References to files and
/// environment variables are described in the introduction instead.
fn nested_table(key: &KeySchema) -> Option<TableSchema> {
    key.schema.table().filter(|table| !is_reference(table))
}

fn nested_prefix(name: &str, schema: &ValueSchema) -> String {
    let step = match schema {
        ValueSchema::List(_) => "[].",
        ValueSchema::Map(_) => ".NAME.",
        ValueSchema::Any(schemas)
            if schemas
                .iter()
                .any(|schema| matches!(schema, ValueSchema::List(_))) =>
        {
            "[]."
        }
        _ => ".",
    };

    format!("{name}{step}")
}

fn is_reference(table: &TableSchema) -> bool {
    let keys = (table.keys)();
    keys.iter().any(|key| key.name == "file")
        && keys
            .iter()
            .all(|key| ["env", "default", "file", "expand", "key_vault"].contains(&key.name))
}

fn row(key: &KeySchema, name: String) -> ManualRow {
    let mut description = join_doc_lines(key.doc);
    let default = match (key.default, key.required) {
        (_, true) => "required".to_string(),
        (Some("{}" | "[]") | None, _) if description.contains(DEFAULT_MARK) => {
            take_default(&mut description)
        }
        (Some("{}"), _) | (None, _) => "–".to_string(),
        (Some(default), _) => format!("`{default}`"),
    };

    ManualRow {
        name,
        kind: type_text(&key.schema),
        default,
        description,
    }
}

/// Begins the sentence of a doc comment that gives a default which is no fixed value.
const DEFAULT_MARK: &str = " Default: ";

fn take_default(description: &mut String) -> String {
    let whole = std::mem::take(description);
    let (before, rest) = whole.split_once(DEFAULT_MARK).unwrap_or((&whole, ""));
    let (default, after) = rest
        .split_once(". ")
        .unwrap_or((rest.trim_end_matches('.'), ""));
    *description = format!("{before} {after}").trim_end().to_string();
    default.to_string()
}

fn markdown_table(rows: &[ManualRow]) -> String {
    let mut table =
        "\n| key | type | default | description |\n| --- | --- | --- | --- |\n".to_string();
    for row in rows {
        let cell = |text: &str| text.replace('|', "\\|");

        // Writing to a string cannot fail.
        let _ = writeln!(
            table,
            "| `{}` | {} | {} | {} |",
            row.name,
            cell(&row.kind),
            cell(&row.default),
            cell(&row.description)
        );
    }

    table
}

fn type_text(schema: &ValueSchema) -> String {
    match schema {
        ValueSchema::Anything => "any value".to_string(),
        ValueSchema::Text(text) => text
            .what
            .trim_start_matches("a ")
            .trim_start_matches("an ")
            .to_string(),
        ValueSchema::Keywords(words) => {
            join_with_or(words.iter().map(|word| format!("`\"{word}\"`")))
        }
        ValueSchema::Boolean => "boolean".to_string(),
        ValueSchema::Whole { min, max } if min == max => format!("`{min}`"),
        ValueSchema::Whole { min, max } if *max >= i64::from(u32::MAX) => {
            format!("integer from {min}")
        }
        ValueSchema::Whole {
            min: min @ 0..,
            max,
        } => format!("integer {min}–{max}"),
        ValueSchema::Whole { min, max } => format!("integer, {min} to {max}"),
        ValueSchema::Size {
            min: ByteSize(0),
            max: ByteSize(u64::MAX),
        } => "size".to_string(),
        ValueSchema::Size { min, max } => format!("size, {min} to {max}"),
        ValueSchema::Number { min, max } => format!("number, {min} to {max}"),
        ValueSchema::List(of) => format!("list of: {}", type_text(of)),
        ValueSchema::Map(of) => format!("table of: {}", type_text(of)),
        ValueSchema::Table(table) if is_reference(table) => match (table.keys)().len() {
            2 => "`{file}` or `{key_vault}`".to_string(),
            _ => "`{env}`, `{file}` or `{key_vault}`".to_string(),
        },
        ValueSchema::Table(_) => "table".to_string(),
        ValueSchema::Any(schemas) => {
            if let [one, ValueSchema::List(items)] = &schemas[..]
                && type_text(items) == type_text(one)
            {
                let one = type_text(one);
                return if one.ends_with(", or a list") {
                    format!("{one} that may contain lists")
                } else {
                    format!("{one}, or a list")
                };
            }

            let mut kinds: Vec<String> = schemas.iter().map(type_text).collect();
            kinds.dedup();
            kinds.join(", or ")
        }
    }
}

const INTRODUCTION: &str = r#"# Configuration

<!-- Generated from the doc comments in config/reader/src/file.rs and config/reader/src/file/. -->

This reference lists every configuration key with its type, default and description.
`shoal check FILE` reports all errors in a file with their line numbers; `shoal config schema` prints a JSON Schema for editors.
The guides explain [routes](routing.md), [timeouts and retries](timeouts.md), [headers](headers.md), [TLS](tls.md), [limits](limits.md), [API keys](keys.md), [health checks](health.md), [clusters](cluster.md) and [operation](operating.md).

A small configuration:

```toml
[listen.main]
bind = "0.0.0.0:8080"

[service.hello]
endpoints = ["http://127.0.0.1:3000"]

[[route]]
match   = "GET /hello/{name}"
service = "hello"
limit   = ["10/s per client_ip"]
```

## Values

Configuration files are written in TOML.
Unknown keys are errors.

| value | written as |
| --- | --- |
| duration | `"250ms"`, `"30s"`, `"5m"`, `"1h"`, `"1d"` |
| size | `"500B"`, `"64KiB"`, `"1MiB"`, `"1GiB"`; `KB`, `MB` and `GB` are powers of 1000 |
| rate | `"100/s"`, `"5/min"`, `"1000/h"`, `"1/d"`, `"1/10s"` |
| percentage | `"20%"`, `"0.5%"` |
| network | `"10.0.0.0/8"`, `"2001:db8::/32"`, or a single address |
| `{env}`, `{file}`, `{key_vault}` | `{ env = "NAME" }`, `{ env = "NAME", default = "…" }`, `{ expand = "Bearer ${NAME}" }`, `{ file = "/path" }`, `{ key_vault = "https://NAME.vault.azure.net/secrets/NAME" }` |
| path | a file path; a relative path starts at the directory of the file that contains it |

Any key that takes a string, a number or a list of them can also read its value from environment variables, with `{ env = … }` or `{ expand = … }`: see [secrets and variables](secrets.md).

### Matches

A route selects requests with `match = "[METHOD[,METHOD] ][HOST]/PATH"`.
Without a method it matches every method, and without a host every host.
`*.example.com` matches one or more labels before `example.com`, and `auth.*` one or more after `auth`.

| segment | matches |
| --- | --- |
| `orders` | exactly this segment |
| `{id}` | one non-empty segment |
| `**`, `{rest=**}` | the rest of the path, even if empty; only at the end |
| `api*`, `api{rest=*}` | every path that begins with this prefix, such as `/api`, `/apis` and `/api/x`; only at the end |

`/v1/**` matches `/v1`, `/v1/` and `/v1/x`, but not `/v10`; `/v1` does not match `/v1/`.
`/v1/*` matches `/v1/` and `/v1/x/y`, but not `/v1`.
Paths are normalised before matching: unreserved characters are decoded, dot segments are resolved, and double slashes are merged.

The most specific route wins, regardless of the order in the file.
Routes are compared by these criteria, in order:

1. the host: exact, then the longest `*.NAME`, then the longest `NAME.*`, then any
2. the path, segment by segment from the left: literal, then `{name}`, then the longest `TEXT*`, then `**`
3. whether the route names a method
4. the number of `headers`, then of `query` parameters
5. whether the route has a `path_regex`
6. `priority`

Two equally specific routes that can match the same request are an error.

### Defaults for routes

```toml
[defaults]
auth         = "partner"
limit        = "plan"
deadlines    = { total = "10s" }
response.set = { x-frame-options = "DENY" }

[[route]]                       # uses all defaults
match   = "/orders/**"
service = "orders"

[[route]]
match     = "/reports/**"
service   = "reports"
deadlines = { total = "2m" }    # replaces the default

[[route]]
match   = "GET /status"
service = "status"
auth    = "none"                # no API key needed
limit   = []                    # no limit
```

A route's `deny`, `scopes`, `roles` and `process` add to their defaults.
Its `claims` and header changes replace only the claims and headers that they name.
An empty value such as `deny = []` or `claims = {}` drops the default, and with `inherit = false` each of these keys replaces it.

Any other key that a route sets replaces the whole default, as `auth`, `allow` and `limit` do.
With `deadlines = { connect = "1s" }`, the `total` of 10 seconds no longer applies.

### Keys

`limit`, `sticky` and `balance.hash` group requests by a key, which is one of `client_ip` (for IPv6, the /64 network), `client` (the owner of the API key), `api_key`, `claim:NAME`, `header:NAME`, `cookie:NAME`, `path:CAPTURE`, `host` or `route`.
"#;
