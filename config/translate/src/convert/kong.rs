//! Converts a Kong configuration in decK format.

mod access;
mod entities;
mod expressions;
mod limits;
mod openid_connect;
mod plugins;
mod routes;
mod services;
mod streams;
mod transformers;

use super::{Conversion, ConvertError, ledger::Ledger, order, output::Output};
use config::problem::codes;
use entities::Entities;
use regex::{Captures, Regex};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

/// The differences from Kong that are listed at the top of every converted file.
const ALWAYS_DIFFERENT: [&str; 4] = [
    "differs: Kong's file does not define listeners; add a listener with `tls` to serve HTTPS",
    "differs: with `strip_path`, the path `/a` matches `/a/b` but no longer `/ab`, except where \
     `/ab` would otherwise go to another route; GET also matches HEAD",
    "differs: paths are forwarded to endpoints unmodified; a path with escapes, `;`, `//` or dot \
     segments is rejected with 400 if it could be interpreted as another route's path",
    "differs: error responses have different bodies, and `X-Forwarded-Port`, `-Path` and `-Prefix` \
     are not sent to endpoints",
];

/// Whether a YAML document is a Kong configuration in the format of decK.
pub fn is_kong(document: &Value) -> bool {
    if !document["_format_version"].is_null() {
        return true;
    }

    let Some(services) = document["services"].as_array() else {
        return false;
    };
    services
        .iter()
        .any(|service| service["url"].is_string() || service["host"].is_string())
}

/// Replaces decK's `${{ env "NAME" }}` with `$NAME`. decK substitutes these variables before it
/// parses the file as YAML.
pub fn with_plain_variables(text: &str) -> String {
    static DECK: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"\$\{\{\s*env\s+"(\w+)"[^}\n]*\}\}(\w?)"#).expect("it is valid")
    });

    DECK.replace_all(text, plain_variable).into_owned()
}

/// Writes a variable as `$NAME`, or as `${NAME}` if the next character would extend its name.
fn plain_variable(found: &Captures<'_>) -> String {
    let name = &found[1];
    match &found[2] {
        "" => format!("${name}"),
        next => format!("${{{name}}}{next}"),
    }
}

/// Converts the YAML documents of a decK file called `name`. Unsupported plugins and fields that
/// are listed in `ignore` do not make their routes answer 503.
pub fn convert_kong(
    name: &str,
    documents: &[Value],
    ignore: &[String],
) -> Result<Conversion, ConvertError> {
    let mut ledger = Ledger::new(ignore);
    let entities = Entities::read(documents, &mut ledger);
    if entities.routes.is_empty() {
        let help = "to import consumers and their keys, use `shoal keys import`";
        return Err(ConvertError {
            code: codes::EMPTY,
            message: "no routes found in the Kong configuration".into(),
            help,
        });
    }

    let mut output = Output::default();
    output
        .head
        .push(format!("Converted from {name} by `shoal convert`."));
    output.head.extend(ALWAYS_DIFFERENT.map(String::from));
    output
        .head
        .extend(ledger.take_comments().iter().map(ToString::to_string));
    output.define(
        "listen",
        "http",
        vec![("bind", "0.0.0.0:8000".into()), ("tls", "none".into())],
    );

    let mut converter = Converter {
        entities: &entities,
        ledger,
        output,
        needs_keys: false,
        needs_state: false,
        generated: BTreeMap::new(),
    };
    let rules = converter.rules();

    let Converter {
        mut output,
        mut ledger,
        needs_keys,
        needs_state,
        ..
    } = converter;
    let any_host = [String::new()];
    output.add_routes(order::routes(&rules, &any_host)?);
    if needs_keys || needs_state {
        output.add("node", vec![("state_dir", "/var/lib/shoal".into())]);
    }

    if needs_keys {
        let import = format!(
            "after starting the node, import the consumers: shoal keys import {name} --source kong \
             --prune"
        );
        ledger.note(&import);
        output.head.insert(1, import);
    }

    Ok(output.finish(ledger))
}

/// The state of one conversion. The modules of `kong/` add its methods.
struct Converter<'a> {
    entities: &'a Entities,
    ledger: Ledger,
    output: Output,
    /// Whether any converted route requires API keys.
    needs_keys: bool,
    /// Whether the converted configuration has a quota or a browser login, and so needs a
    /// `state_dir`.
    needs_state: bool,
    /// The definitions generated for all Kong consumers, by the settings they were made from.
    generated: BTreeMap<String, Generated>,
}

/// Providers or limits that several routes share.
struct Generated {
    names: Vec<String>,
    /// Why the routes that use them answer 503.
    reasons: Vec<String>,
}

/// The maximum number of providers or limits for one purpose that a converted route lists by name.
/// With more, it uses a name pattern.
const NAMED_MAX: usize = 8;

impl Converter<'_> {
    /// Generates authentication providers or limits by calling `make`, only once for each
    /// `identity`, and returns their names. Their comments go to the top of the converted
    /// configuration.
    fn generate_once(
        &mut self,
        identity: String,
        make: impl FnOnce(&mut Self) -> Vec<String>,
    ) -> Vec<String> {
        if !self.generated.contains_key(&identity) {
            // Keep what `make` records separate from what the current route has recorded.
            let route_comments = self.ledger.take_comments();
            let route_reasons = self.ledger.take_reasons();
            let names = make(self);
            let comments = self.ledger.replace_comments(route_comments);
            let reasons = std::mem::replace(&mut self.ledger.reasons, route_reasons);

            let in_head: BTreeSet<String> = self.output.head.iter().cloned().collect();
            let lines = comments.iter().map(ToString::to_string);
            self.output
                .head
                .extend(lines.filter(|line| !in_head.contains(line)));
            self.generated
                .insert(identity.clone(), Generated { names, reasons });
        }

        let Generated { names, reasons } = &self.generated[&identity];
        self.ledger.reasons.extend(reasons.iter().cloned());

        names.clone()
    }
}
