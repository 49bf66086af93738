//! Converts the nginx snippet annotations of Kubernetes Ingresses. The snippets are inserted into a
//! `server` block like the one that ingress-nginx generates, which is then converted as if it came
//! from an nginx configuration file.

use super::{
    Converter,
    directives::{BlockKind, is_listed},
    listeners::scheme_facts,
    requests::RequestSet,
    scope::{Block, Scope},
    steps::CATCH_ALL_POSITION,
    syntax::{self, Directive},
    values::{self, Variables},
};
use crate::convert::{
    comment::Comment,
    ledger::{Ledger, Origin},
    order::Rule,
    paths::Paths,
    toml_text::Keys,
};
use config::source::WithoutExternalValues;
use serde_json::Value;
use std::{collections::BTreeMap, ops::Range};

pub(crate) use super::forwarding::is_sent_to_auth;

const SNIPPET_SIZE_MAX: usize = 64 << 10;
/// The maximum number of routing rules converted from the nginx snippets of one Ingress host. Each
/// rule is compared with all locations.
const RULES_MAX: usize = 1_000;

/// The variables that ingress-nginx sets in every location, each with its value.
const ALIASES: [(&str, &str); 8] = [
    ("best_http_host", "$http_host"),
    ("pass_access_scheme", "$scheme"),
    ("pass_port", "$server_port"),
    ("pass_server_port", "$server_port"),
    ("req_id", "$request_id"),
    ("the_real_ip", "$remote_addr"),
    ("binary_remote_addr", "$remote_addr"),
    ("full_x_forwarded_for", "$proxy_add_x_forwarded_for"),
];

/// The nginx directives that an Ingress snippet may not have: they name files or servers, or
/// restrict access in a way that needs files or servers. With the argument `off` they are allowed.
const REFUSED: &str = "root alias try_files index types proxy_pass grpc_pass auth_request \
                       auth_basic auth_basic_user_file limit_req limit_conn listen server_name \
                       set_real_ip_from real_ip_header ssl_verify_client ssl_client_certificate \
                       ssl_certificate ssl_certificate_key ssl_reject_handshake proxy_ssl_verify \
                       proxy_ssl_certificate proxy_ssl_certificate_key \
                       proxy_ssl_trusted_certificate modsecurity ssl_crl";

/// The nginx directives that have no effect in an Ingress snippet. They restrict no caller, and
/// their counterparts in shoal, if any, apply to a whole listener or service.
const WITHOUT_EFFECT: &str = "satisfy ssl_protocols underscores_in_headers proxy_cache \
                              proxy_next_upstream proxy_ssl_name auth_request_set";

/// An nginx configuration snippet with the name of the Ingress annotation that contains it.
pub(crate) type Snippet = (&'static str, String);

/// The nginx server that ingress-nginx writes for one host of Ingresses.
#[derive(Clone, Default, Hash)]
pub(crate) struct IngressServer {
    pub(crate) snippets: Vec<Snippet>,
    /// The paths of the host. Those with regular expressions are in the order in which they are
    /// tried.
    pub(crate) locations: Vec<IngressLocation>,
}

/// One path of an Ingress.
#[derive(Clone, Default, Hash)]
pub(crate) struct IngressLocation {
    /// The arguments of each nginx `location` that is generated for the Ingress path. A path of
    /// type Prefix has two locations.
    pub(crate) patterns: Vec<Vec<String>>,
    pub(crate) variables: LocationVariables,
    pub(crate) snippets: Vec<Snippet>,
    /// The regular expression and the replacement of the nginx `rewrite` that the `rewrite-target`
    /// annotation asks for.
    pub(crate) rewrite: Option<(String, String)>,
    pub(crate) is_grpc: bool,
}

/// The variables whose values come from the Ingress, such as `$service_name`.
#[derive(Clone, Default, Hash)]
pub(crate) struct LocationVariables(pub(crate) Vec<(&'static str, String)>);

/// One rule converted from the nginx snippets of an Ingress: a set of requests and how they are
/// handled. The first matching rule wins.
#[derive(Clone, PartialEq, Hash, Debug)]
pub(crate) struct SnippetRule {
    /// The index of the Ingress path whose nginx location forwards the requests or, if none does,
    /// whose location they entered. `None` if the directives of the `server` block itself handle
    /// them.
    pub(crate) location: Option<usize>,
    /// Whether the requests go to a service, and are not answered by a snippet.
    pub(crate) forwards: bool,
    /// The methods that the rule matches. Empty means all.
    pub(crate) methods: Vec<String>,
    /// The regular expression for the paths that the rule matches. `None` means all paths.
    pub(crate) path_regex: Option<String>,
    /// The route settings that the rule produces, including its `headers` and `query` conditions.
    pub(crate) keys: Keys,
    /// The reason why the requests of this converted rule are refused. `None` if they are not.
    pub(crate) closed: Option<String>,
    /// The differences from nginx that a caller could notice.
    pub(crate) differences: Vec<String>,
}

impl LocationVariables {
    /// Substitutes the nginx variables in `text` whose values come from the Ingress. Variables that
    /// depend on the request become `$(name)`.
    pub(crate) fn resolve(&self, text: &str) -> String {
        self.with_aliases().resolve(text)
    }

    /// Converts the nginx variables in `text` into shoal placeholders. `captures` maps regex groups
    /// to the names of path captures. The error names a variable that shoal lacks.
    pub(crate) fn template(
        &self,
        text: &str,
        captures: &BTreeMap<String, String>,
    ) -> Result<String, String> {
        let mut variables = self.with_aliases();
        let groups = captures
            .iter()
            .map(|(number, name)| (number.clone(), format!("{{{name}}}")))
            .collect();
        variables.set_groups(groups);

        values::placeholders(&variables.resolve(text))
    }

    fn with_aliases(&self) -> Variables {
        let mut variables = Variables::default();
        for (name, value) in ALIASES {
            variables.set(name, &variables.resolve(value));
        }

        for (name, value) in &self.0 {
            variables.set(name, value);
        }
        variables
    }
}

impl SnippetRule {
    /// Whether this converted rule has a `path_regex`, or route settings that use a part of the
    /// request's path as a capture.
    pub(crate) fn depends_on_path(&self) -> bool {
        self.path_regex.is_some()
            || self
                .keys
                .iter()
                .any(|(_, value)| values::has_capture(&value.to_string()))
    }
}

/// Generates the nginx directives of the `server` block for an Ingress host, and gives each a
/// serial number.
#[derive(Default)]
struct Writer {
    serial: usize,
    differences: Vec<String>,
    /// The reason why an nginx snippet of an Ingress was left out of the generated `server` block.
    /// `None` if none was.
    closed: Option<String>,
}

/// A part of the generated server, which is either one Ingress path or the directives outside of
/// locations: the serial numbers of its directives, and the problems found in its snippets.
struct GeneratedPart {
    serials: Range<usize>,
    differences: Vec<String>,
    /// The reason why a snippet was left out. The requests that would pass it get 503.
    closed: Option<String>,
}

/// The nginx `server` block that is generated for an Ingress host.
struct GeneratedServer {
    block: Vec<Directive>,
    outside_locations: GeneratedPart,
    /// One entry for each Ingress path.
    locations: Vec<GeneratedPart>,
}

impl Writer {
    fn directive(&mut self, name: &str, args: &[&str]) -> Directive {
        self.serial += 1;
        let origin = Origin {
            serial: self.serial,
            name: name.into(),
            place: "ingress-nginx".into(),
        };
        Directive {
            origin,
            args: args.iter().map(|arg| (*arg).into()).collect(),
            block: Vec::new(),
        }
    }

    fn set(&mut self, variable: &str, value: &str) -> Directive {
        self.directive("set", &[&format!("${variable}"), value])
    }

    /// Parses `snippets`. One that cannot be used is left out, and `closed` says why.
    fn snippets(&mut self, snippets: &[Snippet]) -> Vec<Directive> {
        let mut all = Vec::new();
        for (annotation, text) in snippets {
            match self.snippet(annotation, text) {
                Ok(directives) => all.extend(directives),
                Err(why) => self.closed = Some(why),
            }
        }

        all
    }

    fn snippet(&mut self, annotation: &str, text: &str) -> Result<Vec<Directive>, String> {
        if text.len() > SNIPPET_SIZE_MAX {
            return Err(format!(
                "`{annotation}` is larger than {} KiB",
                SNIPPET_SIZE_MAX >> 10
            ));
        }

        // A snippet stands within `http` and `server`.
        let depth = 2;
        let mut directives = syntax::parse(annotation, text, depth, &mut self.serial)
            .map_err(|error| error.message)?;
        super::parameters::respell(&mut directives);
        self.remove_ineffective(&mut directives)?;

        Ok(directives)
    }

    /// Removes the nginx directives that have no effect in an Ingress snippet. Fails on a directive
    /// that a snippet may not have.
    fn remove_ineffective(&mut self, directives: &mut Vec<Directive>) -> Result<(), String> {
        for directive in directives.iter() {
            if is_listed(REFUSED, directive.name()) && directive.args != ["off"] {
                return Err(format!(
                    "{}: directive is not allowed in a snippet",
                    directive.origin
                ));
            }
        }

        let removed = directives.extract_if(.., |directive| {
            is_listed(REFUSED, directive.name()) || is_listed(WITHOUT_EFFECT, directive.name())
        });
        for directive in removed {
            // Turning off what is off anyway changes nothing. But `auth_… off` would lift the
            // authentication that an annotation asks for, and shoal keeps that.
            if directive.args != ["off"] || directive.name().starts_with("auth_") {
                let difference =
                    format!("{}: directive has no effect in a snippet", directive.origin);
                self.differences.push(difference);
            }
        }

        for directive in directives {
            self.remove_ineffective(&mut directive.block)?;
        }

        Ok(())
    }

    /// Generates a `location` for the Ingress path with the index `position`. It forwards to the
    /// made-up address `http://POSITION`, by which a converted rule is traced back to its path.
    fn location(
        &mut self,
        position: usize,
        location: &IngressLocation,
        pattern: &[String],
    ) -> Directive {
        let mut block = Vec::new();
        for (name, value) in &location.variables.0 {
            block.push(self.set(name, &value.replace('$', "")));
        }

        // ingress-nginx sets headers in every location, so a location inherits none from the
        // server. Setting one header here has the same effect.
        let module = if location.is_grpc { "grpc" } else { "proxy" };
        block.push(self.directive(&format!("{module}_set_header"), &["Host", "$http_host"]));

        block.extend(self.snippets(&location.snippets));
        if let Some((pattern, target)) = &location.rewrite {
            block.push(self.directive("rewrite", &[pattern, target, "break"]));
        }

        let address = format!("http://{position}");
        block.push(self.directive(&format!("{module}_pass"), &[&address]));

        let args: Vec<&str> = pattern.iter().map(String::as_str).collect();
        Directive {
            block,
            ..self.directive("location", &args)
        }
    }

    /// Ends a part of the server, whose directives began with the serial number `first`.
    fn finish(&mut self, first: usize) -> GeneratedPart {
        GeneratedPart {
            serials: first..self.serial + 1,
            differences: std::mem::take(&mut self.differences),
            closed: self.closed.take(),
        }
    }
}

impl IngressServer {
    /// Whether an `if` in any snippet of the server reads one of `variables`.
    pub(crate) fn has_condition_on(&self, variables: &[&str]) -> bool {
        let of_locations = self
            .locations
            .iter()
            .flat_map(|location| &location.snippets);

        self.snippets
            .iter()
            .chain(of_locations)
            .flat_map(|(_, text)| conditions_in(text))
            .any(|condition| variables.iter().any(|name| condition.contains(name)))
    }

    /// Converts the nginx snippets of an Ingress host into routing rules. If `host` or `is_tls` is
    /// given, the rules are for requests with that host or scheme. The error says why the
    /// conversion fails.
    pub(crate) fn rules(
        &self,
        host: Option<&str>,
        is_tls: Option<bool>,
    ) -> Result<Vec<SnippetRule>, String> {
        if self.locations.len() > RULES_MAX / 2 {
            return Err(too_many_routes());
        }

        let server = self.generate();
        let facts = known_facts(host, is_tls);
        let (rules, server_comments) =
            config::catch_panic(|| server.convert(facts)).map_err(|why| {
                format!(
                    "internal error while converting a snippet: {why}; please report this as a bug"
                )
            })?;
        if rules.len() > RULES_MAX {
            return Err(too_many_routes());
        }

        // The converter ends with a 404 for the requests that no location takes. That rule does not
        // come from a snippet.
        Ok(rules
            .into_iter()
            .filter(|rule| !is_final_not_found(rule))
            .map(|rule| server.snippet_rule(rule, &server_comments))
            .collect())
    }

    fn generate(&self) -> GeneratedServer {
        let mut writer = Writer::default();
        let mut block = Vec::new();
        for (name, value) in ALIASES {
            block.push(writer.set(name, value));
        }
        block.extend(writer.snippets(&self.snippets));
        let outside_locations = writer.finish(0);

        let mut locations = Vec::new();
        for (position, location) in self.locations.iter().enumerate() {
            let first = writer.serial + 1;
            for pattern in &location.patterns {
                block.push(writer.location(position, location, pattern));
            }
            locations.push(writer.finish(first));
        }

        GeneratedServer {
            block,
            outside_locations,
            locations,
        }
    }
}

impl GeneratedServer {
    /// Returns the routing rules, and the comments on the server's own directives.
    fn convert(&self, facts: BTreeMap<&'static str, String>) -> (Vec<Rule>, Vec<Comment>) {
        // A snippet must not read this machine's files or environment.
        let source = WithoutExternalValues(None);
        let http = Scope::new(Block::default());
        let mut converter = Converter::new(http, &self.block, &source, Ledger::keeping_secrets());
        converter.is_for_ingress = true;

        let block = Block::read(&self.block, BlockKind::Server, &mut converter.ledger);
        let server = converter.http.enter(block);
        let comments = converter.ledger.take_comments();
        converter.read_locations(&server);

        (converter.server_rules(&server, facts), comments)
    }

    /// Traces `rule` back to its Ingress path, and adds the problems of the snippets on its way.
    fn snippet_rule(&self, rule: Rule, server_comments: &[Comment]) -> SnippetRule {
        let mut table = rule.table;

        // A rule's position is the serial number of the location that its requests enter first.
        let entered = self
            .locations
            .iter()
            .position(|location| location.serials.contains(&rule.position));

        // `service` has the index of the Ingress path that forwards the requests.
        let service = table
            .keys
            .extract_if(.., |(key, _)| *key == "service")
            .last();
        let forwarding = service.and_then(|(_, index)| index.as_str()?.parse::<usize>().ok());

        // The requests pass through these snippets, so their problems are the rule's.
        let mut passed = Vec::new();
        for position in [entered, forwarding].into_iter().flatten() {
            passed.push(&self.locations[position]);
        }
        passed.push(&self.outside_locations);

        let closed = passed
            .iter()
            .find_map(|part| part.closed.as_ref())
            .or(table.closed.first());
        let comments = server_comments.iter().chain(&table.comments);
        let differences = passed
            .iter()
            .flat_map(|part| part.differences.clone())
            .chain(comments.filter_map(Comment::difference))
            .collect();

        SnippetRule {
            location: forwarding.or(entered),
            forwards: forwarding.is_some(),
            methods: rule.methods,
            path_regex: (rule.paths != Paths::prefix("/")).then(|| rule.paths.regex()),
            closed: closed.cloned(),
            differences,
            keys: table.keys,
        }
    }
}

/// Returns the text between each `if` of a snippet and its `{`, without parsing the snippet.
fn conditions_in(snippet: &str) -> impl Iterator<Item = &str> {
    snippet
        .split("if")
        .skip(1)
        .filter(|rest| rest.trim_start().starts_with('('))
        .filter_map(|rest| rest.split('{').next())
}

/// Returns the nginx variables that follow from a known host or scheme.
fn known_facts(host: Option<&str>, is_tls: Option<bool>) -> BTreeMap<&'static str, String> {
    let mut facts = BTreeMap::new();
    if let Some(host) = host {
        facts.insert("host", host.into());
    }
    if let Some(is_tls) = is_tls {
        facts.extend(scheme_facts(is_tls));
    }

    facts
}

/// Whether `rule` only answers 404 to the requests that no location takes.
fn is_final_not_found(rule: &Rule) -> bool {
    let answers_404 = rule
        .table
        .get("respond")
        .is_some_and(|respond| respond["status"] == 404);
    rule.position == CATCH_ALL_POSITION && answers_404 && rule.table.closed.is_empty()
}

fn too_many_routes() -> String {
    format!("the host's snippets generate more than {RULES_MAX} routes")
}

impl<'a> Converter<'a> {
    /// Converts the `proxy_pass` of an Ingress location into route keys, as [`Self::proxy_keys`]
    /// does for nginx files. Returns only the keys that a snippet asks for, and the location's
    /// index as `service`.
    pub(super) fn ingress_proxy_keys(
        &mut self,
        requests: &RequestSet<'a>,
        pass: &Directive,
    ) -> Keys {
        // The generated `proxy_pass` is a bare address.
        let uri = "";
        let has_variables = false;
        let path_keys = match self.sent_path(requests, pass, uri, has_variables) {
            Some(keys) => keys,
            None => {
                self.ledger.close_always(
                    &pass.origin,
                    "cannot convert the upstream path to `request.path`",
                );
                Keys::new()
            }
        };

        let rewrites_by_default = false;
        let changes_path = !path_keys.is_empty();

        let mut keys = vec![("service", pass.arg(0).trim_start_matches("http://").into())];
        keys.extend(self.rewritten_links(requests, pass, rewrites_by_default, changes_path));
        keys.extend(path_keys);
        let (header_keys, _) = self.request_headers(requests, pass);
        keys.extend(header_keys);
        keys.extend(self.cookie_flags(requests));

        if let Some(buffering) = requests.scope.one("proxy_request_buffering")
            && buffering.arg(0) == "off"
        {
            self.ledger.differs(
                &buffering.origin,
                "request buffering can only be disabled with the `proxy-request-buffering` \
                 annotation",
            );
        }

        // nginx's default for the read timeout must not replace that of the Ingress.
        let mut deadlines = self.deadlines(requests, pass);
        let read_timeout = pass.name().replace("pass", "read_timeout");
        if requests.scope.one(&read_timeout).is_none()
            && let Value::Object(table) = &mut deadlines
        {
            table.retain(|name, _| name == "connect");
        }

        keys.push(("deadlines", deadlines));
        keys
    }
}

/// Returns the headers that an `auth-snippet` annotation sets, each with its resolved value. The
/// error names a directive that is not supported there.
pub(crate) fn auth_headers(
    text: &str,
    variables: &LocationVariables,
) -> Result<Vec<(String, String)>, String> {
    let mut writer = Writer::default();
    let directives = writer.snippets(&[("auth-snippet", text.into())]);
    let mut ledger = Ledger::default();
    let block = Block::read(&directives, BlockKind::Location, &mut ledger);
    if let Some(why) = writer
        .closed
        .or_else(|| block.closing_reasons.first().cloned())
    {
        return Err(why);
    }

    let mut headers = Vec::new();
    for directive in &block.in_order {
        match directive.name() {
            "proxy_set_header" => {
                let name = directive.arg(0).to_ascii_lowercase();
                headers.push((name, variables.resolve(directive.arg(1))));
            }

            // These are left out, because they do not change what the service decides.
            "proxy_connect_timeout"
            | "proxy_read_timeout"
            | "client_max_body_size"
            | "proxy_pass_request_body"
            | "access_log" => {}
            _ => {
                let origin = &directive.origin;
                return Err(format!(
                    "{origin}: unsupported directive that may affect the auth service's decision"
                ));
            }
        }
    }

    Ok(headers)
}
