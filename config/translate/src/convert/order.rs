//! Generates route matches so that shoal chooses the same route as the original gateway, which
//! takes the first matching rule of a list.
//!
//! shoal ranks routes by host, path, whether a method is named, the number of header and parameter
//! conditions, whether there is a `path_regex`, and `priority`. A route that would lose against a
//! later rule gets an additional match with that rule's host, path or methods, and then a priority.
//!
//! For example, if a rule for `/a*` comes before one for `/a/b`, shoal would prefer the second. So
//! the first also gets the match `/a/b`. The two routes now tie, and a priority decides.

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

/// The maximum number of `match` entries in all routes together.
const ENTRIES_MAX: usize = 200_000;

/// A routing rule of the original configuration. Of a list of them, the first that matches wins.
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
    fn depends_only_on_path(&self) -> bool {
        self.hosts.is_empty() && self.methods.is_empty() && !self.has_conditions()
    }

    fn has_conditions(&self) -> bool {
        CONDITIONS.iter().any(|key| self.table.has(key))
    }
}

/// The route keys that have conditions on a request besides its host, path and method.
const CONDITIONS: [&str; 2] = ["headers", "query"];

/// A route's match conditions on headers and on query parameters.
#[derive(Clone, PartialEq)]
struct Conditions {
    headers: Map<String, Value>,
    query: Map<String, Value>,
}

impl Conditions {
    fn from_table(table: &Table) -> Self {
        let headers = table.get("headers").and_then(Value::as_object);
        let query = table.get("query").and_then(Value::as_object);
        Self {
            headers: headers.cloned().unwrap_or_default(),
            query: query.cloned().unwrap_or_default(),
        }
    }

    /// Returns the numbers by which shoal ranks routes, the more significant first.
    fn counts(&self) -> (usize, usize) {
        (self.headers.len(), self.query.len())
    }

    fn keys(&self) -> Keys {
        let mut keys = Keys::new();
        if !self.headers.is_empty() {
            keys.push(("headers", self.headers.clone().into()));
        }
        if !self.query.is_empty() {
            keys.push(("query", self.query.clone().into()));
        }
        keys
    }

    /// Adds the conditions of `other`, and returns the worst conflict between the two.
    fn join(&mut self, other: &Self) -> Conflict {
        let of_headers = join_conditions(&mut self.headers, &other.headers);
        let of_query = join_conditions(&mut self.query, &other.query);
        of_headers.max(of_query)
    }
}

/// How two conditions on the same header or parameter conflict, from harmless to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Conflict {
    None,
    /// They ask for two different strings, so no request meets both.
    Exclusive,
    /// A request may meet both, but one route cannot have both.
    Overlapping,
}

fn join_conditions(joined: &mut Map<String, Value>, added: &Map<String, Value>) -> Conflict {
    let mut worst = Conflict::None;
    for (name, value) in added {
        let conflict = match joined.insert(name.clone(), value.clone()) {
            None => Conflict::None,
            Some(earlier) if earlier == *value => Conflict::None,
            Some(earlier) if earlier.is_string() && value.is_string() => Conflict::Exclusive,
            Some(_) => Conflict::Overlapping,
        };
        worst = worst.max(conflict);
    }

    worst
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PathKind {
    Exact,
    /// Every path that begins with the given one, written `PATH*`.
    Prefix,
    /// A directory and all paths below it, written `PATH**` with a path that ends in a slash.
    Directory,
}

/// What shoal ranks `match` entries by, the most significant first. The greater one wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Specificity {
    host: usize,
    path: usize,
    has_methods: bool,
}

/// One entry of a generated route's `match`: a host, a path pattern and methods.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct MatchEntry<'a> {
    /// The host of the match. Empty means all hosts.
    host: &'a str,
    path: String,
    kind: PathKind,
    methods: Vec<&'a str>,
}

impl<'a> MatchEntry<'a> {
    /// Ranks the entry as shoal does. A literal host or an exact path wins against every pattern,
    /// and of two patterns the longer wins.
    fn specificity(&self) -> Specificity {
        let host = if self.host.is_empty() || self.host.starts_with('*') {
            self.host.len()
        } else {
            usize::MAX
        };

        let path = if self.kind == PathKind::Exact {
            usize::MAX
        } else {
            // The longer path wins. With equal paths, `PATH*` wins against `PATH**`.
            2 * self.path.len() + usize::from(self.kind == PathKind::Prefix)
        };

        Specificity {
            host,
            path,
            has_methods: !self.methods.is_empty(),
        }
    }

    /// Returns the shortest path that this entry matches: `/a/**` also matches `/a`.
    fn shortest_path(&self) -> &str {
        if self.kind == PathKind::Directory {
            self.path.strip_suffix('/').unwrap_or(&self.path)
        } else {
            &self.path
        }
    }

    fn covers_path_of(&self, other: &Self) -> bool {
        let is_exact = other.kind == PathKind::Exact;
        match self.kind {
            PathKind::Exact => is_exact && other.path == self.path,
            PathKind::Prefix => other.shortest_path().starts_with(&self.path),
            PathKind::Directory => {
                let is_the_directory_itself = is_exact && other.path == self.shortest_path();
                other.path.starts_with(&self.path) || is_the_directory_itself
            }
        }
    }

    fn covers_host_of(&self, other: &Self) -> bool {
        match self.host.strip_prefix('*') {
            Some(suffix) => other.host.ends_with(suffix),
            None => self.host.is_empty() || self.host == other.host,
        }
    }

    /// Returns the match for the requests that both entries match, if there are any.
    fn intersection(&self, other: &Self) -> Option<Self> {
        let by_path = self.narrower(other, Self::covers_path_of)?;
        let by_host = self.narrower(other, Self::covers_host_of)?;

        let methods = self.contested_methods(other)?;

        Some(Self {
            host: by_host.host,
            path: by_path.path.clone(),
            kind: by_path.kind,
            methods,
        })
    }

    /// Returns the methods of this entry that `rival` also takes, or `None` if there are none. An
    /// empty list means all.
    fn contested_methods(&self, rival: &Self) -> Option<Vec<&'a str>> {
        let common = self.common_methods(rival);

        // In shoal a route for GET also takes HEAD, even if it does not list that method.
        let rival_takes_head = self.methods.contains(&"HEAD") && rival.methods.contains(&"GET");
        if !rival_takes_head {
            return common;
        }

        let mut methods = common.unwrap_or_default();
        if !methods.contains(&"HEAD") {
            methods.push("HEAD");
        }
        Some(methods)
    }

    /// Returns the entry that the other one includes, judging by `covers`, which compares either
    /// their hosts or their paths. Returns `None` if neither includes the other.
    fn narrower<'e>(
        &'e self,
        other: &'e Self,
        covers: fn(&Self, &Self) -> bool,
    ) -> Option<&'e Self> {
        if covers(self, other) {
            Some(other)
        } else if covers(other, self) {
            Some(self)
        } else {
            None
        }
    }

    /// Returns the methods that both entries match, or `None` if they share none. An empty list
    /// means all.
    fn common_methods(&self, other: &Self) -> Option<Vec<&'a str>> {
        if self.methods.is_empty() {
            return Some(other.methods.clone());
        }
        if other.methods.is_empty() {
            return Some(self.methods.clone());
        }

        let common: Vec<&str> = self
            .methods
            .iter()
            .copied()
            .filter(|method| other.methods.contains(method))
            .collect();
        (!common.is_empty()).then_some(common)
    }

    /// Whether a request can match both entries without either being more specific.
    fn ties_with(&self, other: &Self) -> bool {
        self.path == other.path
            && self.host == other.host
            && self.specificity() == other.specificity()
            && self.common_methods(other).is_some()
    }

    /// Returns the entry as it is written in `match`.
    fn written(&self, host: &str, captures_rest: bool) -> Value {
        let methods = if self.methods.is_empty() {
            String::new()
        } else {
            self.methods.join(",") + " "
        };

        let wildcard = match (self.kind, captures_rest) {
            (PathKind::Exact, _) => "",
            (PathKind::Prefix, false) => "*",
            (PathKind::Prefix, true) => "{rest=*}",
            (PathKind::Directory, false) => "**",
            (PathKind::Directory, true) => "{rest=**}",
        };

        text(&format!("{methods}{host}{}{wildcard}", self.path))
    }
}

/// A rule with everything by which shoal ranks its route.
struct Route<'a> {
    rule: &'a Rule,
    entries: BTreeSet<MatchEntry<'a>>,
    /// The converted routing rule's conditions on headers and query. A copy of the rule also has
    /// those of a later rule that would otherwise win by having more conditions.
    conditions: Conditions,
    /// Whether the generated route has a `path_regex`.
    has_regex: bool,
    /// Whether the generated route's `match` can capture the path after its prefix as `rest`.
    can_capture: bool,
    priority: usize,
    /// Whether this route takes requests from an earlier rule, because shoal prefers the route with
    /// more conditions. Such a route is closed: it answers 503.
    wins_wrongly: bool,
}

/// The requests that never reach a rule, because earlier rules get them.
struct TakenEarlier<'a> {
    /// For a rule whose paths begin with `/a/`: whether earlier rules get all requests for `/a`.
    path_without_slash: bool,
    /// The methods for which earlier rules get all requests of this rule.
    methods: Vec<&'a str>,
}

/// Turns routing rules, given in order of precedence, into route tables in the order of the
/// original configuration. A rule that names no host gets matches for each of `hosts`.
pub(super) fn routes(rules: &[Rule], hosts: &[String]) -> Result<Vec<Table>, ConvertError> {
    if rules.len() > RULES_MAX {
        return Err(too_many(format!(
            "more than {RULES_MAX} routes overlap on the same requests"
        )));
    }

    let rules = reachable(rules);
    let first_rule_for_path = first_rule_by_exact_path(&rules);

    // The last rule comes first, because a route has to know all those that it must win against.
    let mut later: Vec<Route<'_>> = Vec::new();
    let mut entry_count = 0;
    for (index, rule) in rules.iter().enumerate().rev() {
        let without_slash = rule.paths.start().strip_suffix('/');
        let its_first_rule = without_slash.and_then(|path| first_rule_for_path.get(path));
        let taken = TakenEarlier {
            path_without_slash: its_first_rule.is_some_and(|first| *first < index),
            methods: taken_methods(rule, &rules[..index]),
        };

        let route = Route::new(rule, &taken, &later);
        let copies = add_copies(&route, &mut later);
        entry_count += copies * route.entries.len() * hosts.len();

        if entry_count > ENTRIES_MAX || later.len() > RULES_MAX {
            return Err(too_many(format!(
                "the converted routes would require more than {ENTRIES_MAX} match entries"
            )));
        }
    }

    let mut routes = later;
    routes.reverse();
    routes.sort_by_key(|route| route.rule.position);

    Ok(tables(&routes, hosts))
}

/// Returns, for each exact path, the index of the first rule that gets all requests for it.
fn first_rule_by_exact_path<'a>(rules: &[&'a Rule]) -> BTreeMap<&'a str, usize> {
    let mut first_rules = BTreeMap::new();
    for (index, rule) in rules.iter().enumerate() {
        if let Paths::Exact(path) = &rule.paths
            && rule.depends_only_on_path()
        {
            first_rules.entry(path.as_str()).or_insert(index);
        }
    }

    first_rules
}

fn too_many(message: String) -> ConvertError {
    ConvertError::too_large(message, "split the configuration into smaller parts")
}

/// Returns `rules` without those whose requests all go to an earlier rule.
fn reachable(rules: &[Rule]) -> Vec<&Rule> {
    let mut taken_prefixes = BTreeSet::new();
    let mut taken_paths = BTreeSet::new();
    let mut reachable = Vec::new();
    for rule in rules {
        let start = rule.paths.start();
        let has_taken_prefix = (1..=start.len())
            .filter_map(|end| start.get(..end))
            .any(|prefix| taken_prefixes.contains(prefix));
        let is_taken_path = matches!(rule.paths, Paths::Exact(_)) && taken_paths.contains(start);
        if has_taken_prefix || is_taken_path {
            continue;
        }

        reachable.push(rule);
        match rule.paths {
            Paths::Exact(_) if rule.depends_only_on_path() => {
                taken_paths.insert(start);
            }
            Paths::Prefix(_) if rule.depends_only_on_path() => {
                taken_prefixes.insert(start);
            }
            _ => {}
        }
    }

    reachable
}

/// Returns the methods for which `earlier` rules get all requests of `rule`. It looks only at rules
/// that were made from the same location or route of the original, and so have the same `position`.
fn taken_methods<'a>(rule: &Rule, earlier: &[&'a Rule]) -> Vec<&'a str> {
    earlier
        .iter()
        .rev()
        .take_while(|other| other.position == rule.position)
        .filter(|other| other.paths == rule.paths && !other.has_conditions())
        .flat_map(|other| &other.methods)
        .map(String::as_str)
        .collect()
}

/// Returns the path pattern for `match` that comes closest to `paths`.
fn path_pattern(paths: &Paths, taken: &TakenEarlier<'_>) -> (String, PathKind) {
    let start = paths.start();
    if !is_plain(start) {
        let deepest_plain_directory = start
            .match_indices('/')
            .map(|(at, _)| &start[..=at])
            .take_while(|directory| is_plain(directory))
            .last()
            .unwrap_or("/");
        return (deepest_plain_directory.into(), PathKind::Directory);
    }

    match paths {
        Paths::Exact(_) => (start.into(), PathKind::Exact),
        Paths::Directory(_) => (format!("{start}/"), PathKind::Directory),
        // `/a/**` also matches `/a`, which does no harm if an earlier rule takes that path.
        _ if start == "/" || taken.path_without_slash => (start.into(), PathKind::Directory),
        _ => (start.into(), PathKind::Prefix),
    }
}

/// Returns the entries that say what `rule` itself matches: one for each of its hosts.
fn own_entries<'a>(rule: &'a Rule, path: &str, kind: PathKind) -> Vec<MatchEntry<'a>> {
    let hosts: Vec<&str> = if rule.hosts.is_empty() {
        vec![""]
    } else {
        rule.hosts.iter().map(String::as_str).collect()
    };

    hosts
        .into_iter()
        .map(|host| MatchEntry {
            host,
            path: path.into(),
            kind,
            methods: rule.methods.iter().map(String::as_str).collect(),
        })
        .collect()
}

/// Returns the entries that `rule` needs in addition to its `own`, so that no `later` route wins
/// by being more specific.
fn additional_entries<'a>(
    rule: &Rule,
    own: &[MatchEntry<'a>],
    later: &[Route<'a>],
) -> BTreeSet<MatchEntry<'a>> {
    let start = rule.paths.start();
    let rivals = later
        .iter()
        .filter(|other| rule.paths.may_overlap(&other.rule.paths))
        .flat_map(|other| &other.entries)
        .filter(|rival| rival.path.starts_with(start) || start.starts_with(&rival.path));

    let mut entries = BTreeSet::new();
    for rival in rivals {
        for entry in own {
            if rival.specificity() > entry.specificity() {
                entries.extend(entry.intersection(rival));
            }
        }
    }

    entries
}

/// Adds to `later` a copy of `route` for each set of conditions that it needs, ranked above the
/// routes that it ties with. Returns the number of copies.
fn add_copies<'a>(route: &Route<'a>, later: &mut Vec<Route<'a>>) -> usize {
    let mut tied: Vec<usize> = (0..later.len())
        .filter(|index| later[*index].ties_with(route))
        .collect();

    let needed = needed_conditions(route, &tied, later);
    for index in needed.unbeatable {
        later[index].wins_wrongly = true;
    }

    let count = needed.sets.len();
    for conditions in needed.sets {
        let mut copy = Route {
            conditions,
            entries: route.entries.clone(),
            ..*route
        };
        copy.rank_above(tied.iter().map(|index| &later[*index]));

        // The next copy has to rank above this one too: a request that repeats a header or
        // parameter with different values can meet the conditions of both.
        tied.push(later.len());
        later.push(copy);
    }

    count
}

/// What it takes for a route to win against later routes that have more conditions.
struct NeededConditions {
    /// The conditions of each copy of the route: its own, and then its own combined with those of
    /// each later route that would otherwise win.
    sets: Vec<Conditions>,
    /// The indices of the later routes whose conditions cannot be combined with the route's own.
    unbeatable: Vec<usize>,
}

/// Compares the conditions of `route` with those of the `later` routes at the indices `tied`.
fn needed_conditions(route: &Route<'_>, tied: &[usize], later: &[Route<'_>]) -> NeededConditions {
    let mut sets = vec![route.conditions.clone()];
    let mut unbeatable = Vec::new();
    for &index in tied {
        let other = &later[index];
        let would_win = other.conditions.counts() > route.conditions.counts()
            && route.rule.paths.may_overlap(&other.rule.paths);
        if !would_win {
            continue;
        }

        let mut joined = other.conditions.clone();
        match joined.join(&route.conditions) {
            Conflict::None if !sets.contains(&joined) => sets.push(joined),
            Conflict::None | Conflict::Exclusive => {}
            Conflict::Overlapping => unbeatable.push(index),
        }
    }

    NeededConditions { sets, unbeatable }
}

impl<'a> Route<'a> {
    /// Chooses the `match` entries of the route for `rule`, and whether it needs a `path_regex`.
    fn new(rule: &'a Rule, taken: &TakenEarlier<'_>, later: &[Self]) -> Self {
        let (path, kind) = path_pattern(&rule.paths, taken);
        let own = own_entries(rule, &path, kind);
        let mut entries = additional_entries(rule, &own, later);
        entries.retain(|entry| {
            let methods = &entry.methods;
            methods.is_empty() || methods.iter().any(|method| !taken.methods.contains(method))
        });
        entries.extend(own);

        let match_expresses_paths =
            is_plain(rule.paths.start()) && !matches!(rule.paths, Paths::Regex { .. });
        let can_capture = match_can_capture_rest(&rule.paths, &path, &entries);
        let needs_regex_for_rest = !can_capture && uses_capture(&rule.table.keys, "rest");

        Self {
            rule,
            entries,
            conditions: Conditions::from_table(&rule.table),
            has_regex: !match_expresses_paths || needs_regex_for_rest,
            can_capture,
            priority: 0,
            wins_wrongly: false,
        }
    }

    fn ties_with(&self, other: &Self) -> bool {
        self.entries
            .iter()
            .any(|own| other.entries.iter().any(|entry| own.ties_with(entry)))
    }

    /// Gives this route the `path_regex` and priority that it needs to win against the later routes
    /// that share one of its `match` entries.
    fn rank_above<'o>(&mut self, tied: impl Iterator<Item = &'o Route<'o>>) {
        let rivals: Vec<_> = tied
            .filter(|other| other.conditions.counts() == self.conditions.counts())
            .collect();

        // shoal prefers a route with a `path_regex` before it looks at `priority`.
        self.has_regex |= rivals
            .iter()
            .any(|other| other.has_regex && self.rule.paths.may_overlap(&other.rule.paths));

        self.priority = rivals
            .iter()
            .filter(|other| other.has_regex == self.has_regex)
            .map(|other| other.priority + 1)
            .max()
            .unwrap_or(0);
    }

    /// Returns the generated route's `path_regex`, without the names of unused groups. Returns
    /// `None` if the route needs the capture `rest` (the path after its prefix) and the expression
    /// hides where that begins.
    fn path_regex(&self) -> Option<String> {
        let Rule { paths, table, .. } = self.rule;
        let needs_rest = uses_capture(&table.keys, "rest") && !self.can_capture;
        let regex = match paths {
            // `match` has the exact path already. With one expression for all such paths, `tables`
            // can merge their routes.
            Paths::Exact(path) if is_plain(path) => "/(?<rest>.*)".into(),
            Paths::Regex { start, regex } if needs_rest && !has_rest_group(regex) => {
                with_rest_group(start, regex)?
            }
            paths => paths.regex(),
        };

        let regex = if needs_rest {
            regex
        } else {
            regex.replace("(?<rest>.*)", ".*")
        };
        Some(without_unused_names(&regex, &table.keys))
    }

    /// Returns the rule's table with the route's conditions, `path_regex` and `priority`. It still
    /// lacks `id` and `match`.
    fn table(&self) -> Table {
        let mut table = self.rule.table.clone();
        let mut matching = self.conditions.keys();
        if self.has_regex {
            let regex = match self.path_regex() {
                Some(regex) => regex,
                None => {
                    let why = "the route uses the remainder of the path, but its `path_regex` has \
                               no group that captures it";
                    table.closed.push(why.into());
                    self.rule.paths.regex()
                }
            };
            matching.push(("path_regex", regex.into()));
        }
        if self.priority > 0 {
            matching.push(("priority", json!(self.priority)));
        }

        table.keys.retain(|(key, _)| !CONDITIONS.contains(key));
        let after_listen = table
            .keys
            .iter()
            .take_while(|(key, _)| *key == "listen")
            .count();
        table.keys.splice(after_listen..after_listen, matching);

        if self.wins_wrongly {
            table.closed.push(
                "shoal prefers the route with more header conditions, so this route would receive \
                 requests that the original configuration sends to another route"
                    .into(),
            );
        }

        table
    }

    /// Returns the values for the route's `match`. An entry without a host is repeated for each of
    /// `hosts`.
    fn matches(&self, hosts: &[String], captures_rest: bool) -> Vec<Value> {
        let mut matches = Vec::new();
        for entry in &self.entries {
            if entry.host.is_empty() {
                matches.extend(hosts.iter().map(|host| entry.written(host, captures_rest)));
            } else {
                matches.push(entry.written(entry.host, captures_rest));
            }
        }

        matches
    }
}

/// Whether the `entries` for `paths` can capture what follows `prefix` as `rest`. An entry with a
/// longer prefix, or with an exact path, would capture too little.
fn match_can_capture_rest(paths: &Paths, prefix: &str, entries: &BTreeSet<MatchEntry<'_>>) -> bool {
    let regex_captures_rest = matches!(paths, Paths::Regex { regex, .. } if has_rest_group(regex));
    let all_have_prefix = entries
        .iter()
        .all(|entry| entry.path == prefix && entry.kind != PathKind::Exact);

    is_plain(paths.start()) && !regex_captures_rest && all_have_prefix
}

fn has_rest_group(regex: &str) -> bool {
    regex.contains("(?<rest>")
}

/// Puts the part of `regex` that follows the literal `start` into the group `rest`. Returns `None`
/// if it is not clear where that part begins.
fn with_rest_group(start: &str, regex: &str) -> Option<String> {
    let escaped_start = escape(start);
    if let Some(rest) = regex.strip_prefix(&escaped_start)
        && !rest.starts_with(['*', '+', '?', '{'])
    {
        Some(format!("{escaped_start}(?<rest>{rest})"))
    } else if start == "/" && regex.starts_with(".*\\.") {
        // The expression only asks for a file extension, as `.*\.php` does.
        Some(format!("/(?<rest>{regex})"))
    } else {
        None
    }
}

/// Removes the name from each group of `regex` that no value in `keys` refers to.
fn without_unused_names(regex: &str, keys: &Keys) -> String {
    let mut pieces = regex.split("(?<");
    let mut written = pieces.next().unwrap_or_default().to_string();
    for piece in pieces {
        written += &match piece.split_once('>') {
            Some((name, after)) if !uses_capture(keys, name) => format!("({after}"),
            _ => format!("(?<{piece}"),
        };
    }

    written
}

/// Whether a value in `keys` has the placeholder for `capture`, as `request.path = "/v2/{rest}"`
/// has for `rest`.
fn uses_capture(keys: &Keys, capture: &str) -> bool {
    let placeholder = format!("{{{capture}}}");
    keys.iter()
        .any(|(_, value)| value.to_string().contains(&placeholder))
}

/// The routes that have the same id and differ only in their matches.
struct MergedRoute<'a> {
    id: &'a str,
    matches: Vec<Value>,
    table: Table,
}

impl MergedRoute<'_> {
    fn merge(&mut self, mut other: Self) {
        other.matches.retain(|entry| !self.matches.contains(entry));
        self.matches.extend(other.matches);

        let mut comments = other.table.comments;
        comments.retain(|comment| !self.table.comments.contains(comment));
        self.table.comments.extend(comments);
    }
}

/// Returns a text that is equal for tables that differ at most in their comments. JSON values do
/// not implement `Ord`, so the keys of a table cannot be the key of a map themselves.
fn comparable_text(table: &Table) -> String {
    json!([table.keys, table.closed]).to_string()
}

/// Turns routes into TOML tables. Routes with the same id that differ only in their matches become
/// one table, as far as its `match` has room.
fn tables(routes: &[Route<'_>], hosts: &[String]) -> Vec<Table> {
    let mut merged: Vec<MergedRoute<'_>> = Vec::new();
    let mut indices: BTreeMap<(&str, String), usize> = BTreeMap::new();
    for route in routes {
        let id = route.rule.id.as_str();
        let table = route.table();
        let captures_rest = route.can_capture && uses_capture(&table.keys, "rest");
        let matches = route.matches(hosts, captures_rest);

        let index = *indices
            .entry((id, comparable_text(&table)))
            .or_insert(merged.len());
        let new = MergedRoute { id, matches, table };
        match merged.get_mut(index) {
            Some(earlier) => earlier.merge(new),
            None => merged.push(new),
        }
    }

    let mut tables = Vec::new();
    for MergedRoute { id, matches, table } in merged {
        for chunk in matches.chunks(MATCHES_MAX) {
            let mut keys = vec![("id", json!(id)), ("match", one_or_many(chunk.to_vec()))];
            keys.extend(table.keys.iter().cloned());
            tables.push(Table {
                keys,
                ..table.clone()
            });
        }
    }

    tables
}
