//! Translates Kubernetes Gateways and ListenerSets: determines their listeners, the sockets that
//! serve those listeners, and their status.

mod listeners;
mod service;

pub(super) use listeners::{Listener, covers, is_admitted};
pub(super) use service::{PortHistory, addresses_of, service_patch};

use super::{
    ObjectKey, ObjectKind,
    context::{Context, Dependency},
    error::SettingsError,
    fingerprint,
    object::Body,
    owners::{Claim, ClaimKind, owner_text},
    part::{BuiltPart, LAST_PRIORITY, PartDraft, RouteDraft},
    problem::{Problem, Reason},
    settings::Settings,
    specs::{
        Reference,
        gateway::{ClassSpec, FromNamespaces, GatewaySpec, ListenerSetSpec},
    },
    status::{condition, holds_unless},
    table::Table,
    text,
};
use config::{
    CertificateFiles, ClientAuth, GatewayApiSettings, HostCertificates, HostPattern,
    ListenerConfig, ListenerName, ListenerTls, RouteRefusal, documents::ObjectFiles,
};
use serde_json::{Value, json};
use service::{GatewayServices, ServiceState};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// The Gateway API features that shoal supports, sorted as the specification requires.
#[rustfmt::skip]
const FEATURES: [&str; 38] = [
    "BackendTLSPolicy", "BackendTLSPolicySANValidation", "GRPCRoute", "GRPCRouteNamedRouteRule",
    "Gateway", "GatewayAddressEmpty", "GatewayBackendClientCertificate",
    "GatewayFrontendClientCertificateValidation", "GatewayHTTPListenerIsolation",
    "GatewayHTTPSListenerDetectMisdirectedRequests", "GatewayPort8080", "GatewayStaticAddresses",
    "HTTPRoute", "HTTPRoute303RedirectStatusCode", "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode", "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket", "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout", "HTTPRouteCORS", "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite", "HTTPRouteMethodMatching", "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort", "HTTPRoutePathRedirect", "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect", "HTTPRouteQueryParamMatching", "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors", "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout", "HTTPRouteResponseHeaderModification", "HTTPRouteSchemeRedirect",
    "ListenerSet", "ReferenceGrant",
];

/// A translated Kubernetes Gateway or ListenerSet, to which routes can attach.
#[derive(Clone)]
pub(super) struct Parent {
    pub(super) gateway: Arc<GatewayFacts>,
    pub(super) listeners: Vec<Listener>,
    conditions: Vec<Value>,
    /// The additional status fields of a Gateway: its addresses, and the number of its
    /// ListenerSets.
    more_status: Value,
    /// A value that changes whenever something changes that the routes of this Gateway or
    /// ListenerSet depend on.
    pub(super) stamp: u64,
}

/// The settings of a Kubernetes Gateway that apply to all routes attached to it.
#[derive(Hash)]
pub(super) struct GatewayFacts {
    pub(super) key: ObjectKey,
    /// The name of the ConfigMap with the Gateway's route defaults. With `Err`, the Gateway's
    /// routes refuse all requests.
    pub(super) settings: Result<Option<String>, Problem>,
    /// The Secret with the client certificate that is presented to pods.
    pub(super) client_certificate: Result<Option<ObjectKey>, Problem>,
}

/// The translation of all Kubernetes Gateways of shoal's GatewayClass.
#[derive(Clone, Default)]
pub(super) struct Gateways {
    pub(super) parents: HashMap<ObjectKey, Parent>,
    pub(super) sockets: Vec<Arc<ListenerConfig>>,
    /// The routes that answer 404 for unmatched requests to the hosts of listeners.
    pub(super) parts: Vec<BuiltPart>,
    pub(super) files: ObjectFiles,
    /// The desired status of the GatewayClass, and the desired Services of the Gateways.
    pub(super) wishes: Vec<(ObjectKey, Arc<str>)>,
    /// The host names claimed by ListenerSets outside their Gateway's namespace, each with its
    /// ListenerSet.
    pub(super) claims: Vec<(Arc<Body>, Claim)>,
    /// The problems to report as Kubernetes Events in addition to the status conditions, each with
    /// its object.
    pub(super) notes: Vec<(ObjectKey, Problem)>,
}

/// The host names that were denied to listeners, each with the namespace that already owns the
/// host.
pub(super) type TakenHosts = HashMap<Claim, Arc<str>>;

/// Returns the name of the scope in which the routes of a Gateway or ListenerSet compete for hosts.
pub(super) fn scope_of(parent: &ObjectKey) -> Arc<str> {
    format!(
        "{}/{}/{}",
        parent.kind.name(),
        parent.namespace,
        parent.name
    )
    .into()
}

impl Gateways {
    pub(super) fn resolve(
        settings: &GatewayApiSettings,
        ports: &mut PortHistory,
        taken: &TakenHosts,
        cx: &Context<'_>,
    ) -> Self {
        let mut all = Self::default();
        let mut classes = Vec::new();
        for class in cx.all(ObjectKind::GatewayClass, &Arc::default()) {
            let spec: ClassSpec = class.spec().unwrap_or_default();
            if spec.controller_name == settings.controller() {
                let parameters = Problem::new(
                    Reason::InvalidParameters,
                    "a class of shoal takes no parameters; each Gateway may name its own",
                );
                let accepted = holds_unless("Accepted", spec.parameters_ref.and(Some(&parameters)));
                let features: Value = FEATURES
                    .iter()
                    .map(|name| json!({ "name": name }))
                    .collect();

                all.wishes.push((
                    class.key.clone(),
                    json!({ "conditions": [accepted], "supportedFeatures": features })
                        .to_string()
                        .into(),
                ));
                classes.push(&*class.key.name);
            }
        }

        let mut sets = BTreeMap::<ObjectKey, Vec<(&Arc<Body>, ListenerSetSpec)>>::new();
        for set in cx.all(ObjectKind::ListenerSet, &Arc::default()) {
            let spec: ListenerSetSpec = all.spec_of(set);
            if let Some(gateway) = spec.parent_ref.key(&set.key.namespace) {
                sets.entry(gateway).or_default().push((set, spec));
            }
        }

        cx.depend_on(Dependency::GatewayServices);
        let mut services = GatewayServices::new(settings, ports, cx.inputs.store);
        for gateway in cx.all(ObjectKind::Gateway, &Arc::default()) {
            let spec: GatewaySpec = all.spec_of(gateway);
            let class = spec.gateway_class_name.as_str();
            if classes.contains(&class) {
                all.add(
                    &gateway.key,
                    &spec,
                    (sets.remove(&gateway.key).unwrap_or_default(), taken),
                    (settings, &mut services),
                    cx,
                );
            } else if cx
                .get::<Value>(&ObjectKey::new(ObjectKind::GatewayClass, "", class))
                .is_none()
            {
                // A class that was deleted by accident does not cost the address.
                services.keep(&gateway.key);
            }
        }

        all.wishes.extend(services.into_wishes());
        all
    }

    fn spec_of<T: serde::de::DeserializeOwned + Default>(&mut self, object: &Body) -> T {
        let unreadable = |why: super::specs::Unreadable| {
            (
                object.key.clone(),
                Problem::new(Reason::Unreadable, why.to_string()),
            )
        };

        object
            .spec()
            .map_err(|why| self.notes.push(unreadable(why)))
            .unwrap_or_default()
    }

    /// Records the hosts that a ListenerSet outside its Gateway's namespace claims, and refuses its
    /// listeners for hosts that other namespaces own.
    fn claim_hosts(
        &mut self,
        (set, gateway): (&Arc<Body>, &ObjectKey),
        listeners: &mut [Listener],
        taken: &TakenHosts,
    ) {
        for listener in listeners
            .iter_mut()
            .filter(|listener| !listener.hostname.is_empty())
        {
            let namespace = Arc::clone(&set.key.namespace);
            let claim = Claim {
                scope: scope_of(gateway),
                host: listener.hostname.clone(),
                namespace,
                kind: ClaimKind::Listener,
            };
            if let Some(owner) = taken.get(&claim) {
                let message = format!(
                    "`{}`, or a host within it, belongs to {}",
                    claim.host,
                    owner_text(owner)
                );
                listener.refused = Some(Problem::new(Reason::HostnameConflict, message));
            }

            listener.is_of_team = true;
            self.claims.push((Arc::clone(set), claim));
        }
    }

    fn add(
        &mut self,
        key: &ObjectKey,
        spec: &GatewaySpec,
        (sets, taken): (Vec<(&Arc<Body>, ListenerSetSpec)>, &TakenHosts),
        (settings, services): (&GatewayApiSettings, &mut GatewayServices<'_>),
        cx: &Context<'_>,
    ) {
        let facts = Arc::new(GatewayFacts::of(key, spec, cx));
        let is_allowed =
            settings.namespaces.is_empty() || settings.namespaces.contains(&key.namespace);
        let unsupported = spec
            .addresses
            .iter()
            .filter_map(|address| address.r#type.as_deref())
            .find(|kind| *kind != "IPAddress");

        let refused = match unsupported {
            _ if !is_allowed => Some(Problem::new(
                Reason::NotAllowed,
                format!(
                    "Gateways of this class may be in {}",
                    settings.namespaces.join(", ")
                ),
            )),
            Some(kind) => Some(Problem::new(
                Reason::UnsupportedAddress,
                format!("an address is of type IPAddress, not {kind}"),
            )),
            None => None,
        };

        let mut groups = vec![(
            key,
            Listener::read_all(key, &spec.listeners, (key, spec), &mut self.files, cx),
        )];

        let mut unadmitted = Vec::new();
        for (set, own) in &sets {
            if is_admitted(
                &spec.allowed_listeners.namespaces,
                FromNamespaces::None,
                &key.namespace,
                &set.key.namespace,
                cx,
            ) {
                let mut listeners =
                    Listener::read_all(&set.key, &own.listeners, (key, spec), &mut self.files, cx);
                if set.key.namespace != key.namespace {
                    self.claim_hosts((set, key), &mut listeners, taken);
                }
                groups.push((&set.key, listeners));
            } else {
                unadmitted.push(&set.key);
            }
        }

        let by_port = listeners::settle(key, &mut groups, refused.is_none());
        let admits_sets = spec
            .allowed_listeners
            .namespaces
            .from
            .is_some_and(|from| from != FromNamespaces::None);

        let may_have_more = admits_sets && cx.is_unknown(ObjectKind::ListenerSet, &key.namespace);
        let ports = by_port.keys().copied().collect();
        let service = if is_allowed {
            services.of_gateway(key, spec, ports, may_have_more)
        } else {
            ServiceState::default()
        };

        self.notes
            .extend(service.notes.iter().map(|note| (key.clone(), note.clone())));
        for (port, on_port) in &by_port {
            let on_port: Vec<&Listener> = on_port
                .iter()
                .map(|(group, position)| &groups[*group].1[*position])
                .collect();
            self.end_hosts(key, *port, &on_port, cx);
            if let Some(target) = service.targets.get(port) {
                self.sockets
                    .push(Arc::new(socket(key, &on_port, *target, &settings.listener)));
            }
        }

        let pending = |port: u16| {
            (!service.targets.contains_key(&port))
                .then(|| Problem::new(Reason::Pending, "the Gateway's Service lacks this port"))
        };

        for listener in groups.iter_mut().flat_map(|(_, listeners)| listeners) {
            listener.pending = pending(listener.port);
        }

        let invalid_settings = facts.settings.as_ref().err().cloned();
        let no_listener = by_port.is_empty().then(|| {
            Problem::new(
                Reason::ListenersNotValid,
                "no listener can be served; see their conditions",
            )
        });
        let refused = refused.or(invalid_settings).or(no_listener);
        let unprogrammed = refused
            .as_ref()
            .map(|it| Problem::new(Reason::Invalid, it.message.clone()))
            .or(service.problem);

        let accepted = match groups[0]
            .1
            .iter()
            .find(|listener| listener.refused.is_some())
        {
            Some(listener) if refused.is_none() => condition(
                "Accepted",
                true,
                "ListenersNotValid",
                &format!("`{}` is not served", listener.name),
            ),
            _ => holds_unless("Accepted", refused.as_ref()),
        };

        let mut conditions = vec![accepted, holds_unless("Programmed", unprogrammed.as_ref())];
        if !matches!(facts.client_certificate, Ok(None)) {
            conditions.push(holds_unless(
                "ResolvedRefs",
                facts.client_certificate.as_ref().err(),
            ));
        }

        let mut attached = 0;
        let own = groups.remove(0).1;
        let not_allowed = Problem::new(
            Reason::NotAllowed,
            format!("`allowedListeners` of {key} does not admit this namespace"),
        );
        let unadmitted = unadmitted
            .into_iter()
            .map(|set| (set, Vec::new(), Some(not_allowed.clone())));

        let admitted = groups.into_iter().map(|(set, listeners)| {
            let problem = match &refused {
                _ if !listeners.iter().any(Listener::is_valid) => Some(Problem::new(
                    Reason::ListenersNotValid,
                    "no listener is valid; see their conditions",
                )),
                Some(refused) => Some(Problem::new(
                    Reason::ParentNotAccepted,
                    format!("{key}: {}", refused.message),
                )),
                None => None,
            };

            (set, listeners, problem)
        });

        for (set, listeners, problem) in admitted.chain(unadmitted) {
            attached += u32::from(problem.is_none());
            let waiting = unprogrammed
                .as_ref()
                .map(|it| Problem::new(Reason::ParentNotProgrammed, it.message.clone()));
            let conditions = vec![
                holds_unless("Accepted", problem.as_ref()),
                holds_unless("Programmed", problem.as_ref().or(waiting.as_ref())),
            ];
            self.parents.insert(
                set.clone(),
                Parent::new(&facts, listeners, conditions, json!({})),
            );
        }

        let more = json!({ "addresses": service.addresses, "attachedListenerSets": attached });
        self.parents
            .insert(key.clone(), Parent::new(&facts, own, conditions, more));
    }

    /// Adds a catch-all 404 route for the host name of each Gateway listener that is more specific
    /// than another on the same port. A host belongs to its most specific listener, so a request
    /// without a route there must not match a route of a less specific one.
    fn end_hosts(
        &mut self,
        gateway: &ObjectKey,
        port: u16,
        listeners: &[&Listener],
        cx: &Context<'_>,
    ) {
        let hosts: std::collections::BTreeSet<&String> = listeners
            .iter()
            .flat_map(|listener| &listener.narrower)
            .collect();

        for host in hosts {
            let table = (Table::default().with(
                "id",
                gateway.part_name(&format!("{port}-{}", host.replace('*', "_"))),
            ))
            .with("match", format!("{host}/**"))
            .with("listen", [listeners[0].socket_name(gateway)])
            .with("priority", LAST_PRIORITY);
            let route = RouteDraft {
                table,
                ..RouteDraft::default()
            }
            .refusing(RouteRefusal::NoRoute);
            self.parts
                .extend(PartDraft::of_routes(vec![route]).build(gateway, cx));
        }
    }
}

/// Returns the shoal listener that serves all of a Gateway's listeners on one port.
fn socket(
    gateway: &ObjectKey,
    listeners: &[&Listener],
    target: u16,
    template: &ListenerConfig,
) -> ListenerConfig {
    let first = listeners[0];
    let host = |listener: &&Listener| -> (HostPattern, Vec<CertificateFiles>) {
        (
            host_pattern(&listener.hostname),
            listener.certificates.clone(),
        )
    };

    let tls = first.is_tls.then(|| ListenerTls {
        client_auth: if first.client_ca.is_some() {
            ClientAuth::Required
        } else {
            ClientAuth::None
        },
        client_ca: first.client_ca.clone(),
        ..ListenerTls::of_objects(HostCertificates {
            hosts: listeners.iter().map(host).collect(),
            share_connections: false,
        })
    });

    ListenerConfig {
        name: ListenerName::new(first.socket_name(gateway)),
        bind: template
            .bind
            .iter()
            .map(|address| (address.ip(), target).into())
            .collect(),
        tls,
        gateway_port: Some(first.port),
        place: gateway.place(),
        ..template.clone()
    }
}

pub(super) fn host_pattern(host: &str) -> HostPattern {
    match host.strip_prefix("*.") {
        _ if host.is_empty() => HostPattern::Any,
        Some(suffix) => HostPattern::Wildcard(suffix.into()),
        None => HostPattern::Exact(host.into()),
    }
}

impl GatewayFacts {
    fn of(key: &ObjectKey, spec: &GatewaySpec, cx: &Context<'_>) -> Self {
        let certificate = |reference: &Reference| {
            let secret = cx.reference(
                key,
                reference,
                &[ObjectKind::Secret],
                Reason::InvalidClientCertificateRef,
            )?;
            cx.certificate(&secret, &mut ObjectFiles::new())
                .map_err(|why| {
                    Problem::new(Reason::InvalidClientCertificateRef, why.to_string())
                })?;

            Ok(secret)
        };

        let settings = |reference: &Reference| {
            checked_settings(key, reference, cx)
                .map_err(|why| Problem::new(Reason::InvalidParameters, why.to_string()))
        };

        Self {
            key: key.clone(),
            settings: spec
                .infrastructure
                .parameters_ref
                .as_ref()
                .map(settings)
                .transpose(),
            client_certificate: spec
                .tls
                .backend
                .client_certificate_ref
                .as_ref()
                .map(certificate)
                .transpose(),
        }
    }
}

/// Checks a Gateway's settings ConfigMap on a trial route, so that the Gateway reports its errors
/// before any route is attached.
fn checked_settings(
    gateway: &ObjectKey,
    reference: &Reference,
    cx: &Context<'_>,
) -> Result<String, SettingsError> {
    let Reference { group, name, .. } = reference;
    let kind = reference.kind.as_deref().unwrap_or_default();
    if !group.is_empty() || kind != "ConfigMap" {
        return Err(SettingsError::WrongKind {
            kind: kind.into(),
            group: group.clone(),
        });
    }

    let settings = Settings::read(gateway, name, cx)?;
    let mut table = Table::default()
        .with("match", "/**")
        .with("auth", "none")
        .with("service", "any");
    table.overlay(&settings.keys);

    let mut part = PartDraft::of_routes(vec![RouteDraft {
        table,
        ..RouteDraft::default()
    }]);

    let service = Table::default().with("endpoints", ["http://any.invalid"]);
    part.services.insert(
        "any".into(),
        super::part::ServiceDraft {
            of: gateway.clone(),
            table: service,
            check: None,
        },
    );

    settings.define_in(&mut part);
    part.build(gateway, cx)?;

    Ok(name.into())
}

impl Parent {
    fn new(
        gateway: &Arc<GatewayFacts>,
        listeners: Vec<Listener>,
        conditions: Vec<Value>,
        more_status: Value,
    ) -> Self {
        let stamp = fingerprint(&(
            gateway,
            listeners
                .iter()
                .map(Listener::for_routes)
                .collect::<Vec<_>>(),
        )) | 1;

        Self {
            gateway: Arc::clone(gateway),
            listeners,
            conditions,
            more_status,
            stamp,
        }
    }

    /// Returns the status of the Gateway or ListenerSet. `attached` counts the routes of the
    /// listener at an index.
    pub(super) fn status(&self, attached: impl Fn(usize) -> u32) -> Value {
        let mut status = self.more_status.clone();
        status["conditions"] = self.conditions.clone().into();
        status["listeners"] = self
            .listeners
            .iter()
            .enumerate()
            .map(|(position, listener)| listener.status(attached(position)))
            .collect();
        status
    }

    /// Returns the problems of the Gateway or ListenerSet and of its listeners.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let own = self
            .conditions
            .iter()
            .filter(|it| it["status"] == "False" && it["type"] != "Programmed");

        let of_listener = |listener: &Listener| {
            let problem = listener
                .refused
                .as_ref()
                .or(listener.unresolved.as_ref())
                .or(listener.broken_renewal.as_ref())?;
            Some(Problem::new(
                problem.reason,
                format!("listener `{}`: {}", listener.name, problem.message),
            ))
        };

        own.map(|it| Problem::new(Reason::Invalid, text(&it["message"])))
            .chain(self.listeners.iter().filter_map(of_listener))
            .collect()
    }
}
