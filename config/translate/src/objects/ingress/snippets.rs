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

    fn of(&self, namespace: &str) -> Vec<Snippet> {
        self.0
            .iter()
            .filter(|(own, _)| **own == *namespace)
            .map(|(_, text)| ("server-snippet", text.clone()))
            .collect()
    }

    /// Returns the nginx location for an Ingress path with its snippets. Server snippets of the
    /// namespace that named the host first apply to all paths; those of another namespace apply
    /// only to its own paths.
    fn location(
        &self,
        first: &ObjectKey,
        (key, ingress): (&ObjectKey, &Ingress),
        path: &IngressPath,
    ) -> IngressLocation {
        let annotations = Annotations::of(ingress);
        let mut snippets = if key.namespace == first.namespace {
            Vec::new()
        } else {
            self.of(&key.namespace)
        };

        snippets.extend(
            annotations
                .get("configuration-snippet")
                .map(|text| ("configuration-snippet", text.to_string())),
        );

        let is_grpc = annotations
            .get("backend-protocol")
            .is_some_and(|it| it.to_ascii_uppercase().starts_with("GRPC"));

        IngressLocation {
            patterns: vec![vec!["/".into()]],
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
        first: &ObjectKey,
        ingress: (&ObjectKey, &Ingress),
        (path, name): (&IngressPath, &str),
    ) -> Option<Result<Vec<RuleList>, MatchError>> {
        let server = IngressServer {
            snippets: self.of(&first.namespace),
            locations: vec![self.location(first, ingress, path)],
        };
        let has_any = !server.snippets.is_empty() || !server.locations[0].snippets.is_empty();
        has_any.then(|| lists(&server, name))
    }
}

/// Whether the nginx snippets of an Ingress depend on the request path, for example through a
/// `rewrite` or a `location` block.
pub(super) fn depend_on_path(annotations: &Annotations<'_>) -> bool {
    let snippet = |name| Vec::from_iter(annotations.get(name).map(|text| (name, text.to_string())));
    let location = IngressLocation {
        patterns: vec![vec!["/".into()]],
        snippets: snippet("configuration-snippet"),
        ..Default::default()
    };
    let server = IngressServer {
        snippets: snippet("server-snippet"),
        locations: vec![location],
    };

    let mut texts = server
        .snippets
        .iter()
        .chain(&server.locations[0].snippets)
        .map(|(_, text)| text)
        .peekable();
    if texts.peek().is_none() {
        return false;
    }

    let has_step = |text: &String| {
        text.split([' ', '\t', '\n', ';', '{', '}'])
            .any(|word| word == "rewrite" || word == "location")
    };

    let has_captures = |list: &RuleList| list.rules.iter().any(SnippetRule::depends_on_path);
    texts.any(has_step)
        || lists(&server, "any.invalid").is_ok_and(|lists| lists.iter().any(has_captures))
}

fn lists(server: &IngressServer, name: &str) -> Result<Vec<RuleList>, MatchError> {
    let is_known = !name.is_empty() && !name.starts_with('*');
    let host = is_known.then_some(name);
    let schemes: &[Option<bool>] = if server.has_condition_on(&["scheme", "$https"]) {
        &[Some(false), Some(true)]
    } else {
        &[None]
    };

    schemes
        .iter()
        .map(|is_tls| {
            Ok(RuleList {
                is_tls: *is_tls,
                rules: server
                    .rules(host, *is_tls)
                    .map_err(|why| MatchError::Snippet { why })?,
            })
        })
        .collect()
}

/// The inputs from which the nginx snippets of an Ingress host are converted.
pub(super) struct HostInputs<'a> {
    /// The host and its aliases.
    pub(super) names: Vec<&'a str>,
    pub(super) first: &'a ObjectKey,
    pub(super) snippets: &'a ServerSnippets,
    pub(super) is_regex: bool,
    /// The Ingresses of the host, oldest first.
    pub(super) ingresses: &'a [(ObjectKey, Ingress)],
}

impl ConvertedHost {
    /// Converts the nginx snippets of all paths of an Ingress host together. Returns `earlier` if
    /// the inputs have not changed.
    pub(super) fn of(inputs: &HostInputs<'_>, earlier: Option<&Arc<Self>>) -> Arc<Self> {
        let mut all = Vec::new();
        for (key, ingress) in inputs.ingresses {
            let own = IngressPath::all_of(ingress)
                .into_iter()
                .enumerate()
                .filter(|(_, path)| path.host == inputs.names[0]);
            all.extend(
                own.filter(|(_, path)| !path.is_challenge())
                    .map(|(position, path)| (key, ingress, position, path)),
            );
        }

        // Of two with one location the older counts, and nginx tries the longest expression first.
        all.sort_by_key(|(.., path)| (path.kind == PathType::Fallback, Reverse(path.path.len())));
        let mut seen = HashSet::new();
        let mut server = IngressServer {
            snippets: inputs.snippets.of(&inputs.first.namespace),
            locations: Vec::new(),
        };

        let mut paths = Vec::new();
        for (key, ingress, position, path) in all {
            let mut location = inputs
                .snippets
                .location(inputs.first, (key, ingress), &path);
            location.patterns = patterns(&path, inputs.is_regex);
            location
                .patterns
                .retain(|pattern| seen.insert(pattern.clone()));

            let target = Annotations::of(ingress)
                .get("rewrite-target")
                .filter(|target| *target != path.path);
            location.rewrite = target.map(|target| {
                (
                    format!("(?i)^{}", path.path.trim_start_matches('^')),
                    target.to_string(),
                )
            });

            server.locations.push(location);
            paths.push((key.clone(), position));
        }

        let fingerprint = fingerprint(&(&server, &paths, &inputs.names));
        if let Some(earlier) = earlier.filter(|earlier| earlier.fingerprint == fingerprint) {
            return Arc::clone(earlier);
        }

        let own = lists(&server, inputs.names[0]);
        let reads_host = server.has_condition_on(&["host"]);
        let of_aliases = inputs.names[1..].iter().map(|alias| {
            if reads_host {
                lists(&server, alias)
            } else {
                own.clone()
            }
        });

        Arc::new(Self {
            fingerprint,
            paths,
            lists: [own.clone()].into_iter().chain(of_aliases).collect(),
        })
    }
}

/// Returns the arguments of each nginx `location` block that ingress-nginx generates for an Ingress
/// path, such as `=` and `/a`.
fn patterns(path: &IngressPath, is_regex: bool) -> Vec<Vec<String>> {
    let text = &path.path;
    match path.kind {
        _ if text == "/" && (is_regex || path.kind != PathType::Exact) => vec![vec!["/".into()]],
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

/// Returns the route settings of a snippet rule as a table. Headers get separate entries, so that
/// an error in one response header drops only that header.
pub(super) fn keys_of(rule: &SnippetRule) -> Table {
    let mut table = Table::default();
    let mut open: Vec<(Vec<String>, &Value)> = rule
        .keys
        .iter()
        .rev()
        .map(|(key, value)| (key.split('.').map(String::from).collect(), value))
        .collect();

    while let Some((path, value)) = open.pop() {
        let is_merged = match (path[0].as_str(), path[path.len() - 1].as_str()) {
            ("headers" | "query" | "deadlines", _) => path.len() == 1,
            ("request" | "response", last) => {
                matches!(last, "set" | "add" | "on_success") && path.len() <= 3
            }
            _ => false,
        };

        match value {
            Value::Object(members) if is_merged => open.extend(
                members
                    .iter()
                    .map(|(name, value)| ([&path[..], std::slice::from_ref(name)].concat(), value)),
            ),
            _ => {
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
        }
    }

    table
}
