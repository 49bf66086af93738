//! Converts Kong routes: orders them as Kong's router does, and determines the path that is sent to
//! the endpoint.

use super::{
    Converter,
    entities::{Entity, texts_of},
    expressions::{self, Alternative},
};
use crate::convert::{
    comment::Comment,
    expression::of_kong,
    order::Rule,
    paths::{Paths, escape},
    secrets::may_be_secret,
    toml_text::{Keys, Table},
};
use serde_json::{Map, json};
use std::cmp::Reverse;

const CONVERTED: &str = "service plugins paths hosts methods headers protocols strip_path \
                         preserve_host regex_priority path_handling expression priority";
const NEEDLESS: &str = "https_redirect_status_code request_buffering response_buffering";

/// The precedence of a Kong route. One with an `expression` comes first, by its `priority`. Others
/// rank by: kinds of conditions, whether all hosts are plain, headers, whether the path is a
/// regular expression, and `regex_priority` or the path's length.
type Rank = (usize, bool, usize, bool, i64);

impl Converter<'_> {
    /// Converts all Kong routes into rules, in order of precedence.
    pub(super) fn rules(&mut self) -> Vec<Rule> {
        let mut ranked: Vec<(Rank, Rule, Option<String>)> = Vec::new();
        for route in &self.entities.routes {
            let Some(expression) = route
                .get("expression")
                .as_str()
                .filter(|text| !text.is_empty())
            else {
                self.route(route, None, &mut ranked);
                continue;
            };

            for alternative in
                expressions::with_joined_protocols(expressions::alternatives(expression))
            {
                let mut own = route.clone();
                let is_only_https = route.texts("protocols") == ["https"];
                own.fields.extend(
                    alternative
                        .fields
                        .clone()
                        .into_iter()
                        .filter(|(name, _)| name != "protocols" || !is_only_https),
                );
                self.route(&own, Some(&alternative), &mut ranked);
            }
        }

        ranked.sort_by_key(|(rank, ..)| Reverse(*rank));
        let all_paths: Vec<Paths> = ranked
            .iter()
            .map(|(_, rule, _)| rule.paths.clone())
            .collect();

        let mut rules = Vec::new();
        for (index, (_, mut rule, base)) in ranked.into_iter().enumerate() {
            // `/a` also takes `/ab`, which must not go to a later route.
            let start = rule.paths.start().to_string();
            let takes_more = |later: &Paths| match later.start().strip_prefix(&start) {
                Some("") => !matches!(later, Paths::Directory(_) | Paths::Exact(_)),
                Some(rest) => !rest.starts_with('/'),
                None => start.starts_with(later.start()),
            };

            if let Some(base) = base
                && all_paths[index + 1..].iter().any(takes_more)
            {
                // Kong adds a slash before the rest only if the rest has none.
                rules.push(rule.clone());
                rule.paths = Paths::prefix(&start);
                rule.table
                    .keys
                    .retain(|(key, _)| !["request.path", "request.strip_prefix"].contains(key));
                rule.table
                    .keys
                    .push(("request.path", format!("{base}/{{rest}}").into()));
            }

            rules.push(rule);
        }

        rules
    }

    /// Converts a Kong route, and adds one rule for each of its paths to `ranked`, with its
    /// precedence. A rule that matches a directory comes with the path of its service.
    fn route(
        &mut self,
        route: &Entity,
        expression: Option<&Alternative>,
        ranked: &mut Vec<(Rank, Rule, Option<String>)>,
    ) {
        let reference = route.owners.get("service");
        let service = reference.and_then(|reference| {
            self.entities
                .services
                .iter()
                .find(|service| service.is_called(reference))
        });

        let protocols = route.texts("protocols");
        if let Some(service) = service.filter(|service| service.get("enabled") == false) {
            return self.ledger.needless(&service.origin("enabled"));
        }

        if !protocols.is_empty()
            && !protocols
                .iter()
                .any(|it| ["http", "grpc", "ws"].contains(&it.trim_end_matches('s')))
        {
            return self
                .ledger
                .lost(&route.origin("protocols"), "shoal proxies only HTTP");
        }

        route.classify(CONVERTED, NEEDLESS, &mut self.ledger);
        if reference.is_some() && service.is_none() {
            self.ledger
                .close_always(&route.origin("service"), "it is not in this file");
        }

        if expression.is_some_and(|it| it.is_too_wide) {
            self.ledger.close_always(
                &route.origin("expression"),
                "`match` cannot express this, so all that it might match is closed",
            );
        }

        let mut hosts: Vec<String> = route
            .texts("hosts")
            .into_iter()
            .map(|it| {
                if it.contains('$') {
                    it
                } else {
                    it.to_lowercase()
                }
            })
            .collect();
        let has_plain_hosts = !hosts.is_empty() && !hosts.iter().any(|host| host.contains('*'));

        if hosts
            .iter()
            .any(|host| host.contains(':') || host.trim_start_matches("*.").contains('*'))
        {
            self.ledger.close_always(
                &route.origin("hosts"),
                "`match` has no ports, and `*` only at the start of a host",
            );
            hosts = hosts
                .iter()
                .map(|host| host.split(':').next().unwrap_or_default().into())
                .collect();

            if hosts.iter().any(|host| host.ends_with('*')) {
                hosts.clear();
            }
        }

        let methods: Vec<String> = route
            .texts("methods")
            .iter()
            .map(|method| method.to_ascii_uppercase())
            .collect();

        let headers =
            expression.map_or_else(|| self.header_conditions(route), |it| it.headers.clone());
        let has = |field: &&str| !route.texts(field).is_empty();
        let kinds = ["hosts", "methods", "paths", "snis"]
            .iter()
            .copied()
            .filter(has)
            .count()
            + usize::from(!headers.is_empty());

        let header_count = headers.len();
        let strips = route.get("strip_path") != false;

        let mut policies = self.policies(route, service);
        if !protocols.is_empty()
            && protocols
                .iter()
                .all(|it| ["https", "grpcs", "wss"].contains(&it.as_str()))
        {
            self.ledger
                .differs(&route.origin("protocols"), "a request without TLS gets 403");
            policies.push(("require", "scheme == 'https'".into()));
        }

        let service = if policies.iter().any(|(key, _)| *key == "respond") {
            None
        } else {
            service
        };

        let mut written = route.texts("paths");
        written.extend(written.is_empty().then(|| "/".into()));
        let closed = [self.entities.closed.clone(), self.ledger.take_reasons()].concat();
        for path in written {
            let is_unmarked = self.entities.has_unmarked_expressions
                && expression.is_none()
                && !path
                    .chars()
                    .all(|it| it.is_ascii_alphanumeric() || ".-_~/%".contains(it));
            let pattern = path.strip_prefix('~').or(is_unmarked.then_some(&path));
            let (paths, order) = match pattern {
                None if expression.is_some() && path.starts_with("=/") => {
                    (Paths::Exact(path[1..].into()), 0)
                }
                _ if path.contains("${") || pattern.is_none() && !path.starts_with('/') => {
                    self.ledger.close_always(
                        &route.origin("paths"),
                        "this path is not known, and so neither is its rank",
                    );
                    (Paths::prefix("/"), i64::MAX)
                }
                Some(pattern) => {
                    let expression = of_kong(pattern, strips);
                    if !expression.is_exact {
                        self.ledger.close_always(
                            &route.origin("paths"),
                            "`path_regex` cannot express this, so all that it might match is \
                             closed",
                        );
                    }

                    (
                        expression.paths,
                        route.get("regex_priority").as_i64().unwrap_or(0),
                    )
                }
                None if strips && !path.ends_with('/') => {
                    (Paths::Directory(path.clone()), path.len() as i64)
                }
                None => (Paths::prefix(&path), path.len() as i64),
            };

            let mut keys: Keys =
                Keys::from_iter((!headers.is_empty()).then(|| ("headers", headers.clone().into())));
            keys.extend(
                expression
                    .filter(|it| !it.query.is_empty())
                    .map(|it| ("query", it.query.clone().into())),
            );

            let mut base = None;
            match service {
                Some(service) => base = Some(self.forwarding(route, service, &paths, &mut keys)),
                None if policies.iter().any(|(key, _)| *key == "respond") => {}
                None => keys.push(("respond", json!({ "status": 503 }))),
            }

            // `replace.uri` takes the place of the route's own change.
            keys.retain(|(key, _)| {
                !key.starts_with("request.")
                    || !policies.iter().any(|(key, _)| *key == "request.path")
            });

            let has_own_path =
                policies.iter().any(|(key, _)| *key == "request.path") || service.is_none();
            keys.extend(policies.clone());
            let paths = match paths {
                Paths::Directory(start) if has_own_path => Paths::prefix(&start),
                paths => paths,
            };

            let base = if matches!(paths, Paths::Directory(_)) {
                base
            } else {
                None
            };

            let comments = [Comment::Heading(route.place.clone())]
                .into_iter()
                .chain(self.ledger.take_comments())
                .collect();
            let table = Table {
                comments,
                keys,
                closed: [closed.clone(), self.ledger.take_reasons()].concat(),
                ..Table::default()
            };

            let id = route
                .text("name")
                .or_else(|| service?.text("name"))
                .unwrap_or_else(|| path.clone());
            let rule = Rule {
                id,
                hosts: hosts.clone(),
                methods: methods.clone(),
                paths,
                position: route.serial,
                table,
            };

            let rank = match expression {
                Some(_) => (
                    usize::MAX,
                    false,
                    0,
                    false,
                    route.get("priority").as_i64().unwrap_or(0),
                ),
                None => (
                    kinds,
                    has_plain_hosts,
                    header_count,
                    pattern.is_some(),
                    order,
                ),
            };

            ranked.push((rank, rule, base));
        }
    }

    /// Adds the service and the path rewrite to a route's `keys`, and returns the path of the
    /// service.
    fn forwarding(
        &mut self,
        route: &Entity,
        service: &Entity,
        paths: &Paths,
        keys: &mut Keys,
    ) -> String {
        let strips = route.get("strip_path") != false;
        let is_expression = matches!(paths, Paths::Regex { .. });
        let (name, base) = self.service(service, route.get("preserve_host") == true, !strips);
        if route.get("path_handling") == "v1" && !base.is_empty() {
            self.ledger.differs(
                &route.origin("path_handling"),
                "paths are joined as by `v0`",
            );
        }

        keys.push(("service", name.into()));
        if strips && is_expression {
            keys.push(("request.path", format!("{base}/{{rest}}").into()));
        } else if strips {
            let slash = if paths.start().ends_with('/') {
                "/"
            } else {
                ""
            };
            keys.extend(paths.replace_start(&format!("{base}{slash}")));
        }

        keys.extend([
            ("transparent", true.into()),
            ("above_root", "reject".into()),
            ("deadlines", super::services::deadlines(service)),
        ]);
        keys.extend(
            (route.get("request_buffering") != false).then(|| ("buffer_uploads", true.into())),
        );

        base
    }

    /// Converts the header conditions of a Kong route. Kong compares the values case-insensitively.
    fn header_conditions(&mut self, route: &Entity) -> Map<String, serde_json::Value> {
        let mut conditions = Map::new();
        for (name, values) in route.get("headers").as_object().into_iter().flatten() {
            let values = texts_of(values);
            let regex = match values.first().and_then(|first| first.strip_prefix("~*")) {
                Some(pattern) if values.len() == 1 => format!("(?i).*(?:{pattern}).*"),
                _ => format!(
                    "(?i){}",
                    values
                        .iter()
                        .map(|value| escape(value))
                        .collect::<Vec<_>>()
                        .join("|")
                ),
            };

            let joined = values.join(" ");
            let is_variable = may_be_secret(name, &joined) || joined.contains("${");
            let condition = if is_variable {
                self.ledger.value(&route.origin("headers"), name, &joined)
            } else {
                json!({ "regex": regex })
            };

            if is_variable && values.len() > 1 {
                self.ledger.close_always(
                    &route.origin("headers"),
                    "a variable has only one of these values",
                );
            }

            conditions.insert(name.to_ascii_lowercase(), condition);
        }

        conditions
    }
}
