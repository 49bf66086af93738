//! Implements `shoal convert` for Kubernetes objects: prints the configuration that a node would
//! serve for them, and reports which objects would not work.
//!
//! Ingress and Gateway class names are ignored. Services, Secrets and Gateways that are referenced
//! but not in the input are assumed to exist.

mod config_map;

use super::{
    Object, ObjectData, ObjectHost, ObjectKey, ObjectKind, ObjectStore, Translator,
    context::Dependency,
    items, members,
    problem::{Consequence, Problem, Reason},
    text, text_or,
};
use crate::convert::{ConvertError, toml_text::write_comment};
use config::{CertificateCheck, source::WithoutExternalValues};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Instant,
};

/// The `spec.type` of a stand-in for a Service that is not in the input and is assumed to exist.
pub(super) const ASSUMED: &str = "Assumed";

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

pub fn is_kubernetes(document: &Value) -> bool {
    let is_served = |kind| {
        matches!(
            kind,
            ObjectKind::Ingress
                | ObjectKind::HttpRoute
                | ObjectKind::GrpcRoute
                | ObjectKind::Gateway
        )
    };

    objects_of(std::slice::from_ref(document))
        .into_iter()
        .any(|(kind, object)| is_served(kind) || config_map::is_of_ingress_nginx(kind, object))
}

/// Returns the Kubernetes objects in YAML documents, including those in lists as `kubectl get`
/// prints them. Unsupported kinds are skipped.
pub fn objects_of(documents: &[Value]) -> Vec<(ObjectKind, &Value)> {
    let all = documents.iter().flat_map(|document| {
        let listed_kind = text(&document["kind"]).strip_suffix("List");
        let objects = if listed_kind.is_some() {
            items(&document["items"])
        } else {
            std::slice::from_ref(document)
        };

        objects.iter().map(move |object| {
            (
                text_or(&object["kind"], listed_kind.unwrap_or_default()),
                object,
            )
        })
    });

    // Istio has a Gateway of its own.
    let is_own = |kind: &ObjectKind, object: &Value| {
        !kind.is_custom()
            || text_or(&object["apiVersion"], super::GATEWAY_GROUP)
                .starts_with(super::GATEWAY_GROUP)
    };

    all.filter_map(|(kind, object)| {
        Some((
            ObjectKind::named(kind).filter(|kind| is_own(kind, object))?,
            object,
        ))
    })
    .collect()
}

impl ObjectStore {
    /// Adds a Kubernetes object as it would be after `kubectl apply`. One that exists keeps its
    /// age. Secrets are replaced by stand-ins.
    pub fn put_draft(&mut self, kind: ObjectKind, object: &Value) {
        let mut new = Object::read(kind, object);
        if let Some((known, body)) = self.get(new.key()).zip(Arc::get_mut(&mut new.body)) {
            (body.created, body.uid) = (known.body.created, known.body.uid.clone());
        }

        let key = new.key().clone();
        let version: Arc<str> = format!("draft-{}", self.clock()).into();
        new.version = Arc::clone(&version);
        self.put(new);

        let data = if kind == ObjectKind::ConfigMap {
            &object["data"]
        } else {
            &Value::Null
        };

        let files = members(data).map(|(key, value)| (key.clone(), text(value).as_bytes().into()));
        if kind.has_data() {
            self.put_data(
                &key,
                ObjectData {
                    version,
                    files: files.collect(),
                    is_assumed: kind == ObjectKind::Secret,
                    ..ObjectData::default()
                },
            );
        }
    }
}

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

    let load = |more: &str| {
        let loaded = config::load_text(
            Path::new("shoal.toml"),
            &format!("{OWN_FILE}{more}"),
            &WithoutExternalValues(None),
        );
        loaded
            .gateway
            .map(Arc::new)
            .ok_or_else(|| config::ConfigProblem::summary(&loaded.problems))
    };

    let base = load(global.as_ref().map_or("", |global| &global.config)).unwrap_or_else(|why| {
        if let Some(global) = &mut global {
            global.problems.push(Problem::new(
                Reason::Invalid,
                format!("shoal would refuse the `config` for it: {why}"),
            ));
        }

        load("").expect("the file is valid")
    });

    let mut translator = Translator::default();
    translator.is_report = true;

    // What is assumed lets a translation go on, and find more that is missing.
    for _ in 0..4 {
        translator.translate(&store, (&base, true), host, now);
        let named = translator.dependencies().filter_map(|it| {
            if let Dependency::Object(key) = it {
                Some(key)
            } else {
                None
            }
        });
        let missing: BTreeSet<ObjectKey> = named
            .filter(|key| store.get(key).is_none())
            .cloned()
            .collect();

        for ObjectKey {
            kind,
            namespace,
            name,
        } in missing
            .iter()
            .filter(|key| matches!(key.kind, ObjectKind::Service | ObjectKind::Secret))
        {
            store.put_draft(
                *kind,
                &json!({
                    "metadata": { "namespace": namespace, "name": name },
                    "spec": { "type": ASSUMED },
                }),
            );
        }
    }

    translator.translate(&store, (&base, true), host, now);
    Ok(report(&translator, global))
}

fn store_of(documents: &[Value]) -> Result<ObjectStore, ConvertError> {
    let mut store = ObjectStore::default();
    let objects = objects_of(documents);
    let keys: BTreeSet<ObjectKey> = objects
        .iter()
        .map(|(kind, object)| ObjectKey::of(*kind, object))
        .collect();

    for (kind, object) in objects
        .into_iter()
        .filter(|(kind, _)| *kind != ObjectKind::GatewayClass)
    {
        let (mut object, key) = (object.clone(), ObjectKey::of(kind, object));
        let is_name = |name: &str| {
            name.len() <= 253
                && name.split('.').all(|label| {
                    label
                        .bytes()
                        .all(|it| it.is_ascii_alphanumeric() || it == b'-')
                        && !label.is_empty()
                })
        };

        let has_spec = matches!(
            kind,
            ObjectKind::Ingress
                | ObjectKind::Gateway
                | ObjectKind::HttpRoute
                | ObjectKind::GrpcRoute
        );

        if has_spec
            && (!is_name(&key.name) || !is_name(&key.namespace) || !object["spec"].is_object())
        {
            return Err(ConvertError::syntax(
                format!("{key} lacks a valid name or a `spec`"),
                "`kubectl apply --dry-run=server` checks it",
            ));
        }

        match kind {
            ObjectKind::Ingress => object["spec"]["ingressClassName"] = "shoal".into(),
            ObjectKind::Gateway => object["spec"]["gatewayClassName"] = "shoal".into(),
            _ => {}
        }

        let parents = object
            .pointer_mut("/spec/parentRefs")
            .and_then(Value::as_array_mut);
        for parent in parents
            .into_iter()
            .flatten()
            .filter(|parent| text_or(&parent["kind"], "Gateway") == "Gateway" && parent.is_object())
        {
            let gateway = ObjectKey::new(
                ObjectKind::Gateway,
                text_or(&parent["namespace"], &key.namespace),
                text(&parent["name"]),
            );

            if !keys.contains(&gateway) {
                *parent = json!({ "namespace": gateway.namespace, "name": gateway.name });
                let listener = json!({
                    "name": "any",
                    "port": 80,
                    "protocol": "HTTP",
                    "allowedRoutes": { "namespaces": { "from": "All" } },
                });

                store.put_draft(
                    ObjectKind::Gateway,
                    &json!({
                        "metadata": parent,
                        "spec": { "gatewayClassName": "shoal", "listeners": [listener] },
                    }),
                );
            }
        }

        Object::read(kind, &object).body.check().map_err(|why| {
            ConvertError::syntax(
                why.to_string(),
                "a number or `true` as a string needs quotes; `kubectl apply --dry-run=server` \
                 checks it",
            )
        })?;

        store.put_draft(kind, &object);
    }

    store.put_draft(
        ObjectKind::GatewayClass,
        &json!({ "metadata": { "name": "shoal" }, "spec": { "controllerName": "shoal/shoal" } }),
    );

    Ok(store)
}

fn report(translator: &Translator, global: Option<config_map::GlobalSettings>) -> ObjectReport {
    let mut said = BTreeMap::<ObjectKey, Vec<_>>::new();
    for (key, problem) in translator.problems() {
        said.entry(key).or_default().push(problem);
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
        "What shoal would make of these objects. It reads them from Kubernetes, so this is not a \
         file for a node.",
    );

    if let Some(global) = global {
        report.add(&global.key, &global.problems);
        if !global.config.is_empty() {
            report
                .text
                .push_str(&format!("# For the chart's `config`:\n{}", global.config));
        }
    }

    for object in &translator.objects {
        let key = &object.body.key;
        let parts = object.outcome.iter().flat_map(|outcome| &outcome.parts);
        let mut notes = said.remove(key).unwrap_or_default();
        if parts
            .clone()
            .flat_map(|part| &part.services)
            .any(|service| service.config.tls.check == Some(CertificateCheck::Unverified))
        {
            let message = "`ingressController.unverifiedTls` of the chart (unverified_tls = true \
                           in [kubernetes.ingress]), because the certificates of its pods are not \
                           verified";
            notes.push(Problem::new(Reason::Needs, message));
        }

        report.all += 1;
        report.working += usize::from(report.add(key, &notes));
        report.text.extend(
            parts
                .flat_map(|part| &part.rest)
                .map(|rest| rest.text.replace("\n[", "\n\n[") + "\n"),
        );
    }

    for (key, notes) in said {
        report.add(&key, &notes);
    }

    report
}

impl ObjectReport {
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
                "works once you set what it needs"
            }
            Consequence::None => "works",
            Consequence::Difference => "is served, with differences",
            Consequence::Fault => "does not work as it is",
        };

        self.text.push('\n');
        for line in [format!("{key}: {verdict}")].into_iter().chain(
            notes
                .iter()
                .map(|note| format!("  {}: {}", note.reason.name(), note.message)),
        ) {
            write_comment(&mut self.text, &line);
            self.lines.push(line);
        }

        self.is_same &= worst == Consequence::None;
        worst == Consequence::None
    }
}
