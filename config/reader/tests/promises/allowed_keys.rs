//! Tests that no key of a configuration document can refer to a node's file, variable or address
//! without the check in `file/permission.rs`.
//!
//! The test walks the JSON Schema, and tries forbidden values in each key that takes a string or a
//! port. A key must either refuse one of them, or be listed here as not referring to a resource of
//! the node. So the test fails for a new key until it is checked or listed.

use crate::{
    Files,
    allowances::{OWN, document, errors},
};
use config::ConfigSource;
use config_reader::{Assembler, json_schema};
use serde_json::{Value, json};
use std::{
    io,
    path::{Path, PathBuf},
};

const NODE_SECTIONS: [&str; 10] = [
    "node",
    "cluster",
    "config",
    "listen",
    "acme",
    "kubernetes",
    "key_vault",
    "admin",
    "telemetry",
    "drills",
];

/// The string types, such as durations, that never refer to a resource of the node. Each is
/// identified by the example in its schema.
const PLAIN_KINDS: [&str; 7] = [
    "250ms",
    "20%",
    "64KiB",
    "100/s",
    "100000/month",
    "Europe/Berlin",
    "http",
];

/// The configuration keys that do not refer to a resource of the node. `*` stands for any name, and
/// `[]` for an entry of a list.
const PLAIN_KEYS: &str = "
    api.*.default api.*.from api.*.versions.*.deprecated api.*.versions.*.docs api.*.versions.*.request.add.*
    api.*.versions.*.request.path api.*.versions.*.request.query.remove api.*.versions.*.request.query.set.*
    api.*.versions.*.request.remove api.*.versions.*.request.set.* api.*.versions.*.request.strip_prefix
    api.*.versions.*.response.add.* api.*.versions.*.response.remove api.*.versions.*.response.set.* api.*.versions.*.service
    api.*.versions.*.successor api.*.versions.*.sunset
    auth.*.audience_claim auth.*.audiences auth.*.client_claim auth.*.cookie auth.*.endpoint_headers auth.*.header auth.*.login
    auth.*.plan auth.*.plan_claim auth.*.query auth.*.request_headers auth.*.roles_claim auth.*.scopes_claim auth.*.tenants
    defaults.auth defaults.auth.all defaults.auth.any defaults.auth.optional defaults.cors.expose defaults.cors.headers
    defaults.cors.origins defaults.limit defaults.listen defaults.request.add.* defaults.request.remove defaults.request.set.*
    defaults.response.add.* defaults.response.remove defaults.response.set.*
    defaults.cache.per defaults.cache.tags defaults.cache.vary route.[].cache.per route.[].cache.tags route.[].cache.vary route.[].purge
    defaults.cost.header defaults.cost.json defaults.cost.limit defaults.cost.trailer
    route.[].cost.header route.[].cost.json route.[].cost.limit route.[].cost.trailer route.[].operations.*.cost.header
    route.[].operations.*.cost.json route.[].operations.*.cost.limit route.[].operations.*.cost.trailer
    limit.*.key limit.*.plan limit.*.envoy.descriptor limit.*.envoy.domain limit.*.envoy.replaces limit.*.envoy.shared limit.*.envoy.show
    queue.*.deliver.service route.[].enqueue route.[].enqueue.group route.[].enqueue.headers route.[].enqueue.id route.[].enqueue.queue
    queue.*.credentials.from redis.credentials.from service.*.credentials.from route.[].account.plan route.[].account.scopes
    queue.*.credentials.audience queue.*.credentials.client_id queue.*.credentials.name queue.*.credentials.parameters.*
    queue.*.credentials.resource queue.*.credentials.scopes queue.*.credentials.tenant queue.*.credentials.user queue.*.deliver.path
    queue.*.entity queue.*.tls.server_name queue.*.user queue.*.virtual_host
    redis.credentials.audience redis.credentials.client_id redis.credentials.name redis.credentials.parameters.*
    redis.credentials.resource redis.credentials.scopes redis.credentials.tenant redis.credentials.user redis.prefix redis.user
    redis.sentinel redis.sentinel_user
    route.[].allow route.[].api route.[].auth route.[].auth.all route.[].auth.any route.[].auth.optional route.[].claims.*
    route.[].claims.*.any route.[].claims.*.is route.[].claims.*.is.any route.[].cors.expose route.[].cors.headers
    route.[].cors.origins route.[].deny route.[].headers.* route.[].headers.*.regex route.[].id route.[].limit route.[].listen
    route.[].match route.[].path_regex route.[].query.* route.[].query.*.regex route.[].redirect.host route.[].redirect.path
    route.[].redirect.port route.[].redirect.to route.[].request.add.* route.[].request.path route.[].request.query.remove
    route.[].request.query.set.* route.[].request.remove route.[].request.set.* route.[].request.strip_prefix route.[].respond.body
    route.[].respond.content_type route.[].response.add.* route.[].response.remove route.[].response.set.* route.[].roles
    route.[].roles.any route.[].scopes route.[].scopes.any route.[].service route.[].split.[].service route.[].sticky
    service.*.balance.hash service.*.credentials.audience service.*.credentials.client_id service.*.credentials.name
    service.*.credentials.parameters.* service.*.credentials.resource service.*.credentials.scopes service.*.credentials.tenant
    service.*.credentials.user service.*.endpoints.[].region service.*.endpoints.[].zone service.*.grpc.services service.*.health.body
    service.*.health.grpc_service service.*.health.host service.*.health.path service.*.health.statuses service.*.host
    service.*.tls.server_name
    lookup.*.cache.per lookup.*.cache.tags lookup.*.cache.vary lookup.*.headers.* lookup.*.headers.*.expr lookup.*.path
    lookup.*.query.* lookup.*.query.*.expr lookup.*.service lookup.*.xml.lists route.[].lookup
    api.*.versions.*.request.xml.lists api.*.versions.*.response.xml.lists route.[].fallback.[].request.xml.lists
    route.[].fallback.request.xml.lists route.[].operations.*.fallback.[].request.xml.lists
    route.[].operations.*.fallback.request.xml.lists route.[].operations.*.request.xml.lists
    route.[].operations.*.response.xml.lists route.[].request.xml.lists route.[].response.xml.lists
    tokens.audience tokens.issuer tokens.path
    tunnel.[].allow tunnel.[].auth tunnel.[].auth.all tunnel.[].auth.any tunnel.[].auth.except tunnel.[].auth.optional
    defaults.cache.ignore_headers lookup.*.cache.ignore_headers route.[].cache.ignore_headers route.[].enqueue.ignore_headers
    route.[].operations.*.cache.ignore_headers tunnel.[].alpn
    tunnel.[].deny tunnel.[].host tunnel.[].id tunnel.[].limit tunnel.[].listen tunnel.[].require tunnel.[].scopes
    tunnel.[].scopes.any tunnel.[].service tunnel.[].split.[].service tunnel.[].sticky
    auth.*.client_key_id queue.*.credentials.client_key_id redis.credentials.client_key_id service.*.credentials.client_key_id
    auth.*.realm route.[].operations_by route.[].operations.*.service route.[].fallback route.[].fallback.request.add.*
    route.[].fallback.request.add.*.expr route.[].fallback.request.body.content_type route.[].fallback.request.json.keep
    route.[].fallback.request.json.remove route.[].fallback.request.json.rename.* route.[].fallback.request.json.set.*
    route.[].fallback.request.json.unwrap route.[].fallback.request.json.wrap route.[].fallback.request.keep
    route.[].fallback.request.method route.[].fallback.request.path route.[].fallback.request.query.keep
    route.[].fallback.request.query.remove route.[].fallback.request.query.set.* route.[].fallback.request.query.set.*.expr
    route.[].fallback.request.remove route.[].fallback.request.set.* route.[].fallback.request.set.*.expr
    route.[].fallback.request.strip_prefix route.[].fallback.service route.[].fallback.[].request.add.*
    route.[].fallback.[].request.add.*.expr route.[].fallback.[].request.body.content_type route.[].fallback.[].request.json.keep
    route.[].fallback.[].request.json.remove route.[].fallback.[].request.json.rename.* route.[].fallback.[].request.json.set.*
    route.[].fallback.[].request.json.unwrap route.[].fallback.[].request.json.wrap route.[].fallback.[].request.keep
    route.[].fallback.[].request.method route.[].fallback.[].request.path route.[].fallback.[].request.query.keep
    route.[].fallback.[].request.query.remove route.[].fallback.[].request.query.set.* route.[].fallback.[].request.query.set.*.expr
    route.[].fallback.[].request.remove route.[].fallback.[].request.set.* route.[].fallback.[].request.set.*.expr
    route.[].fallback.[].request.strip_prefix route.[].fallback.[].service route.[].operations.*.fallback
    route.[].operations.*.fallback.request.add.* route.[].operations.*.fallback.request.add.*.expr
    route.[].operations.*.fallback.request.body.content_type route.[].operations.*.fallback.request.json.keep
    route.[].operations.*.fallback.request.json.remove route.[].operations.*.fallback.request.json.rename.*
    route.[].operations.*.fallback.request.json.set.* route.[].operations.*.fallback.request.json.unwrap
    route.[].operations.*.fallback.request.json.wrap route.[].operations.*.fallback.request.keep
    route.[].operations.*.fallback.request.method route.[].operations.*.fallback.request.path
    route.[].operations.*.fallback.request.query.keep route.[].operations.*.fallback.request.query.remove
    route.[].operations.*.fallback.request.query.set.* route.[].operations.*.fallback.request.query.set.*.expr
    route.[].operations.*.fallback.request.remove route.[].operations.*.fallback.request.set.*
    route.[].operations.*.fallback.request.set.*.expr route.[].operations.*.fallback.request.strip_prefix
    route.[].operations.*.fallback.service route.[].operations.*.fallback.[].request.add.*
    route.[].operations.*.fallback.[].request.add.*.expr route.[].operations.*.fallback.[].request.body.content_type
    route.[].operations.*.fallback.[].request.json.keep route.[].operations.*.fallback.[].request.json.remove
    route.[].operations.*.fallback.[].request.json.rename.* route.[].operations.*.fallback.[].request.json.set.*
    route.[].operations.*.fallback.[].request.json.unwrap route.[].operations.*.fallback.[].request.json.wrap
    route.[].operations.*.fallback.[].request.keep route.[].operations.*.fallback.[].request.method
    route.[].operations.*.fallback.[].request.path route.[].operations.*.fallback.[].request.query.keep
    route.[].operations.*.fallback.[].request.query.remove route.[].operations.*.fallback.[].request.query.set.*
    route.[].operations.*.fallback.[].request.query.set.*.expr route.[].operations.*.fallback.[].request.remove
    route.[].operations.*.fallback.[].request.set.* route.[].operations.*.fallback.[].request.set.*.expr
    route.[].operations.*.fallback.[].request.strip_prefix route.[].operations.*.fallback.[].service
    api.*.versions.*.openapi.multi_segment api.*.versions.*.request.query.keep route.[].openapi.multi_segment
    route.[].operations.*.request.query.keep route.[].request.query.keep service.*.openapi.multi_segment
    api.*.versions.*.openapi.base_path api.*.versions.*.request.body.content_type api.*.versions.*.request.json.keep
    api.*.versions.*.request.json.remove api.*.versions.*.request.json.rename.* api.*.versions.*.request.json.set.*
    api.*.versions.*.request.json.unwrap api.*.versions.*.request.json.wrap api.*.versions.*.response.body.content_type
    api.*.versions.*.response.json.keep api.*.versions.*.response.json.remove api.*.versions.*.response.json.rename.*
    api.*.versions.*.response.json.set.* api.*.versions.*.response.json.unwrap api.*.versions.*.response.json.wrap
    route.[].openapi.base_path route.[].request.body.content_type route.[].request.json.keep route.[].request.json.remove
    route.[].request.json.rename.* route.[].request.json.set.* route.[].request.json.unwrap route.[].request.json.wrap
    route.[].response.body.content_type route.[].response.json.keep route.[].response.json.remove route.[].response.json.rename.*
    route.[].response.json.set.* route.[].response.json.unwrap route.[].response.json.wrap service.*.openapi.base_path
    route.[].operations.*.auth route.[].operations.*.auth.all route.[].operations.*.auth.any route.[].operations.*.auth.optional
    route.[].operations.*.limit route.[].operations.*.roles route.[].operations.*.roles.any route.[].operations.*.scopes
    route.[].operations.*.scopes.any route.[].operations.*.allow route.[].operations.*.cache.per route.[].operations.*.cache.tags
    route.[].operations.*.cache.vary route.[].operations.*.claims.* route.[].operations.*.claims.*.any route.[].operations.*.claims.*.is
    route.[].operations.*.claims.*.is.any route.[].operations.*.deny route.[].operations.*.errors.*.body
    route.[].operations.*.errors.*.content_type route.[].operations.*.purge route.[].operations.*.request.add.*
    route.[].operations.*.request.body.content_type route.[].operations.*.request.json.keep route.[].operations.*.request.json.remove
    route.[].operations.*.request.json.rename.* route.[].operations.*.request.json.set.* route.[].operations.*.request.json.unwrap
    route.[].operations.*.request.json.wrap route.[].operations.*.request.path route.[].operations.*.request.query.remove
    route.[].operations.*.request.query.set.* route.[].operations.*.request.remove route.[].operations.*.request.set.*
    route.[].operations.*.request.strip_prefix route.[].operations.*.response.add.* route.[].operations.*.response.body.content_type
    route.[].operations.*.response.cookies.except route.[].operations.*.response.json.keep route.[].operations.*.response.json.remove
    route.[].operations.*.response.json.rename.* route.[].operations.*.response.json.set.* route.[].operations.*.response.json.unwrap
    route.[].operations.*.response.json.wrap route.[].operations.*.response.remove route.[].operations.*.response.set.*
    api.*.versions.*.response.cookies.except auth.*.names defaults.allow defaults.claims.* defaults.claims.*.any defaults.claims.*.is
    defaults.claims.*.is.any defaults.cors.methods defaults.deny defaults.errors.*.body defaults.errors.*.content_type
    defaults.response.cookies.except defaults.roles defaults.roles.any defaults.scopes defaults.scopes.any route.[].cors.methods
    route.[].errors.*.body route.[].errors.*.content_type route.[].files.fallback route.[].files.index route.[].response.cookies.except
    service.*.base_path auth.*.client_id auth.*.parameters.* auth.*.path auth.*.scopes
    api.*.versions.*.request.add.*.expr api.*.versions.*.request.query.set.*.expr api.*.versions.*.request.set.*.expr
    api.*.versions.*.response.add.*.expr api.*.versions.*.response.set.*.expr ban.*.count ban.*.except defaults.process
    defaults.request.add.*.expr defaults.request.set.*.expr defaults.require defaults.response.add.*.expr defaults.response.set.*.expr
    limit.*.when processor.*.service route.[].mirror route.[].mirror.[].ignore route.[].mirror.[].methods route.[].mirror.[].service
    route.[].mirror.ignore route.[].mirror.methods route.[].mirror.service route.[].operations.*.request.add.*.expr
    route.[].operations.*.request.query.set.*.expr route.[].operations.*.request.set.*.expr route.[].operations.*.require
    route.[].operations.*.response.add.*.expr route.[].operations.*.response.set.*.expr route.[].process route.[].request.add.*.expr
    route.[].request.query.set.*.expr route.[].request.set.*.expr route.[].require route.[].response.add.*.expr
    route.[].response.set.*.expr
    route.[].request.keep route.[].request.method route.[].operations.*.request.keep route.[].operations.*.request.method
    api.*.versions.*.request.keep api.*.versions.*.request.method route.[].response.on_success.add.*
    route.[].response.on_success.add.*.expr route.[].response.on_success.set.* route.[].response.on_success.set.*.expr
    route.[].operations.*.response.on_success.add.* route.[].operations.*.response.on_success.add.*.expr
    route.[].operations.*.response.on_success.set.* route.[].operations.*.response.on_success.set.*.expr
    api.*.versions.*.response.on_success.add.* api.*.versions.*.response.on_success.add.*.expr
    api.*.versions.*.response.on_success.set.* api.*.versions.*.response.on_success.set.*.expr defaults.response.on_success.add.*
    defaults.response.on_success.add.*.expr defaults.response.on_success.set.* defaults.response.on_success.set.*.expr
    route.[].files.endings service.*.balance.cookie
    auth.*.after_logout auth.*.logout_parameters.* auth.*.logout_url auth.*.renamed_headers.* ban.*.routes defaults.auth.except
    limit.*.yields_to route.[].auth.except route.[].files.headers.* route.[].operations.*.auth.except
";

/// Configuration keys whose value is only checked if other keys are set, each with the TOML that
/// sets those.
const CONTEXTS: [(&str, &str); 8] = [
    ("auth.*.discovery", "auth.a.type = 'oidc'"),
    (
        "auth.*.issuer",
        "auth.a.type = 'jwt'\nauth.a.audiences = 'a'",
    ),
    ("auth.*.jwks", "auth.a.type = 'jwt'\nauth.a.audiences = 'a'"),
    ("auth.*.url", "auth.a.type = 'external'"),
    ("queue.*.url", "queue.a.type = 'amqp'"),
    ("service.*.discovery.name", "service.a.discovery.port = 80"),
    (
        "service.*.discovery.port",
        "service.a.discovery.name = 'localhost'",
    ),
    (
        "service.*.health.port",
        "service.a.endpoints = ['http://localhost']\nservice.a.health.path = '/'",
    ),
];

const FORBIDDEN_FILE: &str = "/forbidden";

/// A node that fails the test if the forbidden file or variable is looked at.
struct WatchedNode(Files);

impl ConfigSource for WatchedNode {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        assert!(!path.starts_with(FORBIDDEN_FILE), "it is read");
        self.0.read(path)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        assert!(!folder.starts_with(FORBIDDEN_FILE), "it is listed");
        self.0.list(folder)
    }

    fn env(&self, name: &str) -> Option<String> {
        assert_ne!(name, FORBIDDEN_FILE, "it is read");
        None
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        self.0.real_path(path)
    }
}

/// Collects the keys that take a text or a port, each with the values to try.
fn collect(schema: &Value, key: &[&str], found: &mut Vec<(String, Vec<Value>)>) {
    let mut below = |part: &str, schema: &Value| collect(schema, &[key, &[part]].concat(), found);
    match schema["type"].as_str() {
        Some("object") if schema["properties"].is_object() => {
            schema["properties"]
                .as_object()
                .into_iter()
                .flatten()
                .for_each(|(name, schema)| below(name, schema));
        }
        Some("object") => below("*", &schema["additionalProperties"]),
        Some("array") => below("[]", &schema["items"]),
        Some("string")
            if !PLAIN_KINDS
                .iter()
                .any(|example| schema["examples"][0] == *example) =>
        {
            let values = [
                FORBIDDEN_FILE,
                "http://169.254.169.254",
                "169.254.169.254:80",
                "metadata.google.internal",
            ];

            let references = [
                "${FORBIDDEN}",
                "https://forbidden.vault.azure.net/secrets/a",
            ];
            found.push((
                key.join("."),
                values
                    .into_iter()
                    .chain(references)
                    .map(Value::from)
                    .collect(),
            ));
        }
        Some("integer") if key.last().is_some_and(|name| name.ends_with("port")) => {
            found.push((key.join("."), vec![json!(9901)]))
        }
        _ => schema["anyOf"]
            .as_array()
            .into_iter()
            .flatten()
            .for_each(|schema| collect(schema, key, found)),
    }
}

/// Returns the TOML that sets `key` to `value`. For example, the key `a.[].b` gives
/// `a = [{ b = VALUE }]`.
fn assignment(key: &str, value: &Value) -> String {
    match key.split_once(".[]") {
        None => format!("{key} = {value}"),
        Some((list, "")) => format!("{list} = [{value}]"),
        Some((list, rest)) => format!("{list} = [{{ {} }}]", assignment(&rest[1..], value)),
    }
}

/// Whether a document that sets `key` to `value` is refused because it refers to a forbidden file,
/// variable or address.
fn is_refused(key: &str, value: &Value) -> bool {
    let context = CONTEXTS
        .iter()
        .find(|(known, _)| *known == key)
        .map_or("", |(_, context)| context);
    let text = format!("{context}\n{}", assignment(&key.replace('*', "a"), value));
    let node = WatchedNode(Files::new(&[("/etc/shoal.toml", OWN)]));
    let loaded = Assembler::default().assemble(
        Path::new("/etc/shoal.toml"),
        &node,
        &[document("main", &text)],
    );

    // The reader turns a panic into a problem.
    assert!(
        !errors(&loaded).contains(&"E1006"),
        "`{key}` goes around file/permission.rs: {:?}",
        loaded.problems
    );

    errors(&loaded)
        .iter()
        .any(|code| ["E3007", "E3021", "E3023"].contains(code))
}

#[test]
fn every_key_is_checked_or_names_nothing_of_the_node() {
    let mut keys = Vec::new();
    collect(&json_schema(), &[], &mut keys);
    keys.retain(|(key, _)| {
        // A node neither reads nor reaches what a test names.
        !(NODE_SECTIONS.iter().chain(&["test"]))
            .any(|section| key.split('.').next() == Some(section))
    });

    // The `default` of a reference is the value itself.
    let is_default = |key: &str| {
        key.strip_suffix(".default")
            .is_some_and(|table| keys.iter().any(|(key, _)| *key == format!("{table}.env")))
    };

    let unchecked = keys.iter().filter(|(key, values)| {
        !is_default(key) && values.iter().filter(|value| is_refused(key, value)).count() == 0
    });
    let mut unchecked: Vec<&str> = unchecked
        .map(|(key, _)| key.trim_end_matches(".[]"))
        .collect();
    unchecked.sort_unstable();
    unchecked.dedup();

    let listed: Vec<&str> = PLAIN_KEYS.split_whitespace().collect();
    let new: Vec<_> = unchecked
        .iter()
        .filter(|key| !listed.contains(key))
        .collect();
    assert!(
        new.is_empty(),
        "read these through file/permission.rs, or add them to PLAIN_KEYS if they name nothing of \
         the node: {new:?}"
    );

    let stale: Vec<_> = listed
        .iter()
        .filter(|key| !unchecked.contains(key))
        .collect();
    assert!(stale.is_empty(), "take these out of PLAIN_KEYS: {stale:?}");
}

#[test]
fn a_key_set_is_checked_as_a_file_and_as_an_address() {
    assert!(
        is_refused("auth.*.jwks", &json!(FORBIDDEN_FILE))
            && is_refused("auth.*.jwks", &json!("http://169.254.169.254"))
    );
}
