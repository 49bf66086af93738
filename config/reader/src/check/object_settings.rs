//! Checks the keys of `[kubernetes]` that select which Gateway API and Ingress objects the node
//! serves.

use super::{ConfigDefinitions, NodeSections, node, place};
use crate::{
    file::{
        ConfigReader,
        defaults::DefaultsTable,
        kubernetes::{GatewayApiTable, IngressTable, parse_service},
        value::{SpannedList, SpannedMap},
    },
    shared_definitions::{Definition, SharedDefinitions},
};
use config::{
    GatewayApiSettings, IngressSettings, ListenerConfig, ListenerName, OBJECT_PREFIX,
    ObjectSettings, ObjectsConfig, Route, TransparentListener, UnderscoreRule, is_dns_label,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::{collections::BTreeMap, sync::Arc};

/// Checks the keys of `[kubernetes]` for Gateway API and Ingress. Returns `None` if the node serves
/// no Kubernetes objects.
pub(super) fn settings(own: &mut NodeSections, r: &mut ConfigReader<'_>) -> Option<ObjectSettings> {
    check_ingress_certificates(own, r);

    let table = own.kubernetes.as_ref()?.value.clone();
    if table.gateway.is_none() && table.ingress.is_none() {
        return None;
    }

    Some(ObjectSettings {
        gateway: table
            .gateway
            .as_ref()
            .and_then(|table| gateway(table, own, r)),
        ingress: table
            .ingress
            .as_ref()
            .and_then(|table| ingress(table, own, r)),
        shared_hosts: table.shared_hosts.value,
        secret_namespaces: labels(&table.secret_namespaces, r),
        namespace_routes: table.namespace_routes.get(),
        allowances: Arc::new(own.allowances(Vec::new(), r).for_objects()),
    })
}

/// Reports listeners that take their certificates from Ingresses without serving any.
fn check_ingress_certificates(own: &NodeSections, r: &mut ConfigReader<'_>) {
    let ingress_listeners: Vec<&str> = own
        .kubernetes
        .iter()
        .flat_map(|table| &table.ingress)
        .flat_map(|ingress| &ingress.listen)
        .flat_map(|names| names.iter())
        .map(|name| &*name.value)
        .collect();

    for definition in &own.listeners.all {
        let name = &*definition.name;
        if let Some(listener) = &definition.value
            && let Some(tls) = &listener.tls
            && tls.by_host.is_some()
            && !ingress_listeners.contains(&name)
        {
            let message = format!(
                "listener `{name}` uses only Ingress certificates, but does not serve any Ingress"
            );
            r.problems
                .error(codes::CONTRADICTION, definition.at, message)
                .help("add the listener to `listen` in [kubernetes.ingress]");
        }
    }
}

fn gateway(
    table: &Spanned<GatewayApiTable>,
    own: &NodeSections,
    r: &mut ConfigReader<'_>,
) -> Option<GatewayApiSettings> {
    check_gateway_ports(table, own, r);

    let service = table.service.as_ref()?;
    if !["LoadBalancer", "NodePort", "ClusterIP"].contains(&&*service.r#type.value) {
        let problem = r.problems.error(
            codes::UNKNOWN_WORD,
            service.r#type.at,
            format!("invalid Service type `{}`", service.r#type.value),
        );
        problem.help("use \"LoadBalancer\", \"NodePort\" or \"ClusterIP\"");
    }

    let selector = service.selector.as_ref()?;
    if selector.0.is_empty() {
        let problem = r.problems.error(
            codes::EMPTY,
            selector.at,
            "`selector` is empty, so Gateway Services would select no pods",
        );
        problem.help("set the labels of the shoal pods, for example `{ app = \"shoal\" }`");
    }

    let listener = gateway_listener(table, own, r);
    Some(GatewayApiSettings {
        class: label(&table.class, r),
        namespaces: labels(&table.namespaces, r),
        listener,
        service_namespace: label(service.namespace.as_ref()?, r),
        service_type: Arc::clone(&service.r#type),
        service_selector: texts(selector),
        service_annotations: texts(&service.annotations),
        keeps_client_address: service.local.value,
    })
}

/// The listeners of Gateways get their ports from a range that begins at the port in `bind`. Checks
/// that this range fits, and that the node listens on none of its ports itself.
fn check_gateway_ports(table: &GatewayApiTable, own: &NodeSections, r: &mut ConfigReader<'_>) {
    // An empty `bind` counts as port 0, which is reported below.
    let first = table.bind.0.first().map_or(0, |address| address.port());
    let ports = first..first.saturating_add(GatewayApiSettings::PORTS);
    let has_room = first != 0 && ports.end != u16::MAX;
    let have_same_port = table.bind.0.iter().all(|address| address.port() == first);
    if !has_room || !have_same_port {
        let problem = r.problems.error(
            codes::BAD_ADDRESS,
            table.bind.at,
            "all `bind` addresses must use the same port, and it must be a valid start for a range \
             of 1,000 Gateway ports",
        );
        problem.help(
            "use one port from 1 to 64534 for all addresses, for example [\"0.0.0.0:20000\", \
             \"[::]:20000\"]",
        );
    }

    let listeners = own
        .listeners
        .all
        .iter()
        .flat_map(|listener| &listener.value)
        .flat_map(|listener| listener.bind.iter().copied());

    let others = own
        .admin
        .iter()
        .flat_map(|admin| admin.bind)
        .chain(own.cluster.iter().flatten().map(|cluster| cluster.bind));

    let mut bound = listeners.chain(others);
    if first > 0
        && let Some(taken) = bound.find(|address| ports.contains(&address.port()))
    {
        let message = format!(
            "the node already listens on {taken}, which is in the Gateway port range starting at \
             {first}"
        );
        r.problems
            .error(codes::DUPLICATE_ADDRESS, table.bind.at, message)
            .help("use a different port in `bind`");
    }
}

/// Returns the settings that the listeners of all Gateways start from.
fn gateway_listener(
    table: &Spanned<GatewayApiTable>,
    own: &NodeSections,
    r: &mut ConfigReader<'_>,
) -> ListenerConfig {
    ListenerConfig {
        name: ListenerName::new(OBJECT_PREFIX),
        bind: table.bind.0.iter().map(|address| address.value).collect(),
        http1: true,
        http2: true,
        tls: None,
        proxy_protocol: table
            .proxy_protocol
            .iter()
            .map(|network| network.value)
            .collect(),
        serve_health: false,
        serve_metrics: false,
        serve_ratelimit: false,
        serve_envoy_ratelimit: false,
        serve_auth: false,
        serve_jwks: false,
        challenged_names: None,
        redirect: None,
        // Routes may match and set header names with underscores, and gRPC metadata often has them.
        underscores_in_headers: UnderscoreRule::Keep,
        max_connections: own.node.max_connections,
        bounds: node::bounds(&table.bounds),
        transparent: TransparentListener {
            bounds: super::transparency::bounds(&table.bounds),
            underscores: UnderscoreRule::Keep,
        },
        gateway_port: None,
        place: place(table.at, r),
    }
}

fn ingress(
    table: &IngressTable,
    own: &mut NodeSections,
    r: &mut ConfigReader<'_>,
) -> Option<IngressSettings> {
    let listen = table.listen.as_ref()?;
    if listen.is_empty() {
        r.problems
            .error(
                codes::EMPTY,
                listen.at,
                "`listen` is empty, so no listener serves Ingresses",
            )
            .help("list at least one listener, for example `listen = [\"http\", \"https\"]`");
    }

    for name in listen.iter() {
        own.listeners.resolve(name, codes::UNKNOWN_LISTENER, r);
    }

    let mut service = None;
    if let Some(written) = &table.service {
        service = parse_service(written);
        if service.is_none() {
            let message = format!("invalid Kubernetes Service reference `{}`", written.value);
            r.problems
                .error(codes::BAD_NAME, written.at, message)
                .help("use the form SERVICE.NAMESPACE, for example \"shoal.gateway\"");
        }
    }

    Some(IngressSettings {
        class: Arc::clone(&table.class),
        without_class: table.without_class.value,
        listeners: listen
            .iter()
            .map(|name| ListenerName::new(Arc::clone(name)))
            .collect(),
        published: if table.status.value {
            service.clone()
        } else {
            None
        },
        service,
        unverified_tls: table.unverified_tls.value,
    })
}

/// Returns the name of a class or a namespace, and reports it unless it is a DNS label.
fn label(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Arc<str> {
    if !is_dns_label(written) {
        let problem = r.problems.error(
            codes::BAD_NAME,
            written.at,
            format!("`{}` is not a valid DNS label", written.value),
        );
        problem.help("use up to 63 lowercase letters, digits and `-`");
    }

    Arc::clone(written)
}

fn labels(written: &SpannedList<Arc<str>>, r: &mut ConfigReader<'_>) -> Vec<Arc<str>> {
    written.iter().map(|name| label(name, r)).collect()
}

fn texts(written: &SpannedMap<Arc<str>>) -> BTreeMap<Arc<str>, Arc<str>> {
    written
        .0
        .iter()
        .map(|(key, value)| (Arc::clone(key), Arc::clone(value)))
        .collect()
}

/// Collects the definitions that Kubernetes objects may use, and reports names in the configuration
/// that have the prefix reserved for those objects.
pub(super) fn objects(
    settings: ObjectSettings,
    defaults: Option<&Spanned<DefaultsTable>>,
    routes: &[Arc<Route>],
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> ObjectsConfig {
    check_reserved_names(&known.listeners.all, r);
    check_reserved_names(&known.services.all, r);
    check_reserved_names(&known.limits.all, r);
    check_reserved_names(&known.providers.all, r);
    for route in routes {
        let start_of_first_file = Span::new(0, 0..0);
        check_reserved_name(route.id.as_str(), start_of_first_file, r);
    }

    // None of these is reported as unused, because an object that needs it may come at any time.
    known.limits.use_where(|_| true);
    known.providers.use_where(|_| true);
    known.processors.use_where(|_| true);

    ObjectsConfig {
        settings: Arc::new(settings),
        shared: Arc::new(SharedDefinitions::new(known, defaults, r)),
        base: None,
    }
}

fn check_reserved_names<T>(definitions: &[Definition<T>], r: &mut ConfigReader<'_>) {
    for definition in definitions {
        check_reserved_name(&definition.name, definition.at, r);
    }
}

fn check_reserved_name(name: &str, at: Span, r: &mut ConfigReader<'_>) {
    if name.starts_with(OBJECT_PREFIX) {
        let message = format!(
            "invalid name `{name}`: the prefix `{OBJECT_PREFIX}` is reserved for Kubernetes objects"
        );
        r.problems
            .error(codes::BAD_NAME, at, message)
            .help("use a name without this prefix (for a route, set `id`)");
    }
}
