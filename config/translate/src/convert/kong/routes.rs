//! Converts Kong routes: orders them as Kong's router does, and determines the path that is sent to
//! the endpoint.

use super::{
    Converter,
    entities::{Entity, texts_of},
    expressions::{self, Alternative},
    services::{DefinedService, ServiceOptions, deadlines},
    streams,
};
use crate::convert::{
    comment::Comment,
    expression::from_kong,
    order::Rule,
    paths::{Paths, escape},
    secrets::may_be_secret,
    toml_text::{Keys, Table},
};
use serde_json::{Map, Value, json};
use std::cmp::Reverse;

/// The fields of a Kong route that are converted, separated by spaces.
const CONVERTED: &str = "service plugins paths hosts methods headers protocols strip_path \
                         preserve_host regex_priority path_handling expression priority";
const NEEDLESS: &str = "https_redirect_status_code request_buffering response_buffering";

/// The precedence of a Kong route: Kong tries the greater rank first. A route with an `expression`
/// ranks above all traditional ones, which compare field by field in the order given here.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Traditional {
        condition_kinds: usize,
        has_plain_hosts: bool,
        header_count: usize,
        is_regex: bool,
        /// The `regex_priority` of a regular expression, or else the length of the path.
        path_priority: i64,
    },
    Expression {
        priority: i64,
    },
}

struct RankedRule {
    rank: Rank,
    rule: Rule,
    /// The path of the Kong service, if the rule matches a directory such as `/a` and replaces it
    /// with that path. Such a rule may need a second one for `/ab`; see [`with_prefix_rules`].
    service_path: Option<String>,
}

/// What the rules for all paths of one Kong route have in common.
struct RouteParts<'r> {
    route: &'r Entity,
    expression: Option<&'r Alternative>,
    /// The service that gets the requests. `None` if there is none, or a plugin answers them.
    service: Option<&'r Entity>,
    hosts: Vec<String>,
    methods: Vec<String>,
    headers: Map<String, Value>,
    /// How many of `hosts`, `methods`, `paths` and `snis` the Kong route has.
    condition_fields: usize,
    has_plain_hosts: bool,
    /// The route keys that the plugins and `protocols` are converted into.
    policies: Keys,
    path_change: PathChange,
    /// The reasons why all rules of the route answer 503: those of the whole file, and its own.
    closed: Vec<String>,
}

/// What a route does to the path of a request before the service gets it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PathChange {
    Kept,
    /// The matched part gives way to the path of the service: with the route `/a` and the service
    /// `/v1`, `/a/b` becomes `/v1/b`.
    Stripped,
    /// A transformer's `replace.uri` sets the whole path, whatever `strip_path` says.
    Replaced,
}

impl PathChange {
    fn new(route: &Entity, service: Option<&Entity>, policies: &Keys) -> Self {
        if has_key(policies, "request.path") {
            Self::Replaced
        } else if service.is_some() && has_strip_path(route) {
            Self::Stripped
        } else {
            Self::Kept
        }
    }
}

/// One converted entry of a Kong route's `paths`.
struct RoutePath {
    paths: Paths,
    is_regex: bool,
    /// The `path_priority` of its [`Rank`].
    priority: i64,
}

impl Converter<'_> {
    /// Converts all Kong routes. Returns the rules of those for HTTP, in order of precedence.
    pub(super) fn rules(&mut self) -> Vec<Rule> {
        let mut ranked = Vec::new();
        let mut of_streams = Vec::new();
        for route in &self.entities.routes {
            let service = self.entities.service_of(route);
            if let Some(service) = service.filter(|service| service.get("enabled") == false) {
                self.ledger.needless(&service.origin("enabled"));
                continue;
            }

            let protocols = route.texts("protocols");
            if protocols
                .iter()
                .any(|it| streams::PROTOCOLS.contains(&it.as_str()))
            {
                of_streams.push(route);
                continue;
            }
            if protocols == ["udp"] {
                let what = "shoal does not proxy UDP, so this route is not served";
                self.ledger.lost(&route.origin("protocols"), what);
                let comments = self.ledger.take_comments();
                self.output
                    .head
                    .extend(comments.iter().map(ToString::to_string));
                continue;
            }

            let expression = route.get("expression").as_str().unwrap_or_default();
            if expression.is_empty() {
                ranked.extend(self.route(route, None));
                continue;
            }

            let alternatives = expressions::alternatives(expression);
            for alternative in expressions::with_joined_protocols(alternatives) {
                let route = with_fields_of(route, &alternative);
                ranked.extend(self.route(&route, Some(&alternative)));
            }
        }

        self.add_tunnels(&of_streams);
        ranked.sort_by_key(|entry| Reverse(entry.rank));
        with_prefix_rules(ranked)
    }

    /// Converts a Kong route into one rule for each of its paths.
    fn route(&mut self, route: &Entity, expression: Option<&Alternative>) -> Vec<RankedRule> {
        let service = self.entities.service_of(route);
        let parts = self.route_parts(route, service, expression);
        let mut paths = route.texts("paths");
        if paths.is_empty() {
            paths.push("/".into());
        }

        paths.iter().map(|path| self.rule(&parts, path)).collect()
    }

    /// Converts all of a Kong route but its paths.
    fn route_parts<'r>(
        &mut self,
        route: &'r Entity,
        service: Option<&'r Entity>,
        expression: Option<&'r Alternative>,
    ) -> RouteParts<'r> {
        route.classify(CONVERTED, NEEDLESS, &mut self.ledger);
        if !route.texts("protocols").iter().all(|it| is_over_http(it)) {
            let why = "unknown protocol that may affect security";
            self.ledger.close(&route.origin("protocols"), why);
        }
        if route.owners.contains_key("service") && service.is_none() {
            self.ledger.close_always(
                &route.origin("service"),
                "the route's service is not defined in this file",
            );
        }
        if expression.is_some_and(|expression| expression.is_too_wide) {
            self.ledger.close_always(
                &route.origin("expression"),
                "cannot convert this expression to `match`, so all requests that it might match \
                 are rejected with 503",
            );
        }

        let hosts = self.hosts(route);
        let methods = route
            .texts("methods")
            .iter()
            .map(|method| method.to_ascii_uppercase())
            .collect();
        let headers = match expression {
            Some(expression) => expression.headers.clone(),
            None => self.header_conditions(route),
        };

        let mut policies = self.policies(route, service);
        policies.extend(self.tls_requirement(route));

        let is_answered_by_plugin = has_key(&policies, "respond");
        let service = if is_answered_by_plugin { None } else { service };
        let path_change = PathChange::new(route, service, &policies);

        // The ledger has the reasons that the steps above have recorded, which hold for all paths.
        let closed = [self.entities.closed.clone(), self.ledger.take_reasons()].concat();
        RouteParts {
            route,
            expression,
            service,
            hosts,
            methods,
            headers,
            condition_fields: count_condition_fields(route),
            has_plain_hosts: has_plain_hosts(route),
            policies,
            path_change,
            closed,
        }
    }

    /// Returns the route key that refuses plain HTTP, if all `protocols` of a Kong route use TLS.
    fn tls_requirement(&mut self, route: &Entity) -> Keys {
        let protocols = route.texts("protocols");
        if protocols.is_empty() || !protocols.iter().all(|protocol| is_over_tls(protocol)) {
            return Keys::new();
        }

        self.ledger.differs(
            &route.origin("protocols"),
            "requests without TLS are rejected with 403",
        );
        vec![("require", "scheme == 'https'".into())]
    }

    /// Returns the hosts of a Kong route. If `match` cannot express one, the route is closed (it
    /// answers 503) for all hosts that it might match.
    fn hosts(&mut self, route: &Entity) -> Vec<String> {
        let mut hosts = route.texts("hosts");
        for host in &mut hosts {
            // The name of a variable, as in `${HOST}`, keeps its case.
            if !host.contains('$') {
                *host = host.to_lowercase();
            }
        }

        let has_unsupported = hosts
            .iter()
            .any(|host| host.contains(':') || host.trim_start_matches("*.").contains('*'));
        if !has_unsupported {
            return hosts;
        }

        self.ledger.close_always(
            &route.origin("hosts"),
            "`match` does not support ports, or `*` anywhere but at the start of a host",
        );

        // `a.com:8080` widens to `a.com`, and `a.*` to all hosts.
        for host in &mut hosts {
            if let Some(colon) = host.find(':') {
                host.truncate(colon);
            }
        }
        if hosts.iter().any(|host| host.ends_with('*')) {
            hosts.clear();
        }

        hosts
    }

    /// Returns the rule for one path of a Kong route.
    fn rule(&mut self, parts: &RouteParts<'_>, written_path: &str) -> RankedRule {
        let path = self.route_path(parts, written_path);
        let rank = parts.rank(&path);

        let mut keys = parts.conditions();
        let mut service_path = None;
        if let Some(service) = parts.service {
            let defined = self.service_of_route(parts.route, service);
            keys.extend(parts.forwarding(service, &defined, &path.paths));
            if matches!(path.paths, Paths::Directory(_)) {
                service_path = Some(defined.path);
            }
        } else if !has_key(&parts.policies, "respond") {
            keys.push(("respond", json!({ "status": 503 })));
        }
        keys.extend(parts.policies.clone());

        // What the ledger has recorded since `route_parts` is about this path and the service.
        let own_reasons = self.ledger.take_reasons();
        let mut comments = vec![Comment::Heading(parts.route.place.clone())];
        comments.extend(self.ledger.take_comments());
        let table = Table {
            comments,
            keys,
            closed: [parts.closed.clone(), own_reasons].concat(),
            ..Table::default()
        };

        let rule = Rule {
            id: parts.name().unwrap_or_else(|| written_path.into()),
            hosts: parts.hosts.clone(),
            methods: parts.methods.clone(),
            paths: path.paths,
            position: parts.route.serial,
            table,
        };
        RankedRule {
            rank,
            rule,
            service_path,
        }
    }

    /// Converts one entry of a Kong route's `paths`: a prefix, a regular expression after `~`, or,
    /// from a route's `expression`, an exact path after `=`.
    fn route_path(&mut self, parts: &RouteParts<'_>, path: &str) -> RoutePath {
        let route = parts.route;
        let is_of_expression = parts.expression.is_some();
        if is_of_expression && path.starts_with("=/") {
            return RoutePath {
                paths: Paths::Exact(path[1..].into()),
                is_regex: false,
                priority: 0,
            };
        }

        let is_unmarked_regex =
            self.entities.has_unmarked_expressions && !is_of_expression && !is_plain_path(path);
        let regex = match path.strip_prefix('~') {
            Some(regex) => Some(regex),
            None if is_unmarked_regex => Some(path),
            None => None,
        };
        let is_regex = regex.is_some();

        let has_variable = path.contains("${");
        let is_malformed = !is_regex && !path.starts_with('/');
        if has_variable || is_malformed {
            self.ledger.close_always(
                &route.origin("paths"),
                "this path contains a variable or does not start with `/`, so all requests that \
                 it might match are rejected with 503; use a literal path and convert again",
            );

            // `/${TENANT}` might have won against any other path, so the closed route has to.
            return RoutePath {
                paths: Paths::prefix("/"),
                is_regex,
                priority: i64::MAX,
            };
        }

        match regex {
            Some(regex) => self.regex_path(route, regex),
            None => prefix_path(path, parts.path_change),
        }
    }

    fn regex_path(&mut self, route: &Entity, regex: &str) -> RoutePath {
        let converted = from_kong(regex, has_strip_path(route));
        if !converted.is_exact {
            self.ledger.close_always(
                &route.origin("paths"),
                "cannot convert this regular expression to `path_regex`, so all requests that it \
                 might match are rejected with 503",
            );
        }

        RoutePath {
            paths: converted.paths,
            is_regex: true,
            priority: route.get("regex_priority").as_i64().unwrap_or(0),
        }
    }

    /// Defines the shoal service that a Kong route forwards to.
    fn service_of_route(&mut self, route: &Entity, service: &Entity) -> DefinedService {
        let options = ServiceOptions {
            keeps_host: route.get("preserve_host") == true,
            // A route that strips its path puts the path of the service in its place by itself.
            has_base_path: !has_strip_path(route),
        };
        let defined = self.define_service(service, options);

        if route.get("path_handling") == "v1" && !defined.path.is_empty() {
            self.ledger.differs(
                &route.origin("path_handling"),
                "paths are joined using Kong's `v0` behavior",
            );
        }

        defined
    }

    /// Converts the header conditions of a Kong route. Kong compares the values case-insensitively.
    fn header_conditions(&mut self, route: &Entity) -> Map<String, Value> {
        if !route.texts("headers").is_empty() {
            let why = "invalid value: expected an object with a list for each header";
            self.ledger.close(&route.origin("headers"), why);
        }

        let mut conditions = Map::new();
        for (name, values) in route.get("headers").as_object().into_iter().flatten() {
            let values = texts_of(values);
            let joined = values.join(" ");

            // A value such as `${TENANT}`, or one that may be a secret, comes from the environment.
            let is_variable = may_be_secret(name, &joined) || joined.contains("${");
            let condition = if is_variable {
                self.ledger.value(&route.origin("headers"), name, &joined)
            } else {
                json!({ "regex": header_regex(&values) })
            };

            if is_variable && values.len() > 1 {
                self.ledger.close_always(
                    &route.origin("headers"),
                    "a header condition cannot have multiple values if it is read from an \
                     environment variable; define a route for each value",
                );
            }

            conditions.insert(name.to_ascii_lowercase(), condition);
        }

        conditions
    }
}

impl RouteParts<'_> {
    fn name(&self) -> Option<String> {
        self.route
            .text("name")
            .or_else(|| self.service?.text("name"))
    }

    /// Returns the route keys for the conditions on headers and query parameters.
    fn conditions(&self) -> Keys {
        let mut keys = Keys::new();
        if !self.headers.is_empty() {
            keys.push(("headers", self.headers.clone().into()));
        }
        if let Some(expression) = self.expression
            && !expression.query.is_empty()
        {
            keys.push(("query", expression.query.clone().into()));
        }

        keys
    }

    /// Returns the route keys that send the requests for `paths` to a service.
    fn forwarding(&self, service: &Entity, defined: &DefinedService, paths: &Paths) -> Keys {
        let mut keys: Keys = vec![("service", defined.name.as_str().into())];
        if self.path_change == PathChange::Stripped {
            keys.extend(replace_matched_part(paths, &defined.path));
        }

        keys.extend([
            ("transparent", true.into()),
            ("path_case", "keep".into()),
            ("deadlines", deadlines(service)),
        ]);
        if self.route.get("request_buffering") != false {
            keys.push(("buffer_uploads", true.into()));
        }

        keys
    }

    fn rank(&self, path: &RoutePath) -> Rank {
        if self.expression.is_some() {
            let priority = self.route.get("priority").as_i64().unwrap_or(0);
            return Rank::Expression { priority };
        }

        Rank::Traditional {
            condition_kinds: self.condition_fields + usize::from(!self.headers.is_empty()),
            has_plain_hosts: self.has_plain_hosts,
            header_count: self.headers.len(),
            is_regex: path.is_regex,
            path_priority: path.priority,
        }
    }
}

/// Whether `strip_path` is on, which is Kong's default.
fn has_strip_path(route: &Entity) -> bool {
    route.get("strip_path") != false
}

/// Converts a literal Kong path, which is a prefix: `/a` matches `/a/b` and `/ab`. To be stripped
/// it becomes the directory `/a`, and [`with_prefix_rules`] sees to `/ab`.
fn prefix_path(path: &str, change: PathChange) -> RoutePath {
    let paths = if change == PathChange::Stripped && !path.ends_with('/') {
        Paths::Directory(path.into())
    } else {
        Paths::prefix(path)
    };

    RoutePath {
        paths,
        is_regex: false,
        priority: path.len() as i64,
    }
}

/// Returns the route keys that put `service_path` in place of the part that `paths` has matched.
fn replace_matched_part(paths: &Paths, service_path: &str) -> Keys {
    if matches!(paths, Paths::Regex { .. }) {
        vec![("request.path", format!("{service_path}/{{rest}}").into())]
    } else if paths.start().ends_with('/') {
        paths.replace_start(&format!("{service_path}/"))
    } else {
        paths.replace_start(service_path)
    }
}

fn count_condition_fields(route: &Entity) -> usize {
    ["hosts", "methods", "paths", "snis"]
        .into_iter()
        .filter(|field| !route.texts(field).is_empty())
        .count()
}

/// Whether a Kong route has hosts, and none with a wildcard.
fn has_plain_hosts(route: &Entity) -> bool {
    let hosts = route.texts("hosts");
    !hosts.is_empty() && !hosts.iter().any(|host| host.contains('*'))
}

/// Returns `route` with the conditions of one alternative of its expression as traditional fields.
fn with_fields_of(route: &Entity, alternative: &Alternative) -> Entity {
    let mut fields = alternative.fields.clone();

    // A route that is only for https stays so, whatever its expression says.
    if route.texts("protocols") == ["https"] {
        fields.remove("protocols");
    }

    let mut route = route.clone();
    route.fields.extend(fields);
    route
}

/// Returns the sorted rules without their ranks, and with additional rules for prefixes.
///
/// In Kong the path `/a` also takes `/ab`, which the rule for the directory `/a` does not. Where a
/// later route would get such a request, a second rule for the prefix `/a` follows.
fn with_prefix_rules(ranked: Vec<RankedRule>) -> Vec<Rule> {
    let all_paths: Vec<Paths> = ranked
        .iter()
        .map(|entry| entry.rule.paths.clone())
        .collect();

    let mut rules = Vec::new();
    for (index, entry) in ranked.into_iter().enumerate() {
        let directory = entry.rule.paths.start();
        let mut later_paths = all_paths[index + 1..].iter();

        if let Some(service_path) = &entry.service_path
            && later_paths.any(|later| matches_longer_segment(later, directory))
        {
            let for_prefix = prefix_rule(&entry.rule, service_path);
            rules.extend([entry.rule, for_prefix]);
        } else {
            rules.push(entry.rule);
        }
    }

    rules
}

/// Returns a copy of the rule for a directory such as `/a` that takes `/ab`. Kong puts a slash
/// before a rest that has none, so the service at `/v1` gets `/v1/b`.
fn prefix_rule(directory_rule: &Rule, service_path: &str) -> Rule {
    let mut rule = directory_rule.clone();
    rule.paths = Paths::prefix(directory_rule.paths.start());

    let keys = &mut rule.table.keys;
    keys.retain(|(key, _)| !["request.path", "request.strip_prefix"].contains(key));
    keys.push(("request.path", format!("{service_path}/{{rest}}").into()));

    rule
}

/// Whether `paths` may match a path that continues the last segment of `directory`, as `/ab` does
/// for `/a`. The examples below are for that directory.
fn matches_longer_segment(paths: &Paths, directory: &str) -> bool {
    match paths.start().strip_prefix(directory) {
        // They start with `/a` itself, after which a prefix or a regular expression may go on.
        Some("") => matches!(paths, Paths::Prefix(_) | Paths::Regex { .. }),
        // Their start is longer: `/ab` continues the segment, and `/a/b` does not.
        Some(rest) => !rest.starts_with('/'),
        // Their start is shorter or different: `/` may match `/ab`, and `/x` cannot.
        None => directory.starts_with(paths.start()),
    }
}

/// Returns the regular expression for the values that a Kong route lists for a header. A single
/// value that begins with `~*` is a regular expression itself.
fn header_regex(values: &[String]) -> String {
    if let [only] = values
        && let Some(pattern) = only.strip_prefix("~*")
    {
        return format!("(?i).*(?:{pattern}).*");
    }

    let escaped: Vec<String> = values.iter().map(|value| escape(value)).collect();
    format!("(?i){}", escaped.join("|"))
}

/// Whether Kong before format 3.0 takes `path` literally, and not as a regular expression.
fn is_plain_path(path: &str) -> bool {
    path.chars()
        .all(|c| c.is_ascii_alphanumeric() || ".-_~/%".contains(c))
}

fn is_over_http(protocol: &str) -> bool {
    matches!(protocol, "http" | "grpc" | "ws") || is_over_tls(protocol)
}

fn is_over_tls(protocol: &str) -> bool {
    matches!(protocol, "https" | "grpcs" | "wss")
}

fn has_key(keys: &Keys, name: &str) -> bool {
    keys.iter().any(|(key, _)| *key == name)
}
