//! Determines which requests an Ingress path matches, following how nginx chooses between the
//! locations that ingress-nginx generates.

use super::{FALLBACK_PRIORITY, annotations::Annotations, hosts::hosts_of, snippets};
use crate::{
    convert::{
        expression::from_nginx,
        nginx::ingress::{LocationVariables, SnippetRule},
        paths::{Paths, encode, escape},
        toml_text::one_or_many,
    },
    objects::{
        ObjectKey, challenges,
        context::Context,
        error::{AnnotationError, MatchError},
        problem::Reason,
        routes::matches::literal_path,
        specs::ingress::{Ingress, IngressBackend, PathType},
        table::Table,
        text, texts,
        unknown_fields::{Step, item_path},
    },
};
use std::collections::BTreeMap;

/// A path of an Ingress with its backend.
#[derive(Default)]
pub(super) struct IngressPath {
    /// The host of the path's rule. Empty means all hosts.
    pub(super) host: String,
    pub(super) path: String,
    pub(super) kind: PathType,
    pub(super) backend: IngressBackend,
    /// Where the path stands in the `spec`. Empty for a fallback.
    pub(super) place: Vec<Step>,
}

impl IngressPath {
    /// Returns the paths that an Ingress lists, followed by the fallback paths of its hosts.
    pub(super) fn all_of(ingress: &Ingress) -> Vec<Self> {
        let mut paths: Vec<Self> = Vec::new();
        for (number, rule) in ingress.spec.rules.iter().enumerate() {
            let listed = rule.http.paths.iter().enumerate();
            paths.extend(listed.map(|(position, written)| Self {
                place: item_path(&[("rules", number), ("http.paths", position)]),
                host: rule.host.to_ascii_lowercase(),
                path: if written.path.is_empty() {
                    "/".into()
                } else {
                    written.path.clone()
                },
                kind: written.path_type,
                backend: written.backend.clone(),
            }));
        }

        if let Some(backend) = &ingress.spec.default_backend {
            for host in hosts_of(ingress) {
                paths.push(Self::fallback(host, backend.clone()));
            }
        } else if answers_by_itself(ingress) {
            // ingress-nginx gives a host without paths a `location /`, and applies the annotations
            // to it.
            for host in hosts_of(ingress) {
                if !host.is_empty() && paths.iter().all(|path| path.host != host) {
                    paths.push(Self::fallback(host, IngressBackend::default()));
                }
            }
        }

        paths
    }

    /// Returns the path that gets the requests for `host` that no other path matches.
    fn fallback(host: String, backend: IngressBackend) -> Self {
        Self {
            host,
            path: "/".into(),
            kind: PathType::Fallback,
            place: Vec::new(),
            backend,
        }
    }

    /// Returns the position of the path whose backend gets the connections of a host that is passed
    /// through: `/`, or else the default backend.
    pub(super) fn root_of(paths: &[Self], host: &str) -> Option<usize> {
        let mut paths = paths.iter();
        paths.position(|path| path.host == host && path.path == "/")
    }

    pub(super) fn takes_all(&self) -> bool {
        self.path == "/" && self.kind != PathType::Exact
    }

    pub(super) fn is_fallback(&self) -> bool {
        self.kind == PathType::Fallback
    }

    /// Whether this is the path of an ACME challenge. Such a path is matched exactly, whatever its
    /// type is.
    pub(super) fn is_challenge(&self) -> bool {
        challenges::is_challenge(&self.path)
    }

    /// Returns the variables that ingress-nginx sets in the location of this path.
    pub(super) fn variables(&self, ingress: &ObjectKey) -> LocationVariables {
        let service = self.backend.service.clone().unwrap_or_default();
        let port = service
            .port
            .port()
            .map(|port| port.to_string())
            .unwrap_or_default();

        LocationVariables(vec![
            (
                "proxy_upstream_name",
                format!("{}-{}-{port}", ingress.namespace, service.name),
            ),
            ("namespace", ingress.namespace.to_string()),
            ("ingress_name", ingress.name.to_string()),
            ("service_name", service.name),
            ("service_port", port),
            ("location_path", self.path.clone()),
        ])
    }
}

/// Whether an annotation may answer requests, so that a host needs no backend.
fn answers_by_itself(ingress: &Ingress) -> bool {
    let annotations = Annotations::from_ingress(ingress);

    // Each annotation, with a text that its value has to contain. The empty text fits any value.
    let signs = [
        ("permanent-redirect", ""),
        ("temporal-redirect", ""),
        ("rewrite-target", "://"),
        ("configuration-snippet", "return "),
        ("configuration-snippet", "rewrite "),
    ];

    signs.into_iter().any(|(name, sign)| {
        annotations
            .get(name)
            .is_some_and(|value| value.contains(sign))
    })
}

/// The route keys that match the requests of an Ingress path.
#[derive(Clone, Default)]
pub(super) struct PathMatch {
    pub(super) keys: Table,
    /// For an Ingress path with a trailing slash, such as `/a/`: the match for `/a`, if that is
    /// redirected to it.
    pub(super) without_slash: Option<Table>,
    /// The names of the route's path captures, by group number in the Ingress path's regular
    /// expression.
    pub(super) captures: BTreeMap<String, String>,
    /// Why the path cannot be matched exactly. If set, `keys` match more requests than the path
    /// would, and may only be used to refuse them.
    pub(super) problem: Option<MatchError>,
}

impl PathMatch {
    /// Returns the match for an Ingress path under `host`, which is the path's own host or an alias
    /// of it.
    pub(super) fn new(written: &IngressPath, host: &str, is_regex: bool, cx: &Context<'_>) -> Self {
        let IngressPath { path, kind, .. } = written;
        if !is_regex && path.contains(['*', '(', '[', '|']) {
            cx.note(
                Reason::SameAsNginx,
                format!(
                    "path `{path}` is matched literally, as in ingress-nginx, because no Ingress \
                     for this host sets `use-regex`"
                ),
            );
        }

        let literal = literal(path);
        if written.is_fallback() {
            let mut path_match = Self::matching(format!("{host}/**"));
            path_match.keys.set("priority", FALLBACK_PRIORITY);
            path_match
        } else if written.is_challenge() {
            Self::matching(format!("{host}{literal}"))
        } else if is_regex {
            Self::from_regex(path, host)
        } else if *kind == PathType::Exact {
            Self::matching(format!("{host}{literal}"))
        } else if let Some(directory) = literal.strip_suffix('/') {
            let mut path_match = Self::matching(format!("{host}{directory}/**"));

            // nginx redirects `/a` to the prefix `/a/`, unless the host also has the path `/a`.
            let redirects_to_slash =
                !directory.is_empty() && !cx.host_has_path(&written.host, &path[..path.len() - 1]);
            if redirects_to_slash {
                path_match.without_slash =
                    Some(Table::default().with("match", format!("{host}{directory}")));
            }
            path_match
        } else {
            Self::from_prefix(written, host, cx)
        }
    }

    fn matching(pattern: String) -> Self {
        Self {
            keys: Table::default().with("match", pattern),
            ..Self::default()
        }
    }

    /// Returns the match for a path that is a case-insensitive regular expression.
    fn from_regex(path: &str, host: &str) -> Self {
        let anchored = format!("^{}", path.trim_start_matches('^'));
        let ignores_case = true;
        let expression = from_nginx(&anchored, ignores_case);
        let (regex, is_exact) = match expression.paths {
            Paths::Regex { regex, .. } => (regex, expression.is_exact),
            // The expression has no translation, so all paths with its literal start are matched.
            _ => {
                let end = path
                    .find(|c| r"\.+*?()|[{^$".contains(c))
                    .unwrap_or(path.len());
                (format!("(?i){}.*", escape(&encode(&path[..end]))), false)
            }
        };

        let keys = Table::default()
            .with("match", format!("{host}/**"))
            .with("priority", priority_by_length(path))
            .with("path_regex", regex);
        Self {
            keys,
            without_slash: None,
            captures: expression.captures,
            problem: (!is_exact).then(|| MatchError::Regex { path: path.into() }),
        }
    }

    /// Returns the match for a prefix without a trailing slash.
    fn from_prefix(written: &IngressPath, host: &str, cx: &Context<'_>) -> Self {
        let path = &written.path;
        let literal = literal(path);
        let mut keys = Table::default();

        let mut directory = literal.as_str();
        if written.kind == PathType::ImplementationSpecific {
            // Such a prefix may end within a segment: `/a` also takes `/ab`.
            directory = literal.rsplit_once('/').map_or("", |(parent, _)| parent);
            keys.set("path_regex", format!("{}.*", escape(&encode(path))));
            keys.set("priority", priority_by_length(path));
        }

        // If the host also has the path `/a/`, its match `/a/**` takes `/a` too. An exact match is
        // more specific, and so keeps `/a` for this path.
        let mut matches = vec![format!("{host}{directory}/**").into()];
        if cx.host_has_path(&written.host, &format!("{path}/")) {
            matches.push(format!("{host}{literal}").into());
        }
        keys.set("match", one_or_many(matches));

        Self {
            keys,
            ..Self::default()
        }
    }

    /// Returns the route match for one snippet rule, on a host whose nginx snippets are converted
    /// together instead of path by path.
    pub(super) fn from_rule(host: &str, rule: &SnippetRule, priority: usize) -> Self {
        let regex = rule.path_regex.as_deref().unwrap_or("/(?<rest>.*)");
        let keys = Table::default()
            .with("match", format!("{host}/**"))
            .with("path_regex", regex)
            .with("priority", priority);
        Self {
            keys,
            ..Self::default()
        }
        .narrowed(rule, true)
    }

    /// Narrows this path match to the methods, headers and query parameters of a rule from an nginx
    /// snippet. Only the last rule of a path keeps the match for the redirect from `/a` to `/a/`.
    pub(super) fn narrowed(&self, rule: &SnippetRule, is_last: bool) -> Self {
        let mut narrowed = self.clone();
        if !is_last {
            narrowed.without_slash = None;
        }
        narrowed
            .keys
            .overlay(&snippets::keys_of(rule).take(&["headers", "query"]));

        if let Some(all) = self.keys.get("match").map(|entry| &entry.value)
            && !rule.methods.is_empty()
        {
            let matches: Vec<&str> = if all.is_array() {
                texts(all).collect()
            } else {
                vec![text(all)]
            };

            let mut with_methods = Vec::new();
            for method in &rule.methods {
                for pattern in &matches {
                    with_methods.push(format!("{method} {pattern}").into());
                }
            }
            narrowed.keys.set("match", one_or_many(with_methods));
        }

        narrowed
    }

    /// Replaces `$1` to `$9` in a rewrite target with placeholders for the corresponding path
    /// captures.
    pub(super) fn template(&self, target: &str) -> Result<String, AnnotationError> {
        let mut pieces = target.split('$');
        let mut template = literal_braces(pieces.next().unwrap_or_default());
        for piece in pieces {
            if !piece.starts_with(|c: char| c.is_ascii_digit()) {
                return Err(AnnotationError::RewriteVariable {
                    target: target.into(),
                });
            }

            let (group, rest) = piece.split_at(1);
            if let Some(name) = self.captures.get(group) {
                template += &format!("{{{name}}}");
            }
            template += &literal_braces(rest);
        }

        Ok(template)
    }
}

/// Returns the priority of a path that is matched by a regular expression. ingress-nginx tries the
/// longest path first.
fn priority_by_length(path: &str) -> usize {
    path.len().min(100_000)
}

/// Percent-encodes spaces, and the braces that a template would take for a placeholder.
fn literal_braces(text: &str) -> String {
    text.replace('{', "%7B")
        .replace('}', "%7D")
        .replace(' ', "%20")
}

/// Encodes an Ingress path as a literal for `match`. nginx compares paths after it has decoded
/// them.
pub(super) fn literal(path: &str) -> String {
    literal_path(&encode(path))
}
