//! Interprets nginx's `if`, `set`, `rewrite`, `return` and `limit_except`, and makes a routing rule
//! for each branch through them.
//!
//! These directives are called steps, because nginx runs them in order. A route that would depend
//! on a step that cannot be converted is closed: it answers 503.

use super::{
    Converter,
    conditions::{Condition, Divided, OTHER_METHOD, Precision, holds_for, method_groups, refuses},
    directives::BlockKind,
    headers::merge_repeated_keys,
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
use std::{collections::BTreeMap, rc::Rc, slice};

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

/// The position of the rule for the requests that no location takes. It comes last in the file.
pub(super) const CATCH_ALL_POSITION: usize = usize::MAX;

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
    let first = steps.next()?;
    let is_only_step = steps.next().is_none();

    (is_only_step && refuses(slice::from_ref(first))).then_some(first)
}

/// Returns how closely routes have to follow the condition of the `if` in `step`.
fn needed_precision(step: &Directive, later: &[&Directive]) -> Precision {
    // A later `if` may refuse requests by a variable that this one sets.
    let prepares_refusal =
        block_has(step, "set") && later.iter().any(|other| refuses(&other.block));
    if refuses(&step.block) || prepares_refusal {
        Precision::Exact
    } else {
        Precision::Approximate
    }
}

fn block_has(step: &Directive, name: &str) -> bool {
    step.block.iter().any(|inner| inner.name() == name)
}

/// Interprets `set_escape_uri`. Only an escaped URL of the whole request can be converted, as the
/// made-up variable `$(escaped_url)`. Any other result is unknown.
fn set_escaped(variables: &mut Variables, step: &Directive) {
    let value = variables.resolve(step.arg(1)).replace("http_host", "host");
    if value == "$(scheme)://$(host)$(request_uri)" {
        variables.set(step.arg(0), "$(escaped_url)");
    } else {
        variables.compute(step.arg(0), None);
    }
}

fn steps_of<'a>(block: &Block<'a>) -> Vec<&'a Directive> {
    let mut steps: Vec<_> = block
        .in_order
        .iter()
        .copied()
        .filter(|step| STEPS.contains(&step.name()))
        .collect();

    // `limit_except` comes first, because nginx applies it before it runs the other steps.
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
        if let Some(names) = server.own_block().all("server_name").first() {
            let name = variables.resolve(names.arg(0));

            // If the name is a pattern, `$server_name` is the pattern's own text in nginx, which is
            // of no use. The requested host takes its place.
            let is_pattern = name.contains(['*', '~']) || name == "_";
            let value = if is_pattern {
                "$(host)"
            } else {
                name.trim_start_matches('.')
            };
            variables.set("server_name", value);
        }

        self.set_known_maps(&mut variables);

        // In nginx, a variable is empty until `set` assigns it.
        for name in &self.assigned {
            if !self.maps.contains_key(name) {
                variables.set(name, "");
            }
        }

        let location = Rc::new(Location::for_server(server));
        let mut rules = Vec::new();
        self.run_block(&RequestSet::new(&location, variables), &mut rules);
        rules
    }

    /// Interprets the `if`, `set`, `rewrite`, `return` and `limit_except` directives of the current
    /// nginx block, once for each group of methods, and adds the resulting routing rules.
    pub(super) fn run_block(&mut self, requests: &RequestSet<'a>, rules: &mut Vec<Rule>) {
        let is_server = requests.location.modifier == Modifier::Server;

        // The steps of a server run once, before the search for a location. They do not run again
        // for the requests that come back to the server because no location matches.
        let has_steps = requests.phase == Phase::Searching || !is_server;
        let mut steps = if has_steps {
            steps_of(requests.location.scope.own_block())
        } else {
            Vec::new()
        };

        let mut requests = requests.clone();
        if has_steps && is_server {
            requests.deferred = self.defer(&mut steps, &requests.location.scope);
        }
        self.run_steps_by_method(&requests, &steps, rules);
    }

    /// Interprets `steps` once for each group of HTTP methods that their conditions treat alike.
    pub(super) fn run_steps_by_method(
        &mut self,
        requests: &RequestSet<'a>,
        steps: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) {
        for methods in method_groups(steps, &requests.methods) {
            let group = RequestSet {
                methods,
                ..requests.clone()
            };
            self.run_steps(group, steps, rules);
        }
    }

    /// Interprets the nginx directives in `steps` (`if`, `set`, `rewrite`, `return` and the like)
    /// in order, and adds routing rules for all requests of `requests`.
    pub(super) fn run_steps(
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
                "return" => return self.convert_return(&requests, step, rules),
                // After a `rewrite` in a location, `break` keeps the requests in that location.
                "break" => {
                    if requests.phase == Phase::Searching
                        && requests.location.modifier != Modifier::Server
                    {
                        requests.phase = Phase::AfterBreak;
                    }
                    break;
                }
                "set" => self.set_variable(&mut requests.variables, step),
                "set_escape_uri" => set_escaped(&mut requests.variables, step),
                // `rewrite`, `if` and `limit_except` may take some or all of the requests.
                name => {
                    let later = &steps[index + 1..];
                    let remaining = if name == "rewrite" {
                        self.convert_rewrite(requests, step, later, rules)
                    } else {
                        self.convert_condition(requests, step, later, rules)
                    };
                    let Some(remaining) = remaining else { return };
                    requests = remaining;
                }
            }

            self.take_notes(&mut requests);
        }

        self.continue_after_steps(requests, rules);
    }

    /// Converts what becomes of `requests` that no step has answered.
    fn continue_after_steps(&mut self, mut requests: RequestSet<'a>, rules: &mut Vec<Rule>) {
        // The steps were those of the server that were put off until this location needed them.
        if let Some(location) = requests.entering.take() {
            return self.enter_location(&requests, &location, rules);
        }

        if requests.phase == Phase::Searching {
            self.search_location(&requests, rules)
        } else {
            self.convert_content(&requests, rules)
        }
    }

    fn set_variable(&mut self, variables: &mut Variables, set: &Directive) {
        if set.arg(0) == "$limit_rate" {
            self.ledger
                .lost(&set.origin, "shoal does not limit bandwidth");
        } else if changes_query(set) {
            self.ledger.close(
                &set.origin,
                "cannot convert this change to the query string; use `request.query` instead",
            );
        } else {
            self.ledger.converted(&set.origin);
            let value = variables.resolve(set.arg(1));
            variables.set(set.arg(0), &value);
        }
    }

    /// Moves the pending comments and reasons for closing from the ledger to `requests`.
    pub(super) fn take_notes(&mut self, requests: &mut RequestSet<'a>) {
        requests.closing_reasons.extend(self.ledger.take_reasons());
        requests.comments.extend(self.ledger.take_comments());
    }

    /// Converts the nginx `if` or `limit_except` in `step`. Adds routing rules for the requests
    /// that it fully converts, and returns the requests that still have to go through the `later`
    /// directives.
    ///
    /// The first of these ways that works is taken:
    /// 1. The outcome is the same for all requests, so only one branch is followed.
    /// 2. The block only refuses with 403, and becomes a `require` condition.
    /// 3. The requests are split by the condition, or by the `map` that it reads.
    /// 4. The block only refuses with another status, and becomes a `require` all the same.
    /// 5. The block becomes CEL expressions, or closes the routes.
    fn convert_condition(
        &mut self,
        mut requests: RequestSet<'a>,
        step: &'a Directive,
        later: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) -> Option<RequestSet<'a>> {
        if let Some(holds) = self.known_outcome(&mut requests, step) {
            self.ledger.converted(&step.origin);
            if !holds {
                return Some(requests);
            }

            self.branch(requests, step, holds, later, rules);
            return None;
        }

        // An `if` that only refuses can become a `require` condition of the route. That always
        // answers 403, so for another status it is tried only after splitting the requests.
        let refusal = refusal(step);
        let answers_403 = refusal.is_some_and(|answer| ["403", "444"].contains(&answer.arg(0)));
        if answers_403 && self.try_as_require(&mut requests, step) {
            return Some(requests);
        }

        // A block with `return` ends its branch, so it does not double the rules of later steps.
        let may_fork = block_has(step, "return") || requests.forks < FORKS_MAX;
        if may_fork && let Some(condition) = Condition::from_step(step) {
            let Condition {
                variable,
                comparison,
                ..
            } = condition;
            let precision = needed_precision(step, later);
            if let Some(divided) = self.divide(&requests, step, variable, comparison, precision) {
                self.ledger.converted(&step.origin);

                if !condition.is_negated && block_has(step, "return") {
                    self.follow_returning_block(divided.fitting, step, later, rules);
                    return divided.others;
                }
                self.fork(divided, step, condition.is_negated, later, rules);
                return None;
            }

            if let Some(parts) = self.divide_by_map(&requests, variable, precision) {
                self.resume_at_condition(parts, step, later, rules);
                return None;
            }
        }

        if refusal.is_some() && !answers_403 && self.try_as_require(&mut requests, step) {
            return Some(requests);
        }

        self.undivided_condition(&mut requests.variables, step);
        Some(requests)
    }

    /// Returns whether the condition of `step` holds, if that is the same for all `requests`. The
    /// groups of its regular expression are then stored in `requests`.
    fn known_outcome(&mut self, requests: &mut RequestSet<'a>, step: &Directive) -> Option<bool> {
        let method = requests
            .methods
            .first()
            .map_or(OTHER_METHOD, String::as_str);
        if let Some(holds) = holds_for(step, method) {
            return Some(holds);
        }

        let condition = Condition::from_step(step)?;
        let fits = self.known_result(requests, step, condition.variable, condition.comparison)?;
        Some(fits != condition.is_negated)
    }

    /// Converts an `if` whose condition no route can match on. If its block is harmless, the
    /// variables that it sets become CEL expressions. Otherwise the routes are closed.
    fn undivided_condition(&mut self, variables: &mut Variables, step: &Directive) {
        let is_harmless = step
            .block
            .iter()
            .all(|inner| HARMLESS.contains(&inner.name()) && !changes_query(inner));
        if !is_harmless {
            self.ledger.close(
                &step.origin,
                "cannot convert this condition to a route match; use `require`, `headers` or \
                 `query` instead",
            );
            return;
        }

        self.ledger.converted(&step.origin);
        let skips_block = Condition::from_step(step)
            .and_then(|condition| self.negated_condition(variables, condition));
        for inner in &step.block {
            if inner.name() == "set" {
                let value = skips_block
                    .as_ref()
                    .and_then(|skips_block| self.conditional_set(variables, skips_block, inner));
                variables.compute(inner.arg(0), value);
            } else {
                self.ledger.lost(
                    &step.origin,
                    "the settings in this `if` block are dropped; use `{ expr = … }` to compute a \
                     header value",
                );
            }
        }
    }

    /// Interprets the `if` in `step` and the `later` steps for each of `parts`, which are the
    /// requests for the entries of a `map`.
    fn resume_at_condition(
        &mut self,
        parts: Vec<RequestSet<'a>>,
        step: &'a Directive,
        later: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) {
        for part in parts {
            if let Some(remaining) = self.convert_condition(part, step, later, rules) {
                self.run_steps(remaining, later, rules);
            }
        }
    }

    /// Adds routing rules for the `fitting` requests, which end at a `return` in the block of
    /// `step`. The pending comments on the condition go only to their rules.
    fn follow_returning_block(
        &mut self,
        fitting: Vec<RequestSet<'a>>,
        step: &'a Directive,
        later: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) {
        let comments = self.ledger.take_comments();
        for mut part in fitting {
            part.comments.extend(comments.iter().cloned());
            let holds = true;
            self.branch(part, step, holds, later, rules);
        }
    }

    /// Adds routing rules for both sides of `divided`: first for the requests that fit the
    /// comparison in `step`, then for the others.
    fn fork(
        &mut self,
        divided: Divided<'a>,
        step: &'a Directive,
        is_negated: bool,
        later: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) {
        let Divided {
            mut fitting,
            mut others,
        } = divided;
        let comments = self.ledger.take_comments();

        // Only a split after which both sides go on counts towards `FORKS_MAX`.
        let has_both_sides = !fitting.is_empty() && others.is_some();
        for part in fitting.iter_mut().chain(&mut others) {
            part.comments.extend(comments.iter().cloned());
            if has_both_sides {
                part.forks += 1;
            }
        }

        // With a negated condition, the block applies to the others.
        let holds_for_fitting = !is_negated;
        let fitting_start = rules.len();
        for part in fitting {
            self.branch(part, step, holds_for_fitting, later, rules);
        }

        let Some(others) = others else { return };
        let others_start = rules.len();
        self.branch(others, step, !holds_for_fitting, later, rules);

        // Only now can the rules of both sides be compared, to drop those that make no difference.
        let other_rules = rules.split_off(others_start);
        let fitting_rules = rules.split_off(fitting_start);
        rules.extend(without_needless(&fitting_rules, &other_rules));
        rules.extend(other_rules);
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
    ) {
        if !holds {
            return self.run_steps(requests, later, rules);
        }

        let is_if = step.name() == "if";
        let kind = if is_if {
            BlockKind::If
        } else {
            BlockKind::LimitExcept
        };
        let block = Block::read(&step.block, kind, &mut self.ledger);

        // Within `limit_except`, nginx runs no steps of the location.
        let mut steps = steps_of(&block);
        if is_if {
            steps.extend(later);
        }

        requests
            .closing_reasons
            .extend(block.closing_reasons.iter().cloned());
        requests.pass = pass_of(&block).or(requests.location.pass());
        requests.is_within_condition = true;
        requests.scope = requests.location.scope.enter(block);
        self.take_notes(&mut requests);

        self.run_steps(requests, &steps, rules);
    }

    /// Tries to turn an `if` that refuses requests into a `require` condition of the route. Returns
    /// whether that succeeded.
    fn try_as_require(&mut self, requests: &mut RequestSet<'a>, step: &Directive) -> bool {
        let Some(condition) = Condition::from_step(step) else {
            return false;
        };
        let Some(requirement) = self.negated_condition(&requests.variables, condition) else {
            return false;
        };

        for inner in &step.block {
            self.ledger.converted(&inner.origin);
        }

        self.ledger.differs(
            &step.origin,
            "`require` is evaluated after authentication, and responds with 403 and the route's \
             headers",
        );
        requests.required.push(requirement);

        true
    }

    /// Adds the rule that handles `requests` with the route `keys`. It takes the comments and the
    /// reasons for closing that are pending in the ledger.
    pub(super) fn add_rule(
        &mut self,
        requests: &RequestSet<'a>,
        keys: Keys,
        rules: &mut Vec<Rule>,
    ) {
        let rule = self.rule(requests, keys);
        if let Some(exact) = rule_for_empty_rest(&rule) {
            rules.push(exact);
        }
        rules.push(rule);
    }

    fn rule(&mut self, requests: &RequestSet<'a>, mut action: Keys) -> Rule {
        action.extend(self.response_keys(requests, &action));
        let mut closed = self.take_closing_reasons(requests);

        let mut keys = Keys::new();
        if !requests.headers.is_empty() {
            keys.push(("headers", requests.headers.clone().into()));
        }
        if !requests.query.is_empty() {
            keys.push(("query", requests.query.clone().into()));
        }

        if requests.location.is_too_wide {
            closed.push(
                "this route matches more paths than the original location; define separate routes \
                 for the location's paths"
                    .into(),
            );
        } else {
            keys.extend(merge_repeated_keys(action));
            if !requests.required.is_empty() {
                let conditions = requests.required.iter().map(|condition| json!(condition));
                keys.push(("require", one_or_many(conditions.collect())));
            }
        }

        let label = RuleLabel::from_requests(requests);
        let mut comments = vec![Comment::Heading(label.heading)];
        comments.extend(requests.comments.iter().cloned());
        comments.extend(self.ledger.take_comments());

        Rule {
            id: format!("{} {}", label.name, requests.methods.join(" ")),
            hosts: Vec::new(),
            methods: requests.methods.clone(),
            paths: requests.paths.clone(),
            position: label.position,
            table: Table {
                comments,
                keys,
                closed,
                ..Table::default()
            },
        }
    }

    /// Returns each reason why the route for `requests` is closed, once: those of their blocks,
    /// their own, and those that are pending in the ledger.
    fn take_closing_reasons(&mut self, requests: &RequestSet<'a>) -> Vec<String> {
        let pending = self.ledger.take_reasons();
        let blocks = requests.entry.scope.blocks().chain(requests.scope.blocks());
        let of_blocks = blocks.flat_map(|block| &block.closing_reasons);

        let mut reasons = Vec::new();
        for reason in of_blocks.chain(&requests.closing_reasons).chain(&pending) {
            if !reasons.contains(reason) {
                reasons.push(reason.clone());
            }
        }

        reasons
    }
}

/// How a rule is named and where it stands in the converted file.
struct RuleLabel<'a> {
    name: &'a str,
    heading: String,
    position: usize,
}

impl<'a> RuleLabel<'a> {
    fn from_requests(requests: &RequestSet<'a>) -> Self {
        let entry = &requests.entry;
        if entry.modifier == Modifier::AddsSlash {
            return Self {
                name: "add slash",
                heading: "trailing-slash redirect that nginx adds for a location with `proxy_pass`"
                    .into(),
                position: CATCH_ALL_POSITION - 1,
            };
        }

        if let Some(location) = entry.directive {
            let path = location.arg(location.args.len() - 1);
            return Self {
                name: if path.contains(char::is_alphanumeric) {
                    path
                } else {
                    "root"
                },
                heading: format!(
                    "{}: location {}",
                    location.origin.place,
                    location.args.join(" ")
                ),
                position: location.origin.serial,
            };
        }

        let is_undivided = requests.paths == entry.paths
            && requests.methods.is_empty()
            && requests.headers.is_empty()
            && requests.query.is_empty();
        if is_undivided {
            Self {
                name: "other",
                heading: "all other requests".into(),
                position: CATCH_ALL_POSITION,
            }
        } else {
            Self {
                name: "server",
                heading: "server-level directives".into(),
                position: 0,
            }
        }
    }
}

/// Returns an additional rule for the one path of `rule` whose `{rest}` is empty, if it needs one.
///
/// Where the prefix `/api` becomes `/v1/{rest}`, nginx turns the path `/api` into `/v1/`. But
/// `request.path` leaves out the slash before an empty `{rest}`.
fn rule_for_empty_rest(rule: &Rule) -> Option<Rule> {
    let template = rule.table.get("request.path")?.as_str()?;
    let new_start = template.strip_suffix("{rest}")?;
    let start = rule.paths.start();
    let adds_slash = new_start.len() > 1 && new_start.ends_with('/') && !start.ends_with('/');
    if !adds_slash || !rule.paths.contains(start) {
        return None;
    }

    let mut exact = Rule {
        paths: Paths::Exact(start.into()),
        ..rule.clone()
    };
    for (key, value) in &mut exact.table.keys {
        if *key == "request.path" {
            *value = new_start.into();
        }
    }

    Some(exact)
}

/// Drops from `rules`, which are for the requests that fit a condition, those that make no
/// difference: without them, the requests fall through to `others`, which do the same. A rule has
/// to stay if a later one of `rules` would catch its requests first.
fn without_needless(rules: &[Rule], others: &[Rule]) -> Vec<Rule> {
    let mut kept: Vec<Rule> = Vec::new();
    for rule in rules.iter().rev() {
        let is_needless = have_same_effects(rules, others, rule.position)
            && !kept
                .iter()
                .any(|later| later.paths.may_overlap(&rule.paths));
        if !is_needless {
            kept.push(rule.clone());
        }
    }

    kept.reverse();
    kept
}

/// Whether two lists of rules do the same in the nginx location at `position`.
fn have_same_effects(rules: &[Rule], others: &[Rule], position: usize) -> bool {
    let effects = effects_at(rules, position);

    // If two rules for the same methods have different effects, then their paths, headers or query
    // decide between them. Those are not compared here, so the lists count as different.
    let depends_on_conditions = effects
        .windows(2)
        .any(|pair| pair[0].methods == pair[1].methods && pair[0] != pair[1]);

    !depends_on_conditions && effects == effects_at(others, position)
}

/// A rule without its paths and its conditions on headers and query.
#[derive(PartialEq)]
struct Effect<'r> {
    methods: &'r [String],
    keys: Keys,
    closed: &'r [String],
}

fn effects_at(rules: &[Rule], position: usize) -> Vec<Effect<'_>> {
    let mut effects = Vec::new();
    for rule in rules.iter().filter(|rule| rule.position == position) {
        let mut keys = rule.table.keys.clone();
        keys.retain(|(key, _)| !["headers", "query"].contains(key));
        effects.push(Effect {
            methods: &rule.methods,
            keys,
            closed: &rule.table.closed,
        });
    }

    effects
}
