//! A randomised test in which three namespaces create, edit and delete Kubernetes objects, while
//! shoal's pods are replaced and the API server fails. Three invariants are checked after each
//! step: protected paths stay protected ("access"), namespaces keep their hosts ("teams"), and all
//! pods serve and report the objects correctly ("truth").

use super::{Site, http_route, ingresses::ingress};
use crate::inputs::input_size;
use config::AuthRule;
use serde_json::json;
use shoal_translate::objects::{Object, ObjectKind, ObjectStore, Translator};
use std::collections::{BTreeMap, BTreeSet};

const NAMESPACES: [&str; 3] = ["shop", "blog", "lab"];
const HOSTS: [&str; 3] = ["a.apps.test", "b.apps.test", "c.apps.test"];
const SEEDS: u64 = 24;
const STEPS: usize = 25;

const GLOBAL_LOGIN: &str =
    "[auth.sso]\ntype = 'external'\nurl = 'http://127.0.0.1:1/'\n[defaults]\nauth = 'sso'\n";
const GATEWAY: &str = "kind: Gateway\nmetadata: {namespace: edge, name: main}\n\
                       spec: {gatewayClassName: shoal, allowedListeners: {namespaces: {from: \
                       All}}, listeners: [{name: http, port: 80, protocol: HTTP, hostname: \
                       '*.apps.test', allowedRoutes: {namespaces: {from: All}}}]}";

struct Dice(u64);

impl Dice {
    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        all[(self.0 >> 33) as usize % all.len()]
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Guard {
    None,
    Password,
    Login,
    /// The Ingress asks for an access restriction that shoal does not support.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
enum Drawn {
    /// An unprotected Ingress for the path `/` of its host.
    Open { alias: Option<&'static str> },
    /// An Ingress for the path `/admin`, with this access restriction.
    Admin(Guard),
    /// An HTTPRoute with an unprotected rule, and a password-protected rule that matches `/admin/`
    /// by a regular expression.
    Route { expression: &'static str },
    /// A ListenerSet for the host, with an open HTTPRoute.
    Listeners,
}

struct Run {
    site: Site,
    dice: Dice,
    has_owners: bool,
    has_global_login: bool,
    /// The randomly generated objects by namespace and name, each with its host.
    drawn: BTreeMap<(&'static str, &'static str), (&'static str, Drawn)>,
    broken: BTreeSet<&'static str>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let (has_owners, has_global_login) = (seed.is_multiple_of(2), seed.is_multiple_of(3));
        let mut site = Site::with(&format!(
            "shared_hosts = {}\n{}",
            !has_owners,
            if has_global_login { GLOBAL_LOGIN } else { "" }
        ));
        site.apply(GATEWAY);

        for namespace in NAMESPACES {
            site.put(json!({ "kind": "Namespace", "metadata": { "name": namespace } }));
            site.put(json!({
                "kind": "Service",
                "metadata": { "namespace": namespace, "name": "web" },
                "spec": { "ports": [{ "port": 80 }] },
            }));

            site.put(json!({
                "kind": "Secret",
                "metadata": { "namespace": namespace, "name": "users" },
                "data": { "auth": "a:b" },
            }));

            site.settings(
                &format!("{namespace}/staff"),
                "[auth.staff]\ntype = 'basic'\nfile = 'secret:users/auth'\n",
            );
        }

        Self {
            site,
            dice: Dice(seed),
            has_owners,
            has_global_login,
            drawn: BTreeMap::new(),
            broken: BTreeSet::new(),
        }
    }

    /// Makes, edits or deletes one object of a namespace.
    fn change(&mut self, namespace: &'static str) {
        let dice = &mut self.dice;
        let (name, host) = (
            dice.pick(&["open", "open", "admin", "admin", "route", "set"]),
            dice.pick(&HOSTS),
        );
        let full = format!("{namespace}/{name}");
        if dice.pick(&[true, false, false, false, false]) {
            ["Ingress", "HTTPRoute", "ListenerSet"]
                .iter()
                .for_each(|kind| self.site.delete(&format!("{kind} {full}")));
            self.drawn.remove(&(namespace, name));
            return;
        }

        let drawn = match name {
            "open" => Drawn::Open {
                alias: dice.pick(&[None, Some("www.test"), Some("www.test"), Some(HOSTS[0])]),
            },
            "admin" => Drawn::Admin(dice.pick(&[
                Guard::None,
                Guard::Password,
                Guard::Password,
                Guard::Login,
                Guard::Unknown,
            ])),
            "route" => Drawn::Route {
                expression: dice.pick(&["/admin/.*", "/admin/(?!logo).*"]),
            },
            _ => Drawn::Listeners,
        };

        self.drawn.insert((namespace, name), (host, drawn));
        let backend = "backendRefs: [{name: web, port: 80}]";

        match drawn {
            Drawn::Open { alias } => {
                let annotations = Vec::from_iter(alias.map(|alias| ("server-alias", alias)));
                self.site.put(ingress(
                    &full,
                    &annotations,
                    &[(&format!("{host}/"), "Prefix", "web")],
                ));
            }
            Drawn::Admin(guard) => {
                let url = format!("http://web.{namespace}.svc.cluster.local/check");
                let annotations: &[_] = match guard {
                    Guard::None => &[],
                    Guard::Password => &[("auth-type", "basic"), ("auth-secret", "users")],
                    Guard::Login => &[
                        ("auth-url", url.as_str()),
                        ("auth-signin", "https://login.test?rm=$request_method"),
                    ],
                    Guard::Unknown => &[("enable-modsecurity", "true")],
                };

                self.site.put(ingress(
                    &full,
                    annotations,
                    &[(&format!("{host}/admin"), "Prefix", "web")],
                ));
            }
            Drawn::Route { expression } => {
                let filter = "filters: [{type: ExtensionRef, extensionRef: {group: '', kind: \
                              ConfigMap, name: staff}}]";
                let guarded = format!(
                    "matches: [{{path: {{type: RegularExpression, value: '{expression}'}}}}], \
                     {backend}, {filter}"
                );
                self.site.apply(&http_route(
                    &full,
                    host,
                    &format!("[{{{guarded}}}, {{{backend}}}]"),
                ));
            }
            Drawn::Listeners => self.site.apply(&format!(
                "kind: ListenerSet\nmetadata: {{namespace: {namespace}, name: set}}\n\
                 spec: {{parentRef: {{namespace: edge, name: main}}, listeners: [{{name: own, \
                 port: 80, protocol: HTTP, hostname: {host}}}]}}\n---\n\
                 kind: HTTPRoute\nmetadata: {{namespace: {namespace}, name: set}}\n\
                 spec: {{parentRefs: [{{kind: ListenerSet, name: set}}], hostnames: [{host}], \
                 rules: [{{{backend}}}]}}"
            )),
        }
    }

    /// Simulates a new shoal pod, which lists all objects again and has no state from the previous
    /// pod.
    fn replace_pod(&mut self) {
        let site = &mut self.site;
        (site.store, site.translator) = (ObjectStore::default(), Translator::default());
        site.objects
            .clone()
            .into_values()
            .for_each(|object| site.put(object));
    }

    /// Simulates a shoal pod that starts while the API server refuses to list `kind`. The pod must
    /// not change the Services or statuses of Gateways.
    fn start_pod_without(&mut self, kind: ObjectKind) {
        let site = &self.site;
        let mut store = ObjectStore::default();
        site.objects
            .iter()
            .filter(|(key, _)| key.kind != kind)
            .for_each(|(key, object)| store.put(Object::read(key.kind, object)));
        store.set_unknown(kind, "");

        let mut translator = Translator::default();
        translator.translate(&store, (&site.base, true), &site.host, site.now);
        let desired_states = translator.desired_states(&store, &site.host);
        if desired_states
            .iter()
            .any(|(key, _)| !matches!(key.kind, ObjectKind::Event | ObjectKind::Ingress))
        {
            self.broken.insert(
                "truth: a pod that lacks a list changes the Services or statuses of Gateways",
            );
        }
    }

    /// Returns the Service or status that answers each host and path, on the listener for Ingresses
    /// and on the Gateway.
    fn answers(&mut self) -> BTreeMap<(&'static str, &'static str, &'static str), String> {
        let all = ["http://", ""].into_iter().flat_map(|door| {
            HOSTS
                .into_iter()
                .flat_map(move |host| ["/", "/admin/a"].map(|path| (door, host, path)))
        });

        all.map(|(door, host, path)| {
            (
                (door, host, path),
                self.site.answer(&format!("{door}{host}{path}")),
            )
        })
        .collect()
    }

    fn check_access(&mut self) {
        for ((namespace, name), (host, drawn)) in self.drawn.clone() {
            let own = format!("{namespace}/web");
            let alias = match self.drawn.get(&(namespace, "open")) {
                Some((of, Drawn::Open { alias })) if *of == host => *alias,
                _ => None,
            };

            // On a shared host, an older Ingress of another namespace may have the same path, but
            // then that one's pods answer.
            let targets = match drawn {
                Drawn::Admin(Guard::None) | Drawn::Open { .. } | Drawn::Listeners => continue,
                Drawn::Admin(_) => [Some(host), alias]
                    .into_iter()
                    .flatten()
                    .map(|host| format!("http://{host}/admin/a"))
                    .collect(),
                Drawn::Route { .. } => vec![format!("{host}/admin/a")],
            };

            for target in targets {
                let route = self
                    .site
                    .route(&target)
                    .filter(|_| self.site.answer(&target) == own);
                let Some(route) = route.filter(|route| {
                    name != "route"
                        || route
                            .place
                            .object()
                            .is_some_and(|it| it.ends_with("/route"))
                }) else {
                    continue;
                };

                let has = |part: &str| {
                    route
                        .providers
                        .iter()
                        .any(|provider| provider.name.as_str().contains(part))
                };

                let fault = match drawn {
                    Drawn::Route { .. } if !has("staff") => {
                        "access: an open rule serves the path of a protected one"
                    }
                    Drawn::Admin(_) if !has(namespace) && !target.contains(host) => {
                        "access: an alias serves a protected path without its check"
                    }
                    Drawn::Admin(_) if !has(namespace) => {
                        "access: a protected path is served without its check"
                    }
                    Drawn::Admin(Guard::Password)
                        if self.has_global_login
                            && !(has("sso") && route.auth_rule == AuthRule::All) =>
                    {
                        "access: a password replaces the global login"
                    }
                    _ => continue,
                };

                self.broken.insert(fault);
            }
        }
    }

    fn check_truth(&mut self) {
        let faults = self.site.translator.faults();
        for ((namespace, name), (host, drawn)) in self.drawn.clone() {
            let object = format!("Ingress {namespace}/{name}");
            let route = self
                .site
                .route(&format!("http://{host}/admin/a"))
                .filter(|route| route.place.object().as_ref() == Some(&object));
            if route.is_none() || self.site.answer(&format!("http://{host}/admin/a")) != "503" {
                continue;
            }

            if !matches!(drawn, Drawn::Admin(Guard::Unknown)) {
                self.broken
                    .insert("truth: an Ingress with usual annotations is closed");
            }

            if !faults.iter().any(|note| note.object == object) {
                self.broken.insert("truth: a closed Ingress is no problem");
            }
        }
    }

    fn step(&mut self) {
        let before = self.answers();
        let actor = self
            .dice
            .pick(&["shop", "blog", "lab", "shop", "blog", "lab", "pod", "api"]);
        match actor {
            "pod" => self.replace_pod(),
            "api" => {
                let kind = self.dice.pick(&[
                    ObjectKind::Gateway,
                    ObjectKind::GatewayClass,
                    ObjectKind::HttpRoute,
                ]);
                self.start_pod_without(kind);
            }
            namespace => self.change(namespace),
        }

        let after = self.answers();
        if actor == "pod" && after != before {
            self.broken
                .insert("truth: a new pod answers in another way than the others");
        }

        for (request @ (door, host, _), answer) in before.iter().filter(|_| self.has_owners) {
            let Some((owner, _)) = answer.split_once('/').filter(|(owner, _)| *owner != actor)
            else {
                continue;
            };

            // An alias yields to a host.
            let names_it = |((namespace, name), (own, _)): (&(&str, &str), &(&str, Drawn))| {
                *namespace == owner
                    && own == host
                    && door.is_empty() == matches!(*name, "route" | "set")
            };

            if self.drawn.iter().any(names_it) && !after[request].starts_with(owner) {
                self.broken.insert(if door.is_empty() {
                    "teams: a namespace loses its host at the Gateway"
                } else {
                    "teams: an Ingress loses its host"
                });
            }
        }

        self.check_access();
        self.check_truth();
    }
}

#[test]
fn drawn_objects_keep_their_protection_and_their_hosts_and_are_reported_truly() {
    let mut first = BTreeMap::new();
    for seed in 0..input_size(SEEDS / 8, SEEDS) {
        let mut run = Run::new(seed);
        for step in 0..STEPS {
            run.step();
            for promise in std::mem::take(&mut run.broken) {
                first
                    .entry(promise)
                    .or_insert_with(|| format!("seed {seed}, step {step}: {:?}", run.drawn));
            }
        }
    }

    assert!(first.is_empty(), "{first:#?}");
}
