//! The configuration fragment (part) that one rule of a Kubernetes object becomes: its routes, and
//! the services, limits and providers that they name.

use super::{
    ObjectKey, ObjectKind, PART_FILE,
    context::Context,
    error::{CheckError, PartError},
    fingerprint,
    pods::PodSource,
    shortened,
    table::{Origin, Table},
    values::{PlacedTable, Values, numbers_of},
};
use config::{
    AuthProvider, CarriedFiles, CertificateCheck, ConfigProblem, Document, DocumentContent,
    EndpointTls, KubernetesServicePort, Limit, Route, RouteRefusal, ServiceConfig, ServiceName,
    catch_panic, documents::ObjectFiles,
};
use config_reader::{
    check::{CheckedPart, PartValues, RouteExtras, check_object_part},
    shared_definitions::SharedDefinitions,
};
use std::{cell::RefCell, collections::BTreeMap, sync::Arc};

/// The route keys that identify a route and say which requests it matches.
const MATCH_KEYS: [&str; 7] = [
    "id",
    "match",
    "listen",
    "headers",
    "query",
    "path_regex",
    "priority",
];

/// The same for a tunnel and its connections.
const TUNNEL_MATCH_KEYS: [&str; 4] = ["id", "listen", "host", "passthrough"];

/// The priority of the catch-all route that refuses a host's requests when no other route matches.
/// It is below the routes of all rules, which have no priority or a positive one.
pub(super) const LAST_PRIORITY: i32 = -2;

/// The length to which the reason is shortened that a refusing route keeps.
const REFUSAL_TEXT_MAX: usize = 500;

/// A fragment as tables that have not been validated yet.
#[derive(Clone, Default)]
pub(super) struct PartDraft {
    pub(super) services: BTreeMap<String, ServiceDraft>,
    /// The TOML tables of limits and authentication providers, by their section and name.
    pub(super) definitions: BTreeMap<(String, String), Table>,
    /// Either routes or tunnels. The validator would reorder a mix, and so confuse their extras.
    pub(super) routes: Vec<RouteDraft>,
    pub(super) files: ObjectFiles,
    /// Whether this configuration fragment refers to a definition from the node's file or the
    /// cluster's configuration documents.
    pub(super) uses_shared: bool,
}

#[derive(Clone)]
pub(super) struct ServiceDraft {
    /// The object that the service is made from, usually a Kubernetes Service.
    pub(super) owner: ObjectKey,
    pub(super) table: Table,
    pub(super) check: Option<CertificateCheck>,
}

#[derive(Clone, Default)]
pub(super) struct RouteDraft {
    pub(super) table: Table,
    pub(super) extras: RouteExtras,
    /// Whether `table` is a `[[tunnel]]`.
    pub(super) is_tunnel: bool,
}

/// A fragment that has passed validation, and is ready to be merged into the configuration.
#[derive(Clone)]
pub(super) struct BuiltPart {
    /// A hash of the draft, by which the next translation recognises a part that it can reuse.
    fingerprint: u64,
    pub(super) routes: Box<[Arc<Route>]>,
    pub(super) services: Box<[BuiltService]>,
    /// Rarely used fields (limits, providers, files and TOML text), boxed to keep this struct
    /// small.
    pub(super) rest: Option<Box<PartRest>>,
    /// The Gateway that serves this piece of configuration, if it was translated from a Gateway API
    /// route.
    pub(super) gateway: Option<ObjectKey>,
}

#[derive(Clone, Default)]
pub(super) struct PartRest {
    pub(super) limits: Vec<Arc<Limit>>,
    pub(super) providers: Vec<Arc<AuthProvider>>,
    pub(super) files: Arc<ObjectFiles>,
    /// The configuration fragment translated from a Kubernetes object, as TOML. Set only for
    /// `shoal convert`.
    pub(super) text: String,
}

#[derive(Clone)]
pub(super) struct BuiltService {
    pub(super) config: Arc<ServiceConfig>,
    /// A hash of the service's settings. Configuration fragments that define a service of the same
    /// name share that service.
    pub(super) fingerprint: u64,
    pub(super) pods: Option<PodSource>,
}

impl BuiltPart {
    pub(super) fn has_tunnels(&self) -> bool {
        self.routes.iter().any(|route| route.is_tunnel())
    }
}

impl PartRest {
    fn has_configuration(&self) -> bool {
        !self.limits.is_empty() || !self.providers.is_empty() || !self.files.is_empty()
    }
}

impl RouteDraft {
    pub(super) fn from_table(table: Table) -> Self {
        Self {
            table,
            ..Self::default()
        }
    }

    /// Returns a tunnel without a service. An empty `host` takes the whole listener.
    pub(super) fn tunnel(id: String, listeners: &[String], host: &str, passthrough: bool) -> Self {
        let mut table = Table::default().with("id", id).with("listen", listeners);
        if !host.is_empty() {
            table.set("host", host);
        }
        if passthrough {
            table.set("passthrough", true);
        }

        Self {
            is_tunnel: true,
            ..Self::from_table(table)
        }
    }

    /// Returns a route with the same match that refuses all requests, so that no wider route gets
    /// them. A tunnel closes all connections.
    pub(super) fn refusing(&self, refusal: RouteRefusal) -> Self {
        let status = match refusal {
            RouteRefusal::NoRoute => 404,
            RouteRefusal::InvalidRule(_) => 500,
            RouteRefusal::InvalidIngress(_) => 503,
        };

        let extras = RouteExtras {
            is_of_ingress: self.extras.is_of_ingress,
            refusal: Some(refusal),
            ..RouteExtras::default()
        };

        let table = if self.is_tunnel {
            self.table.only(&TUNNEL_MATCH_KEYS)
        } else {
            self.table.only(&MATCH_KEYS).with("respond.status", status)
        };

        Self {
            table: table.with("auth", "none"),
            extras,
            is_tunnel: self.is_tunnel,
        }
    }
}

impl PartDraft {
    pub(super) fn for_routes(routes: Vec<RouteDraft>) -> Self {
        Self {
            routes,
            ..Self::default()
        }
    }

    fn tables(&self) -> Vec<PlacedTable<'_>> {
        let mut tables = Vec::new();
        for (name, service) in &self.services {
            tables.push(PlacedTable {
                kind: "service",
                name: Some(name),
                table: &service.table,
            });
        }
        for ((kind, name), table) in &self.definitions {
            tables.push(PlacedTable {
                kind,
                name: Some(name),
                table,
            });
        }
        for route in &self.routes {
            tables.push(PlacedTable {
                kind: if route.is_tunnel { "tunnel" } else { "route" },
                name: None,
                table: &route.table,
            });
        }

        tables
    }

    /// Returns the configuration fragment translated from a Kubernetes object as TOML, for
    /// `shoal convert`.
    fn text(&self) -> String {
        let mut text = String::new();
        for PlacedTable { kind, name, table } in self.tables() {
            let header = match name {
                Some(name) => format!("[{kind}.\"{name}\"]"),
                None => format!("[[{kind}]]"),
            };
            table.write(&header, &mut text);
        }

        text
    }

    /// Validates the fragment and builds its configuration, unless the previous translation of
    /// `owner` has built the same.
    pub(super) fn build(
        &self,
        owner: &ObjectKey,
        cx: &Context<'_>,
    ) -> Result<BuiltPart, PartError> {
        let uses_shared =
            self.uses_shared || self.routes.iter().any(|route| route.extras.takes_defaults);
        let shared = if uses_shared {
            cx.shared()?
        } else {
            cx.inputs.any_shared
        };

        // A change of the shared definitions makes only those parts stale that use them.
        let shared_stamp = uses_shared.then_some(cx.inputs.shared_stamp);
        let fingerprint = self.fingerprint(shared_stamp);
        if let Some(earlier) = take_earlier(fingerprint, cx) {
            return Ok(earlier);
        }

        let files = Arc::new(self.files.clone());
        let (checked, mut pod_sources) = self.check(owner, &files, shared, cx)?;
        try_prepare(&checked, &files, cx)?;

        let services = checked.services.into_iter().map(|config| BuiltService {
            fingerprint: self.services[config.name.as_str()].fingerprint(),
            pods: pod_sources.remove(&config.name),
            config,
        });

        let mut rest = PartRest {
            limits: checked.limits,
            providers: checked.providers,
            files,
            text: String::new(),
        };
        if cx.inputs.is_report {
            rest.text = self.text();
        }
        let has_rest = cx.inputs.is_report || rest.has_configuration();

        Ok(BuiltPart {
            fingerprint,
            routes: checked.routes.into_iter().flatten().collect(),
            services: services.collect(),
            rest: has_rest.then(|| Box::new(rest)),
            gateway: None,
        })
    }

    /// Returns a hash of everything that the built fragment depends on. The content of its files
    /// need not be hashed: their paths are in the tables, and change with the content.
    fn fingerprint(&self, shared_stamp: Option<u64>) -> u64 {
        let checks: Vec<_> = self
            .services
            .values()
            .map(|service| &service.check)
            .collect();
        fingerprint(&(self.tables(), self.extras(), checks, shared_stamp))
    }

    fn extras(&self) -> Vec<&RouteExtras> {
        self.routes.iter().map(|route| &route.extras).collect()
    }

    /// Runs the validator of configuration files on the tables. Also returns where the pods of each
    /// service come from.
    fn check(
        &self,
        owner: &ObjectKey,
        files: &Arc<ObjectFiles>,
        shared: &SharedDefinitions,
        cx: &Context<'_>,
    ) -> Result<(CheckedPart, BTreeMap<ServiceName, PodSource>), PartError> {
        let document = empty_document(owner);
        let tables = self.tables();
        let numbers = numbers_of(&tables);
        let mut values = Values::new(&numbers);
        let root = values.root(&tables);
        let part = PartValues {
            document: &document,
            files,
            root,
            count: values.origins.len(),
            is_setting: &|at| matches!(values.origins.get(at), Some(Some(Origin::Settings(_)))),
        };

        // The validator calls `finish_service` for each service. It takes an `Fn`, hence the cell.
        let pod_sources = RefCell::new(BTreeMap::new());
        let finish_service = |service: &mut ServiceConfig| {
            if let Some(source) = self.services[service.name.as_str()].finish(service) {
                pod_sources
                    .borrow_mut()
                    .insert(service.name.clone(), source);
            }
        };
        let result = catch_panic(|| {
            check_object_part(
                part,
                &self.extras(),
                &finish_service,
                (shared, &cx.inputs.settings.allowances),
                cx.inputs.host.source(),
            )
        });

        match result {
            Ok(Ok(checked)) => Ok((checked, pod_sources.into_inner())),
            Ok(Err(problems)) => Err(invalid_part(problems, &document, &values.origins)),
            Err(message) => Err(PartError::Panicked { message }),
        }
    }
}

impl ServiceDraft {
    fn fingerprint(&self) -> u64 {
        fingerprint(&(&self.table, &self.check))
    }

    /// Gives the checked `service` what its table cannot express. Also removes its discovery of
    /// pods, and returns that as a [`PodSource`]: the pods are read from the object store instead.
    fn finish(&self, service: &mut ServiceConfig) -> Option<PodSource> {
        service.place = self.owner.place();
        service.tls.check = self.check.clone();

        let discovery = std::mem::take(&mut service.pods).pop()?;
        let KubernetesServicePort::Number(port) = discovery.port else {
            return None;
        };

        Some(PodSource {
            service: self.owner.clone(),
            port,
            tls: discovery.tls,
            stamp: None,
            names_own_port: false,
        })
    }
}

/// Takes the part with this fingerprint from the object's previous translation, if it has one.
fn take_earlier(fingerprint: u64, cx: &Context<'_>) -> Option<BuiltPart> {
    let mut earlier = cx.earlier.borrow_mut();
    let position = earlier
        .iter()
        .position(|part| part.fingerprint == fingerprint)?;
    Some(earlier.swap_remove(position))
}

/// Returns a configuration document without text, which stands for `owner` in the validator.
fn empty_document(owner: &ObjectKey) -> Document {
    let content = DocumentContent {
        main: PART_FILE.into(),
        files: [(PART_FILE.into(), Arc::default())].into(),
    };
    Document {
        name: owner.document().into(),
        content: Arc::new(content),
    }
}

/// Lets the node try the providers and TLS settings of a fragment, if it has any.
fn try_prepare(
    checked: &CheckedPart,
    files: &Arc<ObjectFiles>,
    cx: &Context<'_>,
) -> Result<(), PartError> {
    let CheckedPart {
        services,
        providers,
        ..
    } = checked;
    let has_tls_settings = services
        .iter()
        .any(|service| service.tls != EndpointTls::default());
    if providers.is_empty() && !has_tls_settings {
        return Ok(());
    }

    let mut carried = CarriedFiles::default();
    carried.of_objects = Arc::clone(files);
    cx.inputs
        .host
        .try_prepare(services, providers, &carried)
        .map_err(|why| PartError::NotPrepared { why })
}

/// The result of [`build_refusing`].
#[derive(Default)]
pub(super) struct RefusingParts {
    pub(super) parts: Vec<BuiltPart>,
    /// Why a route was dropped because its match is invalid. Of several, this is the last.
    pub(super) match_error: Option<PartError>,
}

/// Builds parts in which `routes` keep their matches but refuse all requests, with `why` as the
/// reason.
pub(super) fn build_refusing(
    routes: &[RouteDraft],
    why: &str,
    owner: &ObjectKey,
    cx: &Context<'_>,
) -> RefusingParts {
    let why = shortened(why, REFUSAL_TEXT_MAX).into();
    let refusal = if owner.kind == ObjectKind::Ingress {
        RouteRefusal::InvalidIngress(why)
    } else {
        RouteRefusal::InvalidRule(why)
    };

    let mut built = RefusingParts::default();
    for route in routes {
        match PartDraft::for_routes(vec![route.refusing(refusal.clone())]).build(owner, cx) {
            Ok(part) => built.parts.push(part),
            Err(why) => built.match_error = Some(why),
        }
    }

    built
}

/// Returns the error for these problems, with the origin of the value that the first is about.
fn invalid_part(
    problems: Vec<ConfigProblem>,
    document: &Document,
    origins: &[Option<Origin>],
) -> PartError {
    let origin = match problems.first() {
        Some(ConfigProblem { place, .. }) if place.document() == Some(&document.name) => {
            origins.get(PartValues::position(place)).cloned().flatten()
        }
        _ => None,
    };

    PartError::Invalid {
        origin,
        source: CheckError { problems },
    }
}
