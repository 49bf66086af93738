//! Translates a port of a Kubernetes Service into a shoal service. Routes that use the port with
//! the same settings share one service, and so its connections and health state.

use super::{
    ObjectKey,
    context::Context,
    object::SETTINGS_ANNOTATION,
    part::{PartDraft, ServiceDraft},
    problem::{Problem, Reason},
    report::ASSUMED,
    settings::Settings,
    specs::{Port, Service, ServicePort, ServiceSpec},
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
    /// Whether the service is for tunnels, and so speaks no HTTP.
    pub(super) is_tcp: bool,
    /// Further keys for the table of the service, such as `tls.ca`.
    pub(super) keys: Table,
    pub(super) check: Option<CertificateCheck>,
    /// Text that tells these connection settings from others for the same port, such as the name of
    /// the Secret with the client certificate. It stays the same when certificate files are
    /// renewed. For an Ingress, it begins with `ingress`.
    pub(super) label: String,
}

impl ServiceVariant {
    fn scheme(&self) -> &'static str {
        if self.is_tcp {
            if self.is_tls { "tls" } else { "tcp" }
        } else if self.is_tls {
            "https"
        } else if self.is_h2 {
            "h2c"
        } else {
            "http"
        }
    }

    /// Returns the end of the service's name, which tells the variants of one port apart. Common
    /// variants get a readable one, such as `80` or `443-https`, and the others a hash.
    fn name_suffix(&self, port: u16) -> String {
        let scheme = self.scheme();
        match (scheme, self.label.as_str()) {
            ("http", "") => port.to_string(),
            ("https", "") if self.is_h2 => format!("{port}-https-h2"),
            (_, "") => format!("{port}-{scheme}"),
            ("http", "ingress") => format!("{port}-ingress"),
            (_, label) => {
                let hash = stable_hash(&format!("{scheme} {} {label}", self.is_h2));
                format!("{port}-{hash:016x}")
            }
        }
    }
}

impl Backend {
    /// Looks up a port of a Service, and reads the settings ConfigMap that the Service names.
    pub(super) fn find(
        service: ObjectKey,
        port: Option<Port>,
        cx: &Context<'_>,
    ) -> Result<Self, Problem> {
        let Some(Service {
            spec, annotations, ..
        }) = cx.get(&service)
        else {
            return Err(not_found(format!("{service} not found")));
        };
        let external_name = allowed_external_name(&service, &spec, cx)?;

        let Some(port) = port else {
            return Err(not_found(format!("no port specified for {service}")));
        };
        let Some(found) = find_port(&spec, &port) else {
            return Err(not_found(format!("{service} has no TCP port {port}")));
        };

        let settings = match annotations.get(SETTINGS_ANNOTATION) {
            Some(name) => Settings::read(&service, name, cx)
                .map_err(|why| Problem::new(Reason::InvalidSettings, why.to_string()))?,
            None => Settings::default(),
        };

        Ok(Self {
            service,
            port: found.port,
            port_name: found.name,
            speaks_h2: matches!(&*found.app_protocol, "kubernetes.io/h2c" | "h2c" | "grpc"),
            external_name,
            settings,
        })
    }

    /// Returns the backend for the first port of a Kubernetes Service.
    pub(super) fn first_of(service: ObjectKey, cx: &Context<'_>) -> Result<Self, Problem> {
        let first = cx
            .get::<Service>(&service)
            .and_then(|found| Some(found.spec.ports.first()?.port));

        // A Service without a list of ports, such as an ExternalName, is reached at port 80.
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
        let scheme = variant.scheme();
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

        if variant.is_tls && !variant.is_tcp {
            table.set("protocol", if variant.is_h2 { "h2" } else { "h1" });
        }

        // Neither Gateway API nor ingress-nginx repeats a request that was answered.
        table.set("retry.statuses", json!([]));

        // Open streams get a day to finish when their endpoint is removed from the service.
        table.set("pool.drain", "1d");

        table.overlay(&variant.keys);
        table.overlay(&self.settings.keys);
        self.settings.define_in(part);

        let name = service.part_name(&variant.name_suffix(*port));
        part.services.insert(
            name.clone(),
            ServiceDraft {
                owner: service.clone(),
                table,
                check: variant.check.clone(),
            },
        );

        name
    }
}

fn not_found(message: String) -> Problem {
    Problem::new(Reason::BackendNotFound, message)
}

/// Returns the host of a Service of type ExternalName, which the node has to allow.
fn allowed_external_name(
    service: &ObjectKey,
    spec: &ServiceSpec,
    cx: &Context<'_>,
) -> Result<Option<String>, Problem> {
    if spec.r#type != "ExternalName" {
        return Ok(None);
    }

    let name = spec.external_name.trim_end_matches('.');
    let allowances = &cx.inputs.settings.allowances;
    if let Err(refusal) = allowances.check_shared(&service.document(), SharedKind::Host, name) {
        let message = format!("cannot use {service} of type ExternalName: {refusal}");
        return Err(Problem::new(Reason::RefNotPermitted, message));
    }

    Ok(Some(name.to_string()))
}

fn find_port(spec: &ServiceSpec, wanted: &Port) -> Option<ServicePort> {
    for port in &spec.ports {
        let is_wanted = match wanted {
            Port::Number(number) => port.port == *number,
            Port::Name(name) => port.name == *name,
        };
        if is_wanted && port.protocol.as_deref().unwrap_or("TCP") == "TCP" {
            return Some(port.clone());
        }
    }

    // An ExternalName need not list its ports. A stand-in, which `shoal convert` uses for a Service
    // that is not in its input, has any port that is asked for.
    let port = match (wanted, spec.r#type.as_str()) {
        (Port::Number(number), "ExternalName" | ASSUMED) => *number,
        (Port::Name(_), ASSUMED) => 80,
        _ => return None,
    };
    Some(ServicePort {
        port,
        ..ServicePort::default()
    })
}
