//! Tests of translating Kubernetes objects into configuration. [`Site`] simulates the API server,
//! and the submodules contain the tests.

mod drawn;
mod ingresses;
mod passthrough;
mod routes;
mod snippets;
mod tunnels;
mod unknown_fields;
mod writes;

use crate::Files;
use config::{
    AuthProvider, CarriedFiles, ConfigSource, Endpoint, GatewayConfig, Route, RouteAction,
    RouteRefusal, RoutingRequest, ServiceConfig, TunnelKind,
};
use http::{HeaderMap, Method};
use serde_json::{Value, json};
use shoal_translate::objects::{
    Object, ObjectData, ObjectHost, ObjectKey, ObjectKind, ObjectStore, Translator,
};
use std::{collections::BTreeMap, sync::Arc, time::Instant};

const OWN: &str = r#"
listen.main = { bind = "127.0.0.1:8080" }
[kubernetes.gateway]
service = { namespace = "shoal", selector = { app = "shoal" } }
[kubernetes.ingress]
listen = ["main"]
without_class = true
"#;

/// A Gateway for all namespaces, and the Services `web` and `api` in `shop` and in `blog`.
const START: &str = "
{kind: GatewayClass, metadata: {name: shoal}, spec: {controllerName: shoal/shoal}}
---
kind: Gateway
metadata: {namespace: edge, name: main}
spec: {gatewayClassName: shoal, listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]}
";

struct Host(Files);

impl ObjectHost for Host {
    fn source(&self) -> &dyn ConfigSource {
        &self.0
    }

    fn try_prepare(
        &self,
        _: &[Arc<ServiceConfig>],
        _: &[Arc<AuthProvider>],
        _: &CarriedFiles,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Returns the host names of a test certificate, which is just a list of names separated by
    /// whitespace.
    fn certificate_names(&self, certificate: &[u8], _: &[u8]) -> Vec<String> {
        String::from_utf8_lossy(certificate)
            .split_whitespace()
            .map(String::from)
            .collect()
    }

    fn endpoints(&self, _: &Value, slices: &[Value], port: u16) -> Vec<Endpoint> {
        let first = |slice: &Value| {
            let port = slice["ports"][0]["port"]
                .as_u64()
                .map_or(port, |own| own as u16);
            Some(Endpoint::new(
                false,
                slice["endpoints"][0]["addresses"][0].as_str()?.into(),
                port,
            ))
        };

        slices.iter().filter_map(first).collect()
    }
}

struct Site {
    base: Arc<GatewayConfig>,
    host: Host,
    store: ObjectStore,
    translator: Translator,
    /// The Kubernetes objects as the simulated API server stores them.
    objects: BTreeMap<ObjectKey, Value>,
    version: u64,
    now: Instant,
}

impl Site {
    fn new() -> Self {
        Self::with("")
    }

    /// Creates the test setup, with the TOML in `own` appended to the `[kubernetes]` table at the
    /// end of the node's configuration.
    fn with(own: &str) -> Self {
        Self::on(OWN, own)
    }

    /// The same, with `start` in place of the usual listeners and controllers.
    #[expect(clippy::disallowed_methods, reason = "any moment will do")]
    fn on(start: &str, own: &str) -> Self {
        let (top, tables) = own.split_at(own.find("\n[").unwrap_or(own.len()));
        let text = format!(
            "{start}[kubernetes]\nserver = \"http://127.0.0.1:8001\"\ntoken = \"/token\"\n{top}\n\
             {tables}"
        );
        let files = Files::new(&[
            ("shoal.toml", &text),
            ("/token", "t"),
            ("/any.pem", "x"),
            ("/etc/shoal/users", "admin:x"),
        ]);

        let files = files.env("TOKEN", "0123456789abcdef0123456789abcdef");
        let loaded = files.load("shoal.toml");
        let mut site = Self {
            base: Arc::new(
                loaded
                    .gateway
                    .unwrap_or_else(|| panic!("{:?}", loaded.problems)),
            ),
            host: Host(files),
            store: ObjectStore::default(),
            translator: Translator::default(),
            objects: BTreeMap::new(),
            version: 0,
            now: Instant::now(),
        };
        site.apply(START);

        for namespace in ["shop", "blog"] {
            site.put(json!({ "kind": "Namespace", "metadata": { "name": namespace } }));
            for name in ["web", "api"] {
                site.put(json!({
                    "kind": "Service",
                    "metadata": { "namespace": namespace, "name": name },
                    "spec": { "ports": [{ "port": 80 }] },
                }));
            }
        }

        site
    }

    fn apply(&mut self, yaml: &str) {
        for document in yaml.split("\n---\n") {
            self.put(
                serde_saphyr::from_str(document)
                    .unwrap_or_else(|error| panic!("{error}\n{document}")),
            );
        }
    }

    /// Creates or replaces a Kubernetes object. Each call advances the creation time for new
    /// objects by one second.
    fn put(&mut self, mut object: Value) {
        let kind =
            ObjectKind::named(object["kind"].as_str().expect("a kind")).expect("a known kind");
        let key = ObjectKey::from_kind(kind, &object);
        self.version += 1;

        let now = json!(
            jiff::Timestamp::from_second(self.version as i64)
                .expect("a time")
                .to_string()
        );
        object["metadata"]["creationTimestamp"] = self
            .objects
            .get(&key)
            .map_or(now, |known| known["metadata"]["creationTimestamp"].clone());

        object["metadata"]["resourceVersion"] = self.version.to_string().into();
        self.store.put(Object::read(kind, &object));
        if kind.has_data() {
            let keys = object["data"].as_object().into_iter().flatten();
            let files = keys
                .map(|(name, text)| {
                    (
                        name.clone(),
                        text.as_str().expect("a text").as_bytes().into(),
                    )
                })
                .collect();

            self.store.put_data(
                &key,
                ObjectData {
                    version: self.version.to_string().into(),
                    files,
                    ..ObjectData::default()
                },
            );
        }

        self.objects.insert(key, object);
    }

    /// Gives a Service a ready pod.
    fn add_pod(&mut self, service: &str) {
        let (namespace, name) = service.split_once('/').expect("a namespace");
        let metadata = json!({
            "namespace": namespace,
            "name": name,
            "labels": { "kubernetes.io/service-name": name },
        });

        let endpoints = json!([{ "addresses": ["10.1.0.1"] }]);
        self.put(json!({
            "kind": "EndpointSlice",
            "metadata": metadata,
            "addressType": "IPv4",
            "ports": [{ "port": 80 }],
            "endpoints": endpoints,
        }));
    }

    fn delete(&mut self, object: &str) {
        self.store.remove(&key(object));
        self.objects.remove(&key(object));
    }

    /// Creates the ConfigMap `name`, given as `NAMESPACE/NAME`, with the shoal settings in `text`.
    fn settings(&mut self, name: &str, text: &str) {
        let (namespace, name) = name.split_once('/').expect("a namespace");
        self.put(json!({
            "kind": "ConfigMap",
            "metadata": { "namespace": namespace, "name": name },
            "data": { "shoal.toml": text },
        }));
    }

    /// Translates the objects, creates the Gateways' Services and the ConfigMap of host owners, and
    /// returns the resulting configuration.
    fn served(&mut self) -> Arc<GatewayConfig> {
        self.translator
            .translate(&self.store, (&self.base, true), &self.host, self.now);
        for (key, desired) in self.translator.desired_states(&self.store, &self.host) {
            if key.kind == ObjectKind::Service && !self.objects.contains_key(&key) {
                let mut service: Value = serde_json::from_str(&desired).expect("JSON");
                service["kind"] = "Service".into();
                service["metadata"]["name"] = (*key.name).into();
                service["metadata"]["namespace"] = (*key.namespace).into();
                service["status"] =
                    json!({ "loadBalancer": { "ingress": [{ "ip": "192.0.2.1" }] } });
                self.put(service);
            } else if key.kind == ObjectKind::ConfigMap {
                let mut record: Value = serde_json::from_str(&desired).expect("JSON");
                record["kind"] = "ConfigMap".into();
                record["metadata"]["namespace"] = (*key.namespace).into();
                self.put(record);
            }
        }

        self.translator
            .translate(&self.store, (&self.base, true), &self.host, self.now)
    }

    /// Returns the route that matches a GET request for `target`, written `host/path`. The request
    /// goes to the Gateway or, with the prefix `http://` or `https://`, to the listener for
    /// Ingresses.
    fn route(&mut self, target: &str) -> Option<Arc<Route>> {
        let served = self.served();
        let (scheme, rest) = target.split_once("://").unwrap_or(("", target));
        let listener = if scheme.is_empty() {
            served.listeners.last()
        } else {
            served.listeners.first()
        };

        let (host, path) = rest.split_at(rest.find('/').expect("a path"));
        let request = RoutingRequest {
            listener: &listener.expect("a listener").name,
            method: &Method::GET,
            host,
            path,
            query: "",
            headers: &HeaderMap::new(),
            https: scheme == "https",
            explicit_listener_only: false,
        };
        served.routes.find(&request, &mut ()).cloned()
    }

    /// Returns the Service that gets a request for `target`, as `namespace/name`, or else a status
    /// code, `redirect` or `respond`.
    fn answer(&mut self, target: &str) -> String {
        let Some(route) = self.route(target) else {
            return "404".into();
        };

        match (
            route
                .object_rules()
                .and_then(|rules| rules.refusal.as_ref()),
            &route.action,
        ) {
            (Some(RouteRefusal::NoRoute), _) => "404".into(),
            (Some(RouteRefusal::InvalidRule(_)), _) => "500".into(),
            (Some(RouteRefusal::InvalidIngress(_)), _) => "503".into(),
            (None, RouteAction::Forward(forward)) => forward.split[0]
                .0
                .place
                .object()
                .expect("an object")
                .replace("Service ", ""),
            (None, RouteAction::Redirect(_)) => "redirect".into(),
            (None, _) => "respond".into(),
        }
    }

    /// Returns what becomes of a connection for a server name: `passes to SERVICE`, `relays to
    /// SERVICE`, `closed`, or `no tunnel`. `listener` is the end of a listener's name.
    fn connection(&mut self, listener: &str, name: &str) -> String {
        let Some(tunnel) = self.tunnel(listener, name) else {
            return "no tunnel".into();
        };
        let RouteAction::Forward(forward) = &tunnel.action else {
            return "closed".into();
        };

        let service = forward.split[0].0.place.object().expect("an object");
        match tunnel.matcher.tunnel {
            Some(TunnelKind::Passthrough) => service.replace("Service", "passes to"),
            _ => service.replace("Service", "relays to"),
        }
    }

    fn tunnel(&mut self, listener: &str, name: &str) -> Option<Arc<Route>> {
        let served = self.served();
        let mut listeners = served.listeners.iter();
        let listener = listeners.find(|it| it.name.as_str().ends_with(listener));
        let found = served
            .routes
            .find_tunnel(listener.expect("a listener"), name);
        found.cloned()
    }

    #[track_caller]
    fn check_connections(&mut self, listener: &str, cases: &[(&str, &str)]) {
        for (name, expected) in cases {
            let found = self.connection(listener, name);
            assert_eq!(found, *expected, "{name}: {:#?}", self.translator.notes());
        }
    }

    #[track_caller]
    fn check(&mut self, cases: &[(&str, &str)]) {
        for (target, expected) in cases {
            assert_eq!(
                self.answer(target),
                *expected,
                "{target}: {:#?}",
                self.translator.notes()
            );
        }
    }

    /// The status that an object should have.
    fn status(&mut self, object: &str) -> Value {
        self.served();
        let desired = self
            .translator
            .desired_states(&self.store, &self.host)
            .into_iter()
            .find(|(own, _)| *own == key(object));
        desired.map_or(Value::Null, |(_, desired)| {
            serde_json::from_str(&desired).expect("JSON")
        })
    }

    /// A condition of a route at its first parent, as `STATUS REASON: MESSAGE`.
    fn condition(&mut self, route: &str, kind: &str) -> String {
        let status = self.status(route);
        let found = status["parents"][0]["conditions"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|condition| condition["type"] == kind);
        let text = |key: &str| {
            found
                .and_then(|condition| condition[key].as_str())
                .unwrap_or_default()
        };

        format!("{} {}: {}", text("status"), text("reason"), text("message"))
    }

    /// Returns the messages of an object's Kubernetes Events, one per line.
    fn events(&mut self, object: &str) -> String {
        self.served();
        let own = self
            .translator
            .notes()
            .into_iter()
            .filter(|note| note.object == object);
        own.map(|note| format!("{}: {}\n", note.reason, note.message))
            .collect()
    }
}

/// Reads `KIND NAMESPACE/NAME`.
fn key(object: &str) -> ObjectKey {
    let (kind, name) = object.split_once(' ').expect("a kind");
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    ObjectKey::new(
        ObjectKind::named(kind).expect("a known kind"),
        namespace,
        name,
    )
}

/// An HTTPRoute at the Gateway. `rules` is a list in YAML.
fn http_route(name: &str, host: &str, rules: &str) -> String {
    let (namespace, name) = name.split_once('/').expect("a namespace");
    format!(
        "kind: HTTPRoute\nmetadata: {{namespace: {namespace}, name: {name}}}\n\
         spec: {{parentRefs: [{{namespace: edge, name: main}}], hostnames: ['{host}'], rules: \
         {rules}}}"
    )
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is not in: {text}");
}
