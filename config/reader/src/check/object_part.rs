//! Checks the configuration fragment that was translated from a Kubernetes object. Each fragment is
//! checked on its own, by the same code as configuration files, so an error in one does not affect
//! the others.

use super::{
    ConfigDefinitions, Definitions, Part, SharedTables, defaults::apply_defaults,
    header_edits::editable, locks, route, route_ids,
};
use crate::{
    file::{ConfigReader, Root, auth::AuthChoice, defaults::DefaultsTable},
    shared_definitions::{Definition, SharedDefinitions},
};
use config::{
    Allowances, AuthMethod, AuthProvider, CarriedFiles, ConfigProblem, ConfigSource, CorsOrigin,
    CorsPolicy, Document, ErrorService, ForwardAction, HeaderEditValue, HeaderEdits, Limit,
    ObjectRules, PathPattern, RedirectEdit, Route, RouteAction, RouteRefusal, ServiceConfig,
    ServiceName, SourceLocation, SplitShare,
    documents::{ObjectFiles, document_path},
    pattern::parse_value_template,
    problem::codes,
    source_text::{Span, Spanned},
};
use http::{HeaderName, HeaderValue};
use std::{collections::BTreeSet, sync::Arc};
use toml::de::{DeTable, DeValue};

impl SharedDefinitions {
    /// Copies what the routes of Kubernetes objects may use of the node's configuration, with the
    /// source texts that messages about it need.
    pub(super) fn new(
        known: &ConfigDefinitions,
        defaults: Option<&Spanned<DefaultsTable>>,
        r: &ConfigReader<'_>,
    ) -> Self {
        let mut files = BTreeSet::new();
        files.extend(known.limits.all.iter().map(|limit| limit.at.file));
        files.extend(known.providers.all.iter().map(|provider| provider.at.file));
        files.extend(
            known
                .processors
                .all
                .iter()
                .map(|processor| processor.at.file),
        );
        files.extend(defaults.map(|table| table.at.file));

        Self {
            limits: known.limits.all.clone(),
            providers: known.providers.all.clone(),
            processors: known.processors.all.clone(),
            defaults: defaults.map(|table| table.value.clone()),
            texts: r.texts.only(|file| files.contains(&file)),
            has_cluster: r.has_cluster,
            has_state_dir: r.has_state_dir,
        }
    }

    /// Whether `[defaults]` has a value for this key of a route.
    pub fn has_default(&self, key: &'static str) -> bool {
        self.defaults
            .as_ref()
            .is_some_and(|defaults| defaults.meta.is_written(key))
    }

    /// Returns the `auth` setting of `[defaults]`, if it requires callers to authenticate.
    pub fn default_auth(&self) -> Option<&AuthChoice> {
        self.defaults
            .as_ref()?
            .auth
            .as_deref()
            .filter(|auth| !super::auth::is_open(auth))
    }

    /// Whether `[defaults]` locks this key, so that routes cannot change it.
    pub fn is_locked(&self, key: &str) -> bool {
        self.defaults
            .iter()
            .flat_map(|defaults| defaults.locked.iter())
            .any(|locked| locked.0 == key)
    }

    pub fn sets_response_header(&self, name: &str) -> bool {
        self.defaults
            .iter()
            .flat_map(|defaults| &defaults.response.set)
            .flat_map(|set| &set.0)
            .any(|(header, _)| header.eq_ignore_ascii_case(name))
    }
}

/// The settings that a Kubernetes object gives a route and that no configuration key can express.
#[derive(Clone, PartialEq, Hash, Debug, Default)]
pub struct RouteExtras {
    /// Whether `[defaults]` and its locks apply to the route.
    pub takes_defaults: bool,
    pub is_of_ingress: bool,
    /// Whether the listeners of a tunnel terminate its TLS and ask for client certificates.
    pub sees_client_certificates: bool,
    /// Why the route refuses all requests, or the tunnel all connections, if it does.
    pub refusal: Option<RouteRefusal>,
    /// The weighted backends of the Kubernetes route. If there are any, they replace its traffic
    /// split, whose services they name.
    pub shares: Vec<ShareDraft>,
    /// A template for the key by which hash balancing chooses an endpoint.
    pub hash_by: Option<String>,
    /// What takes the place of `Path` and `SameSite` in the session affinity cookie.
    pub cookie_attributes: Option<String>,
    /// `from` and `to` of a [`RedirectEdit`].
    pub redirect_edit: Option<[String; 2]>,
    /// Whether CORS allows every origin, with credentials.
    pub allows_each_origin: bool,
    /// Whether the `*` of a CORS origin stands for exactly one DNS label, as in ingress-nginx.
    pub has_one_label_origins: bool,
    /// Whether the route's redirect keeps the request's port. The redirect's `port` is then removed
    /// after validation: it is only set because a redirect that changes nothing would be refused.
    pub keeps_port: bool,
    pub error_service: Option<ErrorServiceDraft>,
}

/// An [`ErrorService`], which supplies the pages for error statuses, before it is checked.
#[derive(Clone, PartialEq, Hash, Debug)]
pub struct ErrorServiceDraft {
    pub service: String,
    pub statuses: Vec<u16>,
    /// Whether the service also replaces error responses from endpoints.
    pub is_for_endpoints: bool,
    pub headers: Vec<(&'static str, String)>,
}

/// One weighted backend of a traffic split, with its changes to request headers, before it is
/// checked.
#[derive(Clone, PartialEq, Hash, Debug, Default)]
pub struct ShareDraft {
    /// The name of the backend's service; `None` for an invalid backend.
    pub service: Option<String>,
    pub weight: u32,
    pub remove: Vec<String>,
    pub set: Vec<(String, String)>,
    pub add: Vec<(String, String)>,
}

pub struct CheckedPart {
    /// The routes that were built from each `[[route]]` table, and then from each `[[tunnel]]`.
    pub routes: Vec<Vec<Arc<Route>>>,
    pub services: Vec<Arc<ServiceConfig>>,
    pub limits: Vec<Arc<Limit>>,
    pub providers: Vec<Arc<AuthProvider>>,
}

/// The configuration tables that were generated from a Kubernetes object, without a source text.
/// The values are numbered, and the span of each begins at its number. That lets a problem be
/// traced back to its value.
pub struct PartValues<'v> {
    /// A stand-in configuration document that gives a name to the tables generated from a
    /// Kubernetes object. It has an empty main file.
    pub document: &'v Document,
    pub files: &'v Arc<ObjectFiles>,
    pub root: DeTable<'v>,
    /// The number of values in `root`.
    pub count: usize,
    /// Whether the value at a position was written as one of shoal's own settings.
    pub is_setting: &'v dyn Fn(usize) -> bool,
}

impl PartValues<'_> {
    /// Returns the index of the value that a problem is about, among those generated from a
    /// Kubernetes object. Each value counts as a source line.
    pub fn position(place: &SourceLocation) -> usize {
        place.line as usize - 1
    }
}

/// Checks the tables that were generated from a Kubernetes object, and builds their routes,
/// services, limits and providers. `extras` has one entry for each `[[route]]`, and then for each
/// `[[tunnel]]`. `finish_service` may change each service before routes refer to it.
pub fn check_object_part(
    values: PartValues<'_>,
    extras: &[&RouteExtras],
    finish_service: &dyn Fn(&mut ServiceConfig),
    (shared, allowances): (&SharedDefinitions, &Arc<Allowances>),
    source: &dyn ConfigSource,
) -> Result<CheckedPart, Vec<ConfigProblem>> {
    let r = &mut ConfigReader::new(source);
    r.is_for_object = true;
    // Gateway API and Ingress say what their fields mean, so a literal `$name` or an annotation that
    // does not concern one of the paths is no mistake.
    r.problems.tolerated = &[
        codes::NO_EFFECT,
        codes::UNKNOWN_NAME,
        codes::PARTIAL_REGEX,
        codes::NO_PLAN,
        codes::ROUTING_LOOP,
    ];
    r.header_names.allows_underscores = true;
    r.has_cluster = shared.has_cluster;
    r.has_state_dir = shared.has_state_dir;
    r.permissions.allowances = Arc::clone(allowances);

    // A copy of all texts. `only` also prepares it to number the object's file apart from them.
    r.texts = shared.texts.only(|_file| true);

    let is_setting = values.is_setting;
    let mut part = read_part(values, r);
    for definition in &mut part.services {
        if let Some(service) = &mut definition.value {
            finish_service(Arc::make_mut(service));
        }
    }

    let mut known = visible_definitions(&part, shared, r);
    let routes = build_routes(&mut part, extras, shared, &mut known, r);

    let mut errors = std::mem::take(&mut r.problems).into_problems(&r.texts);
    errors.retain_mut(|problem| {
        if problem.code == codes::UNKNOWN_NAME
            && problem.place.object_key().is_some()
            && is_setting(PartValues::position(&problem.place))
        {
            problem.severity = config::Severity::Error;
        }
        problem.is_error()
    });
    if !errors.is_empty() {
        return Err(errors);
    }

    Ok(CheckedPart {
        routes,
        services: valid_values(part.services),
        limits: valid_values(part.limits),
        providers: valid_values(part.providers),
    })
}

/// Builds the routes of each `[[route]]` table. If any is missing from the result, an error has
/// been reported.
fn build_routes(
    part: &mut Part,
    extras: &[&RouteExtras],
    shared: &SharedDefinitions,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Vec<Vec<Arc<Route>>> {
    let ids = route_ids::ids(&part.wanted_ids.iter().collect::<Vec<_>>(), r);
    let tables = part.take_route_tables(r);

    let mut routes = Vec::with_capacity(ids.len());
    let mut are_all_valid = ids.len() == extras.len();
    for ((mut table, id), extras) in tables.into_iter().zip(&ids).zip(extras) {
        let defaults = if extras.takes_defaults {
            shared.defaults.as_ref()
        } else {
            None
        };
        if let Some(defaults) = defaults {
            locks::enforce(&mut table.value, defaults, r);
            apply_defaults(&mut table.value, defaults);
            are_all_valid &= defaults.meta.is_valid();
        }

        // A tunnel that does not forward closes its connections. No key can say that.
        let at = table.at;
        if extras.refusal.is_some() && table.is_tunnel() {
            let value = r.read_empty_table(at);
            table.value.respond = Some(Spanned { value, at });
        }

        // A table makes several routes if it has several matches.
        let mut checked = Vec::new();
        r.knows_lookups = !table.lookup.0.is_empty();
        route::add_routes(&mut checked, table, id, defaults, known, r);

        let mut finished = Vec::with_capacity(checked.len());
        for checked in checked {
            match checked.route {
                Some(route) => {
                    check_tunnel_providers(&route, extras, at, r);
                    finished.push(with_extras(route, extras, at, r));
                }
                None => are_all_valid = false,
            }
        }
        routes.push(finished);
    }

    // A route fails without a problem of its own if the error is in a definition of the node.
    if !are_all_valid && r.problems.errors() == 0 {
        let message = "the route depends on a provider, limit or default that has errors in the \
                       node's configuration";
        r.problems
            .error(codes::BAD_DOCUMENT, Span::new(0, 0..0), message);
    }

    routes
}

/// Reports a tunnel whose provider would never get a certificate. Objects do not see the node's
/// listeners, so the translation says what theirs can do.
fn check_tunnel_providers(route: &Route, extras: &RouteExtras, at: Span, r: &mut ConfigReader<'_>) {
    if route.is_tunnel()
        && !extras.sees_client_certificates
        && let Some(provider) = route.providers.first()
        && matches!(provider.method, AuthMethod::Certificate(_))
    {
        let message = format!(
            "provider `{}` needs client certificates, which this tunnel does not see",
            provider.name
        );
        r.problems
            .error(codes::NOT_FOR_TUNNELS, at, message)
            .help("terminate TLS on a Gateway listener that validates them");
    }
}

/// Reads the generated tables as if they were the main file of a document.
fn read_part(values: PartValues<'_>, r: &mut ConfigReader<'_>) -> Part {
    let PartValues {
        document,
        files,
        root,
        count,
        is_setting: _,
    } = values;
    r.carried = CarriedFiles::new(std::slice::from_ref(document));
    r.carried.of_objects = Arc::clone(files);

    // A stand-in text with one empty line for each value, so that value N is on line N + 1.
    let file = r.texts.add(
        &document_path(&document.name, &document.content.main),
        "\n".repeat(count).into(),
    );
    let mut tables = SharedTables::default();
    if let Some(mut root) = r.file::<Root>(file, &DeValue::Table(root)) {
        tables.take_from(&mut root);
    }

    Part::new(tables, None, r)
}

/// Returns the definitions that an object's routes can name: its own, and those of the node.
fn visible_definitions(
    part: &Part,
    shared: &SharedDefinitions,
    r: &mut ConfigReader<'_>,
) -> ConfigDefinitions {
    ConfigDefinitions {
        admin: None,
        listeners: Definitions::joined("listener", "[listen.NAME]", [].iter(), r),
        services: Definitions::joined("service", "[service.NAME]", part.services.iter(), r),
        limits: Definitions::joined(
            "limit",
            "[limit.NAME]",
            part.limits.iter().chain(&shared.limits),
            r,
        ),
        providers: Definitions::joined(
            "provider",
            "[auth.NAME]",
            part.providers.iter().chain(&shared.providers),
            r,
        ),
        apis: Definitions::joined("api", "[api.NAME]", [].iter(), r),
        queues: Definitions::joined("queue", "[queue.NAME]", [].iter(), r),
        lookups: Definitions::joined("lookup", "[lookup.NAME]", [].iter(), r),
        processors: Definitions::joined(
            "processor",
            "[processor.NAME]",
            shared.processors.iter(),
            r,
        ),
    }
}

fn valid_values<T>(definitions: Vec<Definition<T>>) -> Vec<Arc<T>> {
    definitions
        .into_iter()
        .filter_map(|definition| definition.value)
        .collect()
}

/// Adds to a checked route the settings that no configuration key can express.
fn with_extras(
    mut route: Arc<Route>,
    extras: &RouteExtras,
    at: Span,
    r: &mut ConfigReader<'_>,
) -> Arc<Route> {
    let edited = Arc::make_mut(&mut route);
    let matcher = Arc::make_mut(&mut edited.matcher);
    matcher.is_of_ingress = extras.is_of_ingress;

    // Gateway API and Ingress specify which rule takes each spelling of a path.
    matcher.keeps_spellings = true;
    if !extras.is_of_ingress {
        // A redirect to https normally takes only plain http requests. That of an HTTPRoute also
        // applies on a listener with TLS.
        matcher.http_only_hosts = None;
    }

    add_object_rules(edited, extras, at, r);

    match &mut edited.action {
        RouteAction::Forward(forward) if !extras.shares.is_empty() => {
            forward.split = split_by_shares(forward, &extras.shares);
        }
        RouteAction::Redirect(redirect) if extras.keeps_port => redirect.port = None,
        _ => {}
    }

    if let Some(cors) = &mut edited.cors {
        adjust_origins(cors, extras);
    }

    route
}

/// Gives a route its [`ObjectRules`], if it has any, and adds the headers that they read or change
/// to its `named_headers`.
fn add_object_rules(route: &mut Route, extras: &RouteExtras, at: Span, r: &mut ConfigReader<'_>) {
    // The reader keeps a running list of the header names that it meets. What is added to it from
    // here on, first the route's names so far and then those of the rules, is the route's new set.
    let start_of_names = r.header_names.mark();
    r.header_names.include(&route.named_headers);
    let rules = object_rules(extras, &route.matcher.path, at, r);
    route.named_headers = r.header_names.since(start_of_names);

    if rules != ObjectRules::default() {
        Arc::make_mut(route.rules.get_or_insert_default()).object = Some(Box::new(rules));
    }
}

/// Builds the rules that only routes of Kubernetes objects have. `path` is the route's match, whose
/// captures the templates may use.
fn object_rules(
    extras: &RouteExtras,
    path: &PathPattern,
    at: Span,
    r: &mut ConfigReader<'_>,
) -> ObjectRules {
    let hash_by = extras
        .hash_by
        .as_ref()
        .and_then(|text| parse_value_template(text, path, r.knows_lookups));
    if let Some(template) = &hash_by {
        r.header_names.read_by(template);
    }

    let redirect_edit = extras.redirect_edit.as_ref().map(|[from, to]| {
        RedirectEdit::new(from, to, |text| {
            parse_value_template(text, path, r.knows_lookups)
        })
    });
    if let Some(edit) = &redirect_edit {
        r.header_names.read_by(&edit.from);
        r.header_names.read_by(&edit.to);
    }

    let shares = extras
        .shares
        .iter()
        .map(|draft| Arc::new(share(draft, at, r)))
        .collect();

    ObjectRules {
        refusal: extras.refusal.clone(),
        shares,
        hash_by,
        cookie_attributes: extras.cookie_attributes.clone(),
        redirect_edit,
        error_service: extras.error_service.as_ref().map(error_service),
    }
}

fn adjust_origins(cors: &mut CorsPolicy, extras: &RouteExtras) {
    if extras.allows_each_origin {
        cors.origins = vec![CorsOrigin::Each];
        cors.credentials = true;
    }

    if extras.has_one_label_origins {
        for origin in &mut cors.origins {
            if let CorsOrigin::Below { is_one_label, .. } = origin {
                *is_one_label = true;
            }
        }
    }
}

/// Returns a traffic split with one entry for each share. A share without a service of its own
/// gets the first one as a placeholder. No request reaches it that way: [`share`] marks such a
/// share `is_refused`, so its requests are rejected before they are forwarded.
fn split_by_shares(
    forward: &ForwardAction,
    shares: &[ShareDraft],
) -> Vec<(Arc<ServiceConfig>, u32)> {
    let mut split = Vec::with_capacity(shares.len());
    for share in shares {
        let name = share.service.as_deref();
        let named = forward
            .split
            .iter()
            .find(|(service, _)| name == Some(service.name.as_str()));
        let (service, _) = named.unwrap_or(&forward.split[0]);
        split.push((Arc::clone(service), share.weight));
    }

    split
}

fn error_service(draft: &ErrorServiceDraft) -> ErrorService {
    let mut headers = Vec::new();
    for (name, text) in &draft.headers {
        if let Ok(value) = config::header_text(text) {
            headers.push((HeaderName::from_static(name), value));
        }
    }

    ErrorService {
        service: ServiceName::new(draft.service.as_str()),
        statuses: draft.statuses.clone(),
        is_for_endpoints: draft.is_for_endpoints,
        headers,
    }
}

fn share(draft: &ShareDraft, at: Span, r: &mut ConfigReader<'_>) -> SplitShare {
    let set = header_values(&draft.set, at, r);
    let add = header_values(&draft.add, at, r);
    let remove = draft
        .remove
        .iter()
        .filter_map(|header| editable_name(header, at, r))
        .collect();

    SplitShare {
        is_refused: draft.service.is_none(),
        request: HeaderEdits { remove, set, add },
    }
}

fn header_values(
    headers: &[(String, String)],
    at: Span,
    r: &mut ConfigReader<'_>,
) -> Vec<(HeaderName, HeaderEditValue)> {
    let mut edits = Vec::new();
    for (header, text) in headers {
        let value = HeaderValue::from_bytes(text.as_bytes());
        if value.is_err() {
            let message = format!("invalid value for header `{header}`");
            r.problems.error(codes::BAD_TEXT, at, message);
        }

        if let Some(name) = editable_name(header, at, r)
            && let Ok(value) = value
        {
            edits.push((name, HeaderEditValue::Fixed(value)));
        }
    }

    edits
}

fn editable_name(header: &str, at: Span, r: &mut ConfigReader<'_>) -> Option<HeaderName> {
    let value = header.into();
    editable(&Spanned { value, at }, r)
}
