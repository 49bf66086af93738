//! Converts nginx's `rewrite`: determines which request paths of a location it matches, and what it
//! rewrites them to.

use super::{
    Converter,
    locations::Modifier,
    requests::{Phase, RequestSet, rebased},
    syntax::Directive,
    values,
};
use crate::convert::{
    expression::{PathExpression, listed_paths, of_nginx},
    order::Rule,
    overlap::Common,
    paths::{Paths, with_slash},
    toml_text::Keys,
};
use regex::Regex;
use serde_json::{Map, json};
use std::{collections::BTreeMap, rc::Rc, sync::LazyLock};

/// The requests whose path matches a regular expression, split into subsets that each know the
/// values of the expression's groups.
pub(super) struct Matched<'a> {
    pub(super) parts: Vec<RequestSet<'a>>,
    pub(super) is_for_all: bool,
}

/// Recognizes patterns that consist of a prefix and one group for the rest: `^/api/(.*)$`,
/// `^/api(/.*)$` and `^/api/?(.*)$`.
static START_AND_REST: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^(\^?)((?:[\w/~@-]|\\[./-])*?)(/\?)?\((/?)\.\*\)\$?$").expect("it is valid")
});

fn is_redirect(rewrite: &Directive) -> bool {
    ["permanent", "redirect"].contains(&rewrite.arg(2))
        || ["http://", "https://", "$scheme"]
            .iter()
            .any(|it| rewrite.arg(1).starts_with(it))
}

impl<'a> Converter<'a> {
    fn expression(&mut self, pattern: &str, ignores_case: bool) -> Rc<PathExpression> {
        Rc::clone(
            self.expressions
                .entry((pattern.into(), ignores_case))
                .or_insert_with(|| Rc::new(of_nginx(pattern, ignores_case))),
        )
    }

    /// Returns those requests of `requests` whose path matches the regular expression `pattern`. If
    /// no shoal route can match exactly those, the error is a superset of their paths.
    pub(super) fn matched(
        &mut self,
        requests: &RequestSet<'a>,
        pattern: &str,
        ignores_case: bool,
        uses_groups: bool,
    ) -> Result<Matched<'a>, Paths> {
        let expression = self.expression(pattern, ignores_case);
        let current = requests
            .current_paths()
            .ok_or_else(|| requests.paths.clone())?;
        if current.is_apart_from(&expression.paths) {
            return Ok(Matched {
                parts: Vec::new(),
                is_for_all: false,
            });
        }

        let widest = || match requests.paths.common(&expression.paths) {
            Common::Some(paths) if requests.target.is_none() => paths,
            _ => requests.paths.clone(),
        };

        let groups: BTreeMap<String, String> = expression
            .captures
            .iter()
            .map(|(name, group)| (name.clone(), format!("{{{group}}}")))
            .collect();
        let with_groups = |mut part: RequestSet<'a>,
                           (old, groups): &(Paths, BTreeMap<String, String>),
                           new: &Paths| {
            part.variables.set_groups(
                groups
                    .iter()
                    .map(|(name, value)| (name.clone(), rebased(value, old, new)))
                    .collect(),
            );
            part
        };

        let all = |part| {
            Ok(Matched {
                parts: vec![part],
                is_for_all: true,
            })
        };

        if !expression.is_exact {
            return Err(widest());
        }

        if let Some(rest) = group_after_start(pattern, &requests.path())
            && !ignores_case
        {
            return all(with_groups(
                requests.clone(),
                &(current.clone(), [("1".into(), rest)].into()),
                &current,
            ));
        }

        let is_for_all = current.is_within(&expression.paths);
        if is_for_all && !uses_groups {
            return all(requests.clone());
        }

        if matches!(current, Paths::Exact(_)) {
            return all(with_groups(
                requests.clone(),
                &(expression.paths.clone(), groups),
                &current,
            ));
        }

        let plain = if ignores_case {
            None
        } else {
            plain_paths(pattern, uses_groups)
        };

        let mut parts = Vec::new();
        for own in plain.unwrap_or_else(|| vec![(expression.paths.clone(), groups)]) {
            match requests.paths.common(&own.0) {
                _ if requests.target.is_some() => return Err(widest()),
                Common::None => {}
                Common::Some(paths)
                    if !uses_groups
                        || own
                            .1
                            .values()
                            .all(|value| !rebased(value, &own.0, &paths).contains('$')) =>
                {
                    parts.push(with_groups(requests.narrowed(paths.clone()), &own, &paths));
                }
                _ => return Err(widest()),
            }
        }

        Ok(Matched { parts, is_for_all })
    }

    /// Converts the nginx `rewrite` in `step`: adds routing rules for the requests whose path it
    /// changes, and returns the other requests.
    pub(super) fn rewrite(
        &mut self,
        requests: RequestSet<'a>,
        step: &'a Directive,
        later: &[&'a Directive],
        rules: &mut Vec<Rule>,
    ) -> Option<RequestSet<'a>> {
        let pattern = step.arg(0);
        let readers = later
            .iter()
            .copied()
            .take_while(|it| it.name() != "rewrite")
            .chain([step])
            .chain(requests.pass);

        let uses_groups = readers
            .flat_map(|it| &it.args)
            .any(|arg| arg != pattern && values::reads_group(arg, pattern));
        let Matched { parts, is_for_all } =
            match self.matched(&requests, pattern, false, uses_groups) {
                Ok(matched) => matched,
                Err(paths) => {
                    self.ledger.close(
                        &step.origin,
                        "no route can tell which paths it changes; give them a route with \
                         `request.path`",
                    );

                    if self.ledger.reasons.is_empty() {
                        return Some(requests);
                    }

                    let is_for_all = paths == requests.paths;
                    self.add_rule(&requests.narrowed(paths), Keys::new(), rules);
                    return (!is_for_all).then_some(requests);
                }
            };

        self.ledger.converted(&step.origin);
        for mut part in parts {
            let written = part.resolve(step.arg(1)).replace("$(uri)", &part.path());

            // The query of an earlier `rewrite` takes the place of the caller's.
            let earlier = part
                .target
                .as_ref()
                .and_then(|target| target.split_once('?'))
                .map(|(_, query)| query.to_string());
            let target = match earlier {
                _ if written.ends_with('?') => written,
                Some(query) if query.is_empty() => format!("{written}?"),
                Some(query) => format!(
                    "{written}{}{query}",
                    if written.contains('?') { '&' } else { '?' }
                ),
                None => written,
            };

            if is_redirect(step) {
                let keys = self.rewrite_as_redirect(&part, step, &target);
                self.add_rule(&part, keys, rules);
                continue;
            }

            if target.trim_end_matches('?').contains('?') {
                self.ledger.differs(
                    &step.origin,
                    "its parameters come last, are escaped, and replace the caller's of the same \
                     name",
                );
            }

            self.take_notes(&mut part);
            part.target = Some(target);
            let stays = step.arg(2) == "break" && part.location.modifier != Modifier::Server;
            part.phase = if stays {
                Phase::AfterBreak
            } else {
                Phase::Searching
            };

            self.follow(part, if step.args.len() == 2 { later } else { &[] }, rules);
        }

        (!is_for_all).then_some(requests)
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
        let paths = &requests.paths;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut keys = match path
            .strip_suffix("{rest}")
            .filter(|new| !new.contains(['{', '$']))
        {
            Some(new) => paths.replace_start(&with_slash(new).replace("//", "/")),
            None if path == paths.template() => Keys::new(),
            None if path.contains('$') => return None,
            None => vec![("request.path", with_slash(path).into())],
        };

        if let Some((_, group)) = path
            .rsplit_once("/{g")
            .filter(|(before, _)| !before.is_empty() && path.ends_with('}'))
            && !paths
                .regex()
                .contains(&format!("/(?<g{}>", group.trim_end_matches('}')))
        {
            self.ledger.differs(
                &directive.origin,
                "if the last group is empty, the slash before it is left out",
            );
        }

        let mut parameters = Map::new();
        for pair in query
            .trim_end_matches('?')
            .split('&')
            .filter(|pair| !pair.is_empty() && !["$(args)", "$(query_string)"].contains(pair))
        {
            let (name, value) = pair
                .split_once('=')
                .filter(|(name, value)| !name.contains(['$', '{']) && !value.contains('?'))?;
            let value = values::placeholders(&config::percent::decode_strictly(value)?).ok()?;
            parameters.insert(
                name.into(),
                self.ledger.value(&directive.origin, name, &value),
            );
        }

        if !keeps_query && !query.contains("$(args)") && !query.contains("$(query_string)") {
            keys.push(("request.query.keep", json!([])));
        }
        keys.extend((!parameters.is_empty()).then(|| ("request.query.set", parameters.into())));

        Some(keys)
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
                    "the caller's query is not added to this one",
                );
                target.into()
            }
            None if target.ends_with("$(request_uri)") => target.into(),
            None => format!("{target}$(is_args)$(args)"),
        };

        self.redirect(
            requests,
            rewrite,
            &target,
            if rewrite.arg(2) == "permanent" {
                301
            } else {
                302
            },
        )
    }
}

/// If the nginx regular expression `pattern` is a literal prefix followed by one group for the
/// rest, returns the value of that group for the path template `path`. `None` if `pattern` has
/// another form, or `path` does not begin with the prefix.
fn group_after_start(pattern: &str, path: &str) -> Option<String> {
    let found = START_AND_REST.captures(pattern)?;
    let rest = path
        .strip_prefix(&found[2].replace('\\', ""))
        .filter(|rest| rest.starts_with(&found[4]))?;

    // Whether a slash follows may depend on the request. The replacement usually has one, and two
    // are merged.
    let rest = if found.get(3).is_some() {
        rest.strip_prefix('/').unwrap_or(rest)
    } else {
        rest
    };

    Some(rest.into())
}

/// Converts a simple regular expression into path sets that routes can match without `path_regex`,
/// each with the values of the groups. Returns `None` for other expressions.
pub(super) fn plain_paths(
    pattern: &str,
    uses_groups: bool,
) -> Option<Vec<(Paths, BTreeMap<String, String>)>> {
    if !uses_groups {
        return Some(
            listed_paths(pattern)?
                .into_iter()
                .map(|paths| (paths, BTreeMap::new()))
                .collect(),
        );
    }

    let found = START_AND_REST
        .captures(pattern)
        .filter(|found| &found[1] == "^" && found.get(3).is_none())?;
    let start = with_slash(&format!("{}{}", found[2].replace('\\', ""), &found[4]));
    let fixed = if found[2].is_empty() { "/" } else { &found[4] };
    Some(vec![(
        Paths::Prefix(start),
        [("1".into(), format!("{fixed}{{rest}}"))].into(),
    )])
}

/// Strips the suffix that appends the caller's query from `target`. Returns `None` if there is no
/// such suffix.
pub(super) fn without_own_query(target: &str) -> Option<&str> {
    [
        "$(is_args)$(args)",
        "$(is_args)$(query_string)",
        "?$(args)",
        "?$(query_string)",
    ]
    .iter()
    .find_map(|end| target.strip_suffix(end))
}
