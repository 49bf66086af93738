//! Combines the settings of all Ingresses that share a host. In ingress-nginx, some annotations of
//! one Ingress apply to all paths of the host.

use super::{
    annotations::Annotations,
    bypasses::{Exposure, ProtectedServices},
    paths::IngressPath,
    snippets::{self, ConvertedHost, HostInputs, ServerSnippets},
};
use crate::objects::{
    ObjectKey, ObjectKind, ObjectStore,
    object::Body,
    owners::{Claim, ClaimKind, HostOwners, OwnerRecord},
    specs::ingress::Ingress,
};
use config::{
    ClientAuth, GatewayConfig, HostPattern, IngressSettings, ListenerName, ObjectSettings,
};
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

/// The maximum number of aliases of a host. Further ones have no effect.
const ALIASES_MAX: usize = 64;

/// What is known about the hosts of all Ingresses.
#[derive(Clone, Default)]
pub(crate) struct IngressHosts {
    pub(crate) facts: HashMap<String, HostFacts>,
    /// The paths of all Ingresses, each with its host.
    pub(crate) paths: HashSet<(String, String)>,
    /// Which namespace may use which host.
    pub(crate) owners: HostOwners,
    /// The listeners for Ingresses that have TLS.
    pub(super) tls_listeners: Vec<ListenerName>,
    /// One of them that requires client certificates.
    pub(super) demanding_listener: Option<ListenerName>,
    /// The summary of each Ingress, with the body that it was made from.
    summaries: HashMap<ObjectKey, (Arc<Body>, Arc<Summary>)>,
}

/// The settings that all Ingresses of one host share.
#[derive(Clone, Hash, Default)]
pub(crate) struct HostFacts {
    /// The oldest Ingress that has the host.
    pub(super) oldest: Option<ObjectKey>,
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
    /// How many Ingresses of the host may restrict access. An Ingress only asks whether another one
    /// does, so the count stops at two.
    pub(super) restricting_ingresses: usize,
    /// The Ingresses that ask for client certificates. In ingress-nginx that protects the whole
    /// host. shoal does not support it, so the paths of other Ingresses may have to answer 503 too.
    pub(super) asking_for_certificates: Vec<ObjectKey>,
    /// Up to two Ingresses in the namespace of the oldest that may refuse callers. A tunnel only
    /// asks whether it would bypass another one.
    pub(super) refusing_callers: Vec<ObjectKey>,
    /// The Ingresses that pass the host through, each with one that protects the same Service.
    pub(super) bypasses: Vec<(ObjectKey, ObjectKey)>,
    pub(super) canaries: Vec<Arc<Body>>,
    pub(super) snippets: ServerSnippets,
    /// The rules for the whole host, if one of its snippets depends on the request path.
    pub(super) converted: Option<Arc<ConvertedHost>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Role {
    /// An ordinary Ingress.
    #[default]
    Main,
    /// The Ingress takes a part of the requests to the paths of a main one.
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
    /// Each path after its host.
    paths: Vec<(String, String)>,
    /// The aliases of the first host of the Ingress.
    aliases: Vec<String>,
    redirects_www: bool,
    is_regex: bool,
    has_tls: bool,
    may_restrict: bool,
    may_refuse_callers: bool,
    is_passthrough: bool,
    /// Empty unless the Ingress passes TLS through or may refuse callers.
    exposures: Vec<Exposure>,
    asks_for_certificates: bool,
    server_snippet: Option<String>,
    snippets_depend_on_path: bool,
}

/// The kinds of names that a host can have besides its own.
#[derive(Clone, Copy)]
enum NameKind {
    /// A name from `server-alias`.
    Alias,
    /// The host with `www.` added or removed, which `from-to-www-redirect` redirects to it.
    Redirected,
}

const NAME_KINDS: [NameKind; 2] = [NameKind::Alias, NameKind::Redirected];

/// All Ingresses with their summaries, the oldest first.
type Summaries<'s> = [(&'s Arc<Body>, Arc<Summary>)];

/// Returns a namespace's request to use `host`. [`HostOwners`] decides between such claims.
fn claim(host: &str, namespace: &Arc<str>, kind: ClaimKind) -> Claim {
    Claim {
        scope: "Ingress".into(),
        host: host.into(),
        namespace: Arc::clone(namespace),
        kind,
    }
}

impl IngressHosts {
    pub(crate) fn only_owners(self) -> Self {
        Self {
            owners: self.owners,
            ..Self::default()
        }
    }

    /// Updates the facts about all hosts from the Ingresses in `store`. `base` is the node's own
    /// configuration, whose routes also name hosts.
    pub(crate) fn update(
        &mut self,
        store: &ObjectStore,
        settings: &ObjectSettings,
        base: &GatewayConfig,
        record: &OwnerRecord,
    ) {
        let Some(ingress_settings) = &settings.ingress else {
            return;
        };

        // Everything is computed anew. `earlier` has the owners so far, and results to reuse.
        let earlier = std::mem::take(self);
        let all = earlier.summaries_by_age(store, ingress_settings);

        // Each step needs the one before it: the owners decide which Ingresses count for a host,
        // an alias must not be the name of a host, and snippets are converted for each alias.
        if !settings.shared_hosts {
            let claims = claims(&all, base);
            self.owners = HostOwners::decide(
                &claims.iter().collect::<Vec<_>>(),
                record,
                &earlier.owners.granted,
            );
        }

        let to_convert = self.add_ingresses(&all, settings, base);
        self.add_further_names(&all);
        self.add_bypasses(&all);
        for host in to_convert {
            let earlier_facts = earlier.facts.get(host);
            let earlier_result = earlier_facts.and_then(|facts| facts.converted.as_ref());
            self.convert_snippets(host, &all, earlier_result);
        }

        self.summaries = all
            .iter()
            .map(|(body, summary)| (body.key.clone(), (Arc::clone(body), Arc::clone(summary))))
            .collect();

        for listener in &base.listeners {
            if let Some(tls) = &listener.tls
                && ingress_settings.listeners.contains(&listener.name)
            {
                self.tls_listeners.push(listener.name.clone());
                if tls.client_auth == ClientAuth::Required {
                    self.demanding_listener = Some(listener.name.clone());
                }
            }
        }
    }

    /// Returns all Ingresses of `store` with their summaries, the oldest first.
    fn summaries_by_age<'s>(
        &self,
        store: &'s ObjectStore,
        settings: &IngressSettings,
    ) -> Vec<(&'s Arc<Body>, Arc<Summary>)> {
        let mut bodies: Vec<_> = store.all(ObjectKind::Ingress, "").collect();
        bodies.sort_by_key(|body| body.age());
        bodies
            .into_iter()
            .map(|body| (body, self.summary(body, settings)))
            .collect()
    }

    /// Returns the summary of an Ingress, which is made anew only if the Ingress has changed.
    fn summary(&self, body: &Arc<Body>, settings: &IngressSettings) -> Arc<Summary> {
        match self.summaries.get(&body.key) {
            Some((known, summary)) if Arc::ptr_eq(known, body) => Arc::clone(summary),
            _ => Arc::new(Summary::new(&body.read().unwrap_or_default(), settings)),
        }
    }

    /// Adds each Ingress to the facts about its hosts. Returns the hosts whose snippets have to be
    /// converted together, because one of them depends on the request path.
    fn add_ingresses<'s>(
        &mut self,
        all: &'s Summaries<'_>,
        settings: &ObjectSettings,
        base: &GatewayConfig,
    ) -> HashSet<&'s String> {
        let mut to_convert = HashSet::new();
        for (body, summary) in all {
            for host in &summary.hosts {
                let namespace = &body.key.namespace;
                let mut rival = self.rival(host, namespace, summary.role, settings);
                if rival.is_none() && summary.is_passthrough && summary.role == Role::Main {
                    rival = self.rival_of_tunnel(host, namespace, settings, base);
                }

                let facts = self.facts.entry(host.clone()).or_default();
                if let Some(owner) = rival {
                    facts.refused.push((body.key.clone(), owner));
                    continue;
                }

                match summary.role {
                    Role::Main => {
                        facts.add_main(&body.key, summary);
                        let paths = summary.paths.iter().filter(|(own, _)| own == host);
                        self.paths.extend(paths.cloned());
                        if summary.snippets_depend_on_path {
                            to_convert.insert(host);
                        }
                    }
                    Role::Canary => facts.canaries.push(Arc::clone(body)),
                    Role::Solver => {}
                }
            }
        }

        to_convert
    }

    /// Returns the other namespace that owns `host`, if that keeps an Ingress in `namespace` from
    /// using it.
    fn rival(
        &self,
        host: &str,
        namespace: &Arc<str>,
        role: Role,
        settings: &ObjectSettings,
    ) -> Option<Arc<str>> {
        let kind = match role {
            Role::Main => ClaimKind::Routes,
            // A solver in shoal's own namespace may use any host, because cert-manager puts it
            // there to get the default certificate.
            Role::Solver if settings.own_namespace() == Some(namespace) => return None,
            Role::Solver => ClaimKind::Challenge,
            // A canary only gets requests from a main Ingress of its own namespace.
            Role::Canary => return None,
        };

        self.owners.rival(&claim(host, namespace, kind)).cloned()
    }

    /// Returns who has `host` already: the node's own configuration, as an empty namespace, or the
    /// namespace of an older Ingress. A tunnel takes all paths of its host, so it cannot share one
    /// even where routes may.
    fn rival_of_tunnel(
        &self,
        host: &str,
        namespace: &Arc<str>,
        settings: &ObjectSettings,
        base: &GatewayConfig,
    ) -> Option<Arc<str>> {
        if host.is_empty() {
            return None;
        }

        let listeners = &settings.ingress.as_ref()?.listeners;
        let is_of_node = base.routes.iter().any(|route| {
            let matcher = &route.matcher;
            let shares_listener = matcher.listeners.is_empty()
                || matcher.listeners.iter().any(|own| listeners.contains(own));

            // A route without a host only gets what others leave.
            let is_fallback = matcher.host == HostPattern::Any && !route.is_tunnel();
            shares_listener && !is_fallback && matcher.host.covers(host)
        });
        if is_of_node {
            return Some(Arc::default());
        }

        let oldest = self.facts.get(host)?.oldest.as_ref()?;
        (oldest.namespace != *namespace).then(|| Arc::clone(&oldest.namespace))
    }

    /// Records the tunnels that lead to a Service which another Ingress protects.
    fn add_bypasses(&mut self, all: &Summaries<'_>) {
        let main = || all.iter().filter(|(_, summary)| summary.role == Role::Main);
        let mut protected = ProtectedServices::default();
        for (body, summary) in main().filter(|(_, summary)| summary.may_refuse_callers) {
            protected.add(&body.key, &summary.exposures);
        }

        for (body, summary) in main().filter(|(_, summary)| summary.is_passthrough) {
            let is_open = !summary.may_refuse_callers;
            for exposure in &summary.exposures {
                if let Some(other) = protected.bypassed_by(&body.key, exposure, is_open)
                    && let Some(facts) = self.facts.get_mut(&exposure.host)
                {
                    facts.bypasses.push((body.key.clone(), other.clone()));
                }
            }
        }
    }

    /// Assigns the aliases of all hosts, and then the names that redirect to them with or without
    /// `www.`. A name that is itself an Ingress host is skipped, and the oldest Ingress that asks
    /// for a name gets it.
    fn add_further_names(&mut self, all: &Summaries<'_>) {
        let mut assigned = HashSet::new();
        for kind in NAME_KINDS {
            for (body, summary) in all.iter().filter(|(_, summary)| summary.role == Role::Main) {
                for (host, name) in summary.further_names(kind) {
                    if assigned.contains(&name) || self.is_taken(&name, &body.key.namespace) {
                        continue;
                    }
                    let Some(facts) = self.facts.get_mut(host) else {
                        continue;
                    };
                    if facts.is_refused(&body.key) || facts.aliases.len() >= ALIASES_MAX {
                        continue;
                    }

                    assigned.insert(name.clone());
                    match kind {
                        NameKind::Alias => facts.aliases.push(name),
                        NameKind::Redirected => facts.redirected = Some(name),
                    }
                }
            }
        }
    }

    /// Whether `name` is the host of an Ingress, or belongs to a namespace other than `namespace`.
    fn is_taken(&self, name: &str, namespace: &Arc<str>) -> bool {
        let is_host = self
            .facts
            .get(name)
            .is_some_and(|facts| facts.oldest.is_some());
        let claim = claim(name, namespace, ClaimKind::Alias);

        is_host || self.owners.rival(&claim).is_some()
    }

    /// Converts the nginx snippets of all Ingresses of a host together.
    fn convert_snippets(
        &mut self,
        host: &String,
        all: &Summaries<'_>,
        earlier: Option<&Arc<ConvertedHost>>,
    ) {
        let Some(facts) = self.facts.get_mut(host) else {
            return;
        };
        let Some(oldest) = &facts.oldest else { return };
        let of_host = all.iter().filter(|(body, summary)| {
            summary.role == Role::Main
                && summary.hosts.contains(host)
                && !facts.is_refused(&body.key)
        });
        let ingresses: Vec<_> = of_host
            .map(|(body, _)| (body.key.clone(), body.read().unwrap_or_default()))
            .collect();

        let names = facts.names(host).collect();
        let inputs = HostInputs {
            names,
            oldest,
            snippets: &facts.snippets,
            is_regex: facts.is_regex,
            ingresses: &ingresses,
        };
        facts.converted = Some(ConvertedHost::new(&inputs, earlier));
    }
}

impl HostFacts {
    /// Adds what an ordinary Ingress means for the whole host. The oldest has to be added first.
    fn add_main(&mut self, ingress: &ObjectKey, summary: &Summary) {
        let oldest = self.oldest.get_or_insert_with(|| ingress.clone());
        let is_of_first_namespace = oldest.namespace == ingress.namespace;
        self.is_regex |= summary.is_regex;
        self.has_tls |= summary.has_tls;

        if summary.may_restrict && self.restricting_ingresses < 2 {
            self.restricting_ingresses += 1;
        }
        if summary.may_refuse_callers && is_of_first_namespace && self.refusing_callers.len() < 2 {
            self.refusing_callers.push(ingress.clone());
        }
        if summary.asks_for_certificates {
            self.asking_for_certificates.push(ingress.clone());
        }
        if let Some(text) = &summary.server_snippet {
            self.snippets.add(&ingress.namespace, text);
        }
    }

    fn is_refused(&self, ingress: &ObjectKey) -> bool {
        self.refused.iter().any(|(key, _)| key == ingress)
    }

    /// The host and its aliases.
    pub(super) fn names<'n>(&'n self, host: &'n str) -> impl Iterator<Item = &'n str> {
        std::iter::once(host).chain(self.aliases.iter().map(String::as_str))
    }
}

/// Returns the claims to host names: those of the node's own routes, and then those of Ingresses.
fn claims(all: &Summaries<'_>, base: &GatewayConfig) -> Vec<Claim> {
    let mut claims = Vec::new();
    let no_namespace = Arc::default();
    for route in base.routes.iter() {
        let host = &route.matcher.host;
        if *host != HostPattern::Any {
            claims.push(claim(&host.to_string(), &no_namespace, ClaimKind::Routes));
        }
    }

    for (body, summary) in all {
        let kind = match summary.role {
            Role::Main => ClaimKind::Routes,
            Role::Solver => ClaimKind::Challenge,
            Role::Canary => continue,
        };

        let namespace = &body.key.namespace;
        for host in &summary.hosts {
            claims.push(claim(host, namespace, kind));
        }
        for name_kind in NAME_KINDS {
            for (_, name) in summary.further_names(name_kind) {
                claims.push(claim(&name, namespace, ClaimKind::Alias));
            }
        }
    }

    claims
}

impl Summary {
    fn new(ingress: &Ingress, settings: &IngressSettings) -> Self {
        if !is_of_class(ingress, settings) {
            return Self::default();
        }

        let annotations = Annotations::from_ingress(ingress);
        let paths = IngressPath::all_of(ingress);
        let is_passthrough = annotations.is_on("ssl-passthrough");
        let only_solves = !paths.is_empty() && paths.iter().all(IngressPath::is_challenge);
        let role = if annotations.is_on("canary") {
            Role::Canary
        } else if only_solves && !is_passthrough {
            Role::Solver
        } else {
            Role::Main
        };

        let aliases = annotations.aliases();
        let may_refuse_callers = annotations.may_refuse_callers();
        let exposures = if is_passthrough || may_refuse_callers {
            Exposure::all_of(&paths, &aliases[..aliases.len().min(ALIASES_MAX)])
        } else {
            Vec::new()
        };

        let paths: Vec<_> = paths
            .into_iter()
            .filter(|path| !path.is_fallback())
            .map(|path| (path.host, path.path))
            .collect();

        // In ingress-nginx, a `rewrite-target` that changes a path implies `use-regex`.
        let rewrites = annotations
            .get("rewrite-target")
            .is_some_and(|target| paths.iter().any(|(_, path)| path != target));

        Self {
            role,
            hosts: hosts_of(ingress),
            aliases,
            redirects_www: annotations.is_on("from-to-www-redirect"),
            is_regex: annotations.is_on("use-regex") || rewrites,
            has_tls: !ingress.spec.tls.is_empty(),
            may_restrict: annotations.may_restrict(),
            may_refuse_callers,
            is_passthrough,
            exposures,
            asks_for_certificates: annotations.asks_for_certificates(),
            server_snippet: annotations.get("server-snippet").map(String::from),
            snippets_depend_on_path: snippets::depend_on_path(&annotations),
            paths,
        }
    }

    /// Returns the names of one kind that the Ingress asks for, each after the host that it is for.
    fn further_names(&self, kind: NameKind) -> Vec<(&String, String)> {
        let mut hosts = self.hosts.iter().filter(|host| !host.is_empty());
        match kind {
            NameKind::Alias => {
                let Some(first) = hosts.next() else {
                    return Vec::new();
                };
                self.aliases
                    .iter()
                    .map(|alias| (first, alias.clone()))
                    .collect()
            }
            NameKind::Redirected if self.redirects_www => hosts
                .filter(|host| !host.starts_with('*'))
                .map(|host| (host, toggle_www(host)))
                .collect(),
            NameKind::Redirected => Vec::new(),
        }
    }
}

fn toggle_www(host: &str) -> String {
    match host.strip_prefix("www.") {
        Some(bare) => bare.into(),
        None => format!("www.{host}"),
    }
}

pub(super) fn is_of_class(ingress: &Ingress, settings: &IngressSettings) -> bool {
    let class = ingress
        .spec
        .ingress_class_name
        .as_ref()
        .or(ingress.annotations.get("kubernetes.io/ingress.class"));

    match class {
        Some(class) => **class == *settings.class,
        None => settings.without_class,
    }
}

/// Returns the distinct hosts of an Ingress. One with only a default backend matches every host,
/// which is returned as an empty string.
pub(super) fn hosts_of(ingress: &Ingress) -> Vec<String> {
    let rules = &ingress.spec.rules;
    if rules.is_empty() && ingress.spec.default_backend.is_some() {
        return vec![String::new()];
    }

    let mut seen = HashSet::new();
    rules
        .iter()
        .map(|rule| rule.host.to_ascii_lowercase())
        .filter(|host| seen.insert(host.clone()))
        .collect()
}
