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
use std::collections::BTreeSet;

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

#[derive(Clone, Copy)]
pub(super) struct Condition<'t> {
    pub(super) variable: &'t str,
    pub(super) comparison: Comparison<'t>,
    pub(super) is_negated: bool,
}

impl<'t> Condition<'t> {
    /// Parses the condition of an `if`. Returns `None` for other directives and for file tests.
    pub(super) fn of(step: &'t Directive) -> Option<Self> {
        if step.name() != "if" {
            return None;
        }

        let mut words: Vec<&str> = step.args.iter().map(String::as_str).collect();
        *words.first_mut()? = words.first()?.strip_prefix('(')?;
        *words.last_mut()? = words.last()?.strip_suffix(')')?;
        words.retain(|word| !word.is_empty());

        let operator = words.get(1).copied().unwrap_or_default();
        let comparison = match (
            operator.trim_start_matches('!'),
            words.get(2..).unwrap_or_default(),
        ) {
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
    /// Applies the comparison of an nginx `if` or `map` to `text`, and returns the regex groups by
    /// number and name if it matches. The outer `None` means a pattern that only PCRE supports.
    pub(super) fn groups(self, text: &str) -> Option<Option<Vec<(String, String)>>> {
        let regex = match self {
            Self::IsSet => return Some((!["", "0"].contains(&text)).then(Vec::new)),
            Self::Equals(value) => return Some((value == text).then(Vec::new)),
            Self::EqualsInAnyCase(value) => {
                return Some(value.eq_ignore_ascii_case(text).then(Vec::new));
            }
            Self::Matches(pattern, ignores_case) => Regex::new(&format!(
                "{}{pattern}",
                if ignores_case { "(?i)" } else { "" }
            ))
            .ok()?,
        };

        let Some(found) = regex.captures(text) else {
            return Some(None);
        };

        let mut groups = Vec::new();
        for (index, name) in regex.capture_names().enumerate().skip(1) {
            let value = found.get(index).map_or("", |group| group.as_str());
            groups.extend(
                [index.to_string()]
                    .into_iter()
                    .chain(name.map(str::to_ascii_lowercase))
                    .map(|name| (name, value.into())),
            );
        }

        Some(Some(groups))
    }

    /// Returns a regular expression that matches a whole value if this comparison of an nginx `if`
    /// or `map` holds for it.
    fn regex(self) -> Option<String> {
        Some(match self {
            Self::IsSet => "[^0].*|0.+".into(),
            Self::Equals(value) => escape(value),
            Self::EqualsInAnyCase(value) => format!("(?i){}", escape(value)),
            Self::Matches(pattern, ignores_case) => format!(
                "{}.*(?:{pattern}).*",
                if ignores_case { "(?i)" } else { "" }
            ),
        })
        .filter(|regex| Regex::new(regex).is_ok())
    }
}

/// A set of requests, split into those for which a comparison of an nginx variable holds and the
/// others.
pub(super) struct Divided<'a> {
    /// The requests for which the comparison of an nginx variable holds. Their routing rules have
    /// to come first.
    pub(super) fitting: Vec<RequestSet<'a>>,
    pub(super) others: Option<RequestSet<'a>>,
}

/// Whether the block of an `if` or `limit_except` applies to requests with this HTTP method. `None`
/// if that depends on something else.
pub(super) fn holds_for(step: &Directive, method: &str) -> Option<bool> {
    if step.name() == "limit_except" {
        let names = |method: &str| step.args.iter().any(|arg| arg.eq_ignore_ascii_case(method));
        return Some(!(names(method) || method == "HEAD" && names("GET")));
    }

    let condition = Condition::of(step).filter(|it| it.variable == "$request_method")?;
    let has_variable =
        matches!(condition.comparison, Comparison::Equals(value) if value.contains('$'));
    if has_variable {
        return None;
    }

    Some(condition.comparison.groups(method)?.is_some() != condition.is_negated)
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
    let named = conditions
        .iter()
        .flat_map(|it| &it.args)
        .flat_map(|arg| arg.split(|it: char| !it.is_ascii_alphabetic()));

    let is_further = |word: &&str| {
        word.len() > 2 && !METHODS.contains(word) && !["TRACE", "CONNECT"].contains(word)
    };
    let further: BTreeSet<&str> = named
        .filter(|word| config::pattern::is_method(word))
        .chain(methods.iter().map(|it| &**it))
        .filter(is_further)
        .collect();

    let requests = |method: &str| {
        conditions
            .iter()
            .map(|condition| holds_for(condition, method))
            .collect::<Vec<_>>()
    };

    // A route for GET also takes HEAD, unless another one names it.
    let is_apart = |method: &&str| {
        requests(method) != requests(OTHER_METHOD)
            || *method == "HEAD" && requests("HEAD") != requests("GET")
    };

    let is_named = |method: &&str| {
        if methods.is_empty() {
            is_apart(method)
        } else {
            methods.iter().any(|own| own == method)
        }
    };

    let mut groups: Vec<Vec<String>> = Vec::new();
    for method in METHODS.into_iter().chain(further).filter(is_named) {
        match groups
            .iter_mut()
            .find(|group| requests(&group[0]) == requests(method))
        {
            Some(group) => group.push(method.into()),
            None => groups.push(vec![method.into()]),
        }
    }

    for group in &mut groups {
        group.sort();
    }

    groups.extend(methods.is_empty().then(Vec::new));
    groups
}

/// Whether a block refuses requests.
pub(super) fn refuses(block: &[Directive]) -> bool {
    block.iter().any(|inner| {
        inner.name() == "return"
            && inner
                .arg(0)
                .parse::<u16>()
                .is_ok_and(|status| status >= 400)
    })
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
        let mut resolved = requests.resolve(variable);
        let value;
        let comparison = match comparison {
            Comparison::Equals(written) => {
                value = requests.variables.known(&requests.resolve(written))?;
                Comparison::Equals(&value)
            }
            other => other,
        };

        if resolved == "$(http_host)"
            && ["80", "443"].contains(&&**requests.variables.facts.get("server_port")?)
        {
            self.ledger
                .differs(&step.origin, "the host is compared without a port");
            resolved = "$(host)".into();
        }

        let Some(text) = requests.variables.known(&resolved) else {
            // Each host that is compared with has routes of its own.
            let is_other_host = resolved == "$(host)"
                && matches!(
                    comparison,
                    Comparison::Equals(_) | Comparison::EqualsInAnyCase(_)
                );

            let is_filled = resolved.starts_with('/') || resolved.starts_with("http");
            return if is_other_host {
                Some(false)
            } else {
                (is_filled && matches!(comparison, Comparison::IsSet)).then_some(true)
            };
        };

        let groups = comparison.groups(&text)?;
        if let Some(groups) = groups.clone().filter(|groups| !groups.is_empty()) {
            requests.variables.set_groups(groups.into_iter().collect());
        }

        Some(groups.is_some())
    }

    /// Splits the requests that `requests` describes by whether a comparison of an nginx variable
    /// holds. Returns `None` if no route can test it. With `guards`, the result may refuse
    /// requests, so the split has to be exact.
    pub(super) fn divide(
        &mut self,
        requests: &RequestSet<'a>,
        step: &Directive,
        variable: &str,
        comparison: Comparison<'_>,
        guards: bool,
    ) -> Option<Divided<'a>> {
        let resolved = requests.resolve(variable);
        let name = only_variable(&resolved)?;
        if let Comparison::Equals(value)
        | Comparison::EqualsInAnyCase(value)
        | Comparison::Matches(value, _) = comparison
            && (!name.ends_with("uri") && may_be_secret(name.trim_start_matches("cookie_"), value)
                || value.contains('$') && !matches!(comparison, Comparison::Matches(..)))
        {
            return None;
        }

        let exact = if let Comparison::Equals(value) = comparison {
            Some(value)
        } else {
            None
        };

        let mut wanted = match comparison {
            Comparison::Equals("") | Comparison::EqualsInAnyCase("") => {
                Some(json!({ "present": false }))
            }
            _ => exact
                .map(Value::from)
                .or_else(|| Some(json!({ "regex": comparison.regex()? }))),
        };

        let (is_header, field) = match name.split_once('_').unwrap_or((name, "")) {
            ("uri", "") | ("document" | "request", "uri") => {
                return self.divide_by_path(requests, step, name, comparison, guards);
            }
            ("http", "host" | "upgrade" | "connection" | "te") => return None,
            ("http", header) => (true, header.replace('_', "-")),
            ("cookie", cookie) if !guards => {
                let value = exact.filter(|it| !it.is_empty()).map(escape).or(matches!(
                    comparison,
                    Comparison::IsSet
                )
                .then(|| "[^;0][^;]*|0[^;]+".into()))?;
                wanted = Some(
                    json!({ "regex": format!("(?:.*; *)?(?i:{cookie})=(?:{value})(?:;.*)?") }),
                );
                (true, "cookie".into())
            }
            ("arg", parameter) if !guards => {
                self.ledger.differs(
                    &step.origin,
                    "the parameter's name and value are decoded, and any of several values matches",
                );
                (false, format!("{ANY_CASE}{parameter}"))
            }
            _ => return None,
        };

        if is_forwarding_header(&field) && guards {
            return None;
        }

        if is_forwarding_header(&field) && !self.has_trusted_proxies() {
            self.ledger.differs(
                &step.origin,
                "the header counts only from a proxy that you add to `trusted_proxies`",
            );
        }

        let wanted = wanted?;
        let test = format!("{name} {wanted}");
        let mut fitting = requests.clone();
        match if is_header {
            &mut fitting.headers
        } else {
            &mut fitting.query
        }
        .insert(field, wanted.clone())
        {
            _ if requests.failed.contains(&test) => {
                return Some(Divided {
                    fitting: Vec::new(),
                    others: Some(requests.clone()),
                });
            }
            Some(earlier) => {
                let fits = if earlier == wanted {
                    true
                } else {
                    comparison.groups(earlier.as_str()?)?.is_some()
                };

                return Some(Divided {
                    fitting: Vec::from_iter(fits.then(|| requests.clone())),
                    others: (!fits).then(|| requests.clone()),
                });
            }
            None if matches!(
                comparison,
                Comparison::Matches(pattern, _) if pattern.contains('(')
            ) =>
            {
                fitting.variables.set_groups([].into())
            }
            None => {}
        }

        let mut others = requests.clone();
        others.failed.push(test);

        Some(Divided {
            fitting: vec![fitting],
            others: Some(others),
        })
    }

    fn divide_by_path(
        &mut self,
        requests: &RequestSet<'a>,
        step: &Directive,
        name: &str,
        comparison: Comparison<'_>,
        guards: bool,
    ) -> Option<Divided<'a>> {
        let (pattern, ignores_case) = match comparison {
            Comparison::IsSet => ("^".into(), false),
            Comparison::Equals(path) => (format!("^{}$", escape(path)), false),
            Comparison::EqualsInAnyCase(path) => (format!("^{}$", escape(path)), guards),
            Comparison::Matches(pattern, ignores_case) => (pattern.to_string(), ignores_case),
        };

        if matches!(comparison, Comparison::EqualsInAnyCase(_)) && !guards {
            self.ledger
                .differs(&step.origin, "paths are compared in their letter case");
        }

        if name == "request_uri" {
            // It is the text that the caller has sent, with the query.
            let only_begins = listed_paths(&pattern)
                .is_some_and(|all| all.iter().all(|paths| matches!(paths, Paths::Prefix(_))));
            if requests.target.is_some()
                || pattern.contains("\\?")
                || pattern.contains(['%', '='])
                || guards && !only_begins
            {
                return None;
            }

            self.ledger.differs(
                &step.origin,
                "the path is compared in normal form, and without the query",
            );
        }

        let uses_groups = step
            .block
            .iter()
            .flat_map(|inner| &inner.args)
            .any(|arg| values::reads_group(arg, &pattern));
        let Matched { parts, is_for_all } = self
            .matched(requests, &pattern, ignores_case, uses_groups)
            .ok()?;

        Some(Divided {
            fitting: parts,
            others: (!is_for_all).then(|| requests.clone()),
        })
    }
}
