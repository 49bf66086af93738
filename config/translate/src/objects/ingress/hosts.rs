//! Combines the settings of all Ingresses that share a host. In ingress-nginx, some annotations of
//! one Ingress apply to all paths of the host.

use super::{
    annotations::Annotations,
    paths::IngressPath,
    snippets::{self, ConvertedHost, HostInputs, ServerSnippets},
};
use crate::objects::{
    ObjectKey, ObjectKind, ObjectStore,
    object::Body,
    owners::{Claim, ClaimKind, HostOwners, OwnerRecord},
    specs::ingress::{Ingress, PathType},
};
use config::{GatewayConfig, HostPattern, IngressSettings, ListenerName, ObjectSettings};
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

const ALIASES_MAX: usize = 64;

#[derive(Clone, Default)]
pub(in crate::objects) struct IngressHosts {
    pub(in crate::objects) facts: HashMap<String, HostFacts>,
    /// The paths of all Ingresses, each with its host.
    pub(in crate::objects) paths: HashSet<(String, String)>,
    pub(in crate::objects) owners: HostOwners,
    /// The listeners for Ingresses that have TLS.
    pub(super) tls_listeners: Vec<ListenerName>,
    summaries: HashMap<ObjectKey, (Arc<Body>, Arc<Summary>)>,
}

#[derive(Clone, Hash, Default)]
pub(in crate::objects) struct HostFacts {
    /// The oldest Ingress that has the host.
    pub(super) first: Option<ObjectKey>,
    /// The Ingresses that name the host but may not use it, each with the namespace that owns the
    /// host.
    pub(super) refused: Vec<(ObjectKey, Arc<str>)>,
    /// The host's aliases, under which all its paths are served.
    pub(super) aliases: Vec<String>,
    /// The name, with or without `www.`, that is redirected to this host.
    pub(super) redirected: Option<String>,
    /// Whether all Ingress paths of the host are treated as case-insensitive regular expressions.
    pub(super) is_regex: bool,
    pub(super) has_tls: bool,
    /// How many Ingresses of the host may restrict access, counted up to two.
    pub(super) guarded: usize,
    /// The Ingresses that ask for an access restriction on the whole host which shoal does not
    /// support.
    pub(super) closers: Vec<ObjectKey>,
    pub(super) canaries: Vec<Arc<Body>>,
    pub(super) snippets: ServerSnippets,
    pub(super) converted: Option<Arc<ConvertedHost>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Main,
    Canary,
    /// The Ingress serves only the paths of ACME challenges, and changes nothing for the other
    /// paths of its host.
    Solver,
}

/// The settings of one Ingress that are combined with those of other Ingresses on the same hosts.
#[derive(Default)]
struct Summary {
    role: Role,
    hosts: Vec<String>,
    paths: Vec<(String, String)>,
    /// The aliases of the first host of the Ingress.
    aliases: Vec<String>,
    redirects_www: bool,
    is_regex: bool,
    has_tls: bool,
    is_guarded: bool,
    closes_host: bool,
    server_snippet: Option<String>,
    has_snippet_on_paths: bool,
}

type Summaries<'s> = [(&'s Arc<Body>, Arc<Summary>)];

fn claim(host: &str, namespace: &Arc<str>, kind: ClaimKind) -> Claim {
    Claim {
        scope: "Ingress".into(),
        host: host.into(),
        namespace: Arc::clone(namespace),
        kind,
    }
}

impl IngressHosts {
    pub(in crate::objects) fn only_owners(self) -> Self {
        Self {
            owners: self.owners,
            ..Self::default()
        }
    }

    /// Updates the facts about all hosts from the Ingresses in `store`. `base` is the node's own
    /// configuration, whose routes also name hosts.
    pub(in crate::objects) fn update(
        &mut self,
        store: &ObjectStore,
        settings: &ObjectSettings,
        base: &GatewayConfig,
        record: &OwnerRecord,
    ) {
        let Some(own) = &settings.ingress else { return };
        let earlier = std::mem::take(self);
        let mut bodies: Vec<_> = store.all(ObjectKind::Ingress, "").collect();
        bodies.sort_by_key(|body| body.age());
        let summary = |body: &Arc<Body>| match earlier.summaries.get(&body.key) {
            Some((known, summary)) if Arc::ptr_eq(known, body) => Arc::clone(summary),
            _ => Arc::new(Summary::of(&body.read().unwrap_or_default(), own)),
        };

        let all: Vec<_> = bodies
            .into_iter()
            .map(|body| (body, summary(body)))
            .collect();

        if !settings.shared_hosts {
            let claims = claims(&all, base);
            self.owners = HostOwners::decide(
                &claims.iter().collect::<Vec<_>>(),
                [record, &earlier.owners.granted],
            );
        }

        let mut to_convert = HashSet::new();
        for (body, summary) in &all {
            for host in &summary.hosts {
                if self.add(host, body, summary, settings) && summary.has_snippet_on_paths {
                    to_convert.insert(host);
                }
            }
        }

        self.add_further_names(&all);
        for host in to_convert {
            self.convert(
                host,
                &all,
                earlier
                    .facts
                    .get(host)
                    .and_then(|facts| facts.converted.as_ref()),
            );
        }

        self.summaries = all
            .iter()
            .map(|(body, summary)| (body.key.clone(), (Arc::clone(body), Arc::clone(summary))))
            .collect();

        let with_tls = base
            .listeners
            .iter()
            .filter(|listener| listener.tls.is_some() && own.listeners.contains(&listener.name));
        self.tls_listeners = with_tls.map(|listener| listener.name.clone()).collect();
    }

    /// Adds an Ingress to the facts about `host`, and returns whether the Ingress may affect that
    /// host.
    fn add(
        &mut self,
        host: &str,
        body: &Arc<Body>,
        summary: &Summary,
        settings: &ObjectSettings,
    ) -> bool {
        let ObjectKey { namespace, .. } = &body.key;
        let facts = self.facts.entry(host.into()).or_default();
        let rival = match summary.role {
            Role::Main => self
                .owners
                .rival(&claim(host, namespace, ClaimKind::Routes)),
            // cert-manager answers for the default certificate from shoal's own namespace.
            Role::Solver if settings.own_namespace() != Some(namespace) => self
                .owners
                .rival(&claim(host, namespace, ClaimKind::Challenge)),
            Role::Solver => None,
            Role::Canary => {
                facts.canaries.push(Arc::clone(body));
                None
            }
        };

        facts
            .refused
            .extend(rival.map(|owner| (body.key.clone(), Arc::clone(owner))));
        if rival.is_some() || summary.role != Role::Main {
            return false;
        }

        facts.first.get_or_insert_with(|| body.key.clone());
        facts.is_regex |= summary.is_regex;
        facts.has_tls |= summary.has_tls;
        facts.guarded = (facts.guarded + usize::from(summary.is_guarded)).min(2);
        facts
            .closers
            .extend(summary.closes_host.then(|| body.key.clone()));
        if let Some(text) = &summary.server_snippet {
            facts.snippets.add(namespace, text);
        }

        self.paths
            .extend(summary.paths.iter().filter(|(own, _)| own == host).cloned());

        true
    }

    /// Assigns the aliases of all hosts, and then the names that redirect to them with or without
    /// `www.`. A name that is itself an Ingress host is skipped, and the oldest Ingress that asks
    /// for a name gets it.
    fn add_further_names(&mut self, all: &Summaries<'_>) {
        let mut given = HashSet::new();
        for is_alias in [true, false] {
            for (body, summary) in all.iter().filter(|(_, summary)| summary.role == Role::Main) {
                for (host, name) in summary.further_names(is_alias) {
                    let is_taken = self
                        .facts
                        .get(&name)
                        .is_some_and(|facts| facts.first.is_some())
                        || self
                            .owners
                            .rival(&claim(&name, &body.key.namespace, ClaimKind::Alias))
                            .is_some();

                    let Some(facts) = self
                        .facts
                        .get_mut(host)
                        .filter(|facts| !facts.is_refused(&body.key))
                    else {
                        continue;
                    };

                    if is_taken || facts.aliases.len() >= ALIASES_MAX || !given.insert(name.clone())
                    {
                        continue;
                    }

                    if is_alias {
                        facts.aliases.push(name)
                    } else {
                        facts.redirected = Some(name)
                    }
                }
            }
        }
    }

    fn convert(
        &mut self,
        host: &String,
        all: &Summaries<'_>,
        earlier: Option<&Arc<ConvertedHost>>,
    ) {
        let Some(facts) = self.facts.get_mut(host) else {
            return;
        };
        let Some(first) = &facts.first else { return };
        let of_host = all.iter().filter(|(body, it)| {
            it.role == Role::Main && it.hosts.contains(host) && !facts.is_refused(&body.key)
        });
        let ingresses: Vec<_> = of_host
            .map(|(body, _)| (body.key.clone(), body.read().unwrap_or_default()))
            .collect();

        let names = facts.names(host).collect();
        let inputs = HostInputs {
            names,
            first,
            snippets: &facts.snippets,
            is_regex: facts.is_regex,
            ingresses: &ingresses,
        };
        facts.converted = Some(ConvertedHost::of(&inputs, earlier));
    }
}

impl HostFacts {
    fn is_refused(&self, ingress: &ObjectKey) -> bool {
        self.refused.iter().any(|(key, _)| key == ingress)
    }

    /// The host and its aliases.
    pub(super) fn names<'n>(&'n self, host: &'n str) -> impl Iterator<Item = &'n str> {
        std::iter::once(host).chain(self.aliases.iter().map(String::as_str))
    }
}

fn claims(all: &Summaries<'_>, base: &GatewayConfig) -> Vec<Claim> {
    let of_base = base
        .routes
        .iter()
        .filter(|route| route.matcher.host != HostPattern::Any);
    let mut claims: Vec<_> = of_base
        .map(|route| {
            claim(
                &route.matcher.host.to_string(),
                &Arc::default(),
                ClaimKind::Routes,
            )
        })
        .collect();

    for (body, summary) in all {
        let kind = match summary.role {
            Role::Main => ClaimKind::Routes,
            Role::Solver => ClaimKind::Challenge,
            Role::Canary => continue,
        };

        claims.extend(
            summary
                .hosts
                .iter()
                .map(|host| claim(host, &body.key.namespace, kind)),
        );

        let further = [true, false]
            .into_iter()
            .flat_map(|is_alias| summary.further_names(is_alias));
        claims.extend(further.map(|(_, name)| claim(&name, &body.key.namespace, ClaimKind::Alias)));
    }

    claims
}

impl Summary {
    fn of(ingress: &Ingress, settings: &IngressSettings) -> Self {
        if !is_of_class(ingress, settings) {
            return Self::default();
        }

        let annotations = Annotations::of(ingress);
        let paths = IngressPath::all_of(ingress);
        let role = match () {
            () if annotations.is_on("canary") => Role::Canary,
            () if !paths.is_empty() && paths.iter().all(IngressPath::is_challenge) => Role::Solver,
            () => Role::Main,
        };

        let paths: Vec<_> = paths
            .into_iter()
            .filter(|it| it.kind != PathType::Fallback)
            .map(|it| (it.host, it.path))
            .collect();
        let rewrites = annotations
            .get("rewrite-target")
            .is_some_and(|target| paths.iter().any(|(_, path)| path != target));

        Self {
            role,
            hosts: hosts_of(ingress),
            aliases: annotations.aliases(),
            redirects_www: annotations.is_on("from-to-www-redirect"),
            is_regex: annotations.is_on("use-regex") || rewrites,
            has_tls: !ingress.spec.tls.is_empty(),
            is_guarded: annotations.may_restrict(),
            closes_host: annotations.asks_for_certificates(),
            server_snippet: annotations.get("server-snippet").map(String::from),
            has_snippet_on_paths: snippets::depend_on_path(&annotations),
            paths,
        }
    }

    /// Returns pairs of a host of the Ingress and another name for it: with `is_alias` an alias,
    /// and otherwise the host with `www.` added or removed, if the Ingress asks for that name to be
    /// redirected.
    fn further_names(&self, is_alias: bool) -> Vec<(&String, String)> {
        let mut hosts = self.hosts.iter().filter(|host| !host.is_empty());
        if is_alias {
            return hosts
                .next()
                .into_iter()
                .flat_map(|host| self.aliases.iter().map(move |alias| (host, alias.clone())))
                .collect();
        }

        let other = |host: &String| {
            host.strip_prefix("www.")
                .map_or_else(|| format!("www.{host}"), String::from)
        };

        hosts
            .filter(|host| self.redirects_www && !host.starts_with('*'))
            .map(|host| (host, other(host)))
            .collect()
    }
}

pub(super) fn is_of_class(ingress: &Ingress, settings: &IngressSettings) -> bool {
    let class = ingress
        .spec
        .ingress_class_name
        .as_ref()
        .or(ingress.annotations.get("kubernetes.io/ingress.class"));
    class.map_or(settings.without_class, |class| **class == *settings.class)
}

/// Returns the distinct hosts of an Ingress. One with only a default backend matches every host,
/// which is returned as an empty string.
pub(super) fn hosts_of(ingress: &Ingress) -> Vec<String> {
    let rules = &ingress.spec.rules;
    let is_for_all = rules.is_empty() && ingress.spec.default_backend.is_some();
    let mut seen = HashSet::new();
    let hosts = rules
        .iter()
        .map(|rule| rule.host.to_ascii_lowercase())
        .chain(is_for_all.then(String::new));
    hosts.filter(|host| seen.insert(host.clone())).collect()
}
