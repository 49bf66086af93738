//! Implements `shoal convert` for Kubernetes objects: prints the configuration that a node would
//! serve for them, and reports which objects would not work.
//!
//! Ingress and Gateway class names are ignored. Services, Secrets and Gateways that are referenced
//! but not in the input are assumed to exist.

mod config_map;

use super::{
    GATEWAY_GROUP, Object, ObjectData, ObjectHost, ObjectKey, ObjectKind, ObjectStore, Translator,
    items, members,
    problem::{Consequence, Problem, Reason},
    stable_hash, text, text_or,
    translator::Translated,
};
use crate::convert::{ConvertError, toml_text::write_comment};
use config::{CertificateCheck, GatewayConfig, source::WithoutExternalValues};
use config_map::GlobalSettings;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Instant,
};

/// The `spec.type` of a stand-in for a Service that is not in the input and is assumed to exist.
pub(super) const ASSUMED: &str = "Assumed";

/// How often stand-ins are added for missing objects. A translation may stop at the first object
/// that is missing, so the next round can find further ones.
const ASSUMING_ROUNDS: usize = 4;

const DNS_NAME_MAX: usize = 253;

/// The configuration of the node that the report assumes.
const OWN_FILE: &str = r#"
listen.http  = { bind = "127.0.0.1:80", tls = "none" }
listen.https = { bind = "127.0.0.1:443", tls = "ingress" }
cluster = { name = "any", bind = "127.0.0.1:7946", authority = { env = "ANY" } }
node.name = "any"
kubernetes.gateway.service = { namespace = "shoal", selector = { app = "shoal" } }
kubernetes.ingress = { listen = ["http", "https"], unverified_tls = true }
"#;

/// The report of `shoal convert` on what a node would serve for a set of Kubernetes objects.
pub struct ObjectReport {
    /// The translated configuration as TOML, with the findings on each Kubernetes object as
    /// comments.
    pub text: String,
    /// The findings on the Kubernetes objects without the translated configuration, one per line.
    pub lines: Vec<String>,
    /// The number of Ingresses and routes.
    pub all: usize,
    /// The number of Ingresses and Gateway API routes that shoal would serve as written, with no
    /// difference that a caller could notice.
    pub working: usize,
    /// Whether shoal would serve every Ingress, route and Gateway, and the settings in the
    /// ConfigMap of ingress-nginx, with no difference that a caller could notice.
    pub is_same: bool,
}

/// Whether a YAML document has Kubernetes objects that `shoal convert` reports on.
pub fn is_kubernetes(document: &Value) -> bool {
    objects_of(std::slice::from_ref(document))
        .into_iter()
        .any(|(kind, object)| {
            defines_routing(kind) || config_map::is_of_ingress_nginx(kind, object)
        })
}

fn defines_routing(kind: ObjectKind) -> bool {
    use ObjectKind::{Gateway, GrpcRoute, HttpRoute, Ingress};

    kind.is_tunnel_route() || matches!(kind, Ingress | HttpRoute | GrpcRoute | Gateway)
}

/// Returns the Kubernetes objects in YAML documents, including those in lists as `kubectl get`
/// prints them. Unsupported kinds are skipped.
pub fn objects_of(documents: &[Value]) -> Vec<(ObjectKind, &Value)> {
    let mut objects = Vec::new();
    for document in documents {
        // The items of an `IngressList`, for example, need not repeat their kind.
        let (listed, default_kind) = match text(&document["kind"]).strip_suffix("List") {
            Some(kind) => (items(&document["items"]), kind),
            None => (std::slice::from_ref(document), ""),
        };

        for object in listed {
            if let Some(kind) = kind_of(object, default_kind) {
                objects.push((kind, object));
            }
        }
    }

    objects
}

fn kind_of(object: &Value, default: &str) -> Option<ObjectKind> {
    let kind = ObjectKind::named(text_or(&object["kind"], default))?;

    // Other API groups have kinds of the same name, such as Istio's Gateway.
    let api_version = text_or(&object["apiVersion"], GATEWAY_GROUP);
    let is_foreign = kind.is_custom() && !api_version.starts_with(GATEWAY_GROUP);
    (!is_foreign).then_some(kind)
}

impl ObjectStore {
    /// Adds a Kubernetes object as it would be after `kubectl apply`. One that exists keeps its
    /// age. Secrets are replaced by stand-ins.
    pub fn put_draft(&mut self, kind: ObjectKind, object: &Value) {
        let mut new = Object::read(kind, object);
        if let Some(known) = self.get(new.key())
            && let Some(body) = Arc::get_mut(&mut new.body)
        {
            body.created = known.body.created;
            body.uid = known.body.uid.clone();
        }

        let key = new.key().clone();
        let version: Arc<str> = format!("draft-{}", self.clock()).into();
        new.version = Arc::clone(&version);
        self.put(new);

        if !kind.has_data() {
            return;
        }

        let mut data = ObjectData {
            version,
            is_assumed: kind == ObjectKind::Secret,
            ..ObjectData::default()
        };
        if kind == ObjectKind::ConfigMap {
            for (name, content) in members(&object["data"]) {
                data.files
                    .insert(name.clone(), text(content).as_bytes().into());
            }
        }
        if kind == ObjectKind::CustomResourceDefinition {
            let defaults = super::defaults_of_definition(object);
            data.files
                .insert(super::DEFAULTS_KEY.into(), defaults.into());
        }
        self.put_data(&key, data);
    }
}

/// Translates the objects in `documents` as a node would, and reports on each.
pub fn convert_objects(
    documents: &[Value],
    host: &dyn ObjectHost,
    now: Instant,
) -> Result<ObjectReport, ConvertError> {
    let mut store = store_of(documents)?;
    let found = objects_of(documents)
        .into_iter()
        .find(|(kind, object)| config_map::is_of_ingress_nginx(*kind, object));
    let mut global = found.map(|(_, object)| config_map::convert(object));
    let base = base_config(global.as_mut());

    let mut translator = Translator::default();
    translator.is_report = true;
    let is_configured = true;
    for _ in 0..ASSUMING_ROUNDS {
        translator.translate(&store, (&base, is_configured), host, now);
        assume_missing_objects(&translator, &mut store);
    }
    translator.translate(&store, (&base, is_configured), host, now);

    Ok(report(&translator, global))
}

/// Returns the node's configuration with the settings of ingress-nginx. If those are invalid, they
/// get a problem and are left out.
fn base_config(global: Option<&mut GlobalSettings>) -> Arc<GatewayConfig> {
    if let Some(global) = global {
        match load_own_file(&global.config) {
            Ok(config) => return config,
            Err(why) => {
                let message =
                    format!("the `config` converted from this ConfigMap is invalid: {why}");
                global.problems.push(Problem::new(Reason::Invalid, message));
            }
        }
    }

    load_own_file("").expect("the file is valid")
}

fn load_own_file(appended: &str) -> Result<Arc<GatewayConfig>, String> {
    let text = format!("{OWN_FILE}{appended}");
    let loaded =
        config_reader::load_text(Path::new("shoal.toml"), &text, &WithoutExternalValues(None));

    match loaded.gateway {
        Some(config) => Ok(Arc::new(config)),
        None => Err(config::ConfigProblem::summary(&loaded.problems)),
    }
}

/// Adds a stand-in for each Service and Secret that is named but not in the store.
fn assume_missing_objects(translator: &Translator, store: &mut ObjectStore) {
    let missing: BTreeSet<&ObjectKey> = translator
        .named_objects()
        .filter(|key| matches!(key.kind, ObjectKind::Service | ObjectKind::Secret))
        .filter(|key| store.get(key).is_none())
        .collect();

    for key in missing {
        let stand_in = json!({
            "metadata": { "namespace": key.namespace, "name": key.name },
            "spec": { "type": ASSUMED },
        });
        store.put_draft(key.kind, &stand_in);
    }
}

/// Returns a store with the objects of `documents`, all moved to shoal's classes.
fn store_of(documents: &[Value]) -> Result<ObjectStore, ConvertError> {
    let objects = objects_of(documents);
    let keys: BTreeSet<ObjectKey> = objects
        .iter()
        .map(|(kind, object)| ObjectKey::from_kind(*kind, object))
        .collect();

    let mut store = ObjectStore::default();
    for (kind, object) in objects {
        let key = ObjectKey::from_kind(kind, object);
        let is_complete =
            is_dns_name(&key.name) && is_dns_name(&key.namespace) && object["spec"].is_object();
        if defines_routing(kind) && !is_complete {
            return Err(ConvertError::syntax(
                format!("{key} must have a valid name and a `spec`"),
                "validate the object with `kubectl apply --dry-run=server`",
            ));
        }

        let mut object = object.clone();
        match kind {
            ObjectKind::GatewayClass => continue,
            ObjectKind::Ingress => object["spec"]["ingressClassName"] = "shoal".into(),
            ObjectKind::Gateway => object["spec"]["gatewayClassName"] = "shoal".into(),
            _ => {}
        }
        assume_missing_gateways(&mut object, &key, &keys, &mut store);

        if let Err(why) = Object::read(kind, &object).body.check() {
            return Err(ConvertError::syntax(
                why.to_string(),
                "quote numbers and booleans in string fields; validate the object with `kubectl \
                 apply --dry-run=server`",
            ));
        }
        store.put_draft(kind, &object);
    }

    let class =
        json!({ "metadata": { "name": "shoal" }, "spec": { "controllerName": "shoal/shoal" } });
    store.put_draft(ObjectKind::GatewayClass, &class);

    Ok(store)
}

fn is_dns_name(name: &str) -> bool {
    name.len() <= DNS_NAME_MAX && name.split('.').all(is_dns_label)
}

fn is_dns_label(label: &str) -> bool {
    !label.is_empty()
        && label
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// Adds a stand-in for each Gateway that `route` names and that is not among the `known` objects.
/// The route's reference loses its section and port, which the stand-in does not have.
fn assume_missing_gateways(
    route: &mut Value,
    route_key: &ObjectKey,
    known: &BTreeSet<ObjectKey>,
    store: &mut ObjectStore,
) {
    let Some(Value::Array(parents)) = route.pointer_mut("/spec/parentRefs") else {
        return;
    };

    for parent in parents {
        let is_gateway = parent.is_object() && text_or(&parent["kind"], "Gateway") == "Gateway";
        let namespace = text_or(&parent["namespace"], &route_key.namespace);
        let mut key = ObjectKey::new(ObjectKind::Gateway, namespace, text(&parent["name"]));
        if !is_gateway || known.contains(&key) {
            continue;
        }

        let protocol = match route_key.kind {
            ObjectKind::TlsRoute => "TLS",
            ObjectKind::TcpRoute => "TCP",
            _ => "HTTP",
        };

        // Tunnels on different listeners do not compete, so each listener gets its own stand-in.
        if route_key.kind.is_tunnel_route() {
            let section = format!("{protocol} {} {}", parent["sectionName"], parent["port"]);
            key.name = format!("{}-{:08x}", key.name, stable_hash(&section) >> 32).into();
        }

        *parent = json!({ "namespace": key.namespace, "name": key.name });
        let listener = json!({
            "name": "any",
            "port": 80,
            "protocol": protocol,
            "tls": { "mode": "Passthrough" },
            "allowedRoutes": { "namespaces": { "from": "All" } },
        });
        let stand_in = json!({
            "metadata": parent,
            "spec": { "gatewayClassName": "shoal", "listeners": [listener] },
        });
        store.put_draft(ObjectKind::Gateway, &stand_in);
    }
}

fn report(translator: &Translator, global: Option<GlobalSettings>) -> ObjectReport {
    let mut problems = BTreeMap::<ObjectKey, Vec<_>>::new();
    for (key, problem) in translator.problems() {
        problems.entry(key).or_default().push(problem);
    }

    let mut report = ObjectReport {
        text: String::new(),
        lines: Vec::new(),
        all: 0,
        working: 0,
        is_same: true,
    };
    write_comment(
        &mut report.text,
        "Preview of how shoal would translate these objects. This is not a node configuration \
         file: shoal reads the objects from Kubernetes.",
    );

    if let Some(global) = global {
        report.add(&global.key, &global.problems);
        if !global.config.is_empty() {
            report.text.push_str(&format!(
                "# Add to `config` in the Helm chart:\n{}",
                global.config
            ));
        }
    }

    for object in &translator.objects {
        let notes = problems.remove(&object.body.key).unwrap_or_default();
        report.add_translated(object, notes);
    }
    for (key, notes) in problems {
        report.add(&key, &notes);
    }

    report
}

impl ObjectReport {
    /// Adds the verdict on a route or an Ingress, followed by its configuration.
    fn add_translated(&mut self, object: &Translated, mut notes: Vec<Problem>) {
        let parts = match &object.outcome {
            Some(outcome) => &outcome.parts[..],
            None => &[],
        };

        let has_unverified_tls = parts
            .iter()
            .flat_map(|part| &part.services)
            .any(|service| service.config.tls.check == Some(CertificateCheck::Unverified));
        if has_unverified_tls {
            let message = "set `ingressController.unverifiedTls` in the Helm chart \
                           (`unverified_tls = true` in `[kubernetes.ingress]`), because the \
                           backend pods' certificates are not verified";
            notes.push(Problem::new(Reason::Needs, message));
        }

        let works = self.add(&object.body.key, &notes);
        self.all += 1;
        self.working += usize::from(works);

        for rest in parts.iter().flat_map(|part| &part.rest) {
            let with_gaps_between_tables = rest.text.replace("\n[", "\n\n[");
            self.text.push_str(&with_gaps_between_tables);
            self.text.push('\n');
        }
    }

    /// Adds the verdict on a Kubernetes object and its problems to the report, and returns whether
    /// the object works.
    fn add(&mut self, key: &ObjectKey, notes: &[Problem]) -> bool {
        let worst = notes
            .iter()
            .map(|note| note.reason.consequence())
            .max()
            .unwrap_or(Consequence::None);
        let verdict = match worst {
            Consequence::None if notes.iter().any(|note| note.reason == Reason::Needs) => {
                "works once the required settings are added"
            }
            Consequence::None => "works",
            Consequence::Difference => "is served, with differences",
            Consequence::Fault => "does not work without changes",
        };

        self.text.push('\n');
        self.add_line(format!("{key}: {verdict}"));
        for note in notes {
            self.add_line(format!("  {}: {}", note.reason.name(), note.message));
        }

        let works = worst == Consequence::None;
        self.is_same &= works;
        works
    }

    fn add_line(&mut self, line: String) {
        write_comment(&mut self.text, &line);
        self.lines.push(line);
    }
}
