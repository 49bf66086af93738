//! Interprets nginx's `if`, `set`, `rewrite`, `return` and `limit_except`, and makes a routing rule
//! for each branch through them.

use super::{
    Converter,
    conditions::{Condition, Divided, OTHER_METHOD, holds_for, method_groups, refuses},
    locations::{Location, Modifier, pass_of},
    requests::{Phase, RequestSet},
    scope::{Block, Scope},
    syntax::Directive,
    values::Variables,
};
use crate::convert::{
    comment::Comment,
    order::{RULES_MAX, Rule},
    paths::Paths,
    toml_text::{Keys, Table, one_or_many},
};
use serde_json::json;
use std::{collections::BTreeMap, rc::Rc};

pub(super) const STEPS: [&str; 7] = [
    "if",
    "limit_except",
    "set",
    "set_escape_uri",
    "rewrite",
    "return",
    "break",
];

/// The maximum number of times that nginx conditions may split a set of requests. Each `if` that
/// does not answer may double the number of routing rules.
const FORKS_MAX: u8 = 5;

/// The nginx directives that never refuse a request. An `if` block that has only these does not
/// restrict access.
const HARMLESS: [&str; 6] = [
    "add_header",
    "expires",
    "access_log",
    "gzip",
    "set",
    "limit_rate",
];

fn changes_query(step: &Directive) -> bool {
    step.name() == "set" && step.arg(0) == "$args"
}

/// Returns the `return` directive of an `if` block that does nothing but refuse requests.
fn refusal(condition: &Directive) -> Option<&Directive> {
    let mut steps = condition
        .block
        .iter()
        .filter(|inner| inner.name() != "access_log");
    steps
        .next()
        .filter(|only| refuses(std::slice::from_ref(only)) && steps.next().is_none())
}

fn steps_of<'a>(block: &Block<'a>) -> Vec<&'a Directive> {
    let mut steps: Vec<_> = block
        .in_order
        .iter()
        .copied()
        .filter(|step| STEPS.contains(&step.name()))
        .collect();

    // nginx chooses this block before it runs the others.
    steps.sort_by_key(|step| step.name() != "limit_except");
    steps
}

impl<'a> Converter<'a> {
    /// Converts an nginx `server` block into routing rules, in order of precedence. `facts` has the
    /// variables whose values are known for the requests, such as the scheme.
    pub(super) fn server_rules(
        &mut self,
        server: &Scope<'a>,
        facts: BTreeMap<&'static str, String>,
    ) -> Vec<Rule> {
        let mut variables = Variables::default();
        variables.facts = facts;
        if let Some(name) = server
            .own()
            .all("server_name")
            .first()
            .map(|names| variables.resolve(names.arg(0)))
        {
            // nginx would write the pattern itself.
            variables.set(
                "server_name",
                if name.contains(['*', '~']) || name == "_" {
                    "$(host)"
                } else {
                    name.trim_start_matches('.')
                },
            );
        }

        self.set_known_maps(&mut variables);
        for name in self
            .assigned
            .iter()
            .filter(|name| !self.maps.contains_key(*name))
        {
            variables.set(name, "");
        }

        let mut rules = Vec::new();
        self.run(
            &RequestSet::new(&Rc::new(Location::of_server(server)), variables),
            &mut rules,
        );

        rules
    }

    /// Interprets the `if`, `set`, `rewrite`, `return` and `limit_except` directives of the current
    /// nginx block, once for each group of methods, and adds the resulting routing rules.
    pub(super) fn run(&mut self, requests: &RequestSet<'a>, rules: &mut Vec<Rule>) {
        let has_steps =
            requests.phase == Phase::Searching || requests.location.modifier != Modifier::Server;
        let mut steps = if has_steps {
            steps_of(requests.location.scope.own())
        } else {
            Vec::new()
        };

        let mut requests = requests.clone();
        if has_steps && requests.location.modifier == Modifier::Server {
            requests.deferred = self.defer(&mut steps, &requests.location.scope);
        }
        self.follow_by_method(&requests, &steps, rules);
    }

    pub(super) fn follow_by_method(
        &mut self,
        requests: &RequestSet<'a>,
        steps: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) {
        for methods in method_groups(steps, &requests.methods) {
            self.follow(
                RequestSet {
                    methods,
                    ..requests.clone()
                },
                steps,
                rules,
            );
        }
    }

    /// Interprets the nginx directives in `steps` (`if`, `set`, `rewrite`, `return` and the like)
    /// in order, and adds routing rules for all requests of `requests`.
    pub(super) fn follow(
        &mut self,
        mut requests: RequestSet<'a>,
        steps: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) {
        for (index, step) in steps.iter().enumerate() {
            if rules.len() > RULES_MAX {
                return;
            }

            match step.name() {
                "return" => return self.returned(&requests, step, rules),
                "break" => {
                    if requests.phase == Phase::Searching
                        && requests.location.modifier != Modifier::Server
                    {
                        requests.phase = Phase::AfterBreak;
                    }
                    break;
                }
                "set" if step.arg(0) == "$limit_rate" => self
                    .ledger
                    .lost(&step.origin, "shoal does not limit bandwidth"),
                "set" if changes_query(step) => self.ledger.close(
                    &step.origin,
                    "write the change of the query as `request.query`",
                ),
                "set" => {
                    self.ledger.converted(&step.origin);
                    requests
                        .variables
                        .set(step.arg(0), &requests.resolve(step.arg(1)));
                }
                "set_escape_uri" => {
                    match &*requests.resolve(step.arg(1)).replace("http_host", "host") {
                        "$(scheme)://$(host)$(request_uri)" => {
                            requests.variables.set(step.arg(0), "$(escaped_url)")
                        }
                        _ => requests.variables.compute(step.arg(0), None),
                    }
                }
                name => {
                    let later = &steps[index + 1..];
                    let left = if name == "rewrite" {
                        self.rewrite(requests, step, later, rules)
                    } else {
                        self.condition(requests, step, later, rules)
                    };
                    let Some(left) = left else { return };
                    requests = left;
                }
            }

            self.take_notes(&mut requests);
        }

        if let Some(location) = requests.entering.take() {
            return self.enter_location(&requests, &location, rules);
        }

        if requests.phase == Phase::Searching {
            self.search_location(&requests, rules)
        } else {
            self.content(&requests, rules)
        }
    }

    pub(super) fn take_notes(&mut self, requests: &mut RequestSet<'a>) {
        requests.closed.extend(self.ledger.take_reasons());
        requests.comments.extend(self.ledger.take_comments());
    }

    /// Converts the nginx `if` or `limit_except` in `step`. Adds routing rules for the requests
    /// that it fully converts, and returns the requests that still have to go through the `later`
    /// directives.
    fn condition(
        &mut self,
        mut requests: RequestSet<'a>,
        step: &'a Directive,
        later: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) -> Option<RequestSet<'a>> {
        let condition = Condition::of(step);
        let known = holds_for(
            step,
            requests
                .methods
                .first()
                .map_or(OTHER_METHOD, String::as_str),
        )
        .or_else(|| {
            condition.and_then(|it| {
                Some(
                    self.known_result(&mut requests, step, it.variable, it.comparison)?
                        != it.is_negated,
                )
            })
        });

        if let Some(holds) = known {
            self.ledger.converted(&step.origin);
            return if holds {
                self.branch(requests, step, true, later, rules)
            } else {
                Some(requests)
            };
        }

        let answers_403 = refusal(step).is_some_and(|it| ["403", "444"].contains(&it.arg(0)));
        if answers_403 && self.require(&mut requests, step) {
            return Some(requests);
        }

        let ends = step.block.iter().any(|inner| inner.name() == "return");
        if let Some(Condition {
            variable,
            comparison,
            is_negated,
        }) = condition
            && (ends || requests.forks < FORKS_MAX)
        {
            // What it sets may refuse requests later.
            let sets = step.block.iter().any(|inner| inner.name() == "set");
            let guards = refuses(&step.block) || sets && later.iter().any(|it| refuses(&it.block));
            if let Some(divided) = self.divide(&requests, step, variable, comparison, guards) {
                self.ledger.converted(&step.origin);
                return self.fork(divided, step, is_negated, later, rules);
            }

            if let Some(parts) = self.divide_by_map(&requests, variable, guards) {
                for part in parts {
                    if let Some(left) = self.condition(part, step, later, rules) {
                        self.follow(left, later, rules);
                    }
                }
                return None;
            }
        }

        if refusal(step).is_some() && !answers_403 && self.require(&mut requests, step) {
            return Some(requests);
        }

        if !step
            .block
            .iter()
            .all(|inner| HARMLESS.contains(&inner.name()) && !changes_query(inner))
        {
            self.ledger.close(
                &step.origin,
                "no route can tell which requests it is about; write it as `require`, \
                 `headers` or `query`",
            );
            return Some(requests);
        }

        self.ledger.converted(&step.origin);
        let unless = condition.and_then(|condition| self.unless(&requests.variables, condition));
        for inner in &step.block {
            if inner.name() == "set" {
                let value = unless
                    .as_ref()
                    .and_then(|unless| self.set_unless(&requests.variables, unless, inner));
                requests.variables.compute(inner.arg(0), value);
            } else {
                self.ledger.lost(
                    &step.origin,
                    "what it sets is left out; `{ expr = … }` computes a header",
                );
            }
        }

        Some(requests)
    }

    /// Adds routing rules for both the requests that meet an nginx condition and those that do not.
    /// If the first kind ends at a `return` in the block, the others are returned instead, to
    /// continue with the next directive.
    fn fork(
        &mut self,
        divided: Divided<'a>,
        step: &'a Directive,
        is_negated: bool,
        later: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) -> Option<RequestSet<'a>> {
        let Divided {
            mut fitting,
            mut others,
        } = divided;

        let comments = self.ledger.take_comments();
        let goes_on = is_negated || !step.block.iter().any(|inner| inner.name() == "return");
        let is_divided = goes_on && !fitting.is_empty() && others.is_some();
        let continuing = if goes_on { others.as_mut() } else { None };
        for part in fitting.iter_mut().chain(continuing) {
            part.comments.extend(comments.iter().cloned());
            part.forks += u8::from(is_divided);
        }

        let begin = rules.len();
        for part in fitting {
            self.branch(part, step, !is_negated, later, rules);
        }

        if !goes_on {
            return others;
        }

        let middle = rules.len();
        self.branch(others?, step, is_negated, later, rules);
        let of_others = rules.split_off(middle);
        let of_fitting = rules.split_off(begin);
        rules.extend(without_needless(of_fitting, &of_others));
        rules.extend(of_others);

        None
    }

    /// Adds routing rules for one branch of the `if` or `limit_except` in `step`. `holds` says
    /// whether its condition is true for the requests of `requests`.
    fn branch(
        &mut self,
        mut requests: RequestSet<'a>,
        step: &'a Directive,
        holds: bool,
        later: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) -> Option<RequestSet<'a>> {
        let mut steps = Vec::new();
        if holds {
            let block = Block::read(
                &step.block,
                if step.name() == "if" { 'i' } else { 'x' },
                &mut self.ledger,
            );
            steps = steps_of(&block);
            requests.closed.extend(block.closed.iter().cloned());
            requests.pass = pass_of(&block).or(requests.location.pass());
            requests.is_within_condition = true;
            requests.scope = requests.location.scope.enter(block);
            self.take_notes(&mut requests);
        }

        if !holds || step.name() == "if" {
            steps.extend(later.iter());
        }
        self.follow(requests, &steps, rules);

        None
    }

    /// Tries to turn an `if` that refuses requests into a `require` condition of the route. Returns
    /// whether that succeeded.
    fn require(&mut self, requests: &mut RequestSet<'a>, step: &Directive) -> bool {
        let Some(condition) =
            Condition::of(step).and_then(|condition| self.unless(&requests.variables, condition))
        else {
            return false;
        };

        for inner in &step.block {
            self.ledger.converted(&inner.origin);
        }

        self.ledger.differs(
            &step.origin,
            "`require` answers 403 with the route's headers, after the route has asked for \
             credentials",
        );
        requests.required.push(condition);

        true
    }

    pub(super) fn add_rule(
        &mut self,
        requests: &RequestSet<'a>,
        keys: Keys,
        rules: &mut Vec<Rule>,
    ) {
        let rule = self.rule(requests, keys);

        // If nothing follows the start, `request.path` leaves out the slash before the rest, and
        // nginx does not.
        let path = rule
            .table
            .get("request.path")
            .and_then(|path| path.as_str()?.strip_suffix("{rest}"));

        let start = rule.paths.start();
        if let Some(path) = path.filter(|path| {
            path.len() > 1
                && path.ends_with('/')
                && !start.ends_with('/')
                && rule.paths.contains(start)
        }) {
            let mut bare = Rule {
                paths: Paths::Exact(start.into()),
                ..rule.clone()
            };
            for (_, value) in bare
                .table
                .keys
                .iter_mut()
                .filter(|(key, _)| *key == "request.path")
            {
                *value = path.into();
            }

            rules.push(bare);
        }

        rules.push(rule);
    }

    fn rule(&mut self, requests: &RequestSet<'a>, mut keys: Keys) -> Rule {
        keys.extend(self.response_keys(requests, &keys));
        let keys = super::headers::joined(keys);
        let required = (!requests.required.is_empty()).then(|| {
            (
                "require",
                one_or_many(requests.required.iter().map(|it| json!(it)).collect()),
            )
        });

        let mut closed = Vec::new();
        let blocks = requests.entry.scope.blocks().chain(requests.scope.blocks());
        for reason in blocks
            .flat_map(|block| &block.closed)
            .chain(&requests.closed)
            .cloned()
            .chain(self.ledger.take_reasons())
        {
            closed.extend((!closed.contains(&reason)).then_some(reason));
        }

        let conditions = [("headers", &requests.headers), ("query", &requests.query)]
            .into_iter()
            .filter(|(_, values)| !values.is_empty());
        let mut all: Keys = conditions
            .map(|(key, values)| (key, values.clone().into()))
            .collect();

        if requests.location.is_too_wide {
            closed.push(
                "this route has more paths than the location's own directives are for; \
                 write routes for each of them"
                    .into(),
            );
        } else {
            all.extend(keys.into_iter().chain(required));
        }

        let entry = &requests.entry;
        let is_whole = requests.paths == entry.paths
            && requests.methods.is_empty()
            && requests.headers.is_empty()
            && requests.query.is_empty();
        let (name, origin, position) = match (entry.directive, entry.modifier) {
            (_, Modifier::AddsSlash) => (
                "add slash",
                "nginx adds the slash of a location that has `proxy_pass`".into(),
                usize::MAX - 1,
            ),
            (Some(it), _) => (
                it.arg(it.args.len() - 1),
                format!("{}: location {}", it.origin.place, it.args.join(" ")),
                it.origin.serial,
            ),
            (None, _) if is_whole => ("other", "all other requests".into(), usize::MAX),
            (None, _) => ("server", "of the server itself".into(), 0),
        };

        let name = if name.contains(char::is_alphanumeric) {
            name
        } else {
            "root"
        };

        let comments = [Comment::Heading(origin)]
            .into_iter()
            .chain(requests.comments.iter().cloned())
            .chain(self.ledger.take_comments())
            .collect();
        let table = Table {
            comments,
            keys: all,
            closed,
            ..Table::default()
        };
        let id = format!("{name} {}", requests.methods.join(" "));

        Rule {
            id,
            hosts: Vec::new(),
            methods: requests.methods.clone(),
            paths: requests.paths.clone(),
            position,
            table,
        }
    }
}

/// Drops from `rules`, the routing rules for a subset of requests, those that are redundant:
/// `others`, the rules for all other requests, have the same effect in the same nginx location.
fn without_needless(rules: Vec<Rule>, others: &[Rule]) -> Vec<Rule> {
    let effects = |rules: &[Rule], position: usize| -> Vec<_> {
        let effect = |rule: &Rule| {
            let keys = rule
                .table
                .keys
                .iter()
                .filter(|(key, _)| !["headers", "query"].contains(key))
                .cloned()
                .collect::<Keys>();
            (rule.methods.clone(), keys, rule.table.closed.clone())
        };

        rules
            .iter()
            .filter(|rule| rule.position == position)
            .map(effect)
            .collect()
    };

    // Among several rules of a location, their conditions would have to be compared, too.
    let is_same = |position: usize| {
        let own = effects(&rules, position);
        own == effects(others, position)
            && own
                .windows(2)
                .all(|pair| pair[0].0 != pair[1].0 || pair[0] == pair[1])
    };

    let mut kept: Vec<Rule> = Vec::new();
    for rule in rules.iter().rev() {
        if !is_same(rule.position)
            || kept
                .iter()
                .any(|later| later.paths.may_overlap(&rule.paths))
        {
            kept.push(rule.clone());
        }
    }

    kept.reverse();
    kept
}
