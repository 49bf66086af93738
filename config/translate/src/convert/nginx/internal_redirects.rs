//! Finds the nginx location that handles a request: by its original path, by a path that `rewrite`
//! has changed, or by name (`@name`).

use super::{
    Converter,
    locations::{Location, Modifier},
    requests::{RequestSet, rebased},
    syntax::Directive,
};
use crate::convert::{
    order::Rule,
    overlap::Common,
    paths::{Paths, escape, is_plain},
    toml_text::Keys,
};
use serde_json::json;
use std::rc::Rc;

/// The maximum number of internal redirects that are followed. Each can multiply the rules. nginx
/// answers 500 after ten.
const REDIRECTS_MAX: u8 = 4;

impl<'a> Converter<'a> {
    pub(super) fn search_location(&mut self, requests: &RequestSet<'a>, rules: &mut Vec<Rule>) {
        let mut requests = requests.clone();
        requests.redirects += u8::from(requests.target.is_some());
        if requests.location.modifier != Modifier::Server {
            self.leave_location(&mut requests);
        }

        let paths = if requests.redirects <= REDIRECTS_MAX {
            requests.current_paths()
        } else {
            None
        };

        let Some(paths) = paths else {
            return self.close_requests(
                &requests,
                "its `rewrite` leads in a circle, or to a path that depends on more than the \
                 caller's path",
                rules,
            );
        };

        for location in self.locations.clone() {
            let common = paths.common(&location.paths);
            let is_for_all = !matches!(common, Common::None) && paths.is_within(&location.paths);
            let part = match common {
                Common::None => continue,
                Common::Some(common) if requests.target.is_none() => {
                    Some(requests.narrowed(common))
                }
                _ if is_for_all => Some(requests.clone()),
                Common::Some(common) => {
                    before_rewrite(&requests, &paths, &common).map(|paths| requests.narrowed(paths))
                }
                Common::Unknown => None,
            };

            let Some(part) = part else {
                let place = location.directive.map_or("", |it| &it.origin.place);
                return self.close_requests(
                    &requests,
                    &format!(
                        "no route can tell which of its requests go on to the location at {place}"
                    ),
                    rules,
                );
            };

            self.enter_location(&part, &location, rules);
            if is_for_all {
                return;
            }
        }
    }

    fn close_requests(&mut self, requests: &RequestSet<'a>, why: &str, rules: &mut Vec<Rule>) {
        let own = requests.location.scope.own();
        match own
            .one("rewrite")
            .or(own.one("if"))
            .or(requests.location.directive)
        {
            Some(directive) => self.ledger.close_always(&directive.origin, why),
            None => self.ledger.reasons.push(why.into()),
        }

        self.add_rule(requests, Keys::new(), rules);
    }

    /// Records in `requests` what still applies after an internal redirect leaves an nginx
    /// location: the reasons why its routes must answer 503, its body size limit and its conversion
    /// notes.
    fn leave_location(&mut self, requests: &mut RequestSet<'a>) {
        requests.closed.extend(
            requests
                .scope
                .blocks()
                .flat_map(|block| block.closed.clone())
                .collect::<Vec<_>>(),
        );
        requests.earlier_size = Some(self.body_size(requests));
        self.take_notes(requests);
    }

    pub(super) fn enter_location(
        &mut self,
        requests: &RequestSet<'a>,
        location: &Rc<Location<'a>>,
        rules: &mut Vec<Rule>,
    ) {
        let mut deferred = requests.deferred.clone();
        let needed = if deferred.is_empty() {
            Vec::new()
        } else {
            self.take_needed(&mut deferred, location)
        };

        if !needed.is_empty() {
            return self.follow_by_method(
                &RequestSet {
                    deferred,
                    entering: Some(location.clone()),
                    ..requests.clone()
                },
                &needed,
                rules,
            );
        }

        let mut inner = requests.in_location(location);
        if requests.target.is_none() {
            inner.entry = Rc::clone(location);
        }

        if !location.captures.is_empty() {
            // After a rewrite, the groups are known only for a fixed path.
            let paths = requests
                .current_paths()
                .filter(|paths| requests.target.is_none() || matches!(paths, Paths::Exact(_)));
            let group = |(name, value): (&String, &String)| {
                Some((
                    name.clone(),
                    rebased(value, &location.paths, paths.as_ref()?),
                ))
            };

            inner
                .variables
                .set_groups(location.captures.iter().filter_map(group).collect());
        }

        let keys = match (location.modifier, location.scope.one("internal")) {
            (_, Some(internal)) if requests.redirects == 0 => {
                if !leads_to(&self.http.own().in_order, &location.paths) {
                    self.ledger.lost(
                        &internal.origin,
                        "shoal does not follow `X-Accel-Redirect`, so nothing leads to this \
                         location",
                    );
                }

                self.status(&inner, 404)
            }
            (Modifier::AddsSlash, _) if requests.target.is_some() => {
                vec![(
                    "redirect",
                    json!({ "path": requests.path() + "/", "status": 301 }),
                )]
            }
            (Modifier::AddsSlash, _) => {
                vec![("redirect", json!({ "path": "/{rest}/", "status": 301 }))]
            }
            _ => return self.run(&inner, rules),
        };

        self.add_rule(&inner, keys, rules);
    }

    /// Continues the conversion in the named nginx location (`@name`) to which the directive `by`
    /// sends the requests. `guards` are the access restrictions of the location that they leave,
    /// which still apply.
    pub(super) fn enter_named(
        &mut self,
        requests: &RequestSet<'a>,
        by: &Directive,
        named: &Rc<Location<'a>>,
        guards: Keys,
        rules: &mut Vec<Rule>,
    ) {
        self.ledger.converted(&by.origin);
        let mut requests = RequestSet {
            redirects: requests.redirects + 1,
            earlier_guards: guards,
            ..requests.clone()
        };
        if requests.redirects > REDIRECTS_MAX {
            return self.close_requests(&requests, "it leads in a circle", rules);
        }

        if !requests.earlier_guards.is_empty() {
            self.note_headers_of_refusals(&requests, &requests.in_location(named));
        }

        self.leave_location(&mut requests);
        self.run(&requests.in_location(named), rules);
    }
}

/// Whether any of `directives`, or one nested in them, sends requests internally to one of `paths`.
fn leads_to(directives: &[&Directive], paths: &Paths) -> bool {
    directives.iter().any(|it| {
        let is_redirect = [
            "auth_request",
            "error_page",
            "try_files",
            "rewrite",
            "mirror",
        ]
        .contains(&it.name());

        let names = |arg: &String| paths.contains(arg.split('?').next().unwrap_or_default());
        is_redirect && it.args.iter().any(names) || leads_to(&Vec::from_iter(&it.block), paths)
    })
}

/// Reverses an nginx `rewrite` that replaces the path prefix of `requests` with that of `changed`.
/// Returns the original request paths that it turns into `common`, a subset of the rewritten paths.
fn before_rewrite(requests: &RequestSet<'_>, changed: &Paths, common: &Paths) -> Option<Paths> {
    let (Paths::Prefix(old), Paths::Prefix(new)) = (&requests.paths, changed) else {
        return None;
    };

    let start = format!("{old}{}", common.start().strip_prefix(new)?);
    let Paths::Regex { regex, .. } = common else {
        return Some(if matches!(common, Paths::Exact(_)) {
            Paths::Exact(start)
        } else {
            Paths::Prefix(start)
        });
    };

    // An expression that searches for something with a dot finds it in the rest, which is the same
    // in both paths.
    let searched = regex
        .trim_start_matches("(?i)")
        .strip_prefix(".*")
        .map(|it| it.trim_start_matches('?'))
        .filter(|it| !it.contains("^/"));

    let are_directories = old.ends_with('/') && new.ends_with('/');
    let is_in_rest = searched
        .is_some_and(|it| it.starts_with("\\.") || are_directories && it.starts_with("/\\."))
        && !format!("{old}{new}").contains('.');
    let regex = match regex
        .strip_prefix(&escape(new))
        .filter(|rest| !rest.starts_with(['*', '+', '?', '{']))
    {
        Some(rest) => format!("{}{rest}", escape(old)),
        None if is_in_rest => regex.clone(),
        None => return None,
    };

    is_plain(&start).then_some(Paths::Regex { start, regex })
}
