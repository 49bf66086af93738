//! Converts an nginx configuration.
//!
//! `servers.rs` finds the listeners and hosts of each `server` block, and `locations.rs` orders its
//! locations by precedence. `steps.rs` interprets `if`, `set`, `rewrite` and `return` as nginx
//! does, but for a whole set of requests (`requests.rs`). It splits the set wherever nginx would
//! treat the requests differently. The other modules convert the directives in effect for each
//! subset into route keys. `stream.rs` turns the servers of a `stream` block into tunnels.
//!
//! The [`Ledger`] records what becomes of each directive. One that cannot be converted closes the
//! routes made from it: they answer 503, so that no protection is silently lost.

mod answers;
mod auth_request;
mod conditions;
mod deferred;
mod directives;
mod error_pages;
mod expressions;
pub(crate) mod failover;
mod files;
mod forwarding;
mod glob;
mod guards;
mod headers;
mod includes;
pub(crate) mod ingress;
mod internal_redirects;
mod limits;
mod listeners;
mod locations;
mod maps;
mod parameters;
mod proxy;
mod requests;
mod rewrites;
mod scope;
mod servers;
mod services;
mod steps;
mod stream;
mod syntax;
mod values;

use super::{
    Conversion, ConvertError,
    expression::PathExpression,
    ledger::{Ledger, Origin},
    output::Output,
};
use config::{ConfigSource, problem::codes};
use directives::BlockKind;
use locations::Location;
use scope::{Block, Scope};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    rc::Rc,
    sync::LazyLock,
};
use syntax::Directive;

/// The differences from nginx that are listed at the top of every converted file.
const ALWAYS_DIFFERENT: [&str; 7] = [
    "differs: shoal sets the `X-Forwarded-For`, `X-Forwarded-Proto` and `X-Forwarded-Host` headers \
     itself, and drops those sent by callers that are not in `trusted_proxies`; `Host` is \
     forwarded with its port",
    "differs: a path with escapes, `;`, `//` or dot segments is rejected with 400 if an endpoint \
     could interpret it as another route's path, unless its own route rejects it first; redirect \
     and file routes also reject `%2F` and `;` with 400",
    "differs: when only a prefix is stripped, the path keeps its original encoding, whereas nginx \
     normalizes it; other rewritten paths and redirects are normalized",
    "differs: over TLS, a `Host` that matches neither the SNI name nor the certificate is rejected \
     with 421; shoal adds the `CDN-Loop`, `RateLimit` and `Cache-Status` headers",
    "differs: error responses have different bodies, unmatched paths return 404 for every method, \
     and `Upgrade` is forwarded on all routes",
    "differs: shoal adds its own `Cache-Control` header to errors, HTML files and responses that \
     require a login",
    "differs: responses are not buffered, and requests with a body over 64 KiB are not retried \
     once sent; the endpoint's `Server` and `X-Accel-*` headers are passed on to callers",
];

/// Whether `text` looks like an nginx configuration: it has a block that only nginx has.
pub fn is_nginx(text: &str) -> bool {
    static BLOCK: LazyLock<regex::Regex> = LazyLock::new(|| {
        let block = concat!(
            // The start of a directive.
            r"(?m)(?:^|[;}])\x{feff}?[ \t]*",
            // A block without arguments. Comments may come before its brace.
            r"(?:(?:http|stream|server|events)\s*(?:#.*\s*)*",
            // A block with arguments. A `:` or `=` after the name would be YAML or TOML.
            r"|(?:location|upstream)[ \t]+[^:=\s][^;\n]*\s*",
            // An exact location.
            r"|location[ \t]+=[ \t]*/[^;\n]*\s*)\{",
        );
        regex::Regex::new(block).expect("it is valid")
    });

    BLOCK.is_match(text)
}

/// Converts an nginx configuration. `text` is the content of the file `path`, or the output of
/// `nginx -T`. Unsupported directives that are listed in `ignore` do not make their routes
/// answer 503.
pub fn convert_nginx(
    path: &Path,
    text: &str,
    source: &dyn ConfigSource,
    ignore: &[String],
) -> Result<Conversion, ConvertError> {
    let mut directives = with_outer_blocks(includes::read(path, text, source)?);
    parameters::respell(&mut directives);

    let mut ledger = Ledger::new(ignore);
    let main = Scope::new(Block::read(&directives, BlockKind::Main, &mut ledger));
    let inside_http: &[Directive] = main.one("http").map_or(&[], |http| &http.block);
    let http = main.enter(Block::read(inside_http, BlockKind::Http, &mut ledger));

    let has_no_server = http.own_block().all("server").is_empty();
    let missing_include = http
        .blocks()
        .find_map(|block| block.missing_include.as_ref());
    if has_no_server && let Some(missing) = missing_include {
        return Err(ConvertError {
            code: codes::EMPTY,
            message: format!("no HTTP `server` block found; {missing}"),
            help: "convert the output of `nginx -T`, which contains all included files",
        });
    }

    let mut output = Output::default();
    output.head.push(format!(
        "Converted from {} by `shoal convert`.",
        path.file_name().unwrap_or_default().display()
    ));
    if !has_no_server {
        output.head.extend(ALWAYS_DIFFERENT.map(String::from));
    }
    for comment in ledger.take_comments() {
        output.head.push(comment.to_string());
    }

    let mut converter = Converter {
        output,
        ..Converter::new(http, inside_http, source, ledger)
    };
    let streams = main.own_block().all("stream");
    if !has_no_server {
        converter.read_upstreams_and_maps();
        converter.convert_servers(!streams.is_empty());
    }
    for &stream in streams {
        converter = converter.convert_stream(&main, stream);
    }

    let Converter { output, ledger, .. } = converter;
    if has_no_server && !output.has_tunnels() {
        let why = if streams.is_empty() {
            "no HTTP `server` block found; convert the output of `nginx -T`, which contains all \
             included files"
        } else {
            "no `server` block found that listens on a TCP port"
        };
        return Ok(output.all_closed(why, ledger));
    }

    Ok(output.finish(ledger))
}

/// Adds the `server`, `http` or `stream` blocks that are missing around `directives`. A file in
/// `conf.d` or `snippets` lacks them, because nginx includes it within such a block.
fn with_outer_blocks(directives: Vec<Directive>) -> Vec<Directive> {
    let (streams, mut directives): (Vec<_>, Vec<_>) = directives
        .into_iter()
        .partition(|directive| directive.name() == "stream");
    if streams.is_empty() && is_inside_of_stream(&directives) {
        return wrap_in_block("stream", directives);
    }

    if has_directive(&directives, "location") && !has_directive(&directives, "server") {
        directives = wrap_in_block("server", directives);
    }
    let needs_http = streams.is_empty() || has_directive(&directives, "server");
    if needs_http && !has_directive(&directives, "http") {
        directives = wrap_in_block("http", directives);
    }

    directives.extend(streams);
    directives
}

/// Whether `directives` have `server` blocks that only a `stream` block can contain: each with a
/// `proxy_pass` of its own, to an address without a scheme.
fn is_inside_of_stream(directives: &[Directive]) -> bool {
    let is_stream_pass =
        |inner: &Directive| inner.name() == "proxy_pass" && !inner.arg(0).contains("://");
    let mut servers = directives.iter().filter(|it| it.name() == "server");

    has_directive(directives, "server")
        && !has_directive(directives, "http")
        && servers.all(|server| server.block.iter().any(is_stream_pass))
}

fn has_directive(directives: &[Directive], name: &str) -> bool {
    directives.iter().any(|directive| directive.name() == name)
}

fn wrap_in_block(name: &str, block: Vec<Directive>) -> Vec<Directive> {
    let place = block
        .first()
        .map(|first| first.origin.place.clone())
        .unwrap_or_default();

    vec![Directive {
        origin: Origin {
            serial: 0,
            name: name.into(),
            place,
        },
        args: Vec::new(),
        block,
    }]
}

/// The state of one conversion. Each module adds the methods for its directives.
struct Converter<'a> {
    ledger: Ledger,
    output: Output,
    /// The `http` block, or the `stream` block if `is_for_stream`.
    http: Scope<'a>,
    /// Each `upstream` with its block, by its name in lower case.
    upstreams: BTreeMap<String, (&'a Directive, Rc<Block<'a>>)>,
    /// The source from which the files of error pages are read.
    source: &'a dyn ConfigSource,
    /// Each `map` and `geo`, by its variable.
    maps: BTreeMap<String, &'a Directive>,
    /// The nginx variables that `set` or a similar directive assigns anywhere in the configuration.
    assigned: BTreeSet<String>,
    /// The variables that a named group assigns anywhere in the configuration.
    captured: BTreeSet<String>,
    /// A cache of translated regular expressions, by pattern and case-insensitivity. Each may be
    /// tried against many paths.
    expressions: BTreeMap<(String, bool), Rc<PathExpression>>,
    /// The nginx directives, such as `set_real_ip_from`, from which the node-wide trusted proxies
    /// are taken.
    real_ip: Vec<&'a Directive>,
    /// The locations of the server being converted, in order of precedence.
    locations: Vec<Rc<Location<'a>>>,
    /// The named locations (`@name`) of the server being converted.
    named: BTreeMap<&'a str, Rc<Location<'a>>>,
    /// The name chosen for the generated services of each `proxy_pass` address that has no
    /// descriptive name.
    service_names: BTreeMap<String, String>,
    /// Whether the nginx directives being converted are snippets from Ingress annotations. Their
    /// routes get only what a snippet says, without the defaults of nginx.
    is_for_ingress: bool,
    /// Whether the directives being converted are those of a `stream` block.
    is_for_stream: bool,
}

impl<'a> Converter<'a> {
    /// Creates a converter for an `http` block. `inside` has all directives within that block.
    fn new(
        http: Scope<'a>,
        inside: &[Directive],
        source: &'a dyn ConfigSource,
        ledger: Ledger,
    ) -> Self {
        Self {
            ledger,
            output: Output::default(),
            http,
            upstreams: BTreeMap::new(),
            source,
            maps: BTreeMap::new(),
            assigned: values::assigned_variables(inside),
            captured: deferred::captured_variables(inside),
            expressions: BTreeMap::new(),
            real_ip: Vec::new(),
            locations: Vec::new(),
            named: BTreeMap::new(),
            service_names: BTreeMap::new(),
            is_for_ingress: false,
            is_for_stream: false,
        }
    }

    fn read_upstreams_and_maps(&mut self) {
        let outer = self.http.own_block();
        for &upstream in outer.all("upstream") {
            let name = upstream.arg(0).to_ascii_lowercase();
            let block = Block::read(&upstream.block, BlockKind::Upstream, &mut self.ledger);
            self.upstreams.insert(name, (upstream, Rc::new(block)));
        }

        for &map in outer.all("map").iter().chain(outer.all("geo")) {
            self.maps.insert(maps::variable_of(map), map);
        }
    }

    /// Writes the pending comments, which belong to no route or tunnel, at the top of the file.
    fn move_comments_to_head(&mut self) {
        for comment in self.ledger.take_comments() {
            self.output.head.push(comment.to_string());
        }
    }
}
