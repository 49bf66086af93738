//! Makes a service of a port of a Service. Routes that ask the same of it share one, and so its connections and its health.

use super::{
    ObjectKey,
    context::Context,
    items,
    object::SETTINGS_ANNOTATION,
    part::{PartDraft, ServiceDraft},
    port_number,
    settings::Settings,
    stable_hash,
    status::Problem,
    table::Table,
    text, text_or,
};
use crate::{CertificateCheck, allowances::SharedKind};
use serde_json::{Value, json};

/// A port of a Service that exists.
pub(super) struct Backend {
    pub(super) service: ObjectKey,
    port: u16,
    pub(super) port_name: String,
    /// By its `appProtocol`.
    pub(super) speaks_h2: bool,
    external_name: Option<String>,
    settings: Settings,
}

/// How a route wants the pods to be spoken to.
#[derive(Clone, Default)]
pub(super) struct ServiceVariant {
    pub(super) is_h2: bool,
    pub(super) is_tls: bool,
    pub(super) keys: Table,
    pub(super) check: Option<CertificateCheck>,
    /// Tells it from the other variants of the port. It stays the same while files are renewed.
    pub(super) label: String,
}

impl Backend {
    /// `port` is a number or a name.
    pub(super) fn find(service: ObjectKey, port: &Value, cx: &Context<'_>) -> Result<Self, Problem> {
        let missing = |message| Problem::new("BackendNotFound", message);
        let found = cx.get(&service).ok_or_else(|| missing(format!("there is no {service}")))?;
        let external_name =
            (found["spec"]["type"] == "ExternalName").then(|| text(&found["spec"]["externalName"]).trim_end_matches('.').to_string());
        if let Some(name) = &external_name {
            let allowed = cx.inputs.settings.allowances.check_shared(&service.document(), SharedKind::Host, name);
            allowed.map_err(|refusal| Problem::new("RefNotPermitted", format!("{service} is of type ExternalName, and {refusal}")))?;
        }
        let is_wanted =
            |own: &&Value| text_or(&own["protocol"], "TCP") == "TCP" && !port.is_null() && (own["port"] == *port || own["name"] == *port);
        // A name has no ports of its own, and a Service that `shoal convert` assumes has all.
        let any = json!({ "port": port_number(port).unwrap_or(80) });
        let has_any = external_name.is_some() && port.is_number() || found["spec"]["type"] == super::report::ASSUMED;
        let own = items(&found["spec"]["ports"]).iter().find(is_wanted).or(has_any.then_some(&any));
        let own = own.ok_or_else(|| missing(format!("{service} has no port {port} for TCP")))?;
        let settings = found["annotations"][SETTINGS_ANNOTATION].as_str().map(|name| Settings::read(&service, name, cx));
        Ok(Self {
            port: port_number(&own["port"]).unwrap_or_default(),
            port_name: text(&own["name"]).into(),
            speaks_h2: matches!(text(&own["appProtocol"]), "kubernetes.io/h2c" | "h2c" | "grpc"),
            external_name,
            settings: settings.transpose().map_err(|why| Problem::new("InvalidSettings", why))?.unwrap_or_default(),
            service,
        })
    }

    /// Adds the service to a part, and returns its name.
    pub(super) fn define(&self, variant: &ServiceVariant, part: &mut PartDraft) -> String {
        let Self { service, port, .. } = self;
        let scheme = match variant {
            ServiceVariant { is_tls: true, .. } => "https",
            ServiceVariant { is_h2: true, .. } => "h2c",
            _ => "http",
        };
        let mut table = match &self.external_name {
            Some(name) => Table::default().with("endpoints", [format!("{scheme}://{name}:{port}")]),
            None => {
                let name = format!("{}.{}", service.name, service.namespace);
                Table::default().with("discovery", json!({ "kind": "kubernetes", "name": name, "port": port, "scheme": scheme }))
            }
        };
        if variant.is_tls {
            table.set("protocol", if variant.is_h2 { "h2" } else { "h1" });
        }
        // Neither Gateway API nor ingress-nginx repeats a request that was answered. Open streams outlast a change of the service.
        table.set("retry.statuses", json!([]));
        table.set("pool.drain", "1d");
        table.overlay(&variant.keys);
        table.overlay(&self.settings.keys);
        self.settings.define_in(part);
        let suffix = match (scheme, variant.label.as_str()) {
            ("http", "") => port.to_string(),
            (_, "") => format!("{port}-{scheme}{}", if variant.is_tls && variant.is_h2 { "-h2" } else { "" }),
            ("http", "ingress") => format!("{port}-ingress"),
            (_, label) => format!("{port}-{:016x}", stable_hash(&format!("{scheme} {} {label}", variant.is_h2))),
        };
        let name = service.part_name(&suffix);
        part.services.insert(name.clone(), ServiceDraft { of: service.clone(), table, check: variant.check.clone() });
        name
    }
}
