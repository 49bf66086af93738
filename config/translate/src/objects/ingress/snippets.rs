//! Applies the nginx snippet annotations of a host's Ingresses to its paths.
//!
//! Most snippets treat all requests of a path alike, or distinguish them by method or header. Such
//! snippets add settings and routes to that path. If a snippet reads the request path or contains a
//! `location`, all paths of the host are converted together. Each route of the host then matches by
//! a regular expression and has a priority.

use super::{annotations::Annotations, paths::IngressPath};
use crate::{
    convert::nginx::ingress::{IngressLocation, IngressServer, Snippet, SnippetRule},
    objects::{
        ObjectKey,
        error::MatchError,
        fingerprint,
        specs::ingress::{Ingress, PathType},
        table::{Entry, Origin, Table},
    },
};
use serde_json::Value;
use std::{cmp::Reverse, collections::HashSet, sync::Arc};

/// The rules converted from a host's nginx snippets, for requests with one scheme (HTTP or HTTPS)
/// or with either.
#[derive(Clone, Hash)]
pub(super) struct RuleList {
    /// Whether the rules are for HTTPS or for HTTP. `None` if they are for both.
    pub(super) is_tls: Option<bool>,
    pub(super) rules: Vec<SnippetRule>,
}

/// The rules for an Ingress host whose nginx snippets are converted together instead of path by
/// path.
pub(super) struct ConvertedHost {
    /// A hash of all inputs that the nginx snippets of the Ingress host were converted from.
    fingerprint: u64,
    /// For each generated nginx location: its Ingress, and its index among the paths of that
    /// Ingress.
    pub(super) paths: Vec<(ObjectKey, usize)>,
    /// The routing rules converted from nginx snippets, for the Ingress host and then for each
    /// alias. An error says why all paths refuse requests.
    pub(super) lists: Vec<Result<Vec<RuleList>, MatchError>>,
}

impl std::hash::Hash for ConvertedHost {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.fingerprint.hash(state);
    }
}

/// The `server-snippet`s of a host, each with its namespace.
#[derive(Clone, Default, Hash)]
pub(super) struct ServerSnippets(Vec<(Arc<str>, String)>);

impl ServerSnippets {
    pub(super) fn add(&mut self, namespace: &Arc<str>, text: &str) {
        let snippet = (Arc::clone(namespace), text.to_string());
        if !self.0.contains(&snippet) {
            self.0.push(snippet);
        }
    }

    fn for_namespace(&self, namespace: &str) -> Vec<Snippet> {
        self.0
            .iter()
            .filter(|(own, _)| **own == *namespace)
            .map(|(_, text)| ("server-snippet", text.clone()))
            .collect()
    }

    /// Returns the nginx location for a path of the Ingress `key`, with its snippets. Server
    /// snippets from the namespace of the host's `oldest` Ingress apply to all paths. Those of
    /// another namespace apply only to its own paths, and so become a part of their locations.
    fn location(
        &self,
        oldest: &ObjectKey,
        key: &ObjectKey,
        ingress: &Ingress,
        path: &IngressPath,
    ) -> IngressLocation {
        let annotations = Annotations::from_ingress(ingress);
        let mut snippets = if key.namespace == oldest.namespace {
            Vec::new()
        } else {
            self.for_namespace(&key.namespace)
        };

        snippets.extend(snippet("configuration-snippet", &annotations));

        let is_grpc = annotations
            .get("backend-protocol")
            .is_some_and(|protocol| protocol.to_ascii_uppercase().starts_with("GRPC"));

        IngressLocation {
            patterns: all_paths(),
            variables: path.variables(key),
            snippets,
            rewrite: None,
            is_grpc,
        }
    }

    /// Converts the nginx snippets of one Ingress path into routing rules, on a host that is
    /// converted path by path. `None` if no snippet applies to the path.
    pub(super) fn rules_of_path(
        &self,
        oldest: &ObjectKey,
        key: &ObjectKey,
        ingress: &Ingress,
        path: &IngressPath,
        name: &str,
    ) -> Option<Result<Vec<RuleList>, MatchError>> {
        let server = IngressServer {
            snippets: self.for_namespace(&oldest.namespace),
            locations: vec![self.location(oldest, key, ingress, path)],
        };
        let has_any = !server.snippets.is_empty() || !server.locations[0].snippets.is_empty();
        has_any.then(|| rule_lists(&server, name))
    }
}

/// Whether the nginx snippets of an Ingress depend on the request path, for example through a
/// `rewrite` or a `location` block.
pub(super) fn depend_on_path(annotations: &Annotations<'_>) -> bool {
    let of_server = snippet("server-snippet", annotations);
    let of_location = snippet("configuration-snippet", annotations);
    if of_server.is_none() && of_location.is_none() {
        return false;
    }

    let mut both = of_server.iter().chain(&of_location);
    if both.any(|(_, text)| has_path_directive(text)) {
        return true;
    }

    // A snippet can also read the path through a variable such as `$uri`. To find out, it is
    // converted for a made-up host.
    let location = IngressLocation {
        patterns: all_paths(),
        snippets: Vec::from_iter(of_location),
        ..Default::default()
    };
    let server = IngressServer {
        snippets: Vec::from_iter(of_server),
        locations: vec![location],
    };
    let Ok(lists) = rule_lists(&server, "any.invalid") else {
        return false;
    };

    lists
        .iter()
        .flat_map(|list| &list.rules)
        .any(SnippetRule::depends_on_path)
}

fn snippet(name: &'static str, annotations: &Annotations<'_>) -> Option<Snippet> {
    Some((name, annotations.get(name)?.to_string()))
}

fn has_path_directive(snippet: &str) -> bool {
    snippet
        .split([' ', '\t', '\n', ';', '{', '}'])
        .any(|word| word == "rewrite" || word == "location")
}

/// Converts the snippets of `server` for requests to the host `name`: once for each scheme if they
/// read it, and otherwise once for both.
fn rule_lists(server: &IngressServer, name: &str) -> Result<Vec<RuleList>, MatchError> {
    let is_known = !name.is_empty() && !name.starts_with('*');
    let host = is_known.then_some(name);
    let schemes: &[Option<bool>] = if server.has_condition_on(&["scheme", "$https"]) {
        &[Some(false), Some(true)]
    } else {
        &[None]
    };

    let mut lists = Vec::new();
    for &is_tls in schemes {
        let rules = server
            .rules(host, is_tls)
            .map_err(|why| MatchError::Snippet { why })?;
        lists.push(RuleList { is_tls, rules });
    }

    Ok(lists)
}

/// The inputs from which the nginx snippets of an Ingress host are converted.
pub(super) struct HostInputs<'a> {
    /// The host and its aliases.
    pub(super) names: Vec<&'a str>,
    /// The oldest Ingress of the host.
    pub(super) oldest: &'a ObjectKey,
    pub(super) snippets: &'a ServerSnippets,
    pub(super) is_regex: bool,
    /// The Ingresses of the host, oldest first.
    pub(super) ingresses: &'a [(ObjectKey, Ingress)],
}

/// An Ingress path of a host, with its Ingress and its index among the paths of that Ingress.
struct HostPath<'a> {
    key: &'a ObjectKey,
    ingress: &'a Ingress,
    position: usize,
    path: IngressPath,
}

impl HostInputs<'_> {
    /// Returns the paths of the host in the order of their nginx locations, without those of ACME
    /// challenges.
    fn paths(&self) -> Vec<HostPath<'_>> {
        let mut paths = Vec::new();
        for (key, ingress) in self.ingresses {
            for (position, path) in IngressPath::all_of(ingress).into_iter().enumerate() {
                if path.host == self.names[0] && !path.is_challenge() {
                    paths.push(HostPath {
                        key,
                        ingress,
                        position,
                        path,
                    });
                }
            }
        }

        // nginx tries the longest expression first. The sort is stable, so of two equal paths the
        // older comes first.
        paths.sort_by_key(|HostPath { path, .. }| (path.is_fallback(), Reverse(path.path.len())));
        paths
    }

    fn location(&self, host_path: &HostPath<'_>) -> IngressLocation {
        let HostPath {
            key, ingress, path, ..
        } = host_path;
        let mut location = self.snippets.location(self.oldest, key, ingress, path);
        location.patterns = patterns(path, self.is_regex);

        if let Some(target) = Annotations::from_ingress(ingress).get("rewrite-target")
            && target != path.path
        {
            let regex = format!("(?i)^{}", path.path.trim_start_matches('^'));
            location.rewrite = Some((regex, target.to_string()));
        }

        location
    }
}

impl ConvertedHost {
    /// Converts the nginx snippets of all paths of an Ingress host together. Returns `earlier` if
    /// the inputs have not changed.
    pub(super) fn new(inputs: &HostInputs<'_>, earlier: Option<&Arc<Self>>) -> Arc<Self> {
        let mut server = IngressServer {
            snippets: inputs.snippets.for_namespace(&inputs.oldest.namespace),
            locations: Vec::new(),
        };

        let mut seen = HashSet::new();
        let mut paths = Vec::new();
        for host_path in inputs.paths() {
            // If two paths generate the same nginx location, only the first keeps it.
            let mut location = inputs.location(&host_path);
            location
                .patterns
                .retain(|pattern| seen.insert(pattern.clone()));

            server.locations.push(location);
            paths.push((host_path.key.clone(), host_path.position));
        }

        let fingerprint = fingerprint(&(&server, &paths, &inputs.names));
        if let Some(earlier) = earlier
            && earlier.fingerprint == fingerprint
        {
            return Arc::clone(earlier);
        }

        let mut lists = vec![rule_lists(&server, inputs.names[0])];
        let reads_host = server.has_condition_on(&["host"]);
        for alias in &inputs.names[1..] {
            if reads_host {
                lists.push(rule_lists(&server, alias));
            } else {
                lists.push(lists[0].clone());
            }
        }

        Arc::new(Self {
            fingerprint,
            paths,
            lists,
        })
    }
}

/// Returns the arguments of each nginx `location` block that ingress-nginx generates for an Ingress
/// path, such as `=` and `/a`.
fn patterns(path: &IngressPath, is_regex: bool) -> Vec<Vec<String>> {
    let text = &path.path;
    match path.kind {
        _ if text == "/" && (is_regex || path.kind != PathType::Exact) => all_paths(),
        _ if is_regex => vec![vec![
            "~*".into(),
            format!("^{}", text.trim_start_matches('^')),
        ]],
        PathType::Exact => vec![vec!["=".into(), text.clone()]],
        PathType::Prefix if !text.ends_with('/') => {
            vec![vec![format!("{text}/")], vec!["=".into(), text.clone()]]
        }
        _ => vec![vec![text.clone()]],
    }
}

/// Returns the patterns of `location /`.
fn all_paths() -> Vec<Vec<String>> {
    vec![vec!["/".into()]]
}

/// Returns the route settings of a snippet rule as a table. Headers get separate entries, so that
/// an error in one response header drops only that header.
pub(super) fn keys_of(rule: &SnippetRule) -> Table {
    let mut table = Table::default();

    // A stack of values, each with the parts of its dotted key. The first key is on top.
    let mut pending: Vec<(Vec<String>, &Value)> = rule
        .keys
        .iter()
        .rev()
        .map(|(key, value)| (key.split('.').map(String::from).collect(), value))
        .collect();

    while let Some((path, value)) = pending.pop() {
        if let Value::Object(members) = value
            && has_separate_entries(&path)
        {
            for (name, member) in members {
                let mut member_path = path.clone();
                member_path.push(name.clone());
                pending.push((member_path, member));
            }
            continue;
        }

        // An invalid optional value is dropped. An invalid required one makes the route answer 503.
        let origin = match path[0].as_str() {
            "response" | "deadlines" => {
                Origin::Optional(format!("`{}` of a snippet", path.join(".")).into())
            }
            _ => Origin::Required("a snippet".into()),
        };
        table.put(Entry {
            path,
            value: value.clone(),
            origin: Some(origin),
        });
    }

    table
}

/// Whether each member of the table at the dotted key `path` gets an entry of its own, as each
/// header in `response.set` does.
fn has_separate_entries(path: &[String]) -> bool {
    let last = path[path.len() - 1].as_str();
    match path[0].as_str() {
        "headers" | "query" | "deadlines" => path.len() == 1,
        "request" | "response" => matches!(last, "set" | "add" | "on_success") && path.len() <= 3,
        _ => false,
    }
}
