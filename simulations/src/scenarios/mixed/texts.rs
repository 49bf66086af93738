//! Writes the configuration of a run as TOML, with the files that it names.

use super::{
    endpoint::{COLLECTOR_PORT, EVENTS_PORT, MIRROR_PORT, PROCESSOR_PORT, STORE, TENANT, port},
    ext_proc::EXT_PROC_PORT,
    features::{CACHE, FEATURES, LOOKUP, Names, feature, has_any},
    issuer, lookups,
    routes::{Document, Role, Route, SLOTS, TEAMS},
    tunnels::Tunnels,
};
use crate::scenarios::cluster::{loopback, node_sections, plan::ClusterPlan};
use config::ConfigSource;
use serde_json::json;
use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
};
use toml::{Table, Value};

pub(super) const FOLDER: &str = "/etc/shoal";
pub(super) const FILE: &str = "/etc/shoal/shoal.toml";
pub(super) const ACCESS_LOG: &str = "/var/log/shoal/access.log";
pub(super) const ADMIN_PORT: u16 = 9901;

/// Every secret of a run begins with this.
pub(super) const SECRET_MARK: &str = "s3cr3t";

pub(super) const SIGNING_FILE: &str = "/run/secrets/signing";

/// The number of requests that a team's weekly quota allows. Only requests with `Call::is_shopper`
/// count against it.
pub(super) const QUOTA: usize = 6;

/// The query string that makes a request to `/TEAM/stamp` count towards a ban. `STRIKES` such
/// requests trigger the ban.
pub(super) const STRIKE: &str = "strike=1";
pub(super) const STRIKES: usize = 5;

/// A secret that is long enough for any purpose.
pub(super) fn secret(name: &str) -> String {
    format!("{SECRET_MARK}-{name}-0123456789abcdef0123456789abcdef")
}

/// Where a team keeps a secret: by mistake, in the folder that its routes with `files` serve.
pub(super) fn secret_file(team: usize, number: u32) -> String {
    format!("/srv/{0}/{0}/key-{number}", TEAMS[team])
}

/// The variable with a team's other secret.
pub(super) fn secret_variable(team: usize) -> String {
    format!("{}_KEY", TEAMS[team].to_uppercase())
}

/// The tokens of operators, and the secrets of the teams.
pub(super) fn environment() -> HashMap<String, String> {
    let tokens = ["admin", "viewer", TEAMS[0], TEAMS[1]]
        .map(|name| (format!("TOKEN_{}", name.to_uppercase()), secret(name)));
    tokens
        .into_iter()
        .chain([0, 1].map(|team| (secret_variable(team), secret(&secret_variable(team)))))
        .collect()
}

/// The sections that a node has in its own file in any case.
pub(super) fn own_sections(
    plan: &ClusterPlan,
    node: usize,
    has_documents: bool,
    has_traces: bool,
) -> String {
    let mut text = node_sections(plan, node).replace("http = [\"h1\"]", "serve = [\"health\"]");
    text += &format!(
        "\n[admin]\nbind = '{}:{ADMIN_PORT}'\ntoken.env = 'TOKEN_ADMIN'\n\
         tokens.viewer = {{ token.env = 'TOKEN_VIEWER', roles = 'viewer' }}\n",
        loopback(node)
    );

    for team in TEAMS {
        text += &format!(
            "tokens.{team} = {{ token.env = 'TOKEN_{}', roles = 'config-admin', documents = \
             '{team}*' }}\n",
            team.to_uppercase()
        );
    }

    text += &format!("[telemetry]\naccess_log.to.file = '{ACCESS_LOG}'\nrequests.share = '100%'\n");
    if has_traces {
        text +=
            &format!("otlp = {{ endpoint = 'http://{STORE}:{COLLECTOR_PORT}', logs = true }}\n");
    }

    if has_documents {
        text += &format!(
            "[config]\nsource = 'cluster'\ntrial = ['node 2s']\n[[config.allow]]\n\
             documents = 'main'\nfiles = '{SIGNING_FILE}'\n"
        );
        text += "identities = 'clients'\n";

        for (team, name) in TEAMS.iter().enumerate() {
            text += &format!(
                "[[config.allow]]\ndocuments = '{name}*'\nfiles = '/srv/{name}'\nenv = '{}'\n",
                secret_variable(team)
            );
        }
    }

    text
}

/// What `[defaults]` has.
#[derive(Clone, Copy, Default)]
pub(super) struct Defaults {
    /// A condition that closes one path of each team.
    pub(super) has_rule: bool,
    /// Whether `[defaults]` has a locked `deny` for the caller host `street`.
    pub(super) has_locks: bool,
}

/// Returns the main configuration document: the defaults, the auth providers, the ban rule, and a
/// route that keeps the login pages available whatever the teams configure.
pub(super) fn main_document(defaults: Defaults) -> String {
    let rule = if defaults.has_rule {
        "require = \"!url_path.contains('/hidden/1')\"\n"
    } else {
        ""
    };

    let locks = if defaults.has_locks {
        "deny = ['192.168.0.3/32']\nlocked = ['deny']\n"
    } else {
        ""
    };

    let staff = format!(
        "type = 'jwt'\nissuer = 'https://login.test'\naudiences = 'api'\nrequire_exp = false\n\
         clients = 'records'\nsecret.file = '{SIGNING_FILE}'"
    );
    let people = format!(
        "type = 'oidc'\nissuer = '{}'\nclient_id = 'shop'\nclients = 'records'\n\
         client_secret.file = '{SIGNING_FILE}'",
        issuer::address()
    );

    format!(
        "[defaults]\nlisten = []\n{rule}{locks}\n[auth.keys]\ntype = 'api_key'\n\n\
         [auth.staff]\n{staff}\n\n[auth.people]\n{people}\n\n\
         [ban.probing]\ncount = 418\nafter = '{STRIKES}/min'\n\n[[route]]\nmatch = '/account'\n\
         auth = 'people'\nrespond.body = 'yours'\n"
    ) + &partner_sections()
}

/// The providers and routes for callers with opaque tokens.
fn partner_sections() -> String {
    let (issuer, client) = (
        issuer::address(),
        format!("client_id = 'shop'\nclient_secret.file = '{SIGNING_FILE}'"),
    );

    format!(
        "[auth.partners]\ntype = 'introspection'\nissuer = '{issuer}'\n\
         url = '{issuer}/introspect'\naudiences = 'api'\ncache = '1h'\n\
         clients = 'records'\n{client}\n[auth.decider]\ntype = 'external'\n\
         url = '{issuer}/decide'\ntimeout = '5s'\ncache = '1h'\n\
         [service.partner]\nendpoints = ['{issuer}']\n[service.partner.credentials]\n\
         type = 'exchange'\ntoken_url = '{issuer}/exchange'\n{client}\n\
         [[route]]\nmatch = '/partner/orders'\nauth.all = ['partners', 'decider']\n\
         service = 'partner'\n\
         [[route]]\nmatch = '/partner/account/**'\nauth = 'partners'\naccount.expires = '1d'\n\
         [[route]]\nmatch = '/partner/keyed'\nauth = 'keys'\nrespond.body = 'yours'\n"
    )
}

/// The routes that the last steps add: one on which the caller chooses path and service, one for
/// client certificates, and one with a stream.
pub(super) fn late_routes() -> String {
    let issuer = issuer::address();
    format!(
        "\n[[route]]\nmatch = '/partner/open'\nauth = 'none'\nrespond.body = 'yours'\n\
         [[route]]\nmatch = '/partner/name'\nauth = 'partners'\nrespond.template = 'name.j2'\n\
         [service.users]\nendpoints = ['{issuer}']\n[service.tenant]\nendpoints = ['{issuer}']\n\
         base_path = '/tenant'\n\
         [[route]]\nmatch = '/partner/me'\nauth = 'partners'\nservice = 'users'\n\
         request.path = '/users/{{claim.sub}}'\n\
         cache = {{ ttl = '1h', per = 'all' }}\noperations_by = 'claim:sub'\n\
         operations = {{ ida.service = 'tenant', '*' = {{}} }}\n\
         [service.events]\nendpoints = ['http://{STORE}:{EVENTS_PORT}']\n\
         [[route]]\nmatch = '/partner/events'\nauth = 'keys'\nservice = 'events'\n"
    )
}

/// The schema and the OpenAPI document that a team's routes may name.
pub(super) fn public_files(team: usize) -> [(String, String); 2] {
    let name = TEAMS[team];
    let order = json!({
        "type": "object",
        "required": ["qty"],
        "properties": { "qty": { "type": "integer" } },
    });

    let operations = |noun: &str| {
        let answers = json!({ "200": { "description": "fine" } });
        let body = json!({ "content": { "application/json": { "schema": order } } });
        json!({
            "parameters": [
                { "name": "id", "in": "path", "required": true, "schema": { "type": "string" } },
                {
                    "name": TENANT,
                    "in": "header",
                    "required": true,
                    "schema": { "type": "string" },
                },
            ],
            "get": { "operationId": format!("get{noun}"), "responses": answers },
            "put": {
                "operationId": format!("put{noun}"),
                "requestBody": body,
                "responses": answers,
            },
            "post": {
                "operationId": format!("post{noun}"),
                "requestBody": body,
                "responses": answers,
            },
        })
    };

    let paths = json!({
        format!("/{name}/items/{{id}}"): operations("Item"),
        format!("/{name}/reports/{{id}}"): operations("Report"),
    });
    let api =
        json!({ "openapi": "3.0.3", "info": { "title": name, "version": "1" }, "paths": paths });
    [
        ("order.json".to_owned(), order.to_string()),
        (format!("{name}.json"), api.to_string()),
    ]
}

pub(super) fn document_text(document: &Document) -> String {
    try_document_text(document).expect("its features were found to fit each other")
}

/// Renders a team's document as TOML. Fails if two features of a route set the same key.
fn try_document_text(document: &Document) -> Result<String, String> {
    let team = TEAMS[document.team];
    let file = secret_file(document.team, document.secret);
    let audit = |name: &str, source: String| {
        let credentials =
            format!("credentials = {{ type = 'header', name = 'x-key', value.{source} }}");
        format!("[service.{team}-{name}]\nendpoints = ['http://{STORE}:1']\n{credentials}\n")
    };

    // Each document uses its two secrets, whatever its routes have.
    // The quota is by the week, because a month begins with the run, and for a node whose clock is
    // behind some seconds into it.
    let mut whole = table(&format!(
        "{}{}[limit.{team}-quota]\nquota = '{QUOTA}/week'\nkey = 'header:x-shopper'\n\
         missing = 'skip'\n\
         [limit.{team}-at-once]\nconcurrent = 200\n[limit.{team}-minute]\nquota = '100000/minute'\n\
         [[route]]\nid = '{team}-strike'\nmatch = '/{team}/stamp'\nquery.strike = '1'\n\
         auth = 'none'\nrespond.status = 418\n\
         [[route]]\nid = '{team}-vault'\nmatch = '/{team}/vault.html'\nauth = 'none'\n\
         respond.status = 403\n\
         [[route]]\nid = '{team}-stamp'\nmatch = '/{team}/stamp'\nauth = 'none'\n\
         respond.body = '{}'\nlimit = {}",
        audit("audit", format!("file = '{file}'")),
        audit(
            "archive",
            format!("env = '{}'", secret_variable(document.team))
        ),
        document.stamp,
        if document.has_quota {
            format!("['{team}-quota']")
        } else {
            "[]".to_owned()
        },
    ));

    for (slot, route) in document.routes.iter().enumerate() {
        if let Some(route) = route {
            merge(&mut whole, route_tables(document, slot, route)?)?;
        }
    }

    Ok(whole.to_string())
}

/// Says for each restriction that a route or tunnel lacks that it is meant to. A reload that drops
/// one is refused otherwise.
pub(super) fn declare_open(keys: &mut Table) {
    for (key, open) in table("auth = 'none'\nallow = []\nrequire = []") {
        keys.entry(key).or_insert(open);
    }
}

/// A route with its services, its API and its queue.
fn route_tables(document: &Document, slot: usize, route: &Route) -> Result<Table, String> {
    let team = TEAMS[document.team];
    let port = |role| port(document.team, route.site, role);
    let name = format!("{team}-{slot}");
    let fill = |text: &str| {
        let text = text
            .replace("$TEAM_KEY", &secret_variable(document.team))
            .replace("$TEAM", team)
            .replace("$ID", &route.id);
        let text = text
            .replace("$SERVICE", &name)
            .replace("$QUEUE", &route.queue);
        table(&text.replace("$SECRET", &secret_file(document.team, document.secret)))
    };

    let mut keys = table(&format!("match = '/{team}{}'", SLOTS[slot]));
    let mut queue = fill("deliver = { service = '$SERVICE', backoff = '1s', attempts = 3 }");
    for feature in route.features.iter().map(|name| feature(name)) {
        merge(&mut keys, fill(feature.route))?;
        merge(&mut queue, fill(feature.queue))?;
    }

    if route.has("fallback") {
        // What the cache fetches has no failover, so only writes are throttled beside it.
        let attempt = if has_any(&route.features, CACHE) {
            "first-if-written"
        } else {
            "first"
        };

        let status = if route.has("fallback.statuses") {
            402
        } else {
            429
        };

        merge(
            &mut keys,
            table(&format!(
                "request.set = {{ x-attempt = '{attempt}', x-refusal = '{status}' }}"
            )),
        )?;
    }

    declare_open(&mut keys);
    let mut tables = Table::new();
    if route.has_service() {
        if !["split", "api", "enqueue"]
            .iter()
            .any(|other| route.has(other))
        {
            keys.insert("service".into(), name.as_str().into());
        }

        let others = [
            ("split", Role::Side, "-b"),
            ("fallback", Role::Fallback, "-spare"),
            ("operations.service", Role::Operation, "-own"),
        ];
        let others = others
            .into_iter()
            .filter(|(feature, ..)| route.has(feature))
            .map(|(_, role, ending)| (role, ending));

        let mut services = Table::new();
        for (role, ending) in others.chain([(Role::First, "")]) {
            let mut service = Table::new();
            for feature in FEATURES
                .iter()
                .filter(|feature| !feature.service.is_empty() && route.has_at(role, feature.name))
            {
                merge(
                    &mut service,
                    fill(&feature.service.replace("$PORT", &port(role).to_string())),
                )?;
            }

            if !route.has("service.discovery") {
                let roles = [role]
                    .into_iter()
                    .chain((role == Role::First && route.has("mcp")).then_some(Role::Replica));
                service.entry("endpoints").or_insert(
                    roles
                        .map(|role| format!("http://{STORE}:{}", port(role)))
                        .collect::<Vec<_>>()
                        .into(),
                );
            }

            services.insert(format!("{name}{ending}"), service.into());
        }

        tables.insert("service".into(), services.into());
    } else if route
        .features
        .iter()
        .any(|name| !feature(name).service.is_empty())
    {
        return Err("the route has no service".into());
    }

    if route.has("api") {
        merge(
            &mut tables,
            fill(
                "[api.$SERVICE]\nfrom = 'header:x-version'\ndefault = 'v1'\n\
                 versions.v1.service = '$SERVICE'",
            ),
        )?;
    }

    if route.has("process") {
        let checker =
            format!("[service.$SERVICE-check]\nendpoints = ['http://{STORE}:{PROCESSOR_PORT}']");
        merge(
            &mut tables,
            fill(&format!(
                "{checker}\n[processor.$SERVICE]\nservice = '$SERVICE-check'"
            )),
        )?;
    }

    for (feature, name, parts) in [
        ("ext_proc.request", "stamp", "request = 'body'"),
        (
            "ext_proc.response",
            "mask",
            "request = 'head'\nresponse = 'body'",
        ),
    ] {
        if route.has(feature) {
            let service =
                format!("[service.$SERVICE-{name}]\nendpoints = ['h2c://{STORE}:{EXT_PROC_PORT}']");
            let processor = format!(
                "[processor.$SERVICE-{name}]\nservice = '$SERVICE-{name}'\nprotocol = 'ext_proc'\n\
                 {parts}"
            );
            merge(&mut tables, fill(&format!("{service}\n{processor}")))?;
        }
    }

    if has_any(&route.features, LOOKUP) {
        merge(&mut tables, fill(&lookups::definitions()))?;
    }

    if route.has("mirror") {
        let service = |name: &str, port: u16| {
            format!("[service.$SERVICE-{name}]\nendpoints = ['http://{STORE}:{port}']\n")
        };
        merge(
            &mut tables,
            fill(&(service("next", MIRROR_PORT) + &service("dead", 1))),
        )?;
    }

    if route.has_queue() {
        tables.insert(
            "queue".into(),
            Table::from_iter([(route.queue.clone(), queue.into())]).into(),
        );
    }

    tables.insert("route".into(), vec![Value::from(keys)].into());
    Ok(tables)
}

pub(super) fn table(text: &str) -> Table {
    text.parse()
        .unwrap_or_else(|error| panic!("{error} in {text}"))
}

/// Adds keys to a table, and entries to its lists of routes, limits, conditions, processors and
/// lookups.
pub(super) fn merge(into: &mut Table, added: Table) -> Result<(), String> {
    for (key, value) in added {
        match (into.get_mut(&key), value) {
            (None, value) => _ = into.insert(key, value),
            (Some(Value::Table(into)), Value::Table(added)) => merge(into, added)?,
            (Some(Value::Array(into)), Value::Array(added))
                if ["route", "limit", "require", "process", "lookup"].contains(&&*key) =>
            {
                into.extend(added)
            }
            _ => return Err(format!("two features write `{key}`")),
        }
    }

    Ok(())
}

/// One file with the providers, the routes of these documents, and the tunnels. `own` follows them.
pub(super) fn whole_file(
    documents: &[Document],
    tunnels: Option<&Tunnels>,
    defaults: Defaults,
    own: &str,
) -> String {
    let mut whole = table(&main_document(defaults));
    for document in documents {
        merge(&mut whole, table(&document_text(document))).expect("teams have names of their own");
    }

    if let Some(tunnels) = tunnels {
        merge(&mut whole, tunnels.table()).expect("tunnels have names of their own");
    }
    format!("{whole}\n{own}")
}

/// Checks that the features are compatible on the route with index `slot`, by loading the
/// configuration as `shoal check` does.
pub(super) fn check(slot: usize, features: &Names) -> Result<(), String> {
    let mut document = Document {
        team: 0,
        stamp: 0,
        secret: 0,
        has_quota: false,
        routes: Default::default(),
    };
    document.routes[slot] = Some(Route::new(0, slot, features.clone()));

    check_document(&document)
}

/// Removes each narrower route that `shoal check` refuses beside the wider ones, as when it would
/// take the requests of a stricter operation.
pub(super) fn drop_refused_routes(document: &mut Document) {
    let routes = std::mem::take(&mut document.routes);
    for (slot, route) in routes.into_iter().enumerate() {
        document.routes[slot] = route;
        if slot > 0 && check_document(document).is_err() {
            document.routes[slot] = None;
        }
    }
}

/// Checks that the routes of a document fit each other.
pub(super) fn check_document(document: &Document) -> Result<(), String> {
    // `AnyNode` has only the first team's files.
    let document = Document {
        team: 0,
        ..document.clone()
    };

    let own = "[node]\nstate_dir = '/var/lib/shoal'\n[listen.plain]\nbind = '127.0.0.1:8080'\n";
    let text = format!(
        "{}{}{own}",
        main_document(Defaults::default()),
        try_document_text(&document)?
    );
    let loaded = config_reader::load_text(Path::new(FILE), &text, &AnyNode);
    loaded
        .problems
        .iter()
        .find(|problem| problem.is_error())
        .map_or(Ok(()), |problem| Err(problem.to_string()))
}

/// A mock configuration source. It provides the first team's public files, and a secret for every
/// other file and environment variable.
pub(super) struct AnyNode;

impl ConfigSource for AnyNode {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let found = public_files(0)
            .into_iter()
            .find(|(name, _)| path.ends_with(name));
        Ok(found
            .map_or_else(|| secret("any"), |(_, text)| text)
            .into_bytes())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    fn env(&self, name: &str) -> Option<String> {
        (name != config::LOG_VARIABLE).then(|| secret("any"))
    }
}
