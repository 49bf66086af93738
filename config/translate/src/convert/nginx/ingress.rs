//! Converts the nginx snippet annotations of Kubernetes Ingresses. The snippets are inserted into a
//! `server` block like the one that ingress-nginx generates, which is then converted as if it came
//! from an nginx configuration file.

use super::{
    Converter,
    requests::RequestSet,
    scope::{Block, Scope},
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

/// The variables that ingress-nginx sets in every location.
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
                       proxy_ssl_trusted_certificate modsecurity";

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
        self.all().resolve(text)
    }

    /// Converts the nginx variables in `text` into shoal placeholders. `captures` maps regex groups
    /// to the names of path captures. The error names a variable that shoal lacks.
    pub(crate) fn template(
        &self,
        text: &str,
        captures: &BTreeMap<String, String>,
    ) -> Result<String, String> {
        let mut variables = self.all();
        variables.set_groups(
            captures
                .iter()
                .map(|(number, name)| (number.clone(), format!("{{{name}}}")))
                .collect(),
        );
        values::placeholders(&variables.resolve(text))
    }

    fn all(&self) -> Variables {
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

/// The result of generating one nginx location: the serial numbers of its directives, and the
/// problems found in its snippets.
struct Written {
    serials: Range<usize>,
    differences: Vec<String>,
    closed: Option<String>,
}

impl Writer {
    fn directive(&mut self, name: &str, args: &[&str], block: Vec<Directive>) -> Directive {
        self.serial += 1;
        let origin = Origin {
            serial: self.serial,
            name: name.into(),
            place: "ingress-nginx".into(),
        };
        Directive {
            origin,
            args: args.iter().map(|arg| (*arg).into()).collect(),
            block,
        }
    }

    fn snippets(&mut self, snippets: &[Snippet]) -> Vec<Directive> {
        let mut all = Vec::new();
        for (annotation, text) in snippets {
            let parsed = match text.len() {
                ..=SNIPPET_SIZE_MAX => syntax::parse(annotation, text, 2, &mut self.serial)
                    .map_err(|error| error.message),
                _ => Err(format!(
                    "`{annotation}` has more than {} KiB",
                    SNIPPET_SIZE_MAX >> 10
                )),
            };

            match parsed.and_then(|mut directives| self.sift(&mut directives).map(|()| directives))
            {
                Ok(directives) => all.extend(directives),
                Err(why) => self.closed = Some(why),
            }
        }

        all
    }

    /// Removes the nginx directives that have no effect in an Ingress snippet. Fails on a directive
    /// that a snippet may not have.
    fn sift(&mut self, directives: &mut Vec<Directive>) -> Result<(), String> {
        let is_among = |names: &str, directive: &Directive| {
            names
                .split_whitespace()
                .any(|name| name == directive.name())
        };

        let is_off = |directive: &Directive| directive.args == ["off"];
        if let Some(refused) = directives
            .iter()
            .find(|it| is_among(REFUSED, it) && !is_off(it))
        {
            return Err(format!("{}: a snippet cannot have it", refused.origin));
        }

        for directive in directives.extract_if(.., |it| {
            is_among(REFUSED, it) || is_among(WITHOUT_EFFECT, it)
        }) {
            if !is_off(&directive) || directive.name().starts_with("auth_") {
                self.differences.push(format!(
                    "{}: it has no effect in a snippet",
                    directive.origin
                ));
            }
        }

        directives
            .iter_mut()
            .try_for_each(|directive| self.sift(&mut directive.block))
    }

    fn location(
        &mut self,
        position: usize,
        location: &IngressLocation,
        pattern: &[String],
    ) -> Directive {
        let mut block = Vec::new();
        for (name, value) in &location.variables.0 {
            block.push(self.directive(
                "set",
                &[&format!("${name}"), &value.replace('$', "")],
                Vec::new(),
            ));
        }

        let module = if location.is_grpc { "grpc" } else { "proxy" };

        // With this, nginx ignores the headers that the server sets.
        block.push(self.directive(
            &format!("{module}_set_header"),
            &["Host", "$http_host"],
            Vec::new(),
        ));
        block.extend(self.snippets(&location.snippets));
        if let Some((pattern, target)) = &location.rewrite {
            block.push(self.directive("rewrite", &[pattern, target, "break"], Vec::new()));
        }

        block.push(self.directive(
            &format!("{module}_pass"),
            &[&format!("http://{position}")],
            Vec::new(),
        ));

        self.directive(
            "location",
            &pattern.iter().map(String::as_str).collect::<Vec<_>>(),
            block,
        )
    }

    fn finish(&mut self, first: usize) -> Written {
        Written {
            serials: first..self.serial + 1,
            differences: std::mem::take(&mut self.differences),
            closed: self.closed.take(),
        }
    }
}

impl IngressServer {
    /// Whether an `if` in any snippet of the server reads one of `variables`.
    pub(crate) fn has_condition_on(&self, variables: &[&str]) -> bool {
        let mut snippets = self.snippets.iter().chain(
            self.locations
                .iter()
                .flat_map(|location| &location.snippets),
        );

        let reads = |condition: &str| {
            variables.iter().any(|name| {
                condition
                    .split('{')
                    .next()
                    .is_some_and(|it| it.contains(name))
            })
        };

        snippets.any(|(_, text)| {
            text.split("if")
                .skip(1)
                .any(|rest| rest.trim_start().starts_with('(') && reads(rest))
        })
    }

    /// Converts the nginx snippets of an Ingress host into routing rules. If `host` or `is_tls` is
    /// given, the rules are for requests with that host or scheme. The error says why the
    /// conversion fails.
    pub(crate) fn rules(
        &self,
        host: Option<&str>,
        is_tls: Option<bool>,
    ) -> Result<Vec<SnippetRule>, String> {
        let too_many = || format!("the snippets of the host make more than {RULES_MAX} routes");
        if self.locations.len() > RULES_MAX / 2 {
            return Err(too_many());
        }

        let mut writer = Writer::default();
        let mut block: Vec<_> = ALIASES
            .iter()
            .map(|(name, value)| writer.directive("set", &[&format!("${name}"), value], Vec::new()))
            .collect();
        block.extend(writer.snippets(&self.snippets));

        let of_server = writer.finish(0);
        let mut of_locations = Vec::new();
        for (position, location) in self.locations.iter().enumerate() {
            let first = writer.serial + 1;
            block.extend(
                location
                    .patterns
                    .iter()
                    .map(|pattern| writer.location(position, location, pattern)),
            );
            of_locations.push(writer.finish(first));
        }

        let mut facts = BTreeMap::from_iter(host.map(|host| ("host", host.to_string())));
        if let Some(is_tls) = is_tls {
            let (scheme, https) = if is_tls {
                ("https", "on")
            } else {
                ("http", "")
            };
            facts.extend([("scheme", scheme.into()), ("https", https.into())]);
        }

        let source = WithoutExternalValues(None);
        let convert = || {
            let mut converter = Converter::new(
                Scope::new(Block::default()),
                &block,
                &source,
                Ledger::keeping_secrets(),
            );
            converter.is_for_ingress = true;

            let server = converter
                .http
                .enter(Block::read(&block, 's', &mut converter.ledger));
            let comments = converter.ledger.take_comments();
            converter.read_locations(&server);
            (converter.server_rules(&server, facts), comments)
        };

        let (rules, comments) = config::catch_panic(convert)
            .map_err(|why| format!("shoal has failed at a snippet: {why}; report this as a bug"))?;
        if rules.len() > RULES_MAX {
            return Err(too_many());
        }

        // The routes that end a host are made with it.
        let is_rest = |rule: &Rule| {
            rule.position == usize::MAX
                && rule
                    .table
                    .get("respond")
                    .is_some_and(|it| it["status"] == 404)
        };

        let finish = |rule| snippet_rule(rule, &comments, &of_server, &of_locations);
        Ok(rules
            .into_iter()
            .filter(|rule| !is_rest(rule) || !rule.table.closed.is_empty())
            .map(finish)
            .collect())
    }
}

fn snippet_rule(
    rule: Rule,
    comments: &[Comment],
    of_server: &Written,
    of_locations: &[Written],
) -> SnippetRule {
    let Rule {
        methods,
        paths,
        position,
        mut table,
        ..
    } = rule;
    let entered = of_locations
        .iter()
        .position(|location| location.serials.contains(&position));

    let forwarding = table
        .keys
        .extract_if(.., |(key, _)| *key == "service")
        .last()
        .and_then(|(_, it)| it.as_str()?.parse::<usize>().ok());
    let passed = || {
        entered
            .into_iter()
            .chain(forwarding)
            .map(|position| &of_locations[position])
            .chain([of_server])
    };

    let said = comments
        .iter()
        .chain(&table.comments)
        .filter_map(Comment::difference);

    SnippetRule {
        location: forwarding.or(entered),
        forwards: forwarding.is_some(),
        methods,
        path_regex: (paths != Paths::prefix("/")).then(|| paths.regex()),
        closed: passed()
            .find_map(|written| written.closed.clone())
            .or_else(|| table.closed.first().cloned()),
        differences: passed()
            .flat_map(|written| written.differences.clone())
            .chain(said)
            .collect(),
        keys: table.keys,
    }
}

impl<'a> Converter<'a> {
    /// Converts the `proxy_pass` of an Ingress location into route keys, as [`Self::proxy`] does
    /// for nginx files. Returns only the keys that a snippet asks for, and the location's index as
    /// `service`.
    pub(super) fn proxy_of_ingress(&mut self, requests: &RequestSet<'a>, pass: &Directive) -> Keys {
        let path = self
            .sent_path(requests, pass, "", false)
            .unwrap_or_else(|| {
                self.ledger.close_always(
                    &pass.origin,
                    "`request.path` cannot say which path the endpoint gets",
                );
                Keys::new()
            });

        let mut keys = vec![("service", pass.arg(0).trim_start_matches("http://").into())];
        keys.extend(self.rewritten_links(requests, pass, false, !path.is_empty()));
        keys.extend(path);
        keys.extend(self.request_headers(requests, pass).0);
        keys.extend(self.cookie_flags(requests));

        if let Some(buffering) = requests
            .scope
            .one("proxy_request_buffering")
            .filter(|it| it.arg(0) == "off")
        {
            self.ledger.differs(
                &buffering.origin,
                "only the annotation `proxy-request-buffering` turns buffering off",
            );
        }

        let mut deadlines = self.deadlines(requests, pass);
        if requests
            .scope
            .one(&pass.name().replace("pass", "read_timeout"))
            .is_none()
            && let Value::Object(all) = &mut deadlines
        {
            all.retain(|name, _| name == "connect");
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
    let block = Block::read(&directives, 'l', &mut ledger);
    if let Some(why) = writer.closed.or_else(|| block.closed.first().cloned()) {
        return Err(why);
    }

    let header = |directive: &&Directive| match directive.name() {
        "proxy_set_header" => Some(Ok((
            directive.arg(0).to_ascii_lowercase(),
            variables.resolve(directive.arg(1)),
        ))),
        "proxy_connect_timeout"
        | "proxy_read_timeout"
        | "client_max_body_size"
        | "proxy_pass_request_body"
        | "access_log" => None,
        _ => Some(Err(format!(
            "{}: it may change what the service decides",
            directive.origin
        ))),
    };

    block.in_order.iter().filter_map(header).collect()
}
