//! Analyses the condition of an nginx `if`. Either its result is known during conversion, or it
//! becomes a match condition of a route.

use super::{
    Converter,
    forwarding::is_forwarding_header,
    requests::RequestSet,
    rewrites::Matched,
    syntax::Directive,
    values::{self, only_variable},
};
use crate::convert::{
    expression::listed_paths,
    paths::{Paths, escape},
    secrets::may_be_secret,
};
use config::ANY_CASE;
use regex::Regex;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The usual HTTP methods, in the order of their rules. HEAD comes before GET, whose rules would
/// otherwise take its requests.
const METHODS: [&str; 7] = ["HEAD", "GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// A stand-in for all HTTP methods that no nginx `if` or `limit_except` names.
pub(super) const OTHER_METHOD: &str = "OTHER";

/// The test that an nginx `if` or `map` applies to a variable.
#[derive(Clone, Copy)]
pub(super) enum Comparison<'t> {
    /// The variable is neither empty nor `0`.
    IsSet,
    Equals(&'t str),
    /// The variable equals this string case-insensitively, as the keys of a `map` are compared.
    EqualsInAnyCase(&'t str),
    /// The variable matches this regular expression. The flag says whether case is ignored.
    Matches(&'t str, bool),
}

/// The result of a [`Comparison`] for one text.
pub(super) enum Evaluation {
    /// `groups` has what a regular expression has captured, by number and by name.
    Holds { groups: Vec<(String, String)> },
    /// The text does not pass the test.
    Fails,
}

impl Evaluation {
    pub(super) fn holds(&self) -> bool {
        matches!(self, Self::Holds { .. })
    }
}

/// How closely the match conditions of routes have to follow a comparison of nginx.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Precision {
    /// The comparison may refuse requests, so a difference could let a caller in.
    Exact,
    /// Small differences are acceptable, such as that shoal decodes a query parameter first.
    Approximate,
}

/// The condition of an `if`, such as `($http_accept !~ json)`.
#[derive(Clone, Copy)]
pub(super) struct Condition<'t> {
    pub(super) variable: &'t str,
    pub(super) comparison: Comparison<'t>,
    pub(super) is_negated: bool,
}

impl<'t> Condition<'t> {
    /// Parses the condition of an `if`. Returns `None` for other directives and for file tests.
    pub(super) fn from_step(step: &'t Directive) -> Option<Self> {
        if step.name() != "if" {
            return None;
        }

        let mut words: Vec<&str> = step.args.iter().map(String::as_str).collect();
        let first = words.first_mut()?;
        *first = first.strip_prefix('(')?;
        let last = words.last_mut()?;
        *last = last.strip_suffix(')')?;
        words.retain(|word| !word.is_empty());

        let operator = words.get(1).copied().unwrap_or_default();
        let operands = words.get(2..).unwrap_or_default();
        let comparison = match (operator.trim_start_matches('!'), operands) {
            ("", []) => Comparison::IsSet,
            ("=", []) => Comparison::Equals(""),
            ("=", [value]) => Comparison::Equals(value),
            ("~" | "~*", [pattern]) => Comparison::Matches(pattern, operator.ends_with('*')),
            _ => return None,
        };

        Some(Self {
            variable: words.first().filter(|word| word.starts_with('$'))?,
            comparison,
            is_negated: operator.starts_with('!'),
        })
    }
}

impl Comparison<'_> {
    /// Applies this comparison to `text`. Returns `None` for a pattern that only PCRE, nginx's
    /// regex library, supports.
    pub(super) fn evaluate(self, text: &str) -> Option<Evaluation> {
        let holds = match self {
            Self::IsSet => !["", "0"].contains(&text),
            Self::Equals(value) => value == text,
            Self::EqualsInAnyCase(value) => value.eq_ignore_ascii_case(text),
            Self::Matches(pattern, ignores_case) => {
                let regex = Regex::new(&format!("{}{pattern}", case_flag(ignores_case))).ok()?;
                return match captured_groups(&regex, text) {
                    Some(groups) => Some(Evaluation::Holds { groups }),
                    None => Some(Evaluation::Fails),
                };
            }
        };

        if holds {
            Some(Evaluation::Holds { groups: Vec::new() })
        } else {
            Some(Evaluation::Fails)
        }
    }

    /// Returns a regular expression that matches a whole value if this comparison of an nginx `if`
    /// or `map` holds for it.
    fn regex(self) -> Option<String> {
        let regex = match self {
            Self::IsSet => "[^0].*|0.+".into(),
            Self::Equals(value) => escape(value),
            Self::EqualsInAnyCase(value) => format!("(?i){}", escape(value)),
            Self::Matches(pattern, ignores_case) => {
                format!("{}.*(?:{pattern}).*", case_flag(ignores_case))
            }
        };

        Regex::new(&regex).is_ok().then_some(regex)
    }

    /// Returns this comparison as a value in a route's `headers` or `query`.
    fn matcher(self) -> Option<Value> {
        match self {
            Self::Equals("") | Self::EqualsInAnyCase("") => Some(json!({ "present": false })),
            Self::Equals(value) => Some(value.into()),
            _ => Some(json!({ "regex": self.regex()? })),
        }
    }

    /// Returns this comparison of the cookie `name` as a test of the whole `Cookie` header.
    fn cookie_matcher(self, name: &str) -> Option<Value> {
        let value = match self {
            Self::Equals(value) if !value.is_empty() => escape(value),
            Self::IsSet => "[^;0][^;]*|0[^;]+".into(),
            _ => return None,
        };

        Some(json!({ "regex": format!("(?:.*; *)?(?i:{name})=(?:{value})(?:;.*)?") }))
    }

    /// Whether the text that `variable` is compared with may be copied into a route. It may not if
    /// it could be a secret, or if it contains a variable itself.
    fn can_be_in_route(self, variable: &str) -> bool {
        let (operand, has_variable) = match self {
            Self::IsSet => return true,
            Self::Equals(value) | Self::EqualsInAnyCase(value) => (value, value.contains('$')),
            Self::Matches(pattern, _) => (pattern, false),
        };
        let is_secret = !variable.ends_with("uri")
            && may_be_secret(variable.trim_start_matches("cookie_"), operand);

        !is_secret && !has_variable
    }
}

/// Returns the prefix that makes a regular expression ignore case, if it has to.
pub(super) fn case_flag(ignores_case: bool) -> &'static str {
    if ignores_case { "(?i)" } else { "" }
}

/// Returns the value of each group under its number, and also under its name if it has one. `None`
/// if `text` does not match.
fn captured_groups(regex: &Regex, text: &str) -> Option<Vec<(String, String)>> {
    let captures = regex.captures(text)?;

    let mut groups = Vec::new();
    for (index, name) in regex.capture_names().enumerate().skip(1) {
        let value = captures.get(index).map_or("", |group| group.as_str());
        groups.push((index.to_string(), value.into()));
        if let Some(name) = name {
            groups.push((name.to_ascii_lowercase(), value.into()));
        }
    }

    Some(groups)
}

/// A header or query parameter that a route can test.
enum Field {
    Header(String),
    Parameter(String),
}

/// A set of requests, split into those for which a comparison of an nginx variable holds and the
/// others.
pub(super) struct Divided<'a> {
    /// The requests for which the comparison of an nginx variable holds. Their routing rules have
    /// to come first.
    pub(super) fitting: Vec<RequestSet<'a>>,
    pub(super) others: Option<RequestSet<'a>>,
}

impl<'a> Divided<'a> {
    fn all_fit(requests: &RequestSet<'a>) -> Self {
        Self {
            fitting: vec![requests.clone()],
            others: None,
        }
    }

    fn none_fit(requests: &RequestSet<'a>) -> Self {
        Self {
            fitting: Vec::new(),
            others: Some(requests.clone()),
        }
    }

    /// Splits `requests` by whether `field`, which nginx calls `variable`, passes `matcher`, the
    /// route's form of `comparison`. Returns `None` if a route would need two tests of the field.
    fn by_field(
        requests: &RequestSet<'a>,
        variable: &str,
        comparison: Comparison<'_>,
        field: Field,
        matcher: Value,
    ) -> Option<Self> {
        let test = format!("{variable} {matcher}");
        if requests.failed_tests.contains(&test) {
            return Some(Self::none_fit(requests));
        }

        let mut fitting = requests.clone();
        let earlier_matcher = match field {
            Field::Header(name) => fitting.headers.insert(name, matcher.clone()),
            Field::Parameter(name) => fitting.query.insert(name, matcher.clone()),
        };

        // A route has only one test for each field. If these requests already pass one, it has to
        // imply the new result: it is the same test, or it asks for an exact value.
        if let Some(earlier) = earlier_matcher {
            if earlier == matcher {
                return Some(Self::all_fit(requests));
            }

            let exact_value = earlier.as_str()?;
            return if comparison.evaluate(exact_value)?.holds() {
                Some(Self::all_fit(requests))
            } else {
                Some(Self::none_fit(requests))
            };
        }

        // A match overwrites `$1`, `$2` and so on with parts of the field, which are not known.
        if matches!(comparison, Comparison::Matches(pattern, _) if pattern.contains('(')) {
            fitting.variables.set_groups(BTreeMap::new());
        }

        let mut others = requests.clone();
        others.failed_tests.push(test);

        Some(Self {
            fitting: vec![fitting],
            others: Some(others),
        })
    }
}

/// Whether the block of an `if` or `limit_except` applies to requests with this HTTP method. `None`
/// if that depends on something else.
pub(super) fn holds_for(step: &Directive, method: &str) -> Option<bool> {
    if step.name() == "limit_except" {
        // `limit_except GET` also exempts HEAD.
        let is_exempt = step.args.iter().any(|listed| {
            listed.eq_ignore_ascii_case(method)
                || (method == "HEAD" && listed.eq_ignore_ascii_case("GET"))
        });
        return Some(!is_exempt);
    }

    let condition = Condition::from_step(step)?;
    if condition.variable != "$request_method" {
        return None;
    }

    let has_variable =
        matches!(condition.comparison, Comparison::Equals(value) if value.contains('$'));
    if has_variable {
        return None;
    }

    let fits = condition.comparison.evaluate(method)?.holds();
    Some(fits != condition.is_negated)
}

/// Splits the HTTP `methods` into groups that the nginx `if` and `limit_except` directives in
/// `steps` treat alike. An empty `methods` means all methods. An empty group in the result stands
/// for all methods that are in no other group.
pub(super) fn method_groups(steps: &[&Directive], methods: &[String]) -> Vec<Vec<String>> {
    let conditions: Vec<&Directive> = steps
        .iter()
        .copied()
        .filter(|step| holds_for(step, OTHER_METHOD).is_some())
        .collect();

    let mut groups: Vec<Vec<String>> = Vec::new();
    for method in METHODS
        .into_iter()
        .chain(unusual_methods(&conditions, methods))
    {
        let is_listed = if methods.is_empty() {
            needs_own_route(&conditions, method)
        } else {
            methods.iter().any(|listed| listed == method)
        };
        if !is_listed {
            continue;
        }

        let group = groups
            .iter_mut()
            .find(|group| treat_alike(&conditions, &group[0], method));
        match group {
            Some(group) => group.push(method.into()),
            None => groups.push(vec![method.into()]),
        }
    }

    for group in &mut groups {
        group.sort();
    }
    if methods.is_empty() {
        groups.push(Vec::new());
    }

    groups
}

/// Returns the methods beyond [`METHODS`], such as PROPFIND, that `conditions` or `methods` name.
fn unusual_methods<'t>(conditions: &[&'t Directive], methods: &'t [String]) -> BTreeSet<&'t str> {
    let in_conditions = conditions
        .iter()
        .flat_map(|condition| &condition.args)
        .flat_map(|arg| arg.split(|character: char| !character.is_ascii_alphabetic()))
        .filter(|word| config::pattern::is_method(word));

    in_conditions
        .chain(methods.iter().map(String::as_str))
        .filter(|word| word.len() > 2 && !METHODS.contains(word))
        .filter(|word| !["TRACE", "CONNECT"].contains(word))
        .collect()
}

/// Whether the route for all remaining methods would treat `method` wrongly.
fn needs_own_route(conditions: &[&Directive], method: &str) -> bool {
    // A route for GET also takes HEAD requests, unless another route names HEAD.
    !treat_alike(conditions, method, OTHER_METHOD)
        || (method == "HEAD" && !treat_alike(conditions, "HEAD", "GET"))
}

fn treat_alike(conditions: &[&Directive], method: &str, other: &str) -> bool {
    conditions
        .iter()
        .all(|condition| holds_for(condition, method) == holds_for(condition, other))
}

/// Whether `block` has a `return` with an error status.
pub(super) fn refuses(block: &[Directive]) -> bool {
    block
        .iter()
        .filter(|directive| directive.name() == "return")
        .filter_map(|directive| directive.arg(0).parse::<u16>().ok())
        .any(|status| status >= 400)
}

/// Evaluates a comparison of `resolved`, a string whose value is not known, in the few cases where
/// the value does not matter. `$(host)` in it stands for the requested host.
fn result_without_value(resolved: &str, comparison: Comparison<'_>) -> Option<bool> {
    let is_never_empty = resolved.starts_with('/') || resolved.starts_with("http");
    match comparison {
        // Every host that some condition names is converted separately, with `$host` known. So a
        // host that is not known here equals none of them.
        Comparison::Equals(_) | Comparison::EqualsInAnyCase(_) if resolved == "$(host)" => {
            Some(false)
        }
        Comparison::IsSet if is_never_empty => Some(true),
        _ => None,
    }
}

/// Whether a route may apply `pattern` to the path, where nginx applies it to `$request_uri`.
///
/// `$request_uri` is the path and query as the caller has sent them. Routes match only the path, in
/// normal form. So `^/admin` can be converted, but not `\?debug=1`.
fn path_can_replace_request_uri(
    requests: &RequestSet<'_>,
    pattern: &str,
    precision: Precision,
) -> bool {
    let is_rewritten = requests.target.is_some();
    let reads_query_or_escapes = pattern.contains("\\?") || pattern.contains(['%', '=']);
    if is_rewritten || reads_query_or_escapes {
        return false;
    }

    let has_only_prefixes = listed_paths(pattern)
        .is_some_and(|all| all.iter().all(|paths| matches!(paths, Paths::Prefix(_))));
    has_only_prefixes || precision == Precision::Approximate
}

impl<'a> Converter<'a> {
    /// Evaluates a comparison of an nginx variable during conversion, if its result is the same for
    /// all requests that `requests` describes. Then also stores its regex groups in `requests`.
    pub(super) fn known_result(
        &mut self,
        requests: &mut RequestSet<'a>,
        step: &Directive,
        variable: &str,
        comparison: Comparison<'_>,
    ) -> Option<bool> {
        // The other side of `=` may have variables too, as in `if ($host = $server_name)`.
        let value;
        let comparison = match comparison {
            Comparison::Equals(written) => {
                value = requests
                    .variables
                    .constant_value(&requests.resolve(written))?;
                Comparison::Equals(&value)
            }
            other => other,
        };

        // `$http_host` may have a port, but callers usually leave out a default one.
        let mut resolved = requests.resolve(variable);
        if resolved == "$(http_host)" {
            let port = requests.variables.facts.get("server_port")?;
            if port == "80" || port == "443" {
                self.ledger
                    .differs(&step.origin, "the host is compared without its port");
                resolved = "$(host)".into();
            }
        }

        let Some(text) = requests.variables.constant_value(&resolved) else {
            return result_without_value(&resolved, comparison);
        };
        let Evaluation::Holds { groups } = comparison.evaluate(&text)? else {
            return Some(false);
        };

        if !groups.is_empty() {
            requests.variables.set_groups(groups.into_iter().collect());
        }
        Some(true)
    }

    /// Splits `requests` by whether a comparison of an nginx variable holds. Returns `None` if no
    /// route can test that with the given `precision`.
    pub(super) fn divide(
        &mut self,
        requests: &RequestSet<'a>,
        step: &Directive,
        variable: &str,
        comparison: Comparison<'_>,
        precision: Precision,
    ) -> Option<Divided<'a>> {
        let must_be_exact = precision == Precision::Exact;
        let resolved = requests.resolve(variable);
        let name = only_variable(&resolved)?;
        if !comparison.can_be_in_route(name) {
            return None;
        }

        // The name is split at its first `_`: `http_user_agent` gives `("http", "user_agent")`.
        let (field, matcher) = match name.split_once('_').unwrap_or((name, "")) {
            ("uri", "") | ("document" | "request", "uri") => {
                return self.divide_by_path(requests, step, name, comparison, precision);
            }
            ("http", "host" | "upgrade" | "connection" | "te") => return None,
            ("http", header) => (
                Field::Header(header.replace('_', "-")),
                comparison.matcher(),
            ),
            ("cookie", cookie) if !must_be_exact => (
                Field::Header("cookie".into()),
                comparison.cookie_matcher(cookie),
            ),
            ("arg", parameter) if !must_be_exact => {
                self.ledger.differs(
                    &step.origin,
                    "the query parameter's name and value are URL-decoded before matching, and a \
                     repeated parameter matches if any value does",
                );
                let field = Field::Parameter(format!("{ANY_CASE}{parameter}"));
                (field, comparison.matcher())
            }
            _ => return None,
        };

        if let Field::Header(header) = &field
            && is_forwarding_header(header)
        {
            if must_be_exact {
                return None;
            }
            if !self.has_trusted_proxies() {
                self.ledger.differs(
                    &step.origin,
                    "this header is only accepted from trusted proxies; add your proxy to \
                     `trusted_proxies`",
                );
            }
        }

        Divided::by_field(requests, name, comparison, field, matcher?)
    }

    /// Does the work of [`Self::divide`] for `name`, a variable that holds the path.
    fn divide_by_path(
        &mut self,
        requests: &RequestSet<'a>,
        step: &Directive,
        name: &str,
        comparison: Comparison<'_>,
        precision: Precision,
    ) -> Option<Divided<'a>> {
        let must_be_exact = precision == Precision::Exact;
        let pattern = match comparison {
            Comparison::IsSet => "^".into(),
            Comparison::Equals(path) | Comparison::EqualsInAnyCase(path) => {
                format!("^{}$", escape(path))
            }
            Comparison::Matches(pattern, _) => pattern.to_string(),
        };
        let ignores_case = match comparison {
            Comparison::IsSet | Comparison::Equals(_) => false,
            // A `map` ignores case. That takes `path_regex`, so it is kept only where it must be.
            Comparison::EqualsInAnyCase(_) => must_be_exact,
            Comparison::Matches(_, ignores_case) => ignores_case,
        };

        if matches!(comparison, Comparison::EqualsInAnyCase(_)) && !must_be_exact {
            self.ledger
                .differs(&step.origin, "path matching is case-sensitive");
        }

        if name == "request_uri" {
            if !path_can_replace_request_uri(requests, &pattern, precision) {
                return None;
            }

            self.ledger.differs(
                &step.origin,
                "the path is normalized and compared without the query string",
            );
        }

        let uses_groups = step
            .block
            .iter()
            .flat_map(|inner| &inner.args)
            .any(|arg| values::reads_group(arg, &pattern));
        let Matched { parts, is_for_all } = self
            .match_paths(requests, &pattern, ignores_case, uses_groups)
            .ok()?;

        Some(Divided {
            fitting: parts,
            others: (!is_for_all).then(|| requests.clone()),
        })
    }
}
