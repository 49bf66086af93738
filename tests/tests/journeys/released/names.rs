//! No name that a release has had disappears: users have written them into scripts, dashboards and
//! files.
//!
//! `tests/released/names.txt` has one name on each line, after a word for its kind. This module
//! makes the same lines from today's build.

use clap::Command;
use serde_json::{Value, json};
use std::{collections::BTreeSet, env, fs};
use telemetry::{
    metrics::{FAMILIES, MetricKind},
    problems::ProblemKind,
};

const LIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released/names.txt");

type Names = BTreeSet<String>;

#[test]
fn no_released_name_has_disappeared() {
    let list = fs::read_to_string(LIST).expect("the list is part of the repository");
    let released: Names = list.lines().map(String::from).collect();
    let present = present_names();

    let missing: Vec<&str> = released.difference(&present).map(String::as_str).collect();
    assert!(
        missing.is_empty(),
        "these names of tests/released/names.txt have disappeared; see \
         docs/contributing/releasing.md:\n  {}",
        missing.join("\n  ")
    );

    if env::var_os("ADD_RELEASED_NAMES").is_some() {
        let lines: Vec<String> = present.into_iter().collect();
        fs::write(LIST, lines.join("\n") + "\n").expect("the repository is writable");
    }
}

fn present_names() -> Names {
    let mut names = Names::new();

    let mut shoal = node::cli::grouped_command();

    // Adds the flags that clap makes itself, such as `--version`.
    shoal.build();
    add_command(&mut names, "shoal", &shoal);

    add_configuration(&mut names);
    add_admin_api(&mut names);
    add_log_fields(&mut names);
    add_metrics(&mut names);
    add_alerts(&mut names);
    add_codes(&mut names);
    add_problems(&mut names);

    names
}

/// Adds a command with its flags, variables and subcommands. An alias counts like a name, so a
/// rename that keeps one passes.
fn add_command(names: &mut Names, path: &str, command: &Command) {
    names.insert(format!("command {path}"));

    for argument in command
        .get_arguments()
        .filter(|argument| argument.get_id() != "help")
    {
        let longs = argument
            .get_long()
            .into_iter()
            .chain(argument.get_all_aliases().unwrap_or_default());

        let shorts = argument
            .get_short()
            .into_iter()
            .chain(argument.get_all_short_aliases().unwrap_or_default());
        let mut flags: Vec<String> = longs.map(|long| format!("--{long}")).collect();
        flags.extend(shorts.map(|short| format!("-{short}")));
        names.extend(flags.iter().map(|flag| format!("flag {path} {flag}")));

        if let Some(variable) = argument.get_env() {
            names.insert(format!("variable {path} {}", variable.display()));
        }

        // The words that follow a flag, such as `json`. Those of a positional argument follow the
        // command.
        let places = if argument.is_positional() {
            vec![path.to_string()]
        } else {
            flags.iter().map(|flag| format!("{path} {flag}")).collect()
        };

        for value in argument.get_possible_values() {
            for word in value.get_name_and_aliases() {
                names.extend(places.iter().map(|place| format!("choice {place} {word}")));
            }
        }
    }

    // clap's own `help` repeats the commands beside it.
    let has_generated_help = !command.is_disable_help_subcommand_set();
    for subcommand in command.get_subcommands() {
        if has_generated_help && subcommand.get_name() == "help" {
            continue;
        }

        for name in [subcommand.get_name()]
            .into_iter()
            .chain(subcommand.get_all_aliases())
        {
            add_command(names, &format!("{path} {name}"), subcommand);
        }
    }
}

fn add_configuration(names: &mut Names) {
    let schema = config_reader::json_schema();

    for Declared { path, word } in declared_by(&schema, &schema) {
        // A key is written alike in a table and in a list of tables.
        let key = path.trim_start_matches("$.").replace("[]", "");
        match word {
            Some(word) => names.insert(format!("value {key} {word}")),
            None => names.insert(format!("key {key}")),
        };
    }
}

fn add_admin_api(names: &mut Names) {
    let document = admin::openapi_document();

    for (path, methods) in members(&document["paths"]) {
        for (method, operation) in members(methods) {
            let Some(id) = operation["operationId"].as_str() else {
                continue;
            };

            let route = format!(
                "{} {}",
                method.to_uppercase(),
                without_parameter_names(path)
            );
            names.insert(format!("admin {route}"));
            names.insert(format!("operation {route} {id}"));

            for parameter in
                entries(&operation["parameters"]).filter(|parameter| parameter["in"] != "path")
            {
                names.insert(format!(
                    "parameter {route} {}",
                    parameter["name"].as_str().expect("a parameter has a name")
                ));
            }

            add_json_fields(
                names,
                &format!("body {id}"),
                &document,
                &operation["requestBody"],
            );

            for (_, response) in
                members(&operation["responses"]).filter(|(status, _)| status.starts_with('2'))
            {
                add_json_fields(names, &format!("reply {id}"), &document, response);
            }
        }
    }

    add_json_fields(
        names,
        "reply error",
        &document,
        &document["components"]["responses"]["problem"],
    );
}

/// Turns `/v1/clients/{name}` into `/v1/clients/{}`, because no caller sends that name.
fn without_parameter_names(path: &str) -> String {
    let segments: Vec<&str> = path
        .split('/')
        .map(|segment| {
            if segment.starts_with('{') {
                "{}"
            } else {
                segment
            }
        })
        .collect();
    segments.join("/")
}

/// Adds the fields and words of a request body or a response of the OpenAPI document.
fn add_json_fields(names: &mut Names, prefix: &str, document: &Value, message: &Value) {
    for (_, content) in members(&message["content"]) {
        for Declared { path, word } in declared_by(document, &content["schema"]) {
            match word {
                Some(word) => names.insert(format!("{prefix} {path} = {word}")),
                None => names.insert(format!("{prefix} {path}")),
            };
        }
    }
}

/// Adds the fields of the access log, which the error for an unknown one lists.
fn add_log_fields(names: &mut Names) {
    let error = shoal_tests::gateway::read("[telemetry]\naccess_log.fields = ['unknown']")
        .expect_err("there is no such field");
    let (_, known) = error
        .split_once("valid fields are ")
        .expect("the error lists the fields");
    let (known, _) = known
        .split_once(". ")
        .expect("the list ends with a full stop");
    let known = known.replace(" and ", ", ");

    names.extend(known.split(", ").map(|field| format!("log {field}")));
}

/// Takes the declared metrics, because a node shows many of them only once something has happened.
fn add_metrics(names: &mut Names) {
    for family in FAMILIES {
        let kind = match family.kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram(_) => "histogram",
        };

        names.insert(format!("metric {} {kind}", family.name));
        names.extend(
            family
                .labels
                .iter()
                .map(|label| format!("label {} {}", family.name, label.name)),
        );

        if kind == "histogram" {
            names.insert(format!("label {} le", family.name));
        }
    }
}

fn add_alerts(names: &mut Names) {
    for line in include_str!("../../../../deploy/alerts.yml").lines() {
        if let Some(alert) = line.trim().strip_prefix("- alert: ") {
            names.insert(format!("alert {alert}"));
        }
    }
}

/// Adds each code that `shoal error` explains.
fn add_codes(names: &mut Names) {
    for number in 1000..=9999 {
        for code in [format!("E{number}"), format!("W{number}")] {
            if node::cli::explain_error(&code).is_some() {
                names.insert(format!("code {code}"));
            }
        }
    }
}

fn add_problems(names: &mut Names) {
    for facts in ProblemKind::all_facts() {
        let severity = json!(facts.severity);
        names.insert(format!(
            "problem {} {}",
            facts.name,
            severity.as_str().expect("a word")
        ));
    }
}

/// A field that a JSON Schema declares, or one of the words that the field may have as its value.
struct Declared {
    /// Such as `$.items[].name`. `NAME` stands for any key of a map.
    path: String,
    word: Option<String>,
}

/// Lists what `schema` declares, whatever its parts are called. Its references point into
/// `document`.
fn declared_by(document: &Value, schema: &Value) -> Vec<Declared> {
    let mut walk = SchemaWalk {
        document,
        entered: Vec::new(),
        found: Vec::new(),
    };
    walk.visit(schema, "$");
    walk.found
}

struct SchemaWalk<'a> {
    document: &'a Value,
    /// The references that lead to the present place. A recursive schema is followed once.
    entered: Vec<&'a str>,
    found: Vec<Declared>,
}

impl<'a> SchemaWalk<'a> {
    fn visit(&mut self, schema: &'a Value, path: &str) {
        if !schema.is_object() {
            return;
        }

        if let Some(reference) = schema["$ref"].as_str()
            && !self.entered.contains(&reference)
        {
            let target = self
                .document
                .pointer(reference.trim_start_matches('#'))
                .expect("a reference has a target");
            self.entered.push(reference);
            self.visit(target, path);
            self.entered.pop();
        }

        for (name, property) in members(&schema["properties"]) {
            let path = format!("{path}.{name}");
            self.visit(property, &path);
            self.found.push(Declared { path, word: None });
        }

        self.visit(&schema["additionalProperties"], &format!("{path}.NAME"));
        self.visit(&schema["items"], &format!("{path}[]"));

        for keyword in ["anyOf", "oneOf", "allOf"] {
            for alternative in entries(&schema[keyword]) {
                self.visit(alternative, path);
            }
        }

        for word in entries(&schema["enum"])
            .chain([&schema["const"]])
            .filter_map(Value::as_str)
        {
            self.found.push(Declared {
                path: path.to_string(),
                word: Some(word.to_string()),
            });
        }
    }
}

/// The members of an object, and none of any other value.
fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The entries of a list, and none of any other value.
fn entries(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
