//! Translates Kubernetes Ingresses, following the annotations and the behaviour of ingress-nginx.
//!
//! An Ingress with an access restriction that shoal does not understand fails closed: its routes
//! still match their requests and answer 503.

mod access;
mod affinity;
mod annotations;
mod behaviour;
mod bypasses;
mod canary;
mod certificates;
mod cors;
mod errors;
mod external;
mod hosts;
mod passthrough;
mod path_routes;
mod paths;
mod service;
mod snippets;
pub(super) mod values;

pub(super) use external::login_address;
pub(super) use hosts::{HostFacts, IngressHosts};

use super::{
    ObjectKey, ObjectKind,
    backends::Backend,
    context::Context,
    error::{AnnotationError, BackendError, IngressError, MatchError},
    object::Body,
    owners::owner_text,
    part::{LAST_PRIORITY, PartDraft, RouteDraft},
    problem::Reason,
    specs::ingress::{Ingress, IngressBackend},
    table::Table,
    translator::Outcome,
    unknown_fields::UnknownFields,
};
use crate::convert::nginx::ingress::SnippetRule;
use annotations::Annotations;
use behaviour::Behaviour;
use config::{IngressSettings, RouteRefusal};
use config_reader::check::RouteExtras;
use passthrough::Passthrough;
use path_routes::Placement;
use paths::{IngressPath, PathMatch};
use serde_json::{Value, json};
use snippets::{ConvertedHost, RuleList};
use std::{collections::HashMap, sync::Arc};

/// The priority of fallback routes, such as that to a default backend: below all paths, and above
/// the host's final 404.
const FALLBACK_PRIORITY: i32 = -1;

/// The translation of one Ingress into routes, which are collected in `outcome`.
struct IngressTranslation<'a, 'c> {
    key: &'a ObjectKey,
    ingress: &'a Ingress,
    paths: &'a [IngressPath],
    unknown: UnknownFields,
    settings: &'a IngressSettings,
    /// What the annotations ask for, or why the paths of the Ingress have to answer 503.
    behaviour: &'a Result<Behaviour, Arc<AnnotationError>>,
    /// Set if the Ingress has `ssl-passthrough`.
    passthrough: Option<Passthrough>,
    outcome: Outcome,
    cx: &'a Context<'c>,
}

/// An Ingress host, or one of its aliases from `server-alias`.
#[derive(Clone, Copy)]
struct ServedHost<'h> {
    /// The host as the Ingress has it. Empty means all hosts.
    written: &'h str,
    facts: &'h HostFacts,
    /// The name that the routes match: `written` itself, or an alias.
    name: &'h str,
    /// The index of this name among the host and its aliases.
    position: usize,
}

impl ServedHost<'_> {
    fn is_alias(&self) -> bool {
        self.position > 0
    }

    /// Returns the route id `start`, with a suffix under an alias.
    fn id(&self, start: impl std::fmt::Display) -> String {
        if self.is_alias() {
            format!("{start}-alias{}", self.position)
        } else {
            start.to_string()
        }
    }

    /// Returns the route id for a snippet rule of the path at `position`. The last rule of a path
    /// is for most of its requests, so it gets the id of the path itself.
    fn rule_id(&self, position: usize, rule_number: usize, is_last: bool) -> String {
        let id = self.id(position);
        if is_last {
            id
        } else {
            format!("{id}-rule{rule_number}")
        }
    }
}

/// Translates an Ingress into configuration fragments. Returns `None` if it is unreadable or of
/// another class.
pub(super) fn translate(
    body: &Body,
    settings: &IngressSettings,
    cx: &Context<'_>,
) -> Option<Outcome> {
    let ingress: Ingress = cx.readable(body.read())?;
    if !hosts::is_of_class(&ingress, settings) {
        return None;
    }

    let key = &body.key;
    let unknown = UnknownFields::find(body, &ingress.spec, cx);
    for problem in unknown.problems() {
        cx.note(Reason::Closed, problem.message);
    }

    let annotations = Annotations::from_ingress(&ingress);
    if annotations.is_on("canary") {
        canary::report(key, &ingress, cx);
        return Some(Outcome::default());
    }

    let paths = IngressPath::all_of(&ingress);
    let behaviour = Behaviour::read(key, &annotations, settings, cx).map_err(Arc::new);
    let outcome = Outcome {
        has_own_guards: annotations.may_restrict() || unknown.first().is_some(),
        ..Outcome::default()
    };
    let mut translation = IngressTranslation {
        key,
        ingress: &ingress,
        paths: &paths,
        unknown,
        settings,
        behaviour: &behaviour,
        passthrough: Passthrough::read(&annotations),
        outcome,
        cx,
    };

    note_alias_problems(&annotations, cx);
    translation.add_hosts(&annotations);

    Some(translation.outcome)
}

/// Reports the aliases that are no host names, and those whose `*` matches less than in nginx.
fn note_alias_problems(annotations: &Annotations<'_>, cx: &Context<'_>) {
    let usable = annotations.aliases();
    for alias in annotations.written_aliases() {
        if !usable.contains(&alias) {
            cx.note(
                Reason::NoEffect,
                format!(
                    "alias `{alias}` has no effect; use a full host name, optionally prefixed with \
                     `*.`"
                ),
            );
        } else if alias.starts_with('*') {
            cx.note(
                Reason::Differs,
                format!(
                    "the `*` in alias `{alias}` matches a single DNS label, whereas in nginx it \
                     matches several"
                ),
            );
        }
    }
}

/// A snippet rule with the `is_tls` of its [`RuleList`].
struct ListedRule<'r> {
    rule: &'r SnippetRule,
    /// Whether the rule is only for the listeners with TLS, or only for those without. `None` if it
    /// is for all.
    is_tls: Option<bool>,
}

fn all_rules(lists: &[RuleList]) -> Vec<ListedRule<'_>> {
    let mut rules = Vec::new();
    for list in lists {
        for rule in list.rules.iter() {
            rules.push(ListedRule {
                rule,
                is_tls: list.is_tls,
            });
        }
    }

    rules
}

fn find_backend(
    ingress: &ObjectKey,
    backend: &IngressBackend,
    cx: &Context<'_>,
) -> Result<Backend, BackendError> {
    let written = backend.service.as_ref().ok_or(BackendError::NotService)?;
    let service = ObjectKey::new(ObjectKind::Service, &ingress.namespace, &written.name);
    Backend::find(service, written.port.port(), cx).map_err(BackendError::Unresolved)
}

impl IngressTranslation<'_, '_> {
    /// Adds the routes and certificates for all hosts of the Ingress, under each of their names.
    fn add_hosts(&mut self, annotations: &Annotations<'_>) {
        let Self {
            key, ingress, cx, ..
        } = *self;
        let mut unused_aliases = annotations.aliases();

        for (number, host) in hosts::hosts_of(ingress).iter().enumerate() {
            let Some(facts) = cx.host_facts(host) else {
                continue;
            };

            if let Some((_, owner)) = facts.refused.iter().find(|(refused, _)| refused == key) {
                cx.note(
                    Reason::HostTaken,
                    format!(
                        "host `{host}` is not served: it belongs to {}",
                        owner_text(owner)
                    ),
                );
                continue;
            }

            for (position, name) in facts.names(host).enumerate() {
                let served = ServedHost {
                    written: host,
                    facts,
                    name,
                    position,
                };
                self.add_paths(served);
                self.add_host_routes(number, served);
                unused_aliases.retain(|alias| alias != name);
            }

            let is_passed_through = self.passthrough.is_some();
            if is_passed_through {
                self.add_tunnel(number, host, facts);
            }

            // The pods present the certificate of a host that is passed through.
            let names = facts.names(host).chain(facts.redirected.as_deref());
            for name in names.filter(|name| !is_passed_through || name != host) {
                certificates::add(key, name, &ingress.spec.tls, &mut self.outcome, cx);
            }
        }

        for alias in unused_aliases {
            cx.note(
                Reason::NoEffect,
                format!(
                    "alias `{alias}` has no effect: the name is already used by another host or \
                     namespace"
                ),
            );
        }
    }

    /// Fails if a field that shoal does not understand may affect `path`, or without one, anything.
    fn check_understood(&self, path: Option<&IngressPath>) -> Result<(), IngressError> {
        let place = path.map_or(&[][..], |path| &path.place);
        match self.unknown.affecting(place) {
            Some(problem) => Err(IngressError::UnknownField(problem)),
            None => Ok(()),
        }
    }

    /// Returns a route of this Ingress with `keys`, on the listeners for Ingresses.
    fn route(&self, id: &str, keys: &Table) -> RouteDraft {
        let listeners: Value = self
            .settings
            .listeners
            .iter()
            .map(|name| name.as_str())
            .collect();
        let mut table = Table::default()
            .with("id", self.key.part_name(id))
            .with("listen", listeners);
        table.overlay(keys);

        RouteDraft {
            table,
            extras: RouteExtras {
                is_of_ingress: true,
                ..RouteExtras::default()
            },
            is_tunnel: false,
        }
    }

    /// Returns a route that only redirects, and so needs no authentication.
    fn redirect(&self, id: &str, keys: &Table, redirect: Value) -> RouteDraft {
        let mut route = self.route(id, keys);
        route.table = route
            .table
            .with("auth", "none")
            .with("redirect", redirect)
            .with("semicolon", "keep")
            .with("encoded_slash", "keep");
        route
    }

    /// Whether this is the oldest Ingress of `host`. That one adds the routes which a host needs
    /// only once.
    fn is_oldest_of(&self, host: ServedHost<'_>) -> bool {
        host.facts.oldest.as_ref() == Some(self.key)
    }

    /// Adds the routes for all paths that the Ingress has under one name of a host.
    fn add_paths(&mut self, host: ServedHost<'_>) {
        // If a snippet depends on the request path, the snippets of the whole host were converted
        // together, and the resulting rules take the place of the paths.
        let converted = host.facts.converted.as_ref();
        if let Some(converted) = converted
            && let Ok(lists) = &converted.lists[host.position]
        {
            self.add_converted(host, converted, lists);
        }

        for (position, path) in self.paths.iter().enumerate() {
            if path.host != host.written {
                continue;
            }

            // Snippets do not apply to ACME challenges.
            if path.is_challenge() {
                self.add_whole_path(host, position, path, None);
                continue;
            }

            match converted.map(|converted| &converted.lists[host.position]) {
                None => self.add_path(host, position, path),
                // The rules that were added above cover this path.
                Some(Ok(_)) => {}
                Some(Err(why)) => self.add_whole_path(host, position, path, Some(why.clone())),
            }
        }
    }

    /// Adds the routes for one path, with its snippets converted for this path alone.
    fn add_path(&mut self, host: ServedHost<'_>, position: usize, path: &IngressPath) {
        let oldest = host.facts.oldest.as_ref().unwrap_or(self.key);
        let snippets = &host.facts.snippets;

        match snippets.rules_of_path(oldest, self.key, self.ingress, path, host.name) {
            // No snippet applies to the path.
            None => self.add_whole_path(host, position, path, None),
            Some(Ok(lists)) => self.add_rules(host, position, path, &lists),
            Some(Err(why)) => self.add_whole_path(host, position, path, Some(why)),
        }
    }

    /// Adds one set of routes for all requests of a path. They answer 503 if there is a
    /// `snippet_error`, which says why the snippets of the path could not be converted.
    fn add_whole_path(
        &mut self,
        host: ServedHost<'_>,
        position: usize,
        path: &IngressPath,
        snippet_error: Option<MatchError>,
    ) {
        let mut path_match = PathMatch::new(path, host.name, host.facts.is_regex, self.cx);
        if let Some(why) = snippet_error {
            path_match.problem = Some(why);
        }

        self.add_placement(&Placement {
            id: host.id(position),
            host,
            path: Some(path),
            path_match,
            rule: None,
            is_whole: true,
        });
    }

    /// Adds the routes for each rule that the snippets of one path were converted into.
    fn add_rules(
        &mut self,
        host: ServedHost<'_>,
        position: usize,
        path: &IngressPath,
        lists: &[RuleList],
    ) {
        let whole_path = PathMatch::new(path, host.name, host.facts.is_regex, self.cx);
        let rules = all_rules(lists);
        for (number, &ListedRule { rule, is_tls }) in rules.iter().enumerate() {
            let is_last = number + 1 == rules.len();
            let Some(path_match) = self.on_listeners(whole_path.narrowed(rule, is_last), is_tls)
            else {
                continue;
            };

            self.add_placement(&Placement {
                id: host.rule_id(position, number, is_last),
                host,
                path: Some(path),
                path_match,
                rule: Some(rule),
                is_whole: rules.len() == 1,
            });
        }
    }

    /// Adds routes for the rules converted from a host's nginx snippets that lead to a path of this
    /// Ingress. The oldest Ingress of the host also gets the rules that lead to no path, such as
    /// those of a `location` in a `server-snippet`.
    fn add_converted(
        &mut self,
        host: ServedHost<'_>,
        converted: &ConvertedHost,
        lists: &[RuleList],
    ) {
        let rules = all_rules(lists);
        let last_rules = self.last_rules(converted, &rules);
        let host_number = hosts::hosts_of(self.ingress)
            .iter()
            .position(|other| other == host.written)
            .unwrap_or_default();

        for (number, &ListedRule { rule, is_tls }) in rules.iter().enumerate().rev() {
            let (path, id) = if let Some(position) = self.own_path_of(rule, converted) {
                let is_last = last_rules[&position] == number;
                (
                    self.paths.get(position),
                    host.rule_id(position, number, is_last),
                )
            } else if rule.location.is_none() && self.is_oldest_of(host) {
                (
                    None,
                    host.id(format_args!("host{host_number}-rule{number}")),
                )
            } else {
                // Another Ingress adds this rule.
                continue;
            };

            // The first rule that matches wins, so it gets the highest priority.
            let priority = rules.len() - number;
            let path_match = PathMatch::from_rule(host.name, rule, priority);
            let Some(path_match) = self.on_listeners(path_match, is_tls) else {
                continue;
            };

            self.add_placement(&Placement {
                id,
                host,
                path,
                path_match,
                rule: Some(rule),
                is_whole: false,
            });
        }

        for (ingress, position) in &converted.paths {
            if ingress == self.key && !last_rules.contains_key(position) {
                self.note_unreached(*position);
            }
        }
    }

    /// Returns the position of the path that `rule` leads to, if that is a path of this Ingress.
    fn own_path_of(&self, rule: &SnippetRule, converted: &ConvertedHost) -> Option<usize> {
        let (ingress, position) = &converted.paths[rule.location?];
        (ingress == self.key).then_some(*position)
    }

    /// Maps the position of each path of this Ingress to the number of the last rule that leads to
    /// it. A path to which no rule leads is left out.
    fn last_rules(
        &self,
        converted: &ConvertedHost,
        rules: &[ListedRule<'_>],
    ) -> HashMap<usize, usize> {
        let mut last_rules = HashMap::new();
        for (number, listed) in rules.iter().enumerate() {
            if let Some(position) = self.own_path_of(listed.rule, converted) {
                last_rules.insert(position, number);
            }
        }

        last_rules
    }

    /// Reports the path at `position` as getting no requests.
    fn note_unreached(&self, position: usize) {
        if let Some(path) = self.paths.get(position)
            && !path.is_fallback()
        {
            let message = format!(
                "`{}{}` receives no requests: it is shadowed by another path or a snippet",
                path.host, path.path
            );
            self.cx.note(Reason::NeverMatches, message);
        }
    }

    /// If `is_tls` is set, restricts the match to the listeners with or without TLS, and returns
    /// `None` if there are no such listeners.
    fn on_listeners(&self, mut path_match: PathMatch, is_tls: Option<bool>) -> Option<PathMatch> {
        let Some(is_tls) = is_tls else {
            return Some(path_match);
        };

        let listeners = self
            .settings
            .listeners
            .iter()
            .filter(|name| self.cx.inputs.hosts.tls_listeners.contains(name) == is_tls);
        let names: Vec<&str> = listeners.map(|name| name.as_str()).collect();
        path_match.keys.set("listen", names.clone());
        (!names.is_empty()).then_some(path_match)
    }

    /// Adds the routes that belong to an Ingress host as a whole: its redirects and its
    /// catch-all 404.
    fn add_host_routes(&mut self, number: usize, host: ServedHost<'_>) {
        let id = host.id(format_args!("host{number}"));
        let mut routes = Vec::new();
        routes.extend(self.app_root_redirect(&id, host));
        if self.is_oldest_of(host) {
            routes.extend(self.catch_all(&id, host));
            routes.extend(self.www_redirect(&id, host));
        }

        for route in routes {
            match PartDraft::for_routes(vec![route]).build(self.key, self.cx) {
                Ok(part) => self.outcome.parts.push(part),
                Err(why) => self.cx.note(Reason::NoEffect, why.to_string()),
            }
        }
    }

    /// Returns the route that redirects `/` to the `app-root`, if the Ingress has one.
    fn app_root_redirect(&self, id: &str, host: ServedHost<'_>) -> Option<RouteDraft> {
        let behaviour = self.behaviour.as_ref().ok()?;
        let root = behaviour.app_root.as_ref()?;

        let keys = Table::default()
            .with("match", format!("{}/", host.name))
            .with("priority", 1);
        let redirect = json!({ "path": root, "status": 302, "query": "drop" });
        Some(self.redirect(&format!("{id}-root"), &keys, redirect))
    }

    /// Returns the route that answers 404 where no path matches, if `host` needs one. It keeps
    /// requests for the host from matching the routes of a wildcard or default host.
    fn catch_all(&self, id: &str, host: ServedHost<'_>) -> Option<RouteDraft> {
        let is_default_host = host.written.is_empty();
        let has_all_paths = self
            .paths
            .iter()
            .any(|path| path.host == host.written && path.takes_all());
        if is_default_host || has_all_paths {
            return None;
        }

        let keys = Table::default()
            .with("match", format!("{}/**", host.name))
            .with("priority", LAST_PRIORITY);
        Some(self.route(id, &keys).refusing(RouteRefusal::NoRoute))
    }

    /// Returns the route for `from-to-www-redirect`, such as from `example.com` to
    /// `www.example.com`.
    fn www_redirect(&self, id: &str, host: ServedHost<'_>) -> Option<RouteDraft> {
        if host.is_alias() {
            return None;
        }

        let from = host.facts.redirected.as_ref()?;
        let keys = Table::default().with("match", format!("{from}/**"));
        let redirect = json!({ "host": host.written });
        Some(self.redirect(&format!("{id}-www"), &keys, redirect))
    }
}
