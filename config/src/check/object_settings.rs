//! Checks the keys of `[kubernetes]` that select which Gateway API and Ingress objects the node
//! serves.

use super::{ConfigDefinitions, NodeSections, node, place};
use crate::{
    GatewayApiSettings, IngressSettings, ListenerConfig, ListenerName, OBJECT_PREFIX,
    ObjectSettings, ObjectsConfig, Route, TransparentListener, UnderscoreRule,
    file::{
        ConfigReader,
        defaults::DefaultsTable,
        kubernetes::{GatewayApiTable, IngressTable, parse_service},
        value::{SpannedList, SpannedMap},
    },
    is_dns_label,
    problem::codes,
    shared_definitions::SharedDefinitions,
    source_text::Spanned,
};
use std::{collections::BTreeMap, sync::Arc};

/// Checks the keys of `[kubernetes]` for Gateway API and Ingress. Returns `None` if the node serves
/// no Kubernetes objects.
pub(super) fn settings(own: &mut NodeSections, r: &mut ConfigReader<'_>) -> Option<ObjectSettings> {
    let table = own.kubernetes.as_ref();
    let listening = table
        .iter()
        .flat_map(|table| &table.ingress)
        .flat_map(|ingress| &ingress.listen)
        .flat_map(|names| names.iter());
    let listening: Vec<&str> = listening.map(|name| &*name.value).collect();
    for listener in own
        .listeners
        .all
        .iter()
        .filter(|listener| !listening.contains(&&*listener.name))
    {
        if listener
            .value
            .iter()
            .flat_map(|listener| &listener.tls)
            .any(|tls| tls.by_host.is_some())
        {
            let message = format!(
                "listener `{}` has only the certificates of Ingresses, and serves none",
                listener.name
            );
            r.problems
                .error(codes::CONTRADICTION, listener.at, message)
                .help("name it in `listen` of [kubernetes.ingress]");
        }
    }

    let table = table
        .filter(|table| table.gateway.is_some() || table.ingress.is_some())?
        .value
        .clone();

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

fn gateway(
    table: &Spanned<GatewayApiTable>,
    own: &NodeSections,
    r: &mut ConfigReader<'_>,
) -> Option<GatewayApiSettings> {
    let first = table.bind.0.first().map_or(0, |address| address.port());
    let ports = first..first.saturating_add(GatewayApiSettings::PORTS);
    if first == 0
        || ports.end == u16::MAX
        || table.bind.0.iter().any(|address| address.port() != first)
    {
        let problem = r.problems.error(
            codes::BAD_ADDRESS,
            table.bind.at,
            "1,000 ports have to follow the port of these addresses",
        );
        problem.help(
            "write one port from 1 to 64534 for all, as in [\"0.0.0.0:20000\", \"[::]:20000\"]",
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

    if let Some(taken) = listeners
        .chain(others)
        .find(|address| first > 0 && ports.contains(&address.port()))
    {
        let message = format!(
            "the node listens on {taken}, which is among the ports for Gateways from {first} on"
        );
        r.problems
            .error(codes::DUPLICATE_ADDRESS, table.bind.at, message)
            .help("write another port into `bind`");
    }

    let service = table.service.as_ref()?;
    if !["LoadBalancer", "NodePort", "ClusterIP"].contains(&&*service.r#type.value) {
        let problem = r.problems.error(
            codes::UNKNOWN_WORD,
            service.r#type.at,
            format!("`{}` is not a Service type", service.r#type.value),
        );
        problem.help("write \"LoadBalancer\", \"NodePort\" or \"ClusterIP\"");
    }

    let selector = service.selector.as_ref()?;
    if selector.0.is_empty() {
        let problem = r.problems.error(
            codes::EMPTY,
            selector.at,
            "without labels, the Services of Gateways lead to no pod",
        );
        problem.help("write the labels of shoal's pods, as in { app = \"shoal\" }");
    }

    let listener = ListenerConfig {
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
        // Routes may match and set such names, and the metadata of gRPC often has them.
        underscores_in_headers: UnderscoreRule::Keep,
        max_connections: own.node.max_connections,
        bounds: node::bounds(&table.bounds),
        transparent: TransparentListener {
            bounds: super::transparency::bounds(&table.bounds),
            underscores: UnderscoreRule::Keep,
        },
        gateway_port: None,
        place: place(table.at, r),
    };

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

fn ingress(
    table: &IngressTable,
    own: &mut NodeSections,
    r: &mut ConfigReader<'_>,
) -> Option<IngressSettings> {
    let listen = table.listen.as_ref()?;
    if listen.is_empty() {
        r.problems
            .error(codes::EMPTY, listen.at, "no listener serves Ingresses")
            .help("write listen = [\"http\", \"https\"]");
    }

    for name in listen.iter() {
        own.listeners.resolve(name, codes::UNKNOWN_LISTENER, r);
    }

    let service = table.service.as_ref().and_then(|written| {
        let service = parse_service(written);
        if service.is_none() {
            let problem = r.problems.error(
                codes::BAD_NAME,
                written.at,
                format!("`{}` is not a Service with its namespace", written.value),
            );
            problem.help("write it as in \"shoal.gateway\"");
        }

        service
    });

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

fn label(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Arc<str> {
    if !is_dns_label(written) {
        let problem = r.problems.error(
            codes::BAD_NAME,
            written.at,
            format!("`{}` cannot be such a name in Kubernetes", written.value),
        );
        problem.help("write up to 63 lower-case letters, digits and `-`");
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
    let names = (known.listeners.all.iter().map(|it| (&*it.name, it.at)))
        .chain(known.services.all.iter().map(|it| (&*it.name, it.at)))
        .chain(known.limits.all.iter().map(|it| (&*it.name, it.at)))
        .chain(known.providers.all.iter().map(|it| (&*it.name, it.at)))
        .chain(
            routes
                .iter()
                .map(|route| (route.id.as_str(), crate::source_text::Span::new(0, 0..0))),
        );

    for (name, at) in names.filter(|(name, _)| name.starts_with(OBJECT_PREFIX)) {
        let message = format!(
            "`{name}` begins with `{OBJECT_PREFIX}`, as only the names of Kubernetes objects may"
        );
        r.problems
            .error(codes::BAD_NAME, at, message)
            .help("give it another name; a route takes one in `id`");
    }

    // An object that needs them may come at any time.
    known.limits.use_where(|_| true);
    known.providers.use_where(|_| true);
    known.processors.use_where(|_| true);

    ObjectsConfig {
        settings: Arc::new(settings),
        shared: Arc::new(SharedDefinitions::of(known, defaults, r)),
        base: None,
    }
}
