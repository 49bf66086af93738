//! Assembles the TOML tables of a converted configuration: names them, makes the routes that
//! `shoal check` would refuse answer 503, and moves what all routes share into `[defaults]`.

mod passed_headers;
mod rewording;
mod tunnels;

use super::{
    Conversion, ConvertError,
    comment::{Comment, closed_line, without_repetitions},
    ledger::Ledger,
    toml_text::{Keys, TUNNEL_HEADER, Table, write_comment},
};
use config::{ConfigProblem, Severity, problem::codes, source::WithoutExternalValues};
use config_reader::load_text;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};
use tunnels::Tunnels;

/// The maximum number of rounds in which the converted configuration is checked and repaired.
/// Several are needed because one error can hide another.
const CHECKS_MAX: usize = 12;

/// The maximum length of a generated name, before a number is appended to make it unique.
const NAME_LENGTH_MAX: usize = 60;

const LEGEND: &str = "Review the comments that begin with `differs`, `lost` or `ignored`. Routes \
                      marked `closed` respond with 503 until you fix them.";

const BYPASS_NOTE: &str = "As in the original, callers can reach by this way what another route \
                           protects.";

/// The starts of the table headers that come first in the file, in their order.
const TABLE_ORDER: [&str; 4] = ["[node", "[listen", "[auth", "[limit"];

/// The keys whose default applies only to routes with a service.
const SERVICE_DEFAULTS: [&str; 10] = [
    "transparent",
    "path_case",
    "buffer_uploads",
    "request.set",
    "request.remove",
    "response.remove",
    "response.links",
    "deadlines",
    "max_body",
    "errors",
];

/// The keys whose default applies to all routes.
const GENERAL_DEFAULTS: [&str; 8] = [
    "compress",
    "cors",
    "limit_headers",
    "access_log",
    "response.set",
    "response.add",
    "response.always",
    "response.on_success",
];

/// A converted configuration as TOML.
struct Rendered {
    text: String,
    /// The line at which each table begins, then each route, and then each tunnel.
    first_lines: Vec<usize>,
}

impl Rendered {
    /// Returns the index in `first_lines` of the table or route that has `line`.
    fn index_at(&self, line: usize) -> usize {
        let begun = self.first_lines.partition_point(|first| *first <= line);
        begun.saturating_sub(1)
    }
}

#[derive(Default)]
pub(super) struct Output {
    /// The comments at the top of the output file.
    pub(super) head: Vec<String>,
    /// All TOML tables of the converted configuration except the routes and tunnels.
    tables: Vec<Table>,
    routes: Vec<Table>,
    tunnels: Tunnels,
    /// How often each name has been requested for a generated TOML table, by kind of table and
    /// name. Used to make names unique.
    names: BTreeMap<(&'static str, String), usize>,
    /// The name given to each generated TOML table, by its kind, requested name and keys.
    defined: BTreeMap<(&'static str, String, String), String>,
}

impl Output {
    /// Adds a table such as `[node]` to the converted configuration, unless it is empty.
    pub(super) fn add(&mut self, name: &str, keys: Keys) {
        if !keys.is_empty() {
            self.tables.push(Table {
                header: format!("[{name}]"),
                keys,
                ..Table::default()
            });
        }
    }

    /// Adds a `[KIND.NAME]` table to the converted configuration, unless there is one with these
    /// keys already, and returns its name.
    pub(super) fn define(&mut self, kind: &'static str, wanted: &str, keys: Keys) -> String {
        self.define_separately(kind, wanted, 0, keys)
    }

    /// Adds a `[KIND.NAME]` table to the converted configuration and returns its name. An existing
    /// table with the same keys is reused only if it has the same `serial`, so that equal limits
    /// can be kept separate.
    pub(super) fn define_separately(
        &mut self,
        kind: &'static str,
        wanted: &str,
        serial: usize,
        keys: Keys,
    ) -> String {
        let identity = (kind, wanted.to_string(), json!([serial, keys]).to_string());
        if let Some(name) = self.defined.get(&identity) {
            return name.clone();
        }

        let name = self.unique_name(kind, wanted);
        self.tables.push(Table {
            header: format!("[{kind}.{name}]"),
            keys,
            ..Table::default()
        });

        self.defined.insert(identity, name.clone());
        name
    }

    /// Adds routes to the output. The first key of each is its preferred id, which is made unique.
    pub(super) fn add_routes(&mut self, routes: Vec<Table>) {
        for mut route in routes {
            route.header = "[[route]]".into();
            if let Some((_, id)) = route.keys.first_mut() {
                *id = self
                    .unique_name("route", id.as_str().unwrap_or_default())
                    .into();
            }

            self.routes.push(route);
        }
    }

    /// Turns `wanted` into a name that no other table of this `kind` has: `/api/v1` becomes
    /// `api-v1`, and the next time `api-v1-2`.
    fn unique_name(&mut self, kind: &'static str, wanted: &str) -> String {
        let words: Vec<&str> = wanted
            .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .filter(|word| !word.is_empty())
            .collect();
        let mut base = if words.is_empty() {
            "root".into()
        } else {
            words.join("-").to_ascii_lowercase()
        };

        base.truncate(NAME_LENGTH_MAX);
        let mut name = base.clone();
        while self.names.contains_key(&(kind, name.clone())) {
            let count = self.names.entry((kind, base.clone())).or_default();
            *count += 1;
            name = format!("{base}-{count}");
        }

        self.names.insert((kind, name.clone()), 1);
        name
    }

    /// Returns the converted file. The first line of `head` has to be its title.
    pub(super) fn finish(mut self, mut ledger: Ledger) -> Conversion {
        self.head.insert(1, LEGEND.into());
        if !self.tunnels.tables.is_empty() {
            self.head.insert(2, tunnels::LEGEND.into());
        }
        self.head
            .extend(ledger.take_comments().iter().map(ToString::to_string));
        self.tables.sort_by_key(rank_in_file);

        let converted = self.repaired(&mut ledger).and_then(|text| {
            passed_headers::write(&mut self.routes, &text);
            self.repaired(&mut ledger)
        });
        let mut text = match converted {
            Ok(text) => text,
            Err(error) => return self.all_closed(&error.message, ledger),
        };

        // The shorter form with `[defaults]` is used only if it passes the check too.
        self.share_defaults();
        let shorter = self.render().text;
        if errors_of(&shorter).is_empty() {
            text = shorter;
        }

        let closed_routes = self
            .routes
            .iter()
            .filter(|route| !route.closed.is_empty())
            .count();

        Conversion {
            text,
            counts: ledger.counts(),
            notes: ledger.notes,
            routes: self.routes.len(),
            closed_routes,
            tunnels: self.tunnels.count(),
            closed_tunnels: self.tunnels.closed_count(),
        }
    }

    /// Returns a file that answers 503 on loopback, and has all that was converted as comments.
    pub(super) fn all_closed(self, why: &str, mut ledger: Ledger) -> Conversion {
        ledger.note(&closed_line(why));
        let mut closed = Self::default();
        closed.head.push(
            "This configuration serves no traffic. Fix the commented-out configuration below the \
             first route, uncomment it, then delete `[listen.closed]` and that first route."
                .into(),
        );
        closed.add("listen.closed", vec![("bind", "127.0.0.1:8080".into())]);

        closed.add_routes(vec![Table {
            keys: vec![("id", "closed".into()), ("match", "/**".into())],
            closed: vec![why.into()],
            ..Table::default()
        }]);

        let mut text = closed.render().text + "\n";
        for line in self.render().text.lines() {
            write_comment(&mut text, line);
        }

        let routes = self.routes.len().max(1);
        Conversion {
            text,
            counts: ledger.counts(),
            notes: ledger.notes,
            routes,
            closed_routes: routes,
            tunnels: self.tunnels.count(),
            closed_tunnels: self.tunnels.count(),
        }
    }

    /// Repairs the converted configuration until `shoal check` accepts every table, and returns its
    /// text. A route that names a removed table fails the next check.
    fn repaired(&mut self, ledger: &mut Ledger) -> Result<String, ConvertError> {
        let mut message = String::new();
        for _ in 0..CHECKS_MAX {
            let rendered = self.render();
            let errors = errors_of(&rendered.text);
            let Some(first) = errors.first() else {
                return Ok(rendered.text);
            };

            message = format!("the converted configuration is invalid: {}", first.message);
            if !self.reword(&errors, &rendered) {
                self.repair(&errors, &rendered, ledger)?;
            }
        }

        Err(unusable(message))
    }

    /// Corrects those `errors` that need not close a route. Returns whether there were any.
    fn reword(&mut self, errors: &[ConfigProblem], rendered: &Rendered) -> bool {
        let mut tables: Vec<_> = self.tables.iter_mut().chain(&mut self.routes).collect();
        let mut has_changed = false;
        for error in errors {
            if let Some(table) = tables.get_mut(rendered.index_at(error.place.line as usize)) {
                has_changed |= rewording::reword(table, error);
            }
        }

        has_changed
    }

    /// Makes each route that has one of the `errors` answer 503, and removes each other table that
    /// has one.
    fn repair(
        &mut self,
        errors: &[ConfigProblem],
        rendered: &Rendered,
        ledger: &mut Ledger,
    ) -> Result<(), ConvertError> {
        let mut refused = BTreeSet::new();
        let mut of_tunnels = Vec::new();
        let mut unreachable = BTreeSet::new();
        for ConfigProblem {
            place,
            message,
            code,
            help,
            ..
        } in errors
        {
            let index = rendered.index_at(place.line as usize);
            if self.declare_open(code, help.as_deref().unwrap_or_default(), index) {
                continue;
            }

            if *code == codes::UNREACHABLE_ROUTE
                && let Some(route) = self.route_at(index)
            {
                // A route for a path with `;` does match, and would let its requests go if omitted.
                let has_semicolon = route
                    .get("match")
                    .is_some_and(|it| it.to_string().contains(';'));
                if has_semicolon && !route.has("semicolon") {
                    route.keys.push(("semicolon", "keep".into()));
                } else {
                    let line = format!("route {} is omitted: {message}", route.keys[0].1);
                    ledger.note(&line);
                    self.head.push(line);
                    unreachable.insert(index);
                }
            } else if let Some(part) = self.tunnel_part_at(index) {
                of_tunnels.push((part, message.as_str()));
            } else if let Some(Table { header, .. }) = self.tables.get(index) {
                // Without these, routes would be served where or to whom they should not be.
                if header.starts_with("[node") || header.starts_with("[listen") {
                    return Err(unusable(format!(
                        "the converted {header} is invalid: {message}"
                    )));
                }

                let reason = format!("{header} is invalid and was omitted: {message}");
                let line = closed_line(&reason);
                ledger.note(&line);
                self.head.push(line);
                refused.insert(header.clone());
            } else if let Some(route) = self.routes.get_mut(index - self.tables.len()) {
                let (_, id) = &route.keys[0];
                let reason = format!("route {id} is invalid: {message}");
                ledger.note(&closed_line(&reason));
                route.closed.push(reason);
            }
        }

        for index in unreachable.into_iter().rev() {
            self.routes.remove(index - self.tables.len());
        }
        self.tables.retain(|table| !refused.contains(&table.header));
        self.repair_tunnels(of_tunnels, ledger)
    }

    fn route_at(&mut self, index: usize) -> Option<&mut Table> {
        self.routes.get_mut(index.checked_sub(self.tables.len())?)
    }

    /// Writes the keys that keep routes as open as their originals are, where the error with this
    /// `code` and `help` asks for them. Returns whether it is such an error.
    fn declare_open(&mut self, code: &str, help: &str, index: usize) -> bool {
        let mut all = self.routes.iter_mut().chain(&mut self.tunnels.tables);
        match code {
            codes::UNNAMED_LISTENERS => {
                for table in all.filter(|table| !table.has("listen")) {
                    table.keys.push(("listen", json!([])));
                }
            }
            codes::BYPASSED_ROUTE => {
                let table = all
                    .nth(index - self.tables.len())
                    .expect("the error is at a route");
                table.comments.push(Comment::Heading(BYPASS_NOTE.into()));

                let lists = ["scopes", "roles", "require", "allow"].map(|key| (key, json!([])));
                for (key, value) in [("auth", json!("none")), ("claims", json!({}))]
                    .into_iter()
                    .chain(lists)
                {
                    if help.contains(&format!("`{key} = ")) && !table.has(key) {
                        table.keys.push((key, value));
                    }
                }
            }
            _ => return false,
        }

        true
    }

    fn render(&self) -> Rendered {
        // If a file has auth providers, a route without `auth` asks for a credential of one of
        // them. So the routes that need none have to say `auth = "none"`.
        let has_provider = self
            .tables
            .iter()
            .any(|table| table.header.starts_with("[auth."));
        let unavailable = json!({ "status": 503, "body": "This route is closed.\n" });
        let mut keys_when_closed = vec![("respond", unavailable)];
        let mut keys_of_closed_tunnel = self.tunnels.refusing_keys.clone();
        if has_provider {
            keys_when_closed.push(("auth", "none".into()));
            keys_of_closed_tunnel.push(("auth", "none".into()));
        }

        let mut text = String::new();
        for comment in &self.head {
            write_comment(&mut text, comment);
        }

        let mut first_lines = Vec::new();
        let mut line_count = text.matches('\n').count();
        let mut written_comments = BTreeSet::new();
        let tables = self.tables.iter().chain(&self.routes);
        for (index, table) in tables.chain(&self.tunnels.tables).enumerate() {
            let mut section = String::from("\n");
            for line in without_repetitions(&table.comments, &mut written_comments) {
                write_comment(&mut section, &line);
            }

            let is_route = index >= self.tables.len();
            let mut table = table.clone();
            if is_route && has_provider && !table.has("auth") {
                table.keys.push(("auth", "none".into()));
            }
            if table.header == TUNNEL_HEADER {
                table.write(&mut section, &keys_of_closed_tunnel);
            } else {
                table.write(&mut section, &keys_when_closed);
            }

            first_lines.push(line_count + 1);
            line_count += section.matches('\n').count();
            text += &section;
        }

        Rendered { text, first_lines }
    }

    /// Moves the values that all converted routes share into `[defaults]`. Routes that answer 503
    /// because they could not be converted must have the value too, because a default also applies
    /// to routes that a user adds or enables later.
    fn share_defaults(&mut self) {
        let mut defaults = Keys::new();
        for key in SERVICE_DEFAULTS.into_iter().chain(GENERAL_DEFAULTS) {
            let Some(value) = self.shared_value(key) else {
                continue;
            };

            defaults.push((key, value.clone()));
            for route in &mut self.routes {
                route.keys.retain(|(own, _)| *own != key);
            }
        }

        self.add("defaults", defaults);
    }

    /// Returns the value of `key` if its default would apply to several routes, and all of them
    /// have that value.
    fn shared_value(&self, key: &str) -> Option<&Value> {
        // Tunnels would inherit this one.
        if key == "access_log" && !self.tunnels.tables.is_empty() {
            return None;
        }

        let values: Vec<Option<&Value>> = self
            .routes
            .iter()
            .filter(|route| default_applies(key, route))
            .map(|route| route.get(key))
            .collect();

        let first = *values.first()?;
        let is_shared = values.len() > 1 && values.iter().all(|value| *value == first);
        if is_shared { first } else { None }
    }
}

/// Whether a value for `key` in `[defaults]` would concern `route`.
fn default_applies(key: &str, route: &Table) -> bool {
    // Error pages also apply to a route that serves files.
    let is_error_page_of_files = key == "errors" && route.has("files");

    route.has(key)
        || GENERAL_DEFAULTS.contains(&key)
        || route.has("service")
        || is_error_page_of_files
}

fn rank_in_file(table: &Table) -> usize {
    TABLE_ORDER
        .iter()
        .position(|start| table.header.starts_with(start))
        .unwrap_or(usize::MAX)
}

fn errors_of(text: &str) -> Vec<ConfigProblem> {
    let problems = load_text(Path::new("shoal.toml"), text, &WithoutExternalValues(None)).problems;
    problems
        .into_iter()
        .filter(|problem| problem.severity == Severity::Error)
        .collect()
}

fn unusable(message: String) -> ConvertError {
    ConvertError {
        code: codes::BAD_TEXT,
        message,
        help: "fix this in a copy of the original configuration, then convert the copy",
    }
}
