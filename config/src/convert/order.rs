//! Writes matches under which shoal chooses the route that the original would: the first of a list that fits.
//!
//! shoal compares the host, the path, whether a method is named, the number of headers, whether there is a `path_regex`, and `priority`. A
//! route that would lose against a later one gets that one's host, path or methods as a further match, and then a priority.

use super::{
    ConvertError,
    paths::{ANY_REST, Paths, is_plain},
    toml_text::{Keys, Table, one_or_many, text},
};
use crate::{ColdCollect as _, ColdSort as _};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Each is compared with all others.
const RULES_MAX: usize = 10_000;

/// The most that `match` may list.
const MATCHES_MAX: usize = 256;

const PLACES_MAX: usize = 200_000;

#[derive(Clone)]
pub(super) struct Rule {
    pub(super) id: String,
    /// All if there are none. The same holds for the methods.
    pub(super) hosts: Vec<String>,
    pub(super) methods: Vec<String>,
    pub(super) paths: Paths,
    /// Where it stands in the original.
    pub(super) position: usize,
    /// Without `id`, `match`, `path_regex` and `priority`.
    pub(super) table: Table,
}

/// One entry of `match`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Place<'a> {
    /// Empty for all.
    host: &'a str,
    /// Unless it is exact, it ends with a slash, and stands for `PATH**`.
    path: String,
    is_exact: bool,
    methods: Vec<&'a str>,
}

impl<'a> Place<'a> {
    fn specificity(&self) -> (usize, usize, bool) {
        let host = if self.host.is_empty() || self.host.starts_with('*') { self.host.len() } else { usize::MAX };
        (host, if self.is_exact { usize::MAX } else { self.path.len() }, !self.methods.is_empty())
    }

    /// The requests that both have.
    fn intersection(&self, other: &Self) -> Option<Self> {
        let has_host =
            |wide: &str, narrow: &str| wide.is_empty() || wide == narrow || wide.strip_prefix('*').is_some_and(|end| narrow.ends_with(end));
        let has_path = |wide: &Self, narrow: &Self| match wide.is_exact {
            true => narrow.is_exact && narrow.path == wide.path,
            false => narrow.path.starts_with(&wide.path) || narrow.path == wide.path[..wide.path.len() - 1],
        };
        let both = [(self, other), (other, self)];
        let (_, by_path) = both.iter().find(|(wide, narrow)| has_path(wide, narrow))?;
        let (_, by_host) = both.iter().find(|(wide, narrow)| has_host(wide.host, narrow.host))?;
        // A route for GET also takes HEAD.
        let head = (self.methods.contains(&"HEAD") && other.methods.contains(&"GET")).then_some("HEAD");
        let mut methods = self.common_methods(other).or(head.map(|_| Vec::new()))?;
        methods.extend(head.filter(|head| !methods.contains(head)));
        Some(Self { host: by_host.host, path: by_path.path.clone(), is_exact: by_path.is_exact, methods })
    }

    fn common_methods(&self, other: &Self) -> Option<Vec<&'a str>> {
        if self.methods.is_empty() || other.methods.is_empty() {
            return Some([&self.methods[..], &other.methods[..]].concat());
        }
        let common: Vec<&str> = self.methods.iter().copied().filter(|method| other.methods.contains(method)).collect();
        (!common.is_empty()).then_some(common)
    }

    fn ties_with(&self, other: &Self) -> bool {
        (&self.path, self.host, self.specificity()) == (&other.path, other.host, other.specificity())
            && self.common_methods(other).is_some()
    }
}

struct Placed<'a> {
    rule: &'a Rule,
    places: BTreeSet<Place<'a>>,
    headers: usize,
    has_regex: bool,
    priority: usize,
    /// Whether it takes requests of an earlier rule, because it has more headers.
    wins_wrongly: bool,
    /// Whether its priority decides about any request.
    is_contested: bool,
}

/// `rules` are in the order in which they win. `hosts` stand in the place of "all hosts". The result has the order of the original.
pub(super) fn routes(rules: &[Rule], hosts: &[String]) -> Result<Vec<Table>, ConvertError> {
    let too_many = |what: String| ConvertError::too_large(what, "split the configuration");
    if rules.len() > RULES_MAX {
        return Err(too_many(format!("more than {RULES_MAX} routes compete for the same requests")));
    }
    let is_whole = |rule: &&Rule| rule.hosts.is_empty() && rule.methods.is_empty() && !rule.table.has("headers");
    let mut exact_paths: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, rule) in rules.iter().enumerate().filter(|(_, rule)| is_whole(rule) && matches!(rule.paths, Paths::Exact(_))) {
        exact_paths.entry(rule.paths.start()).or_insert(index);
    }
    let mut later: Vec<Placed<'_>> = Vec::new();
    let mut count: usize = 0;
    for (index, rule) in rules.iter().enumerate().rev() {
        let siblings =
            rules[..index].iter().rev().take_while(|other| other.position == rule.position).filter(|other| other.paths == rule.paths);
        let taken_methods: Vec<&str> = siblings.flat_map(|other| &other.methods).map(String::as_str).collect();
        let placed = place(rule, |path| exact_paths.get(path).is_some_and(|taker| *taker < index), &taken_methods, &mut later);
        count += placed.places.len() * hosts.len();
        if count > PLACES_MAX {
            return Err(too_many(format!("the routes would need more than {PLACES_MAX} matches")));
        }
        later.push(placed);
    }
    later.reverse();
    later.cold_sort_by_key(|placed| placed.rule.position);
    Ok(tables(&later, hosts))
}

/// `is_taken` tells whether an earlier rule has all requests for a path. Earlier ones have all of this rule with `taken_methods`.
fn place<'a>(rule: &'a Rule, is_taken: impl Fn(&str) -> bool, taken_methods: &[&str], later: &mut [Placed<'a>]) -> Placed<'a> {
    let start = rule.paths.start();
    let (path, is_exact) = match &rule.paths {
        Paths::Exact(path) if is_plain(path) => (path.clone(), true),
        Paths::Folder(path) if is_plain(path) => (format!("{path}/"), false),
        _ => (
            start.match_indices('/').map(|(at, _)| &start[..=at]).take_while(|folder| is_plain(folder)).last().unwrap_or("/").into(),
            false,
        ),
    };
    let is_said_by_match = match &rule.paths {
        Paths::Exact(path) | Paths::Folder(path) => is_plain(path),
        // `/a/**` also matches `/a`.
        Paths::Prefix { rest, .. } => rest == ANY_REST && path == start && (start == "/" || is_taken(&start[..start.len() - 1])),
        Paths::Regex { .. } => false,
    };
    let hosts: Vec<&str> = if rule.hosts.is_empty() { vec![""] } else { rule.hosts.iter().map(String::as_str).collect() };
    let methods: Vec<&str> = rule.methods.iter().map(String::as_str).collect();
    let own: Vec<Place<'_>> = hosts.iter().map(|host| Place { host, path: path.clone(), is_exact, methods: methods.clone() }).collect();

    let mut places: BTreeSet<Place<'_>> = own.iter().cloned().cold_collect();
    for theirs in later.iter().filter(|other| rule.paths.may_overlap(&other.rule.paths)).flat_map(|other| &other.places) {
        if theirs.path.starts_with(start) || start.starts_with(&theirs.path) {
            places.extend(own.iter().filter(|own| theirs.specificity() > own.specificity()).filter_map(|own| own.intersection(theirs)));
        }
    }
    places.retain(|place| place.methods.is_empty() || own.contains(place) || !place.methods.iter().all(|it| taken_methods.contains(it)));
    let headers = rule.table.get("headers").and_then(Value::as_object).map_or(0, |headers| headers.len());
    let can_capture = matches!(rule.paths, Paths::Prefix { .. } | Paths::Folder(_)) && places.iter().all(|place| place.path == path);
    let mut has_regex = !is_said_by_match || !can_capture && uses(&rule.table.keys, "rest");
    let ties = |other: &&mut Placed<'_>| other.places.iter().any(|theirs| places.iter().any(|own| own.ties_with(theirs)));
    let mut tied: Vec<&mut Placed<'_>> = later.iter_mut().filter(ties).collect();
    let mut is_contested = false;
    for other in tied.iter_mut().filter(|other| rule.paths.may_overlap(&other.rule.paths)) {
        let is_same_action = other.rule.id == rule.id && other.rule.table.keys == rule.table.keys;
        is_contested |= other.has_regex && !is_same_action;
        other.is_contested |= !is_same_action;
        has_regex |= other.has_regex && other.headers == headers;
        other.wins_wrongly |= other.headers > headers;
    }
    let equal = tied.iter().filter(|other| (other.headers, other.has_regex) == (headers, has_regex));
    let priority = equal.map(|other| other.priority + 1).max().unwrap_or(0);
    Placed { rule, places, headers, has_regex, priority, wins_wrongly: false, is_contested }
}

fn uses(keys: &Keys, capture: &str) -> bool {
    let placeholder = format!("{{{capture}}}");
    keys.iter().any(|(_, value)| value.to_string().contains(&placeholder))
}

/// Rules of one origin that differ only in their matches become one route.
fn tables(placed: &[Placed<'_>], hosts: &[String]) -> Vec<Table> {
    let mut merged: Vec<(&str, Vec<Value>, Table)> = Vec::new();
    let mut indices: BTreeMap<(&str, String), usize> = BTreeMap::new();
    let mut regexes = joined_regexes(placed);
    for (index, Placed { rule, places, priority, wins_wrongly, has_regex, .. }) in placed.iter().enumerate() {
        let Some((regex, comments)) = regexes.remove(&index) else { continue };
        let mut table = Table { comments, ..rule.table.clone() };
        let at = table.keys.iter().take_while(|(key, _)| matches!(*key, "listen" | "headers")).count();
        if *priority > 0 {
            table.keys.insert(at, ("priority", json!(priority)));
        }
        if *has_regex {
            table.keys.insert(at, ("path_regex", regex.into()));
        }
        if *wins_wrongly {
            table.closed.push("closed: by its headers it would take requests that the original gives to another route".into());
        }
        let end = if !has_regex && uses(&table.keys, "rest") { "{rest=**}" } else { "**" };
        let mut matches = Vec::new();
        for place in places {
            let methods = if place.methods.is_empty() { String::new() } else { place.methods.join(",") + " " };
            let own = [place.host.to_string()];
            for host in if place.host.is_empty() { hosts } else { &own } {
                matches.push(text(&format!("{methods}{host}{}{}", place.path, if place.is_exact { "" } else { end })));
            }
        }
        let index = *indices.entry((&rule.id, json!([table.keys, table.closed]).to_string())).or_insert(merged.len());
        if let Some((_, all, first)) = merged.get_mut(index) {
            matches.retain(|new| !all.contains(new));
            all.extend(matches);
            table.comments.retain(|comment| !first.comments.contains(comment));
            first.comments.extend(table.comments);
        } else {
            merged.push((&rule.id, matches, table));
        }
    }
    let mut tables = Vec::new();
    for (id, matches, table) in merged {
        for chunk in matches.chunks(MATCHES_MAX) {
            let keys = [vec![("id", json!(id)), ("match", one_or_many(chunk.to_vec()))], table.keys.clone()].concat();
            tables.push(Table { keys, ..table.clone() });
        }
    }
    tables
}

/// By the index of a rule: its expression and its comments. Prefixes of one origin that could have any priority are joined in the first.
fn joined_regexes(placed: &[Placed<'_>]) -> BTreeMap<usize, (String, Vec<String>)> {
    let mut joined: BTreeMap<usize, (String, Vec<String>)> = BTreeMap::new();
    let can_join = |it: &Placed<'_>| {
        it.has_regex && !it.is_contested && matches!(it.rule.paths, Paths::Prefix { .. }) && !uses(&it.rule.table.keys, "rest")
    };
    let is_alike = |a: &Placed<'_>, b: &Placed<'_>| {
        let one = &a.rule.table;
        let other = &b.rule.table;
        can_join(a) && a.places == b.places && (&one.keys, &one.closed) == (&other.keys, &other.closed)
    };
    for (index, own) in placed.iter().enumerate() {
        let siblings = (0..index).rev().take_while(|other| placed[*other].rule.position == own.rule.position && can_join(own));
        let first = siblings.filter(|other| is_alike(&placed[*other], own)).last().unwrap_or(index);
        let (regex, comments) = joined.entry(first).or_default();
        *regex += &format!("{}{}", if first == index { "" } else { "|" }, path_regex(own.rule));
        for comment in &own.rule.table.comments {
            comments.extend((!comments.contains(comment)).then(|| comment.clone()));
        }
    }
    joined
}

/// Without the names of groups that the route does not use.
fn path_regex(rule: &Rule) -> String {
    let uses_rest = uses(&rule.table.keys, "rest");
    let regex = match &rule.paths {
        // The same for all paths, so that such routes can be joined.
        Paths::Exact(path) if is_plain(path) => "/(?<rest>.*)".into(),
        paths => paths.regex(),
    };
    let regex = if uses_rest { regex } else { regex.replace("(?<rest>.*)", ".*") };
    let mut pieces = regex.split("(?<");
    let mut written = pieces.next().unwrap_or_default().to_string();
    for piece in pieces {
        written += &match piece.split_once('>') {
            Some((name, after)) if !uses(&rule.table.keys, name) => format!("({after}"),
            _ => format!("(?<{piece}"),
        };
    }
    written
}
