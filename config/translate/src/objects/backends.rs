//! Translates a port of a Kubernetes Service into a shoal service. Routes that use the port with
//! the same settings share one service, and so its connections and health state.

use super::{
    ObjectKey,
    context::Context,
    object::SETTINGS_ANNOTATION,
    part::{PartDraft, ServiceDraft},
    problem::{Problem, Reason},
    settings::Settings,
    specs::{Port, Service, ServicePort},
    stable_hash,
    table::Table,
};
use config::{CertificateCheck, allowances::SharedKind};
use serde_json::json;

/// A port of an existing Kubernetes Service, to which routes send requests.
pub(super) struct Backend {
    pub(super) service: ObjectKey,
    port: u16,
    pub(super) port_name: String,
    /// Whether the port speaks HTTP/2, according to its `appProtocol`.
    pub(super) speaks_h2: bool,
    external_name: Option<String>,
    settings: Settings,
}

/// The settings with which a route connects to the pods of a Kubernetes Service, such as HTTP/2,
/// TLS and the certificate check.
#[derive(Clone, Default)]
pub(super) struct ServiceVariant {
    pub(super) is_h2: bool,
    pub(super) is_tls: bool,
    pub(super) keys: Table,
    pub(super) check: Option<CertificateCheck>,
    /// Distinguishes these connection settings from others for the same Kubernetes Service port. It
    /// stays the same when certificate files are renewed.
    pub(super) label: String,
}

impl Backend {
    pub(super) fn find(
        service: ObjectKey,
        port: Option<Port>,
        cx: &Context<'_>,
    ) -> Result<Self, Problem> {
        let missing = |message| Problem::new(Reason::BackendNotFound, message);
        let Service {
            spec, annotations, ..
        } = cx
            .get(&service)
            .ok_or_else(|| missing(format!("there is no {service}")))?;

        let external_name = (spec.r#type == "ExternalName")
            .then(|| spec.external_name.trim_end_matches('.').to_string());
        if let Some(name) = &external_name {
            let allowed = cx.inputs.settings.allowances.check_shared(
                &service.document(),
                SharedKind::Host,
                name,
            );
            allowed.map_err(|refusal| {
                Problem::new(
                    Reason::RefNotPermitted,
                    format!("{service} is of type ExternalName, and {refusal}"),
                )
            })?;
        }

        let port = port.ok_or_else(|| missing(format!("no port of {service} is named")))?;
        let is_wanted = |own: &&ServicePort| {
            let is_named = match &port {
                Port::Number(number) => own.port == *number,
                Port::Name(name) => own.name == *name,
            };
            is_named && own.protocol.as_deref().unwrap_or("TCP") == "TCP"
        };

        // A name has no ports of its own, and a Service that `shoal convert` assumes has all.
        let is_assumed = spec.r#type == super::report::ASSUMED;
        let own = match (spec.ports.iter().find(is_wanted), &port) {
            (Some(own), _) => own.clone(),
            (None, Port::Number(port)) if external_name.is_some() || is_assumed => ServicePort {
                port: *port,
                ..ServicePort::default()
            },
            (None, Port::Name(_)) if is_assumed => ServicePort {
                port: 80,
                ..ServicePort::default()
            },
            (None, _) => return Err(missing(format!("{service} has no port {port} for TCP"))),
        };

        let settings = annotations
            .get(SETTINGS_ANNOTATION)
            .map(|name| Settings::read(&service, name, cx));

        Ok(Self {
            port: own.port,
            port_name: own.name,
            speaks_h2: matches!(&*own.app_protocol, "kubernetes.io/h2c" | "h2c" | "grpc"),
            external_name,
            settings: settings
                .transpose()
                .map_err(|why| Problem::new(Reason::InvalidSettings, why.to_string()))?
                .unwrap_or_default(),
            service,
        })
    }

    /// Returns the backend for the first port of a Kubernetes Service.
    pub(super) fn first_of(service: ObjectKey, cx: &Context<'_>) -> Result<Self, Problem> {
        let first = cx
            .get::<Service>(&service)
            .and_then(|found| Some(found.spec.ports.first()?.port));
        Self::find(service, Some(Port::Number(first.unwrap_or(80))), cx)
    }

    /// Whether the backend can take a request now: it has a ready pod or an external name.
    pub(super) fn has_pods(&self, cx: &Context<'_>) -> bool {
        self.external_name.is_some() || cx.has_pods(&self.service, self.port)
    }

    /// Adds a shoal service for this Kubernetes backend to the configuration fragment `part`, and
    /// returns the service's name.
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
                Table::default().with(
                    "discovery",
                    json!({ "kind": "kubernetes", "name": name, "port": port, "scheme": scheme }),
                )
            }
        };

        if variant.is_tls {
            table.set("protocol", if variant.is_h2 { "h2" } else { "h1" });
        }

        // Neither Gateway API nor ingress-nginx repeats a request that was answered. Open streams
        // outlast a change of the service.
        table.set("retry.statuses", json!([]));
        table.set("pool.drain", "1d");
        table.overlay(&variant.keys);
        table.overlay(&self.settings.keys);
        self.settings.define_in(part);

        let suffix = match (scheme, variant.label.as_str()) {
            ("http", "") => port.to_string(),
            (_, "") => format!(
                "{port}-{scheme}{}",
                if variant.is_tls && variant.is_h2 {
                    "-h2"
                } else {
                    ""
                }
            ),
            ("http", "ingress") => format!("{port}-ingress"),
            (_, label) => format!(
                "{port}-{:016x}",
                stable_hash(&format!("{scheme} {} {label}", variant.is_h2))
            ),
        };

        let name = service.part_name(&suffix);
        part.services.insert(
            name.clone(),
            ServiceDraft {
                of: service.clone(),
                table,
                check: variant.check.clone(),
            },
        );

        name
    }
}
