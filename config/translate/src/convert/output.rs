//! Assembles the TOML tables of a converted configuration: names them, makes the routes that
//! `shoal check` would refuse answer 503, and moves what all routes share into `[defaults]`.

use super::{
    Conversion, ConvertError,
    comment::{closed_line, without_repetitions},
    ledger::Ledger,
    toml_text::{Keys, Table, write_comment},
};
use config::{ConfigProblem, Severity, load_text, problem::codes, source::WithoutExternalValues};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// The maximum number of rounds in which the converted configuration is checked and repaired.
/// Several are needed because one error can hide another.
const CHECKS_MAX: usize = 8;

const LEGEND: &str = "Read the lines that begin with `differs`, `lost` or `ignored`. \
                      A route below `closed` answers 503 until you decide.";

#[derive(Default)]
pub(super) struct Output {
    /// The comments at the top of the output file.
    pub(super) head: Vec<String>,
    /// All TOML tables of the converted configuration except the routes.
    tables: Vec<Table>,
    routes: Vec<Table>,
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
        self.define_apart(kind, wanted, 0, keys)
    }

    /// Adds a `[KIND.NAME]` table to the converted configuration and returns its name. An existing
    /// table with the same keys is reused only if it has the same `serial`, so that equal limits
    /// can be kept separate.
    pub(super) fn define_apart(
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

    fn unique_name(&mut self, kind: &'static str, wanted: &str) -> String {
        let words: Vec<&str> = wanted
            .split(|it: char| !it.is_ascii_alphanumeric() && it != '_')
            .filter(|word| !word.is_empty())
            .collect();
        let mut base = if words.is_empty() {
            "root".into()
        } else {
            words.join("-").to_ascii_lowercase()
        };

        base.truncate(60);
        let mut name = base.clone();
        while self.names.contains_key(&(kind, name.clone())) {
            let count = self.names.entry((kind, base.clone())).or_default();
            *count += 1;
            name = format!("{base}-{count}");
        }

        self.names.insert((kind, name.clone()), 1);
        name
    }

    pub(super) fn finish(mut self, mut ledger: Ledger) -> Conversion {
        self.head.insert(1, LEGEND.into());
        self.head
            .extend(ledger.take_comments().iter().map(ToString::to_string));
        let rank = |table: &Table| {
            ["[node", "[listen", "[auth", "[limit"]
                .iter()
                .position(|kind| table.header.starts_with(kind))
        };

        self.tables
            .sort_by_key(|table| rank(table).unwrap_or(usize::MAX));
        let mut text = match self.repaired(&mut ledger) {
            Ok(text) => text,
            Err(error) => return self.all_closed(&error.message, ledger),
        };

        self.share_defaults();
        let (shorter, _) = self.text();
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
        }
    }

    /// Returns a file that answers 503 on loopback, and has all that was converted as comments.
    pub(super) fn all_closed(self, why: &str, mut ledger: Ledger) -> Conversion {
        ledger.note(&closed_line(why));
        let mut closed = Self::default();
        closed.head.push(
            "Nothing is served. Correct what follows the first route, and put it in the place of \
             these two tables."
                .into(),
        );
        closed.add("listen.closed", vec![("bind", "127.0.0.1:8080".into())]);

        closed.add_routes(vec![Table {
            keys: vec![("id", "closed".into()), ("match", "/**".into())],
            closed: vec![why.into()],
            ..Table::default()
        }]);

        let mut text = closed.text().0 + "\n";
        for line in self.text().0.lines() {
            write_comment(&mut text, line);
        }

        let routes = self.routes.len().max(1);
        Conversion {
            text,
            counts: ledger.counts(),
            notes: ledger.notes,
            routes,
            closed_routes: routes,
        }
    }

    /// Repairs the converted configuration until `shoal check` accepts every table, and returns its
    /// text. A route that names a removed table fails the next check.
    fn repaired(&mut self, ledger: &mut Ledger) -> Result<String, ConvertError> {
        let mut message = String::new();
        for _ in 0..CHECKS_MAX {
            let (text, first_lines) = self.text();
            let errors = errors_of(&text);
            let Some(first) = errors.first() else {
                return Ok(text);
            };
            message = format!("shoal would refuse the result: {}", first.message);

            let mut refused = BTreeSet::new();
            for error in &errors {
                let index = first_lines
                    .partition_point(|line| *line <= error.place.line as usize)
                    .saturating_sub(1);
                if let Some(route) = index
                    .checked_sub(self.tables.len())
                    .and_then(|index| self.routes.get_mut(index))
                {
                    let reason = format!(
                        "shoal refuses the route {}: {}",
                        route.keys[0].1, error.message
                    );
                    ledger.note(&closed_line(&reason));
                    route.closed.push(reason);
                } else if let Some(table) = self.tables.get(index) {
                    // Without these, routes would be served where or to whom they should not be.
                    if ["[node", "[listen"]
                        .iter()
                        .any(|kind| table.header.starts_with(kind))
                    {
                        return Err(unusable(format!(
                            "shoal would refuse {}: {}",
                            table.header, error.message
                        )));
                    }

                    let line = closed_line(&format!(
                        "shoal refuses {}, so it is left out: {}",
                        table.header, error.message
                    ));
                    ledger.note(&line);
                    self.head.push(line);
                    refused.insert(table.header.clone());
                }
            }

            self.tables.retain(|table| !refused.contains(&table.header));
        }

        Err(unusable(message))
    }

    /// Returns the output as TOML, and the line at which each table and route begins.
    fn text(&self) -> (String, Vec<usize>) {
        let has_provider = self
            .tables
            .iter()
            .any(|table| table.header.starts_with("[auth."));
        let no_auth: Keys = if has_provider {
            vec![("auth", "none".into())]
        } else {
            Vec::new()
        };

        let closing = [
            vec![(
                "respond",
                json!({ "status": 503, "body": "This route is closed.\n" }),
            )],
            no_auth.clone(),
        ]
        .concat();

        let mut text = String::new();
        let mut first_lines = Vec::new();
        let mut lines = 0;
        for comment in &self.head {
            write_comment(&mut text, comment);
        }

        let mut counted = 0;
        let mut said = BTreeSet::new();
        for (index, table) in self.tables.iter().chain(&self.routes).enumerate() {
            lines += text[counted..].matches('\n').count();
            counted = text.len();
            first_lines.push(lines + 1);
            text.push('\n');
            for line in without_repetitions(&table.comments, &mut said) {
                write_comment(&mut text, &line);
            }

            let mut table = table.clone();
            if index >= self.tables.len() && !table.has("auth") {
                table.keys.extend(no_auth.clone());
            }
            table.write(&mut text, &closing);
        }

        (text, first_lines)
    }

    /// Moves the values that all converted routes share into `[defaults]`. Routes that answer 503
    /// because they could not be converted must have the value too, because a default also applies
    /// to routes that a user adds or enables later.
    fn share_defaults(&mut self) {
        const OF_SERVICES: [&str; 10] = [
            "transparent",
            "above_root",
            "buffer_uploads",
            "request.set",
            "request.remove",
            "response.remove",
            "response.links",
            "deadlines",
            "max_body",
            "errors",
        ];

        const OF_ALL: [&str; 8] = [
            "compress",
            "cors",
            "limit_headers",
            "access_log",
            "response.set",
            "response.add",
            "response.always",
            "response.on_success",
        ];

        let mut defaults = Keys::new();
        for key in OF_SERVICES.into_iter().chain(OF_ALL) {
            let notices = |route: &&Table| {
                route.has(key)
                    || OF_ALL.contains(&key)
                    || route.has("service")
                    || key == "errors" && route.has("files")
            };

            let values: Vec<Option<&Value>> = self
                .routes
                .iter()
                .filter(notices)
                .map(|route| route.get(key))
                .collect();
            let [Some(first), _, ..] = values[..] else {
                continue;
            };

            if values.iter().all(|value| *value == Some(first)) {
                defaults.push((key, first.clone()));
                for route in &mut self.routes {
                    route.keys.retain(|(own, _)| *own != key);
                }
            }
        }

        self.add("defaults", defaults);
    }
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
        help: "change that in a copy of the original, and convert the copy",
    }
}
