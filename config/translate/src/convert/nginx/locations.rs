//! Orders the locations of an nginx `server` block by precedence: exact matches, then the longest
//! prefix if it has `^~`, then the first matching regular expression, then the first predicate
//! (`location $variable`), and finally the longest prefix.
//!
//! A location that cannot be converted is closed: its routes answer 503.

use super::{
    Converter,
    directives::BlockKind,
    requests::rebased,
    rewrites::plain_paths,
    scope::{Block, Scope},
    syntax::Directive,
    values::{self, Variables},
};
use crate::convert::{
    comment::Comment,
    expression::from_nginx,
    order::RULES_MAX,
    overlap::Common,
    paths::{Paths, encode},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

type Captures = BTreeMap<String, String>;

/// How a location matches paths, which decides its precedence.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Modifier {
    Exact,
    /// A prefix location with `^~`, which wins over regular expressions.
    BeforeExpressions,
    Expression,
    /// `location $variable`, which takes the requests for which the variable is set.
    Predicate,
    Prefix,
    /// The redirect that nginx makes from `/a` to a location `/a/` that has `proxy_pass`.
    AddsSlash,
    /// A pseudo-location with the `server` block's own directives, for requests that match no
    /// location.
    Server,
}

#[derive(Clone)]
pub(super) struct Location<'a> {
    /// The `location` directive. `None` for the server itself.
    pub(super) directive: Option<&'a Directive>,
    pub(super) modifier: Modifier,
    pub(super) paths: Paths,
    /// The path of a location without a regular expression. `proxy_pass` and `alias` replace this
    /// prefix.
    pub(super) start: Option<String>,
    /// The value of each regular expression group, by its number or name. The values use the
    /// placeholders of `paths`: for `^/api/(.*)`, the group `1` is `{rest}`.
    pub(super) captures: Captures,
    pub(super) scope: Scope<'a>,
    pub(super) comments: Vec<Comment>,
    /// The reasons why this location, or one around it, is closed.
    pub(super) closing_reasons: Vec<String>,
    /// Whether `paths` has more paths than the location matches in nginx, because the exact set
    /// cannot be expressed. The route is then closed. It does not get the location's settings, not
    /// even as comments, since a user who enabled them would apply them to too many paths.
    pub(super) is_too_wide: bool,
}

impl<'a> Location<'a> {
    pub(super) fn for_server(server: &Scope<'a>) -> Self {
        Self {
            directive: None,
            modifier: Modifier::Server,
            paths: Paths::prefix("/"),
            start: None,
            captures: BTreeMap::new(),
            scope: server.clone(),
            comments: Vec::new(),
            closing_reasons: Vec::new(),
            is_too_wide: false,
        }
    }

    /// Returns the location's own `proxy_pass` or `grpc_pass`. These directives are not inherited.
    pub(super) fn pass(&self) -> Option<&'a Directive> {
        pass_of(self.scope.own_block())
    }

    /// Adds the groups of the enclosing location `outer`. Its numbered ones are left out if this
    /// location `has_own_groups`, which replace them.
    fn inherit_captures(&mut self, outer: &Self, has_own_groups: bool) {
        for (name, value) in &outer.captures {
            let is_replaced = has_own_groups && name.parse::<u8>().is_ok();
            if !is_replaced && !self.captures.contains_key(name) {
                let value = rebased(value, &outer.paths, &self.paths);
                self.captures.insert(name.clone(), value);
            }
        }
    }
}

/// What the arguments of a `location` directive match.
struct PathMatch {
    modifier: Modifier,
    /// The sets of paths, each with the values of its groups. `^/(a|b)/` has two.
    alternatives: Vec<(Paths, Captures)>,
}

impl PathMatch {
    fn plain(modifier: Modifier, paths: Paths) -> Self {
        Self {
            modifier,
            alternatives: vec![(paths, Captures::new())],
        }
    }
}

pub(super) fn pass_of<'a>(block: &Block<'a>) -> Option<&'a Directive> {
    block.one("proxy_pass").or(block.one("grpc_pass"))
}

impl<'a> Converter<'a> {
    /// Makes the locations of `server` the current ones.
    pub(super) fn read_locations(&mut self, server: &Scope<'a>) {
        self.named.clear();
        let all = self.rank_locations(Location::for_server(server), &[]);
        self.locations = all.into_iter().map(Rc::new).collect();
    }

    /// Returns the location that handles the `target` of an internal redirect or a subrequest.
    pub(super) fn location_of(&self, target: &str) -> Option<Rc<Location<'a>>> {
        if let Some(named) = self.named.get(target) {
            return Some(Rc::clone(named));
        }

        let path = encode(target.split('?').next().unwrap_or_default());
        self.locations
            .iter()
            .find(|location| location.paths.contains(&path))
            .cloned()
    }

    /// Returns the nginx locations within `outer` in order of precedence, with `outer` last.
    /// `outer_expressions` are the regex locations of enclosing blocks, which nginx tries after
    /// those in `outer`.
    ///
    /// The order is: redirects that add a slash, exact locations, prefixes with `^~` or nested
    /// locations, regular expressions, the other prefixes, and `outer`.
    fn rank_locations(
        &mut self,
        outer: Location<'a>,
        outer_expressions: &[Location<'a>],
    ) -> Vec<Location<'a>> {
        let mut children = Vec::new();
        for directive in outer.scope.own_block().all("location") {
            children.extend(self.read_location(directive, &outer));
        }

        // Predicates are tried like expressions, after all of them.
        children.sort_by_key(|location| location.modifier == Modifier::Predicate);
        let (own_expressions, literal): (Vec<_>, Vec<_>) =
            children.into_iter().partition(|location| {
                matches!(
                    location.modifier,
                    Modifier::Expression | Modifier::Predicate
                )
            });

        let mut expressions = Vec::new();
        for location in own_expressions {
            expressions.extend(self.rank_locations(location, &[]));
        }
        expressions.extend(outer_expressions.iter().cloned());

        let mut ranked = slash_redirects(&literal, &outer);
        let (exact, mut prefixes): (Vec<_>, Vec<_>) = literal
            .into_iter()
            .partition(|location| location.modifier == Modifier::Exact);
        ranked.extend(exact);

        // nginx finds the longest prefix, and then tries the regular expressions. For most
        // prefixes, it is enough to list the expressions once, before them. A prefix with `^~` or
        // with nested locations has to come earlier, so the expressions that still apply within it
        // are repeated there.
        prefixes.sort_by_key(|prefix| Reverse(prefix.paths.start().len()));
        for location in take_before_expressions(&mut prefixes) {
            // `^~` turns off the expressions of its own block, but not those of enclosing ones.
            let expressions_within = if location.modifier == Modifier::BeforeExpressions {
                outer_expressions
            } else {
                &expressions
            };

            if ranked.len() <= RULES_MAX {
                ranked.extend(self.rank_locations(location, expressions_within));
            }
        }

        for expression in expressions {
            ranked.extend(self.narrow_location(expression, &outer.paths));
        }
        ranked.extend(prefixes);
        ranked.push(outer);

        ranked
    }

    /// Narrows a location to those of its paths that are in `outer`. Returns `None` if there are
    /// none.
    fn narrow_location(
        &mut self,
        mut location: Location<'a>,
        outer: &Paths,
    ) -> Option<Location<'a>> {
        let paths = match outer.common(&location.paths) {
            Common::None => return None,
            Common::Some(paths) => paths,
            Common::Unknown => {
                let why = "cannot convert this nested location to a single `path_regex`, so all \
                           requests that it might match are rejected with 503";
                self.ledger.close_always(&location.directive?.origin, why);
                location.closing_reasons.extend(self.ledger.take_reasons());
                location.is_too_wide = true;
                outer.clone()
            }
        };

        for value in location.captures.values_mut() {
            *value = rebased(value, &location.paths, &paths);
        }

        Some(Location { paths, ..location })
    }

    /// Converts a `location` directive. Returns several locations for a regular expression that
    /// lists strings, such as `^/(a|b)/`. Returns none if no path reaches it, or if it is a named
    /// location, which is stored in `self.named` instead.
    fn read_location(
        &mut self,
        directive: &'a Directive,
        outer: &Location<'a>,
    ) -> Vec<Location<'a>> {
        // The operator may stand alone or touch the path: `= /a` and `=/a` are the same.
        let joined = directive.args.concat();
        let operator = ["=", "^~", "~*", "~"]
            .into_iter()
            .find(|operator| joined.starts_with(operator))
            .unwrap_or_default();
        let pattern = &joined[operator.len()..];

        let block = Block::read(&directive.block, BlockKind::Location, &mut self.ledger);
        let scope = outer.scope.enter(block);
        let PathMatch {
            modifier,
            alternatives,
        } = self.path_match(directive, operator, pattern, outer);
        self.ledger.converted(&directive.origin);

        // The reasons that `path_match` has recorded: it has had to widen the paths.
        let reasons = self.ledger.take_reasons();
        let has_start = modifier != Modifier::Expression && pattern.starts_with('/');
        let location = Location {
            directive: Some(directive),
            modifier,
            start: has_start.then(|| encode(pattern)),
            scope,
            comments: self.ledger.take_comments(),
            is_too_wide: !reasons.is_empty() || outer.is_too_wide,
            closing_reasons: [reasons, outer.closing_reasons.clone()].concat(),
            ..outer.clone()
        };

        if pattern.starts_with('@') {
            self.named.insert(directive.arg(0), Rc::new(location));
            return Vec::new();
        }

        let has_own_groups = pattern.contains('(');
        let mut locations = Vec::new();
        for (paths, captures) in alternatives {
            if !paths.start().starts_with('/') {
                let what = "no request reaches this location, because its path has no leading `/`";
                self.ledger.lost(&directive.origin, what);
                continue;
            }

            let alternative = Location {
                paths,
                captures,
                ..location.clone()
            };
            if let Some(mut nested) = self.narrow_location(alternative, &outer.paths) {
                nested.inherit_captures(outer, has_own_groups);
                locations.push(nested);
            }
        }

        locations
    }

    /// Returns what `location OPERATOR PATTERN` matches. If that is not known, the location is
    /// closed, and takes all paths of `outer` with the highest precedence.
    fn path_match(
        &mut self,
        directive: &Directive,
        operator: &str,
        pattern: &str,
        outer: &Location<'a>,
    ) -> PathMatch {
        // `${NAME}` is an environment variable, whose value is not known during conversion.
        if pattern.is_empty() || Variables::default().resolve(pattern).contains("${") {
            self.ledger.close_always(
                &directive.origin,
                "the location's path is empty or contains an environment variable; use a literal \
                 path and convert again",
            );
            return PathMatch::plain(Modifier::Exact, outer.paths.clone());
        }

        // Only a later nginx can give a meaning to other signs at the start. The last three begin
        // an expression whose `~` was forgotten, which matches nothing.
        let is_path = pattern.starts_with(|c: char| c.is_alphanumeric() || r"/@.^\*".contains(c));
        let has_modifier = directive.args.len() > 1;
        if operator.is_empty() && (!is_path || has_modifier) {
            let (modifier, why) = if pattern.starts_with('$') {
                let why = "no route can match on this variable; write the location as `if` in the \
                           locations whose requests it takes, and convert again";
                (Modifier::Predicate, why)
            } else {
                (
                    Modifier::Exact,
                    "unknown kind of location that may take any request",
                )
            };

            self.ledger.close_always(&directive.origin, why);
            return PathMatch::plain(modifier, outer.paths.clone());
        }

        match operator {
            "~" | "~*" => PathMatch {
                modifier: Modifier::Expression,
                alternatives: self.paths_of_regex_location(directive, pattern, operator == "~*"),
            },
            "=" => PathMatch::plain(Modifier::Exact, Paths::Exact(encode(pattern))),
            "^~" => PathMatch::plain(Modifier::BeforeExpressions, Paths::prefix(&encode(pattern))),
            _ => PathMatch::plain(Modifier::Prefix, Paths::prefix(&encode(pattern))),
        }
    }

    /// Returns the sets of paths that the `pattern` of a `location` matches, each with its groups.
    fn paths_of_regex_location(
        &mut self,
        directive: &Directive,
        pattern: &str,
        ignores_case: bool,
    ) -> Vec<(Paths, Captures)> {
        let expression = from_nginx(pattern, ignores_case);
        if !expression.is_exact {
            self.ledger.close_always(
                &directive.origin,
                "cannot convert this regular expression to `path_regex`, so all requests that it \
                 might match are rejected with 503",
            );
        }

        if !ignores_case
            && let Some(plain) = plain_paths(pattern, reads_groups(&directive.block, pattern))
        {
            return plain;
        }

        let captures = expression
            .captures
            .iter()
            .map(|(name, group)| (name.clone(), format!("{{{group}}}")))
            .collect();
        vec![(expression.paths, captures)]
    }
}

/// Returns a redirect from `/a` for each location `/a/` among `siblings` that forwards requests,
/// unless `/a` has a location of its own or is outside of `outer`.
fn slash_redirects<'a>(siblings: &[Location<'a>], outer: &Location<'a>) -> Vec<Location<'a>> {
    let mut taken: BTreeSet<&str> = siblings
        .iter()
        .map(|location| location.paths.start())
        .collect();

    let mut redirects = Vec::new();
    for location in siblings.iter().filter(|location| location.pass().is_some()) {
        let Some(bare) = location.paths.start().strip_suffix('/') else {
            continue;
        };

        let is_within_outer = !bare.is_empty() && bare.starts_with(outer.paths.start());
        if is_within_outer && taken.insert(bare) {
            redirects.push(Location {
                modifier: Modifier::AddsSlash,
                paths: Paths::Exact(bare.into()),
                comments: Vec::new(),
                ..location.clone()
            });
        }
    }

    redirects
}

/// Takes out of `prefixes` those that have to come before the regex locations of their block: each
/// that has `^~` or nested locations, and all that begin with such a prefix.
fn take_before_expressions<'a>(prefixes: &mut Vec<Location<'a>>) -> Vec<Location<'a>> {
    let mut starts = Vec::new();
    for location in prefixes.iter() {
        let has_nested = location.scope.own_block().one("location").is_some();
        if location.modifier == Modifier::BeforeExpressions || has_nested {
            starts.push(location.paths.start().to_string());
        }
    }

    prefixes
        .extract_if(.., |location| {
            let path = location.paths.start();
            starts.iter().any(|start| path.starts_with(start))
        })
        .collect()
}

/// Whether any of the nginx `directives`, or one nested in them, refers to a capture group of the
/// regular expression `pattern`. In a `rewrite`, `$1` and the like refer to its own pattern
/// instead.
fn reads_groups(directives: &[Directive], pattern: &str) -> bool {
    directives.iter().any(|directive| {
        let has_named_groups = pattern.contains('<');
        let has_own_groups = directive.name() == "rewrite" && !has_named_groups;
        let reads = !has_own_groups
            && directive
                .args
                .iter()
                .any(|arg| values::reads_group(arg, pattern));
        reads || reads_groups(&directive.block, pattern)
    })
}
