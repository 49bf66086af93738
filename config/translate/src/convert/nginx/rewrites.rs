//! Converts nginx's `rewrite`: determines which request paths of a location it matches, and what it
//! rewrites them to.
//!
//! In a resolved string, `$(name)` is an nginx variable that depends on the request, and `{rest}`
//! or `{g1}` is a captured part of the path. A closed rule becomes a route that answers 503.

use super::{
    Converter,
    locations::Modifier,
    requests::{Phase, RequestSet, rebased},
    syntax::Directive,
    values,
};
use crate::convert::{
    expression::{PathExpression, from_nginx, listed_paths},
    order::Rule,
    overlap::Common,
    paths::{Paths, with_slash},
    toml_text::{Keys, without_placeholders},
};
use regex::Regex;
use serde_json::{Map, Value, json};
use std::{collections::BTreeMap, rc::Rc, sync::LazyLock};

/// The nginx variables that stand for the caller's query.
const CALLERS_QUERY: [&str; 2] = ["$(args)", "$(query_string)"];

/// The requests whose path matches a regular expression, split into subsets that each know the
/// values of the expression's groups.
pub(super) struct Matched<'a> {
    pub(super) parts: Vec<RequestSet<'a>>,
    /// Whether the expression matches every request of the set, so that none is left over.
    pub(super) is_for_all: bool,
}

impl<'a> Matched<'a> {
    fn all(requests: RequestSet<'a>) -> Self {
        Self {
            parts: vec![requests],
            is_for_all: true,
        }
    }
}

/// The values of a regular expression's groups, by their number or name.
type Groups = BTreeMap<String, String>;

/// A regular expression that consists of a literal prefix and one group for the rest:
/// `^/api/(.*)$`, `^/api(/.*)$` or `^/api/?(.*)$`.
struct PrefixPattern {
    is_anchored: bool,
    prefix: String,
    /// Whether `/?` stands between the prefix and the group.
    skips_slash: bool,
    /// The literal start of the group: a slash, or nothing.
    group_start: String,
}

impl PrefixPattern {
    fn parse(pattern: &str) -> Option<Self> {
        static FORM: LazyLock<Regex> = LazyLock::new(|| {
            // The groups are the anchor, the prefix, `/?`, and the slash within `(/.*)`.
            Regex::new(r"^(\^?)((?:[\w/~@-]|\\[./-])*?)(/\?)?\((/?)\.\*\)\$?$")
                .expect("it is valid")
        });

        let found = FORM.captures(pattern)?;
        Some(Self {
            is_anchored: &found[1] == "^",
            prefix: found[2].replace('\\', ""),
            skips_slash: found.get(3).is_some(),
            group_start: found[4].into(),
        })
    }
}

fn is_redirect(rewrite: &Directive) -> bool {
    ["permanent", "redirect"].contains(&rewrite.arg(2))
        || ["http://", "https://", "$scheme"]
            .iter()
            .any(|start| rewrite.arg(1).starts_with(start))
}

impl<'a> Converter<'a> {
    fn cached_expression(&mut self, pattern: &str, ignores_case: bool) -> Rc<PathExpression> {
        let cached = self
            .expressions
            .entry((pattern.into(), ignores_case))
            .or_insert_with(|| Rc::new(from_nginx(pattern, ignores_case)));
        Rc::clone(cached)
    }

    /// Returns those of `requests` whose path matches the regular expression `pattern`.
    /// `uses_groups` says whether the values of its groups are needed. If no shoal route can match
    /// exactly those requests, the error is a superset of their paths.
    pub(super) fn match_paths(
        &mut self,
        requests: &RequestSet<'a>,
        pattern: &str,
        ignores_case: bool,
        uses_groups: bool,
    ) -> Result<Matched<'a>, Paths> {
        let expression = self.cached_expression(pattern, ignores_case);
        let current = requests
            .current_paths()
            .ok_or_else(|| requests.paths.clone())?;
        if current.is_disjoint_from(&expression.paths) {
            return Ok(Matched {
                parts: Vec::new(),
                is_for_all: false,
            });
        }

        if !expression.is_exact {
            return Err(superset(requests, &expression));
        }

        // A pattern like `^/api/(.*)` matches all the requests if their paths begin with its
        // prefix.
        if !ignores_case && let Some(rest) = group_after_start(pattern, &requests.path()) {
            let mut all = requests.clone();
            all.variables.set_groups([("1".into(), rest)].into());
            return Ok(Matched::all(all));
        }

        // For example `^/api/` in `location /api/v1/`.
        let is_for_all = current.is_within(&expression.paths);
        if is_for_all && !uses_groups {
            return Ok(Matched::all(requests.clone()));
        }

        let groups = group_placeholders(&expression);

        // The one path matches, so each group has a fixed value.
        if matches!(current, Paths::Exact(_)) {
            let mut all = requests.clone();
            all.variables
                .set_groups(rebased_groups(&groups, &expression.paths, &current));
            return Ok(Matched::all(all));
        }

        // Routes match the caller's path, so they cannot split requests by a rewritten one.
        let is_rewritten = requests.target.is_some();
        if is_rewritten {
            return Err(superset(requests, &expression));
        }

        // Only some of the paths match, or the groups have to be captured. Where possible, the
        // routes for that do without `path_regex`.
        let alternatives = match plain_paths(pattern, uses_groups) {
            Some(plain) if !ignores_case => plain,
            _ => vec![(expression.paths.clone(), groups)],
        };
        match split_by_paths(requests, &alternatives, uses_groups) {
            Some(parts) => Ok(Matched { parts, is_for_all }),
            None => Err(superset(requests, &expression)),
        }
    }

    /// Converts the nginx `rewrite` in `step`: adds routing rules for the requests whose path it
    /// changes, and returns the other requests.
    pub(super) fn convert_rewrite(
        &mut self,
        requests: RequestSet<'a>,
        step: &'a Directive,
        later: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) -> Option<RequestSet<'a>> {
        let uses_groups = are_groups_read(step, later, requests.pass);
        let ignores_case = false;
        let matched = match self.match_paths(&requests, step.arg(0), ignores_case, uses_groups) {
            Ok(matched) => matched,
            Err(paths) => return self.close_rewritten_paths(requests, step, paths, rules),
        };

        self.ledger.converted(&step.origin);
        for part in matched.parts {
            self.apply_rewrite(part, step, later, rules);
        }

        (!matched.is_for_all).then_some(requests)
    }

    /// Adds a closed rule for `paths`, which include all that the `rewrite` in `step` changes, and
    /// returns the other requests.
    fn close_rewritten_paths(
        &mut self,
        requests: RequestSet<'a>,
        step: &Directive,
        paths: Paths,
        rules: &mut Vec<Rule>,
    ) -> Option<RequestSet<'a>> {
        self.ledger.close(
            &step.origin,
            "cannot determine which paths this rewrite applies to; add a route for them with \
             `request.path`",
        );

        // `close` records no reason if the user has accepted `rewrite` with `--ignore`.
        if self.ledger.reasons.is_empty() {
            return Some(requests);
        }

        let is_for_all = paths == requests.paths;
        self.add_rule(&requests.narrowed(paths), Keys::new(), rules);
        (!is_for_all).then_some(requests)
    }

    /// Adds the routing rules for requests that all match the `rewrite` in `step`.
    fn apply_rewrite(
        &mut self,
        mut requests: RequestSet<'a>,
        step: &'a Directive,
        later: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) {
        let target = rewritten_target(&requests, step.arg(1));
        if is_redirect(step) {
            let keys = self.rewrite_as_redirect(&requests, step, &target);
            return self.add_rule(&requests, keys, rules);
        }

        let sets_parameters = target.trim_end_matches('?').contains('?');
        if sets_parameters {
            self.ledger.differs(
                &step.origin,
                "the rewrite's query parameters are escaped and appended last, replacing request \
                 parameters with the same name",
            );
        }

        self.take_notes(&mut requests);
        requests.target = Some(target);
        let stays = step.arg(2) == "break" && requests.location.modifier != Modifier::Server;
        requests.phase = if stays {
            Phase::AfterBreak
        } else {
            Phase::Searching
        };

        // A flag, such as `last` or `break`, skips the later steps.
        let has_flag = step.args.len() != 2;
        self.run_steps(requests, if has_flag { &[] } else { later }, rules);
    }

    /// Returns the route keys that replace the request's path with `target`, which has captures as
    /// placeholders and may have a query.
    pub(super) fn target_keys(
        &mut self,
        requests: &RequestSet<'a>,
        directive: &Directive,
        target: &str,
        keeps_query: bool,
    ) -> Option<Keys> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut keys = path_keys(&requests.paths, path)?;
        if may_lose_last_slash(&requests.paths, path) {
            self.ledger.differs(
                &directive.origin,
                "if the last capture group is empty, the preceding slash is omitted",
            );
        }

        let parameters = self.query_parameters(directive, query)?;
        let includes_callers_query = CALLERS_QUERY
            .iter()
            .any(|variable| query.contains(variable));
        if !keeps_query && !includes_callers_query {
            keys.push(("request.query.keep", json!([])));
        }
        if !parameters.is_empty() {
            keys.push(("request.query.set", parameters.into()));
        }

        Some(keys)
    }

    /// Converts the parameters that `query` sets. Returns `None` if a route cannot set one of them.
    fn query_parameters(
        &mut self,
        directive: &Directive,
        query: &str,
    ) -> Option<Map<String, Value>> {
        let mut parameters = Map::new();
        for pair in query.trim_end_matches('?').split('&') {
            if pair.is_empty() || CALLERS_QUERY.contains(&pair) {
                continue;
            }

            let (name, value) = pair.split_once('=')?;
            if name.contains(['$', '{']) || value.contains('?') {
                return None;
            }

            let decoded = config::percent::decode_strictly(value)?;
            let template = values::placeholders(&without_placeholders(&decoded)).ok()?;
            let value = self.ledger.value(&directive.origin, name, &template);
            parameters.insert(name.into(), value);
        }

        Some(parameters)
    }

    fn rewrite_as_redirect(
        &mut self,
        requests: &RequestSet<'a>,
        rewrite: &Directive,
        target: &str,
    ) -> Keys {
        // The caller's query is added, unless the replacement ends with `?`.
        let target = match target.strip_suffix('?') {
            Some(target) => target.into(),
            None if target.contains('?') => {
                self.ledger.differs(
                    &rewrite.origin,
                    "the request's query string is not appended to the redirect target",
                );
                target.into()
            }
            None if target.ends_with("$(request_uri)") => target.into(),
            None => format!("{target}$(is_args)$(args)"),
        };

        let status = if rewrite.arg(2) == "permanent" {
            301
        } else {
            302
        };
        self.redirect(requests, rewrite, &target, status)
    }
}

/// Returns paths that include those of all `requests` that `expression` matches.
fn superset(requests: &RequestSet<'_>, expression: &PathExpression) -> Paths {
    match requests.paths.common(&expression.paths) {
        Common::Some(paths) if requests.target.is_none() => paths,
        _ => requests.paths.clone(),
    }
}

fn group_placeholders(expression: &PathExpression) -> Groups {
    expression
        .captures
        .iter()
        .map(|(name, capture)| (name.clone(), format!("{{{capture}}}")))
        .collect()
}

fn rebased_groups(groups: &Groups, old: &Paths, new: &Paths) -> Groups {
    groups
        .iter()
        .map(|(name, value)| (name.clone(), rebased(value, old, new)))
        .collect()
}

/// Returns the subset of `requests` within each of the path sets in `alternatives`, with its groups
/// as variables. Returns `None` if no route can match a subset, or capture a group that is used.
fn split_by_paths<'a>(
    requests: &RequestSet<'a>,
    alternatives: &[(Paths, Groups)],
    uses_groups: bool,
) -> Option<Vec<RequestSet<'a>>> {
    let mut parts = Vec::new();
    for (paths, groups) in alternatives {
        let common = match requests.paths.common(paths) {
            Common::Some(common) => common,
            Common::None => continue,
            Common::Unknown => return None,
        };

        let groups = rebased_groups(groups, paths, &common);
        let has_unknown_group = groups.values().any(|value| value.contains('$'));
        if uses_groups && has_unknown_group {
            return None;
        }

        let mut part = requests.narrowed(common);
        part.variables.set_groups(groups);
        parts.push(part);
    }

    Some(parts)
}

/// Whether a group of `rewrite` is read: by its replacement, by the `later` steps up to the next
/// `rewrite`, or by the directive that forwards the requests.
fn are_groups_read(rewrite: &Directive, later: &[&Directive], pass: Option<&Directive>) -> bool {
    let pattern = rewrite.arg(0);
    let readers = later
        .iter()
        .copied()
        .take_while(|step| step.name() != "rewrite")
        .chain([rewrite])
        .chain(pass);

    readers
        .flat_map(|reader| &reader.args)
        .any(|arg| arg != pattern && values::reads_group(arg, pattern))
}

/// Returns the path and query that the `replacement` of a `rewrite` gives the requests.
fn rewritten_target(requests: &RequestSet<'_>, replacement: &str) -> String {
    let target = requests
        .resolve(replacement)
        .replace("$(uri)", &requests.path());
    if target.ends_with('?') {
        return target;
    }

    // The query of an earlier `rewrite` takes the place of the caller's.
    let earlier_target = requests.target.as_deref().unwrap_or_default();
    match earlier_target.split_once('?') {
        None => target,
        // After `/a?x=1`, the replacement `/b?y=2` gives `/b?y=2&x=1`.
        Some((_, query)) if !query.is_empty() && target.contains('?') => {
            format!("{target}&{query}")
        }
        // An empty query leaves a final `?`, so the caller's query stays dropped.
        Some((_, query)) => format!("{target}?{query}"),
    }
}

/// Returns the route keys that turn `paths` into the template `new_path`, or `None` if that has an
/// unknown variable.
fn path_keys(paths: &Paths, new_path: &str) -> Option<Keys> {
    if let Some(start) = new_path.strip_suffix("{rest}")
        && !start.contains(['{', '$'])
    {
        Some(paths.replace_start(&with_slash(start).replace("//", "/")))
    } else if new_path == paths.template() {
        Some(Keys::new())
    } else if new_path.contains('$') {
        None
    } else {
        Some(vec![("request.path", with_slash(new_path).into())])
    }
}

/// Whether `new_path` ends like `/a/{g1}`, while that group follows no slash in `paths`. If the
/// group is empty, shoal then leaves out a slash that nginx sends.
fn may_lose_last_slash(paths: &Paths, new_path: &str) -> bool {
    let Some((before, group)) = new_path.rsplit_once("/{g") else {
        return false;
    };
    if before.is_empty() || !new_path.ends_with('}') {
        return false;
    }

    let number = group.trim_end_matches('}');
    !paths.regex().contains(&format!("/(?<g{number}>"))
}

/// If the nginx regular expression `pattern` is a literal prefix followed by one group for the
/// rest, returns the value of that group for the path template `path`. `None` if `pattern` has
/// another form, or `path` does not begin with the prefix.
fn group_after_start(pattern: &str, path: &str) -> Option<String> {
    let pattern = PrefixPattern::parse(pattern)?;
    let rest = path.strip_prefix(&pattern.prefix)?;
    if !rest.starts_with(&pattern.group_start) {
        return None;
    }

    // If `rest` begins with a capture, it is not known whether `/?` takes a slash from it. That
    // rarely matters: the replacement usually has a slash there, and two are merged.
    let rest = if pattern.skips_slash {
        rest.strip_prefix('/').unwrap_or(rest)
    } else {
        rest
    };

    Some(rest.into())
}

/// Converts a simple regular expression into path sets that routes can match without `path_regex`,
/// each with the values of the groups. Returns `None` for other expressions.
pub(super) fn plain_paths(pattern: &str, uses_groups: bool) -> Option<Vec<(Paths, Groups)>> {
    if !uses_groups {
        let listed = listed_paths(pattern)?.into_iter();
        return Some(listed.map(|paths| (paths, Groups::new())).collect());
    }

    let PrefixPattern {
        is_anchored,
        prefix,
        skips_slash,
        group_start,
    } = PrefixPattern::parse(pattern)?;
    if !is_anchored || skips_slash {
        return None;
    }

    let paths = Paths::Prefix(with_slash(&format!("{prefix}{group_start}")));

    // `{rest}` begins after the slash of the path prefix. That slash belongs to the group in
    // `^/api(/.*)` and in `^(.*)`.
    let before_rest = if prefix.is_empty() { "/" } else { &group_start };
    let groups = Groups::from([("1".into(), format!("{before_rest}{{rest}}"))]);
    Some(vec![(paths, groups)])
}

/// Strips the suffix that appends the caller's query from `target`. Returns `None` if there is no
/// such suffix.
pub(super) fn without_callers_query(target: &str) -> Option<&str> {
    [
        "$(is_args)$(args)",
        "$(is_args)$(query_string)",
        "?$(args)",
        "?$(query_string)",
    ]
    .iter()
    .find_map(|end| target.strip_suffix(end))
}
