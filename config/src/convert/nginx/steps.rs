//! Follows `if`, `rewrite`, `return` and `limit_except` of a location, and makes a rule for each way through them.

use super::{
    Converter,
    locations::{Location, Modifier, pass_of},
    rewrites::Rewritten,
    scope::{Block, Scope},
    syntax::Directive,
};
use crate::{
    ColdCollect as _, ColdSort as _,
    convert::{
        order::Rule,
        paths::Paths,
        toml_text::{Keys, Table},
    },
};
use regex::Regex;
use serde_json::json;
use std::collections::BTreeSet;

/// The rules for HEAD have to rank before those for GET, which would take its requests.
const METHODS: [&str; 7] = ["HEAD", "GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// Stands for the methods that no condition names.
const OTHER_METHOD: &str = "OTHER";

/// An `if` with nothing else refuses no request.
const HARMLESS: [&str; 5] = ["add_header", "expires", "access_log", "gzip", "set"];

fn changes_query(step: &Directive) -> bool {
    step.name() == "set" && step.arg(0) == "$args"
}

fn is_harmless(inner: &Directive) -> bool {
    HARMLESS.contains(&inner.name()) && !changes_query(inner)
}

/// The variable, the operator and the value of an `if`.
fn comparison(condition: &Directive) -> Option<[&str; 3]> {
    let mut words: Vec<&str> = condition.args.iter().map(String::as_str).collect();
    *words.first_mut()? = words.first()?.strip_prefix('(')?;
    *words.last_mut()? = words.last()?.strip_suffix(')')?;
    words.retain(|word| !word.is_empty());
    words.try_into().ok().filter(|_| condition.name() == "if")
}

/// Whether the block of an `if` or `limit_except` holds for a method. `None` if that depends on something else.
fn holds_for(condition: &Directive, method: &str) -> Option<bool> {
    if condition.name() == "limit_except" {
        let names = |method: &str| condition.args.iter().any(|arg| arg.eq_ignore_ascii_case(method));
        return Some(!(names(method) || method == "HEAD" && names("GET")));
    }
    let ["$request_method", operator, value] = comparison(condition)? else { return None };
    let fits = match operator.trim_start_matches('!') {
        "=" if !value.contains('$') => value == method,
        "~" => Regex::new(value).ok()?.is_match(method),
        "~*" => Regex::new(&format!("(?i){value}")).ok()?.is_match(method),
        _ => return None,
    };
    Some(fits != operator.starts_with('!'))
}

fn asked_host(condition: &Directive) -> Option<String> {
    comparison(condition).filter(|words| words[..2] == ["$host", "="]).map(|words| words[2].into())
}

/// The hosts that a server treats apart, as those do that Certbot writes.
pub(super) fn asked_hosts(server: &Scope<'_>) -> Vec<String> {
    server.own().all("if").iter().filter_map(|condition| asked_host(condition)).collect()
}

/// Methods that take the same way. The last group has none, and stands for all others.
fn method_groups(steps: &[&Directive]) -> Vec<Vec<String>> {
    let conditions: Vec<&Directive> = steps.iter().copied().filter(|step| holds_for(step, OTHER_METHOD).is_some()).collect();
    let named = conditions.iter().flat_map(|it| &it.args).flat_map(|arg| arg.split(|it: char| !it.is_ascii_uppercase()));
    let further: BTreeSet<&str> =
        named.filter(|word| word.len() > 2 && !METHODS.contains(word) && !["TRACE", "CONNECT"].contains(word)).cold_collect();
    let way = |method: &str| conditions.iter().map(|condition| holds_for(condition, method)).collect::<Vec<_>>();
    // A route for GET also takes HEAD, unless another one names it.
    let decides = |condition: &&Directive| !condition.block.iter().all(is_harmless);
    let needs_head = conditions.iter().any(|it| decides(it) && holds_for(it, "GET") != holds_for(it, "HEAD"));
    let mut groups: Vec<Vec<String>> = Vec::new();
    for method in METHODS.into_iter().chain(further).filter(|method| way(method) != way(OTHER_METHOD) || *method == "HEAD" && needs_head) {
        match groups.iter_mut().find(|group| way(&group[0]) == way(method)) {
            Some(group) => group.push(method.into()),
            None => groups.push(vec![method.into()]),
        }
    }
    for group in &mut groups {
        group.cold_sort();
    }
    groups.push(Vec::new());
    groups
}

/// One way through a location.
pub(super) struct Way<'a, 'l> {
    pub(super) location: &'l Location<'a>,
    /// That of the location, and of an `if` or `limit_except` that holds.
    pub(super) scope: Scope<'a>,
    pub(super) paths: Paths,
    /// What `rewrite` has made of the path and query, with captures as placeholders.
    pub(super) target: Option<String>,
    pub(super) pass: Option<&'a Directive>,
    /// Whether an `if` or `limit_except` holds, which turns `try_files` off.
    pub(super) is_within_condition: bool,
    methods: Vec<String>,
    closed: Vec<String>,
}

impl<'a, 'l> Way<'a, 'l> {
    pub(super) fn new(location: &'l Location<'a>, methods: Vec<String>, closed: &[String]) -> Self {
        let scope = location.scope.clone();
        let paths = location.paths.clone();
        let closed = [closed, &location.closed].concat();
        Self { location, scope, paths, target: None, pass: location.pass(), is_within_condition: false, methods, closed }
    }

    fn part(&self, paths: Paths, target: Option<String>) -> Self {
        Self { paths, target, scope: self.scope.clone(), methods: self.methods.clone(), closed: self.closed.clone(), ..*self }
    }
}

impl<'a> Converter<'a> {
    /// The rules of a server for requests to `hosts`, in the order in which they win.
    pub(super) fn server_rules(&mut self, server: &Scope<'a>, hosts: &[String], names: &[String]) -> Vec<Rule> {
        let top = Location::of_server(server);
        // No rule can stand for "all methods but these" without an action for those, so such conditions go into each location.
        let (inherited, mut steps): (Vec<&Directive>, Vec<&Directive>) =
            server.own().in_order.iter().partition(|step| holds_for(step, OTHER_METHOD) == Some(true));
        steps.retain(|step| asked_host(step).is_none_or(|host| hosts == [host.clone()] || !names.contains(&host)));
        if let Some(condition) = inherited.first().filter(|_| steps.iter().any(|step| ["rewrite", "return"].contains(&step.name()))) {
            self.ledger.differs(&condition.origin, "`rewrite` and `return` of the server answer before it");
        }
        let host = hosts.first().filter(|_| hosts.len() == 1).map(String::as_str);
        let mut rules = Vec::new();
        let mut closed = Vec::new();
        for methods in method_groups(&steps) {
            let is_last = methods.is_empty();
            match self.follow(Way::new(&top, methods, &[]), &steps, host, &mut rules) {
                Some(way) => closed.extend(way.closed),
                None if is_last => return rules,
                None => {}
            }
        }
        for location in self.locations.clone() {
            let internal = location.scope.one("internal");
            if let Some(internal) = internal.filter(|_| ["root", "alias"].iter().any(|name| location.scope.own().one(name).is_some())) {
                self.ledger.lost(&internal.origin, "shoal does not follow `X-Accel-Redirect`, so nothing leads to these files");
            }
            let is_internal = internal.is_some();
            let has_steps = !is_internal && !matches!(location.modifier, Modifier::Server | Modifier::AddsSlash);
            let mut steps = [&inherited[..], if has_steps { &location.scope.own().in_order[..] } else { &[] }].concat();
            // nginx chooses this block before it runs the others.
            steps[inherited.len()..].cold_sort_by_key(|step| step.name() != "limit_except");
            for methods in method_groups(&steps) {
                if let Some(way) = self.follow(Way::new(&location, methods, &closed), &steps, None, &mut rules) {
                    let keys = match location.modifier {
                        _ if is_internal => self.status(&way, 404),
                        Modifier::AddsSlash => vec![("redirect", json!({ "path": "/{rest}/", "status": 301 }))],
                        _ => self.content(&way),
                    };
                    self.add_rule(&way, keys, &mut rules);
                }
            }
        }
        rules
    }

    /// Adds a rule for each step that ends the way of some requests. Returns the way of those that are left.
    fn follow<'l>(
        &mut self,
        mut way: Way<'a, 'l>,
        steps: &[&'a Directive],
        host: Option<&str>,
        rules: &mut Vec<Rule>,
    ) -> Option<Way<'a, 'l>> {
        let method = way.methods.first().map_or(OTHER_METHOD.into(), String::clone);
        for step in steps {
            match step.name() {
                "return" => {
                    let keys = self.returned(&way, step);
                    self.add_rule(&way, keys, rules);
                    return None;
                }
                "break" => break,
                "set" if step.arg(0) == "$limit_rate" => self.ledger.lost(&step.origin, "shoal does not limit bandwidth"),
                "set" if changes_query(step) => self.ledger.close(&step.origin, "write the change of the query as `request.query`"),
                "rewrite" => {
                    if let Some(Rewritten { paths, target, is_for_all }) = self.rewritten(&way, step) {
                        let part = way.part(paths, target);
                        let keys = self.after_rewrite(&part, step);
                        self.add_rule(&part, keys, rules);
                        if is_for_all {
                            return None;
                        }
                    }
                }
                "if" | "limit_except" => {
                    let holds = holds_for(step, &method).or(asked_host(step).filter(|asked| host == Some(asked)).map(|_| true));
                    match holds {
                        Some(true) => match self.enter(&mut way, step) {
                            Some(returning) => return self.follow(way, &[returning], host, rules),
                            None if step.name() == "limit_except" => break,
                            None => {}
                        },
                        Some(false) => self.ledger.converted(&step.origin),
                        None if step.block.iter().all(is_harmless) => {
                            self.ledger.lost(&step.origin, "what it sets is left out; `{ expr = … }` computes a header");
                        }
                        None => self.ledger.close(&step.origin, "only methods are understood here; write the condition as `require`"),
                    }
                }
                _ => {}
            }
            way.closed.extend(self.ledger.take_reasons());
        }
        Some(way)
    }

    /// Returns the `return` of the block, if it has one.
    fn enter(&mut self, way: &mut Way<'a, '_>, condition: &'a Directive) -> Option<&'a Directive> {
        self.ledger.converted(&condition.origin);
        let block = Block::read(&condition.block, if condition.name() == "if" { 'i' } else { 'x' }, &mut self.ledger);
        for inner in block.in_order.iter().filter(|inner| ["rewrite", "break"].contains(&inner.name()) || changes_query(inner)) {
            self.ledger.close(&inner.origin, "it is not understood within `if`");
        }
        way.closed.extend(block.closed.iter().cloned());
        way.pass = pass_of(&block).or(way.location.pass());
        way.is_within_condition = true;
        let returning = block.all("return").first().copied();
        let server = way.location.scope.server();
        let is_of_server = server.own().all("if").iter().any(|own| own.origin == condition.origin);
        way.scope = if is_of_server && returning.is_some() { &server } else { &way.location.scope }.enter(block);
        returning
    }

    fn add_rule(&mut self, way: &Way<'a, '_>, keys: Keys, rules: &mut Vec<Rule>) {
        let rule = self.rule(way, keys);
        // If nothing follows the start, `request.path` leaves out the slash before the rest, and nginx does not.
        let path = rule.table.get("request.path").and_then(|path| path.as_str()?.strip_suffix("{rest}"));
        let start = rule.paths.start();
        if let Some(path) = path.filter(|path| path.len() > 1 && path.ends_with('/') && !start.ends_with('/') && rule.paths.contains(start))
        {
            let mut bare = Rule { paths: Paths::Exact(start.into()), ..rule.clone() };
            for (_, value) in bare.table.keys.iter_mut().filter(|(key, _)| *key == "request.path") {
                *value = path.into();
            }
            rules.push(bare);
        }
        rules.push(rule);
    }

    fn rule(&mut self, way: &Way<'a, '_>, mut keys: Keys) -> Rule {
        keys.extend(self.response_keys(way, &keys));
        let location = way.location;
        let mut closed = Vec::new();
        let reasons = way.scope.blocks().flat_map(|block| &block.closed).chain(&way.closed).cloned().chain(self.ledger.take_reasons());
        for reason in reasons {
            closed.extend((!closed.contains(&reason)).then_some(reason));
        }
        let (name, origin, position) = match (location.directive, location.modifier) {
            (_, Modifier::AddsSlash) => ("add slash", "nginx adds the slash of a location that has `proxy_pass`".into(), usize::MAX - 1),
            (Some(it), _) => (it.arg(it.args.len() - 1), format!("{}: location {}", it.origin.place, it.args.join(" ")), it.origin.serial),
            (None, _) if way.paths == location.paths && way.methods.is_empty() => ("other", "all other requests".into(), usize::MAX),
            (None, _) => ("server", "of the server itself".into(), 0),
        };
        let name = if name.contains(char::is_alphanumeric) { name } else { "root" };
        let comments = [origin].into_iter().chain(location.comments.iter().cloned()).chain(self.ledger.take_comments()).collect();
        let table = Table { comments, keys, closed, ..Table::default() };
        let id = format!("{name} {}", way.methods.join(" "));
        Rule { id, hosts: Vec::new(), methods: way.methods.clone(), paths: way.paths.clone(), position, table }
    }
}
