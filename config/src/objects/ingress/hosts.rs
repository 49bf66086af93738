//! What all Ingresses together make of a host. In ingress-nginx some annotations of one hold for the paths of all.

use super::{annotations::Annotations, snippet};
use crate::{
    ColdSort as _, GatewayConfig, HostPattern, IngressSettings,
    objects::{ObjectKey, ObjectKind, ObjectStore, items, object::Body, takings::HostOwners, text, text_or},
};
use serde_json::Value;
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

#[derive(Clone, Default)]
pub(in crate::objects) struct IngressHosts {
    pub(in crate::objects) facts: HashMap<String, HostFacts>,
    /// Each with its host.
    pub(in crate::objects) paths: HashSet<(String, String)>,
    summaries: HashMap<ObjectKey, (Arc<Body>, Arc<Summary>)>,
}

#[derive(Clone, Hash, Default)]
pub(in crate::objects) struct HostFacts {
    /// The oldest Ingress that has the host.
    pub(super) first: Option<ObjectKey>,
    /// The only namespace that may have it, if hosts are not shared. It is empty for the node's own configuration.
    pub(super) owner: Option<Arc<str>>,
    /// Whether every path is an expression that ignores case.
    pub(super) is_regex: bool,
    pub(super) has_tls: bool,
    /// How many Ingresses may restrict access, up to two.
    pub(super) guarded: usize,
    /// Those that ask for a protection of the whole host which shoal does not have.
    pub(super) closers: Vec<ObjectKey>,
    pub(super) canaries: Vec<Arc<Body>>,
}

/// What one Ingress adds to them.
#[derive(Default)]
struct Summary {
    hosts: Vec<String>,
    paths: Vec<(String, String)>,
    is_canary: bool,
    is_regex: bool,
    has_tls: bool,
    is_guarded: bool,
    closes_host: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PathType {
    Exact,
    Prefix,
    ImplementationSpecific,
    /// `defaultBackend`.
    Fallback,
}

pub(super) struct IngressPath {
    /// Empty for all.
    pub(super) host: String,
    pub(super) path: String,
    pub(super) kind: PathType,
    pub(super) backend: Value,
}

impl IngressPath {
    pub(super) fn takes_all(&self) -> bool {
        self.path == "/" && self.kind != PathType::Exact
    }
}

impl IngressHosts {
    /// `base` has the hosts of the file's own routes.
    pub(in crate::objects) fn update(&mut self, store: &ObjectStore, settings: &IngressSettings, are_shared: bool, base: &GatewayConfig) {
        let mut all: Vec<_> = store.all(ObjectKind::Ingress, "").collect();
        all.cold_sort_by_key(|body| body.age());
        let earlier = std::mem::take(self).summaries;
        let mut owners = HostOwners::default();
        for route in base.routes.iter().filter(|route| !are_shared && route.matcher.host != HostPattern::Any) {
            owners.claim(&route.matcher.host.to_string(), &Arc::default());
        }
        for body in all {
            let known = earlier.get(&body.key).filter(|(known, _)| Arc::ptr_eq(known, body));
            let summary = known.map_or_else(|| Arc::new(Summary::of(&body.value(), settings)), |(_, summary)| Arc::clone(summary));
            for host in &summary.hosts {
                let facts = self.facts.entry(host.clone()).or_default();
                if !are_shared && !summary.is_canary {
                    facts.owner = Some(owners.claim(host, &body.key.namespace));
                }
                if summary.is_canary {
                    facts.canaries.push(Arc::clone(body));
                } else if facts.owner.as_ref().is_none_or(|owner| *owner == body.key.namespace) {
                    facts.first.get_or_insert_with(|| body.key.clone());
                    facts.is_regex |= summary.is_regex;
                    facts.has_tls |= summary.has_tls;
                    facts.guarded = (facts.guarded + usize::from(summary.is_guarded)).min(2);
                    facts.closers.extend(summary.closes_host.then(|| body.key.clone()));
                    self.paths.extend(summary.paths.iter().filter(|(own, _)| own == host).cloned());
                }
            }
            self.summaries.insert(body.key.clone(), (Arc::clone(body), summary));
        }
    }
}

impl Summary {
    fn of(ingress: &Value, settings: &IngressSettings) -> Self {
        if !is_of_class(ingress, settings) {
            return Self::default();
        }
        let annotations = Annotations::of(ingress);
        let paths = paths_of(ingress);
        let paths: Vec<_> = paths.into_iter().filter(|it| it.kind != PathType::Fallback).map(|it| (it.host, it.path)).collect();
        let rewrites = annotations.get("rewrite-target").is_some_and(|target| paths.iter().any(|(_, path)| path != target));
        let is_unclear = |text: &str| snippet::read(text, true, &mut Default::default()).is_err();
        Self {
            hosts: hosts_of(ingress),
            is_canary: annotations.is_on("canary"),
            is_regex: annotations.is_on("use-regex") || rewrites,
            has_tls: !items(&ingress["spec"]["tls"]).is_empty(),
            is_guarded: annotations.may_restrict(),
            closes_host: annotations.get("server-snippet").is_some_and(is_unclear) || annotations.asks_for_certificates(),
            paths,
        }
    }
}

pub(super) fn is_of_class(ingress: &Value, settings: &IngressSettings) -> bool {
    let class = ingress["spec"]["ingressClassName"].as_str().or(ingress["annotations"]["kubernetes.io/ingress.class"].as_str());
    class.map_or(settings.without_class, |class| *class == *settings.class)
}

/// The hosts that stand for that of a rule: itself, and those of `server-alias`.
fn with_aliases(ingress: &Value, rule: &Value) -> Vec<String> {
    let annotations = Annotations::of(ingress);
    let is_name = |alias: &&str| alias.strip_prefix("*.").unwrap_or(alias).split('.').all(crate::is_dns_label);
    let aliases = annotations.list("server-alias").into_iter().filter(|_| rule["host"].is_string()).filter(is_name).take(64);
    let mut hosts = vec![text(&rule["host"]).to_ascii_lowercase()];
    hosts.extend(aliases.filter(|alias| *alias != text(&rule["host"])).map(String::from));
    hosts
}

/// Each once. One without rules has all.
pub(super) fn hosts_of(ingress: &Value) -> Vec<String> {
    let rules = items(&ingress["spec"]["rules"]);
    let mut seen = HashSet::new();
    let hosts = rules.iter().flat_map(|rule| with_aliases(ingress, rule)).chain(rules.is_empty().then(String::new));
    hosts.filter(|host| seen.insert(host.clone())).collect()
}

pub(super) fn paths_of(ingress: &Value) -> Vec<IngressPath> {
    let mut paths = Vec::new();
    for rule in items(&ingress["spec"]["rules"]) {
        for host in with_aliases(ingress, rule) {
            paths.extend(items(&rule["http"]["paths"]).iter().map(|written| IngressPath {
                host: host.clone(),
                path: Some(text(&written["path"])).filter(|path| !path.is_empty()).unwrap_or("/").into(),
                kind: match text_or(&written["pathType"], "") {
                    "Exact" => PathType::Exact,
                    "Prefix" => PathType::Prefix,
                    _ => PathType::ImplementationSpecific,
                },
                backend: written["backend"].clone(),
            }));
        }
    }
    let backend = &ingress["spec"]["defaultBackend"];
    let fallback = |host| IngressPath { host, path: "/".into(), kind: PathType::Fallback, backend: backend.clone() };
    paths.extend(hosts_of(ingress).into_iter().filter(|_| backend.is_object()).map(fallback));
    paths
}

pub(super) fn owner_text(namespace: &str) -> String {
    if namespace.is_empty() { "shoal's own configuration".into() } else { format!("the namespace `{namespace}`") }
}
