//! Converts a configuration of nginx.
//!
//! `servers.rs` finds the listeners and hosts of each server, `locations.rs` ranks its locations, and `steps.rs` follows `if`, `rewrite`
//! and `return` in each. The other files turn what then holds into keys of a route.

mod answers;
mod directives;
mod files;
mod guards;
mod headers;
mod includes;
mod listeners;
mod locations;
mod proxy;
mod rewrites;
mod scope;
mod servers;
mod services;
mod steps;
pub(crate) mod syntax;
mod values;

use super::{
    Conversion, ConvertError,
    ledger::{Ledger, Origin},
    output::Output,
};
use crate::{ConfigSource, problem::codes};
use locations::Location;
use scope::{Block, Scope};
use std::{collections::BTreeMap, path::Path, rc::Rc, sync::LazyLock};
use syntax::Directive;

const ALWAYS_DIFFERENT: [&str; 3] = [
    "differs: endpoints get `X-Forwarded-For`, `-Proto`, `-Host` and `X-Request-Id` from shoal, never from a caller, and `Host` with its port",
    "differs: endpoints get paths in normal form, without `//`, and one with `%2F` or `;` gets 400 unless a route has `encoded_slash` or `semicolon`",
    "differs: errors have other bodies, a path without a route gets 404 for any method, and WebSockets pass on every route",
];

/// Whether a text has a block that only nginx has.
pub fn is_nginx(text: &str) -> bool {
    static BLOCK: LazyLock<regex::Regex> = LazyLock::new(|| {
        let block = r"(?m)(?:^|[;}])\x{feff}?[ \t]*(?:(?:http|server|events)\s*(?:#.*\s*)*|(?:location|upstream)[ \t]+[^:=\s][^;\n]*\s*|location[ \t]+=[ \t]*/[^;\n]*\s*)\{";
        regex::Regex::new(block).expect("it is valid")
    });
    BLOCK.is_match(text)
}

/// `text` is the content of the file `path`, or the output of `nginx -T`. Directives in `ignore` close no routes.
pub fn convert_nginx(path: &Path, text: &str, source: &dyn ConfigSource, ignore: &[String]) -> Result<Conversion, ConvertError> {
    let mut main = includes::read(path, text, source)?;
    // A file of `conf.d` or `snippets` is only the inside of a block.
    let has = |directives: &[Directive], name: &str| directives.iter().any(|directive| directive.name() == name);
    if has(&main, "location") && !has(&main, "server") {
        main = within("server", main);
    }
    if !has(&main, "http") {
        main = within("http", main);
    }
    let mut ledger = Ledger::new(ignore);
    let main = Scope::new(Block::read(&main, 'm', &mut ledger));
    let http = main.enter(Block::read(main.one("http").map_or(&[], |http| &http.block), 'h', &mut ledger));
    if http.own().all("server").is_empty() {
        let missing = http.blocks().flat_map(|block| &block.closed).find(|reason| reason.starts_with("closed: `include`"));
        let message =
            format!("it has no `server` for HTTP{}", missing.map(|reason| reason.replacen("closed:", ";", 1)).unwrap_or_default());
        return Err(ConvertError { code: codes::EMPTY, message, help: "convert the output of `nginx -T`, which has all included files" });
    }

    let mut output = Output::default();
    output.head.push(format!("Converted from {} by `shoal convert`.", path.file_name().unwrap_or_default().display()));
    output.head.extend(ALWAYS_DIFFERENT.map(String::from));
    output.head.extend(ledger.take_comments());
    let upstream = |it: &&'_ Directive| it.arg(0).to_ascii_lowercase();
    let upstreams =
        http.own().all("upstream").iter().map(|it| (upstream(it), (*it, Rc::new(Block::read(&it.block, 'u', &mut ledger))))).collect();
    let mut converter = Converter { ledger, output, upstreams, http, real_ip: Vec::new(), locations: Vec::new(), named: BTreeMap::new() };
    converter.servers()?;
    converter.output.finish(converter.ledger)
}

fn within(name: &str, block: Vec<Directive>) -> Vec<Directive> {
    let place = block.first().map(|first| first.origin.place.clone()).unwrap_or_default();
    vec![Directive { origin: Origin { serial: 0, name: name.into(), place }, args: Vec::new(), block }]
}

struct Converter<'a> {
    ledger: Ledger,
    output: Output,
    http: Scope<'a>,
    upstreams: BTreeMap<String, (&'a Directive, Rc<Block<'a>>)>,
    /// The directives about trusted proxies that hold for the node.
    real_ip: Vec<&'a Directive>,
    /// Those of the server that is being converted, in the order in which they win.
    locations: Vec<Rc<Location<'a>>>,
    /// Its locations with `@`.
    named: BTreeMap<&'a str, Rc<Location<'a>>>,
}
