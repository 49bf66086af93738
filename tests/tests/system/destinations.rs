//! A service is treated alike, however it is reached. Each setting is tried on a plain route to the
//! service, and on routes that reach it only in another way, behind a decoy that differs from it.
//! All are tried with and without `transparent` and a processor.

use super::processors::python_processor;
use serde_json::json;
use shoal_tests::{
    Gateway, Origin, ask,
    gateway::TOKEN,
    get,
    processes::{ProcessNode, Release},
    setups::{fallbacks::answering, together::write},
    wait::look_for,
};
use std::{collections::BTreeMap, time::Duration};

/// The keys of a route for each way. `$TO` stands for the keys that name the service, and `$RULES`
/// for those that an operation may have.
const WAYS: [(&str, &str); 8] = [
    ("plain", "$TO\n$RULES"),
    (
        "split",
        "split = [{ service = 'decoy', weight = 0 }, { service = '$ID' }]\n$EDITS\n$RULES",
    ),
    (
        "version",
        "api = '$ID'\n$RULES\n[api.$ID]\nfrom = 'header:x-version'\nversions.v1.service = 'decoy'\n\
         [api.$ID.versions.v2]\n$TO",
    ),
    (
        "fallback",
        "service = 'decoy'\n$RULES\n[route.fallback]\nstatuses = [500]\n$TO",
    ),
    (
        "drained",
        "service = 'drained'\n$RULES\n[route.fallback]\n$TO",
    ),
    (
        "operation-own",
        "$TO\noperations_by = 'body:model'\n[route.operations.large]\n$RULES",
    ),
    (
        "operation",
        "service = 'decoy'\noperations_by = 'body:model'\n[route.operations.large]\n$TO\n$RULES",
    ),
    (
        "operation-fallback",
        "service = 'decoy'\noperations_by = 'body:model'\n[route.operations.large]\n$RULES\n\
         [route.operations.large.fallback]\nstatuses = [500]\n$TO",
    ),
];

const MODES: [&str; 4] = [
    "",
    "transparent = true",
    "process = ['check']",
    "transparent = true\nprocess = ['check']",
];

const DECOY: &str = "host = 'decoy.test'\ndeadlines.first_byte = '2s'\nretry.max = 0\n\
                     credentials = { type = 'header', name = 'x-t-decoy', value.env = 'TOKEN' }";

/// The settings that differ in a way, and why they may.
const PERMITTED: [(&str, &str, &str); 8] = [
    (
        "deadlines",
        "split",
        "a split takes what the route omits from its first service, and `check` warns",
    ),
    ("retries", "split", "the same"),
    (
        "openapi",
        "split",
        "`check` refuses sides with different documents",
    ),
    (
        "openapi",
        "operation-own",
        "`check` refuses two kinds of operations",
    ),
    (
        "preflight",
        "operation",
        "it has no body, so the route's own service answers it",
    ),
    ("preflight", "operation-fallback", "the same"),
    (
        "edits undone",
        "operation-own",
        "the route's edits are for this service",
    ),
    ("edits undone", "split", "a side has no edits of its own"),
];

#[derive(Clone, Copy)]
struct Setting {
    name: &'static str,
    service: &'static str,
    route: &'static str,
    /// Keys of the route that the way's own keys undo, so that the plain route lacks them.
    undone: &'static str,
    edits: &'static str,
    rules: &'static str,
    lines: &'static [&'static str],
    fields: &'static str,
}

const NONE: Setting = Setting {
    name: "",
    service: "",
    route: "",
    undone: "",
    edits: "",
    rules: "",
    lines: &["POST /a?b=1"],
    fields: "",
};
const ODD_PATHS: &[&str] = &["POST /a", "POST /..%2Fprivate/a", "POST /private/%61"];

const SETTINGS: [Setting; 18] = [
    Setting {
        name: "exchange",
        service: "credentials = { type = 'exchange', token_url = '$ISSUER/token', \
                  client_id = 'gateway', client_secret.env = 'TOKEN' }",
        route: "auth = 'tokens'",
        fields: "authorization: Bearer of-caller\r\n",
        ..NONE
    },
    Setting {
        name: "head",
        service: "via = true\n\
                  credentials = { type = 'header', name = 'api-key', value.env = 'TOKEN' }",
        ..NONE
    },
    Setting {
        name: "edits undone",
        undone: "request = { set.api-key = 'of-decoy', query.set.key = 'of-decoy' }",
        edits: "request = { remove = ['api-key'], query.set.key = 'own' }",
        ..NONE
    },
    Setting {
        name: "base path",
        service: "base_path = '/public'",
        lines: ODD_PATHS,
        ..NONE
    },
    Setting {
        name: "rewritten path",
        edits: "request.path = '/public/{rest}'",
        lines: ODD_PATHS,
        ..NONE
    },
    Setting {
        name: "condition on the path",
        rules: "require = '!url_path.startsWith(\"/private/\")'",
        lines: &["POST /a", "POST /a/..%2Fprivate/a"],
        ..NONE
    },
    Setting {
        name: "openapi",
        service: "openapi = '../api.yaml'",
        lines: &["POST /a?b=1", "POST /a?b=one", "PUT /a?b=1", "POST /hidden"],
        ..NONE
    },
    Setting {
        name: "methods of a key",
        route: "auth = 'keys'",
        edits: "request.method = 'DELETE'",
        fields: "x-api-key: $KEY\r\n",
        ..NONE
    },
    Setting {
        name: "deadlines",
        route: "deadlines.idle = '1m'",
        lines: &["POST /slow"],
        ..NONE
    },
    Setting {
        name: "retries",
        route: "retry.backoff_min = '1ms'",
        lines: &["PUT /failing"],
        ..NONE
    },
    Setting {
        name: "computed header",
        edits: "request.set.x-t-method.expr = 'method.lowerAscii()'",
        ..NONE
    },
    Setting {
        name: "processed path",
        edits: "request.query.set.v = '2'",
        fields: "x-case: heads\r\n",
        ..NONE
    },
    Setting {
        name: "processed body",
        route: "validate = '../body.json'",
        fields: "x-case: bodies\r\n",
        ..NONE
    },
    Setting {
        name: "cost",
        route: "limit = '3/h per client_ip'",
        undone: "cost = 3",
        rules: "cost = 1",
        lines: &["POST /a"; 4],
        ..NONE
    },
    Setting {
        name: "ban",
        lines: &["POST /teapot"; 3],
        ..NONE
    },
    Setting {
        name: "preflight",
        lines: &["OPTIONS /a"],
        fields: "origin: http://a.test\r\naccess-control-request-method: POST\r\n",
        ..NONE
    },
    Setting {
        name: "usage",
        ..NONE
    },
    Setting {
        name: "list of routes",
        ..NONE
    },
];

struct Case {
    id: String,
    setting: Setting,
    mode: &'static str,
    way: (&'static str, &'static str),
}

impl Case {
    /// Each plain route comes before those that are compared with it.
    fn all() -> Vec<Self> {
        let all = SETTINGS.into_iter().flat_map(|setting| {
            MODES
                .into_iter()
                .flat_map(move |mode| WAYS.map(|way| (setting, mode, way)))
        });

        // A file has few rules for bans, and a slow response takes its time.
        let all = all.filter(|(setting, mode, _)| {
            mode.is_empty() || !["ban", "deadlines"].contains(&setting.name)
        });
        let all = all.filter(|(setting, _, way)| {
            PERMITTED
                .iter()
                .all(|it| (it.0, it.1) != (setting.name, way.0))
        });

        all.enumerate()
            .map(|(number, (setting, mode, way))| Self {
                id: format!("c{number}"),
                setting,
                mode,
                way,
            })
            .collect()
    }

    fn text(&self, endpoints: &[String]) -> String {
        let Self {
            id,
            setting:
                Setting {
                    name,
                    service,
                    route,
                    undone,
                    edits,
                    rules,
                    ..
                },
            mode,
            way: (way, keys),
        } = self;

        let is_operation = way.starts_with("operation");
        let undone = if is_operation || *way != "plain" && rules.is_empty() {
            undone
        } else {
            &""
        };

        let keys = keys
            .replace("$TO", "service = '$ID'\n$EDITS")
            .replace("$EDITS", edits)
            .replace("$RULES", rules)
            .replace("$ID", id);

        let banned = if is_operation {
            format!("{id}:large")
        } else {
            id.clone()
        };

        let ban = if *name == "ban" {
            format!("[ban.{id}]\ncount = 418\nafter = '2/h'\nroutes = ['{banned}']")
        } else {
            String::new()
        };

        // All cases share their endpoints, so the open ones have to say that they are.
        let keys = format!("{mode}\n{route}\n{undone}\n{keys}\n");
        let open: String = ["auth = 'none'\n", "allow = []\n", "require = []\n"]
            .into_iter()
            .filter(|line| {
                !keys
                    .lines()
                    .any(|own| own.split(' ').next() == line.split(' ').next())
            })
            .collect();

        format!(
            "[service.{id}]\nendpoints = {endpoints:?}\n{service}\n{ban}\n[[route]]\nid = '{id}'\n\
             match = '{id}.test/{{rest=**}}'\n{open}{keys}"
        )
    }

    /// Returns what the caller, the service and an operator see.
    async fn observe(&self, node: &ProcessNode, origins: &[Origin], key: &str) -> Vec<String> {
        let (id, mut seen) = (&self.id, Vec::new());
        for line in self.setting.lines {
            let body = if line.starts_with("OPTIONS") {
                ""
            } else {
                r#"{"model":"large"}"#
            };

            let fields = format!(
                "x-version: v2\r\ncontent-type: application/json\r\n{}",
                self.setting.fields.replace("$KEY", key)
            );

            let (method, path) = line.split_once(' ').expect("a method and a path");
            let headers: BTreeMap<_, _> = fields
                .lines()
                .filter_map(|field| field.split_once(": "))
                .collect();

            // `explain` cannot know that a service will fail.
            if !self.way.0.ends_with("fallback") {
                let question = json!({
                    "method": method,
                    "url": format!("http://{id}.test{path}"),
                    "headers": headers,
                    "body": body,
                });

                let explained = node
                    .order("POST /v1/explain", &question.to_string())
                    .await
                    .json();
                seen.push(format!(
                    "explain {} {}",
                    explained["verdict"]["status"],
                    explained["service"]["name"] == **id
                ));
            }

            let sent = format!(
                "{line} HTTP/1.1\r\nhost: {id}.test\r\n{fields}content-length: {}\r\n\r\n{body}",
                body.len()
            );
            seen.push(ask(node.main(), sent).await.status.to_string());
        }

        let got = origins
            .iter()
            .flat_map(Origin::requests)
            .filter(|got| got.fields.get("host") == Some(&format!("{id}.test")));

        let mut got = Vec::from_iter(got.map(|got| {
            let fields = [
                "api-key",
                "authorization",
                "via",
                "x-new",
                "x-t-decoy",
                "x-t-method",
            ]
            .map(|name| got.fields.all(name).join(","));
            format!("{} {} {fields:?} {}", got.method, got.target, got.text())
        }));
        got.sort();
        seen.extend(got);

        match self.setting.name {
            "usage" => {
                let is_counted = async || {
                    node.order("GET /v1/usage?by=route&limit=1000", "")
                        .await
                        .text()
                        .contains(id)
                        .then_some(())
                };

                look_for(Duration::from_secs(30), is_counted)
                    .await
                    .expect("the request is counted");
                seen.push(
                    node.order(&format!("GET /v1/usage?by=none&route={id}"), "")
                        .await
                        .json()["items"][0]["requests"]
                        .to_string(),
                );
            }
            "list of routes" => seen.push(
                (node
                    .order(&format!("GET /v1/routes?service={id}"), "")
                    .await
                    .json()["items"][0]["id"]
                    == **id)
                    .to_string(),
            ),
            _ => {}
        }

        seen
    }
}

async fn service() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            exchange.body().await?;
            let status = match &*exchange.request.target {
                "/failing" => "503 Failed",
                "/teapot" => "418 Teapot",
                "/slow" => {
                    tokio::time::sleep(Duration::from_secs(3)).await;
                    "200 OK"
                }
                _ => "200 OK",
            };

            exchange.answer(status, "", "").await
        })
    })
    .await
}

/// Returns the settings with which some way differs from the plain route, each with its first
/// difference.
async fn differences() -> BTreeMap<&'static str, String> {
    let release = &Release::current();
    let folder = tempfile::tempdir().expect("a folder");
    let operation = json!({
        "post": {
            "parameters": [{ "name": "b", "in": "query", "schema": { "type": "integer" } }],
        },
    });

    write(
        folder.path(),
        "api.yaml",
        json!({
            "openapi": "3.0.3",
            "info": { "title": "a", "version": "1" },
            "paths": { "/a": operation },
        })
        .to_string(),
    );

    write(
        folder.path(),
        "body.json",
        r#"{ "type": "object", "required": ["model"] }"#,
    );

    let (_processor, port, _) = python_processor().await;
    let (decoy, origins) = (
        answering("500 Failed", "").await,
        [service().await, service().await],
    );
    let mut text = format!(
        "[defaults]\nauth = 'none'\n[auth.keys]\ntype = 'api_key'\n[service.check]\n\
         endpoints = ['h2c://127.0.0.1:{port}']\n\
         [processor.check]\nservice = 'check'\nprotocol = 'ext_proc'\nrequest = 'body'\n\
         timeout = '30s'\n\
         [service.decoy]\nendpoints = ['{0}']\n{DECOY}\n[service.drained]\nendpoints = ['{0}']\n\
         {DECOY}\n",
        decoy.url()
    );

    let issuer = Origin::saying(
        "200 OK",
        r#"{"active":true,"token_type":"Bearer","aud":"api","access_token":"exchanged"}"#,
    )
    .await;

    let cases = Case::all();
    text += "[auth.tokens]\ntype = 'introspection'\nissuer = '$ISSUER'\nurl = '$ISSUER'\n\
                 audiences = 'api'\nclient_id = 'gateway'\ncache = '1h'\nclients = 'records'\n";
    text += "[[route]]\nmatch = 'known.test/'\nauth = 'tokens'\nrespond.body = ''\n";

    text.extend(
        cases
            .iter()
            .map(|case| case.text(&origins.each_ref().map(Origin::url))),
    );

    let mut node = ProcessNode::new(
        folder.path(),
        191,
        "a",
        &text.replace("$ISSUER", &issuer.url()),
    );
    node.run(release, &["cluster", "init"]).await;
    node.start(release, None).await;

    assert_eq!(
        node.order(
            &format!(
                "POST /v1/upstreams/drained/endpoints/{}/drain",
                decoy.address
            ),
            r#"{"force":true}"#
        )
        .await
        .status,
        200
    );

    let key = node
        .order(
            "POST /v1/apikeys",
            r#"{"client":"acme","methods":["POST"]}"#,
        )
        .await
        .json();

    // `explain` asks no issuer, so the token has to be known.
    ask(
        node.main(),
        "GET / HTTP/1.1\r\nhost: known.test\r\nauthorization: Bearer of-caller\r\n\r\n",
    )
    .await;

    let (mut plain, mut found) = (Vec::new(), BTreeMap::new());
    for case in cases {
        let mut seen = case
            .observe(&node, &origins, key["key"].as_str().expect("a key"))
            .await;
        if case.way.0 == "plain" {
            plain = seen.clone();
            assert_eq!(
                plain.concat().contains("Bearer exchanged"),
                case.setting.name == "exchange",
                "{plain:?}"
            );
        }

        let mut expected = plain.clone();
        for lines in [&mut seen, &mut expected] {
            lines.retain(|line| !line.starts_with("explain") || !case.way.0.ends_with("fallback"));
        }

        if seen != expected {
            found.entry(case.setting.name).or_insert(format!(
                "{} with {:?}: {seen:?}, and not {expected:?}",
                case.way.0, case.mode
            ));
        }
    }

    found
}

#[tokio::test]
async fn a_service_is_treated_alike_however_it_is_reached() {
    let found = differences().await;
    assert!(found.is_empty(), "{found:#?}");
}

/// Sends one request to a route with these keys, and returns each attempt that the service `facts`
/// gets. All its endpoints fail, and there are more of them than attempts.
async fn attempts_at_facts(keys: &str) -> Vec<String> {
    let decoy = Origin::ok().await;
    let mut origins = Vec::new();
    for _ in 0..4 {
        origins.push(answering("503 Failed", "").await);
    }

    let endpoints: Vec<_> = origins.iter().map(Origin::url).collect();
    let lookup = "service = 'facts'\npath = '/a'\nfailure = 'pass'";
    let gateway = Gateway::start(&format!(
        "[service.decoy]\nendpoints = ['{}']\nbase_path = '/decoy'\n{DECOY}\n\
         [service.facts]\nendpoints = {endpoints:?}\nhost = 'facts.test'\nbase_path = '/public'\n\
         retry.max = 2\n\
         credentials = {{ type = 'header', name = 'api-key', value.env = 'TOKEN' }}\n\
         [lookup.fetched]\n{lookup}\n[lookup.cached]\n{lookup}\ncache.ttl = '1m'\n\
         [[route]]\nmatch = '/'\n{keys}\n",
        decoy.url()
    ))
    .await;
    get(gateway.main(), "/").await;

    for got in decoy.requests() {
        assert!(!got.fields.has("api-key"), "{got:?}");
    }

    let attempts = origins.iter().flat_map(Origin::requests).map(|got| {
        let fields = ["host", "api-key", "x-t-decoy", "x-t-route"]
            .map(|name| got.fields.all(name).join(","));
        format!("{} {} {fields:?}", got.method, got.target)
    });
    attempts.collect()
}

/// A lookup does not send the caller's request, so it is not among the `WAYS`.
#[tokio::test]
async fn a_lookup_has_the_settings_of_its_own_service_and_none_of_its_route() {
    let plain = attempts_at_facts("service = 'facts'\nrequest.path = '/a'").await;
    let attempt = format!("GET /public/a {:?}", ["facts.test", TOKEN, "", ""]);
    assert_eq!(plain, vec![attempt; 3]);

    for lookup in ["fetched", "cached"] {
        for mode in ["", "transparent = true"] {
            let keys = format!(
                "service = 'decoy'\nlookup = '{lookup}'\nretry.max = 0\n\
                 request.set.x-t-route = 'a'\n{mode}"
            );
            assert_eq!(attempts_at_facts(&keys).await, plain, "{keys}");
        }
    }
}
