//! Finds which paths of a location a `rewrite` changes, and into what.

use super::{Converter, locations::narrowed, steps::Way, syntax::Directive};
use crate::convert::{
    expression::of_nginx,
    paths::{Paths, with_slash},
    toml_text::Keys,
};
use regex::Regex;
use serde_json::{Map, json};
use std::{collections::BTreeMap, sync::LazyLock};

pub(super) struct Rewritten {
    pub(super) paths: Paths,
    /// `None` if it cannot be converted, so that these paths are closed.
    pub(super) target: Option<String>,
    /// Whether these are all paths of the location.
    pub(super) is_for_all: bool,
}

/// `^/api/(.*)$`, `^/api(/.*)$` and `^/api/?(.*)$`.
static START_AND_REST: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^\^?((?:[\w/-]|\\[./-])*?)(/\?)?\((/?)\.\*\)\$?$").expect("it is valid"));

pub(super) fn is_redirect(rewrite: &Directive) -> bool {
    ["permanent", "redirect"].contains(&rewrite.arg(2))
        || ["http://", "https://", "$scheme"].iter().any(|it| rewrite.arg(1).starts_with(it))
}

impl<'a> Converter<'a> {
    /// `None` if it changes none, or is ignored.
    pub(super) fn rewritten(&mut self, way: &Way<'a, '_>, rewrite: &Directive) -> Option<Rewritten> {
        let pattern = rewrite.arg(0);
        let own = &way.paths;
        let expression = of_nginx(pattern, false);
        if !own.may_overlap(&expression.paths) || matches!(own, Paths::Exact(path) if !expression.paths.contains(path)) {
            return None;
        }
        let target = |values: BTreeMap<String, String>| {
            let resolved = way.location.variables.resolve(rewrite.arg(1));
            let named = way.location.variables.captures.iter().filter(|(name, _)| name.parse::<u8>().is_err());
            let named = named.map(|(name, capture)| (name.clone(), format!("{{{capture}}}"))).filter(|_| expression.captures.is_empty());
            Some(values.into_iter().chain(named).fold(resolved, |text, (name, value)| text.replace(&format!("$({name})"), &value)))
        };
        let groups = || expression.captures.iter().map(|(name, capture)| (name.clone(), format!("{{{capture}}}"))).collect();
        let for_all = |target| Some(Rewritten { paths: own.clone(), target, is_for_all: true });
        let for_some = |paths| Some(Rewritten { paths, target: target(groups()), is_for_all: false });
        let is_understood = expression.is_exact && (is_redirect(rewrite) || rewrite.arg(2) == "break" && way.location.directive.is_some());

        if is_understood {
            self.ledger.converted(&rewrite.origin);
            if let Paths::Exact(path) = own {
                let found = Regex::new(&format!("^(?:{})$", expression.paths.regex())).ok()?.captures(path)?;
                let value = |capture: &str| found.name(capture).map_or("", |it| it.as_str()).to_string();
                return for_all(target(expression.captures.iter().map(|(name, capture)| (name.clone(), value(capture))).collect()));
            }
            if *own == expression.paths || ["^", "^/", ".*", "^.*", "^.*$"].contains(&pattern) {
                return for_all(target(groups()));
            }
            if let Some(fixed) = fixed_start_of_group(pattern, own.start(), rewrite.arg(1)) {
                return for_all(target([("1".into(), format!("{fixed}{{rest}}"))].into()));
            }
            if let Some(paths) = narrowed(own, &expression) {
                return for_some(paths);
            }
            if let Some(paths) = narrowed(own, &of_nginx(&format!("^{pattern}"), false)).filter(|_| pattern.starts_with('/')) {
                self.ledger.differs(&rewrite.origin, "it is applied only at the start of the path");
                return for_some(paths);
            }
        }
        let why = if is_understood || !expression.is_exact {
            "one `path_regex` cannot say which paths of the location it changes"
        } else {
            "shoal does not match a changed path again; give these paths a route with `request.path`"
        };
        self.ledger.close(&rewrite.origin, why);
        if self.ledger.reasons.is_empty() {
            return None;
        }
        narrowed(own, &expression).map_or_else(|| for_all(None), |paths| Some(Rewritten { paths, target: None, is_for_all: false }))
    }

    /// The keys that send `target` in place of the path. It has captures as placeholders, and may have a query.
    pub(super) fn target_keys(&mut self, way: &Way<'a, '_>, directive: &Directive, target: &str, keeps_query: bool) -> Option<Keys> {
        let paths = &way.paths;
        let variables = &way.location.variables;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut keys = match path.strip_suffix("{rest}").filter(|new| !new.contains(['{', '$'])) {
            Some(new) => paths.replace_start(new)?,
            None if path == "$(uri)" => Keys::new(),
            None if path.contains("{rest}") && matches!(paths, Paths::Regex { .. }) => return None,
            None => vec![("request.path", with_slash(&variables.with_captures(path)?).into())],
        };
        if let Some((_, group)) = path.rsplit_once("/{g").filter(|(before, _)| !before.is_empty() && path.ends_with('}'))
            && !paths.regex().contains(&format!("/(?<g{}>", group.trim_end_matches('}')))
        {
            self.ledger.differs(&directive.origin, "if the last group is empty, the slash before it is left out");
        }
        let mut parameters = Map::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty() && !["$(args)", "$(query_string)"].contains(pair)) {
            let (name, value) = pair.split_once('=').filter(|(name, value)| !name.contains(['$', '{']) && !value.contains("{rest}"))?;
            let value = variables.placeholders(&crate::percent::decode_strictly(value)?).ok()?;
            parameters.insert(name.into(), self.ledger.value(&directive.origin, name, &value));
        }
        if !keeps_query && !query.contains("$(args)") && !query.contains("$(query_string)") {
            keys.push(("request.query.keep", json!([])));
        }
        keys.extend((!parameters.is_empty()).then(|| ("request.query.set", parameters.into())));
        Some(keys)
    }

    pub(super) fn after_rewrite(&mut self, way: &Way<'a, '_>, rewrite: &Directive) -> Keys {
        let Some(target) = &way.target else { return Keys::new() };
        if !is_redirect(rewrite) {
            if target.trim_end_matches('?').contains('?') {
                self.ledger.differs(&rewrite.origin, "its parameters come last, and replace the caller's of the same name");
            }
            return self.content(way);
        }
        // The caller's query is added, unless the replacement ends with `?`.
        let target = match target.strip_suffix('?') {
            Some(target) => target.into(),
            None if target.contains('?') => {
                self.ledger.differs(&rewrite.origin, "the caller's query is not added to this one");
                target.clone()
            }
            None if target.ends_with("$(request_uri)") => target.clone(),
            None => format!("{target}$(is_args)$(args)"),
        };
        self.redirect(way, rewrite, &target, if rewrite.arg(2) == "permanent" { 301 } else { 302 })
    }
}

/// If `pattern` matches all paths that begin with `start`, and its group has the rest of them: what the group has of `start`.
fn fixed_start_of_group<'s>(pattern: &str, start: &'s str, replacement: &str) -> Option<&'s str> {
    let found = START_AND_REST.captures(pattern)?;
    let fixed = start.strip_prefix(&found[1].replace('\\', "")).filter(|fixed| fixed.starts_with(&found[3]))?;
    match found.get(2) {
        // A second slash is merged with that of the replacement.
        Some(_) if fixed.is_empty() => replacement.contains("/$1").then_some(fixed),
        Some(_) => Some(fixed.strip_prefix('/').unwrap_or(fixed)),
        None => Some(fixed),
    }
}

/// Splits what says that the caller's query follows from the end of a target.
pub(super) fn without_own_query(target: &str) -> Option<&str> {
    ["$(is_args)$(args)", "$(is_args)$(query_string)", "?$(args)", "?$(query_string)"].iter().find_map(|end| target.strip_suffix(end))
}
