//! Ranks the locations of a server: exact ones, the longest prefix if it has `^~`, the first expression that fits, the longest prefix.

use super::{
    Converter,
    scope::{Block, Scope},
    syntax::Directive,
    values::Variables,
};
use crate::{
    ColdSort as _,
    convert::{
        expression::{PathExpression, of_nginx},
        paths::{ANY_REST, Paths, encode, is_plain, not_beginning_with},
    },
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Modifier {
    Exact,
    /// `^~`
    BeforeExpressions,
    Expression,
    Prefix,
    /// nginx redirects `/a` to a location `/a/` that has `proxy_pass`.
    AddsSlash,
    /// The server's own directives, for requests without a location.
    Server,
}

#[derive(Clone)]
pub(super) struct Location<'a> {
    /// `None` for the server itself.
    pub(super) directive: Option<&'a Directive>,
    pub(super) modifier: Modifier,
    pub(super) paths: Paths,
    pub(super) variables: Variables,
    pub(super) scope: Scope<'a>,
    pub(super) comments: Vec<String>,
    pub(super) closed: Vec<String>,
}

impl<'a> Location<'a> {
    pub(super) fn of_server(server: &Scope<'a>) -> Self {
        let variables = Variables::of(server, &BTreeMap::new());
        let modifier = Modifier::Server;
        let paths = Paths::prefix("/");
        let scope = server.clone();
        Self { directive: None, modifier, paths, variables, scope, comments: Vec::new(), closed: Vec::new() }
    }

    /// It is not inherited.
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
        let mut all = self.ranked(server, None);
        if !all
            .iter()
            .any(|location| location.paths.start() == "/" && matches!(location.modifier, Modifier::Prefix | Modifier::BeforeExpressions))
        {
            all.push(Location::of_server(server));
        }
        self.locations = all.into_iter().map(Rc::new).collect();
    }

    /// The location of an internal redirect or a subrequest.
    pub(super) fn location_of(&self, target: &str) -> Option<Rc<Location<'a>>> {
        let path = encode(target.split('?').next().unwrap_or_default());
        self.named.get(target).or_else(|| self.locations.iter().find(|location| location.paths.contains(&path))).cloned()
    }

    /// Those within a block, which is a server or the location with the paths `outer`.
    fn ranked(&mut self, scope: &Scope<'a>, outer: Option<&Paths>) -> Vec<Location<'a>> {
        let mut own: Vec<Location<'a>> = Vec::new();
        for directive in scope.own().all("location") {
            own.extend(self.location(directive, scope, outer));
        }
        let has_expressions = own.iter().any(|location| location.modifier == Modifier::Expression);
        let starts = |wanted: &dyn Fn(&Location<'_>) -> bool| -> BTreeSet<String> {
            own.iter().filter(|it| wanted(it)).map(|it| it.paths.start().to_string()).collect()
        };
        let mut written = starts(&|it| it.modifier != Modifier::Expression);
        let after_expressions = starts(&|it| it.modifier == Modifier::Prefix && has_expressions);

        let mut redirects = Vec::new();
        for location in own.iter().filter(|it| it.modifier != Modifier::Expression && it.pass().is_some()) {
            let is_within = |bare: &&str| !bare.is_empty() && outer.is_none_or(|outer| bare.starts_with(outer.start()));
            if let Some(bare) = location.paths.start().strip_suffix('/').filter(is_within).filter(|bare| written.insert(bare.to_string())) {
                let paths = Paths::Exact(bare.into());
                redirects.push(Location { modifier: Modifier::AddsSlash, paths, comments: Vec::new(), ..location.clone() });
            }
        }

        let mut families: Vec<(u8, Vec<Location<'a>>)> = vec![(0, redirects)];
        own.cold_sort_by_key(|it| Reverse(if it.modifier == Modifier::Expression { 0 } else { it.paths.start().len() }));
        for mut location in own {
            let start = location.paths.start().to_string();
            let longer: Vec<&str> = after_expressions.iter().filter_map(|it| it.strip_prefix(&start)).filter(|it| !it.is_empty()).collect();
            let mut rank = match location.modifier {
                Modifier::Exact => 0,
                Modifier::BeforeExpressions if has_expressions => 1,
                Modifier::Expression => 2,
                _ => 3,
            };
            let mut family = Vec::new();
            if let Some(inner) = location.scope.own().all("location").first() {
                family = self.ranked(&location.scope, Some(&location.paths));
                if !(rank == 3 && !has_expressions || rank == 1 && longer.is_empty()) {
                    let why = "beside expressions, shoal cannot keep the order of locations within this one; move them out";
                    self.ledger.close_always(&inner.origin, why);
                    location.closed.extend(self.ledger.take_reasons());
                    rank = if rank == 3 { 1 } else { rank };
                    family.clear();
                }
            }
            if rank == 1 && !longer.is_empty() && location.closed.is_empty() {
                location.paths = Paths::Prefix { start, rest: not_beginning_with(&longer) };
            }
            family.push(location);
            families.push((rank, family));
        }
        families.cold_sort_by_key(|(rank, _)| *rank);
        families.into_iter().flat_map(|(_, family)| family).collect()
    }

    /// `None` if no path leads to it.
    fn location(&mut self, directive: &'a Directive, scope: &Scope<'a>, outer: Option<&Paths>) -> Option<Location<'a>> {
        let origin = &directive.origin;
        let joined = directive.args.concat();
        let mark = ["=", "^~", "~*", "~"].into_iter().find(|mark| joined.starts_with(mark)).unwrap_or_default();
        let text = &joined[mark.len()..];
        let scope = scope.enter(Block::read(&directive.block, 'l', &mut self.ledger));
        let mut captures = BTreeMap::new();
        let (modifier, paths) = match mark {
            _ if Variables::default().resolve(text).contains("${") || text.is_empty() => {
                self.ledger.close_always(origin, "its path is not known, and so neither is its rank; fill in the variable first");
                (Modifier::Exact, outer.cloned().unwrap_or_else(|| Paths::prefix("/")))
            }
            "~" | "~*" => {
                let expression = of_nginx(text, mark == "~*");
                let paths = outer.map_or(Some(expression.paths.clone()), |outer| narrowed(outer, &expression));
                if !expression.is_exact || paths.is_none() {
                    self.ledger.close_always(origin, "`path_regex` cannot say this, so all that it might match is closed");
                }
                captures = expression.captures;
                (Modifier::Expression, paths.or(outer.cloned())?)
            }
            "=" => (Modifier::Exact, Paths::Exact(encode(text))),
            "^~" => (Modifier::BeforeExpressions, Paths::prefix(&encode(text))),
            _ => (Modifier::Prefix, Paths::prefix(&encode(text))),
        };
        let comments = self.ledger.take_comments();
        let closed = self.ledger.take_reasons();
        let variables = Variables::of(&scope, &captures);
        let location = Location { directive: Some(directive), modifier, paths, variables, scope, comments, closed };
        if text.starts_with('@') {
            self.named.insert(directive.arg(0), Rc::new(location));
            return None;
        }
        self.ledger.converted(origin);
        Some(location).filter(|location| location.paths.start().starts_with('/'))
    }
}

/// The paths of a location that an expression matches. `None` if one route cannot have just those.
pub(super) fn narrowed(location: &Paths, expression: &PathExpression) -> Option<Paths> {
    let (Paths::Prefix { start, rest }, Paths::Regex { regex, .. }) = (location, &expression.paths) else { return None };
    if rest != ANY_REST {
        return None;
    }
    if expression.paths.start().starts_with(start) {
        return Some(expression.paths.clone());
    }
    // `match` then has the folder, and also takes it without its slash.
    let bare = start.strip_suffix('/').filter(|bare| is_plain(bare))?;
    (!expression.paths.contains(bare)).then(|| Paths::Regex { start: start.clone(), regex: regex.clone() })
}
