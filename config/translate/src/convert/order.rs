//! Generates route matches so that shoal chooses the same route as the original gateway, which
//! takes the first matching rule of a list.
//!
//! shoal ranks routes by host, path, whether a method is named, the number of header and parameter
//! conditions, whether there is a `path_regex`, and `priority`. A route that would lose against a
//! later rule gets an additional match with that rule's host, path or methods, and then a priority.

use super::{
    ConvertError,
    paths::{Paths, escape, is_plain},
    toml_text::{Keys, Table, one_or_many, text},
};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of converted routing rules that are ordered together. Each rule is compared
/// with all others.
pub(super) const RULES_MAX: usize = 10_000;

/// The maximum number of entries in a route's `match`.
const MATCHES_MAX: usize = 256;

const PLACES_MAX: usize = 200_000;

#[derive(Clone)]
pub(super) struct Rule {
    pub(super) id: String,
    /// The hosts that the routing rule matches. Empty means all.
    pub(super) hosts: Vec<String>,
    /// The methods that the routing rule matches. Empty means all.
    pub(super) methods: Vec<String>,
    pub(super) paths: Paths,
    /// The position of the rule in the original configuration.
    pub(super) position: usize,
    /// The TOML table of the route generated for this routing rule, without `id`, `match`,
    /// `path_regex` and `priority`.
    pub(super) table: Table,
}

impl Rule {
    /// Whether the rule matches every request for its paths, whatever the host, method, headers and
    /// query.
    fn is_whole(&self) -> bool {
        self.hosts.is_empty()
            && self.methods.is_empty()
            && !CONDITIONS.iter().any(|key| self.table.has(key))
    }
}

const CONDITIONS: [&str; 2] = ["headers", "query"];

/// A route's match conditions on headers and on query parameters: the values of its `headers` and
/// `query` keys.
type Conditions = [Map<String, Value>; 2];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Exact,
    /// Every path that begins with the given one, written `PATH*`.
    Begins,
    /// A directory and all paths below it, written `PATH**` with a path that ends in a slash.
    Directory,
}

/// One entry of a generated route's `match`: a host, a path pattern and methods.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Place<'a> {
    /// The host of the match. Empty means all hosts.
    host: &'a str,
    path: String,
    reach: Reach,
    methods: Vec<&'a str>,
}

impl<'a> Place<'a> {
    fn specificity(&self) -> (usize, usize, bool) {
        let host = if self.host.is_empty() || self.host.starts_with('*') {
            self.host.len()
        } else {
            usize::MAX
        };

        let path = if self.reach == Reach::Exact {
            usize::MAX
        } else {
            2 * self.path.len() + usize::from(self.reach == Reach::Begins)
        };

        (host, path, !self.methods.is_empty())
    }

    /// Returns the shortest path that this entry matches: `/a/**` also matches `/a`.
    fn shortest_path(&self) -> &str {
        if self.reach == Reach::Directory {
            self.path.strip_suffix('/').unwrap_or(&self.path)
        } else {
            &self.path
        }
    }

    /// Returns the match for the requests that both entries match, if there are any.
    fn intersection(&self, other: &Self) -> Option<Self> {
        let has_host = |wide: &str, narrow: &str| {
            wide.is_empty()
                || wide == narrow
                || wide
                    .strip_prefix('*')
                    .is_some_and(|end| narrow.ends_with(end))
        };

        let has_path = |wide: &Self, narrow: &Self| match wide.reach {
            Reach::Exact => narrow.reach == Reach::Exact && narrow.path == wide.path,
            Reach::Begins => narrow.shortest_path().starts_with(&wide.path),
            Reach::Directory => {
                narrow.path.starts_with(&wide.path)
                    || narrow.reach == Reach::Exact && narrow.path == wide.shortest_path()
            }
        };

        let both = [(self, other), (other, self)];
        let (_, by_path) = both.iter().find(|(wide, narrow)| has_path(wide, narrow))?;
        let (_, by_host) = both
            .iter()
            .find(|(wide, narrow)| has_host(wide.host, narrow.host))?;

        // A route for GET also takes HEAD.
        let head =
            (self.methods.contains(&"HEAD") && other.methods.contains(&"GET")).then_some("HEAD");
        let mut methods = self.common_methods(other).or(head.map(|_| Vec::new()))?;
        methods.extend(head.filter(|head| !methods.contains(head)));

        Some(Self {
            host: by_host.host,
            path: by_path.path.clone(),
            reach: by_path.reach,
            methods,
        })
    }

    fn common_methods(&self, other: &Self) -> Option<Vec<&'a str>> {
        if self.methods.is_empty() || other.methods.is_empty() {
            return Some([&self.methods[..], &other.methods[..]].concat());
        }

        let common: Vec<&str> = self
            .methods
            .iter()
            .copied()
            .filter(|method| other.methods.contains(method))
            .collect();
        (!common.is_empty()).then_some(common)
    }

    fn ties_with(&self, other: &Self) -> bool {
        (&self.path, self.host, self.specificity())
            == (&other.path, other.host, other.specificity())
            && self.common_methods(other).is_some()
    }
}

struct Placed<'a> {
    rule: &'a Rule,
    places: BTreeSet<Place<'a>>,
    /// The converted routing rule's conditions on headers and query. A copy of the rule also has
    /// those of a later rule that would otherwise win by having more conditions.
    conditions: Conditions,
    has_regex: bool,
    /// Whether the generated route's `match` can capture the path after its prefix as `rest`.
    can_capture: bool,
    priority: usize,
    /// Whether this converted routing rule wrongly takes requests from an earlier one, because
    /// shoal prefers the route with more conditions.
    wins_wrongly: bool,
}

fn counts(conditions: &Conditions) -> [usize; 2] {
    [conditions[0].len(), conditions[1].len()]
}

/// Turns routing rules, given in order of precedence, into route tables in the order of the
/// original configuration. A rule that names no host gets matches for each of `hosts`.
pub(super) fn routes(rules: &[Rule], hosts: &[String]) -> Result<Vec<Table>, ConvertError> {
    let too_many = |what: String| ConvertError::too_large(what, "split the configuration");
    if rules.len() > RULES_MAX {
        return Err(too_many(format!(
            "more than {RULES_MAX} routes compete for the same requests"
        )));
    }

    let rules = reachable(rules);
    let mut exact_paths: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, rule) in rules
        .iter()
        .enumerate()
        .filter(|(_, rule)| rule.is_whole() && matches!(rule.paths, Paths::Exact(_)))
    {
        exact_paths.entry(rule.paths.start()).or_insert(index);
    }

    let mut later: Vec<Placed<'_>> = Vec::new();
    let mut count: usize = 0;
    for (index, rule) in rules.iter().enumerate().rev() {
        let siblings = rules[..index]
            .iter()
            .rev()
            .take_while(|other| other.position == rule.position);
        let siblings = siblings.filter(|other| {
            other.paths == rule.paths && !CONDITIONS.iter().any(|key| other.table.has(key))
        });
        let taken_methods: Vec<&str> = siblings
            .flat_map(|other| &other.methods)
            .map(String::as_str)
            .collect();

        let placed = place(
            rule,
            |path| exact_paths.get(path).is_some_and(|taker| *taker < index),
            &taken_methods,
            &later,
        );
        let mut tied: Vec<usize> = (0..later.len())
            .filter(|at| later[*at].ties_with(&placed.places))
            .collect();

        for conditions in copies(&placed, &tied, &mut later) {
            let copy = Placed {
                conditions,
                places: placed.places.clone(),
                ..placed
            };
            count += copy.places.len() * hosts.len();
            later.push(copy.ranked(tied.iter().map(|at| &later[*at])));

            // A request that repeats a parameter fits several copies.
            tied.push(later.len() - 1);
        }

        if count > PLACES_MAX || later.len() > RULES_MAX {
            return Err(too_many(format!(
                "the routes would need more than {PLACES_MAX} matches"
            )));
        }
    }

    later.reverse();
    later.sort_by_key(|placed| placed.rule.position);

    Ok(tables(&later, hosts))
}

/// Returns `rules` without those whose requests all go to an earlier rule.
fn reachable(rules: &[Rule]) -> Vec<&Rule> {
    let mut prefixes = BTreeSet::new();
    let mut exact = BTreeSet::new();
    let mut found = Vec::new();
    for rule in rules {
        let start = rule.paths.start();
        let is_exact = matches!(rule.paths, Paths::Exact(_));
        if (1..=start.len()).any(|end| start.get(..end).is_some_and(|it| prefixes.contains(it)))
            || is_exact && exact.contains(start)
        {
            continue;
        }

        found.push(rule);
        if rule.is_whole() && (is_exact || matches!(rule.paths, Paths::Prefix(_))) {
            if is_exact { &mut exact } else { &mut prefixes }.insert(start);
        }
    }

    found
}

/// Chooses the `match` entries of the route for a converted routing rule. `is_taken` says whether
/// an earlier rule gets all requests for a path. `taken_methods` are the methods for which earlier
/// rules get all of this rule's requests.
fn place<'a>(
    rule: &'a Rule,
    is_taken: impl Fn(&str) -> bool,
    taken_methods: &[&str],
    later: &[Placed<'a>],
) -> Placed<'a> {
    let start = rule.paths.start();
    let (path, reach) = match &rule.paths {
        _ if !is_plain(start) => {
            let directories = start.match_indices('/').map(|(at, _)| &start[..=at]);
            (
                directories
                    .take_while(|directory| is_plain(directory))
                    .last()
                    .unwrap_or("/")
                    .into(),
                Reach::Directory,
            )
        }
        Paths::Exact(_) => (start.into(), Reach::Exact),
        Paths::Directory(_) => (format!("{start}/"), Reach::Directory),
        _ if start == "/" || start.strip_suffix('/').is_some_and(is_taken) => {
            (start.into(), Reach::Directory)
        }
        _ => (start.to_string(), Reach::Begins),
    };

    let hosts: Vec<&str> = if rule.hosts.is_empty() {
        vec![""]
    } else {
        rule.hosts.iter().map(String::as_str).collect()
    };

    let methods: Vec<&str> = rule.methods.iter().map(String::as_str).collect();
    let own: Vec<Place<'_>> = hosts
        .iter()
        .map(|host| Place {
            host,
            path: path.clone(),
            reach,
            methods: methods.clone(),
        })
        .collect();

    let mut places: BTreeSet<Place<'_>> = own.iter().cloned().collect();
    for theirs in later
        .iter()
        .filter(|other| rule.paths.may_overlap(&other.rule.paths))
        .flat_map(|other| &other.places)
    {
        if theirs.path.starts_with(start) || start.starts_with(&theirs.path) {
            places.extend(
                own.iter()
                    .filter(|own| theirs.specificity() > own.specificity())
                    .filter_map(|own| own.intersection(theirs)),
            );
        }
    }

    places.retain(|place| {
        place.methods.is_empty()
            || own.contains(place)
            || !place.methods.iter().all(|it| taken_methods.contains(it))
    });

    let has_group = matches!(&rule.paths, Paths::Regex { regex, .. } if regex.contains("(?<rest>"));
    let can_capture = is_plain(start)
        && !has_group
        && places
            .iter()
            .all(|place| place.path == path && place.reach != Reach::Exact);
    let has_regex = !is_plain(start)
        || matches!(rule.paths, Paths::Regex { .. })
        || !can_capture && uses(&rule.table.keys, "rest");

    let conditions = CONDITIONS.map(|key| {
        rule.table
            .get(key)
            .and_then(Value::as_object)
            .cloned()
            .unwrap_or_default()
    });

    Placed {
        rule,
        places,
        conditions,
        has_regex,
        can_capture,
        priority: 0,
        wins_wrongly: false,
    }
}

/// Returns the sets of header and query conditions for which a converted routing rule needs a
/// route: its own, and its own combined with those of each later rule that has more conditions and
/// would otherwise win.
fn copies(placed: &Placed<'_>, tied: &[usize], later: &mut [Placed<'_>]) -> Vec<Conditions> {
    let mut all = vec![placed.conditions.clone()];
    for at in tied {
        let other = &mut later[*at];
        if counts(&other.conditions) <= counts(&placed.conditions)
            || !placed.rule.paths.may_overlap(&other.rule.paths)
        {
            continue;
        }

        let mut joined = other.conditions.clone();
        let mut clashes = Vec::new();
        for (joined, own) in joined.iter_mut().zip(&placed.conditions) {
            for (name, value) in own {
                let its = joined
                    .insert(name.clone(), value.clone())
                    .filter(|its| its != value);
                clashes.extend(its.map(|its| !its.is_string() || !value.is_string()));
            }
        }

        // Two different texts exclude each other.
        other.wins_wrongly |= clashes.contains(&true);
        all.extend((clashes.is_empty() && !all.contains(&joined)).then_some(joined));
    }

    all
}

impl Placed<'_> {
    fn ties_with(&self, places: &BTreeSet<Place<'_>>) -> bool {
        self.places
            .iter()
            .any(|own| places.iter().any(|other| own.ties_with(other)))
    }

    /// Gives this converted routing rule the `path_regex` and priority that it needs to win against
    /// the later rules that share one of its `match` entries.
    fn ranked<'o>(mut self, tied: impl Iterator<Item = &'o Placed<'o>>) -> Self {
        let mut tied: Vec<_> = tied
            .filter(|other| counts(&other.conditions) == counts(&self.conditions))
            .collect();
        self.has_regex |= tied
            .iter()
            .any(|other| other.has_regex && self.rule.paths.may_overlap(&other.rule.paths));

        tied.retain(|other| other.has_regex == self.has_regex);
        self.priority = tied
            .iter()
            .map(|other| other.priority + 1)
            .max()
            .unwrap_or(0);

        self
    }

    /// Returns the generated route's `path_regex`, without the names of unused groups. Returns
    /// `None` if the route needs the capture `rest` (the path after its prefix) and the expression
    /// hides where that begins.
    fn path_regex(&self) -> Option<String> {
        let Rule { paths, table, .. } = self.rule;
        let needs_rest = uses(&table.keys, "rest") && !self.can_capture;
        let regex = match paths {
            // The same for all paths, so that such routes can be joined.
            Paths::Exact(path) if is_plain(path) => "/(?<rest>.*)".into(),
            Paths::Regex { start, regex } if needs_rest && !regex.contains("(?<rest>") => {
                let rest = regex
                    .strip_prefix(&escape(start))
                    .filter(|rest| !rest.starts_with(['*', '+', '?', '{']));
                match rest {
                    Some(rest) => format!("{}(?<rest>{rest})", escape(start)),
                    None if start == "/" && regex.starts_with(".*\\.") => {
                        format!("/(?<rest>{regex})")
                    }
                    None => return None,
                }
            }
            paths => paths.regex(),
        };

        let regex = if needs_rest {
            regex
        } else {
            regex.replace("(?<rest>.*)", ".*")
        };

        let mut pieces = regex.split("(?<");
        let mut written = pieces.next().unwrap_or_default().to_string();
        for piece in pieces {
            written += &match piece.split_once('>') {
                Some((name, after)) if !uses(&table.keys, name) => format!("({after}"),
                _ => format!("(?<{piece}"),
            };
        }

        Some(written)
    }

    fn table(&self) -> Table {
        let mut table = self.rule.table.clone();
        table.keys.retain(|(key, _)| !CONDITIONS.contains(key));
        let conditions = CONDITIONS
            .into_iter()
            .zip(&self.conditions)
            .filter(|(_, values)| !values.is_empty());
        let mut matching: Keys = conditions
            .map(|(key, values)| (key, values.clone().into()))
            .collect();

        if self.has_regex {
            let regex = self.path_regex().unwrap_or_else(|| {
                table.closed.push(
                    "it needs the rest of the path, which no group of its `path_regex` has".into(),
                );
                self.rule.paths.regex()
            });
            matching.push(("path_regex", regex.into()));
        }

        matching.extend((self.priority > 0).then(|| ("priority", json!(self.priority))));
        let at = table
            .keys
            .iter()
            .take_while(|(key, _)| *key == "listen")
            .count();
        table.keys.splice(at..at, matching);

        if self.wins_wrongly {
            table.closed.push(
                "by its headers it would take requests that the original gives to another route"
                    .into(),
            );
        }

        table
    }
}

fn uses(keys: &Keys, capture: &str) -> bool {
    let placeholder = format!("{{{capture}}}");
    keys.iter()
        .any(|(_, value)| value.to_string().contains(&placeholder))
}

/// Turns routing rules, whose `match` entries have been chosen, into TOML route tables. Rules with
/// the same id that differ only in their matches become one route.
fn tables(placed: &[Placed<'_>], hosts: &[String]) -> Vec<Table> {
    let mut merged: Vec<(&str, Vec<Value>, Table)> = Vec::new();
    let mut indices: BTreeMap<(&str, String), usize> = BTreeMap::new();
    for placed in placed {
        let mut table = placed.table();
        let captures = placed.can_capture && uses(&table.keys, "rest");
        let mut matches = Vec::new();
        for place in &placed.places {
            let methods = if place.methods.is_empty() {
                String::new()
            } else {
                place.methods.join(",") + " "
            };

            let end = match (place.reach, captures) {
                (Reach::Exact, _) => "",
                (Reach::Begins, false) => "*",
                (Reach::Begins, true) => "{rest=*}",
                (Reach::Directory, false) => "**",
                (Reach::Directory, true) => "{rest=**}",
            };

            let own = [place.host.to_string()];
            for host in if place.host.is_empty() { hosts } else { &own } {
                matches.push(text(&format!("{methods}{host}{}{end}", place.path)));
            }
        }

        let index = *indices
            .entry((
                &placed.rule.id,
                json!([table.keys, table.closed]).to_string(),
            ))
            .or_insert(merged.len());

        if let Some((_, all, first)) = merged.get_mut(index) {
            matches.retain(|new| !all.contains(new));
            all.extend(matches);
            table
                .comments
                .retain(|comment| !first.comments.contains(comment));
            first.comments.extend(table.comments);
        } else {
            merged.push((&placed.rule.id, matches, table));
        }
    }

    let mut tables = Vec::new();
    for (id, matches, table) in merged {
        for chunk in matches.chunks(MATCHES_MAX) {
            let keys = [
                vec![("id", json!(id)), ("match", one_or_many(chunk.to_vec()))],
                table.keys.clone(),
            ]
            .concat();
            tables.push(Table {
                keys,
                ..table.clone()
            });
        }
    }

    tables
}
