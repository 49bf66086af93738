//! Orders the locations of an nginx `server` block by precedence: exact matches, then the longest
//! prefix if it has `^~`, then the first matching regular expression, and finally the longest
//! prefix.

use super::{
    Converter,
    requests::rebased,
    rewrites::plain_paths,
    scope::{Block, Scope},
    syntax::Directive,
    values::{self, Variables},
};
use crate::convert::{
    comment::Comment,
    expression::of_nginx,
    order::RULES_MAX,
    overlap::Common,
    paths::{Paths, encode},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Modifier {
    Exact,
    /// A prefix location with `^~`, which wins over regular expressions.
    BeforeExpressions,
    Expression,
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
    /// The value of each regular expression group, by its number or name, as a template over the
    /// captures of `paths`.
    pub(super) captures: BTreeMap<String, String>,
    pub(super) scope: Scope<'a>,
    pub(super) comments: Vec<Comment>,
    pub(super) closed: Vec<String>,
    /// Whether the route for this nginx location answers 503 and matches more paths than the
    /// location does in nginx. The location's converted settings must then not be written as
    /// comments that a user could enable.
    pub(super) is_too_wide: bool,
}

impl<'a> Location<'a> {
    pub(super) fn of_server(server: &Scope<'a>) -> Self {
        Self {
            directive: None,
            modifier: Modifier::Server,
            paths: Paths::prefix("/"),
            start: None,
            captures: BTreeMap::new(),
            scope: server.clone(),
            comments: Vec::new(),
            closed: Vec::new(),
            is_too_wide: false,
        }
    }

    /// Returns the location's own `proxy_pass` or `grpc_pass`. These directives are not inherited.
    pub(super) fn pass(&self) -> Option<&'a Directive> {
        pass_of(self.scope.own())
    }
}

pub(super) fn pass_of<'a>(block: &Block<'a>) -> Option<&'a Directive> {
    block.one("proxy_pass").or(block.one("grpc_pass"))
}

impl<'a> Converter<'a> {
    pub(super) fn read_locations(&mut self, server: &Scope<'a>) {
        self.named.clear();
        let all = self.ranked(Location::of_server(server), &[]);
        self.locations = all.into_iter().map(Rc::new).collect();
    }

    /// Returns the location that handles the `target` of an internal redirect or a subrequest.
    pub(super) fn location_of(&self, target: &str) -> Option<Rc<Location<'a>>> {
        let path = encode(target.split('?').next().unwrap_or_default());
        self.named
            .get(target)
            .or_else(|| {
                self.locations
                    .iter()
                    .find(|location| location.paths.contains(&path))
            })
            .cloned()
    }

    /// Returns the nginx locations within `outer` in order of precedence, with `outer` last.
    /// `expressions` are the regex locations of enclosing blocks, which nginx tries after those in
    /// `outer`.
    fn ranked(&mut self, outer: Location<'a>, expressions: &[Location<'a>]) -> Vec<Location<'a>> {
        let mut own: Vec<Location<'a>> = Vec::new();
        for directive in outer.scope.own().all("location") {
            own.extend(self.location(directive, &outer));
        }

        let (own_expressions, mut own): (Vec<_>, Vec<_>) = own
            .into_iter()
            .partition(|it| it.modifier == Modifier::Expression);
        let mut all_expressions: Vec<Location<'a>> = Vec::new();
        for location in own_expressions {
            all_expressions.extend(self.ranked(location, &[]));
        }
        all_expressions.extend(expressions.iter().cloned());

        let mut written: BTreeSet<String> =
            own.iter().map(|it| it.paths.start().to_string()).collect();
        let mut ranked = Vec::new();
        for location in own.iter().filter(|it| it.pass().is_some()) {
            let is_within = |bare: &&str| !bare.is_empty() && bare.starts_with(outer.paths.start());
            if let Some(bare) = location
                .paths
                .start()
                .strip_suffix('/')
                .filter(is_within)
                .filter(|bare| written.insert(bare.to_string()))
            {
                let paths = Paths::Exact(bare.into());
                ranked.push(Location {
                    modifier: Modifier::AddsSlash,
                    paths,
                    comments: Vec::new(),
                    ..location.clone()
                });
            }
        }

        ranked.extend(own.extract_if(.., |it| it.modifier == Modifier::Exact));

        // Expressions can stand once before most prefixes. They are repeated for those within a
        // prefix that comes before them.
        let is_strong = |it: &Location<'a>| {
            it.modifier == Modifier::BeforeExpressions || it.scope.own().one("location").is_some()
        };

        let strong: Vec<String> = own
            .iter()
            .filter(|it| is_strong(it))
            .map(|it| it.paths.start().into())
            .collect();
        own.sort_by_key(|it| Reverse(it.paths.start().len()));

        for location in own
            .extract_if(.., |it| {
                strong
                    .iter()
                    .any(|start| it.paths.start().starts_with(start))
            })
            .collect::<Vec<_>>()
        {
            let tried = if location.modifier == Modifier::BeforeExpressions {
                expressions
            } else {
                &all_expressions
            };

            if ranked.len() <= RULES_MAX {
                ranked.extend(self.ranked(location, tried));
            }
        }

        ranked.extend(
            all_expressions
                .into_iter()
                .filter_map(|expression| self.within(expression, &outer.paths)),
        );
        ranked.extend(own);
        ranked.push(outer);
        ranked
    }

    /// Narrows a location to those of its paths that are in `outer`. Returns `None` if there are
    /// none.
    fn within(&mut self, mut location: Location<'a>, outer: &Paths) -> Option<Location<'a>> {
        let paths = match outer.common(&location.paths) {
            Common::None => return None,
            Common::Some(paths) => paths,
            Common::Unknown => {
                let why = "one `path_regex` cannot express this within the other location, \
                           so all that it might match is closed";
                self.ledger.close_always(&location.directive?.origin, why);
                location.closed.extend(self.ledger.take_reasons());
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
    /// lists strings, and none if no path reaches it.
    fn location(&mut self, directive: &'a Directive, outer: &Location<'a>) -> Vec<Location<'a>> {
        let origin = &directive.origin;
        let joined = directive.args.concat();
        let mark = ["=", "^~", "~*", "~"]
            .into_iter()
            .find(|mark| joined.starts_with(mark))
            .unwrap_or_default();
        let text = &joined[mark.len()..];

        let scope = outer
            .scope
            .enter(Block::read(&directive.block, 'l', &mut self.ledger));
        let one = |paths| vec![(paths, BTreeMap::new())];
        let (modifier, all) = match mark {
            _ if Variables::default().resolve(text).contains("${") || text.is_empty() => {
                self.ledger.close_always(
                    origin,
                    "its path is not known, and so neither is its rank; fill in the variable first",
                );
                (Modifier::Exact, one(outer.paths.clone()))
            }
            "~" | "~*" => {
                let expression = of_nginx(text, mark == "~*");
                if !expression.is_exact {
                    self.ledger.close_always(
                        origin,
                        "`path_regex` cannot express this, so all that it might match is closed",
                    );
                }

                let plain = if mark == "~" {
                    plain_paths(text, reads_groups(&directive.block, text))
                } else {
                    None
                };

                let groups = expression
                    .captures
                    .iter()
                    .map(|(name, group)| (name.clone(), format!("{{{group}}}")))
                    .collect();
                (
                    Modifier::Expression,
                    plain.unwrap_or_else(|| vec![(expression.paths, groups)]),
                )
            }
            "=" => (Modifier::Exact, one(Paths::Exact(encode(text)))),
            "^~" => (
                Modifier::BeforeExpressions,
                one(Paths::prefix(&encode(text))),
            ),
            _ => (Modifier::Prefix, one(Paths::prefix(&encode(text)))),
        };

        self.ledger.converted(origin);
        let closed = self.ledger.take_reasons();
        let location = Location {
            directive: Some(directive),
            modifier,
            start: (modifier != Modifier::Expression && text.starts_with('/'))
                .then(|| encode(text)),
            scope,
            comments: self.ledger.take_comments(),
            is_too_wide: !closed.is_empty() || outer.is_too_wide,
            closed: [closed, outer.closed.clone()].concat(),
            ..outer.clone()
        };

        if text.starts_with('@') {
            self.named.insert(directive.arg(0), Rc::new(location));
            return Vec::new();
        }

        let all = all
            .into_iter()
            .filter(|(paths, _)| paths.start().starts_with('/'));
        let with_paths = |(paths, groups): (Paths, BTreeMap<String, String>)| {
            let mut own = self.within(
                Location {
                    paths,
                    captures: groups,
                    ..location.clone()
                },
                &outer.paths,
            )?;

            for (name, value) in outer
                .captures
                .iter()
                .filter(|(name, _)| !text.contains('(') || name.parse::<u8>().is_err())
            {
                own.captures
                    .entry(name.clone())
                    .or_insert_with(|| rebased(value, &outer.paths, &own.paths));
            }

            Some(own)
        };

        all.filter_map(with_paths).collect()
    }
}

/// Whether any of the nginx `directives`, or one nested in them, refers to a capture group of the
/// regular expression `pattern`. In a `rewrite`, `$1` and the like refer to its own pattern
/// instead.
fn reads_groups(directives: &[Directive], pattern: &str) -> bool {
    directives.iter().any(|it| {
        let has_own = it.name() == "rewrite" && !pattern.contains('<');
        !has_own && it.args.iter().any(|arg| values::reads_group(arg, pattern))
            || reads_groups(&it.block, pattern)
    })
}
