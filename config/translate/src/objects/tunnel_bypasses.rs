//! Finds TLSRoutes and TCPRoutes that are open to all, and lead to the port of a Service which
//! another route protects. A tunnel's caller can send the pods any request.

use super::{
    ObjectKey, ObjectKind,
    part::BuiltPart,
    problem::{Problem, Reason},
    translator::Translated,
};
use config::{AccessKey, DirectResponse, ObjectRules, Route, RouteAction, RouteRefusal};
use std::{collections::HashMap, sync::Arc};

type ServicePort = (ObjectKey, u16);

/// The ports that protected routes lead to, each with the first object that has such a route.
pub(super) struct ProtectedPorts(HashMap<ServicePort, ObjectKey>);

impl ProtectedPorts {
    pub(super) fn from_objects(objects: &[Translated]) -> Self {
        let mut ports = HashMap::new();
        if !objects
            .iter()
            .any(|object| is_tunnel_kind(&object.body.key))
        {
            return Self(ports);
        }

        for object in objects {
            for part in object.outcome.iter().flat_map(|outcome| &outcome.parts) {
                let protected = part
                    .routes
                    .iter()
                    .filter(|it| it.protection().is_protected());
                for port in protected.flat_map(|route| ports_of(route, part)) {
                    ports.entry(port).or_insert_with(|| object.body.key.clone());
                }
            }
        }

        Self(ports)
    }

    /// Returns why the tunnels of `object` cannot be served, if they lead around another route.
    pub(super) fn bypassed_by(&self, object: &ObjectKey, parts: &[BuiltPart]) -> Option<Problem> {
        if !is_tunnel_kind(object) {
            return None;
        }

        let (port, other) = parts.iter().find_map(|part| {
            let open = part.routes.iter().filter(|it| {
                !it.written.own.has(AccessKey::Allow) && !it.protection().is_protected()
            });
            open.flat_map(|tunnel| ports_of(tunnel, part))
                .find_map(|port| self.0.get_key_value(&port))
        })?;

        let (service, number) = port;
        let message = format!(
            "connections are closed, because they would bypass the access restrictions of {other} \
             at port {number} of {service}; restrict this route too, or add `allow = []` to its \
             `shoal/settings` if it is meant to be open"
        );
        Some(Problem::new(Reason::NotAllowed, message))
    }
}

/// An Ingress with `ssl-passthrough` has a check of its own, in `ingress/bypasses.rs`.
fn is_tunnel_kind(object: &ObjectKey) -> bool {
    matches!(object.kind, ObjectKind::TlsRoute | ObjectKind::TcpRoute)
}

fn ports_of(route: &Route, part: &BuiltPart) -> Vec<ServicePort> {
    let services = route.services();
    let used = part
        .services
        .iter()
        .filter(|built| services.iter().any(|it| it.name == built.config.name));
    used.filter_map(|built| built.pods.as_ref())
        .map(|pods| (pods.service.clone(), pods.port))
        .collect()
}

/// Returns a tunnel that keeps its place and closes its connections, so that no younger or less
/// specific route gets them.
pub(super) fn closed(tunnel: &Route, problem: &Problem) -> Arc<Route> {
    let mut closed = tunnel.clone();
    closed.build = Default::default();
    closed.action = RouteAction::Respond(Arc::new(DirectResponse {
        status: 500,
        body: "".into(),
        content_type: http::HeaderValue::from_static("text/plain"),
        template: None,
    }));

    let refusal = RouteRefusal::InvalidRule(problem.message.as_str().into());
    let rules = Arc::make_mut(closed.rules.get_or_insert_default());
    rules.object = Some(Box::new(ObjectRules {
        refusal: Some(refusal),
        ..Default::default()
    }));

    Arc::new(closed)
}
